import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** The Java worker of ../pipelines/queues.py. Arguments: BOOTSTRAP queue TOPIC GROUP. */
public class QueueWorker {
    public static void main(String[] arguments) throws InterruptedException {
        Map<String, Object> config =
                Map.of("bootstrap.servers", arguments[0], "group.id", arguments[3], "share.acknowledgement.mode", "explicit");
        var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(arguments[2]));
        while (true) {
            for (var record : consumer.poll(Duration.ofMillis(500))) {
                int value = Integer.parseInt(record.value());
                int count = record.deliveryCount().orElseThrow();
                Thread.sleep(2);
                if (value % 50 == 0) {
                    consumer.acknowledge(record, AcknowledgeType.REJECT);
                } else if (value % 7 == 0 && count == 1) {
                    consumer.acknowledge(record, AcknowledgeType.RELEASE);
                } else {
                    System.out.print("accept " + value + " " + count + "\n");
                    consumer.acknowledge(record, AcknowledgeType.ACCEPT);
                }
            }
        }
    }
}
