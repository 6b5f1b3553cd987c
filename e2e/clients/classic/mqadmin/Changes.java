import com.alibaba.fastjson2.JSON;
import com.alibaba.fastjson2.JSONObject;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;

/** The commands that create, change and delete topics and groups. Each change is read back by another command. */
final class Changes {
    private static final String POLICY = "{\"type\":\"CUSTOMIZED\",\"customizedRetryPolicy\":{\"next\":[1000,2000]}}";

    private Changes() {
    }

    static void topics() throws Exception {
        String route = "topicRoute -t hot -l";
        Mqadmin.run("updateTopic -c dev -t hot -r 2 -w 2", "success");
        Mqadmin.run("sendMessage -t hot -p kept -b dev-0 -i 0", "SEND_OK");
        Mqadmin.run("updateTopic -c dev -t hot -r 4 -w 4", "success");
        Mqadmin.run(route, "dev-0 .* 4 4 6");
        Mqadmin.run("sendMessage -t hot -p new -b dev-0 -i 3", "^dev-0 3 SEND_OK");
        Mqadmin.run("updateTopic -c dev -t hot -r 1 -w 1", "success");
        // The last queue takes nothing new, and stays readable for as long as it has its message.
        Mqadmin.run(route, "dev-0 .* 4 1 6");
        Mqadmin.run("printMsg -t hot", "BODY: kept", "BODY: new");

        Mqadmin.run("updateTopic -c dev -t drained -r 1 -w 1", "success");
        Mqadmin.run("updateTopicPerm -c dev -t drained -p 4", "to 4 in .* success");
        Mqadmin.run("topicRoute -t drained -l", "dev-0 .* 1 1 4");
        Mqadmin.refused("sendMessage -t drained -p late -b dev-0 -i 0", "CODE: 16");
        Mqadmin.run("updateTopicPerm -c dev -t drained -p 6", "to 6 in .* success");
        Mqadmin.run("sendMessage -t drained -p again", "SEND_OK");

        Mqadmin.run("updateTopic -c dev -t ordered -r 2 -w 2 -o true", "success", "set cluster orderConf");
        Mqadmin.run("deleteTopic -c dev -t drained", "from cluster \\[dev] success", "from NameServer success");
        Mqadmin.run("topicList", "^ordered$").lacks("^drained$");
    }

    static void groups() throws Exception {
        String update = "updateSubGroup -c dev -g tuned";
        String config = "getConsumerConfig -g tuned";
        Mqadmin.run(update + " -d true --attributes +consume.start=latest", "success");
        Mqadmin.run(config, "^retryMaxTimes = 16", "^consumeEnable = true", "^consumeBroadcastEnable = true",
            "^consumeFromMinEnable = false");
        Mqadmin.run(update + " -r 3 -s false -d false -m true -p " + POLICY, "success");
        Mqadmin.run(config, "^retryMaxTimes = 3", "^consumeEnable = false", "^consumeBroadcastEnable = false",
            "^consumeFromMinEnable = true", "next=\\[1000, 2000]");
        Mqadmin.refused(update + " -q 2", "CODE: 604 .*retryQueueNums must be 1");
        Mqadmin.run("deleteSubGroup -c dev -g tuned", "delete subscription group \\[tuned] .* success");
        Mqadmin.run("topicList").lacks("tuned");
    }

    /** Exports a topic and a group, deletes them, and brings them in again. */
    static void migration(String address) throws Exception {
        Mqadmin.run("updateTopic -c dev -t moved -r 3 -w 3 -a +message.type=FIFO,+reserve.time=48", "success");
        Mqadmin.run("updateSubGroup -c dev -g moved -r 5 -o true -p " + POLICY, "success");
        List<JSONObject> before = export();
        if (!before.toString().contains("\"reserve.time\":\"48\"")) {
            throw new IllegalStateException("the export lacks the topic's retention: " + before);
        }
        Mqadmin.run("deleteTopic -c dev -t moved", "success");
        Mqadmin.run("deleteSubGroup -c dev -g moved", "success");
        // The commands take lists, where the export has tables.
        Files.writeString(Path.of("topics.json"), JSON.toJSONString(List.of(before.get(0))));
        Files.writeString(Path.of("groups.json"), JSON.toJSONString(List.of(before.get(1))));
        Mqadmin.run("updateTopicList -c dev -f topics.json", "to " + address + " success");
        Mqadmin.run("updateSubGroupList -c dev -f groups.json", "to " + address + " success");
        List<JSONObject> after = export();
        if (!after.equals(before)) {
            throw new IllegalStateException("exported " + before + ", and after the import " + after);
        }
    }

    private static List<JSONObject> export() throws Exception {
        Mqadmin.run("exportMetadata -c dev -f export", "success");
        JSONObject all = JSON.parseObject(Files.readString(Path.of("export/metadata.json")));
        return List.of(all.getJSONObject("topicConfigTable").getJSONObject("moved"),
            all.getJSONObject("subscriptionGroupTable").getJSONObject("moved"));
    }

    /** A refusal names Mainstay's own way. */
    static void refusals() throws Exception {
        Mqadmin.refused("createUser -c dev -u ann -p secret", "mainstay user");
        Mqadmin.refused("createAcl -c dev -s User:ann -r Topic:orders -a Pub -d Allow", "mainstay user");
        Mqadmin.refused("updateBrokerConfig -c dev -k flushDiskType -v SYNC_FLUSH", "BrokerCluster");
    }
}
