#!/usr/bin/env bash
# Apache Kafka 4.3.1: with group.protocol=streams, a standby task does not spare the restoration of an in-memory store.
#
# The coordinator revokes the standby in one assignment and grants the active task in the next, so the client closes the store in between.
# Kafka 4.4.0 changes the role in one assignment.
#
# Seen with Kafka Streams 4.3.1 and two tasks of 1,000 records each, after one of two caught-up instances stops:
#   broker 4.3.1    restored 1000
#   broker 4.4.0    restored 0
#
# Needs Java 17, Maven and Python 3.
set -euo pipefail
dir=$(mktemp -d)
pid=
stop() { [ -z "$pid" ] || { kill -KILL "$pid" && wait "$pid"; } 2>/dev/null || true; pid=; }
trap 'stop; rm -rf "$dir"' EXIT
cd "$dir"
java=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1)

# download ARTIFACT VERSION DIRECTORY
download() {
    cat >pom.xml <<EOF
<project><modelVersion>4.0.0</modelVersion><groupId>finding</groupId><artifactId>finding</artifactId><version>1</version>
<dependencies><dependency><groupId>org.apache.kafka</groupId><artifactId>$1</artifactId><version>$2</version>
</dependency></dependencies></project>
EOF
    mvn -B -q -ntp org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies "-DoutputDirectory=$3"
}

cat >Promote.java <<'EOF'
import java.util.*;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.errors.InvalidStateStoreException;
import org.apache.kafka.streams.kstream.*;
import org.apache.kafka.streams.processor.StateRestoreListener;
import org.apache.kafka.streams.state.*;

public class Promote implements StateRestoreListener {
    static final AtomicLong restored = new AtomicLong();

    public void onRestoreStart(TopicPartition partition, String store, long from, long to) {}
    public void onBatchRestored(TopicPartition partition, String store, long offset, long count) { restored.addAndGet(count); }
    public void onRestoreEnd(TopicPartition partition, String store, long total) {}

    static KafkaStreams start(String address) {
        var builder = new StreamsBuilder();
        builder.table("input", Consumed.with(Serdes.String(), Serdes.String()), Materialized.as(Stores.inMemoryKeyValueStore("store")));
        var config = new StreamsConfig(Map.of("bootstrap.servers", address, "application.id", "promote", "group.protocol", "streams",
            "statestore.cache.max.bytes", 0, "state.dir", "state-" + UUID.randomUUID()));
        var streams = new KafkaStreams(builder.build(), config);
        streams.setGlobalStateRestoreListener(new Promote());
        streams.start();
        return streams;
    }

    static void awaitEntries(KafkaStreams streams, boolean countsStandbys, long count) throws Exception {
        var query = StoreQueryParameters.fromNameAndType("store", QueryableStoreTypes.keyValueStore());
        while (true) {
            try {
                if (streams.store(countsStandbys ? query.enableStaleStores() : query).approximateNumEntries() == count) return;
            } catch (InvalidStateStoreException rebalancing) {
                // The store is unavailable until the rebalance ends.
            }
            Thread.sleep(100);
        }
    }

    public static void main(String[] arguments) throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", arguments[0]);
        Admin.create(config).createTopics(List.of(new NewTopic("input", 2, (short) 1))).all().get();
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            for (int key = 0; key < 2000; key++) {
                var sent = producer.send(new ProducerRecord<>("input", key % 2, "key" + key, "value"));
                if (key < 2) sent.get();
            }
        }

        var survivor = start(arguments[0]);
        awaitEntries(survivor, false, 2000);
        var other = start(arguments[0]);
        awaitEntries(other, false, 1000);
        awaitEntries(survivor, false, 1000);
        awaitEntries(survivor, true, 2000);

        restored.set(0);
        other.close();
        awaitEntries(survivor, false, 2000);
        System.out.println("restored " + restored);
        System.exit(0);
    }
}
EOF

# check BROKER_VERSION EXPECTED
check() {
    download kafka_2.13 "$1" "$1"
    read -r port controller < <(python3 -c '
import socket
print(*(it.getsockname()[1] for it in [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]))')
    cat >server.properties <<EOF
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$controller
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$controller
controller.listener.names=CONTROLLER
log.dirs=data-$1
group.streams.num.standby.replicas=1
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
EOF
    "${java[@]}" -cp "$1/*" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c server.properties >/dev/null 2>&1
    "${java[@]}" -cp "$1/*" kafka.Kafka server.properties >/dev/null 2>&1 &
    pid=$!

    seen=$(timeout 200 "${java[@]}" -cp 'client/*' Promote.java "127.0.0.1:$port")
    stop
    echo "broker $1: $seen"
    [ "$seen" = "$2" ]
}

download kafka-streams 4.3.1 client
check 4.3.1 'restored 1000'
check 4.4.0 'restored 0'
