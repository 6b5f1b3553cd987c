import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/** A started admin client, with the cluster and its only broker. */
record Administrator(DefaultMQAdminExt client, String cluster, String broker, String address) {
    static Administrator start(Stage stage) throws Exception {
        DefaultMQAdminExt client = stage.connection.configure(new DefaultMQAdminExt(Stage.LONG_TIMEOUT));
        client.start();
        var info = stage.call(client::examineBrokerClusterInfo);
        var broker = info.getBrokerAddrTable().values().iterator().next();
        Stage.same("the clusters", Map.of(broker.getCluster(), Set.of(broker.getBrokerName())),
            info.getClusterAddrTable());
        Stage.same("the addresses", Map.of(0L, stage.connection.address()), broker.getBrokerAddrs());
        return new Administrator(client, broker.getCluster(), broker.getBrokerName(), stage.connection.address());
    }

    /** The number of messages in a topic. */
    long stored(String topic) throws Exception {
        return client.examineTopicStats(topic).getOffsetTable().values().stream()
            .mapToLong(queue -> queue.getMaxOffset()).sum();
    }

    /** The sum of the offsets that a group has committed in the topic of the same name. */
    long committed(String name) throws Exception {
        return client.examineConsumeStats(name, name).getOffsetTable().entrySet().stream()
            .filter(queue -> queue.getKey().getTopic().equals(name))
            .mapToLong(queue -> queue.getValue().getConsumerOffset()).sum();
    }

    List<String> bodiesWithKey(String topic, String key) throws Exception {
        return client.queryMessage(topic, key, 32, 0, Long.MAX_VALUE).getMessageList().stream()
            .map(Stage::text).sorted().toList();
    }
}
