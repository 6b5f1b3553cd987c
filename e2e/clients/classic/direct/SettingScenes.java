import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.remoting.protocol.SerializeType;

/** Settings of the client that change what it sends: compact headers and message traces. */
final class SettingScenes {
    private SettingScenes() {
    }

    static void add(Map<String, Scenario.Scene> scenes) {
        scenes.put("compact", SettingScenes::compact);
        scenes.put("trace", SettingScenes::trace);
    }

    /** A hook chooses the format, because the system property would do so for all scenarios. */
    private static void compact(Stage stage) throws Exception {
        Set<SerializeType> answers = ConcurrentHashMap.newKeySet();
        RPCHook hook = new RPCHook() {
            @Override
            public void doBeforeRequest(String address, RemotingCommand request) {
                request.setSerializeTypeCurrentRPC(SerializeType.ROCKETMQ);
            }

            @Override
            public void doAfterResponse(String address, RemotingCommand request, RemotingCommand response) {
                if (response != null && response.isResponseType()) {
                    answers.add(response.getSerializeTypeCurrentRPC());
                }
            }
        };
        exchange(stage, new DefaultMQProducer(stage.name, hook),
            new DefaultMQPushConsumer(stage.name, hook, new AllocateMessageQueueAveragely()));
        Stage.same("the format of the answers", Set.of(SerializeType.ROCKETMQ), answers);
    }

    private static void trace(Stage stage) throws Exception {
        String id = exchange(stage, new DefaultMQProducer(stage.name, true, null),
            new DefaultMQPushConsumer(stage.name, true, null));
        Inbox traces = stage.listen(Subscription.of("RMQ_SYS_TRACE_TOPIC", stage.name + "-reader"));
        for (String step : List.of("Pub", "SubBefore", "SubAfter")) {
            stage.until(() -> "the trace " + step,
                () -> traces.bodies().stream().anyMatch(trace -> trace.contains(step) && trace.contains(id)));
        }
    }

    /** Passes one message from the producer to the consumer, and returns its id. */
    private static String exchange(Stage stage, DefaultMQProducer producer,
        DefaultMQPushConsumer consumer) throws Exception {
        stage.connection.configure(producer).start();
        String id = Stage.stored(producer.send(stage.message("hello"))).getMsgId();
        Inbox inbox = new Inbox(stage);
        DirectLibrary.start(stage.connection.configure(consumer), stage.subscription, inbox::add);
        Stage.same("the id", id, inbox.await("hello").message().getMsgId());
        return id;
    }
}
