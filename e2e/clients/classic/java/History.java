import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.HexFormat;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;

/**
 * Writes the history of a client: one JSON object per line, before the caller continues. See ../../README.md. If
 * the client is killed, only the last line can be incomplete.
 */
final class History {
    final String client;
    private final FileChannel file;
    private final AtomicLong calls = new AtomicLong();
    private boolean ended;

    History(Path path, String client) throws IOException {
        this.client = client;
        this.file = FileChannel.open(path, StandardOpenOption.CREATE, StandardOpenOption.TRUNCATE_EXISTING,
            StandardOpenOption.WRITE);
    }

    static String clientName(String role) {
        return "java-%s-%d-%06x".formatted(role, ProcessHandle.current().pid(),
            ThreadLocalRandom.current().nextInt(1 << 24));
    }

    static String checksum(byte[] body) {
        try {
            byte[] digest = MessageDigest.getInstance("SHA-256").digest(body);
            return HexFormat.of().formatHex(digest).substring(0, 16);
        } catch (NoSuchAlgorithmException impossible) {
            throw new IllegalStateException(impossible);
        }
    }

    void start(Json fields) throws IOException {
        String boot = Files.readString(Path.of("/proc/sys/kernel/random/boot_id")).strip();
        write(line("start", new Json().put("boot", boot).put("language", "java").putAll(fields)));
    }

    /** The number of the call, or 0 after the end of the history. Then the caller must not make the call. */
    long invoke(String op, Json fields) {
        long call = calls.incrementAndGet();
        boolean written = write(line("invoke", new Json().put("op", op).put("call", call).putAll(fields)));
        return written ? call : 0;
    }

    void complete(String op, long call, String outcome, Json fields) {
        write(line("complete", new Json().put("op", op).put("call", call).put("outcome", outcome).putAll(fields)));
    }

    /** Writes a message that a push consumer got. */
    void message(Json fields) {
        write(line("message", fields));
    }

    synchronized void end(String reason, Map<String, Long> counts) {
        Json fields = new Json().put("reason", reason);
        counts.forEach(fields::put);
        write(line("end", fields));
        ended = true;
    }

    private String line(String event, Json fields) {
        return new Json().put("event", event).put("ts", System.nanoTime()).put("wall", System.currentTimeMillis())
            .put("client", client).putAll(fields).toString();
    }

    private synchronized boolean write(String line) {
        // Calls that end after the history are not recorded.
        if (ended) {
            return false;
        }
        ByteBuffer text = ByteBuffer.wrap((line + "\n").getBytes(StandardCharsets.UTF_8));
        try {
            while (text.hasRemaining()) {
                file.write(text);
            }
            return true;
        } catch (IOException problem) {
            throw new UncheckedIOException(problem);
        }
    }
}
