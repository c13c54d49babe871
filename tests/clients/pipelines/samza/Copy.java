import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.samza.application.StreamApplication;
import org.apache.samza.application.descriptors.StreamApplicationDescriptor;
import org.apache.samza.config.MapConfig;
import org.apache.samza.runtime.LocalApplicationRunner;
import org.apache.samza.serializers.KVSerde;
import org.apache.samza.serializers.StringSerde;
import org.apache.samza.system.kafka.descriptors.KafkaSystemDescriptor;

/** Copies a topic with Samza's local runner, at least once. Resumes from its checkpoint topic. */
public class Copy implements StreamApplication {
    @Override
    public void describe(StreamApplicationDescriptor application) {
        String name = application.getConfig().get("app.name");
        var servers = List.of(application.getConfig().get("pipeline.bootstrap").split(","));
        var kafka = new KafkaSystemDescriptor("kafka").withProducerBootstrapServers(servers)
            .withProducerConfigs(Map.of("acks", "all"))
            .withConsumerConfigs(Map.of("bootstrap.servers", String.join(",", servers), "isolation.level", "read_committed"));
        var serde = KVSerde.of(new StringSerde(), new StringSerde());
        application.withDefaultSystem(kafka).getInputStream(kafka.getInputDescriptor(name + "-in", serde))
            .sendTo(application.getOutputStream(kafka.getOutputDescriptor(name + "-out", serde)));
    }

    public static void main(String[] arguments) {
        var config = new HashMap<>(Map.of(
            "pipeline.bootstrap", arguments[0], "app.name", arguments[1], "job.name", arguments[1], "processor.id", "0",
            "job.coordinator.factory", "org.apache.samza.standalone.PassthroughJobCoordinatorFactory",
            "task.name.grouper.factory", "org.apache.samza.container.grouper.task.SingleContainerGrouperFactory",
            "systems.kafka.default.stream.samza.offset.default", "oldest"));
        config.putAll(Map.of(
            "task.checkpoint.factory", "org.apache.samza.checkpoint.kafka.KafkaCheckpointManagerFactory",
            "task.checkpoint.system", "kafka", "task.checkpoint.replication.factor", "3", "task.commit.ms", "1000",
            "job.jmx.enabled", "false"));
        var runner = new LocalApplicationRunner(new Copy(), new MapConfig(config));
        try {
            runner.run();
            runner.waitForFinish();
        } catch (RuntimeException fatal) {
            fatal.printStackTrace();
            System.err.println(fatal);
        }
        Runtime.getRuntime().halt(1);
    }
}
