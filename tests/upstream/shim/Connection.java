package shim;

import java.io.Closeable;
import java.io.DataInputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.function.Supplier;
import org.apache.kafka.common.message.SaslAuthenticateRequestData;
import org.apache.kafka.common.message.SaslHandshakeRequestData;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.*;

/** A blocking connection to a node on loopback. */
final class Connection implements Closeable {
    /** The password of every user that the shim defines. */
    static final String PASSWORD = "shim-password";

    private final Socket socket;
    private int correlationId;

    /** Connects, and logs in with SASL/PLAIN unless the user is null. */
    Connection(int port, String user) throws IOException {
        socket = new Socket(InetAddress.getLoopbackAddress(), port);
        socket.setTcpNoDelay(true);
        socket.setSoTimeout(30_000);
        if (user == null) return;

        send(new SaslHandshakeRequest.Builder(new SaslHandshakeRequestData().setMechanism("PLAIN")).build());
        var login = new SaslAuthenticateRequestData().setAuthBytes(("\0" + user + "\0" + PASSWORD).getBytes());
        SaslAuthenticateResponse response = send(new SaslAuthenticateRequest.Builder(login).build());
        if (response.error() != Errors.NONE) throw new IOException("cannot log in as " + user);
    }

    @SuppressWarnings("unchecked")
    <T extends AbstractResponse> T send(AbstractRequest request) throws IOException {
        RequestHeader header = new RequestHeader(request.apiKey(), request.version(), "shim", ++correlationId);
        ByteBuffer body = request.serializeWithHeader(header);
        socket.getOutputStream().write(ByteBuffer.allocate(4 + body.remaining()).putInt(body.remaining()).put(body).array());

        DataInputStream input = new DataInputStream(socket.getInputStream());
        byte[] response = new byte[input.readInt()];
        input.readFully(response);
        return (T) AbstractResponse.parseResponse(ByteBuffer.wrap(response), header);
    }

    @Override
    public void close() throws IOException {
        socket.close();
    }

    /** Accepts plaintext clients on one port, and relays each to the other port after logging in as the given user. */
    static Closeable relay(int from, int to, Supplier<String> user) throws IOException {
        ServerSocket server = new ServerSocket(from, 50, InetAddress.getLoopbackAddress());
        Threads.start(() -> {
            while (true) {
                Socket client = server.accept();
                Threads.start(() -> relayClient(client, to, user.get()));
            }
        });
        return server;
    }

    private static void relayClient(Socket client, int port, String user) throws IOException {
        try (client; Connection node = new Connection(port, user)) {
            client.setTcpNoDelay(true);
            node.socket.setSoTimeout(0);
            Threads.start(() -> {
                try (client) {
                    node.socket.getInputStream().transferTo(client.getOutputStream());
                }
            });
            client.getInputStream().transferTo(node.socket.getOutputStream());
        }
    }
}
