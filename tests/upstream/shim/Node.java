package shim;

import java.io.Closeable;
import java.io.File;
import java.io.IOException;
import java.io.OutputStream;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.Endpoint;
import org.apache.kafka.common.requests.AbstractRequest;
import org.apache.kafka.common.requests.AbstractResponse;
import scala.jdk.javaapi.CollectionConverters;

/** A BrokerServer or ControllerServer, and the Corelog process that runs in its place. */
final class Node {
    /** The configuration files and logs of the processes. */
    static final Path FILES = Path.of(System.getProperty("java.io.tmpdir"), "nodes");
    static final Duration SHUTDOWN_TIME = Duration.ofSeconds(40);
    private static final Duration STARTUP_TIME = Duration.ofSeconds(90);

    /** Exceeds the clients' default reconnect.backoff.max.ms with its jitter. */
    private static final Duration RECONNECT_TIME = Duration.ofMillis(1300);

    /** Added to the id of a combined node's controller when that has a process of its own. */
    private static final int CONTROLLER_ID_OFFSET = 3000;

    static {
        FILES.toFile().mkdirs();
    }

    /** Corelog exited before it was ready. */
    static final class RefusedException extends RuntimeException {
        RefusedException(String message) {
            super(message);
        }
    }

    final Cluster cluster;
    final KafkaConfig config;
    final boolean isBroker;
    final MetadataView metadata = new MetadataView(this);

    /** Ports by listener name. */
    final Map<String, Integer> ports = new ConcurrentHashMap<>();

    private volatile Process process;
    private volatile boolean up;
    private volatile boolean wasUp;
    private volatile String shimListener;
    private final List<Closeable> sockets = new ArrayList<>();
    private Connection connection;

    Node(Cluster cluster, KafkaConfig config, boolean isBroker) {
        this.cluster = cluster;
        this.config = config;
        this.isBroker = isBroker;
    }

    int id() {
        return config.nodeId();
    }

    boolean isUp() {
        return up;
    }

    boolean wasUp() {
        return wasUp;
    }

    boolean hasProcess() {
        return process != null;
    }

    boolean hasAuthorizer() {
        return !Objects.toString(config.originals().get("authorizer.class.name"), "").isEmpty();
    }

    String controllerListener() {
        return config.controllerListenerNames().get(0);
    }

    List<Endpoint> listeners() {
        return CollectionConverters.asJava(config.listeners());
    }

    int port(String listener) {
        return ports.computeIfAbsent(listener, name -> Ports.next());
    }

    private boolean isCombined() {
        return config.processRoles().size() == 2;
    }

    /** Whether the broker's process has both roles. Tests stop the broker of a combined node, which must not stop a sole controller. */
    boolean sharesProcess() {
        return cluster.isStandalone() || isCombined() && cluster.controllers().size() > 1;
    }

    /** Returns the node id of the process. */
    int processId() {
        return !isBroker && isCombined() && !sharesProcess() ? id() + CONTROLLER_ID_OFFSET : id();
    }

    /** Returns a broker that can describe the cluster in place of this node. */
    Node broker() {
        if (isBroker) return this;
        return cluster.runningBrokers().stream().findFirst().orElseThrow(() -> Shim.skip("internals: a controller without brokers"));
    }

    void start() throws Exception {
        if (up) return;
        if (!isBroker && cluster.nodes.size() == 1 && isCalledByQuorumHarness()) {
            cluster.deferredController = this;
            return;
        }

        Node deferred = cluster.deferredController;
        if (isBroker && deferred != null && !deferred.wasUp) deferred.start();
        if (isBroker || !sharesProcess()) launch();

        // Corelog is ready as soon as it listens. A client that was just refused would fail the test's next request without sending it.
        if (isBroker && wasUp && cluster.isStandalone()) Thread.sleep(RECONNECT_TIME.toMillis());
        up = true;
        wasUp = true;
    }

    private static boolean isCalledByQuorumHarness() {
        return StackWalker.getInstance().walk(frames -> frames.anyMatch(frame -> frame.getClassName().endsWith("QuorumTestHarness")));
    }

    private void launch() throws Exception {
        NodeConfig settings = new NodeConfig(this);
        shimListener = settings.shimListener;
        Path file = Files.createTempFile(FILES, "node-" + processId() + "-", ".properties");
        try (OutputStream output = Files.newOutputStream(file)) {
            settings.properties.store(output, null);
        }

        File log = new File(file + ".log");
        ProcessBuilder builder = new ProcessBuilder(System.getProperty("shim.corelog"), "start", "--config", file.toString(),
            "--cores", System.getProperty("shim.shards"), "--memory", "512M", "--metrics", "off");
        builder.environment().put("KRB5_CONFIG", System.getProperty("java.security.krb5.conf", "/dev/null"));
        builder.environment().put("KRB5RCACHEDIR", System.getProperty("java.io.tmpdir"));
        process = builder.redirectErrorStream(true).redirectOutput(log).start();
        awaitReady(process, log.toPath());

        synchronized (this) {
            for (NodeConfig.Relay relay : settings.relays) sockets.add(Connection.relay(relay.from(), relay.to(), relay.user()));
        }
    }

    private void awaitReady(Process started, Path log) throws Exception {
        long deadline = System.nanoTime() + STARTUP_TIME.toNanos();
        while (true) {
            // The log is complete only if the process had exited before it was read.
            boolean isAlive = started.isAlive();
            String text = new String(Files.readAllBytes(log));
            if (text.startsWith("ready") || text.contains("\nready")) return;

            if (!isAlive) {
                Matcher error = Pattern.compile("(?m)^corelog: (?:.*, line \\d+: )?(.*)").matcher(text);
                String reason = error.find() ? error.group(1) : "exit status " + started.exitValue();
                if (!isBroker) cluster.refusal = reason;
                throw new RefusedException(reason);
            }
            if (cluster.refusal != null) throw new RefusedException(cluster.refusal);
            if (System.nanoTime() > deadline) throw new IllegalStateException("node " + processId() + " is not ready");
            Thread.sleep(40);
        }
    }

    /** Sends SIGTERM, and SIGKILL after the timeout. */
    void stop(Duration timeout) throws Exception {
        Process running = process;
        if (running != null && up && !running.isAlive()) {
            Shim.reportNodeFailure("node " + processId() + " exited with " + running.exitValue());
        }
        up = false;

        if (running != null) {
            if (!timeout.isZero()) running.destroy();
            long millis = Math.min(timeout.toMillis(), SHUTDOWN_TIME.toMillis());
            if (!running.waitFor(millis, TimeUnit.MILLISECONDS)) running.destroyForcibly().waitFor();
        }
        process = null;

        synchronized (this) {
            for (Closeable socket : sockets) socket.close();
            sockets.clear();
            connection = null;
        }
    }

    /** Sends a request of the shim's own. It reconnects once, because the node may have closed an idle connection. */
    synchronized <T extends AbstractResponse> T send(AbstractRequest request) {
        for (boolean isRetry = false; ; isRetry = true) {
            try {
                if (connection == null) {
                    String user = shimListener.equals(NodeConfig.SHIM_LISTENER) ? NodeConfig.SHIM_USER : null;
                    connection = new Connection(port(shimListener), user);
                    sockets.add(connection);
                }
                return connection.send(request);
            } catch (IOException error) {
                connection = null;
                if (isRetry) throw new UncheckedIOException(error);
            }
        }
    }
}
