import java.io.Closeable;
import java.io.IOException;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/**
 * Tells the client to stop. A signal starts the shutdown of the process, which waits here until the history is
 * complete.
 */
final class Stop {
    /** Only for a program that hangs. After this time, the process ends with the exit code of the signal. */
    private static final long TIMEOUT_SECONDS = 120;
    private final CountDownLatch requested = new CountDownLatch(1);

    Stop() {
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            requested.countDown();
            try {
                // Blocks until the program halts with its own exit code.
                TimeUnit.SECONDS.sleep(TIMEOUT_SECONDS);
            } catch (InterruptedException interrupted) {
                Thread.currentThread().interrupt();
            }
        }));
    }

    boolean isRequested() {
        return requested.getCount() == 0;
    }

    boolean awaitRequest(long milliseconds) throws InterruptedException {
        return requested.await(milliseconds, TimeUnit.MILLISECONDS);
    }

    /** Closes a client of the library, but does not wait long for an unreachable broker. */
    void farewell(Closeable client) throws InterruptedException {
        Thread closing = new Thread(() -> {
            try {
                client.close();
            } catch (IOException | RuntimeException ignored) {
                // Errors do not matter any more.
            }
        });
        closing.setDaemon(true);
        closing.start();
        closing.join(3_000);
    }
}
