# The cost of consumers by shard count and by the number of idle partitions. Needs kcat and a JDK, and runs in the root of the repository.
# Unless a row sets `cores`, all shards share one. `--set callgrind=true` counts instructions, and needs Valgrind.
variables:
  memory: 4G
  # With the default size, the journals of 32 shards would take gigabytes.
  journal-file-bytes: 8388608
  jars: target/clients/jars
  partitions: 128
  rate: 200
  replication: PLAINTEXT
  lead-in: 5
  seconds: 15
  record-bytes: 200
  bench: bench run partitions-100 --partitions ${partitions} --rate ${rate} --record-size ${record-bytes} --warm-up 0 --duration 1d
  load: ${bench} --subscriptions 3 --consumers 2
  consumer: ""
  timing: --keep --warm-up ${lead-in} --duration ${seconds}

properties:
  - corelog.journal.file.bytes=${journal-file-bytes}
  - inter.broker.listener.name=${replication}
  - group.initial.rebalance.delay.ms=0

counters:
  shard messages: corelog_shard_messages_total
  commits: corelog_shard_commits_total
  requests: corelog_shard_request_frames_total

steps:
  - shell "$CORELOG" topic create $TOPIC -p ${partitions}
  - background ${load}
  - await-records 1
  - ${consumer}
  - sleep ${lead-in}
  - measure sleep ${seconds}

rows:
  - { name: "light-${shards}", each: &counts { shards: [1, 8, 32] } }
  - { name: "partitions-${partitions}", each: { partitions: [8, 2000] } }
  - { name: rate-5000, with: { rate: 5000 } }
  - { name: two-cores, with: { rate: 5000, shards: 2, cores: "0,1" } }

  # librdkafka opens no fetch session.
  - name: librdkafka-${shards}
    each: *counts
    with:
      load: ${bench} --subscriptions 0
      consumer: background shell exec kcat -C -q -b $CORELOG_BOOTSTRAP -t $TOPIC -o end >/dev/null
  - name: java-${shards}
    each: *counts
    with:
      lead-in: 20
      load: shell exec java -cp '${jars}/*' perf/suites/PacedClients.java $CORELOG_BOOTSTRAP $TOPIC 2 ${rate} 10000 ${record-bytes}

  # These also report latencies.
  - name: latency-${partitions}
    each: { partitions: [8, 2000] }
    steps:
      - measure bench run partitions-100 --partitions ${partitions} --rate ${rate} --subscriptions 3 --consumers 2 ${timing}
  - name: replicas-${shards}
    each: { shards: [1, 8] }
    with: { nodes: 3, memory: 1G }
    steps:
      - measure bench run partitions-100 --partitions ${partitions} --rate ${rate} --subscriptions 3 --consumers 2 ${timing}

  # Clients and replication use TLS. The lead-in fills the caches, whose first use costs page faults.
  - name: replicas-tls
    with:
      { nodes: 3, memory: 256M, tls: true, replication: SSL, journal-file-bytes: 16777216, partitions: 100, rate: 20000,
        record-bytes: 990, lead-in: 10, load: "${bench}" }

  # Needs root.
  - name: limited-${shards}
    each: { shards: [1, 8] }
    with: { volume: ext4, journal-file-bytes: 67108864, rate: 30000, record-bytes: 990, lead-in: 30, seconds: 30 }
    steps:
      - limit write 125 3000
      - measure bench run partitions-100 --rate ${rate} --record-size ${record-bytes} ${timing}
