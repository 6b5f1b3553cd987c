import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Predicate;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** What one scenario works with: its topic and group, its clients, its time limit and its assertions. */
final class Stage {
    /** The queues of the topic, unless src/classic.rs gives it only one. */
    static final int QUEUES = 4;
    /** Times are rounded to milliseconds, here and in the broker. */
    static final long CLOCK_TOLERANCE = 2;
    private static final long LIMIT = TimeUnit.SECONDS.toNanos(70);
    private static final long POLL_INTERVAL = 50;

    final Library library;
    final Arguments arguments;
    final Connection connection;
    /** Of the topic, the consumer group and the producer group. */
    final String name;
    final Subscription subscription;
    final Json result = new Json().put("outcome", "ok");
    private final long deadline = System.nanoTime() + LIMIT;

    Stage(Library library, Arguments arguments, String scenario) {
        this.library = library;
        this.arguments = arguments;
        this.connection = Connection.of(arguments);
        this.name = arguments.topic() + "-" + scenario;
        this.subscription = Subscription.of(name, name);
    }

    Library.Sender sender() throws Exception {
        return library.sender(connection, name, null);
    }

    Inbox listen(Subscription wanted) throws Exception {
        return listen(wanted, message -> true);
    }

    Inbox listen(Subscription wanted, Predicate<MessageExt> work) throws Exception {
        Inbox inbox = new Inbox(this);
        library.listen(connection, wanted, message -> inbox.add(message) && work.test(message));
        return inbox;
    }

    Message message(String body) {
        return new Message(name, body.getBytes(StandardCharsets.UTF_8));
    }

    /** Waits for the condition until the time of the scenario is over. */
    void until(Supplier<String> what, Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            if (System.nanoTime() > deadline) {
                throw new TimeoutException("waiting for " + what.get());
            }
            Thread.sleep(POLL_INTERVAL);
        }
    }

    static String text(Message message) {
        return new String(message.getBody(), StandardCharsets.UTF_8);
    }

    static List<String> numbered(String prefix, int count) {
        return IntStream.range(0, count).mapToObj(number -> prefix + number).toList();
    }

    static SendResult stored(SendResult result) {
        same("the status of a send", SendStatus.SEND_OK, result.getSendStatus());
        return result;
    }

    static void expect(boolean condition, String problem) {
        if (!condition) {
            throw new IllegalStateException(problem);
        }
    }

    static void same(String what, Object expected, Object seen) {
        expect(Objects.equals(expected, seen), "%s: expected %.300s, seen %.300s".formatted(what, expected, seen));
    }

    static void refused(String what, int code, Callable<?> call) {
        try {
            call.call();
        } catch (Exception error) {
            Problem problem = Problem.of(error);
            expect(problem.codes().contains(code), what + ": expected code " + code + ", seen " + problem.text());
            return;
        }
        throw new IllegalStateException(what + " was not refused");
    }
}
