import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.Message;

/** Messages that wait in the broker: for their time, or for the end of their transaction. The topics have one queue. */
final class WaitingScenes {
    /** The property behind `setDeliverTimeMs`, which 4.9 does not have. */
    static final String DELIVER_AT = "TIMER_DELIVER_MS";

    private WaitingScenes() {
    }

    static void add(Map<String, Scenario.Scene> scenes) {
        scenes.put("delay", WaitingScenes::delay);
        scenes.put("exact-time", WaitingScenes::exactTime);
        scenes.put("commit", WaitingScenes::commit);
        scenes.put("rollback", WaitingScenes::rollback);
        scenes.put("check-back", WaitingScenes::checkBack);
    }

    /** Returns when the consumer works, so that its start does not count as lateness. */
    private static Inbox ready(Stage stage, Library.Sender sender) throws Exception {
        Inbox inbox = stage.listen(stage.subscription);
        sender.send(stage.message("ready"));
        inbox.await("ready");
        return inbox;
    }

    private static void delay(Stage stage) throws Exception {
        Library.Sender sender = stage.sender();
        Inbox inbox = ready(stage, sender);
        long late = 0;
        for (var level : List.of(Map.entry(2, 5_000), Map.entry(1, 1_000))) {
            Message message = stage.message("level" + level.getKey());
            message.setDelayTimeLevel(level.getKey());
            long earliest = System.currentTimeMillis() + level.getValue();
            sender.send(message);
            long latest = System.currentTimeMillis() + level.getValue();
            late = Math.max(late, lateness(inbox.await(Stage.text(message)), earliest, latest));
        }
        inbox.expectInOrder("ready", "level2", "level1");
        stage.result.put("late_ms", late);
    }

    private static void exactTime(Stage stage) throws Exception {
        Library.Sender sender = stage.sender();
        Inbox inbox = ready(stage, sender);
        long due = System.currentTimeMillis() + 4_321;
        Message message = stage.message("timed");
        message.getProperties().put(DELIVER_AT, Long.toString(due));
        sender.send(message);
        stage.result.put("late_ms", lateness(inbox.await("timed"), due, due));
    }

    /** The message was due between the two times. Returns how late it was at least. */
    private static long lateness(Inbox.Arrival arrival, long earliest, long latest) {
        long early = earliest - arrival.wall();
        Stage.expect(early <= Stage.CLOCK_TOLERANCE, arrival.body() + " came " + early + " ms early");
        return Math.max(0, arrival.wall() - latest);
    }

    /**
     * A message that is sent during the local transaction overtakes the half message. Checks decide nothing here,
     * unless the commit may have been lost: it gets no answer.
     */
    private static void commit(Stage stage) throws Exception {
        Library.Sender other = stage.sender(stage.connection, stage.name + "-other", null);
        FutureTask<SendResult> during = new FutureTask<>(() -> other.send(stage.message("during")));
        Library.Sender sender = stage.sender(stage.connection, stage.name, (body, asked) -> {
            if (asked) {
                boolean mayBeLost = during.isDone() && stage.isDisturbed();
                return mayBeLost ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.UNKNOW;
            }
            during.run();
            return LocalTransactionState.COMMIT_MESSAGE;
        });
        sender.sendInTransaction(stage.message("half"));
        during.get();
        stage.listen(stage.subscription).expectInOrder("during", "half");
    }

    /**
     * Checks commit. So if the broker had missed the rollback, that message would come first. But in a disturbed
     * scenario, the rollback may have been lost or late, and a check must repeat it. So must a check that comes before
     * the next message is stored, because it may have overtaken the rollback.
     */
    private static void rollback(Stage stage) throws Exception {
        AtomicBoolean isKeptStored = new AtomicBoolean();
        sendDroppedAndKept(stage, (body, asked) -> {
            if (body.equals("kept")) {
                isKeptStored.set(true);
            } else if (!asked || !isKeptStored.get() || stage.isDisturbed()) {
                return LocalTransactionState.ROLLBACK_MESSAGE;
            }
            return asked ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.UNKNOW;
        });
    }

    private static void checkBack(Stage stage) throws Exception {
        Set<String> checked = ConcurrentHashMap.newKeySet();
        sendDroppedAndKept(stage, (body, asked) -> {
            if (!asked) {
                return LocalTransactionState.UNKNOW;
            }
            checked.add(body);
            return body.equals("kept") ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
        });
        stage.until(() -> "both checks, seen " + checked, () -> checked.equals(Set.of("dropped", "kept")));
    }

    private static void sendDroppedAndKept(Stage stage, Library.Decisions decisions) throws Exception {
        Library.Sender sender = stage.sender(stage.connection, stage.name, decisions);
        Inbox inbox = ready(stage, sender);
        sender.sendInTransaction(stage.message("dropped"));
        sender.sendInTransaction(stage.message("kept"));
        inbox.await("kept");
        sender.send(stage.message("end"));
        inbox.expectInOrder("ready", "kept", "end");
    }
}
