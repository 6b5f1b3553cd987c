import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;

/** An exception of the library with all its causes, and the response codes in them. */
record Problem(String text, Set<Integer> codes) {
    static final int NO_PERMISSION = 16;
    static final int TOPIC_NOT_EXIST = 17;
    static final int SUBSCRIPTION_PARSE_FAILED = 23;

    static Problem of(Throwable error) {
        List<String> texts = new ArrayList<>();
        Set<Integer> codes = new HashSet<>();
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            texts.add(cause.toString().lines().findFirst().orElse(""));
            if (cause instanceof MQBrokerException refusal) {
                codes.add(refusal.getResponseCode());
            } else if (cause instanceof MQClientException refusal) {
                codes.add(refusal.getResponseCode());
            }
        }
        return new Problem(String.join("; because of ", texts), codes);
    }
}
