package shim;

import java.lang.reflect.Method;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.common.Endpoint;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.DescribeConfigsRequestData;
import org.apache.kafka.common.message.MetadataResponseData;
import org.apache.kafka.common.metadata.*;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.image.MetadataDelta;
import org.apache.kafka.image.MetadataImage;
import org.apache.kafka.image.MetadataProvenance;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.server.common.KRaftVersion;
import org.apache.kafka.server.common.MetadataVersion;

/** A broker's metadata cache, rebuilt from its Metadata and DescribeConfigs responses. */
final class MetadataView {
    /** Harnesses ask for the leaders of hundreds of partitions in a row, so those come from a cache of up to this age. */
    private static final long LEADER_AGE_NANOS_MAX = 50_000_000;

    private final Node node;
    private MetadataResponseData response;
    private KRaftMetadataCache cache;
    private long fetchNanos;

    MetadataView(Node node) {
        this.node = node;
    }

    static MetadataResponseData fetch(Node broker) {
        if (!broker.isUp()) return new MetadataResponseData();
        return broker.<MetadataResponse>send(MetadataRequest.Builder.allTopics().build()).data();
    }

    /** Returns the Kafka configs of a resource: all of them, or only those that were set dynamically. */
    static Map<String, String> configs(Node broker, ConfigResource resource, boolean withDefaults) {
        var wanted = new DescribeConfigsRequestData.DescribeConfigsResource()
            .setResourceType(resource.type().id()).setResourceName(resource.name()).setConfigurationKeys(null);
        var request = new DescribeConfigsRequest.Builder(new DescribeConfigsRequestData().setResources(List.of(wanted)));
        DescribeConfigsResponse response = broker.send(request.build());

        Map<String, String> configs = new HashMap<>();
        for (var config : response.data().results().get(0).configs()) {
            String source = DescribeConfigsResponse.ConfigSource.forId(config.configSource()).name();
            boolean isDynamic = source.matches("TOPIC_CONFIG|GROUP_CONFIG|CLIENT_METRICS_CONFIG|DYNAMIC.*");
            if (config.value() != null && !config.name().startsWith("corelog.") && (withDefaults || isDynamic)) {
                configs.put(config.name(), config.value());
            }
        }
        return configs;
    }

    /** Returns a cache that is current at each call. */
    static KRaftMetadataCache stub(Node node) {
        return Stub.of(KRaftMetadataCache.class, (method, arguments) -> node.broker().metadata.call(method, arguments));
    }

    private Object call(String name, Object[] arguments) throws Exception {
        return switch (name) {
            case "config" -> dynamicConfigs((ConfigResource) arguments[0]);
            case "topicConfig" -> dynamicConfigs(new ConfigResource(ConfigResource.Type.TOPIC, (String) arguments[0]));
            case "groupConfig" -> dynamicConfigs(new ConfigResource(ConfigResource.Type.GROUP, (String) arguments[0]));
            case "getLeaderAndIsr" -> invoke(recent(), name, arguments);
            // A Metadata response lacks the data for these.
            case "currentImage", "getImage", "features", "getAliveBrokerEpoch" -> Stub.MISSING;
            default -> name.startsWith("describe") ? Stub.MISSING : invoke(current(), name, arguments);
        };
    }

    private static Object invoke(KRaftMetadataCache cache, String name, Object[] arguments) throws Exception {
        for (Method method : KRaftMetadataCache.class.getMethods()) {
            if (!method.getName().equals(name) || method.getParameterCount() != arguments.length) continue;

            // This is the only method that is overloaded by type.
            if (name.equals("contains") && !method.getParameterTypes()[0].isInstance(arguments[0])) continue;
            return method.invoke(cache, arguments);
        }
        return Stub.MISSING;
    }

    private Properties dynamicConfigs(ConfigResource resource) {
        Properties properties = new Properties();
        properties.putAll(configs(node, resource, false));
        return properties;
    }

    private synchronized KRaftMetadataCache recent() {
        return cache != null && System.nanoTime() - fetchNanos < LEADER_AGE_NANOS_MAX ? cache : current();
    }

    synchronized KRaftMetadataCache current() {
        // A stopped Kafka broker keeps its last metadata.
        if (cache != null && !node.isUp()) return cache;

        MetadataResponseData latest = fetch(node);
        fetchNanos = System.nanoTime();
        if (!latest.equals(response)) {
            response = latest;
            cache = new KRaftMetadataCache(node.id(), () -> KRaftVersion.KRAFT_VERSION_0);
            cache.setImage(image());
        }
        return cache;
    }

    private MetadataImage image() {
        MetadataDelta delta = new MetadataDelta.Builder().setImage(MetadataImage.EMPTY).build();
        delta.replay(new FeatureLevelRecord().setName("metadata.version").setFeatureLevel(MetadataVersion.latestProduction().featureLevel()));

        // A broker that has run but is not listed is fenced.
        for (Node broker : node.cluster.nodes) {
            var listed = response.brokers().find(broker.id());
            if (broker.isBroker && (broker.wasUp() || listed != null)) {
                delta.replay(registration(broker).setFenced(listed == null).setRack(listed == null ? null : listed.rack()));
            }
        }

        for (var topic : response.topics()) {
            delta.replay(new TopicRecord().setName(topic.name()).setTopicId(topic.topicId()));
            for (var partition : topic.partitions()) {
                delta.replay(new PartitionRecord().setTopicId(topic.topicId()).setPartitionId(partition.partitionIndex())
                    .setReplicas(partition.replicaNodes()).setIsr(partition.isrNodes())
                    .setLeader(partition.leaderId()).setLeaderEpoch(partition.leaderEpoch()).setPartitionEpoch(0));
            }
        }
        return delta.apply(MetadataProvenance.EMPTY);
    }

    private static RegisterBrokerRecord registration(Node broker) {
        RegisterBrokerRecord record = new RegisterBrokerRecord().setBrokerId(broker.id());
        for (Endpoint listener : broker.listeners()) {
            Integer port = broker.ports.get(listener.listener());
            if (port == null) continue;
            record.endPoints().add(new RegisterBrokerRecord.BrokerEndpoint()
                .setName(listener.listener()).setHost("localhost").setPort(port).setSecurityProtocol(listener.securityProtocol().id));
        }
        return record;
    }
}
