import java.nio.charset.StandardCharsets;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;

/** Sends orders in the three classic ways until it is stopped. */
public class Producer {
    public static void main(String[] arguments) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer("shop");
        producer.setNamesrvAddr(System.getenv().getOrDefault("NAMESRV_ADDR", "127.0.0.1:9876"));
        producer.start();
        Runtime.getRuntime().addShutdownHook(new Thread(producer::shutdown));

        for (int number = 0; ; number++) {
            String order = "order-" + number;
            Message message = new Message("orders", "placed", order, order.getBytes(StandardCharsets.UTF_8));
            Report report = new Report(order);
            try {
                switch (number % 3) {
                    case 0 -> report.onSuccess(producer.send(message));
                    case 1 -> producer.send(message, report);
                    default -> {
                        producer.sendOneway(message);
                        System.out.println("one-way " + order);
                    }
                }
            } catch (Exception error) {
                report.onException(error);
            }
            Thread.sleep(200);
        }
    }

    /** Prints how the send of an order ended. */
    private record Report(String order) implements SendCallback {
        @Override
        public void onSuccess(SendResult result) {
            System.out.println((result.getSendStatus() == SendStatus.SEND_OK ? "sent " : "unconfirmed ") + order);
        }

        @Override
        public void onException(Throwable error) {
            System.out.println("unconfirmed " + order + " " + error);
        }
    }
}
