import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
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
        Stage.stored(sender.send(stage.message(large)));
        Message twice = stage.message("twice");
        Stage.stored(sender.send(twice));
        Stage.stored(sender.send(twice));
        List<String> batch = Stage.numbered("batch", 3);
        SendResult first = Stage.stored(sender.sendBatch(batch.stream().map(stage::message).toList()));
        inbox.expectAll(List.of("fields", large, "twice", "twice", "batch0", "batch1", "batch2"));
        for (int number = 0; number < batch.size(); number++) {
            MessageExt seen = inbox.await(batch.get(number)).message();
            Stage.same("the queue in a batch", first.getMessageQueue().getQueueId(), seen.getQueueId());
            Stage.same("the offset in a batch", first.getQueueOffset() + number, seen.getQueueOffset());
            Stage.same("the id in a batch", first.getMsgId().split(",")[number], seen.getMsgId());
        }
    }

    private static void fields(Stage stage, Library.Sender sender, Inbox inbox) throws Exception {
        Message message = stage.message("fields");
        message.setTags("paid");
        message.setKeys("first second");
        message.setFlag(-7);
        message.putUserProperty("city", "Zürich\t杭州");
        long before = System.currentTimeMillis();
        SendResult result = Stage.stored(sender.send(message));
        Inbox.Arrival arrival = inbox.await("fields");
        MessageExt seen = arrival.message();
        Stage.same("topic, tag, keys, flag, property and retries",
            List.of(stage.name, "paid", "first second", -7, "Zürich\t杭州", 0),
            Arrays.asList(seen.getTopic(), seen.getTags(), seen.getKeys(), seen.getFlag(), seen.getUserProperty("city"),
                seen.getReconsumeTimes()));
        Stage.same("the id", result.getMsgId(), seen.getMsgId());
        Stage.same("the offset id", result.getOffsetMsgId(), ((MessageClientExt) seen).getOffsetMsgId());
        Stage.same("the queue", result.getMessageQueue().getQueueId(), seen.getQueueId());
        Stage.same("the offset", result.getQueueOffset(), seen.getQueueOffset());
        Stage.same("the born host", "127.0.0.1", seen.getBornHostString());
        for (long time : List.of(seen.getBornTimestamp(), seen.getStoreTimestamp())) {
            Stage.expect(before - Stage.CLOCK_TOLERANCE <= time && time <= arrival.wall() + Stage.CLOCK_TOLERANCE,
                "born or stored at " + time + ", but sent at " + before);
        }
    }

    private static void async(Stage stage) throws Exception {
        Library.Sender sender = stage.sender();
        List<String> bodies = Stage.numbered("m", 32);
        List<Object> answers = new CopyOnWriteArrayList<>();
        for (String body : bodies) {
            sender.sendAsync(stage.message(body), new SendCallback() {
                @Override
                public void onSuccess(SendResult result) {
                    answers.add(result.getSendStatus());
                }

                @Override
                public void onException(Throwable error) {
                    answers.add(error);
                }
            });
        }
        stage.until(() -> "all answers", () -> answers.size() == bodies.size());
        Stage.same("the answers", Set.of(SendStatus.SEND_OK), Set.copyOf(answers));
        stage.listen(stage.subscription).expectAll(bodies);
    }

    private static void oneWay(Stage stage) throws Exception {
        Library.Sender sender = stage.sender();
        List<String> bodies = Stage.numbered("m", 10);
        for (String body : bodies) {
            sender.sendOneWay(stage.message(body));
        }
        stage.listen(stage.subscription).expectAll(bodies);
    }

    private static void requestReply(Stage stage) throws Exception {
        stage.library.reply(stage.connection, stage.subscription, question -> "answer to " + question);
        Library.Sender sender = stage.sender();
        for (String question : Stage.numbered("question", 3)) {
            String answer = sender.request(stage.message(question), stage.connection.timeout());
            Stage.same("the reply", "answer to " + question, answer);
        }
    }

    private static void tls(Stage stage) throws Exception {
        Connection secure = new Connection(stage.connection.address(), "", "", true, stage.connection.timeout());
        Stage.stored(stage.library.sender(secure, stage.name, null).send(stage.message("secret")));
        Inbox inbox = new Inbox(stage);
        stage.library.listen(secure, stage.subscription, inbox::add);
        inbox.expectInOrder("secret");
    }
}
