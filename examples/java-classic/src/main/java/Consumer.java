import java.nio.charset.StandardCharsets;
import java.util.List;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyContext;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;

/** Bills orders. Some fail once and come again, and some always fail and become dead letters. */
public class Consumer {
    public static void main(String[] arguments) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("billing");
        consumer.setNamesrvAddr(System.getenv().getOrDefault("NAMESRV_ADDR", "127.0.0.1:9876"));
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        // The default is 16 retries, which take almost five hours.
        consumer.setMaxReconsumeTimes(2);
        consumer.subscribe("orders", "*");
        consumer.registerMessageListener((MessageListenerConcurrently) Consumer::bill);
        consumer.start();
        Runtime.getRuntime().addShutdownHook(new Thread(consumer::shutdown));
    }

    private static ConsumeConcurrentlyStatus bill(List<MessageExt> messages, ConsumeConcurrentlyContext context) {
        for (MessageExt message : messages) {
            String order = new String(message.getBody(), StandardCharsets.UTF_8);
            if (order.endsWith("5") && message.getReconsumeTimes() == 0) {
                System.out.println("postponed " + order);
                return ConsumeConcurrentlyStatus.RECONSUME_LATER;
            }
            if (order.endsWith("7")) {
                System.out.println("failed " + order);
                // Level 1 is one second.
                context.setDelayLevelWhenNextConsume(1);
                return ConsumeConcurrentlyStatus.RECONSUME_LATER;
            }
            System.out.println("billed " + order);
        }
        return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
    }
}
