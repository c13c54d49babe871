package shim;

import java.io.File;
import java.util.List;
import kafka.cluster.Partition;
import org.apache.kafka.common.IsolationLevel;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.DescribeLogDirsRequestData;
import org.apache.kafka.common.message.ListOffsetsRequestData;
import org.apache.kafka.common.message.MetadataResponseData.MetadataResponsePartition;
import org.apache.kafka.common.requests.DescribeLogDirsRequest;
import org.apache.kafka.common.requests.DescribeLogDirsResponse;
import org.apache.kafka.common.requests.ListOffsetsRequest;
import org.apache.kafka.common.requests.ListOffsetsResponse;
import org.apache.kafka.storage.internals.log.LogConfig;
import org.apache.kafka.storage.internals.log.UnifiedLog;
import scala.Option;

/** A broker's Partition and UnifiedLog, as far as its responses describe them. */
record Replica(Node node, TopicPartition id) {
    /** Returns null if the broker has no replica. */
    Partition partition() {
        if (state() == null) return null;
        return Stub.of(Partition.class, (method, arguments) -> switch (method) {
            case "isLeader" -> isLeader();
            case "leaderLogIfLocal" -> Option.apply(isLeader() ? log() : null);
            case "leaderIdIfLocal" -> Option.apply(isLeader() ? node.id() : null);
            case "leaderReplicaIdOpt" -> Option.apply(state().leaderId());
            case "getLeaderEpoch" -> state().leaderEpoch();
            case "log" -> Option.apply(log());
            case "localLogOrException" -> log();
            default -> Stub.MISSING;
        });
    }

    /** Returns null if the broker has no replica. */
    UnifiedLog log() {
        if (state() == null) return null;
        return Stub.of(UnifiedLog.class, (method, arguments) -> switch (method) {
            case "config" -> config();
            case "dir" -> new File(logDir(), id.toString());
            case "logStartOffset" -> offset(ListOffsetsRequest.EARLIEST_TIMESTAMP, IsolationLevel.READ_UNCOMMITTED);
            case "highWatermark", "logEndOffset" -> offset(ListOffsetsRequest.LATEST_TIMESTAMP, IsolationLevel.READ_UNCOMMITTED);
            case "lastStableOffset" -> offset(ListOffsetsRequest.LATEST_TIMESTAMP, IsolationLevel.READ_COMMITTED);
            default -> Stub.MISSING;
        });
    }

    private MetadataResponsePartition state() {
        var topic = MetadataView.fetch(node).topics().find(id.topic());
        if (topic == null) return null;

        for (MetadataResponsePartition partition : topic.partitions()) {
            if (partition.partitionIndex() == id.partition() && partition.replicaNodes().contains(node.id())) return partition;
        }
        return null;
    }

    private boolean isLeader() {
        return state().leaderId() == node.id();
    }

    private LogConfig config() {
        ConfigResource topic = new ConfigResource(ConfigResource.Type.TOPIC, id.topic());
        return new LogConfig(MetadataView.configs(node, topic, true), MetadataView.configs(node, topic, false).keySet());
    }

    private String logDir() {
        var request = new DescribeLogDirsRequest.Builder(new DescribeLogDirsRequestData().setTopics(null));
        DescribeLogDirsResponse response = node.send(request.build());
        for (var directory : response.data().results()) {
            var replicas = directory.topics().stream().filter(topic -> topic.name().equals(id.topic())).flatMap(topic -> topic.partitions().stream());
            if (replicas.anyMatch(replica -> replica.partitionIndex() == id.partition() && !replica.isFutureKey())) return directory.logDir();
        }
        throw new IllegalStateException("no log directory has " + id);
    }

    private long offset(long timestamp, IsolationLevel isolation) {
        if (!isLeader()) throw Shim.skip("internals: a follower's log");

        var partition = new ListOffsetsRequestData.ListOffsetsPartition().setPartitionIndex(id.partition()).setTimestamp(timestamp);
        var topic = new ListOffsetsRequestData.ListOffsetsTopic().setName(id.topic()).setPartitions(List.of(partition));
        var request = ListOffsetsRequest.Builder.forConsumer(false, isolation).setTargetTimes(List.of(topic));
        ListOffsetsResponse response = node.send(request.build((short) 7));
        return response.topics().get(0).partitions().get(0).offset();
    }
}
