import java.io.Closeable;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** The kinds of consumers, and what happens when their work fails. */
final class ConsumingScenes {
    private static final int RETRIES = 2;

    private ConsumingScenes() {
    }

    static void add(Map<String, Scenario.Scene> scenes) {
        scenes.put("push", ConsumingScenes::push);
        scenes.put("pull", ConsumingScenes::pull);
        scenes.put("broadcast", ConsumingScenes::broadcast);
        scenes.put("fifo", ConsumingScenes::fifo);
        scenes.put("fifo-dead-letter", ConsumingScenes::fifoDeadLetter);
        scenes.put("dead-letter", ConsumingScenes::deadLetter);
    }

    /** Sends one message to each queue. The hashes of the keys follow each other. */
    private static List<String> round(Stage stage, Library.Sender sender, String prefix) throws Exception {
        List<String> bodies = Stage.numbered(prefix + "-", Stage.QUEUES);
        for (int queue = 0; queue < Stage.QUEUES; queue++) {
            sender.sendInOrder(stage.message(bodies.get(queue)), Integer.toString(queue));
        }
        return bodies;
    }

    private static void push(Stage stage) throws Exception {
        Library.Sender sender = stage.sender();
        Inbox both = new Inbox(stage);
        Inbox first = stage.listen(stage.subscription, both::add);
        first.expectAll(round(stage, sender, "alone"));
        Closeable second = stage.consumer(stage.connection, stage.subscription, both::add);
        // While queues change hands, a message may come twice.
        AtomicInteger rounds = new AtomicInteger();
        AtomicInteger sharedInARow = new AtomicInteger();
        stage.until(() -> "two members with half of the queues each", () -> {
            List<String> bodies = round(stage, sender, "round" + rounds.incrementAndGet());
            stage.until(bodies::toString, () -> both.bodies().containsAll(bodies));
            boolean shared = both.bodies().stream().filter(bodies::contains).count() == Stage.QUEUES
                && first.bodies().stream().filter(bodies::contains).count() == Stage.QUEUES / 2;
            return sharedInARow.updateAndGet(count -> shared ? count + 1 : 0) == 3;
        });
        second.close();
        for (String body : round(stage, sender, "alone again")) {
            first.await(body);
        }
    }

    /** A commit gets no answer, so the next consumer may start too soon for it. Then the one after it must see it. */
    private static void pull(Stage stage) throws Exception {
        Library.Sender sender = stage.sender();
        List<String> bodies = Stage.numbered("m", 12);
        stage.sameSequence("the messages", bodies, sendAndPull(stage, sender, bodies));
        // A repeated send can give two more consumers a second message.
        for (int number = 0; number < (stage.isDisturbed() ? 5 : 3); number++) {
            String body = "later" + number;
            if (sendAndPull(stage, sender, List.of(body)).equals(List.of(body))) {
                return;
            }
        }
        throw new IllegalStateException("new consumers do not begin at the committed offset");
    }

    private static List<String> sendAndPull(Stage stage, Library.Sender sender, List<String> bodies) throws Exception {
        for (String body : bodies) {
            sender.send(stage.message(body));
        }
        Inbox inbox = new Inbox(stage);
        try (Library.Poller poller = stage.library.pull(stage.connection, stage.subscription)) {
            stage.until(() -> bodies + ", seen " + inbox.bodies(), () -> {
                poller.poll().get().forEach(inbox::add);
                return inbox.bodies().containsAll(bodies);
            });
        }
        return inbox.bodies();
    }

    private static void broadcast(Stage stage) throws Exception {
        Inbox first = stage.listen(stage.subscription.in(Subscription.Mode.BROADCAST));
        Inbox second = stage.listen(stage.subscription.in(Subscription.Mode.BROADCAST));
        List<String> bodies = round(stage, stage.sender(), "all");
        first.expectAll(bodies);
        second.expectAll(bodies);
    }

    private static void fifo(Stage stage) throws Exception {
        Library.Sender sender = stage.sender();
        List<String> attempts = new ArrayList<>(Stage.numbered("b-", Stage.QUEUES));
        for (String step : List.of("a", "b", "c", "d")) {
            attempts.addAll(round(stage, sender, step));
        }
        Inbox inbox = stage.listen(stage.subscription.in(Subscription.Mode.ORDERLY),
            message -> !Stage.text(message).startsWith("b") || message.getReconsumeTimes() > 0);
        List<String> seen = inbox.await(attempts);
        for (String key : Stage.numbered("-", Stage.QUEUES)) {
            Stage.same("the order", Stream.of("a", "b", "b", "c", "d").map(step -> step + key).toList(),
                seen.stream().filter(body -> body.endsWith(key)).toList());
        }
    }

    private static void fifoDeadLetter(Stage stage) throws Exception {
        Library.Sender sender = stage.sender();
        for (String body : List.of("before", "bad", "after")) {
            sender.sendInOrder(stage.message(body), "key");
        }
        Inbox inbox = stage.listen(stage.subscription.in(Subscription.Mode.ORDERLY).withRetries(RETRIES),
            message -> !Stage.text(message).equals("bad"));
        inbox.await("after");
        deadLetters(stage).expectInOrder("bad");
        inbox.expectInOrder("before", "bad", "bad", "bad", "after");
    }

    private static void deadLetter(Stage stage) throws Exception {
        Message message = stage.message("bad");
        message.setTags("paid");
        message.putUserProperty("city", "Bern");
        String id = stage.sender().send(message).getMsgId();
        Inbox inbox = stage.listen(stage.subscription.withRetries(RETRIES), failing -> false);
        inbox.awaitRetry("bad", RETRIES);
        MessageExt dead = deadLetters(stage).await("bad").message();
        Stage.same("the dead letter", List.of(id, "paid", "Bern"),
            Arrays.asList(dead.getMsgId(), dead.getTags(), dead.getUserProperty("city")));
        // After the timeout of the last send-back, the library repeats that attempt and counts it as another one.
        stage.sameSequence("the retries", List.of(0, 1, 2),
            inbox.of("bad").stream().map(arrival -> Math.min(arrival.retries(), RETRIES)).toList());
        long longest = 0;
        for (int retry = 1; retry <= RETRIES; retry++) {
            Inbox.Arrival again = inbox.awaitRetry("bad", retry);
            Stage.same("topic and id of a retry", List.of(stage.name, id),
                List.of(again.message().getTopic(), again.message().getMsgId()));
            long pause = again.wall() - inbox.awaitRetry("bad", retry - 1).wall();
            Stage.expect(pause >= 1_000 - Stage.CLOCK_TOLERANCE, "a retry came after " + pause + " ms");
            longest = Math.max(longest, pause);
        }
        stage.result.put("retry_ms", longest);
    }

    private static Inbox deadLetters(Stage stage) throws Exception {
        return stage.listen(Subscription.of("%DLQ%" + stage.name, stage.name + "-reader"));
    }
}
