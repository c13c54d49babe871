import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.connect.cli.ConnectDistributed;

/** Starts a distributed Connect worker, and configures an exactly-once file source through its REST API. */
public class FileSource {
    public static void main(String[] arguments) throws Exception {
        String name = arguments[1], listener = "http://127.0.0.1:" + System.getProperty("pipeline.port");
        String converter = "org.apache.kafka.connect.storage.StringConverter";
        var config = new HashMap<>(Map.of(
            "bootstrap.servers", arguments[0], "group.id", name, "listeners", listener,
            "exactly.once.source.support", "enabled", "key.converter", converter, "value.converter", converter,
            "plugin.discovery", "service_load", "scheduled.rebalance.max.delay.ms", "0",
            "offset.storage.partitions", "3", "status.storage.partitions", "1"));
        for (String store : new String[] {"config", "offset", "status"}) config.put(store + ".storage.topic", name + "-" + store);
        new ConnectDistributed().startConnect(config);

        String connector = """
            {"connector.class": "org.apache.kafka.connect.file.FileStreamSourceConnector", "file": "%s/input",
             "topic": "%s-out", "exactly.once.support": "required"}""".formatted(arguments[3], name);
        var client = HttpClient.newHttpClient();
        var configure = HttpRequest.newBuilder(URI.create(listener + "/connectors/file/config"))
            .header("Content-Type", "application/json").PUT(HttpRequest.BodyPublishers.ofString(connector)).build();
        while (client.send(configure, HttpResponse.BodyHandlers.discarding()).statusCode() >= 300) Thread.sleep(500);

        // Connect does not restart a failed task. Exit instead, so that the failure is reported and counted.
        var status = HttpRequest.newBuilder(URI.create(listener + "/connectors/file/status")).build();
        for (boolean hasRun = false; ; Thread.sleep(1000)) {
            String body = client.send(status, HttpResponse.BodyHandlers.ofString()).body();
            if (!body.contains("\"FAILED\"")) {
                hasRun = true;
            } else if (hasRun) {
                System.err.println(body);
                Runtime.getRuntime().halt(1);
            }
        }
    }
}
