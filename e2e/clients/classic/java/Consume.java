import java.io.Closeable;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collections;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;

/** Receives messages with a push or pull consumer, and writes the history. */
final class Consume {
    private static final long RETRY_DELAY = 1_000;
    /** The most nanoseconds that one wait adds to the idle time. While the machine is frozen, no message can come. */
    private static final long MAX_IDLE_STEP = 500_000_000;

    private final Arguments arguments;
    private final Stop stop;
    private final History history;
    private final Progress progress;
    private final Subscription subscription;
    /** By message object. If it cannot send a message back, the library makes that object look like a retry. */
    private final Map<MessageExt, String> queues = Collections.synchronizedMap(new WeakHashMap<>());
    /** Set by each message. */
    private final AtomicBoolean busy = new AtomicBoolean();

    Consume(Arguments arguments, Stop stop) throws IOException {
        this.arguments = arguments;
        this.stop = stop;
        this.subscription = new Subscription(arguments.topic(), arguments.text("group", ""),
            arguments.text("filter", "*"), arguments.has("sql"), mode(), arguments.whole("max-attempts", 0) - 1);
        this.history = new History(Path.of(arguments.text("history", "")),
            arguments.text("name", History.clientName("consumer")));
        // Each member of a broadcasting group must get everything, as if it were a group.
        String group = arguments.has("broadcast") ? history.client : subscription.group();
        Long attempts = arguments.has("max-attempts") ? Long.valueOf(subscription.retries() + 1) : null;
        history.start(new Json().put("topic", arguments.topic()).put("protocol", "classic").put("group", group)
            .put("filter", arguments.text("wants", subscription.filter()))
            .put("order", arguments.text("order", null)).put("max_attempts", attempts));
        this.progress = new Progress(arguments.number("progress", 1), history.client, "deliveries", "acknowledged");
    }

    private Subscription.Mode mode() {
        if (arguments.has("broadcast")) {
            return Subscription.Mode.BROADCAST;
        }
        return arguments.text("order", "").equals("fifo") ? Subscription.Mode.ORDERLY : Subscription.Mode.CONCURRENT;
    }

    void run(Library library) throws Exception {
        Connection connection = Connection.of(arguments);
        Closeable consumer = Starting.retry(arguments.startTimeout(), () -> arguments.text("kind", "").equals("push")
            ? library.listen(connection, subscription, this::work) : library.pull(connection, subscription));
        long idle = 0;
        while (!stop.isRequested() && idle < arguments.number("until-idle", Double.POSITIVE_INFINITY) * 1e9) {
            long began = System.nanoTime();
            if (consumer instanceof Library.Poller poller) {
                poller.poll().get().forEach(this::work);
            } else {
                stop.awaitRequest(Library.Poller.WAIT);
            }
            idle = isIdle() ? idle + Math.min(System.nanoTime() - began, MAX_IDLE_STEP) : 0;
        }
        history.end(stop.isRequested() ? "signal" : "idle", progress.counts());
        progress.finish();
        stop.farewell(consumer);
    }

    private boolean isIdle() {
        return !busy.getAndSet(false)
            && (!arguments.has("idle-after") || Files.exists(Path.of(arguments.text("idle-after", ""))));
    }

    private boolean work(MessageExt message) {
        busy.set(true);
        String id = Produce.idIn(Stage.text(message));
        int attempt = message.getReconsumeTimes() + 1;
        Json which = new Json().put("id", id).put("message_id", message.getMsgId())
            .put("queue", queues.computeIfAbsent(message, this::queue))
            .put("offset", message.getQueueOffset()).put("attempt", attempt);
        history.message(new Json().putAll(which).put("checksum", History.checksum(message.getBody()))
            .put("invisible_ms", RETRY_DELAY));
        progress.add("deliveries");
        boolean mayFail = arguments.has("give-back") && attempt <= arguments.whole("give-back-times", 1);
        if (mayFail && Produce.numberIn(id) % 5 == 0) {
            return false;
        }
        long call = history.invoke("ack", which);
        history.complete("ack", call, "unknown", new Json().put("error", "the library commits offsets"));
        progress.add("acknowledged");
        return call != 0;
    }

    /** The library shows a retry under its first topic, but with its position in the retry topic. */
    private String queue(MessageExt message) {
        boolean retry = arguments.topic().equals(message.getProperty(MessageConst.PROPERTY_RETRY_TOPIC));
        String queue = message.getBrokerName() + "/" + message.getQueueId();
        return retry ? "%RETRY%" + subscription.group() + "/" + queue : queue;
    }
}
