#!/usr/bin/env bash
# Apache Kafka 4.4.0: whether a classic consumer closes promptly without a broker depends on how far its first poll got.
#
# One that has a position tries to commit it for the whole close timeout, even if it has read no record. Kafka's own
# testClassicConsumerCloseOnBrokerShutdown expects a prompt close after a poll of 100 ms, and so needs a broker that is slower.
#
# Seen, with a close timeout of 8 s after the broker has stopped:
#   without a position    under 5 s
#   with a position       the whole timeout
#
# Needs Java 17, Maven and Python 3.
set -euo pipefail
dir=$(mktemp -d)
pid=
trap '[ -z "$pid" ] || { kill -KILL $pid; wait $pid; } 2>/dev/null || true; rm -rf "$dir"' EXIT
cd "$dir"
cat >pom.xml <<'EOF'
<project><modelVersion>4.0.0</modelVersion><groupId>finding</groupId><artifactId>finding</artifactId><version>1</version>
<dependencies><dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version>
</dependency></dependencies></project>
EOF
mvn -B -q -ntp org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies -DoutputDirectory=jars
read -r port controller < <(python3 -c '
import socket
print(*(it.getsockname()[1] for it in [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]))')
cat >server.properties <<EOF
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$controller
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$controller
controller.listener.names=CONTROLLER
log.dirs=data
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
EOF
kafka=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp 'jars/*')
"${kafka[@]}" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c server.properties >/dev/null 2>&1
"${kafka[@]}" kafka.Kafka server.properties >/dev/null 2>&1 &
pid=$!
cat >Close.java <<'EOF'
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.serialization.StringDeserializer;

public class Close {
    static Consumer<String, String> subscribe(String port, String group) {
        Map<String, Object> config = Map.of("bootstrap.servers", "127.0.0.1:" + port, "group.id", group, "group.protocol", "classic");
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("empty"));
        consumer.poll(Duration.ofMillis(100));
        return consumer;
    }

    static long closeMillis(Consumer<?, ?> consumer) {
        consumer.poll(Duration.ofMillis(100));
        long start = System.nanoTime();
        consumer.close(CloseOptions.timeout(Duration.ofSeconds(8)));
        return (System.nanoTime() - start) / 1_000_000;
    }

    public static void main(String[] arguments) throws Exception {
        var positioned = subscribe(arguments[0], "positioned");
        while (positioned.assignment().isEmpty()) positioned.poll(Duration.ofMillis(100));
        positioned.assignment().forEach(positioned::position);
        var joining = subscribe(arguments[0], "joining");

        var broker = ProcessHandle.of(Long.parseLong(arguments[1])).orElseThrow();
        broker.destroy();
        broker.onExit().get();

        long without = closeMillis(joining);
        long with = closeMillis(positioned);
        System.out.println("without a position: " + without + " ms, with one: " + with + " ms");
        System.exit(without < 5000 && with > 7900 ? 0 : 1);
    }
}
EOF
timeout 300 "${kafka[@]}" Close.java "$port" "$pid"
