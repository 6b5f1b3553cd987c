import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import org.apache.commons.cli.Options;
import org.apache.commons.cli.PosixParser;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.srvutil.ServerUtil;
import org.apache.rocketmq.tools.command.SubCommand;
import org.apache.rocketmq.tools.command.broker.BrokerStatusSubCommand;
import org.apache.rocketmq.tools.command.cluster.ClusterListSubCommand;
import org.apache.rocketmq.tools.command.connection.ConsumerConnectionSubCommand;
import org.apache.rocketmq.tools.command.consumer.ConsumerProgressSubCommand;
import org.apache.rocketmq.tools.command.consumer.DeleteSubscriptionGroupCommand;
import org.apache.rocketmq.tools.command.consumer.UpdateSubGroupSubCommand;
import org.apache.rocketmq.tools.command.message.QueryMsgByKeySubCommand;
import org.apache.rocketmq.tools.command.offset.ResetOffsetByTimeCommand;
import org.apache.rocketmq.tools.command.topic.DeleteTopicSubCommand;
import org.apache.rocketmq.tools.command.topic.TopicListSubCommand;
import org.apache.rocketmq.tools.command.topic.TopicRouteSubCommand;
import org.apache.rocketmq.tools.command.topic.TopicStatusSubCommand;
import org.apache.rocketmq.tools.command.topic.UpdateTopicSubCommand;

/** The commands of mqadmin. Many of them only print their errors, so their output is what counts. */
final class CommandScenes {
    private CommandScenes() {
    }

    static void add(Map<String, Scenario.Scene> scenes) {
        scenes.put("mqadmin", CommandScenes::commands);
    }

    private static void commands(Stage stage) throws Exception {
        Administrator admin = Administrator.start(stage);
        // This is what the option -n does.
        System.setProperty("rocketmq.namesrv.addr", admin.address());
        Message message = stage.message("wanted");
        message.setKeys("key");
        String id = stage.sender().send(message).getMsgId();
        stage.listen(stage.subscription).await("wanted");
        String made = stage.name + "-made";
        String cluster = "-c " + admin.cluster();
        run(stage, new UpdateTopicSubCommand(), cluster + " -r 2 -w 2 -t " + made, "success");
        run(stage, new UpdateSubGroupSubCommand(), cluster + " -g " + made, "success");
        run(stage, new TopicListSubCommand(), "", made);
        run(stage, new TopicRouteSubCommand(), "-t " + made, admin.address());
        run(stage, new TopicStatusSubCommand(), "-t " + made, admin.broker());
        run(stage, new ClusterListSubCommand(), "", "Mainstay");
        run(stage, new BrokerStatusSubCommand(), "-b " + admin.address(), "putTps");
        run(stage, new ConsumerConnectionSubCommand(), "-g " + stage.name, "CLUSTERING");
        run(stage, new ConsumerProgressSubCommand(), "-g " + stage.name, "Diff Total");
        run(stage, new QueryMsgByKeySubCommand(), "-k key -t " + stage.name, id);
        run(stage, new ResetOffsetByTimeCommand(), "-s now -g " + stage.name + " -t " + stage.name, admin.broker());
        run(stage, new DeleteSubscriptionGroupCommand(), cluster + " -g " + made, "success");
        run(stage, new DeleteTopicSubCommand(), cluster + " -t " + made, "NameServer success");
        Stage.expect(!admin.client().fetchAllTopicList().getTopicList().contains(made), "the deleted topic is listed");
    }

    /** The commands have a fixed timeout of 5 s. */
    private static void run(Stage stage, SubCommand command, String line, String expected) throws Exception {
        stage.run(() -> runOnce(command, line, expected));
    }

    private static void runOnce(SubCommand command, String line, String expected) throws Exception {
        Options options = command.buildCommandlineOptions(ServerUtil.buildCommandlineOptions(new Options()));
        ByteArrayOutputStream output = new ByteArrayOutputStream();
        PrintStream out = System.out;
        PrintStream err = System.err;
        System.setOut(new PrintStream(output, true, StandardCharsets.UTF_8));
        System.setErr(System.out);
        try {
            command.execute(new PosixParser().parse(options, line.split(" ")), options, null);
        } finally {
            System.setOut(out);
            System.setErr(err);
        }
        String text = output.toString(StandardCharsets.UTF_8).replaceAll("\\s+", " ");
        boolean hasStackTrace = text.contains("at " + command.getClass().getName());
        Stage.expect(text.contains(expected) && !hasStackTrace,
            "%s printed %.900s".formatted(command.commandName(), text));
    }
}
