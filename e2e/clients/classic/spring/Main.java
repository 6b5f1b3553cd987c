import java.util.Map;
import org.apache.rocketmq.spring.autoconfigure.RocketMQAutoConfiguration;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.SpringBootConfiguration;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;

/** The test client as a Spring Boot program. The starter configures itself from the usual properties. */
@SpringBootConfiguration(proxyBeanMethods = false)
@ImportAutoConfiguration(RocketMQAutoConfiguration.class)
final class Main {
    public static void main(String[] words) {
        Program.run(words, Main::start);
    }

    private static Library start(Connection connection) {
        // It would prepare validators and converters that this program does not use.
        System.setProperty("spring.backgroundpreinitializer.ignore", "true");
        SpringApplication application = new SpringApplication(Main.class);
        // On SIGTERM, the clients must live until their histories are complete.
        application.setRegisterShutdownHook(false);
        application.setDefaultProperties(Map.of(
            "spring.main.banner-mode", "off",
            "logging.level.root", "off",
            "rocketmq.name-server", connection.address(),
            "rocketmq.producer.group", "spring",
            "rocketmq.producer.access-key", connection.key(),
            "rocketmq.producer.secret-key", connection.secret(),
            "rocketmq.producer.tls-enable", connection.tls(),
            "rocketmq.producer.send-message-timeout", connection.timeout()));
        return new SpringLibrary(application.run(), connection);
    }
}
