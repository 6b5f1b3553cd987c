import java.util.List;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageRequestMode;

/** What only version 5 of the client can do. */
final class Version5Scenes {
    private Version5Scenes() {
    }

    /** The topic has one queue, and the recalled message would be the first of the two. */
    static void recall(Stage stage) throws Exception {
        DefaultMQProducer producer = stage.connection.configure(new DefaultMQProducer(stage.name));
        producer.start();
        Inbox inbox = stage.listen(stage.subscription);
        producer.send(stage.message("ready"));
        inbox.await("ready");
        Message recalled = stage.message("recalled");
        recalled.setDelayTimeSec(8);
        SendResult sent = producer.send(recalled);
        Stage.same("the recalled id", sent.getMsgId(), producer.recallMessage(stage.name, sent.getRecallHandle()));
        Message kept = stage.message("kept");
        kept.setDelayTimeMs(8_100);
        producer.send(kept);
        inbox.expectInOrder("ready", "kept");
    }

    /** The failed message comes again after 10 s. By then, messages without an acknowledgement would be back, too. */
    static void pop(Stage stage) throws Exception {
        Administrator admin = Administrator.start(stage);
        admin.client().setMessageRequestMode(admin.address(), stage.name, stage.name, MessageRequestMode.POP, 0,
            stage.connection.timeout());
        Inbox inbox = new Inbox(stage);
        DefaultMQPushConsumer consumer = stage.connection.configure(new DefaultMQPushConsumer(stage.name));
        consumer.setClientRebalance(false);
        consumer.setPopInvisibleTime(9_000);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(stage.name, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            MessageExt message = messages.get(0);
            inbox.add(message);
            boolean fails = Stage.text(message).equals("m5") && message.getReconsumeTimes() == 0;
            return fails ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        Library.Sender sender = stage.sender();
        for (String body : Stage.numbered("m", 6)) {
            sender.send(stage.message(body));
        }
        inbox.expectAll(List.of("m0", "m1", "m2", "m3", "m4", "m5", "m5"));
        List<Inbox.Arrival> attempts = inbox.of("m5");
        Stage.same("the retries", List.of(0, 1), attempts.stream().map(Inbox.Arrival::retries).toList());
        Stage.expect(attempts.get(0).message().getProperty(MessageConst.PROPERTY_POP_CK) != null,
            "the consumer pulled");
        long pause = attempts.get(1).wall() - attempts.get(0).wall();
        Stage.expect(pause >= 10_000 - Stage.CLOCK_TOLERANCE, "the retry came after " + pause + " ms");
    }
}
