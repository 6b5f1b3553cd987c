import java.io.Closeable;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.function.Predicate;
import java.util.function.UnaryOperator;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.spring.annotation.ConsumeMode;
import org.apache.rocketmq.spring.annotation.MessageModel;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.annotation.SelectorType;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionState;
import org.apache.rocketmq.spring.core.RocketMQReplyListener;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.apache.rocketmq.spring.support.DefaultRocketMQListenerContainer;
import org.apache.rocketmq.spring.support.RocketMQMessageListenerContainerRegistrar;
import org.apache.rocketmq.spring.support.RocketMQUtil;
import org.springframework.context.ApplicationContext;
import org.springframework.core.annotation.AnnotationUtils;

/** Templates and listener containers of the Spring starter. */
final class SpringLibrary implements Library {
    private final ApplicationContext context;
    /** The template that the starter has configured, and its connection. */
    private final RocketMQTemplate configured;
    private final Connection configuredConnection;

    SpringLibrary(ApplicationContext context, Connection connection) {
        this.context = context;
        this.configured = context.getBean(RocketMQTemplate.class);
        this.configuredConnection = connection;
        configured.getProducer().getDefaultMQProducerImpl().registerSendMessageHook(new Tries());
        configured.getProducer().getDefaultMQProducerImpl().getMqClientFactory().getClientConfig()
            .setMqClientApiTimeout(connection.timeout());
    }

    /** A template has one user and one transaction listener, so some senders need their own. */
    @Override
    public Sender sender(Connection connection, String group, Decisions decisions) throws Exception {
        if (decisions == null && connection.equals(configuredConnection)) {
            return new TemplateSender(configured);
        }
        var producer = RocketMQUtil.createDefaultMQProducer(group, connection.key(), connection.secret(), false, null);
        if (decisions != null) {
            ((TransactionMQProducer) producer).setTransactionListener(RocketMQUtil.convert(new Deciding(decisions)));
        }
        RocketMQTemplate template = new RocketMQTemplate();
        template.setMessageConverter(configured.getMessageConverter());
        template.setProducer(connection.configure(producer));
        template.afterPropertiesSet();
        return new TemplateSender(template);
    }

    @Override
    public Closeable listen(Connection connection, Subscription subscription, Predicate<MessageExt> listener) {
        return start(connection, subscription, new Listening(listener));
    }

    @Override
    public Closeable reply(Connection connection, Subscription subscription, UnaryOperator<String> answer) {
        return start(connection, subscription, new Replying(answer));
    }

    private Closeable start(Connection connection, Subscription subscription, Object listener) {
        DefaultRocketMQListenerContainer container = register(listener, annotation(connection, subscription));
        connection.configure(container.getConsumer()).setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        try {
            container.start();
        } catch (IllegalStateException problem) {
            // It would stay a member of its group.
            container.destroy();
            throw problem;
        }
        return container::stop;
    }

    /** Does what the starter does for a bean with this annotation. */
    private synchronized DefaultRocketMQListenerContainer register(Object listener,
        RocketMQMessageListener annotation) {
        context.getBean(RocketMQMessageListenerContainerRegistrar.class)
            .registerContainer(annotation.topic(), listener, annotation);
        return context.getBeansOfType(DefaultRocketMQListenerContainer.class).values().stream()
            .filter(container -> container.getRocketMQListener() == listener
                || container.getRocketMQReplyListener() == listener)
            .findFirst().orElseThrow();
    }

    /** The annotation is made at run time, because its values come from the scenario. */
    private static RocketMQMessageListener annotation(Connection connection, Subscription subscription) {
        Subscription.Mode mode = subscription.mode();
        Map<String, Object> values = Map.ofEntries(
            Map.entry("topic", subscription.topic()),
            Map.entry("consumerGroup", subscription.group()),
            Map.entry("selectorExpression", subscription.filter()),
            Map.entry("selectorType", subscription.sql() ? SelectorType.SQL92 : SelectorType.TAG),
            Map.entry("consumeMode",
                mode == Subscription.Mode.ORDERLY ? ConsumeMode.ORDERLY : ConsumeMode.CONCURRENTLY),
            Map.entry("messageModel",
                mode == Subscription.Mode.BROADCAST ? MessageModel.BROADCASTING : MessageModel.CLUSTERING),
            Map.entry("maxReconsumeTimes", subscription.retries()),
            Map.entry("delayLevelWhenNextConsume", RETRY_LEVEL),
            Map.entry("consumeThreadNumber", 1),
            Map.entry("replyTimeout", connection.timeout()),
            Map.entry("accessKey", connection.key()),
            Map.entry("secretKey", connection.secret()));
        return AnnotationUtils.synthesizeAnnotation(values, RocketMQMessageListener.class, null);
    }

    @Override
    public Poller pull(Connection connection, Subscription subscription) throws Exception {
        RocketMQTemplate template = new RocketMQTemplate();
        template.setConsumer(subscription.pullConsumer(connection));
        template.afterPropertiesSet();
        // The template only logs a failed start.
        Stage.expect(template.getConsumer().isRunning(), "the pull consumer has not started");
        return new Poller(template.getConsumer(), () -> template.receive(MessageExt.class, Poller.WAIT));
    }

    @Override
    public void addScenes(Map<String, Scenario.Scene> scenes) {
        scenes.put("recall", Scenario.unsupported("RocketMQTemplate cannot recall a message"));
    }

    private record Listening(Predicate<MessageExt> work) implements RocketMQListener<MessageExt> {
        @Override
        public void onMessage(MessageExt message) {
            if (!work.test(message)) {
                throw new IllegalStateException("the work failed");
            }
        }
    }

    private record Replying(UnaryOperator<String> answer) implements RocketMQReplyListener<String, String> {
        @Override
        public String onMessage(String question) {
            return answer.apply(question);
        }
    }

    private record Deciding(Decisions decisions) implements RocketMQLocalTransactionListener {
        @Override
        @SuppressWarnings("rawtypes")
        public RocketMQLocalTransactionState executeLocalTransaction(org.springframework.messaging.Message message,
            Object argument) {
            return decide(message.getPayload(), false);
        }

        @Override
        @SuppressWarnings("rawtypes")
        public RocketMQLocalTransactionState checkLocalTransaction(org.springframework.messaging.Message message) {
            return decide(message.getPayload(), true);
        }

        private RocketMQLocalTransactionState decide(Object payload, boolean asked) {
            return switch (decisions.decide(new String((byte[]) payload, StandardCharsets.UTF_8), asked)) {
                case COMMIT_MESSAGE -> RocketMQLocalTransactionState.COMMIT;
                case ROLLBACK_MESSAGE -> RocketMQLocalTransactionState.ROLLBACK;
                case UNKNOW -> RocketMQLocalTransactionState.UNKNOWN;
            };
        }
    }
}
