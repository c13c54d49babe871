import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.CreatePartitionsOptions;
import org.apache.kafka.clients.admin.CreateTopicsOptions;
import org.apache.kafka.clients.admin.CreateTopicsResult;
import org.apache.kafka.clients.admin.DescribeConfigsOptions;
import org.apache.kafka.clients.admin.FeatureMetadata;
import org.apache.kafka.clients.admin.FeatureUpdate;
import org.apache.kafka.clients.admin.ListConfigResourcesOptions;
import org.apache.kafka.clients.admin.LogDirDescription;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.QuorumInfo;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.admin.TopicDescription;
import org.apache.kafka.clients.admin.UpdateFeaturesOptions;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.TopicCollection;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.TopicPartitionReplica;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.quota.ClientQuotaFilter;
import org.apache.kafka.common.quota.ClientQuotaFilterComponent;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Compatibility tests with the Java admin client. Prints one line per check and exits with status 1 on failure.
 *
 * <p>Usage: {@code java -cp JARS AdminCalls.java HOST:PORT RUN}, where RUN is a unique suffix for resource names.
 */
public class AdminCalls {
    private static final long WAIT_S = 30;
    private static int failures;

    public static void main(String[] arguments) throws Exception {
        String broker = arguments[0];
        String run = arguments[1];
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", broker))) {
            topics(admin, run);
            settings(admin, run);
            records(admin, broker, run);
            cluster(admin, run);
            security(admin);
            features(admin);
            quotas(admin, broker, run);
        }
        if (failures > 0) throw new AssertionError(failures + " checks failed");
    }

    private static void topics(Admin admin, String run) throws Exception {
        String one = "java-one-" + run;
        String placed = "java-placed-" + run;
        String bad = "java-bad-" + run;
        List<NewTopic> wanted = List.of(
                new NewTopic(one, 3, (short) 1).configs(Map.of("retention.ms", "1234567")),
                new NewTopic(placed, Map.of(0, List.of(1), 1, List.of(1))),
                new NewTopic(bad, 1, (short) 7));
        CreateTopicsResult validated = admin.createTopics(wanted, new CreateTopicsOptions().validateOnly(true));
        check("validate: a good topic", "3 partitions", validated.numPartitions(one).get() + " partitions");
        check("validate: a bad topic", "InvalidReplicationFactorException", error(validated.values().get(bad)));
        check("validate creates nothing", Set.of(), topicsOfRun(admin, run));
        CreateTopicsResult created = admin.createTopics(wanted);
        check("create", "null", error(created.values().get(one)));
        check("create: its partitions and replicas", "3, 1",
                created.numPartitions(one).get() + ", " + created.replicationFactor(one).get());
        check("create: its settings", "1234567", created.config(one).get().get("retention.ms").value());
        check("create with assignments", "null, 2",
                error(created.values().get(placed)) + ", " + created.numPartitions(placed).get());
        check("create: errors are per topic", "InvalidReplicationFactorException", error(created.values().get(bad)));
        check("create an existing topic", "TopicExistsException", error(admin.createTopics(wanted).values().get(one)));
        check("list", Set.of(one, placed), topicsOfRun(admin, run));

        TopicDescription described = await(admin.describeTopics(List.of(one)).topicNameValues().get(one));
        check("describe", "3 led by 1", described.partitions().size() + " led by " + described.partitions().get(2).leader().id());
        Uuid id = await(created.topicId(one));
        check("describe: topic ID matches CreateTopics", id, described.topicId());
        TopicDescription byId = await(admin.describeTopics(TopicCollection.ofTopicIds(List.of(id))).topicIdValues().get(id));
        check("describe by id", one, byId.name());
        check("describe an unknown topic", "UnknownTopicOrPartitionException",
                error(admin.describeTopics(List.of(bad)).topicNameValues().get(bad)));

        Map<String, NewPartitions> more = new HashMap<>();
        more.put(one, NewPartitions.increaseTo(4));
        more.put(placed, NewPartitions.increaseTo(3, List.of(List.of(1))));
        more.put(bad, NewPartitions.increaseTo(2));
        Map<String, KafkaFuture<Void>> checked =
                admin.createPartitions(more, new CreatePartitionsOptions().validateOnly(true)).values();
        check("validate more partitions", "null, null, UnknownTopicOrPartitionException",
                error(checked.get(one)) + ", " + error(checked.get(placed)) + ", " + error(checked.get(bad)));
        Map<String, KafkaFuture<Void>> added = admin.createPartitions(more).values();
        check("more partitions", "null, null, UnknownTopicOrPartitionException",
                error(added.get(one)) + ", " + error(added.get(placed)) + ", " + error(added.get(bad)));
        check("unchanged partition count", "InvalidPartitionsException",
                error(admin.createPartitions(Map.of(one, NewPartitions.increaseTo(4))).values().get(one)));
        check("more partitions on an unknown broker", "InvalidReplicaAssignmentException",
                error(admin.createPartitions(Map.of(one, NewPartitions.increaseTo(5, List.of(List.of(9))))).values().get(one)));
        check("describe with more partitions", "4",
                "" + await(admin.describeTopics(List.of(one)).allTopicNames()).get(one).partitions().size());

        check("delete by id", "null",
                error(admin.deleteTopics(TopicCollection.ofTopicIds(List.of(id))).topicIdValues().get(id)));
        check("delete by an unknown id", "UnknownTopicIdException",
                error(admin.deleteTopics(TopicCollection.ofTopicIds(List.of(id))).topicIdValues().get(id)));
        Map<String, KafkaFuture<Void>> deleted = admin.deleteTopics(List.of(placed, bad)).topicNameValues();
        check("delete by name", "null, UnknownTopicOrPartitionException",
                error(deleted.get(placed)) + ", " + error(deleted.get(bad)));
        // Kafka propagates deletions asynchronously.
        long until = System.nanoTime() + TimeUnit.SECONDS.toNanos(WAIT_S);
        while (!topicsOfRun(admin, run).isEmpty() && System.nanoTime() < until) Thread.onSpinWait();
        check("list after the deletion", Set.of(), topicsOfRun(admin, run));
        check("describe cluster", "1", "" + await(admin.describeCluster().controller()).id());
        check("describe cluster: nodes", 1, await(admin.describeCluster().nodes()).size());
    }

    private static void settings(Admin admin, String run) throws Exception {
        String topic = "java-settings-" + run;
        await(admin.createTopics(List.of(new NewTopic(topic, 1, (short) 1))).all());
        ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        Collection<AlterConfigOp> changes = List.of(
                new AlterConfigOp(new ConfigEntry("retention.ms", "86400000"), AlterConfigOp.OpType.SET),
                new AlterConfigOp(new ConfigEntry("cleanup.policy", "compact"), AlterConfigOp.OpType.APPEND));
        check("alter", "null", error(admin.incrementalAlterConfigs(Map.of(resource, changes)).values().get(resource)));
        Config config = await(admin.describeConfigs(List.of(resource),
                new DescribeConfigsOptions().includeSynonyms(true).includeDocumentation(true)).all()).get(resource);
        ConfigEntry retention = config.get("retention.ms");
        check("describe after SET", "86400000 DYNAMIC_TOPIC_CONFIG LONG",
                retention.value() + " " + retention.source() + " " + retention.type());
        check("describe: documentation and synonyms", true,
                retention.documentation().length() > 20 && retention.synonyms().get(0).value().equals("86400000"));
        check("describe after APPEND", new TreeSet<>(List.of("compact", "delete")),
                new TreeSet<>(List.of(config.get("cleanup.policy").value().split(","))));
        Collection<AlterConfigOp> back =
                List.of(new AlterConfigOp(new ConfigEntry("retention.ms", ""), AlterConfigOp.OpType.DELETE));
        check("delete the override", "null", error(admin.incrementalAlterConfigs(Map.of(resource, back)).values().get(resource)));
        retention = await(admin.describeConfigs(List.of(resource)).all()).get(resource).get("retention.ms");
        check("describe the default", "604800000 DEFAULT_CONFIG", retention.value() + " " + retention.source());
        Collection<AlterConfigOp> wrong =
                List.of(new AlterConfigOp(new ConfigEntry("retention.ms", "soon"), AlterConfigOp.OpType.SET));
        check("alter to an invalid value", "InvalidConfigurationException",
                error(admin.incrementalAlterConfigs(Map.of(resource, wrong)).values().get(resource)));
        ConfigResource broker = new ConfigResource(ConfigResource.Type.BROKER, "1");
        check("describe a broker", "1",
                await(admin.describeConfigs(List.of(broker)).all()).get(broker).get("num.partitions").value());
        await(admin.deleteTopics(List.of(topic)).all());
    }

    private static void records(Admin admin, String broker, String run) throws Exception {
        String topic = "java-records-" + run;
        await(admin.createTopics(List.of(new NewTopic(topic, 2, (short) 1))).all());
        TopicPartition partition = new TopicPartition(topic, 0);
        TopicPartition empty = new TopicPartition(topic, 1);
        long now = System.currentTimeMillis();
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(
                Map.of("bootstrap.servers", broker, "acks", "all"), new StringSerializer(), new StringSerializer())) {
            for (int number = 0; number < 10; number++) {
                // The eighth one is the newest.
                long time = now - (number == 7 ? 0 : 1000 - number);
                producer.send(new ProducerRecord<>(topic, 0, time, null, "value")).get(WAIT_S, TimeUnit.SECONDS);
            }
        }
        check("offsets: earliest", 0L, offset(admin, partition, OffsetSpec.earliest()));
        check("offsets: latest", 10L, offset(admin, partition, OffsetSpec.latest()));
        check("offsets: max timestamp", 7L, offset(admin, partition, OffsetSpec.maxTimestamp()));
        check("offsets: by time", 3L, offset(admin, partition, OffsetSpec.forTimestamp(now - 997)));
        check("offsets: by a future time", -1L, offset(admin, partition, OffsetSpec.forTimestamp(now + 1)));
        check("offsets: earliest local", 0L, offset(admin, partition, OffsetSpec.earliestLocal()));
        check("offsets: latest tiered", -1L, offset(admin, partition, OffsetSpec.latestTiered()));
        check("offsets: of an empty partition", 0L, offset(admin, empty, OffsetSpec.latest()));
        check("offsets: max timestamp of an empty partition", -1L, offset(admin, empty, OffsetSpec.maxTimestamp()));
        check("delete records", 5L, await(admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(5)))
                .lowWatermarks().get(partition)).lowWatermark());
        check("delete records beyond the end", "OffsetOutOfRangeException",
                error(admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(11))).lowWatermarks().get(partition)));
        check("offsets: earliest after the deletion", 5L, offset(admin, partition, OffsetSpec.earliest()));
        check("offsets: by time after the deletion", 5L, offset(admin, partition, OffsetSpec.forTimestamp(now - 2000)));
        Map<String, LogDirDescription> directories = await(admin.describeLogDirs(List.of(1)).allDescriptions()).get(1);
        check("log dirs: one", 1, directories.size());
        LogDirDescription directory = directories.values().iterator().next();
        check("log dirs: capacity", true, directory.totalBytes().getAsLong() > directory.usableBytes().getAsLong()
                && directory.usableBytes().getAsLong() > 0);
        TreeMap<Integer, Boolean> sizes = new TreeMap<>();
        directory.replicaInfos().forEach((replica, info) -> {
            if (replica.topic().equals(topic)) sizes.put(replica.partition(), info.size() > 0 && info.offsetLag() == 0);
        });
        check("log dirs: sizes", Map.of(0, true, 1, false), sizes);
        await(admin.deleteTopics(List.of(topic)).all());
    }

    /** Cluster administration on a single node. */
    private static void cluster(Admin admin, String run) throws Exception {
        String topic = "java-cluster-" + run;
        await(admin.createTopics(List.of(new NewTopic(topic, 1, (short) 1))).all());
        TopicPartition partition = new TopicPartition(topic, 0);
        TopicPartition none = new TopicPartition(topic, 7);
        Map<TopicPartition, java.util.Optional<Throwable>> elected =
                await(admin.electLeaders(ElectionType.PREFERRED, Set.of(partition, none)).partitions());
        check("elect leaders", "ElectionNotNeededException, UnknownTopicOrPartitionException",
                elected.get(partition).get().getClass().getSimpleName() + ", "
                        + elected.get(none).get().getClass().getSimpleName());
        check("reassign to the current replica", "null", error(admin.alterPartitionReassignments(Map.of(partition,
                java.util.Optional.of(new NewPartitionReassignment(List.of(1))))).values().get(partition)));
        check("reassign to an unknown broker", "InvalidReplicaAssignmentException",
                error(admin.alterPartitionReassignments(Map.of(partition,
                        java.util.Optional.of(new NewPartitionReassignment(List.of(9))))).values().get(partition)));
        check("cancel without a reassignment", "NoReassignmentInProgressException", error(admin.alterPartitionReassignments(
                Map.of(partition, java.util.Optional.empty())).values().get(partition)));
        check("reassignments", Map.of(), await(admin.listPartitionReassignments().reassignments()));
        QuorumInfo quorum = await(admin.describeMetadataQuorum().quorumInfo());
        check("quorum: its leader and voters", "1, 1", quorum.leaderId() + ", " + quorum.voters().get(0).replicaId());
        check("quorum: voter is caught up", true,
                quorum.highWatermark() > 0 && quorum.voters().get(0).logEndOffset() >= quorum.highWatermark());
        check("producers", 0, await(admin.describeProducers(List.of(partition)).partitionResult(partition))
                .activeProducers().size());
        check("transactions", List.of(), List.copyOf(await(admin.listTransactions().all())));
        check("unregister an unknown broker", "BrokerIdNotRegisteredException", error(admin.unregisterBroker(77).all()));
        TopicPartitionReplica replica = new TopicPartitionReplica(topic, 0, 1);
        check("move to an unknown directory", "LogDirNotFoundException",
                error(admin.alterReplicaLogDirs(Map.of(replica, "/no/such/directory")).values().get(replica)));
        ConfigResource group = new ConfigResource(ConfigResource.Type.GROUP, "java-group-" + run);
        ConfigResource metrics = new ConfigResource(ConfigResource.Type.CLIENT_METRICS, "java-metrics-" + run);
        Map<ConfigResource, Collection<AlterConfigOp>> changes = Map.of(
                group, List.of(new AlterConfigOp(new ConfigEntry("consumer.session.timeout.ms", "50000"), AlterConfigOp.OpType.SET)),
                metrics, List.of(new AlterConfigOp(new ConfigEntry("interval.ms", "60000"), AlterConfigOp.OpType.SET)));
        check("alter group and client metrics configs", "null", error(admin.incrementalAlterConfigs(changes).all()));
        Map<ConfigResource, Config> described = await(admin.describeConfigs(List.of(group, metrics)).all());
        check("describe group and client metrics configs", "50000, 60000", described.get(group).get("consumer.session.timeout.ms").value() + ", "
                + described.get(metrics).get("interval.ms").value());
        check("list config resources", true, await(admin.listConfigResources(
                Set.of(ConfigResource.Type.CLIENT_METRICS), new ListConfigResourcesOptions()).all()).contains(metrics));
        Map<ConfigResource, Collection<AlterConfigOp>> back = Map.of(
                group, List.of(new AlterConfigOp(new ConfigEntry("consumer.session.timeout.ms", ""), AlterConfigOp.OpType.DELETE)),
                metrics, List.of(new AlterConfigOp(new ConfigEntry("interval.ms", ""), AlterConfigOp.OpType.DELETE)));
        check("delete group and client metrics configs", "null", error(admin.incrementalAlterConfigs(back).all()));
        await(admin.deleteTopics(List.of(topic)).all());
    }

    /** ACL and SCRAM calls on a broker without an authorizer or users. */
    private static void security(Admin admin) throws Exception {
        AclBinding rule = new AclBinding(new ResourcePattern(ResourceType.TOPIC, "t", PatternType.LITERAL),
                new AccessControlEntry("User:a", "*", AclOperation.READ, AclPermissionType.ALLOW));
        check("describe ACLs", "SecurityDisabledException", error(admin.describeAcls(AclBindingFilter.ANY).values()));
        check("create ACLs", "SecurityDisabledException", error(admin.createAcls(List.of(rule)).all()));
        check("delete ACLs", "SecurityDisabledException", error(admin.deleteAcls(List.of(rule.toFilter())).all()));
        check("users", List.of(), await(admin.describeUserScramCredentials().users()));
        check("an unknown user", "ResourceNotFoundException",
                error(admin.describeUserScramCredentials(List.of("a")).description("a")));
    }

    /** Uses metadata.version, which every broker supports. */
    private static void features(Admin admin) throws Exception {
        String name = "metadata.version";
        FeatureMetadata features = await(admin.describeFeatures().featureMetadata());
        short level = features.finalizedFeatures().get(name).maxVersionLevel();
        check("features: an epoch", true, features.finalizedFeaturesEpoch().get() >= 0);
        check("features: the highest level is in force", features.supportedFeatures().get(name).maxVersion(), level);
        check("upgrade a feature to its level", "null", error(admin.updateFeatures(
                Map.of(name, new FeatureUpdate(level, FeatureUpdate.UpgradeType.UPGRADE)), new UpdateFeaturesOptions()).all()));
        for (var type : List.of(FeatureUpdate.UpgradeType.UPGRADE, FeatureUpdate.UpgradeType.SAFE_DOWNGRADE)) {
            check("lower a feature: " + type, "InvalidUpdateVersionException", error(admin.updateFeatures(
                    Map.of(name, new FeatureUpdate((short) (level - 1), type)), new UpdateFeaturesOptions()).all()));
        }
    }

    /** A producer over its quota reports throttle time in its metrics. */
    private static void quotas(Admin admin, String broker, String run) throws Exception {
        String topic = "java-quotas-" + run;
        String client = "java-client-" + run;
        await(admin.createTopics(List.of(new NewTopic(topic, 1, (short) 1))).all());
        ClientQuotaEntity entity = new ClientQuotaEntity(Map.of(ClientQuotaEntity.CLIENT_ID, client));
        ClientQuotaFilter filter = ClientQuotaFilter.containsOnly(
                List.of(ClientQuotaFilterComponent.ofEntity(ClientQuotaEntity.CLIENT_ID, client)));
        check("set a quota", "null", error(admin.alterClientQuotas(List.of(new ClientQuotaAlteration(entity,
                List.of(new ClientQuotaAlteration.Op("producer_byte_rate", 20_000.0))))).all()));
        check("describe the quota", Map.of(entity, Map.of("producer_byte_rate", 20_000.0)),
                await(admin.describeClientQuotas(filter).entities()));
        check("unknown quota key", "InvalidRequestException", error(admin.alterClientQuotas(List.of(
                new ClientQuotaAlteration(entity, List.of(new ClientQuotaAlteration.Op("no_such_rate", 1.0))))).all()));
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(
                Map.of("bootstrap.servers", broker, "acks", "all", "client.id", client, "batch.size", 65_536),
                new StringSerializer(), new StringSerializer())) {
            String value = "x".repeat(60_000);
            for (int number = 0; number < 5; number++) {
                producer.send(new ProducerRecord<>(topic, value)).get(WAIT_S, TimeUnit.SECONDS);
            }
            double throttled = producer.metrics().entrySet().stream()
                    .filter(metric -> metric.getKey().name().equals("produce-throttle-time-max"))
                    .mapToDouble(metric -> (Double) metric.getValue().metricValue()).max().orElse(0);
            check("producer reports throttle time", true, throttled > 0);
        }
        check("remove the quota", "null", error(admin.alterClientQuotas(List.of(new ClientQuotaAlteration(entity,
                List.of(new ClientQuotaAlteration.Op("producer_byte_rate", null))))).all()));
        check("describe the removed quota", Map.of(), await(admin.describeClientQuotas(filter).entities()));
        await(admin.deleteTopics(List.of(topic)).all());
    }

    private static long offset(Admin admin, TopicPartition partition, OffsetSpec spec) throws Exception {
        return await(admin.listOffsets(Map.of(partition, spec)).partitionResult(partition)).offset();
    }

    private static Set<String> topicsOfRun(Admin admin, String run) throws Exception {
        return await(admin.listTopics().names()).stream().filter(name -> name.endsWith("-" + run)).collect(Collectors.toSet());
    }

    private static <T> T await(KafkaFuture<T> future) throws Exception {
        return future.get(WAIT_S, TimeUnit.SECONDS);
    }

    /** Returns the exception class name, or "null" on success. */
    private static String error(KafkaFuture<?> future) throws Exception {
        try {
            await(future);
            return "null";
        } catch (ExecutionException failed) {
            return failed.getCause().getClass().getSimpleName();
        }
    }

    private static void check(String label, Object expected, Object actual) {
        boolean same = expected.equals(actual);
        failures += same ? 0 : 1;
        System.out.println((same ? "ok      " : "FAILED  ") + "Java admin client: " + label);
        if (!same) System.out.println("        expected " + expected + ", got " + actual);
    }
}
