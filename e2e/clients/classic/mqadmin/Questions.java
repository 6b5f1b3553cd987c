import java.nio.charset.StandardCharsets;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageClientExt;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/**
 * The commands that look at topics, groups, messages and brokers, and those that move offsets. The topic `orders` has one
 * queue. The group `billing` consumes it and fails one message, and the group `idle` has no consumer.
 */
final class Questions {
    private static final int MAX_TRIES = 20;
    private static final String RATE = "\\d+\\.\\d\\d";

    private final String address;
    private final Set<MessageExt> received = ConcurrentHashMap.newKeySet();
    private final DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("billing");
    private String id;
    /** A send that times out is repeated, so the topic may have more messages than were sent. */
    private long stored;

    Questions(String address) {
        this.address = address;
    }

    void run() throws Exception {
        Mqadmin.run("updateTopic -c dev -t orders -r 1 -w 1", "create topic to " + address + " success");
        Mqadmin.run("updateTopic -c dev -t quiet -r 2 -w 2", "success");
        Mqadmin.run("updateSubGroup -c dev -g idle", "create subscription group to " + address + " success");
        id = Mqadmin.run("sendMessage -t orders -p hello -k order-1 -c paid", "^dev-0 0 SEND_OK")
            .find("SEND_OK (\\w+)");
        Mqadmin.run("sendMessage -t orders -p poison -k order-2", "SEND_OK");
        stored = Mqadmin.run("topicStatus -t orders", "^dev-0 0 0 [2-9] \\d{4}-").sum("^dev-0 0 0 (\\d+)");
        consume();
        Main.attempt(this::topics);
        Main.attempt(this::consumers);
        Main.attempt(this::messages);
        Main.attempt(this::trace);
        Main.attempt(this::offsets);
        Main.attempt(this::statistics);
        Main.attempt(this::nothingIsCreated);
        Main.attempt(this::deadLetters);
        consumer.shutdown();
    }

    private void consume() throws Exception {
        consumer.setInstanceName("billing");
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setMaxReconsumeTimes(0);
        consumer.setMqClientApiTimeout(30_000);
        consumer.subscribe("orders", "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            received.addAll(messages);
            return body(messages.get(0)).equals("poison")
                ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        Mqadmin.until("topicStatus -t %DLQ%billing", "^dev-0 0 0 [1-9]");
        Mqadmin.until("consumerProgress -g billing", "^orders dev-0 0 %d %d 0 0 \\d{4}-".formatted(stored, stored),
            "^Consume Diff Total: 0");
    }

    private void topics() throws Exception {
        Mqadmin.run("topicList", "^orders$", "^quiet$", "^%RETRY%billing$", "^%DLQ%billing$");
        Mqadmin.run("topicList -c", "^dev orders billing");
        Mqadmin.run("topicRoute -t quiet", address, "\"readQueueNums\": ?2", "\"perm\": ?6");
        Mqadmin.run("topicClusterList -t orders", "^dev$");
    }

    private void consumers() throws Exception {
        String client = consumer.buildMQClientId();
        Mqadmin.run("consumerProgress", "^billing 1 V5_5_0 PUSH CLUSTERING \\d+ 0$", "^idle 0 OFFLINE");
        Mqadmin.run("consumerProgress -g billing -t orders -s true", "^orders dev-0 0 \\d+ \\d+ [\\d.]+ 0 0");
        Mqadmin.run("consumerConnection -g billing", "^" + client + " 127.0.0.1:0 JAVA V5_5_0", "^orders \\*",
            "^MessageModel: CLUSTERING");
        Mqadmin.refused("consumerConnection -g idle", "CODE: 206");
        Mqadmin.until("consumerStatus -g billing", "^1 " + client, "Rebalance OK");
        Mqadmin.until("consumerStatus -g billing -i " + client, "#Consumer Offset#", "^orders dev-0 0 " + stored);
        Mqadmin.until("producer -b " + address, "producer group \\(CLIENT_INNER_PRODUCER\\) .*" + client);
        // No command sends these requests.
        DefaultMQAdminExt admin = new DefaultMQAdminExt(30_000);
        admin.setInstanceName("admin");
        admin.start();
        var spans = admin.queryConsumeTimeSpan("orders", "billing");
        expect(spans.size() == 1 && spans.get(0).getConsumeTimeStamp() == spans.get(0).getMaxTimeStamp(), "time spans");
        // A consumer that answers late is left out.
        var offsets = admin.getConsumeStatus("orders", "billing", "");
        for (int tries = 0; offsets.isEmpty() && tries < MAX_TRIES; tries++) {
            offsets = admin.getConsumeStatus("orders", "billing", "");
        }
        expect(offsets.containsKey(client) && offsets.get(client).containsValue(stored), "offsets " + offsets);
        admin.cloneGroupOffset("billing", "copy", "orders", false);
        admin.shutdown();
        Mqadmin.run("consumerProgress -g copy", "^orders dev-0 0 %d %d 0".formatted(stored, stored));
    }

    private void messages() throws Exception {
        String consumed = "consumerGroup=billing, trackType=CONSUMED";
        String offsetId = received.stream().filter(message -> message.getMsgId().equals(id))
            .map(message -> ((MessageClientExt) message).getOffsetMsgId()).findFirst().orElseThrow();
        Mqadmin.run("queryMsgByKey -t orders -k order-1", "^" + id + " 0 \\d");
        Mqadmin.run("queryMsgById -t orders -i " + offsetId, "^Tags: \\[paid]", "^Keys: \\[order-1]", consumed);
        Mqadmin.run("queryMsgByUniqueKey -t orders -i " + id, "^Topic: orders", "^Store Host: " + address, consumed);
        Mqadmin.run("queryMsgByOffset -t orders -b dev-0 -i 0 -o 0", "^Keys: \\[order-1]");
        Mqadmin.run("printMsg -t orders", "BODY: hello", "BODY: poison");
    }

    /** The library sends a trace in the background, and drops it after a timeout. */
    private void trace() throws Exception {
        String expected = "^Pub .* success";
        Mqadmin.run("updateTopic -c dev -t traced -r 1 -w 1", "success");
        for (int tries = 1; ; tries++) {
            String traced = Mqadmin.run("sendMessage -t traced -p hello -m true", "SEND_OK").find("SEND_OK (\\w+)");
            Mqadmin.Output output = Mqadmin.execute("queryMsgTraceById -i " + traced);
            if (output.has(expected) || tries == MAX_TRIES) {
                output.require(output.has(expected), expected);
                return;
            }
        }
    }

    private void offsets() throws Exception {
        Mqadmin.run("resetOffsetByTime -g idle -t orders -s now", "^dev-0 0 " + stored);
        Mqadmin.run("resetOffsetByTime -g idle -t orders -s 1000", "^dev-0 0 0");
        Mqadmin.run("consumerProgress -g idle", "^Consume Diff Total: " + stored);
        Mqadmin.run("brokerConsumeStats -b " + address, "^orders billing dev-0 0 %d %d 0".formatted(stored, stored),
            "^Diff Total: " + stored);
        Mqadmin.run("skipAccumulatedMessage -g idle -t orders", "^dev-0 0 " + stored);
        Mqadmin.run("consumerProgress -g idle", "^Consume Diff Total: 0");
    }

    private void statistics() throws Exception {
        // A message is not counted if its send has timed out.
        String counted = "[1-%d]".formatted(stored);
        Mqadmin.run("statsAll", "^orders billing 0 %s %s %s [2-9]".formatted(RATE, RATE, counted),
            "^quiet 0 0.00 0 NO_CONSUMER");
        Mqadmin.run("statsAll -a", "^orders billing").lacks("^quiet");
        Mqadmin.run("clusterList", "^dev dev-0 0 " + address + " Mainstay_\\S+ " + RATE + "\\(0,0ms\\) .* [01]\\.\\d{4} true")
            .lacks("null").lacks(" 0\\.0000 true");
        Mqadmin.run("clusterList -m", "^dev dev-0 \\d+ \\d+ \\d+ \\d+");
        Mqadmin.run("brokerStatus -b " + address, "^msgPutTotalTodayNow : [1-9]", "^commitLogDirCapacity : Total : [1-9]")
            .lacks("null");
        Mqadmin.run("getBrokerConfig -b " + address, "^brokerClusterName = dev");
    }

    private void nothingIsCreated() throws Exception {
        Mqadmin.refused("consumerProgress -g nobody", "consumer group 'nobody' does not exist");
        Mqadmin.refused("consumerConnection -g nobody", "CODE: 206");
        Mqadmin.refused("topicStatus -t nothing", "CODE: 17");
        Mqadmin.run("topicList").lacks("nobody|nothing|TOOLS_CONSUMER");
    }

    private void deadLetters() throws Exception {
        Mqadmin.run("printMsg -t %DLQ%billing", "BODY: poison");
        Mqadmin.run("deleteTopic -c dev -t %DLQ%billing", "from NameServer success");
        Mqadmin.run("topicStatus -t %DLQ%billing", "^dev-0 0 (\\d+) \\1\\b");
    }

    private static String body(MessageExt message) {
        return new String(message.getBody(), StandardCharsets.UTF_8);
    }

    private static void expect(boolean condition, String what) {
        if (!condition) {
            throw new IllegalStateException("wrong " + what);
        }
    }
}
