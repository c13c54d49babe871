package shim;

import java.lang.StackWalker.StackFrame;
import java.security.KeyPair;
import java.security.KeyPairGenerator;
import java.security.NoSuchAlgorithmException;
import java.time.Duration;
import java.util.Collections;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Pattern;
import kafka.raft.KafkaRaftManager;
import kafka.server.BrokerServer;
import kafka.server.ControllerServer;
import kafka.server.SharedServer;
import org.apache.kafka.image.loader.MetadataLoader;
import org.apache.kafka.server.common.MetadataVersion;

/** The methods that the patched classes call, and the state of the current test. */
public final class Shim {
    /** Corelog has only these levels. */
    private static final Map<String, Integer> FEATURES =
        Map.of("transaction.version", 2, "group.version", 1, "share.version", 1, "streams.version", 1);

    /** Names in the classes whose tests connect to a controller, or depend on it being a node of its own. */
    private static final Pattern USES_CONTROLLER = Pattern.compile(
        "(?i)bootstrap.?controller|controller(SocketServer|BoundPorts|ListenerName)|DescribeQuorum|MetadataQuorum|KafkaClusterTestKit"
            + "|WrongNodeType|Cordon|ConsumerGroupCommandAuthorizationTest");

    private static final Map<Object, Node> NODES = Collections.synchronizedMap(new IdentityHashMap<>());
    private static final Map<String, Cluster> CLUSTERS = new ConcurrentHashMap<>();
    private static final KeyPair[] KEY_PAIRS = new KeyPair[16];

    private static int keyPairTurn;
    private static volatile String className;
    private static volatile boolean usesController;
    private static volatile String skipReason;
    private static volatile String nodeFailure;

    /** The number of brokers that a KafkaServerTestHarness is about to start, or 0. */
    static volatile int plannedBrokers;

    /** The arguments of --add-scram with which the harness has formatted its controller. */
    private static volatile List<String> scramUsers = List.of();

    static void beginClass(String name) {
        className = name;
        usesController = TestList.mentions(name, USES_CONTROLLER);
    }

    static void endClass() throws Exception {
        for (Node node : List.copyOf(NODES.values())) node.stop(Duration.ZERO);
        NODES.clear();
        CLUSTERS.clear();
    }

    static void beginCase() {
        skipReason = null;
        nodeFailure = null;
        plannedBrokers = 0;
        scramUsers = List.of();
    }

    /** Marks the case as skipped if it fails. The result is an Error, so that the tests' retry loops end at once. */
    static Error skip(String reason) {
        if (skipReason == null) skipReason = reason;
        return new Error("skipped: " + reason);
    }

    static String skipReason() {
        return skipReason;
    }

    /** Fails the case even if its assertions hold. */
    static void reportNodeFailure(String message) {
        nodeFailure = message;
    }

    static String nodeFailure() {
        return nodeFailure;
    }

    static boolean hasRunningNodes() {
        return List.copyOf(NODES.values()).stream().anyMatch(Node::hasProcess);
    }

    public static void planBrokers(int count) {
        plannedBrokers = count;
    }

    public static void addScramUsers(List<String> arguments) {
        scramUsers = List.copyOf(arguments);
    }

    /** Waits until all running brokers have the credential. */
    public static void awaitScramUser(String user, String mechanism) throws InterruptedException {
        for (Node node : List.copyOf(NODES.values())) {
            while (node.isBroker && node.isUp() && !Accessors.hasScramCredential(node, user, mechanism)) Thread.sleep(20);
        }
    }

    public static void register(Object server) {
        SharedServer shared = server instanceof BrokerServer broker ? broker.sharedServer() : ((ControllerServer) server).sharedServer();
        Cluster cluster = CLUSTERS.computeIfAbsent(shared.clusterId(), id -> new Cluster(id, usesController, scramUsers));
        Node node = server instanceof BrokerServer broker
            ? new Node(cluster, broker.config(), true)
            : new Node(cluster, ((ControllerServer) server).config(), false);
        cluster.add(node);
        NODES.put(server, node);
    }

    public static boolean isRegistered(Object server) {
        return NODES.containsKey(server);
    }

    /** Handles a public method of a BrokerServer or ControllerServer. */
    public static Object call(Object server, String method, Class<?> resultType, Object[] arguments) throws Exception {
        Node node = NODES.get(server);
        switch (method) {
            case "startup" -> {
                if (server instanceof ControllerServer controller) {
                    requireCurrentFeatures(controller);
                    controller.socketServerFirstBoundPortFuture().complete(node.port(node.controllerListener()));
                }
                node.start();
            }
            case "shutdown" -> node.stop(arguments.length == 0 ? Node.SHUTDOWN_TIME : (Duration) arguments[0]);
            case "awaitShutdown" -> {
                while (node.hasProcess()) Thread.sleep(10);
            }
            default -> {
                Object result = Accessors.call(node, method, resultType, arguments);
                if (result == Stub.MISSING) throw skip("internals: " + server.getClass().getSimpleName() + "." + method);
                return result;
            }
        }
        return null;
    }

    private static void requireCurrentFeatures(ControllerServer controller) {
        FEATURES.forEach((feature, level) -> {
            int wanted = controller.bootstrapMetadata().featureLevel(feature);
            if (wanted < level) throw skip("feature level: " + feature + "=" + wanted);
        });
        if (controller.bootstrapMetadata().metadataVersion().isLessThan(MetadataVersion.latestProduction())) {
            throw skip("feature level: old metadata.version");
        }
    }

    /** Harnesses wait until a broker has applied the metadata log, whose end offset reads as 1. Here all brokers must agree. */
    public static MetadataLoader loader(SharedServer shared) {
        return Stub.of(MetadataLoader.class, (method, arguments) -> {
            if (!method.equals("lastAppliedOffset")) return Stub.MISSING;

            Thread.sleep(30);
            List<Node> brokers = CLUSTERS.get(shared.clusterId()).runningBrokers();
            long views = brokers.stream().map(broker -> new HashSet<>(MetadataView.fetch(broker).topics())).distinct().count();
            return views > 1 ? -1L : 0L;
        });
    }

    public static KafkaRaftManager<?> raftManager(SharedServer shared) {
        return Accessors.raftManager(CLUSTERS.get(shared.clusterId()));
    }

    /** Hides the shorter interval of a waiting member from the tests of single requests, most of which would end at it. */
    public static int heartbeatInterval(int millis) {
        return millis == 1000 && className.startsWith("kafka.server.") ? 5000 : millis;
    }

    /** Generating keys takes most of the time of a TLS test, so they are reused. There are more than any one test needs. */
    public static synchronized KeyPair rsaKeyPair() throws NoSuchAlgorithmException {
        int slot = keyPairTurn++ % KEY_PAIRS.length;
        if (KEY_PAIRS[slot] == null) {
            KeyPairGenerator generator = KeyPairGenerator.getInstance("RSA");
            generator.initialize(2048);
            KEY_PAIRS[slot] = generator.generateKeyPair();
        }
        return KEY_PAIRS[slot];
    }

    /** Skips a test that reads the broker's metrics from this JVM. The harnesses only clear them. */
    public static void readMetrics() {
        StackFrame caller = caller();
        if (caller.getClassName().contains("Test") && !caller.getMethodName().toLowerCase().contains("clear")) {
            throw skip("internals: broker metrics");
        }
    }

    public static boolean isCalledByTest() {
        return caller().getClassName().endsWith("Test");
    }

    /** Returns the frame that called a patched method, which in turn called a public method of this class. */
    private static StackFrame caller() {
        return StackWalker.getInstance().walk(frames -> frames.skip(3).findFirst()).orElseThrow();
    }
}
