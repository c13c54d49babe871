# Reads of old records from a basic cloud volume, with keyed 1 KB records and default topic configs. Needs root, kcat and Java.
# To read from Corelog's journal, give the broker `corelog.write.back=required`.
variables:
  volume: ext4
  disk: 125 3000 # MB/s and operations/s
  jars: target/clients/jars
  partitions: 100
  rate: 30000
  lead-in: 60 # seconds. The group starts a minute later.
  records: 3000000 # read by the lagging group
  record-bytes: 1000
  warm-up: 240
  load: bench run partitions-100 --partitions ${partitions} --rate ${rate} --record-size 990 --keys uniform:1000000

  # librdkafka pauses for a second whenever its queue is full.
  kcat: kcat -q -b $CORELOG_BOOTSTRAP -f '\n' -X queued.min.messages=10000000 -X queued.max.messages.kbytes=2000000
  librdkafka: ${kcat} -c ${records} -X auto.offset.reset=earliest -G lagging $TOPIC | wc -l
  java: >
    java -cp '${jars}/*' org.apache.kafka.tools.ConsumerPerformance --bootstrap-server $CORELOG_BOOTSTRAP --topic $TOPIC
    --num-records ${records} --timeout 120000 | tail -1 | cut -d, -f5

rows:
  # The time of the group includes its start. It yields to the producers' client and to the loop device, which share its core.
  - name: ${client}
    each: { client: [librdkafka, java] }
    steps:
      - &warm-up warm-up ${warm-up} ${load} --topic warm-up --warm-up 0 --duration 10
      - limit write ${disk}
      - limit read ${disk}
      - measure=producers-alone ${load} --subscriptions 0 --keep --warm-up ${lead-in} --duration 60
      - evict
      - measure=producers background ${load} --subscriptions 0 --keep --warm-up 2 --duration 1d
      - measure consumer perf/suites/idle ${${client}}

  - name: catch-up
    with: { behind: 2GiB }
    steps:
      - *warm-up
      - limit write ${disk}
      - limit read ${disk}
      - measure ${load} --keep --backlog ${behind} --duration 30

  # The restart empties Corelog's cache. The last step is short enough that no record is read twice.
  - name: replay
    with: { seconds: 120 }
    steps:
      - ${load} --subscriptions 0 --keep --warm-up 0 --duration ${seconds}
      - settle
      - stop all
      - start
      - limit read ${disk}
      - evict
      - measure=one-partition consumer ${kcat} -C -e -t $TOPIC -p 0 -o beginning -X fetch.wait.max.ms=10 | wc -l
      - evict
      - measure=all-partitions bench consume --warm-up 0 --duration 8
