import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.Message;

/** Sends numbered messages from several threads, and writes the history. */
final class Produce {
    private static final int DELAY_LEVEL = 2;
    private static final long DELAY = 5_000;
    /** Every seventh body is so large that the library compresses it. */
    private static final int LARGE = 10 * 1024;

    private final Arguments arguments;
    private final Stop stop;
    private final History history;
    private final Progress progress;
    private final String type;
    private final AtomicLong next = new AtomicLong();
    private final AtomicLong lastDue = new AtomicLong();
    private volatile boolean hasLostItsRight;

    Produce(Arguments arguments, Stop stop) throws IOException {
        this.arguments = arguments;
        this.stop = stop;
        this.type = arguments.text("type", "normal");
        this.history = new History(Path.of(arguments.text("history", "")),
            arguments.text("name", History.clientName("producer")));
        history.start(new Json().put("topic", arguments.topic()).put("protocol", "classic"));
        this.progress = new Progress(arguments.number("progress", 1), history.client, "sent", "acknowledged",
            "unknown", "failed", "asked", "finished");
    }

    void run(Library library) throws Exception {
        Library.Decisions decisions = type.equals("transaction") ? this::decide : null;
        Library.Sender sender = library.sender(Connection.of(arguments), history.client, decisions);
        Program.allAtOnce(Stage.numbered("s", arguments.whole("in-flight", 4)), name -> session(sender, name));
        progress.add("finished");
        // The broker may still ask about transactions.
        stop.awaitRequest(Long.MAX_VALUE);
        history.end("signal", progress.counts());
        progress.finish();
        stop.farewell(sender);
    }

    private boolean session(Library.Sender sender, String session) {
        try {
            while (true) {
                // After a pause, the producer does not catch up, because that would only prolong an overload.
                long step = (long) (1e9 / arguments.number("rate", 2));
                long due = lastDue.updateAndGet(last -> Math.max(last + step, System.nanoTime()));
                if (stop.awaitRequest((due - System.nanoTime()) / 1_000_000) || hasSentEnough()) {
                    return true;
                }
                sendOne(sender, session, next.getAndIncrement());
            }
        } catch (InterruptedException interrupted) {
            throw new IllegalStateException(interrupted);
        }
    }

    private boolean hasSentEnough() {
        return arguments.has("send-until") && Files.exists(Path.of(arguments.text("send-until", "")));
    }

    private void sendOne(Library.Sender sender, String session, long number) {
        Json details = new Json().put("session", session);
        Message message = message(session, number, details);
        // Until the first refusal, an earlier request of a refused send may have been stored.
        boolean hadNoRight = hasLostItsRight;
        long call = history.invoke("send", details);
        progress.add("sent");
        try {
            SendResult result = Stage.stored(switch (type) {
                case "fifo" -> sender.sendInOrder(message, session);
                case "transaction" -> sender.sendInTransaction(message);
                default -> sender.send(message);
            });
            Json receipt = new Json().put("message_id", result.getMsgId()).put("tries", Tries.take());
            if (type.equals("normal") || type.equals("fifo")) {
                receipt.put("offset", result.getQueueOffset());
            }
            history.complete("send", call, "ok", receipt);
            progress.add("acknowledged");
        } catch (Exception error) {
            Problem problem = Problem.of(error);
            boolean refused = problem.codes().contains(Problem.NO_PERMISSION);
            if (refused) {
                hasLostItsRight = true;
            }
            history.complete("send", call, refused && hadNoRight ? "fail" : "unknown",
                new Json().put("error", problem.text()).put("tries", Tries.take()));
            progress.add(refused && hadNoRight ? "failed" : "unknown");
        }
    }

    /** Also adds the fields of the message for the history. */
    private Message message(String session, long number, Json details) {
        String id = history.client + "-" + number;
        int size = number % 7 == 0 ? LARGE : arguments.whole("size", 256);
        byte[] body = (id + "\n" + id.repeat(size / id.length())).getBytes(StandardCharsets.UTF_8);
        Message message = new Message(arguments.topic(), number % 2 == 0 ? "even" : null, body);
        message.putUserProperty("quarter", Long.toString(number % 4));
        details.put("id", id).put("checksum", History.checksum(body)).put("tag", message.getTags());
        switch (type) {
            case "normal" -> { }
            case "fifo" -> details.put("message_group", session);
            case "transaction" -> details.put("transaction", true);
            case "delay" -> {
                message.setDelayTimeLevel(DELAY_LEVEL);
                details.put("deliver_at", System.currentTimeMillis() + DELAY);
            }
            default -> throw new IllegalArgumentException("there is no --type " + type);
        }
        return message;
    }

    /** Rolls back every fourth message. Of the others, every third waits for the transaction check. */
    private LocalTransactionState decide(String body, boolean asked) {
        String id = idIn(body);
        boolean commit = numberIn(id) % 4 != 0;
        if (commit && !asked && numberIn(id) % 3 == 0) {
            return LocalTransactionState.UNKNOW;
        }
        long call = history.invoke("decide", new Json().put("id", id).put("verdict", commit ? "commit" : "rollback"));
        if (call == 0) {
            return LocalTransactionState.UNKNOW;
        }
        history.complete("decide", call, "unknown", new Json().put("error", "a decision gets no answer"));
        progress.add("asked", asked ? 1 : 0);
        return commit ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
    }

    static String idIn(String body) {
        return body.lines().findFirst().orElse("");
    }

    static long numberIn(String id) {
        return Long.parseLong(id.substring(id.lastIndexOf('-') + 1));
    }
}
