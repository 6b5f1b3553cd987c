import java.io.BufferedReader;
import java.io.Closeable;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicLong;
import java.util.regex.Pattern;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.FilterExpressionType;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.SendReceipt;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;
import org.apache.rocketmq.client.java.impl.producer.SendReceiptImpl;
import org.apache.rocketmq.client.java.message.MessageViewImpl;
import org.apache.rocketmq.shaded.com.google.gson.FieldNamingPolicy;
import org.apache.rocketmq.shaded.com.google.gson.Gson;
import org.apache.rocketmq.shaded.com.google.gson.GsonBuilder;

/** Calls the official Java library for the harness. ../README.md describes requests and responses. */
final class Adapter {
    private static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();
    private static final Gson JSON =
        new GsonBuilder().setFieldNamingPolicy(FieldNamingPolicy.LOWER_CASE_WITH_UNDERSCORES).create();
    private static final Pattern CODE = Pattern.compile("response-code=(\\d+)");

    /** Clients, transactions and deliveries, by the names that the harness knows. */
    private final Map<Object, Object> objects = new ConcurrentHashMap<>();
    private final Map<Long, CompletableFuture<Boolean>> callbacks = new ConcurrentHashMap<>();
    private final AtomicLong numbers = new AtomicLong();

    private static final class Request {
        long id, client, send, callback;
        String op, endpoints, topic, group, filter, accessKey, secretKey;
        String body, tag, key, messageGroup, recallHandle, delivery;
        Map<String, String> properties;
        Integer requestTimeout, wait, batch, invisible, priority;
        Long deliverAt;
        Boolean sql, callbacks, transaction, asynchronous, verdict;
    }

    public static void main(String[] words) {
        var adapter = new Adapter();
        var threads = Executors.newCachedThreadPool();
        new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8)).lines()
            .forEach(line -> threads.execute(() -> adapter.respond(JSON.fromJson(line, Request.class))));
        // A normal exit would wait for the library's threads.
        Runtime.getRuntime().halt(0);
    }

    private void respond(Request request) {
        if (request.op.equals("answer")) {
            callbacks.remove(request.callback).complete(request.verdict);
            return;
        }
        Map<String, Object> response = new HashMap<>(Map.of("id", request.id));
        try {
            execute(request, response);
        } catch (Exception error) {
            for (Throwable cause = error; cause != null; cause = cause.getCause()) {
                response.merge("error", cause.toString(), (outer, inner) -> outer + ": " + inner);
            }
            CODE.matcher((String) response.get("error")).results().findFirst()
                .ifPresent(code -> response.put("code", Long.valueOf(code.group(1))));
        }
        System.out.println(JSON.toJson(response));
    }

    private void execute(Request request, Map<String, Object> response) throws Exception {
        Object client = objects.get(request.client);
        switch (request.op) {
            case "hello" -> { }
            case "start" -> objects.put(request.id, start(request));
            case "send" -> {
                var receipt = (SendReceiptImpl) send((Producer) client, request);
                response.put("message_id", receipt.getMessageId().toString());
                response.put("offset", receipt.getOffset());
                response.put("recall_handle", receipt.getRecallHandle());
            }
            case "commit" -> ((Transaction) objects.remove(request.send)).commit();
            case "rollback" -> ((Transaction) objects.remove(request.send)).rollback();
            case "recall" -> response.put("message_id",
                ((Producer) client).recallMessage(request.topic, request.recallHandle).getMessageId().toString());
            case "receive" -> response.put("messages", ((SimpleConsumer) client)
                .receive(request.batch, Duration.ofSeconds(request.invisible)).stream().map(this::keep).toArray());
            case "ack" -> {
                ((SimpleConsumer) client).ack((MessageView) objects.get(request.delivery));
                objects.remove(request.delivery);
            }
            case "change" -> ((SimpleConsumer) client).changeInvisibleDuration(
                (MessageView) objects.get(request.delivery), Duration.ofSeconds(request.invisible));
            case "close" -> ((Closeable) client).close();
            default -> throw new UnsupportedOperationException(request.op);
        }
    }

    private Closeable start(Request request) throws Exception {
        var configuration = ClientConfiguration.newBuilder().setEndpoints(request.endpoints).enableSsl(false);
        Optional.ofNullable(request.requestTimeout).map(Duration::ofSeconds).ifPresent(configuration::setRequestTimeout);
        if (request.accessKey != null) {
            configuration.setCredentialProvider(new StaticSessionCredentialsProvider(request.accessKey, request.secretKey));
        }
        if (request.group == null) {
            var producer = PROVIDER.newProducerBuilder().setClientConfiguration(configuration.build());
            if (request.callbacks) {
                producer.setTransactionChecker(message -> ask(request.id, message)
                    .map(commit -> commit ? TransactionResolution.COMMIT : TransactionResolution.ROLLBACK)
                    .orElse(TransactionResolution.UNKNOWN));
            }
            return producer.setTopics(request.topic).build();
        }
        var type = request.sql ? FilterExpressionType.SQL92 : FilterExpressionType.TAG;
        var subscription = Map.of(request.topic, new FilterExpression(request.filter, type));
        if (request.callbacks) {
            return PROVIDER.newPushConsumerBuilder().setClientConfiguration(configuration.build())
                .setConsumerGroup(request.group).setSubscriptionExpressions(subscription)
                .setMessageListener(message ->
                    ask(request.id, message).orElse(false) ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE)
                .build();
        }
        return PROVIDER.newSimpleConsumerBuilder().setClientConfiguration(configuration.build())
            .setConsumerGroup(request.group).setSubscriptionExpressions(subscription)
            .setAwaitDuration(Duration.ofSeconds(request.wait)).build();
    }

    private SendReceipt send(Producer producer, Request request) throws Exception {
        var message =
            PROVIDER.newMessageBuilder().setTopic(request.topic).setBody(request.body.getBytes(StandardCharsets.UTF_8));
        Optional.ofNullable(request.tag).ifPresent(message::setTag);
        Optional.ofNullable(request.key).ifPresent(message::setKeys);
        Optional.ofNullable(request.messageGroup).ifPresent(message::setMessageGroup);
        Optional.ofNullable(request.deliverAt).ifPresent(message::setDeliveryTimestamp);
        Optional.ofNullable(request.priority).ifPresent(message::setPriority);
        request.properties.forEach(message::addProperty);
        if (request.transaction) {
            Transaction transaction = producer.beginTransaction();
            objects.put(request.id, transaction);
            return producer.send(message.build(), transaction);
        }
        return request.asynchronous ? producer.sendAsync(message.build()).get() : producer.send(message.build());
    }

    private Optional<Boolean> ask(long client, MessageView message) {
        long number = numbers.incrementAndGet();
        var verdict = new CompletableFuture<Boolean>();
        callbacks.put(number, verdict);
        System.out.println(JSON.toJson(Map.of("callback", number, "client", client, "message", describe(message))));
        return Optional.ofNullable(verdict.join());
    }

    private Map<String, Object> keep(MessageView message) {
        Map<String, Object> fields = describe(message);
        fields.put("name", "d" + numbers.incrementAndGet());
        objects.put(fields.get("name"), message);
        return fields;
    }

    /** The library reports the offset of a message, but not its queue. */
    private static Map<String, Object> describe(MessageView message) {
        Map<String, Object> fields = new HashMap<>();
        fields.put("body", StandardCharsets.UTF_8.decode(message.getBody()).toString());
        fields.put("message_id", message.getMessageId().toString());
        fields.put("offset", ((MessageViewImpl) message).getOffset());
        fields.put("attempt", message.getDeliveryAttempt());
        fields.put("tag", message.getTag().orElse(null));
        fields.put("keys", message.getKeys().toArray());
        fields.put("properties", message.getProperties());
        fields.put("corrupted", ((MessageViewImpl) message).isCorrupted());
        fields.put("message_group", message.getMessageGroup().orElse(null));
        fields.put("deliver_at", message.getDeliveryTimestamp().orElse(null));
        return fields;
    }
}
