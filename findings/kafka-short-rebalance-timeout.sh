#!/usr/bin/env bash
# Apache Kafka 4.4.0: classic consumers that poll in time still evict each other if max.poll.interval.ms is far below the heartbeat interval.
#
# That setting is also the rebalance timeout, and a member learns of a rebalance only from its next heartbeat. Neither client nor broker rejects
# the combination. Kafka's own MultiConsumerSessionTimeoutTest cases use it, and so depend on their members staying in phase.
#
# Seen, in 20 s with two consumers that start 1.5 s apart and send a heartbeat every 3 s:
#   max.poll.interval.ms=500     partitions are lost at least 5 times
#   max.poll.interval.ms=5000    never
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
group.initial.rebalance.delay.ms=0
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
EOF
kafka=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp 'jars/*')
"${kafka[@]}" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c server.properties >/dev/null 2>&1
"${kafka[@]}" kafka.Kafka server.properties >/dev/null 2>&1 &
pid=$!
cat >Evict.java <<'EOF'
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

public class Evict implements ConsumerRebalanceListener {
    final CountDownLatch assigned = new CountDownLatch(1);
    final AtomicInteger losses = new AtomicInteger();

    public void onPartitionsAssigned(Collection<TopicPartition> partitions) { if (!partitions.isEmpty()) assigned.countDown(); }
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}
    public void onPartitionsLost(Collection<TopicPartition> partitions) { losses.incrementAndGet(); }

    void consume(String port, int interval) {
        Map<String, Object> config = Map.of("bootstrap.servers", "127.0.0.1:" + port, "group.id", "group" + interval,
            "group.protocol", "classic", "max.poll.interval.ms", interval);
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("empty"), this);
        while (true) consumer.poll(Duration.ofMillis(50));
    }

    static int countLosses(String port, int interval) throws Exception {
        var group = new Evict();
        new Thread(() -> group.consume(port, interval)).start();
        group.assigned.await();
        Thread.sleep(1500);
        new Thread(() -> group.consume(port, interval)).start();
        Thread.sleep(20_000);
        return group.losses.get();
    }

    public static void main(String[] arguments) throws Exception {
        int above = countLosses(arguments[0], 5000);
        int below = countLosses(arguments[0], 500);
        System.out.println("losses with 500 ms: " + below + ", with 5000 ms: " + above);
        System.exit(below >= 5 && above == 0 ? 0 : 1);
    }
}
EOF
timeout 300 "${kafka[@]}" Evict.java "$port"
