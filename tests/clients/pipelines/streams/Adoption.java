import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.quota.*;
import org.apache.kafka.common.resource.*;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Produced;

/** The Java applications of ../adoption.py. Each line of the input names a method, whose result is the next line of the output. */
public class Adoption {
    static final Duration POLL = Duration.ofMillis(200);
    static final List<String> TOPICS = List.of("app-in", "app-out", "app-open", "app-diverged", "secret");
    static final Map<String, String> TOPIC_CONFIGS = Map.of("retention.ms", "-1", "segment.bytes", "1048576");

    static String bootstrap;
    static boolean hasConsumerProtocol;
    static boolean hasShareGroups;
    static volatile boolean isProducing = true;
    static Thread producing;
    static Producer<String, String> transactional;

    static final AtomicInteger acknowledged = new AtomicInteger();
    static final Set<String> consumed = ConcurrentHashMap.newKeySet();
    static final Map<String, Integer> deliveries = new ConcurrentHashMap<>();

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        hasConsumerProtocol = !arguments[1].equals("3.9");
        hasShareGroups = arguments[1].equals("4.4");
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));

        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String method; (method = input.readLine()) != null; ) {
            System.out.println(Adoption.class.getDeclaredMethod(method).invoke(null));
        }
        Runtime.getRuntime().halt(0);
    }

    static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    static Thread spawn(Callable<?> task) {
        var thread = new Thread(() -> {
            try {
                task.call();
            } catch (Exception error) {
                fail(error);
            }
        });
        thread.start();
        return thread;
    }

    /** The applications log in with SCRAM, and depend on their ACLs. */
    static Properties application(Object... settings) {
        var properties = login("SCRAM-SHA-256", "scram.ScramLoginModule", "alice");
        for (int at = 0; at < settings.length; at += 2) properties.put(settings[at], settings[at + 1]);
        return properties;
    }

    static Admin admin() {
        return Admin.create(login("PLAIN", "plain.PlainLoginModule", "admin"));
    }

    static Properties login(String mechanism, String module, String user) {
        var properties = new Properties();
        properties.put("bootstrap.servers", bootstrap);
        properties.put("security.protocol", "SASL_PLAINTEXT");
        properties.put("sasl.mechanism", mechanism);
        properties.put("sasl.jaas.config",
            "org.apache.kafka.common.security.%s required username=\"%s\" password=\"%2$s-secret\";".formatted(module, user));
        return properties;
    }

    static void addUser(Admin admin, String name) throws Exception {
        var credential = new ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096);
        admin.alterUserScramCredentials(List.of(new UserScramCredentialUpsertion(name, credential, name + "-secret"))).all().get();

        var entry = new AccessControlEntry("User:" + name, "*", AclOperation.ALL, AclPermissionType.ALLOW);
        var types = List.of(ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID);
        admin.createAcls(types.stream().map(type -> new AclBinding(new ResourcePattern(type, "app", PatternType.PREFIXED), entry)).toList())
            .all().get();

        var limit = List.of(new ClientQuotaAlteration.Op("producer_byte_rate", 5e7));
        admin.alterClientQuotas(List.of(new ClientQuotaAlteration(new ClientQuotaEntity(Map.of("user", name)), limit))).all().get();
    }

    static void setConfig(Admin admin, ConfigResource.Type type, String name, String key, String value) throws Exception {
        var change = new AlterConfigOp(new ConfigEntry(key, value), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(new ConfigResource(type, name), List.of(change))).all().get();
    }

    static String setUp() throws Exception {
        try (var admin = admin()) {
            admin.createTopics(TOPICS.stream().map(name -> name.equals("app-diverged")
                ? new NewTopic(name, Map.of(0, List.of(1, 2, 3)))
                : new NewTopic(name, 3, (short) 3).configs(TOPIC_CONFIGS)).toList()).all().get();
            addUser(admin, "alice");
            setConfig(admin, ConfigResource.Type.BROKER, "", "message.max.bytes", "2000000");
            if (hasShareGroups) setConfig(admin, ConfigResource.Type.GROUP, "app-queue", "share.auto.offset.reset", "earliest");
        }
        return "ok";
    }

    /** Makes changes that only the export can take to Kafka. */
    static String change() throws Exception {
        try (var admin = admin()) {
            admin.createTopics(List.of(new NewTopic("app-late", 2, (short) 2).configs(Map.of("cleanup.policy", "compact")))).all().get();
            addUser(admin, "bob");
            setConfig(admin, ConfigResource.Type.TOPIC, "secret", "retention.ms", "123456789");
        }
        return "ok";
    }

    /** Returns everything that both conversions must keep, apart from the records. */
    static String describe() throws Exception {
        var state = new TreeMap<String, Object>();
        try (var admin = admin()) {
            state.put("cluster", admin.describeCluster().clusterId().get());
            state.put("acls", new TreeSet<>(admin.describeAcls(AclBindingFilter.ANY).values().get().stream().map(Object::toString).toList()));
            state.put("users", new TreeSet<>(admin.describeUserScramCredentials().users().get()));
            admin.describeClientQuotas(ClientQuotaFilter.all()).entities().get().forEach((entity, limits) -> state.put("" + entity, limits));

            var names = admin.listTopics(new ListTopicsOptions().listInternal(true)).names().get();
            for (var topic : admin.describeTopics(names).allTopicNames().get().values()) {
                var replicas = topic.partitions().stream().map(it -> it.replicas().stream().map(node -> node.id()).toList()).toList();
                state.put("topic " + topic.name(), topic.topicId() + " " + replicas);
            }

            var resources = new java.util.ArrayList<>(List.of(new ConfigResource(ConfigResource.Type.BROKER, "")));
            names.forEach(name -> resources.add(new ConfigResource(ConfigResource.Type.TOPIC, name)));
            admin.describeConfigs(resources).all().get().forEach((resource, config) -> config.entries().stream()
                .filter(entry -> entry.source() == (resource.name().isEmpty()
                    ? ConfigEntry.ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG : ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG))
                .forEach(entry -> state.put("config " + resource.name() + " " + entry.name(), entry.value())));
        } catch (java.util.concurrent.ExecutionException error) {
            return error.toString();
        }
        return state.toString();
    }

    static String start() {
        producing = spawn(Adoption::produce);
        spawn(Adoption::consume);
        if (hasShareGroups) spawn(Adoption::work);

        // Each output names its input, and counts the inputs with its key so far.
        var builder = new StreamsBuilder();
        builder.stream("app-in", Consumed.with(Serdes.String(), Serdes.String()))
            .groupByKey()
            .aggregate(() -> " 0", (key, value, last) -> value + " " + (Integer.parseInt(last.split(" ")[1]) + 1))
            .toStream()
            .to("app-out", Produced.with(Serdes.String(), Serdes.String()));
        var streams = new KafkaStreams(builder.build(), application("application.id", "app-streams", "state.dir", "streams",
            "processing.guarantee", "exactly_once_v2", "statestore.cache.max.bytes", 0, "commit.interval.ms", 500,
            "default.value.serde", Serdes.StringSerde.class, "default.key.serde", Serdes.StringSerde.class,
            "dsl.store.suppliers.class", "org.apache.kafka.streams.state.BuiltInDslStoreSuppliers$InMemoryDslStoreSuppliers"));
        streams.setUncaughtExceptionHandler(error -> {
            // Streams gives up a thread when the outcome of a commit is unknown for a minute, as after any outage that long.
            error.printStackTrace();
            return org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse.REPLACE_THREAD;
        });
        streams.start();
        return "ok";
    }

    static Void produce() throws InterruptedException {
        try (var producer = new KafkaProducer<>(application("delivery.timeout.ms", 900_000, "max.block.ms", 900_000, "linger.ms", 100),
            new StringSerializer(), new StringSerializer())) {
            for (int number = 0; isProducing; number++) {
                producer.send(new ProducerRecord<>("app-in", "java-" + number % 10, "java-" + number), (metadata, error) -> {
                    if (error != null) fail(error);
                    acknowledged.incrementAndGet();
                });
                Thread.sleep(20);
            }
        }
        return null;
    }

    static Void consume() {
        var consumer = new KafkaConsumer<>(application("group.id", "app-java", "group.protocol", hasConsumerProtocol ? "consumer" : "classic",
            "isolation.level", "read_committed", "auto.offset.reset", "earliest"), new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("app-out"));
        while (true) consumer.poll(POLL).forEach(record -> consumed.add(record.value()));
    }

    static Void work() {
        var worker = new KafkaShareConsumer<>(application("group.id", "app-queue"), new StringDeserializer(), new StringDeserializer());
        worker.subscribe(List.of("app-in"));
        while (true) worker.poll(POLL).forEach(record -> deliveries.merge(record.value(), 1, Integer::sum));
    }

    /** Returns the numbers of records that were acknowledged, consumed from the output, and delivered by the share group. */
    static String progress() {
        return acknowledged + " " + consumed.size() + " " + (hasShareGroups ? deliveries.size() : consumed.size());
    }

    /** A share group that had lost its state would begin again. */
    static int deliveriesOfFirst() {
        return hasShareGroups ? deliveries.get("java-0") : 1;
    }

    static String stopProducing() throws InterruptedException {
        isProducing = false;
        producing.join();
        return "ok";
    }

    static int transactions = 0;

    static String begin() throws Exception {
        if (transactional == null) {
            transactional = new KafkaProducer<>(application("transactional.id", "app-open", "transaction.timeout.ms", 900_000,
                "max.block.ms", 300_000), new StringSerializer(), new StringSerializer());
            transactional.initTransactions();
        }
        transactional.beginTransaction();
        transactional.send(new ProducerRecord<>("app-open", 0, null, "transaction-" + ++transactions)).get();
        return "ok";
    }

    static String commit() {
        transactional.commitTransaction();
        return "ok";
    }

    static String abort() {
        transactional.abortTransaction();
        return "ok";
    }
}
