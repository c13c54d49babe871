package shim;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;

/** Free ports below the ephemeral range, so that no client takes the port of a stopped node. */
final class Ports {
    private static final int FIRST = 24_000;
    private static final int END = 32_000;
    private static final int BLOCK = 100;

    /** Listening on the first port of a block reserves the block for this JVM. */
    private static ServerSocket reservation;
    private static int turn;

    static synchronized int next() {
        for (int first = FIRST; reservation == null && first < END; first += BLOCK) {
            reservation = tryListen(first);
        }

        for (int attempt = 0; reservation != null && attempt < BLOCK; attempt++) {
            int port = reservation.getLocalPort() + 1 + turn++ % (BLOCK - 1);
            try (ServerSocket probe = tryListen(port)) {
                if (probe != null) return port;
            } catch (IOException notClosed) {
                // Try the next one.
            }
        }
        throw new IllegalStateException("no free port");
    }

    private static ServerSocket tryListen(int port) {
        try {
            return new ServerSocket(port, 1, InetAddress.getLoopbackAddress());
        } catch (IOException taken) {
            return null;
        }
    }
}
