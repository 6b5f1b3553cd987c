import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;

/** The command line. See ../../README.md. */
final class Arguments {
    private static final Set<String> COMMANDS = Set.of("produce", "consume", "scenario");
    private static final Set<String> SWITCHES = Set.of("sql", "broadcast");

    final String command;
    /** Names of scenarios. */
    final List<String> names;
    private final Map<String, String> values;

    private Arguments(String command, List<String> names, Map<String, String> values) {
        this.command = command;
        this.names = names;
        this.values = values;
    }

    /**
     * Parses several command lines with + between them. They run at the same time.
     *
     * @throws IllegalArgumentException if the command line is invalid
     */
    static List<Arguments> parts(String[] words) {
        List<Arguments> parts = new ArrayList<>();
        List<String> line = new ArrayList<>();
        for (String word : words) {
            if (word.equals("+")) {
                parts.add(parse(line.toArray(String[]::new)));
                line.clear();
            } else {
                line.add(word);
            }
        }
        parts.add(parse(line.toArray(String[]::new)));
        return parts;
    }

    /** @throws IllegalArgumentException if the command line is invalid */
    static Arguments parse(String[] words) {
        Map<String, String> values = new HashMap<>();
        String command = null;
        List<String> names = new ArrayList<>();
        for (int at = 0; at < words.length; at++) {
            String word = words[at];
            if (word.startsWith("--") && SWITCHES.contains(word.substring(2))) {
                values.put(word.substring(2), "true");
            } else if (word.startsWith("--")) {
                require(at + 1 < words.length, word + " needs a value");
                values.put(word.substring(2), words[++at]);
            } else if ("scenario".equals(command)) {
                names.add(word);
            } else {
                require(command == null && COMMANDS.contains(word), "there is to be one command of " + COMMANDS);
                command = word;
            }
        }
        require(command != null, "there is to be one command of " + COMMANDS);
        return new Arguments(command, names, values);
    }

    private static void require(boolean condition, String problem) {
        if (!condition) {
            throw new IllegalArgumentException(problem);
        }
    }

    String text(String name, String otherwise) {
        return values.getOrDefault(name, otherwise);
    }

    double number(String name, double otherwise) {
        String text = values.get(name);
        return text == null ? otherwise : Double.parseDouble(text);
    }

    int whole(String name, int otherwise) {
        return (int) number(name, otherwise);
    }

    String topic() {
        return values.get("topic");
    }

    Duration startTimeout() {
        return Duration.ofMillis((long) (number("start-timeout", 30) * 1000));
    }

    boolean has(String name) {
        return values.containsKey(name);
    }
}
