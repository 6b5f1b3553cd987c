import org.apache.rocketmq.client.hook.SendMessageContext;
import org.apache.rocketmq.client.hook.SendMessageHook;

/** Counts the send requests of each thread. The library repeats them silently, and each may store a message. */
final class Tries implements SendMessageHook {
    private static final ThreadLocal<Integer> COUNT = ThreadLocal.withInitial(() -> 0);

    /** The requests of this thread since the last call. */
    static int take() {
        int count = COUNT.get();
        COUNT.remove();
        return count;
    }

    @Override
    public String hookName() {
        return "tries";
    }

    @Override
    public void sendMessageBefore(SendMessageContext context) {
        COUNT.set(COUNT.get() + 1);
    }

    @Override
    public void sendMessageAfter(SendMessageContext context) {
    }
}
