import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.stream.Collectors;

import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.header.internals.RecordHeader;
import org.apache.kafka.common.quota.*;
import org.apache.kafka.common.resource.*;
import org.apache.kafka.common.serialization.*;

/**
 * The applications of ../suites/migration.rs, for Kafka 3.9 and later. Usage: Migration SOURCE TARGET.
 *
 * <p>Each input line names a method to run. Its result, or its exception, is printed as one line.
 */
public class Migration {
    static final List<String> UNCOMPACTED = List.of("orders", "payments", "trimmed", "expired", "stamped", "late");
    static final TopicPartition TRIMMED = new TopicPartition("trimmed", 0), EXPIRED = new TopicPartition("expired", 0);
    static final Duration POLL = Duration.ofMillis(100);

    static String source, target;
    static Admin from, to;
    static Producer<String, String> plain, lingering;
    static final ExecutorService threads = Executors.newCachedThreadPool();
    static final List<Future<?>> load = new ArrayList<>();
    static Future<?> billing;
    static volatile boolean isProducing = true, isConsuming = true;
    static final Set<String> produced = ConcurrentHashMap.newKeySet(), consumed = ConcurrentHashMap.newKeySet();
    static final Set<Integer> consumedPartitions = ConcurrentHashMap.newKeySet();

    public static void main(String[] arguments) throws Exception {
        source = arguments[0];
        target = arguments[1];
        from = Admin.create(settings(source, "default.api.timeout.ms", 300_000));
        to = Admin.create(settings(target));
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String command; (command = commands.readLine()) != null;) {
            try {
                System.out.println(Objects.requireNonNullElse(Migration.class.getDeclaredMethod(command).invoke(null), "ok"));
            } catch (ReflectiveOperationException failed) {
                failed.printStackTrace();
                System.out.println(String.valueOf(failed.getCause()).replace('\n', ' '));
            }
        }
        Runtime.getRuntime().halt(0);
    }

    static Map<String, Object> settings(String bootstrap, Object... pairs) {
        Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", bootstrap, "metadata.max.age.ms", 500));
        for (int i = 0; i < pairs.length; i += 2) settings.put((String) pairs[i], pairs[i + 1]);
        return settings;
    }

    static Producer<String, String> producer(String bootstrap, Object... pairs) {
        Map<String, Object> settings = settings(bootstrap, pairs);
        settings.putAll(Map.of("max.block.ms", 300_000, "delivery.timeout.ms", 300_000, "max.request.size", 2_000_000));
        return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    static Producer<String, String> transactional(String bootstrap, String id) {
        Producer<String, String> producer = producer(bootstrap, "transactional.id", id, "transaction.timeout.ms", 900_000);
        producer.initTransactions();
        return producer;
    }

    static Consumer<String, String> consumer(String bootstrap, Object... pairs) {
        Map<String, Object> settings = settings(bootstrap, pairs);
        settings.putAll(Map.of("enable.auto.commit", false, "default.api.timeout.ms", 300_000, "fetch.max.wait.ms", 50));
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    static void await(String condition, Callable<Boolean> holds) throws Exception {
        for (long end = System.nanoTime() + 240_000_000_000L; !holds.call(); Thread.sleep(20)) {
            if (System.nanoTime() > end) throw new TimeoutException(condition);
        }
    }

    static void assertEqual(String subject, Object expected, Object actual) {
        if (!expected.equals(actual)) throw new AssertionError(String.format("%s: %.300s is not %.300s", subject, actual, expected));
    }

    static void send(Producer<String, String> producer, String topic, int count) {
        for (int i = 0; i < count; i++) producer.send(new ProducerRecord<>(topic, "key-" + i % 7, topic + System.nanoTime()));
        producer.flush();
    }

    static NewTopic topic(String name, int partitions, Map<String, String> configs) {
        return new NewTopic(name, partitions, (short) 1).configs(configs);
    }

    static void configure(String topic, String key, String value) throws Exception {
        AlterConfigOp change = new AlterConfigOp(new ConfigEntry(key, value), AlterConfigOp.OpType.SET);
        from.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.TOPIC, topic), List.of(change))).all().get();
    }

    static void allow(ResourceType type, String name, AclOperation... operations) throws Exception {
        ResourcePattern pattern = new ResourcePattern(type, name, PatternType.LITERAL);
        for (AclOperation operation : operations) {
            AccessControlEntry entry = new AccessControlEntry("User:reader", "*", operation, AclPermissionType.ALLOW);
            from.createAcls(List.of(new AclBinding(pattern, entry))).all().get();
        }
    }

    /** Creates the topics. The migration's user gets no permission to change anything. */
    static void setUp() throws Exception {
        allow(ResourceType.TOPIC, "*", AclOperation.READ, AclOperation.DESCRIBE_CONFIGS);
        allow(ResourceType.GROUP, "*", AclOperation.DESCRIBE, AclOperation.DESCRIBE_CONFIGS);
        allow(ResourceType.CLUSTER, "kafka-cluster", AclOperation.DESCRIBE, AclOperation.DESCRIBE_CONFIGS);
        from.createTopics(List.of(
                topic("orders", 3, Map.of()),
                topic("payments", 2, Map.of()),
                topic("compacted", 1, Map.of("cleanup.policy", "compact", "segment.ms", "200", "min.cleanable.dirty.ratio", "0")),
                topic("trimmed", 1, Map.of()),
                topic("expired", 1, Map.of()),
                topic("stamped", 1, Map.of("message.timestamp.type", "LogAppendTime", "max.message.bytes", "2000000")))).all().get();
        ClientQuotaAlteration.Op rate = new ClientQuotaAlteration.Op("producer_byte_rate", 1e7);
        ClientQuotaAlteration.Op connections = new ClientQuotaAlteration.Op("connection_creation_rate", 50.0);
        from.alterClientQuotas(List.of(
                new ClientQuotaAlteration(new ClientQuotaEntity(Map.of("user", "CN=a b", "client-id", "web")), List.of(rate)),
                new ClientQuotaAlteration(new ClientQuotaEntity(Collections.singletonMap("user", null)), List.of(rate)),
                new ClientQuotaAlteration(new ClientQuotaEntity(Map.of("ip", "192.0.2.1")), List.of(connections)))).all().get();
        ScramCredentialInfo scram = new ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096);
        from.alterUserScramCredentials(List.of(new UserScramCredentialUpsertion("alice", scram, "secret"))).all().get();
        // This producer has id 0.
        plain = producer(source, "linger.ms", 5);
        plain.send(new ProducerRecord<>("stamped", "x".repeat(1_500_000))).get();
        configure("stamped", "max.message.bytes", "100000");
    }

    static Object sourceTopics() throws Exception {
        return new TreeSet<>(from.listTopics(new ListTopicsOptions().listInternal(true)).names().get());
    }

    static void startLoad() throws Exception {
        send(plain, "trimmed", 100);
        send(plain, "expired", 100);
        from.deleteRecords(Map.of(TRIMMED, RecordsToDelete.beforeOffset(57), EXPIRED, RecordsToDelete.beforeOffset(100))).all().get();
        from.alterConsumerGroupOffsets("audit", Map.of(TRIMMED, new OffsetAndMetadata(60, Optional.of(0), "note"))).all().get();
        lingering = transactional(source, "lingering");
        lingering.beginTransaction();
        send(lingering, "trimmed", 3);
        load.add(threads.submit(() -> {
            try (Producer<String, String> producer = producer(source, "compression.type", "lz4", "linger.ms", 10)) {
                for (int i = 0; isProducing; i++) {
                    String value = "order-" + i;
                    producer.send(new ProducerRecord<>("orders", null, "key-" + i, value, List.of(new RecordHeader("h", null))),
                            (metadata, error) -> produced.add(error == null ? value : error.toString()));
                    if (i % 20 == 0) Thread.sleep(20);
                }
            }
            return null;
        }));
        load.add(threads.submit(() -> {
            try (Producer<String, String> producer = transactional(source, "payer")) {
                for (int i = 0; isProducing; i++, Thread.sleep(100)) {
                    producer.beginTransaction();
                    producer.send(new ProducerRecord<>("compacted", "once-" + i / 2, i % 4 == 1 ? null : "value"));
                    send(producer, "compacted", 10);
                    send(producer, "payments", 10);
                    if (i % 3 == 0) producer.abortTransaction(); else producer.commitTransaction();
                }
            }
            return null;
        }));
        billing = threads.submit(() -> {
            try (Consumer<String, String> consumer = consumer(source, "group.id", "billing", "auto.offset.reset", "earliest")) {
                consumer.subscribe(List.of("orders"));
                for (boolean isCommitted = false; isConsuming || !isCommitted; Thread.sleep(50)) {
                    for (ConsumerRecord<String, String> record : consumer.poll(POLL)) {
                        consumed.add(record.value());
                        consumedPartitions.add(record.partition());
                    }
                    try {
                        consumer.commitSync();
                        isCommitted = true;
                    } catch (CommitFailedException | RebalanceInProgressException rebalance) {
                        isCommitted = false;
                    }
                }
            }
            return null;
        });
        await("a compaction", () -> read(source, "compacted", "read_uncommitted").stream().findFirst().map(it -> it.offset() > 10).orElse(false));
    }

    /** Waits until the target has an open transaction. */
    static void awaitOpenTransaction() throws Exception {
        await("the topic", () -> to.listTopics().names().get().contains("trimmed"));
        await("the copy", () -> read(target, "trimmed", "read_uncommitted").size() == 46);
        assertEqual("committed records", 43, read(target, "trimmed", "read_committed").size());
    }

    static Object writeToTarget() throws Exception {
        try (Producer<String, String> producer = producer(target, "enable.idempotence", false)) {
            return producer.send(new ProducerRecord<>("orders", "early")).get();
        } catch (ExecutionException refused) {
            return refused.getCause().getClass().getSimpleName();
        }
    }

    /** Deletes records that were never copied, among them the marker of a copied transaction. */
    static void overtakeCopy() throws Exception {
        lingering.commitTransaction();
        await("the marker", () -> read(source, "trimmed", "read_committed").size() == 46);
        send(plain, "trimmed", 100);
        from.deleteRecords(Map.of(TRIMMED, RecordsToDelete.beforeOffset(180))).all().get();
    }

    static void changeSource() throws Exception {
        from.createPartitions(Map.of("orders", NewPartitions.increaseTo(4))).all().get();
        from.createTopics(List.of(topic("late", 1, Map.of()))).all().get();
        configure("orders", "segment.ms", "3600000");
        allow(ResourceType.TRANSACTIONAL_ID, "late", AclOperation.DESCRIBE);
        send(plain, "late", 10);
        await("the new partition", () -> consumedPartitions.size() == 4);
    }

    /** Kafka 3.9 has no group configs. */
    static ConfigResource shareGroup() {
        return new ConfigResource(ConfigResource.Type.valueOf("GROUP"), "workers");
    }

    static void configureShareGroup() throws Exception {
        AlterConfigOp change = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
        from.incrementalAlterConfigs(Map.of(shareGroup(), List.of(change))).all().get();
        await("the config", () -> shareGroupConfig(from).equals("earliest"));
    }

    static String shareGroupConfig(Admin admin) throws Exception {
        return admin.describeConfigs(List.of(shareGroup())).all().get().get(shareGroup()).get("share.auto.offset.reset").value();
    }

    static Object shareGroupConfig() throws Exception {
        return shareGroupConfig(to);
    }

    /** Stops the consumer before the producers, and leaves a transaction open. */
    static void stopLoad() throws Exception {
        isConsuming = false;
        billing.get();
        int before = produced.size();
        await("unconsumed records", () -> produced.size() > Math.max(before, consumed.size()) + 200);
        lingering.beginTransaction();
        send(lingering, "payments", 5);
        isProducing = false;
        for (Future<?> thread : load) thread.get();
    }

    static void abortTransaction() {
        lingering.abortTransaction();
    }

    static Object sourceEpochIsHigher() throws Exception {
        int epoch = to.listOffsets(Map.of(new TopicPartition("orders", 0), OffsetSpec.latest())).all().get().values().iterator().next().leaderEpoch().orElse(0);
        return from.listConsumerGroupOffsets("billing").partitionsToOffsetAndMetadata().get().get(new TopicPartition("orders", 0)).leaderEpoch().get() > epoch;
    }

    static List<TopicPartition> partitions(Consumer<?, ?> consumer, String topic) {
        return consumer.partitionsFor(topic).stream().map(it -> new TopicPartition(topic, it.partition())).toList();
    }

    static List<ConsumerRecord<String, String>> read(String bootstrap, String topic, String isolation) throws Exception {
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        try (Consumer<String, String> consumer = consumer(bootstrap, "isolation.level", isolation, "auto.offset.reset", "earliest")) {
            consumer.assign(partitions(consumer, topic));
            Map<TopicPartition, Long> ends = consumer.endOffsets(consumer.assignment());
            await("the end of " + topic, () -> {
                consumer.poll(Duration.ofMillis(20)).forEach(records::add);
                return ends.entrySet().stream().allMatch(end -> consumer.position(end.getKey()) >= end.getValue());
            });
        }
        records.sort(Comparator.comparing(ConsumerRecord::partition));
        return records;
    }

    static String describe(ConsumerRecord<String, String> it) {
        return Arrays.asList(it.partition(), it.offset(), it.timestampType(), it.timestamp(), it.key(), it.value(), it.headers()).toString();
    }

    interface View<T> {
        Object of(T cluster) throws Exception;
    }

    static void compareData(String subject, View<String> view) throws Exception {
        assertEqual(subject, view.of(source), view.of(target));
    }

    static void compareMetadata(String subject, View<Admin> view) throws Exception {
        assertEqual(subject, view.of(from), view.of(to));
    }

    static void compareRecords() throws Exception {
        for (String topic : UNCOMPACTED) {
            for (String isolation : List.of("read_committed", "read_uncommitted")) {
                compareData(topic + ", " + isolation, cluster -> read(cluster, topic, isolation).stream().map(Migration::describe).toList());
            }
            compareData("offsets of " + topic, cluster -> {
                try (Consumer<String, String> consumer = consumer(cluster, "isolation.level", "read_committed")) {
                    return List.of(consumer.beginningOffsets(partitions(consumer, topic)), consumer.endOffsets(partitions(consumer, topic)));
                }
            });
        }
        compareData("compacted", cluster -> {
            Map<String, String> latest = new TreeMap<>();
            read(cluster, "compacted", "read_committed").forEach(it -> latest.put(it.key(), describe(it)));
            return latest;
        });
    }

    static void compareSettings() throws Exception {
        compareMetadata("ACLs", admin -> Set.copyOf(admin.describeAcls(AclBindingFilter.ANY).values().get()));
        compareMetadata("quotas", admin -> admin.describeClientQuotas(ClientQuotaFilter.all()).entities().get());
        assertEqual("quotas", 3, to.describeClientQuotas(ClientQuotaFilter.all()).entities().get().size());
        Set<String> keys = Set.of("cleanup.policy", "retention.ms", "segment.ms", "max.message.bytes", "message.timestamp.type");
        for (String topic : from.listTopics().names().get()) {
            ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
            compareMetadata("configs of " + topic, admin -> admin.describeConfigs(List.of(resource)).all().get().get(resource).entries()
                    .stream().filter(it -> keys.contains(it.name())).collect(Collectors.toMap(ConfigEntry::name, ConfigEntry::value)));
        }
        for (String group : List.of("billing", "audit")) {
            compareMetadata("offsets of " + group, admin -> admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get()
                    .entrySet().stream().collect(Collectors.toMap(Map.Entry::getKey, it -> it.getValue().offset() + it.getValue().metadata())));
        }
    }

    /** The first producer of the target has the id and the sequence of the batch in `stamped`. */
    static void produceOnTarget() throws Exception {
        try (Producer<String, String> producer = producer(target)) {
            assertEqual("offset", 1L, producer.send(new ProducerRecord<>("stamped", "new")).get().offset());
            assertEqual("offset", 100L, producer.send(new ProducerRecord<>("expired", "new")).get().offset());
        }
        try (Producer<String, String> producer = transactional(target, "payer")) {
            producer.beginTransaction();
            for (int i = 0; i < 20; i++) {
                producer.send(new ProducerRecord<>("orders", i % 4, null, "new-" + i));
                produced.add("new-" + i);
            }
            producer.commitTransaction();
        }
    }

    /** Without `auto.offset.reset`, a missing or invalid offset is an exception, as is a detected truncation. */
    static void continueGroup() throws Exception {
        try (Consumer<String, String> consumer = consumer(target, "group.id", "billing", "auto.offset.reset", "none")) {
            consumer.subscribe(List.of("orders"));
            Map<TopicPartition, Long> ends = consumer.endOffsets(partitions(consumer, "orders"));
            await("the end of orders", () -> {
                consumer.poll(POLL).forEach(it -> assertEqual("first delivery of " + it.value(), true, consumed.add(it.value())));
                return consumer.assignment().size() == 4 && ends.entrySet().stream().allMatch(end -> consumer.position(end.getKey()) >= end.getValue());
            });
        }
        assertEqual("consumed records", produced.size(), consumed.size());
        assertEqual("consumed records", produced, consumed);
    }
}
