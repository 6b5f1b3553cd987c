import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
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
    private static final long INVISIBLE = 9_000;
    private static final long RETRY_DELAY = 10_000;

    private Version5Scenes() {
    }

    /** The topic has one queue, and the recalled message would be the first of the two. */
    static void recall(Stage stage) throws Exception {
        DefaultMQProducer producer = stage.connection.configure(new DefaultMQProducer(stage.name));
        // A repeated send could store a copy whose handle stays unknown.
        producer.setRetryTimesWhenSendFailed(0);
        producer.start();
        stage.awaitRoute(producer);
        Inbox inbox = stage.listen(stage.subscription);
        stage.run(() -> producer.send(stage.message("ready")));
        inbox.await("ready");
        // After a timeout or a late recall, the message may arrive. So each try has a body of its own.
        AtomicInteger tries = new AtomicInteger();
        stage.run(() -> {
            Message recalled = stage.message("recalled" + tries.incrementAndGet());
            recalled.setDelayTimeSec(8);
            SendResult sent = producer.send(recalled);
            Stage.same("the recalled id", sent.getMsgId(), producer.recallMessage(stage.name, sent.getRecallHandle()));
        });
        Message kept = stage.message("kept");
        kept.setDelayTimeMs(8_100);
        stage.run(() -> producer.send(kept));
        inbox.await("kept");
        List<String> abandoned = Stage.numbered("recalled", tries.get());
        stage.sameSequence("the messages", List.of("ready", "kept"),
            inbox.bodies().stream().filter(body -> !abandoned.contains(body)).toList());
    }

    /** The failed message comes again after 10 s. By then, messages without an acknowledgement would be back, too. */
    static void pop(Stage stage) throws Exception {
        Administrator admin = Administrator.start(stage);
        stage.run(() -> admin.client().setMessageRequestMode(admin.address(), stage.name, stage.name,
            MessageRequestMode.POP, 0, Stage.LONG_TIMEOUT));
        AtomicBoolean hasFailed = new AtomicBoolean();
        Inbox inbox = new Inbox(stage);
        DefaultMQPushConsumer consumer = stage.connection.configure(new DefaultMQPushConsumer(stage.name));
        consumer.setClientRebalance(false);
        consumer.setConsumeThreadMin(1);
        consumer.setPopInvisibleTime(INVISIBLE);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(stage.name, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            MessageExt message = messages.get(0);
            inbox.add(message);
            boolean fails = Stage.text(message).equals("m5") && !hasFailed.getAndSet(true);
            return fails ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        Library.Sender sender = stage.sender();
        long before = System.currentTimeMillis();
        for (String body : Stage.numbered("m", 6)) {
            sender.send(stage.message(body));
        }
        Inbox.Arrival failed = inbox.await("m5");
        Stage.expect(failed.message().getProperty(MessageConst.PROPERTY_POP_CK) != null, "the consumer pulled");
        Inbox.Arrival again = inbox.await("m5", "as a retry", arrival -> arrival.retries() > failed.retries()
            && arrival.isAt(failed.message().getQueueId(), failed.message().getQueueOffset()));
        inbox.expectAll(List.of("m0", "m1", "m2", "m3", "m4", "m5", "m5"));
        long due = failed.wall() + RETRY_DELAY;
        if (stage.isDisturbed()) {
            // A lost answer to a pop counts as an attempt, and the library does not repeat its request for the delay.
            due = before + INVISIBLE;
        } else {
            Stage.same("the retries", List.of(0, 1), List.of(failed.retries(), again.retries()));
        }
        long early = due - again.wall();
        Stage.expect(early <= Stage.CLOCK_TOLERANCE, "the retry came " + early + " ms early");
    }
}
