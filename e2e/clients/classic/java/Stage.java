import java.io.Closeable;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Predicate;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.exception.RemotingSendRequestException;

/** What one scenario works with: its topic and group, its clients, its time limit and its assertions. */
final class Stage {
    /** The queues of the topic, unless src/classic.rs gives it only one. */
    static final int QUEUES = 4;
    /** Times are rounded to milliseconds, here and in the broker. */
    static final long CLOCK_TOLERANCE = 2;
    /** Milliseconds for replies and admin calls, whose defaults no scenario is about. */
    static final int LONG_TIMEOUT = 30_000;
    private static final long LIMIT = TimeUnit.SECONDS.toNanos(120);
    private static final long POLL_INTERVAL = 50;

    final Library library;
    final Arguments arguments;
    final Connection connection;
    /** Of the topic, the consumer group and the producer group. */
    final String name;
    final Subscription subscription;
    final Json result = new Json().put("outcome", "ok");
    private final long deadline = System.nanoTime() + LIMIT;
    private volatile boolean hasRepeated;

    /** A request without a result. */
    interface Request {
        void make() throws Exception;
    }

    Stage(Library library, Arguments arguments, String scenario) {
        this.library = library;
        this.arguments = arguments;
        this.connection = Connection.of(arguments);
        this.name = arguments.topic() + "-" + scenario;
        this.subscription = Subscription.of(name, name);
    }

    Library.Sender sender() throws Exception {
        return sender(connection, name, null);
    }

    Library.Sender sender(Connection through, String group, Library.Decisions decisions) throws Exception {
        Library.Sender sender = library.sender(through, group, decisions);
        awaitRoute(sender.producer());
        return new RepeatingSender(this, sender);
    }

    /** A send waits only 3 s for another thread's route lookup. Then it assumes the queues of a new topic. */
    void awaitRoute(DefaultMQProducer producer) throws Exception {
        var inner = producer.getDefaultMQProducerImpl();
        until(() -> "the route", () -> {
            run(() -> inner.getMqClientFactory().updateTopicRouteInfoFromNameServer(name));
            return inner.getTopicPublishInfoTable().containsKey(name);
        });
    }

    Inbox listen(Subscription wanted) throws Exception {
        return listen(wanted, message -> true);
    }

    Inbox listen(Subscription wanted, Predicate<MessageExt> work) throws Exception {
        Inbox inbox = new Inbox(this);
        consumer(connection, wanted, message -> inbox.add(message) && work.test(message));
        return inbox;
    }

    /** Starts a consumer. The library's start fails if its route lookup does. */
    Closeable consumer(Connection through, Subscription wanted, Predicate<MessageExt> listener) throws Exception {
        return call(() -> library.listen(through, wanted, listener));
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

    /** Whether a request may have timed out. Only then may a message come more often than it was sent. */
    boolean isDisturbed() {
        return Freezes.count() > 0 || hasRepeated;
    }

    /** Makes a request, and repeats it as long as it fails so late that a timeout may be the cause. */
    <T> T call(Callable<T> request) throws Exception {
        for (boolean isRepeat = false; ; isRepeat = true) {
            long began = System.nanoTime();
            // Forgets the tries of earlier requests.
            Tries.take();
            try {
                T answer = request.call();
                if (isRepeat || Tries.take() > 1) {
                    hasRepeated = true;
                }
                return answer;
            } catch (Exception error) {
                boolean isLate = System.nanoTime() - began >= Freezes.SHORTEST_TIMEOUT;
                if (!(isLate || Freezes.count() > 0 && isClosed(error)) || System.nanoTime() > deadline) {
                    throw error;
                }
            }
        }
    }

    /** When one request times out, the library closes the connection under the others. */
    private static boolean isClosed(Throwable error) {
        return error != null && (error instanceof RemotingSendRequestException || isClosed(error.getCause()));
    }

    /** As {@link #call}. */
    void run(Request request) throws Exception {
        call(() -> {
            request.make();
            return null;
        });
    }

    /** Waits for the effect of a request that gets no answer. A freeze may lose the request, so it is repeated then. */
    void unconfirmed(Request request, Supplier<String> what, Callable<Boolean> effect) throws Exception {
        do {
            int freezes = Freezes.count();
            run(request);
            until(what, () -> effect.call() || Freezes.count() > freezes);
        } while (!effect.call());
    }

    /** Leaves out what a disturbed scenario has seen more often than expected. Keeps everything else. */
    <T> List<T> withoutRepeats(List<T> expected, List<T> seen) {
        if (!isDisturbed()) {
            return seen;
        }
        List<T> open = new ArrayList<>(expected);
        List<T> kept = new ArrayList<>();
        for (T item : seen) {
            if (open.remove(item) || !expected.contains(item)) {
                kept.add(item);
            }
        }
        return kept;
    }

    /** As {@link #same}, but a disturbed scenario may have seen repeats. */
    <T> void sameSequence(String what, List<T> expected, List<T> seen) {
        same(what, expected, withoutRepeats(expected, seen));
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

    void refused(String what, int code, Request request) {
        try {
            run(request);
        } catch (Exception error) {
            Problem problem = Problem.of(error);
            expect(problem.codes().contains(code), what + ": expected code " + code + ", seen " + problem.text());
            return;
        }
        throw new IllegalStateException(what + " was not refused");
    }
}
