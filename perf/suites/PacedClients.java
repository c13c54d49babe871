import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.SplittableRandom;
import java.util.concurrent.locks.LockSupport;

import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Open-loop producers and a consumer group with default settings, which run until they are killed or one fails.
 *
 * <p>Arguments: ADDRESS TOPIC CLIENTS RATE KEYS VALUE_BYTES. There are CLIENTS producers and as many consumers. RATE is the total in
 * records per second. If KEYS is 0, records have no key.
 */
public final class PacedClients {
    /** Short compared with linger.ms. A wake-up for every record would take much of the core. */
    private static final long PAUSE_NANOS = 200_000;

    public static void main(String[] arguments) {
        String address = arguments[0];
        String topic = arguments[1];
        int clients = Integer.parseInt(arguments[2]);
        long rate = Long.parseLong(arguments[3]);
        byte[][] keys = keys(Integer.parseInt(arguments[4]));
        byte[] value = new byte[Integer.parseInt(arguments[5])];
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> exitOnError(error));

        Map<String, Object> config = Map.of("bootstrap.servers", address);
        var producers = new ArrayList<KafkaProducer<byte[], byte[]>>();
        for (int client = 0; client < clients; client++) {
            new Thread(() -> consume(address, topic)).start();
            producers.add(new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer()));
        }

        var random = new SplittableRandom(0);
        long start = System.nanoTime();
        for (long sent = 0; ; sent++) {
            while (System.nanoTime() - start < sent * 1e9 / rate) {
                LockSupport.parkNanos(PAUSE_NANOS);
            }

            byte[] key = keys.length == 0 ? null : keys[random.nextInt(keys.length)];
            var producer = producers.get((int) (sent % clients));
            producer.send(new ProducerRecord<>(topic, key, value), (metadata, error) -> exitOnError(error));
        }
    }

    /** Returns the keys of {@code corelog bench run}. */
    private static byte[][] keys(int count) {
        byte[][] keys = new byte[count][];
        for (int index = 0; index < count; index++) {
            keys[index] = String.format("key-%06d", index).getBytes(StandardCharsets.US_ASCII);
        }
        return keys;
    }

    private static void consume(String address, String topic) {
        Map<String, Object> config = Map.of("bootstrap.servers", address, "group.id", topic);
        var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(topic));
        while (true) {
            consumer.poll(Duration.ofSeconds(1));
        }
    }

    private static void exitOnError(Throwable error) {
        if (error != null) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }
}
