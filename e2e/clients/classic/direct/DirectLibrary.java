import java.io.Closeable;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Predicate;
import java.util.function.UnaryOperator;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.RequestCallback;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.client.utils.MessageUtil;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** The classic Java client, used directly. What differs between its versions is in their classes `Main`. */
final class DirectLibrary implements Library {
    @Override
    public Sender sender(Connection connection, String group, Decisions decisions) throws MQClientException {
        DefaultMQProducer producer = decisions == null
            ? new DefaultMQProducer(group, connection.signer()) : transactional(connection, group, decisions);
        connection.configure(producer).start();
        return new DirectSender(producer);
    }

    private static DefaultMQProducer transactional(Connection connection, String group, Decisions decisions) {
        TransactionMQProducer producer = new TransactionMQProducer(group, connection.signer());
        producer.setTransactionListener(new TransactionListener() {
            @Override
            public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
                return decisions.decide(Stage.text(message), false);
            }

            @Override
            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                return decisions.decide(Stage.text(message), true);
            }
        });
        return producer;
    }

    @Override
    public Closeable listen(Connection connection, Subscription subscription, Predicate<MessageExt> listener)
        throws MQClientException {
        var consumer = new DefaultMQPushConsumer(subscription.group(), connection.signer(),
            new AllocateMessageQueueAveragely());
        return start(connection.configure(consumer), subscription, listener);
    }

    static Closeable start(DefaultMQPushConsumer consumer, Subscription subscription, Predicate<MessageExt> listener)
        throws MQClientException {
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setConsumeThreadMin(1);
        consumer.setMaxReconsumeTimes(subscription.retries());
        consumer.subscribe(subscription.topic(), subscription.selector());
        if (subscription.mode() == Subscription.Mode.BROADCAST) {
            consumer.setMessageModel(Main.BROADCASTING);
        }
        if (subscription.mode() == Subscription.Mode.ORDERLY) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) ->
                listener.test(messages.get(0))
                    ? ConsumeOrderlyStatus.SUCCESS : ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT);
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                context.setDelayLevelWhenNextConsume(RETRY_LEVEL);
                return listener.test(messages.get(0))
                    ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS : ConsumeConcurrentlyStatus.RECONSUME_LATER;
            });
        }
        try {
            consumer.start();
        } catch (MQClientException | IllegalStateException problem) {
            // It would stay a member of its group.
            consumer.shutdown();
            throw problem;
        }
        return consumer::shutdown;
    }

    @Override
    public Closeable reply(Connection connection, Subscription subscription, UnaryOperator<String> answer)
        throws MQClientException {
        Sender sender = sender(connection, subscription.group() + "-replies", null);
        return listen(connection, subscription, request -> {
            try {
                byte[] body = answer.apply(Stage.text(request)).getBytes(StandardCharsets.UTF_8);
                Stage.stored(sender.send(MessageUtil.createReplyMessage(request, body)));
                return true;
            } catch (Exception problem) {
                System.err.println("a reply failed: " + Problem.of(problem).text());
                return false;
            }
        });
    }

    @Override
    public Poller pull(Connection connection, Subscription subscription) throws MQClientException {
        DefaultLitePullConsumer consumer = subscription.pullConsumer(connection);
        try {
            consumer.start();
        } catch (MQClientException | IllegalStateException problem) {
            // In 4.9, it would stay a member of its group, and hold queues that nobody polls.
            consumer.shutdown();
            throw problem;
        }
        return new Poller(consumer, () -> consumer.poll(Poller.WAIT));
    }

    @Override
    public void addScenes(Map<String, Scenario.Scene> scenes) {
        AdminScenes.add(scenes);
        CommandScenes.add(scenes);
        SettingScenes.add(scenes);
        Main.addScenes(scenes);
    }

    private record DirectSender(DefaultMQProducer producer) implements Sender {
        @Override
        public SendResult send(Message message) throws Exception {
            return producer.send(message);
        }

        @Override
        public SendResult sendBatch(List<Message> messages) throws Exception {
            return producer.send(messages);
        }

        @Override
        public SendResult sendInOrder(Message message, String key) throws Exception {
            return producer.send(message, new SelectMessageQueueByHash(), key);
        }

        @Override
        public SendResult sendInTransaction(Message message) throws Exception {
            return producer.sendMessageInTransaction(message, null);
        }

        @Override
        public void sendAsync(Message message, SendCallback callback) throws Exception {
            producer.send(message, callback);
        }

        @Override
        public void sendOneWay(Message message) throws Exception {
            producer.sendOneway(message);
        }

        @Override
        public String request(Message message, long timeout) throws Exception {
            CompletableFuture<String> reply = new CompletableFuture<>();
            producer.request(message, new RequestCallback() {
                @Override
                public void onSuccess(Message answer) {
                    // Version 5.3 also calls this without a reply, when the send is answered.
                    if (answer != null) {
                        reply.complete(Stage.text(answer));
                    }
                }

                @Override
                public void onException(Throwable error) {
                    reply.completeExceptionally(error);
                }
            }, timeout);
            return reply.get(timeout, TimeUnit.MILLISECONDS);
        }

        @Override
        public void close() {
            producer.shutdown();
        }
    }
}
