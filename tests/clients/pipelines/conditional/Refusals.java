import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringSerializer;

/** Sends conditional records, alone and in transactions, and prints the results. Arguments: BOOTSTRAP TOPIC. */
public class Refusals {
    static KafkaProducer<String, String> producer(Map<String, Object> config) {
        return new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    }

    static void send(KafkaProducer<String, String> producer, String topic, int offset) throws InterruptedException {
        var record = new ProducerRecord<String, String>(topic, "value");
        record.headers().add("corelog-expected-offset", Integer.toString(offset).getBytes());
        try {
            System.out.println("result: stored " + producer.send(record).get().offset());
        } catch (ExecutionException error) {
            System.out.println("result: refused " + error.getCause());
        }
    }

    public static void main(String[] arguments) throws InterruptedException {
        String topic = arguments[1];
        var idempotent = producer(Map.of("bootstrap.servers", arguments[0]));
        for (int offset : new int[] {9, 0, 0, 1}) send(idempotent, topic, offset);

        var transactional = producer(Map.of("bootstrap.servers", arguments[0], "transactional.id", topic));
        transactional.initTransactions();
        for (int offset : new int[] {2, 3, 5}) {
            transactional.beginTransaction();
            send(transactional, topic, offset);
            try {
                transactional.commitTransaction();
                System.out.println("result: committed");
            } catch (KafkaException error) {
                transactional.abortTransaction();
                System.out.println("result: aborted");
            }
        }
    }
}
