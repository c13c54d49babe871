import java.util.Map;
import java.util.Properties;
import org.apache.storm.Config;
import org.apache.storm.LocalCluster;
import org.apache.storm.kafka.bolt.KafkaBolt;
import org.apache.storm.kafka.bolt.mapper.FieldNameBasedTupleToKafkaMapper;
import org.apache.storm.kafka.spout.KafkaSpout;
import org.apache.storm.kafka.spout.KafkaSpoutConfig;
import org.apache.storm.topology.TopologyBuilder;

/** Copies a topic with Storm's Kafka spout and bolt in local mode, at least once. Resumes from its committed offsets. */
public class Copy {
    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0], name = arguments[1];
        String serializer = "org.apache.kafka.common.serialization.StringSerializer";
        var spout = KafkaSpoutConfig.builder(bootstrap, name + "-in")
            .setProp("group.id", name).setProp("isolation.level", "read_committed").setOffsetCommitPeriodMs(1000).build();
        var producer = new Properties();
        producer.putAll(Map.of("bootstrap.servers", bootstrap, "key.serializer", serializer, "value.serializer", serializer));
        var bolt = new KafkaBolt<String, String>().withProducerProperties(producer).withTopicSelector(name + "-out")
            .withTupleToKafkaMapper(new FieldNameBasedTupleToKafkaMapper<>("key", "value"));
        var topology = new TopologyBuilder();
        topology.setSpout("input", new KafkaSpout<>(spout));
        topology.setBolt("output", bolt).shuffleGrouping("input");
        new LocalCluster().submitTopology(name, new Config(), topology.createTopology());
        Thread.currentThread().join();
    }
}
