import java.util.Map;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.protocol.heartbeat.MessageModel;
import org.apache.rocketmq.remoting.protocol.subscription.SubscriptionGroupConfig;

/** The test client on rocketmq-client 5, with what has another name in this version. */
final class Main {
    static final MessageModel BROADCASTING = MessageModel.BROADCASTING;

    private Main() {
    }

    public static void main(String[] words) {
        Program.run(words, connection -> new DirectLibrary());
    }

    static SubscriptionGroupConfig newGroup() {
        return new SubscriptionGroupConfig();
    }

    static void createTopic(Administrator admin, String name, int queues) throws MQClientException {
        admin.client().createTopic(admin.cluster(), name, queues, Map.of());
    }

    static MessageExt byUniqueKey(Administrator admin, String topic, String id) throws Exception {
        return admin.client().queryMessageByUniqKey(admin.cluster(), topic, id, 1, 0, Long.MAX_VALUE)
            .getMessageList().get(0);
    }

    static void addScenes(Map<String, Scenario.Scene> scenes) {
        scenes.put("recall", Version5Scenes::recall);
        scenes.put("pop", Version5Scenes::pop);
    }
}
