import java.util.concurrent.atomic.AtomicLong;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.remoting.RPCHook;

/**
 * How a client reaches the brokers. Without credentials, the key is empty. Times are in milliseconds. The interval is
 * for heartbeats, routes and rebalancing: the defaults mean long waits, but short times keep the brokers busy.
 */
record Connection(String address, String key, String secret, boolean tls, int timeout, int interval) {
    /** The default of the library. It decides what clients see of a failover. */
    private static final double TIMEOUT_SECONDS = 3;
    private static final int DEFAULT_INTERVAL = 30_000;
    /** Pauses are measured, so producers keep all defaults of the library. */
    static final boolean IS_MEASURED = System.getenv("MAINSTAY_TIMINGS") != null;
    private static final AtomicLong CLIENTS = new AtomicLong();

    /** Scenarios get no credentials, because only one of them runs against the broker that has users. */
    static Connection of(Arguments arguments) {
        String address = arguments.text("endpoints", "");
        int timeout = (int) (1_000 * arguments.number("request-timeout", TIMEOUT_SECONDS));
        if (arguments.command.equals("scenario")) {
            return new Connection(address, "", "", false, timeout, 5_000);
        }
        return new Connection(address, arguments.text("access-key", ""), arguments.text("secret-key", ""),
            false, timeout, IS_MEASURED && arguments.command.equals("produce") ? DEFAULT_INTERVAL : 10_000);
    }

    Connection withTls() {
        return new Connection(address, key, secret, true, timeout, interval);
    }

    RPCHook signer() {
        return key.isEmpty() ? null : new AclClientRPCHook(new SessionCredentials(key, secret));
    }

    /** Every client gets its own id and connection, as if it were a process. */
    <T extends ClientConfig> T configure(T client) {
        client.setNamesrvAddr(address);
        client.setUseTLS(tls);
        client.setInstanceName(ProcessHandle.current().pid() + "-" + CLIENTS.incrementAndGet());
        client.setMqClientApiTimeout(timeout);
        client.setHeartbeatBrokerInterval(interval);
        client.setPollNameServerInterval(interval);
        if (client instanceof DefaultMQProducer producer) {
            producer.setSendMsgTimeout(timeout);
            producer.getDefaultMQProducerImpl().registerSendMessageHook(new Tries());
        }
        return client;
    }
}
