import java.util.Map;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;

/**
 * Counts the inputs of each key in a RocksDB store with exactly_once_v2. After a kill, the changelog restores the store.
 * The pipeline streams-protocol uses a streams group (KIP-1071) and passes its input through a repartition topic.
 */
public class Count {
    public static void main(String[] arguments) {
        String name = arguments[1];
        var config = new Properties();
        config.putAll(Map.of(
            "bootstrap.servers", arguments[0], "application.id", name,
            "state.dir", arguments[3] + "/" + arguments[2], "processing.guarantee", "exactly_once_v2", "transaction.timeout.ms", 30000,
            "default.key.serde", Serdes.StringSerde.class, "default.value.serde", Serdes.StringSerde.class,
            // Without a cache, every update is forwarded.
            "statestore.cache.max.bytes", 0));
        boolean isStreamsGroup = name.equals("streams-protocol");
        config.putAll(isStreamsGroup
            ? Map.of("group.protocol", "streams", "application.server", arguments[2] + ":1")
            : Map.of("group.instance.id", arguments[2], "heartbeat.interval.ms", 500));
        var builder = new StreamsBuilder();
        var input = builder.<String, String>stream(name + "-in");
        (isStreamsGroup ? input.repartition() : input)
            .groupByKey()
            .aggregate(() -> "none 0", (key, value, last) -> value + " " + (Long.parseLong(last.split(" ")[1]) + 1))
            .toStream()
            .to(name + "-out");
        var streams = new KafkaStreams(builder.build(), config);
        streams.setUncaughtExceptionHandler(fatal -> {
            fatal.printStackTrace();
            System.err.println(fatal);
            Runtime.getRuntime().halt(1);
            return null;
        });
        streams.start();
    }
}
