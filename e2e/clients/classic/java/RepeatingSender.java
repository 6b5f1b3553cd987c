import java.io.IOException;
import java.util.List;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.Message;

/** The sender of a scenario. It sends again after a timeout, if it waits for an answer at all. */
record RepeatingSender(Stage stage, Library.Sender sender) implements Library.Sender {
    @Override
    public DefaultMQProducer producer() {
        return sender.producer();
    }

    @Override
    public SendResult send(Message message) throws Exception {
        return Stage.stored(stage.call(() -> sender.send(message)));
    }

    @Override
    public SendResult sendBatch(List<Message> messages) throws Exception {
        return Stage.stored(stage.call(() -> sender.sendBatch(messages)));
    }

    @Override
    public SendResult sendInOrder(Message message, String key) throws Exception {
        return Stage.stored(stage.call(() -> sender.sendInOrder(message, key)));
    }

    @Override
    public SendResult sendInTransaction(Message message) throws Exception {
        return Stage.stored(stage.call(() -> sender.sendInTransaction(message)));
    }

    @Override
    public void sendAsync(Message message, SendCallback callback) throws Exception {
        sender.sendAsync(message, callback);
    }

    @Override
    public void sendOneWay(Message message) throws Exception {
        sender.sendOneWay(message);
    }

    @Override
    public String request(Message message, long timeout) throws Exception {
        return stage.call(() -> sender.request(message, timeout));
    }

    @Override
    public void close() throws IOException {
        sender.close();
    }
}
