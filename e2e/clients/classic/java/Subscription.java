import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;

/** What a consumer reads, and how. With -1 retries, the library uses its default. */
record Subscription(String topic, String group, String filter, boolean sql, Mode mode, int retries) {
    enum Mode { CONCURRENT, ORDERLY, BROADCAST }

    static Subscription of(String topic, String group) {
        return new Subscription(topic, group, "*", false, Mode.CONCURRENT, -1);
    }

    Subscription withTags(String expression) {
        return new Subscription(topic, group, expression, false, mode, retries);
    }

    Subscription withSql(String expression) {
        return new Subscription(topic, group, expression, true, mode, retries);
    }

    Subscription in(Mode other) {
        return new Subscription(topic, group, filter, sql, other, retries);
    }

    Subscription withRetries(int times) {
        return new Subscription(topic, group, filter, sql, mode, times);
    }

    MessageSelector selector() {
        return sql ? MessageSelector.bySql(filter) : MessageSelector.byTag(filter);
    }

    /** Prepares a pull consumer for its start. */
    DefaultLitePullConsumer pullConsumer(Connection connection) throws MQClientException {
        var consumer = connection.configure(new DefaultLitePullConsumer(group, connection.signer()));
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, selector());
        return consumer;
    }
}
