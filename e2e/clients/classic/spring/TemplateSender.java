import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.spring.core.RocketMQLocalRequestCallback;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.springframework.messaging.support.MessageBuilder;

/** Sends the messages of the scenarios as Spring messages through a RocketMQTemplate. */
record TemplateSender(RocketMQTemplate template) implements Library.Sender {
    @Override
    public DefaultMQProducer producer() {
        return template.getProducer();
    }

    @Override
    public SendResult send(Message message) {
        String due = message.getProperty(WaitingScenes.DELIVER_AT);
        if (due != null) {
            return template.syncSendDeliverTimeMills(destination(message), convert(message), Long.parseLong(due));
        }
        long timeout = template.getProducer().getSendMsgTimeout();
        return template.syncSend(destination(message), convert(message), timeout, message.getDelayTimeLevel());
    }

    @Override
    public SendResult sendBatch(List<Message> messages) {
        return template.syncSend(destination(messages.get(0)), messages.stream().map(TemplateSender::convert).toList());
    }

    @Override
    public SendResult sendInOrder(Message message, String key) {
        return template.syncSendOrderly(destination(message), convert(message), key);
    }

    @Override
    public SendResult sendInTransaction(Message message) {
        return template.sendMessageInTransaction(destination(message), convert(message), null);
    }

    @Override
    public void sendAsync(Message message, SendCallback callback) {
        template.asyncSend(destination(message), convert(message), callback);
    }

    @Override
    public void sendOneWay(Message message) {
        template.sendOneWay(destination(message), convert(message));
    }

    @Override
    public String request(Message message, long timeout) throws Exception {
        CompletableFuture<String> reply = new CompletableFuture<>();
        template.sendAndReceive(destination(message), convert(message), new RocketMQLocalRequestCallback<String>() {
            @Override
            public void onSuccess(String answer) {
                reply.complete(answer);
            }

            @Override
            public void onException(Throwable error) {
                reply.completeExceptionally(error);
            }
        }, timeout);
        return reply.get(timeout, TimeUnit.MILLISECONDS);
    }

    /** The template stays open, because other senders may share it. */
    @Override
    public void close() {
    }

    private static String destination(Message message) {
        return message.getTopic() + (message.getTags() == null ? "" : ":" + message.getTags());
    }

    private static org.springframework.messaging.Message<byte[]> convert(Message message) {
        return MessageBuilder.withPayload(message.getBody()).copyHeaders(message.getProperties())
            .setHeader("FLAG", message.getFlag()).build();
    }
}
