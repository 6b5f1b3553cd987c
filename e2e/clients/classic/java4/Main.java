import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.protocol.heartbeat.MessageModel;
import org.apache.rocketmq.common.subscription.SubscriptionGroupConfig;

/** The test client on rocketmq-client 4.9, with what has another name or is missing in this version. */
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
        admin.client().createTopic(admin.cluster(), name, queues);
    }

    static MessageExt byUniqueKey(Administrator admin, String topic, String id) throws Exception {
        return admin.client().queryMessageByUniqKey(topic, id, 1, 0, Long.MAX_VALUE).getMessageList().get(0);
    }

    static void addScenes(Map<String, Scenario.Scene> scenes) {
        for (String name : List.of("exact-time", "recall", "pop")) {
            scenes.put(name, Scenario.unsupported("the library has this only from version 5 on"));
        }
    }
}
