import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.ArrayList;
import java.util.Map;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.SendReceipt;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/** Half messages. */
final class TransactionScenes {
    private TransactionScenes() {
    }

    static void add(Map<String, Scenario.Scene> scenes) {
        scenes.put("commit", TransactionScenes::commit);
        scenes.put("rollback", TransactionScenes::rollback);
        scenes.put("check-back", TransactionScenes::checkBack);
    }

    /** The library needs a checker for transactions. */
    private static TransactionResolution undecided(MessageView message) {
        return TransactionResolution.UNKNOWN;
    }

    private record Half(Transaction transaction, SendReceipt receipt) {
        static Half send(Stage stage, Producer producer, String body) throws Exception {
            Transaction transaction = producer.beginTransaction();
            return new Half(transaction, producer.send(stage.message(body).build(), transaction));
        }
    }

    /** A message is invisible before the commit. Then it arrives with its original id. */
    private static void commit(Stage stage, Json details) throws Exception {
        SimpleConsumer consumer = stage.consumer();
        Producer producer = stage.producer(TransactionScenes::undecided);
        Half waiting = Half.send(stage, producer, "waits");
        Half other = Half.send(stage, producer, "committed at once");
        other.transaction().commit();
        stage.collect(consumer, List.of("committed at once"));
        waiting.transaction().commit();
        MessageView message = stage.collect(consumer, List.of("waits")).get("waits");
        Stage.expect("message id", message.getMessageId().toString(), waiting.receipt().getMessageId().toString());
    }

    /** A message never arrives after a rollback. */
    private static void rollback(Stage stage, Json details) throws Exception {
        SimpleConsumer consumer = stage.consumer();
        Producer producer = stage.producer(TransactionScenes::undecided);
        Half.send(stage, producer, "rolled back").transaction().rollback();
        Half.send(stage, producer, "committed").transaction().commit();
        stage.collect(consumer, List.of("committed"));
    }

    /** A producer that does not decide gets a transaction check, and its answer decides. */
    private static void checkBack(Stage stage, Json details) throws Exception {
        List<String> asked = Collections.synchronizedList(new ArrayList<>());
        SimpleConsumer consumer = stage.consumer();
        Producer producer = stage.producer(message -> {
            stage.changed(() -> asked.add(Stage.text(message)));
            return Stage.text(message).equals("to commit")
                ? TransactionResolution.COMMIT : TransactionResolution.ROLLBACK;
        });
        Half.send(stage, producer, "to roll back");
        Half.send(stage, producer, "to commit");
        stage.await(() -> "the broker to ask about both", () -> new HashSet<>(asked).size() == 2);
        stage.collect(consumer, List.of("to commit"));
        details.put("asked", asked.size());
    }
}
