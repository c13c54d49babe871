import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Consume-transform-produce with the Java client. Aborts one transaction in five after writing its records and offsets. */
public class Copy {
    public static void main(String[] arguments) {
        try {
            copy(arguments[0], arguments[1], arguments[2]);
        } catch (Exception fatal) {
            fatal.printStackTrace();
            System.err.println(fatal);
            Runtime.getRuntime().halt(1);
        }
    }

    static void copy(String bootstrap, String name, String instance) throws InterruptedException {
        var producer = new KafkaProducer<>(
            Map.of("bootstrap.servers", bootstrap, "transactional.id", instance, "transaction.timeout.ms", 30000),
            new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        var consumer = new KafkaConsumer<>(
            Map.of("bootstrap.servers", bootstrap, "group.id", name, "group.instance.id", instance,
                "isolation.level", "read_committed", "enable.auto.commit", false, "auto.offset.reset", "earliest",
                "heartbeat.interval.ms", 500, "max.poll.records", 5000),
            new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(name + "-in"));
        for (int number = 0; ; ) {
            var records = consumer.poll(Duration.ofSeconds(1));
            if (records.isEmpty()) continue;
            producer.beginTransaction();
            try {
                records.forEach(record -> producer.send(new ProducerRecord<>(name + "-out", record.value(), record.value())));
                producer.flush();
                producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
                // Keeps the transaction open, so that most faults interrupt one.
                Thread.sleep(100);
                if (number++ % 5 != 0) {
                    producer.commitTransaction();
                    continue;
                }
            } catch (KafkaException error) {
                // If the error is fatal, or the outcome of the commit is unknown, the abort throws.
                error.printStackTrace();
            }
            producer.abortTransaction();
            records.partitions().forEach(partition -> consumer.seek(partition, records.records(partition).get(0).offset()));
        }
    }
}
