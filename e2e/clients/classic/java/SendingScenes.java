import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageClientExt;
import org.apache.rocketmq.common.message.MessageExt;

/** The ways to send a message that is delivered at once. */
final class SendingScenes {
    private SendingScenes() {
    }

    static void add(Map<String, Scenario.Scene> scenes) {
        scenes.put("normal", SendingScenes::normal);
        scenes.put("async", SendingScenes::async);
        scenes.put("one-way", SendingScenes::oneWay);
        scenes.put("request-reply", SendingScenes::requestReply);
        scenes.put("tls", SendingScenes::tls);
    }

    private static void normal(Stage stage) throws Exception {
        Inbox inbox = stage.listen(stage.subscription);
        Library.Sender sender = stage.sender();
        fields(stage, sender, inbox);
        String large = "0123456789".repeat(1024);
        sender.send(stage.message(large));
        Message twice = stage.message("twice");
        sender.send(twice);
        sender.send(twice);
        List<String> batch = Stage.numbered("batch", 3);
        SendResult first = sender.sendBatch(batch.stream().map(stage::message).toList());
        inbox.expectAll(List.of("fields", large, "twice", "twice", "batch0", "batch1", "batch2"));
        for (int number = 0; number < batch.size(); number++) {
            MessageExt seen = awaitStored(inbox, batch.get(number), first, number).message();
            Stage.same("the id in a batch", first.getMsgId().split(",")[number], seen.getMsgId());
        }
    }

    /** Waits for the message in the place that its receipt names. A repeated send may have left a copy elsewhere. */
    private static Inbox.Arrival awaitStored(Inbox inbox, String body, SendResult receipt, int numberInBatch)
        throws Exception {
        int queue = receipt.getMessageQueue().getQueueId();
        long offset = receipt.getQueueOffset() + numberInBatch;
        return inbox.await(body, "in queue " + queue + " at offset " + offset, arrival -> arrival.isAt(queue, offset));
    }

    private static void fields(Stage stage, Library.Sender sender, Inbox inbox) throws Exception {
        Message message = stage.message("fields");
        message.setTags("paid");
        message.setKeys("first second");
        message.setFlag(-7);
        message.putUserProperty("city", "Zürich\t杭州");
        long before = System.currentTimeMillis();
        SendResult result = sender.send(message);
        Inbox.Arrival arrival = awaitStored(inbox, "fields", result, 0);
        MessageExt seen = arrival.message();
        Stage.same("topic, tag, keys, flag, property and retries",
            List.of(stage.name, "paid", "first second", -7, "Zürich\t杭州", 0),
            Arrays.asList(seen.getTopic(), seen.getTags(), seen.getKeys(), seen.getFlag(), seen.getUserProperty("city"),
                seen.getReconsumeTimes()));
        Stage.same("the id", result.getMsgId(), seen.getMsgId());
        Stage.same("the offset id", result.getOffsetMsgId(), ((MessageClientExt) seen).getOffsetMsgId());
        Stage.same("the born host", "127.0.0.1", seen.getBornHostString());
        for (long time : List.of(seen.getBornTimestamp(), seen.getStoreTimestamp())) {
            Stage.expect(before - Stage.CLOCK_TOLERANCE <= time && time <= arrival.wall() + Stage.CLOCK_TOLERANCE,
                "born or stored at " + time + ", but sent at " + before);
        }
    }

    private static void async(Stage stage) throws Exception {
        Library.Sender sender = stage.sender();
        List<String> bodies = Stage.numbered("m", 32);
        Map<String, SendStatus> answers = new ConcurrentHashMap<>();
        stage.run(() -> {
            List<CompletableFuture<?>> sends = new ArrayList<>();
            for (String body : bodies.stream().filter(body -> !answers.containsKey(body)).toList()) {
                sends.add(sendAsync(sender, stage.message(body)).thenAccept(status -> answers.put(body, status)));
            }
            stage.until(() -> "all answers", () -> sends.stream().allMatch(CompletableFuture::isDone));
            sends.forEach(CompletableFuture::join);
        });
        Stage.same("the answers", Set.of(SendStatus.SEND_OK), Set.copyOf(answers.values()));
        stage.listen(stage.subscription).expectAll(bodies);
    }

    private static CompletableFuture<SendStatus> sendAsync(Library.Sender sender, Message message) throws Exception {
        CompletableFuture<SendStatus> answer = new CompletableFuture<>();
        sender.sendAsync(message, new SendCallback() {
            @Override
            public void onSuccess(SendResult result) {
                answer.complete(result.getSendStatus());
            }

            @Override
            public void onException(Throwable error) {
                answer.completeExceptionally(error);
            }
        });
        return answer;
    }

    private static void oneWay(Stage stage) throws Exception {
        Library.Sender sender = stage.sender();
        List<String> bodies = Stage.numbered("m", 10);
        Inbox inbox = stage.listen(stage.subscription);
        stage.unconfirmed(() -> {
            for (String body : bodies) {
                sender.sendOneWay(stage.message(body));
            }
        }, () -> bodies + ", seen " + inbox.bodies(), () -> inbox.bodies().containsAll(bodies));
        inbox.expectAll(bodies);
    }

    private static void requestReply(Stage stage) throws Exception {
        stage.run(() -> stage.library.reply(stage.connection, stage.subscription, question -> "answer to " + question));
        Library.Sender sender = stage.sender();
        for (String question : Stage.numbered("question", 3)) {
            String answer = sender.request(stage.message(question), Stage.LONG_TIMEOUT);
            Stage.same("the reply", "answer to " + question, answer);
        }
    }

    private static void tls(Stage stage) throws Exception {
        Connection secure = stage.connection.withTls();
        stage.sender(secure, stage.name, null).send(stage.message("secret"));
        Inbox inbox = new Inbox(stage);
        stage.consumer(secure, stage.subscription, inbox::add);
        inbox.expectInOrder("secret");
    }
}
