package shim;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static shim.Stub.MISSING;

import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.OptionalInt;
import kafka.network.SocketServer;
import kafka.raft.KafkaRaftManager;
import kafka.server.KafkaApis;
import kafka.server.ReplicaManager;
import org.apache.kafka.clients.admin.ScramMechanism;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.internals.Topic;
import org.apache.kafka.common.message.CreateAclsRequestData;
import org.apache.kafka.common.message.DeleteAclsRequestData;
import org.apache.kafka.common.message.DescribeUserScramCredentialsRequestData;
import org.apache.kafka.common.message.DescribeUserScramCredentialsRequestData.UserName;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.common.security.token.delegation.DelegationToken;
import org.apache.kafka.common.security.token.delegation.internals.DelegationTokenCache;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.controller.Controller;
import org.apache.kafka.controller.ResultOrError;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.metadata.BrokerState;
import org.apache.kafka.raft.KafkaRaftClient;
import org.apache.kafka.raft.LeaderAndEpoch;
import org.apache.kafka.raft.LogOffsetMetadata;
import org.apache.kafka.raft.RaftLog;
import org.apache.kafka.server.authorizer.AclCreateResult;
import org.apache.kafka.server.authorizer.AclDeleteResult;
import org.apache.kafka.server.authorizer.Authorizer;
import scala.Option;

/** The components of a server that harnesses and tests inspect, as far as requests to the node can tell their state. */
@SuppressWarnings("unchecked")
final class Accessors {
    /** Returns the result of a server's method, or {@link Stub#MISSING}. */
    static Object call(Node node, String method, Class<?> resultType, Object[] arguments) {
        return switch (method) {
            case "isShutdown" -> !node.isUp();
            case "brokerState" -> node.isUp() ? BrokerState.RUNNING : BrokerState.NOT_RUNNING;
            case "boundPort" -> boundPort(node, (ListenerName) arguments[0]);
            case "socketServer" -> socketServer(node);
            case "metadataCache" -> MetadataView.stub(node);
            case "authorizerPlugin" -> Option.apply(node.hasAuthorizer() ? Plugin.wrapInstance(authorizer(node), null, "authorizer") : null);
            case "tokenCache" -> tokenCache(node);
            case "dataPlaneRequestProcessor" -> requestProcessor(node);
            case "groupCoordinator" -> groupCoordinator(node);
            case "replicaManager" -> replicaManager(node);
            case "logManager" -> logManager(node, resultType);
            case "raftManager" -> raftManager(node.cluster);
            case "controller" -> controller(node);
            default -> MISSING;
        };
    }

    static boolean hasScramCredential(Node broker, String user, String mechanism) {
        var data = new DescribeUserScramCredentialsRequestData().setUsers(List.of(new UserName().setName(user)));
        DescribeUserScramCredentialsResponse response = broker.send(new DescribeUserScramCredentialsRequest.Builder(data).build());
        byte type = ScramMechanism.fromMechanismName(mechanism).type();
        return response.data().results().get(0).credentialInfos().stream().anyMatch(info -> info.mechanism() == type);
    }

    private static DelegationTokenCache tokenCache(Node node) {
        return Stub.of(DelegationTokenCache.class, (method, arguments) -> {
            if (!method.equals("tokens")) return MISSING;
            DescribeDelegationTokenResponse response = node.broker().send(new DescribeDelegationTokenRequest.Builder(null).build());
            return response.tokens().stream().map(DelegationToken::tokenInfo).toList();
        });
    }

    private static int boundPort(Node node, ListenerName listener) {
        Integer port = node.ports.get(listener.value());
        if (port == null) throw new KafkaException("no listener " + listener);
        return port;
    }

    private static SocketServer socketServer(Node node) {
        return Stub.of(SocketServer.class, (method, arguments) ->
            method.equals("boundPort") ? boundPort(node, (ListenerName) arguments[0]) : MISSING);
    }

    private static KafkaApis requestProcessor(Node node) {
        return Stub.of(KafkaApis.class, (method, arguments) -> switch (method) {
            case "isConsumerGroupProtocolEnabled" -> node.config.getList("group.coordinator.rebalance.protocols").contains("consumer");
            case "brokerId" -> node.id();
            case "clusterId" -> node.cluster.id;
            case "authorizerPlugin", "metadataCache" -> call(node, method, null, arguments);
            default -> MISSING;
        });
    }

    private static GroupCoordinator groupCoordinator(Node node) {
        return Stub.of(GroupCoordinator.class, (method, arguments) -> switch (method) {
            case "groupMetadataTopicConfigs" -> Utils.mkProperties(Map.of("cleanup.policy", "compact", "compression.type", "producer",
                "segment.bytes", node.config.getInt("offsets.topic.segment.bytes").toString()));
            case "partitionFor" -> Utils.abs(arguments[0].hashCode()) % node.config.getInt("offsets.topic.num.partitions");
            default -> MISSING;
        });
    }

    private static ReplicaManager replicaManager(Node node) {
        return Stub.of(ReplicaManager.class, (method, arguments) -> {
            if (method.equals("metadataCache")) return MetadataView.stub(node);
            if (method.equals("logManager")) return logManager(node, ReplicaManager.class.getMethod(method).getReturnType());
            if (arguments.length == 0 || !(arguments[0] instanceof TopicPartition id)) return MISSING;

            Replica replica = new Replica(node, id);
            return switch (method) {
                case "onlinePartition" -> Option.apply(replica.partition());
                case "getPartitionOrException" -> Objects.requireNonNull(replica.partition());
                case "localLog", "getLog" -> Option.apply(replica.log());
                case "localLogOrException" -> Objects.requireNonNull(replica.log());
                default -> MISSING;
            };
        });
    }

    /** The class is written in Scala in 4.3, and in Java in 4.4. */
    private static Object logManager(Node node, Class<?> type) {
        boolean isScala = type.getName().startsWith("kafka.");
        return Stub.of(type, (method, arguments) -> switch (method) {
            case "getLog" -> {
                boolean isFuture = arguments.length > 1 && (Boolean) arguments[1];
                if (isFuture) yield MISSING;

                var log = new Replica(node, (TopicPartition) arguments[0]).log();
                yield isScala ? Option.apply(log) : Optional.ofNullable(log);
            }
            case "getLog$default$2" -> false;
            case "liveLogDirs" -> isScala ? scala.collection.immutable.Nil$.MODULE$ : List.of();
            default -> MISSING;
        });
    }

    static KafkaRaftManager<?> raftManager(Cluster cluster) {
        return Stub.of(KafkaRaftManager.class, (method, arguments) -> switch (method) {
            // See Shim.loader.
            case "raftLog" -> Stub.of(RaftLog.class, (name, none) -> name.equals("endOffset") ? new LogOffsetMetadata(1) : MISSING);
            case "client" -> Stub.of(KafkaRaftClient.class, (name, none) -> name.equals("leaderAndEpoch") ? quorumLeader(cluster) : MISSING);
            default -> MISSING;
        });
    }

    private static LeaderAndEpoch quorumLeader(Cluster cluster) {
        var request = new DescribeQuorumRequest.Builder(DescribeQuorumRequest.singletonRequest(Topic.CLUSTER_METADATA_TOPIC_PARTITION));
        DescribeQuorumResponse response = cluster.controllers().get(0).broker().send(request.build());
        for (var topic : response.data().topics()) {
            var quorum = topic.partitions().get(0);
            if (quorum.errorCode() == Errors.NONE.code()) return new LeaderAndEpoch(OptionalInt.of(quorum.leaderId()), quorum.leaderEpoch());
        }
        return LeaderAndEpoch.UNKNOWN;
    }

    private static Controller controller(Node node) {
        Cluster cluster = node.cluster;
        return Stub.of(Controller.class, (method, arguments) -> switch (method) {
            case "isActive" -> cluster.controllers().size() == 1 || quorumLeader(cluster).isLeader(node.processId());
            case "waitForReadyBrokers" -> {
                int count = (Integer) arguments[0];
                while (cluster.runningBrokers().isEmpty() || MetadataView.fetch(node.broker()).brokers().size() < count) Thread.sleep(20);
                yield completedFuture(null);
            }
            case "findAllTopicIds" -> completedFuture(new HashMap<>(node.broker().metadata.current().topicNamesToIds()));
            case "findTopicIds" -> {
                var cache = node.broker().metadata.current();
                Map<String, Object> ids = new HashMap<>();
                for (String topic : (Collection<String>) arguments[1]) ids.put(topic, ResultOrError.of(cache.getTopicId(topic)));
                yield completedFuture(ids);
            }
            default -> MISSING;
        });
    }

    private static Authorizer authorizer(Node node) {
        return Stub.of(Authorizer.class, (method, arguments) -> switch (method) {
            case "acls" -> {
                DescribeAclsResponse response = node.broker().send(new DescribeAclsRequest.Builder((AclBindingFilter) arguments[0]).build());
                yield DescribeAclsResponse.aclBindings(response.acls());
            }
            case "createAcls" -> createAcls(node.broker(), (List<AclBinding>) arguments[1]);
            case "deleteAcls" -> deleteAcls(node.broker(), (List<AclBindingFilter>) arguments[1]);
            default -> MISSING;
        });
    }

    private static List<Object> createAcls(Node broker, List<AclBinding> acls) {
        var data = new CreateAclsRequestData().setCreations(acls.stream().map(CreateAclsRequest::aclCreation).toList());
        CreateAclsResponse response = broker.send(new CreateAclsRequest.Builder(data).build());

        List<Object> results = new ArrayList<>();
        for (var result : response.results()) {
            Errors error = Errors.forCode(result.errorCode());
            results.add(completedFuture(error == Errors.NONE ? AclCreateResult.SUCCESS : new AclCreateResult(error.exception(result.errorMessage()))));
        }
        return results;
    }

    private static List<Object> deleteAcls(Node broker, List<AclBindingFilter> filters) {
        var data = new DeleteAclsRequestData().setFilters(filters.stream().map(DeleteAclsRequest::deleteAclsFilter).toList());
        DeleteAclsResponse response = broker.send(new DeleteAclsRequest.Builder(data).build());

        List<Object> results = new ArrayList<>();
        for (var result : response.filterResults()) {
            var deleted = result.matchingAcls().stream().map(DeleteAclsResponse::aclBinding).map(AclDeleteResult.AclBindingDeleteResult::new);
            results.add(completedFuture(new AclDeleteResult(deleted.toList())));
        }
        return results;
    }
}
