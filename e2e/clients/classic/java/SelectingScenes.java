import java.util.List;
import java.util.Map;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageConst;

/** Who gets which messages: filters and access control. The topics have one queue. */
final class SelectingScenes {
    private SelectingScenes() {
    }

    static void add(Map<String, Scenario.Scene> scenes) {
        scenes.put("tag", SelectingScenes::tag);
        scenes.put("sql", SelectingScenes::sql);
        scenes.put("access", SelectingScenes::access);
    }

    private static void sendColours(Stage stage) throws Exception {
        Library.Sender sender = stage.sender();
        sender.send(stage.message("plain"));
        for (int price = 0; price < 6; price++) {
            String colour = List.of("red", "green", "blue").get(price % 3);
            Message message = stage.message(colour + price);
            message.setTags(colour);
            message.putUserProperty("price", Integer.toString(price));
            sender.send(message);
        }
    }

    private static void tag(Stage stage) throws Exception {
        sendColours(stage);
        stage.listen(stage.subscription.withTags("red || blue")).expectInOrder("red0", "blue2", "red3", "blue5");
    }

    private static void sql(Stage stage) throws Exception {
        sendColours(stage);
        stage.listen(stage.subscription.withSql("price > 1 AND TAGS <> 'red'"))
            .expectInOrder("blue2", "green4", "blue5");
        Subscription invalid = Subscription.of(stage.name, stage.name + "-invalid").withSql("price >");
        // If the route lookup times out, the consumer starts without asking the broker about its expression.
        stage.run(() ->
            stage.refused("an invalid expression", Problem.SUBSCRIPTION_PARSE_FAILED, () -> stage.listen(invalid)));
    }

    private static void access(Stage stage) throws Exception {
        String key = stage.arguments.text("access-key", "");
        String secret = stage.arguments.text("secret-key", "");
        Connection right = as(stage, key, secret);
        for (Connection wrong : List.of(as(stage, key, "wrong"), as(stage, "nobody", secret), as(stage, "", ""))) {
            Library.Sender sender = stage.sender(wrong, stage.name, null);
            stage.refused("a send with " + wrong, Problem.NO_PERMISSION, () -> sender.send(stage.message("wrong")));
        }
        Library.Sender sender = stage.sender(right, stage.name, null);
        Message foreign = stage.message("foreign");
        foreign.setTopic(stage.name + "-foreign");
        stage.refused("a send to a topic of another user", Problem.NO_PERMISSION, () -> sender.send(foreign));
        sender.send(stage.message("right"));
        // The first attempt fails, because the right to the group must cover its retry topic.
        Inbox inbox = new Inbox(stage);
        stage.consumer(right, stage.subscription,
            message -> inbox.add(message) && message.getReconsumeTimes() > 0);
        inbox.expectInOrder("right", "right");
        Stage.same("the first topic of the retry", stage.name,
            inbox.awaitRetry("right", 1).message().getProperty(MessageConst.PROPERTY_RETRY_TOPIC));
    }

    private static Connection as(Stage stage, String key, String secret) {
        return new Connection(stage.arguments.text("access-endpoints", ""), key, secret, false,
            stage.connection.timeout(), stage.connection.interval());
    }
}
