import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;
import org.apache.rocketmq.tools.command.MQAdminStartup;

/**
 * Runs command lines of mqadmin in this process, and judges what they print: they have no exit code. In an expected
 * pattern, one blank stands for a run of blanks, and `^` and `$` for the ends of a line.
 */
final class Mqadmin extends MQAdminStartup {
    /** The shortest of the tool's fixed timeouts, less a margin. */
    private static final long SHORTEST_TIMEOUT = TimeUnit.MILLISECONDS.toNanos(2_500);
    private static final long LIMIT = TimeUnit.SECONDS.toNanos(60);
    private static final long POLL_INTERVAL = 200;
    private static final Pattern STACK_TRACE = Pattern.compile("^\\s+at ", Pattern.MULTILINE);

    private static int commands;

    /** The text of a command, without the lines of stack traces. */
    record Output(String line, String text, boolean hasFailed) {
        boolean has(String pattern) {
            return compile(pattern).matcher(text).find();
        }

        boolean hasAll(String... patterns) {
            return Arrays.stream(patterns).allMatch(this::has);
        }

        long count(String pattern) {
            return compile(pattern).matcher(text).results().count();
        }

        /** The first group of the first match. */
        String find(String pattern) {
            return compile(pattern).matcher(text).results().findFirst().map(match -> match.group(1))
                .orElseThrow(() -> wrong("a match of " + pattern));
        }

        /** The sum of the first groups of all matches. */
        long sum(String pattern) {
            return compile(pattern).matcher(text).results().mapToLong((MatchResult match) ->
                Long.parseLong(match.group(1))).sum();
        }

        Output lacks(String pattern) {
            return require(!has(pattern), "no match of " + pattern);
        }

        Output require(boolean condition, String expected) {
            if (!condition) {
                throw wrong(expected);
            }
            return this;
        }

        private IllegalStateException wrong(String expected) {
            return new IllegalStateException("mqadmin %s: expected %s, printed:%n%.3000s".formatted(line, expected, text));
        }
    }

    private Mqadmin() {
    }

    /**
     * At its end, each command waits for a thread of its client that sleeps for up to 3 s. Waking those threads saves
     * most of the test's time. They go back to sleep unless they were told to stop.
     */
    static void shortenShutdowns() {
        Thread commandThread = Thread.currentThread();
        Executors.newSingleThreadScheduledExecutor().scheduleWithFixedDelay(() -> {
            boolean waits = Arrays.stream(commandThread.getStackTrace()).anyMatch(frame ->
                frame.getClassName().endsWith(".ServiceThread") && frame.getMethodName().equals("shutdown"));
            if (waits) {
                Thread.getAllStackTraces().keySet().stream()
                    .filter(thread -> thread.getName().startsWith("NettyEventExecutor")).forEach(Thread::interrupt);
            }
        }, 0, 50, TimeUnit.MILLISECONDS);
    }

    static int commands() {
        return commands;
    }

    /** The command must succeed and print all patterns. */
    static Output run(String line, String... patterns) throws InterruptedException {
        return repeat(line, false, false, patterns);
    }

    /** As {@link #run}, but waits for the patterns. */
    static Output until(String line, String... patterns) throws InterruptedException {
        return repeat(line, true, false, patterns);
    }

    /** The command must fail and print all patterns. */
    static Output refused(String line, String... patterns) throws InterruptedException {
        return repeat(line, false, true, patterns);
    }

    /** Even without `waits`, a command is repeated if it took so long that a timeout may have spoilt it. */
    private static Output repeat(String line, boolean waits, boolean fails, String... patterns)
        throws InterruptedException {
        commands++;
        long deadline = System.nanoTime() + LIMIT;
        while (true) {
            long began = System.nanoTime();
            Output output = execute(line);
            boolean isRight = output.hasFailed == fails && output.hasAll(patterns);
            boolean isLate = System.nanoTime() - began >= SHORTEST_TIMEOUT;
            if (isRight || !(waits || isLate) || began > deadline) {
                return output.require(isRight, (fails ? "a failure with " : "success with ") + Arrays.toString(patterns));
            }
            Thread.sleep(POLL_INTERVAL);
        }
    }

    /** Runs the command once, whatever it prints. */
    static Output execute(String line) {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        PrintStream out = System.out;
        PrintStream err = System.err;
        System.setOut(new PrintStream(bytes, true, StandardCharsets.UTF_8));
        System.setErr(System.out);
        try {
            // Some commands keep their client, which they have shut down.
            SUB_COMMANDS.clear();
            main0(line.split(" "), null);
        } finally {
            System.setOut(out);
            System.setErr(err);
        }
        String text = bytes.toString(StandardCharsets.UTF_8);
        return new Output(line, text.replaceAll("(?m)^\\s+at .*\\R", "").replaceAll("[ \t]+", " "),
            STACK_TRACE.matcher(text).find());
    }

    private static Pattern compile(String pattern) {
        return Pattern.compile(pattern, Pattern.MULTILINE);
    }
}
