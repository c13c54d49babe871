import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Counts the inputs of each key in Flink's state, with an exactly-once sink. After a kill, the job resumes from its last
 * checkpoint, which commits the transactions of that checkpoint and aborts later ones.
 */
public class Count {
    static final int KEYS = 16;

    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0], name = arguments[1];
        Path checkpoints = Files.createDirectories(Path.of(arguments[3], "checkpoints"));
        var config = Configuration.fromMap(Map.of(
            "parallelism.default", "2", "execution.checkpointing.interval", "2 s",
            "execution.checkpointing.dir", checkpoints.toUri().toString(),
            "execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION",
            "restart-strategy.type", "fixed-delay", "restart-strategy.fixed-delay.attempts", "10",
            "pekko.ask.timeout", "5 min", "rest.bind-address", "127.0.0.1"));
        try (var files = Files.find(checkpoints, 3, (path, attributes) -> path.endsWith("_metadata"))) {
            files.map(Path::getParent)
                .max(Comparator.comparing(path -> Long.parseLong(path.getFileName().toString().replace("chk-", ""))))
                .ifPresent(path -> config.setString("execution.state-recovery.path", path.toUri().toString()));
        }
        var source = KafkaSource.<String>builder()
            .setBootstrapServers(bootstrap).setTopics(name + "-in").setGroupId(name)
            .setProperty("isolation.level", "read_committed")
            .setValueOnlyDeserializer(new SimpleStringSchema()).build();
        var sink = KafkaSink.<String>builder()
            .setBootstrapServers(bootstrap)
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE).setTransactionalIdPrefix(name)
            // Flink's default of one hour exceeds the broker's default transaction.max.timeout.ms.
            .setProperty("transaction.timeout.ms", "600000")
            .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder().setTopic(name + "-out")
                .setKeySerializationSchema(new SimpleStringSchema())
                .setValueSerializationSchema(new SimpleStringSchema()).build())
            .build();
        var environment = StreamExecutionEnvironment.getExecutionEnvironment(config);
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "input")
            .map(value -> value + " 1")
            .keyBy(value -> Integer.parseInt(value.split(" ")[0]) % KEYS)
            .reduce((last, value) -> value.split(" ")[0] + " " + (Long.parseLong(last.split(" ")[1]) + 1))
            .sinkTo(sink);
        environment.execute(name);
    }
}
