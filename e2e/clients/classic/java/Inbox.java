import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Predicate;
import org.apache.rocketmq.common.message.MessageExt;

/** The messages that a consumer got, in the order of their arrival. */
final class Inbox {
    /** The retries are copied, because an orderly consumer counts them in the message itself. */
    record Arrival(MessageExt message, String body, int retries, long wall) {
        boolean isAt(int queue, long offset) {
            return message.getQueueId() == queue && message.getQueueOffset() == offset;
        }
    }

    private final Stage stage;
    private final List<Arrival> arrivals = new CopyOnWriteArrayList<>();

    Inbox(Stage stage) {
        this.stage = stage;
    }

    /** Always returns true, so that it can be a listener. */
    boolean add(MessageExt message) {
        return arrivals.add(new Arrival(message, Stage.text(message), message.getReconsumeTimes(),
            System.currentTimeMillis()));
    }

    List<String> bodies() {
        return arrivals.stream().map(Arrival::body).toList();
    }

    List<Arrival> of(String body) {
        return arrivals.stream().filter(arrival -> arrival.body.equals(body)).toList();
    }

    Arrival await(String body) throws Exception {
        return await(body, "at all", arrival -> true);
    }

    /** Waits for a certain arrival of a body. `how` describes it. */
    Arrival await(String body, String how, Predicate<Arrival> wanted) throws Exception {
        stage.until(() -> "%.40s %s, seen %.300s".formatted(body, how, bodies()),
            () -> of(body).stream().anyMatch(wanted));
        return of(body).stream().filter(wanted).findFirst().orElseThrow();
    }

    Arrival awaitRetry(String body, int retries) throws Exception {
        return await(body, "with " + retries + " retries", arrival -> arrival.retries == retries);
    }

    /** Waits for as many messages as expected, and returns those that came. */
    List<String> await(List<String> expected) throws Exception {
        stage.until(() -> "%d messages, seen %.300s".formatted(expected.size(), bodies()),
            () -> stage.withoutRepeats(expected, bodies()).size() >= expected.size());
        return stage.withoutRepeats(expected, bodies());
    }

    /** Expects exactly these bodies, in any order. */
    void expectAll(List<String> expected) throws Exception {
        Stage.same("the messages", expected.stream().sorted().toList(), await(expected).stream().sorted().toList());
    }

    /** In a topic with one queue, the last message proves that nothing else was stored before it. */
    void expectInOrder(String... expected) throws Exception {
        Stage.same("the messages", List.of(expected), await(List.of(expected)));
    }
}
