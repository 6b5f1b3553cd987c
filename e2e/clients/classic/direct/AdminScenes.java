import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/** Administration with DefaultMQAdminExt, as dashboards and test suites use it. */
final class AdminScenes {
    private static final int MESSAGES = 6;
    private static final int CONSUMER_NOT_ONLINE = 206;
    private static final int ILLEGAL_OPERATION = 604;

    private AdminScenes() {
    }

    static void add(Map<String, Scenario.Scene> scenes) {
        scenes.put("admin", AdminScenes::resources);
        scenes.put("statistics", AdminScenes::statistics);
        scenes.put("look-up", AdminScenes::lookUp);
        scenes.put("reset", AdminScenes::reset);
    }

    private static void resources(Stage stage) throws Exception {
        Administrator admin = Administrator.start(stage);
        topic(stage, admin, stage.name + "-made");
        group(stage, admin, stage.name + "-made");
        var runtime = admin.client().fetchBrokerRuntimeStats(admin.address()).getTable();
        // The dashboard fails without one of these.
        var needed = List.of("brokerVersionDesc", "putTps", "getTotalTps", "msgPutTotalTodayNow");
        Stage.expect(runtime.keySet().containsAll(needed), "the runtime statistics are " + runtime);
    }

    private static void topic(Stage stage, Administrator admin, String name) throws Exception {
        DefaultMQAdminExt client = admin.client();
        stage.run(() -> Main.createTopic(admin, name, 3));
        Stage.same("the queues of a new topic", 3, client.examineTopicStats(name).getOffsetTable().size());
        stage.run(() -> client.createAndUpdateTopicConfig(admin.address(), new TopicConfig(name, 3, 3, 6)));
        stage.refused("queues that nobody would read", ILLEGAL_OPERATION,
            () -> client.createAndUpdateTopicConfig(admin.address(), new TopicConfig(name, 3, 5, 6)));
        stage.run(() -> client.createAndUpdateTopicConfig(admin.address(), new TopicConfig(name, 5, 5, 6)));
        var route = client.examineTopicRouteInfo(name).getQueueDatas().get(0);
        Stage.same("the route", List.of(admin.broker(), 5, 5, 6),
            List.of(route.getBrokerName(), route.getReadQueueNums(), route.getWriteQueueNums(), route.getPerm()));
        Stage.same("the configured queues", 5, client.examineTopicConfig(admin.address(), name).getWriteQueueNums());
        Stage.expect(client.fetchAllTopicList().getTopicList().contains(name), "the new topic is not listed");
        stage.run(() -> client.deleteTopicInBroker(Set.of(admin.address()), name));
        Stage.expect(!client.fetchAllTopicList().getTopicList().contains(name), "the deleted topic is listed");
        stage.refused("the route of a deleted topic", Problem.TOPIC_NOT_EXIST,
            () -> client.examineTopicRouteInfo(name));
    }

    private static void group(Stage stage, Administrator admin, String name) throws Exception {
        DefaultMQAdminExt client = admin.client();
        var group = Main.newGroup();
        group.setGroupName(name);
        group.setRetryMaxTimes(5);
        Callable<?> update = () -> {
            client.createAndUpdateSubscriptionGroupConfig(admin.address(), group);
            return client.examineSubscriptionGroupConfig(admin.address(), name).getRetryMaxTimes();
        };
        Stage.same("the retries of a new group", 5, stage.call(update));
        Stage.same("the retries after an equal update", 5, stage.call(update));
        group.setRetryMaxTimes(7);
        Stage.same("the retries after a change", 7, stage.call(update));
        group.setRetryQueueNums(2);
        stage.refused("more retry queues", ILLEGAL_OPERATION, update::call);
        stage.refused("the connections of an unused group", CONSUMER_NOT_ONLINE,
            () -> client.examineConsumerConnectionInfo(name));
        stage.run(() -> client.deleteSubscriptionGroup(admin.address(), name));
        var groups = client.getAllSubscriptionGroup(admin.address(), Stage.LONG_TIMEOUT);
        Stage.expect(!groups.getSubscriptionGroupTable().containsKey(name), "the deleted group is listed");
    }

    /** Returns when the group has received some messages and has committed their offsets. */
    private static Inbox consumed(Stage stage, Administrator admin) throws Exception {
        Inbox inbox = new Inbox(stage);
        DefaultMQPushConsumer consumer = stage.call(() -> {
            var started = stage.connection.configure(new DefaultMQPushConsumer(stage.name));
            DirectLibrary.start(started, stage.subscription, inbox::add);
            return started;
        });
        Library.Sender sender = stage.sender();
        for (String body : Stage.numbered("m", MESSAGES)) {
            sender.send(stage.message(body));
        }
        inbox.expectAll(Stage.numbered("m", MESSAGES));
        long stored = admin.stored(stage.name);
        Stage.expect(stored == MESSAGES || stored > MESSAGES && stage.isDisturbed(), stored + " messages are stored");
        stage.until(() -> "committed offsets", () -> {
            // By itself, the library begins to commit only after 10 s.
            consumer.getDefaultMQPushConsumerImpl().persistConsumerOffset();
            return admin.committed(stage.name) == stored;
        });
        return inbox;
    }

    private static void statistics(Stage stage) throws Exception {
        Administrator admin = Administrator.start(stage);
        DefaultMQAdminExt client = admin.client();
        consumed(stage, admin);
        Stage.same("the queues", Stage.QUEUES, client.examineTopicStats(stage.name).getOffsetTable().size());
        // A delayed pull may commit an older offset, until the consumer commits again.
        stage.until(() -> "a lag of 0", () -> client.examineConsumeStats(stage.name).computeTotalDiff() == 0);
        Stage.same("the groups of the topic", Set.of(stage.name),
            client.queryTopicConsumeByWho(stage.name).getGroupList());
        var consumers = client.examineConsumerConnectionInfo(stage.name);
        Stage.same("the consumers", 1, consumers.getConnectionSet().size());
        Stage.same("their kind", "CONSUME_PASSIVELY CLUSTERING",
            consumers.getConsumeType() + " " + consumers.getMessageModel());
        Stage.same("their filter", "*", consumers.getSubscriptionTable().get(stage.name).getSubString());
        String id = consumers.getConnectionSet().iterator().next().getClientId();
        stage.until(() -> "the consumer to say that it has all queues", () -> {
            var held = stage.call(() -> client.getConsumerRunningInfo(stage.name, id, false)).getMqTable().keySet();
            return held.stream().filter(queue -> queue.getTopic().equals(stage.name)).count() == Stage.QUEUES;
        });
        stage.until(() -> "the connection of the producer", () -> {
            try {
                return client.examineProducerConnectionInfo(stage.name, stage.name).getConnectionSet().size() == 1;
            } catch (MQBrokerException beforeItsHeartbeat) {
                return false;
            }
        });
    }

    private static void lookUp(Stage stage) throws Exception {
        Administrator admin = Administrator.start(stage);
        Library.Sender sender = stage.sender();
        for (int number = 0; number < 4; number++) {
            String body = "m" + number;
            Message message = stage.message(body);
            message.setKeys(List.of("own" + number, "shared" + number % 2));
            SendResult sent = sender.send(message);
            Stage.same("by offset id", body,
                Stage.text(stage.call(() -> admin.client().viewMessage(stage.name, sent.getOffsetMsgId()))));
            Stage.same("by unique key", body,
                Stage.text(stage.call(() -> Main.byUniqueKey(admin, stage.name, sent.getMsgId()))));
        }
        // When the time of a search is over, the broker answers with what it has found so far.
        stage.run(() -> stage.sameSequence("by its own key", List.of("m2"), admin.bodiesWithKey(stage.name, "own2")));
        stage.run(() ->
            stage.sameSequence("by a shared key", List.of("m1", "m3"), admin.bodiesWithKey(stage.name, "shared1")));
    }

    private static void reset(Stage stage) throws Exception {
        long before = System.currentTimeMillis() - 1_000;
        Administrator admin = Administrator.start(stage);
        Inbox inbox = consumed(stage, admin);
        List<String> earlier = inbox.bodies();
        var offsets = stage.call(() -> admin.client().resetOffsetByTimestamp(stage.name, stage.name, before, true));
        Stage.same("the new offsets", Collections.nCopies(Stage.QUEUES, 0L), List.copyOf(offsets.values()));
        stage.until(() -> "all messages again, seen " + inbox.bodies(),
            () -> earlier.stream().allMatch(body -> inbox.of(body).size() > Collections.frequency(earlier, body)));
    }
}
