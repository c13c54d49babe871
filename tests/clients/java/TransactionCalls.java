import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;

import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ApplicationRecoverableException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Transactions with the Java client, which uses transaction version 2. Prints one line per result, and leaves a
 * transaction open in partitions 0 and 1.
 *
 * <p>Usage: {@code java -cp JARS TransactionCalls.java HOST:PORT NAME}, where NAME is the topic, group and transactional id.
 */
public class TransactionCalls {
    private static final Duration WAIT = Duration.ofSeconds(60);
    private static String broker;
    private static String name;

    public static void main(String[] arguments) throws Exception {
        broker = arguments[0];
        name = arguments[1];
        Admin admin = Admin.create(Map.of("bootstrap.servers", broker));
        admin.createTopics(List.of(new NewTopic(name, 2, (short) 1))).all().get();
        TopicPartition partition = new TopicPartition(name, 0);
        KafkaConsumer<String, String> consumer = new KafkaConsumer<>(
                Map.of("bootstrap.servers", broker, "group.id", name, "isolation.level", "read_committed",
                        "auto.offset.reset", "earliest", "enable.auto.commit", "false"),
                new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(name));
        long deadline = System.nanoTime() + WAIT.toNanos();
        while (consumer.assignment().isEmpty() && System.nanoTime() < deadline) consumer.poll(Duration.ofMillis(50));

        KafkaProducer<String, String> first = producer();
        for (int number = 1; number <= 6; number++) {
            begin(first, "" + number);
            first.sendOffsetsToTransaction(Map.of(partition, new OffsetAndMetadata(number)), consumer.groupMetadata());
            if (number % 2 == 1) first.commitTransaction(); else first.abortTransaction();
        }
        System.out.println("offset " + consumer.committed(Set.of(partition), WAIT).get(partition).offset());
        System.out.println("epoch " + admin.describeTransactions(List.of(name)).description(name).get().producerEpoch());

        begin(first, "zombie");
        KafkaProducer<String, String> second = producer();
        try {
            first.commitTransaction();
        } catch (ApplicationRecoverableException fenced) {
            System.out.println("fenced");
        }
        begin(second, "last");
        second.commitTransaction();
        begin(second, "open");

        consumer.seekToBeginning(List.of(partition));
        List<String> values = new ArrayList<>();
        deadline = System.nanoTime() + WAIT.toNanos();
        while (!values.contains("last") && System.nanoTime() < deadline)
            consumer.poll(Duration.ofMillis(50)).records(partition).forEach(record -> values.add(record.value()));
        System.out.println("values " + values);
        consumer.close();
        // Closing the producer would abort its transaction.
        Runtime.getRuntime().halt(0);
    }

    private static KafkaProducer<String, String> producer() {
        KafkaProducer<String, String> producer = new KafkaProducer<>(
                Map.of("bootstrap.servers", broker, "transactional.id", name, "transaction.timeout.ms", "600000"),
                new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        return producer;
    }

    private static void begin(KafkaProducer<String, String> producer, String value) {
        producer.beginTransaction();
        for (int partition = 0; partition < 2; partition++) producer.send(new ProducerRecord<>(name, partition, null, value));
        producer.flush();
    }
}
