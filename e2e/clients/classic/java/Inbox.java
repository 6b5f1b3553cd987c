import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.rocketmq.common.message.MessageExt;

/** The messages that a consumer got, in the order of their arrival. */
final class Inbox {
    /** The retries are copied, because an orderly consumer counts them in the message itself. */
    record Arrival(MessageExt message, String body, int retries, long wall) {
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
        stage.until(() -> "%.40s, seen %.300s".formatted(body, bodies()), () -> !of(body).isEmpty());
        return of(body).get(0);
    }

    void await(int count) throws Exception {
        stage.until(() -> "%d messages, seen %.300s".formatted(count, bodies()), () -> arrivals.size() >= count);
    }

    /** Expects exactly these bodies, in any order. */
    void expectAll(List<String> expected) throws Exception {
        await(expected.size());
        Stage.same("the messages", expected.stream().sorted().toList(), bodies().stream().sorted().toList());
    }

    /** In a topic with one queue, the last message proves that nothing else was stored before it. */
    void expectInOrder(String... expected) throws Exception {
        await(expected.length);
        Stage.same("the messages", List.of(expected), bodies());
    }
}
