# Costs by client library and shard count. Needs kcat and a JDK, and runs in the root of the repository.
# `--set callgrind=true` counts instructions, and needs Valgrind.
variables:
  memory: 4G
  jars: target/clients/jars
  partitions: 64
  records: 300000
  value-bytes: 200
  record-bytes: ${value-bytes}
  lead-in: 50
  seconds: 15
  limit: "" # such as `limit write 125 3000`, with `--set volume=ext4`
  jvm: java -Xms1g -Xmx1g -cp '${jars}/*'
  bench: bench run partitions-100 --partitions ${partitions} --warm-up 0 --duration 1d

  # With keys and default settings, librdkafka sends a request for each partition, and Java one for each broker.
  librdkafka: seq ${records} | sed "s/$/:$(cat $WORK/value)/" | kcat -P -K':' -b $CORELOG_BOOTSTRAP -t $TOPIC
  java: >
    ${jvm} org.apache.kafka.tools.ProducerPerformance --bootstrap-server $CORELOG_BOOTSTRAP --topic $TOPIC --throughput -1
    --num-records ${records} --key-distribution random --record-key-range 10000 --payload-file $WORK/value

  paced-java: shell exec ${jvm} perf/suites/PacedClients.java $CORELOG_BOOTSTRAP $TOPIC 2 ${rate} ${keys} ${value-bytes}
  paced-bench: ${bench} --producers 2 --consumers 2 --rate ${rate} --keys ${distribution} --record-size ${value-bytes}
  load: ${paced-${client}}
  keys: 10000
  distribution: uniform:${keys}

# With the default size, the journals of 32 shards would take gigabytes.
properties:
  - corelog.journal.file.bytes=8388608

counters:
  shard messages: corelog_shard_messages_total
  commits: corelog_shard_commits_total
  requests: corelog_shard_request_frames_total
  Produce requests: kafka_network_requestmetrics_requests_total{request="Produce"
  # The space selects the total of all topics.
  batches: "kafka_server_brokertopicmetrics_totalproducerequests_total "

steps:
  - &prepare shell "$CORELOG" topic create $TOPIC -p ${partitions} && printf %0${value-bytes}d 0 >$WORK/value
  - ${limit}
  - background ${load}
  - await-records 1
  - sleep ${lead-in}
  - measure sleep ${seconds}

rows:
  - name: ${client}-${shards}
    each: { client: [librdkafka, java], shards: [1, 2, 8, 32] }
    steps:
      - *prepare
      - shell ${librdkafka}
      - ${limit}
      - measure producer ${${client}}

  # `bench run` should cause the counts and the CPU time that the Java client does, within 20%. The rates are low, because a JVM
  # that is short of CPU time sends fewer and larger requests.
  - name: keyless-${client}
    each: &both { client: [java, bench] }
    with: { partitions: 16, rate: 20000, keys: 0, distribution: none }
  - name: keyed-100-${client}
    each: *both
    with: { partitions: 100, rate: 10000 }
  - name: keyed-1000-${client}
    each: *both
    with: { partitions: 1000, rate: 2000 }

  # It should need at most a fifth of the Java producer's CPU time per record.
  - name: speed-java
    with: { partitions: 1000, records: 2000000000, load: "shell exec ${java}" }
  - name: speed-bench
    with: { partitions: 1000, lead-in: 10, load: "${bench} --producers 1 --subscriptions 0 --rate max" }
