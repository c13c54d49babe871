import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.Trigger;

/** Copies a topic with Structured Streaming, whose Kafka sink delivers at least once. Resumes from its checkpoint. */
public class Copy {
    public static void main(String[] arguments) {
        String bootstrap = arguments[0], name = arguments[1];
        try {
            SparkSession.builder().master("local[2,4]").config("spark.ui.enabled", false)
                .config("spark.driver.host", "127.0.0.1").config("spark.sql.warehouse.dir", arguments[3] + "/warehouse")
                .config("spark.log.level", "WARN").getOrCreate()
                .readStream().format("kafka").option("kafka.bootstrap.servers", bootstrap)
                .option("subscribe", name + "-in").option("startingOffsets", "earliest")
                .option("kafka.isolation.level", "read_committed").load()
                .select("key", "value")
                .writeStream().format("kafka").option("kafka.bootstrap.servers", bootstrap)
                .option("topic", name + "-out").option("checkpointLocation", arguments[3] + "/checkpoint")
                .trigger(Trigger.ProcessingTime("3 seconds")).start().awaitTermination();
        } catch (Exception fatal) {
            fatal.printStackTrace();
            System.err.println(fatal.toString().lines().findFirst().orElseThrow());
            Runtime.getRuntime().halt(1);
        }
    }
}
