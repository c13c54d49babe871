package shim;

import java.io.File;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.net.InetAddress;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.TreeMap;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.Endpoint;
import org.apache.kafka.common.config.types.Password;
import org.apache.kafka.common.security.auth.*;
import org.apache.kafka.common.utils.Utils;
import scala.jdk.javaapi.CollectionConverters;

/** The configuration of a process: the test's own server properties, with fixed ports and the additions that the shim needs. */
final class NodeConfig {
    /** The listener and the super user for the shim's requests, if no plaintext listener allows them. */
    static final String SHIM_LISTENER = "SHIM";
    static final String SHIM_USER = "shim";

    /** Prefixes a listener's name for the port to which its relay connects. */
    private static final String RELAYED = "relayed ";

    /** The arguments of {@link Connection#relay}. */
    record Relay(int from, int to, Supplier<String> user) {}

    final Properties properties = new Properties();
    final List<Relay> relays = new ArrayList<>();
    String shimListener;

    private final Node node;
    private final KafkaConfig config;
    private final Map<String, String> protocols = new TreeMap<>();
    private final List<String> listeners = new ArrayList<>();
    private final List<String> advertised = new ArrayList<>();

    NodeConfig(Node node) throws Exception {
        this.node = node;
        config = node.config;
        config.originals().forEach((key, value) -> {
            if (value != null) properties.put(key, text(value));
        });
        properties.keySet().removeAll(List.of("metadata.log.dir", "log.dir", "broker.id", "advertised.listeners",
            "controller.quorum.bootstrap.servers", "principal.builder.class"));
        config.effectiveListenerSecurityProtocolMap().forEach((name, protocol) -> protocols.put(name.value(), protocol.name));

        if (node.isBroker) addClientListeners();
        addQuorum();
        properties.put("listeners", String.join(",", listeners));
        if (!advertised.isEmpty()) properties.put("advertised.listeners", String.join(",", advertised));
        properties.put("listener.security.protocol.map",
            text(protocols.entrySet().stream().map(entry -> entry.getKey() + ":" + entry.getValue()).toList()));

        // An earlier test may have left the property behind, and deleted its file.
        String jaasFile = System.getProperty("java.security.auth.login.config", "");
        if (new File(jaasFile).isFile()) properties.put("corelog.sasl.jaas.file", jaasFile);
        addStorage();
    }

    /** Whether other nodes can log in to this one as its configuration requires. */
    static boolean canLogIn(Node node) {
        if (!node.isBroker) return !hasPrincipalBuilder(node.config);

        boolean usesSasl = node.config.interBrokerSecurityProtocol().name.startsWith("SASL");
        return !usesSasl || !node.config.saslMechanismInterBrokerProtocol().matches("GSSAPI|OAUTHBEARER");
    }

    private static boolean hasPrincipalBuilder(KafkaConfig config) {
        return !config.getClass("principal.builder.class").getSimpleName().equals("DefaultKafkaPrincipalBuilder");
    }

    private static String text(Object value) {
        if (value instanceof Collection<?> list) return list.stream().map(NodeConfig::text).collect(Collectors.joining(","));
        if (value instanceof Password password) return password.value();
        if (value instanceof Class<?> type) return type.getName();
        return String.valueOf(value);
    }

    private void addQuorum() throws Exception {
        Cluster cluster = node.cluster;
        boolean isVoter = !node.isBroker || node.sharesProcess();
        properties.put("node.id", text(node.processId()));
        properties.put("process.roles", !node.isBroker ? "controller" : isVoter ? "broker,controller" : "broker");
        properties.put("corelog.cluster.id", cluster.id);
        if (!cluster.scramUsers.isEmpty()) properties.put("corelog.sasl.initial.users", text(cluster.scramUsers));
        if (cluster.needsSecret()) properties.put("corelog.peer.secret", "shim-peer-secret-0123456789");

        List<String> voters = new ArrayList<>();
        for (Node controller : cluster.controllers()) {
            int id = cluster.isStandalone() ? node.id() : controller.processId();
            String name = controller.controllerListener();
            boolean isRelayed = hasPrincipalBuilder(controller.config) && !controller.sharesProcess();
            String address = "localhost:" + controller.port(isRelayed ? RELAYED + name : name);
            voters.add(id + "@" + address);

            if (!isVoter || id != node.processId()) continue;
            if (isRelayed) {
                addRelayedListener(name);
                advertised.add(name + "://localhost:" + node.port(name));
            } else {
                listeners.add(name + "://" + address);
            }
        }
        properties.put("controller.quorum.voters", text(voters));
    }

    private void addClientListeners() throws Exception {
        for (Endpoint listener : node.listeners()) {
            String name = listener.listener();
            if (config.controllerListenerNames().contains(name)) continue;
            if (listener.port() != 0) node.ports.put(name, listener.port());

            if (hasPrincipalBuilder(config)) {
                addRelayedListener(name);
            } else {
                listeners.add(name + "://localhost:" + node.port(name));
                if (listener.securityProtocol() == SecurityProtocol.PLAINTEXT && !node.hasAuthorizer()) shimListener = name;
            }
            advertise(listener);
        }
        if (shimListener != null) return;

        shimListener = SHIM_LISTENER;
        String address = SHIM_LISTENER + "://localhost:" + node.port(SHIM_LISTENER);
        listeners.add(address);
        advertised.add(address);
        requirePlainLogin(SHIM_LISTENER, Set.of(SHIM_USER));
        if (node.hasAuthorizer()) properties.merge("super.users", "User:" + SHIM_USER, (users, shim) -> users + ";" + shim);

        // Replicas cannot connect through a relay.
        if (hasPrincipalBuilder(config)) {
            properties.remove("security.inter.broker.protocol");
            properties.put("inter.broker.listener.name", SHIM_LISTENER);
            properties.put("sasl.mechanism.inter.broker.protocol", "PLAIN");
        }
    }

    private void advertise(Endpoint listener) {
        Endpoint address = listener;
        for (Endpoint configured : CollectionConverters.asJava(config.effectiveAdvertisedBrokerListeners())) {
            if (configured.listener().equals(listener.listener())) address = configured;
        }
        String host = address.host() == null ? "localhost" : address.host();
        int port = address.port() == 0 ? node.port(listener.listener()) : address.port();
        advertised.add(listener.listener() + "://" + host + ":" + port);
    }

    /** Replaces the test's principal builder by a relay, which logs each client in as the principal that the builder returns. */
    private void addRelayedListener(String name) throws Exception {
        if (!protocols.get(name).equals("PLAINTEXT")) throw Shim.skip("plugin: principal.builder.class");

        Class<?> builderClass = config.getClass("principal.builder.class");
        var builder = (KafkaPrincipalBuilder) Utils.newInstance(builderClass);
        var context = new PlaintextAuthenticationContext(InetAddress.getLoopbackAddress(), name);
        KafkaPrincipal first = builder.build(context);
        if (!first.getPrincipalType().equals(KafkaPrincipal.USER_TYPE)) throw Shim.skip("plugin: a principal type other than User");

        // Some tests switch between principals, which are constants of the class around the builder.
        Set<String> users = new HashSet<>(List.of(first.getName(), "ANONYMOUS"));
        Class<?> test = builderClass.getEnclosingClass();
        for (Method method : test == null ? new Method[0] : test.getMethods()) {
            boolean isConstant = method.getParameterCount() == 0 && Modifier.isStatic(method.getModifiers());
            if (isConstant && method.getReturnType() == KafkaPrincipal.class && method.invoke(null) instanceof KafkaPrincipal other) {
                users.add(other.getName());
            }
        }

        int port = node.port(RELAYED + name);
        listeners.add(name + "://localhost:" + port);
        requirePlainLogin(name, users);
        relays.add(new Relay(node.port(name), port, () -> builder.build(context).getName()));
    }

    private void requirePlainLogin(String listener, Set<String> users) {
        StringBuilder module = new StringBuilder("org.apache.kafka.common.security.plain.PlainLoginModule required");
        module.append(" username=\"" + SHIM_USER + "\" password=\"" + Connection.PASSWORD + "\"");
        users.forEach(user -> module.append(" user_" + user + "=\"" + Connection.PASSWORD + "\""));

        String prefix = "listener.name." + listener.toLowerCase(Locale.ROOT) + ".";
        protocols.put(listener, "SASL_PLAINTEXT");
        properties.put(prefix + "sasl.enabled.mechanisms", "PLAIN");
        properties.put(prefix + "plain.sasl.jaas.config", module + ";");
    }

    private void addStorage() throws Exception {
        // The harness has formatted the directories for Kafka, and Corelog refuses those.
        List<String> directories = node.isBroker ? config.logDirs() : List.of(config.metadataLogDir() + "/controller");
        for (String directory : directories) {
            for (String name : List.of("meta.properties", "bootstrap.checkpoint", "__cluster_metadata-0")) {
                Utils.delete(new File(directory, name));
            }
        }
        properties.put("log.dirs", text(directories));

        // A directory that the brokers share takes the place of the test's storage plugin.
        if ("true".equals(properties.get("remote.log.storage.system.enable"))) {
            File store = new File(System.getProperty("java.io.tmpdir"), "remote-" + node.cluster.id);
            store.mkdirs();
            properties.put("corelog.remote.storage.url", "file://" + store.getAbsolutePath());
        }

        // Small journals shorten the start, and some tests need tiny segments.
        properties.put("corelog.journal.file.bytes", "2097152");
        properties.put("corelog.journal.files.max", "3");
        properties.put("corelog.metadata.journal.file.bytes", "262144");
        properties.put("corelog.segment.bytes.min", "14");
    }
}
