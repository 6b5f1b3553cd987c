import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;

/**
 * Notices when the process has stood still, as on a machine that freezes.
 *
 * <p>No setting hides a freeze from a scenario: the broker gives up on a classic request after 2.6 s, and the library
 * has fixed timeouts for locks, send-backs and traces. Such a request may or may not have had its effect.
 */
final class Freezes {
    /** Nanoseconds after which a request may have timed out. */
    static final long SHORTEST_TIMEOUT = TimeUnit.SECONDS.toNanos(2);
    private static long lastLook;
    private static int count;

    private Freezes() {
    }

    static synchronized void watch() {
        lastLook = System.nanoTime();
        Executors.newSingleThreadScheduledExecutor()
            .scheduleWithFixedDelay(Freezes::count, 0, 100, TimeUnit.MILLISECONDS);
    }

    /** The freezes so far. It reads the clock itself, because the caller may wake up before the watching thread. */
    static synchronized int count() {
        long now = System.nanoTime();
        if (now - lastLook >= SHORTEST_TIMEOUT) {
            count++;
            System.err.println("clients/run: the process stood still for " + (now - lastLook) / 1_000_000 + " ms");
        }
        lastLook = now;
        return count;
    }
}
