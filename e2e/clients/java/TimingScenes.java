import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.SendReceipt;

/** Delayed messages. */
final class TimingScenes {
    /** In seconds. The recall must come before the delivery time, even if the machine freezes in between. */
    private static final int RECALL_DELAY = 12;

    private TimingScenes() {
    }

    static void add(Map<String, Scenario.Scene> scenes) {
        scenes.put("delay", TimingScenes::delay);
        scenes.put("recall", TimingScenes::recall);
    }

    /** A whole second, because some libraries support nothing finer. */
    private static long inSeconds(int seconds) {
        return (System.currentTimeMillis() / 1000 + 1 + seconds) * 1000;
    }

    /** Delayed messages are never early. The harness judges how late they are. */
    private static void delay(Stage stage, Json details) throws Exception {
        SimpleConsumer consumer = stage.consumer();
        Producer producer = stage.producer();
        Map<String, Long> due = new HashMap<>();
        for (int number : new int[] {3, 1, 2}) {
            String body = "delay-" + number;
            due.put(body, inSeconds(number));
            producer.send(stage.message(body).setDeliveryTimestamp(due.get(body)).build());
        }
        Map<String, Long> late = new HashMap<>();
        while (late.size() < due.size()) {
            for (MessageView message : stage.receive(consumer, 32, () -> "more than " + late)) {
                String body = Stage.text(message);
                late.put(body, System.currentTimeMillis() - due.get(body));
                if (late.get(body) < 0) {
                    throw new Stage.Failed("%s came %d ms before its time".formatted(body, -late.get(body)));
                }
                Stage.expect("delivery time of " + body, message.getDeliveryTimestamp().orElse(null), due.get(body));
                consumer.ack(message);
            }
        }
        details.put("late_ms", late.values().stream().max(Long::compare).orElseThrow());
    }

    /** A recalled message never arrives, and a delivered message cannot be recalled. */
    private static void recall(Stage stage, Json details) throws Exception {
        SimpleConsumer consumer = stage.consumer();
        Producer producer = stage.producer();
        long due = inSeconds(RECALL_DELAY);
        SendReceipt takenBack = producer.send(stage.message("recalled").setDeliveryTimestamp(due).build());
        SendReceipt kept = producer.send(stage.message("kept").setDeliveryTimestamp(due + 1000).build());
        String recalled = producer.recallMessage(stage.topic, takenBack.getRecallHandle()).getMessageId().toString();
        Stage.expect("message id of the recalled message", recalled, takenBack.getMessageId().toString());
        stage.collect(consumer, List.of("kept"));
        try {
            producer.recallMessage(stage.topic, kept.getRecallHandle());
        } catch (ClientException refused) {
            // The status code depends on the case.
            return;
        }
        throw new Stage.Failed("a message that was delivered could be recalled");
    }
}
