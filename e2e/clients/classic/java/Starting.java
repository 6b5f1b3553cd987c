import java.time.Duration;
import java.util.concurrent.Callable;

/** Starts clients of the library. Retries, because the broker may still be starting. */
final class Starting {
    private static final long PAUSE = 500;

    private Starting() {
    }

    static <T> T retry(Duration limit, Callable<T> start) throws Exception {
        long deadline = System.nanoTime() + limit.toNanos();
        while (true) {
            try {
                return start.call();
            } catch (Exception problem) {
                if (System.nanoTime() > deadline) {
                    throw problem;
                }
                Thread.sleep(PAUSE);
            }
        }
    }
}
