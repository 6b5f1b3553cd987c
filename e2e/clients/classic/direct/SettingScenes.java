import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.remoting.protocol.SerializeType;

/** Settings of the client that change what it sends: compact headers and message traces. */
final class SettingScenes {
    private static final List<String> STEPS = List.of("Pub", "SubBefore", "SubAfter");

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
        DefaultMQProducer producer = new DefaultMQProducer(stage.name, hook);
        Inbox inbox = start(stage, producer,
            () -> new DefaultMQPushConsumer(stage.name, hook, new AllocateMessageQueueAveragely()));
        exchange(stage, producer, inbox, "hello");
        Stage.same("the format of the answers", Set.of(SerializeType.ROCKETMQ), answers);
    }

    /** The library sends traces in the background, and drops them after a timeout. */
    private static void trace(Stage stage) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer(stage.name, true, null);
        Inbox inbox = start(stage, producer, () -> new DefaultMQPushConsumer(stage.name, true, null));
        Inbox traces = stage.listen(Subscription.of("RMQ_SYS_TRACE_TOPIC", stage.name + "-reader"));
        List<String> ids = new ArrayList<>();
        stage.unconfirmed(() -> ids.add(exchange(stage, producer, inbox, "hello" + ids.size())),
            () -> "the traces " + STEPS + " of one of " + ids,
            () -> ids.stream().anyMatch(id -> hasAllSteps(traces.bodies(), id)));
    }

    private static boolean hasAllSteps(List<String> traces, String id) {
        return STEPS.stream()
            .allMatch(step -> traces.stream().anyMatch(trace -> trace.contains(step) && trace.contains(id)));
    }

    private static Inbox start(Stage stage, DefaultMQProducer producer, Supplier<DefaultMQPushConsumer> consumer)
        throws Exception {
        stage.connection.configure(producer).start();
        Inbox inbox = new Inbox(stage);
        stage.run(() -> DirectLibrary.start(stage.connection.configure(consumer.get()), stage.subscription, inbox::add));
        return inbox;
    }

    /** Passes one message from the producer to the consumer, and returns its id. */
    private static String exchange(Stage stage, DefaultMQProducer producer, Inbox inbox, String body) throws Exception {
        Message message = stage.message(body);
        String id = Stage.stored(stage.call(() -> producer.send(message))).getMsgId();
        Stage.same("the id", id, inbox.await(body).message().getMsgId());
        return id;
    }
}
