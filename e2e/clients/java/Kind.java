import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.Optional;
import java.util.function.Supplier;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.ProducerBuilder;
import org.apache.rocketmq.client.apis.producer.SendReceipt;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/** A kind of message that a producer sends. */
class Kind {
    /** A receipt, and what must be done after the acknowledgement, or null. */
    record Sent(SendReceipt receipt, Runnable rest) {
    }

    /** An action for a message that was sent. */
    interface Act {
        void run() throws ClientException;
    }

    static Kind of(Arguments arguments, History history, Progress progress) {
        Map<String, Supplier<Kind>> all = Map.of("normal", Kind::new, "fifo", Fifo::new,
            "delay", () -> new Delay(arguments.whole("delay", 2)),
            "recall", () -> new Recalling(arguments.whole("delay", 2), history),
            "transaction", () -> new Transactional(history, progress), "priority", Priority::new);
        String name = arguments.text("type", "normal");
        return Optional.ofNullable(all.get(name)).map(Supplier::get)
            .orElseThrow(() -> new IllegalArgumentException("--type is one of " + all.keySet()));
    }

    void prepare(ProducerBuilder builder) {
    }

    /** Changes the message to this kind and adds its fields for the history. */
    void prepare(MessageBuilder message, String session, long number, Json details) {
    }

    Sent send(Producer producer, Message message, long number) throws ClientException, IOException {
        return new Sent(producer.send(message), () -> { });
    }

    /** Whether an acknowledged message has an offset in a queue. */
    boolean hasPlace() {
        return true;
    }

    /** FIFO messages. Each session is a message group. */
    private static final class Fifo extends Kind {
        @Override
        void prepare(MessageBuilder message, String session, long number, Json details) {
            message.setMessageGroup(session);
            details.put("message_group", session);
        }
    }

    private static class Delay extends Kind {
        private final int seconds;

        Delay(int seconds) {
            this.seconds = seconds;
        }

        @Override
        void prepare(MessageBuilder message, String session, long number, Json details) {
            // Whole seconds, because some libraries support nothing finer.
            long due = (System.currentTimeMillis() / 1000 + 1 + seconds) * 1000;
            message.setDeliveryTimestamp(due);
            details.put("deliver_at", due);
        }

        @Override
        boolean hasPlace() {
            return false;
        }
    }

    /** Recalls every third message at once. */
    private static final class Recalling extends Delay {
        private final History history;

        Recalling(int seconds, History history) {
            super(seconds);
            this.history = history;
        }

        @Override
        Sent send(Producer producer, Message message, long number) throws ClientException {
            SendReceipt receipt = producer.send(message);
            Json which = new Json().put("id", id(message.getBody()));
            return number % 3 != 0 ? new Sent(receipt, () -> { })
                : new Sent(receipt, () -> recordOperation(history, "recall", which,
                    () -> producer.recallMessage(message.getTopic(), receipt.getRecallHandle())));
        }
    }

    private static final class Priority extends Kind {
        @Override
        void prepare(MessageBuilder message, String session, long number, Json details) {
            int priority = (int) (number % 10);
            message.setPriority(priority);
            details.put("priority", priority);
        }
    }

    /** Runs an operation, and writes its start and end to the history. */
    private static void recordOperation(History history, String op, Json which, Act act) {
        long call = history.invoke(op, which);
        try {
            act.run();
            history.complete(op, call, "ok", new Json());
        } catch (ClientException | RuntimeException error) {
            Problem problem = Problem.of(error);
            history.complete(op, call, problem.outcome(), problem.fields());
        }
    }

    private static String id(ByteBuffer body) {
        String text = StandardCharsets.ISO_8859_1.decode(body).toString();
        return text.substring(0, text.indexOf('\n'));
    }

    /** Rolls back every fourth message. Of the others, every third waits for the transaction check. */
    private static final class Transactional extends Kind {
        private final History history;
        private final Progress progress;

        Transactional(History history, Progress progress) {
            this.history = history;
            this.progress = progress;
        }

        @Override
        void prepare(ProducerBuilder builder) {
            builder.setTransactionChecker(this::check);
        }

        private TransactionResolution check(MessageView message) {
            String id = id(message.getBody());
            String verdict = verdict(Long.parseLong(id.substring(id.lastIndexOf('-') + 1)));
            long call = history.invoke("decide", new Json().put("id", id).put("verdict", verdict));
            if (call == 0) {
                return TransactionResolution.UNKNOWN;
            }
            history.complete("decide", call, "unknown",
                new Json().put("error", "the library answers the broker's question"));
            progress.add("asked");
            return verdict.equals("commit") ? TransactionResolution.COMMIT : TransactionResolution.ROLLBACK;
        }

        private static String verdict(long number) {
            return number % 4 == 0 ? "rollback" : "commit";
        }

        @Override
        void prepare(MessageBuilder message, String session, long number, Json details) {
            details.put("transaction", true);
        }

        @Override
        Sent send(Producer producer, Message message, long number) throws ClientException, IOException {
            Transaction transaction = producer.beginTransaction();
            SendReceipt receipt = producer.send(message, transaction);
            String verdict = verdict(number);
            if (verdict.equals("commit") && number % 3 == 0) {
                return new Sent(receipt, () -> { });
            }
            Act ending = verdict.equals("commit") ? transaction::commit : transaction::rollback;
            Json which = new Json().put("id", id(message.getBody())).put("verdict", verdict);
            return new Sent(receipt, () -> recordOperation(history, "decide", which, ending));
        }

        @Override
        boolean hasPlace() {
            return false;
        }
    }
}
