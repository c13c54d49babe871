package shim;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;

/** The servers of a test that share a cluster id, and how they map to processes. */
final class Cluster {
    final String id;
    final List<String> scramUsers;
    final List<Node> nodes = new CopyOnWriteArrayList<>();
    private final boolean needsController;

    /** The controller of a QuorumTestHarness. It starts with the first broker, because its configuration depends on the brokers. */
    volatile Node deferredController;

    /** The reason why one of the nodes did not start. The others would wait for it. */
    volatile String refusal;

    private Boolean standalone;
    private Boolean needsSecret;

    Cluster(String id, boolean needsController, List<String> scramUsers) {
        this.id = id;
        this.needsController = needsController;
        this.scramUsers = scramUsers;
    }

    /** Adds a server. If it replaces a stopped one, it gets the same ports. */
    void add(Node node) {
        for (Node old : nodes) {
            if (old.id() == node.id() && old.isBroker == node.isBroker && !old.isUp()) {
                node.ports.putAll(old.ports);
                nodes.remove(old);
            }
        }
        nodes.add(node);
    }

    List<Node> controllers() {
        return nodes.stream().filter(node -> !node.isBroker).toList();
    }

    List<Node> runningBrokers() {
        return nodes.stream().filter(node -> node.isBroker && node.isUp()).toList();
    }

    /** Whether one standalone process is the only broker and the only controller. The first call decides. */
    synchronized boolean isStandalone() {
        if (standalone == null) {
            boolean hasOneBroker = deferredController == null || Shim.plannedBrokers == 1;
            standalone = !needsController && hasOneBroker && nodes.size() == 2 && controllers().size() == 1;
        }
        return standalone;
    }

    /** Whether the nodes need Corelog's peer secret, because they cannot log in as the test configures. The first call decides. */
    synchronized boolean needsSecret() {
        if (needsSecret == null) {
            needsSecret = !isStandalone() && nodes.stream().anyMatch(node -> !NodeConfig.canLogIn(node));
        }
        return needsSecret;
    }
}
