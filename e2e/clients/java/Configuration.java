import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientConfigurationBuilder;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;

/** The configuration of the library, from the command line. */
final class Configuration {
    private Configuration() {
    }

    /** It has the credentials from the command line, if there are any. Scenarios have their own users. */
    static ClientConfiguration of(Arguments arguments) {
        ClientConfigurationBuilder builder = builder(arguments, arguments.text("endpoints", null));
        if (arguments.has("access-key") && !arguments.command.equals("scenario")) {
            builder.setCredentialProvider(new StaticSessionCredentialsProvider(
                arguments.text("access-key", null), arguments.text("secret-key", null)));
        }
        return builder.build();
    }

    /** Everything but the credentials. */
    static ClientConfigurationBuilder builder(Arguments arguments, String endpoints) {
        ClientConfigurationBuilder builder =
            ClientConfiguration.newBuilder().setEndpoints(endpoints).enableSsl(arguments.has("tls"));
        arguments.requestTimeout().ifPresent(builder::setRequestTimeout);
        return builder;
    }
}
