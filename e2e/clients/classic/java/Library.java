import java.io.Closeable;
import java.util.List;
import java.util.Map;
import java.util.function.Predicate;
import java.util.function.Supplier;
import java.util.function.UnaryOperator;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** What the scenarios and workloads need from a library: the classic client itself, or Spring on top of it. */
interface Library {
    /** The delay level after which a failed message comes again: one second. */
    int RETRY_LEVEL = 1;

    /** Starts a producer. Without transactions, `decisions` is null. */
    Sender sender(Connection connection, String group, Decisions decisions) throws Exception;

    /** Starts a push consumer with one thread. The listener returns whether its work succeeded. */
    Closeable listen(Connection connection, Subscription subscription, Predicate<MessageExt> listener) throws Exception;

    /** Starts a push consumer that answers requests. */
    Closeable reply(Connection connection, Subscription subscription, UnaryOperator<String> answer) throws Exception;

    /** Starts a pull consumer. */
    Poller pull(Connection connection, Subscription subscription) throws Exception;

    /** Adds the scenarios that are not the same for all libraries. */
    void addScenes(Map<String, Scenario.Scene> scenes);

    interface Sender extends Closeable {
        DefaultMQProducer producer();

        SendResult send(Message message) throws Exception;

        SendResult sendBatch(List<Message> messages) throws Exception;

        /** Sends to the queue that the hash of the key chooses. */
        SendResult sendInOrder(Message message, String key) throws Exception;

        SendResult sendInTransaction(Message message) throws Exception;

        void sendAsync(Message message, SendCallback callback) throws Exception;

        void sendOneWay(Message message) throws Exception;

        /** Uses a callback, because otherwise 5.3.2 and 5.3.3 stop waiting for the reply when the send is answered. */
        String request(Message message, long timeout) throws Exception;
    }

    /** Decides a transaction, after its send or when the broker asks. */
    interface Decisions {
        LocalTransactionState decide(String body, boolean asked);
    }

    /** A pull consumer. `poll` waits a short time for messages. */
    record Poller(DefaultLitePullConsumer consumer, Supplier<List<MessageExt>> poll) implements Closeable {
        static final long WAIT = 200;

        @Override
        public void close() {
            consumer.commitSync();
            consumer.shutdown();
        }
    }
}
