import java.io.PrintStream;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;

/** Runs scenarios at the same time, because they mostly wait, and prints a JSON line for each. */
final class Scenario {
    /** The scenario for mqadmin redirects System.out. */
    private static final PrintStream RESULTS = System.out;

    /** The steps of a scenario. */
    interface Scene {
        void play(Stage stage) throws Exception;
    }

    private Scenario() {
    }

    static Scene unsupported(String reason) {
        return stage -> stage.result.put("outcome", "unsupported").put("reason", reason);
    }

    /** Returns whether none failed. */
    static boolean run(Library library, Arguments arguments) {
        Map<String, Scene> scenes = new HashMap<>();
        SendingScenes.add(scenes);
        WaitingScenes.add(scenes);
        ConsumingScenes.add(scenes);
        SelectingScenes.add(scenes);
        library.addScenes(scenes);
        Freezes.watch();
        return Program.allAtOnce(arguments.names,
            name -> play(name, scenes.get(name), new Stage(library, arguments, name)));
    }

    /** The clients of a scenario are not closed. They end with the process. */
    private static boolean play(String name, Scene scene, Stage stage) {
        long began = System.nanoTime();
        try {
            Stage.expect(scene != null, "this program does not know the scenario");
            scene.play(stage);
        } catch (Exception | LinkageError error) {
            String place = Arrays.stream(error.getStackTrace()).filter(frame -> frame.getClassName().endsWith("Scenes"))
                .findFirst().map(frame -> " at " + frame).orElse("");
            stage.result.put("outcome", "failed").put("reason", Problem.of(error).text() + place);
        }
        double seconds = (System.nanoTime() - began) / 1_000_000 / 1e3;
        RESULTS.println(stage.result.put("scenario", name).put("seconds", seconds));
        return !stage.result.has("outcome", "failed");
    }
}
