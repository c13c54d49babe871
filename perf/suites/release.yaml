# The results that a release publishes: keyed records with default topic configs, on a basic cloud volume. Needs root and kcat.
# The loads of a row run on the same nodes, so that Kafka warms up once.
variables:
  volume: ext4
  volume-gib: 48
  disk: 125 3000 # MB/s and operations/s
  warm-up: 300
  lead-in: 30
  seconds: 60
  max-seconds: 240
  lag-seconds: 120
  records: 3000000 # read by the lagging group
  record-bytes: 1000
  load: bench run partitions-100 --record-size 990 --keys uniform:1000000
  kept: ${load} --keep --warm-up ${lead-in}

rows:
  - name: one-node
    steps:
      - warm-up ${warm-up} ${load} --rate 50000 --topic warm-up --warm-up 0 --duration 10
      - settle
      - limit write ${disk}
      - limit read ${disk}

      - measure=50mb-100 ${kept} --rate 50000 --duration ${seconds}
      - &delete shell $CORELOG topic delete $TOPIC
      - settle
      - measure=90mb-4 ${kept} --rate 90000 --partitions 4 --duration ${seconds}
      - *delete
      - settle
      - measure=max-1000 ${kept} --rate max --partitions 1000 --duration ${max-seconds}
      - *delete
      - settle

      # See lagging.yaml for the options of the group.
      - ${load} --rate 30000 --subscriptions 0 --keep --warm-up 0 --duration ${lag-seconds}
      - evict
      - measure=30mb-beside-lagging background ${load} --rate 30000 --subscriptions 0 --keep --warm-up 2 --duration 1d
      - >
        measure=lagging consumer perf/suites/idle kcat -q -b $CORELOG_BOOTSTRAP -f '\n' -X queued.min.messages=10000000
        -X queued.max.messages.kbytes=2000000 -c ${records} -X auto.offset.reset=earliest -G lagging $TOPIC | wc -l

  - name: three-replicas
    with: { nodes: 3, volume-gib: 12 }
    steps:
      - warm-up ${warm-up} ${load} --rate 10000 --topic warm-up --warm-up 0 --duration 10
      - settle
      - limit write ${disk}
      - limit read ${disk}
      - measure=10mb-100 ${kept} --rate 10000 --duration ${seconds}

# By default, Kafka keeps the files of a deleted topic for a minute, and would remove them during the next load.
properties: [log.segment.delete.delay.ms=1000]
