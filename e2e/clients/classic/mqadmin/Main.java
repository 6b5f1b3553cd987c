import java.util.Locale;

/** Drives mqadmin through its everyday commands. The only argument is the address of an empty broker of cluster `dev`. */
final class Main {
    /** Commands that belong together. */
    interface Part {
        void run() throws Exception;
    }

    private static boolean hasFailed;

    private Main() {
    }

    public static void main(String[] words) {
        String address = words[0];
        // The commands format numbers for the locale.
        Locale.setDefault(Locale.ROOT);
        // This is what the option -n does.
        System.setProperty("rocketmq.namesrv.addr", address);
        System.setProperty("com.rocketmq.remoting.client.connect.timeout", "30000");
        Mqadmin.shortenShutdowns();
        attempt(() -> new Questions(address).run());
        attempt(Changes::topics);
        attempt(Changes::groups);
        attempt(() -> Changes.migration(address));
        attempt(Changes::refusals);
        attempt(() -> vipChannel(address));
        System.out.println(Mqadmin.commands() + " commands");
        // halt() does not wait for the library's threads.
        Runtime.getRuntime().halt(hasFailed ? 1 : 0);
    }

    /** Reports a failure and goes on, so that one run shows all of them. */
    static void attempt(Part part) {
        try {
            part.run();
        } catch (Exception problem) {
            hasFailed = true;
            System.out.println(problem);
        }
    }

    /** The dashboard's default: requests to brokers go to the port two below. */
    private static void vipChannel(String address) throws Exception {
        System.setProperty("com.rocketmq.sendMessageWithVIPChannel", "true");
        Mqadmin.run("brokerStatus -b " + address, "^brokerActive : true");
        Mqadmin.run("updateTopic -c dev -t vip -r 1 -w 1", "success");
        Mqadmin.run("sendMessage -t vip -p hello", "SEND_OK");
        Mqadmin.run("topicRoute -t vip -l", "=" + address);
        Mqadmin.run("topicStatus -t vip", "^dev-0 0 0 [1-9]");
    }
}
