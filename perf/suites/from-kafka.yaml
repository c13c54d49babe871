# Ways from Kafka to Corelog. Runs in the root of the repository.
variables:
  jars: target/clients/jars
  records: 5000000
  partitions: 8
  record-bytes: 200
  cores: 0,1
  load-cores: 0,1
  fill: bench consume --fill ${records} --partitions ${partitions} --keep --warm-up 0 --duration 2

rows:
  # Give Kafka's jars as --new. Each start ends when every partition has reported its end offset.
  - name: adoption
    only: kafka
    with: { records: 100000000, partitions: 1000, memory: 2G }
    steps:
      - ${fill}
      - stop all
      - evict
      - measure=kafka start
      - stop all
      - evict
      - measure=corelog start --adopt
      - stop all
      - evict
      - measure=export shell "$CORELOG" export --to-kafka --config $WORK/node-1/server.properties
      - measure=kafka-again start

  # Both copies are timed from their first record.
  - name: ${tool}
    only: corelog
    each: { tool: [migrate, mirror-maker] }
    with:
      migrate: exec "$CORELOG" migrate --from $SOURCE
      mirror-maker: >
        . tests/clients/dependencies.sh && install_pipeline mirror &&
        printf '%s\n' clusters=a,b a.bootstrap.servers=$SOURCE b.bootstrap.servers=$CORELOG_BOOTSTRAP 'a->b.enabled=true' tasks.max=4
        replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
        {emit.heartbeats,emit.checkpoints,sync.topic.acls}.enabled=false
        b.producer.batch.size=524288 b.producer.linger.ms=20 a.consumer.max.poll.records=5000
        {,{checkpoints,heartbeats,offset-syncs}.topic.,{offset,status,config}.storage.}replication.factor=1 >$WORK/mirror.properties &&
        exec java -Xmx1g -cp "$cache/pipelines/mirror/*" org.apache.kafka.connect.mirror.MirrorMaker $WORK/mirror.properties --clusters b
    steps:
      - source ${jars}
      - shell "$CORELOG" ${fill} --bootstrap $SOURCE
      - background shell ${${tool}}
      - await-records 1
      - measure await-records ${records}
