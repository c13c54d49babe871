import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.storm.Config;
import org.apache.storm.LocalCluster;
import org.apache.storm.kafka.bolt.KafkaBolt;
import org.apache.storm.kafka.bolt.mapper.FieldNameBasedTupleToKafkaMapper;
import org.apache.storm.kafka.spout.KafkaSpout;
import org.apache.storm.kafka.spout.KafkaSpoutConfig;
import org.apache.storm.shade.org.apache.zookeeper.server.ServerCnxnFactory;
import org.apache.storm.shade.org.apache.zookeeper.server.ZooKeeperServer;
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

        // Storm's own in-process ZooKeeper would listen on all interfaces.
        var zookeeper = ServerCnxnFactory.createFactory(new InetSocketAddress("127.0.0.1", 0), 0);
        var data = Files.createTempDirectory("zookeeper").toFile();
        zookeeper.startup(new ZooKeeperServer(data, data, 10000));
        var cluster = new LocalCluster.Builder().withSupervisors(1).withPortsPerSupervisor(1).withDaemonConf(Map.of(
            Config.STORM_ZOOKEEPER_SERVERS, List.of("127.0.0.1"), Config.STORM_ZOOKEEPER_PORT, zookeeper.getLocalPort())).build();
        // By default, idle executors poll every millisecond.
        cluster.submitTopology(name, Map.of(
            Config.TOPOLOGY_SPOUT_WAIT_PROGRESSIVE_LEVEL3_SLEEP_MILLIS, 50, Config.TOPOLOGY_BOLT_WAIT_PROGRESSIVE_LEVEL2_COUNT, 1,
            Config.TOPOLOGY_BOLT_WAIT_PROGRESSIVE_LEVEL3_SLEEP_MILLIS, 50), topology.createTopology());
        Thread.currentThread().join();
    }
}
