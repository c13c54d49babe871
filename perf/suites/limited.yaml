# Writes to a basic cloud volume. Needs root. `--set nodes=3` gives three replicas, and `--set disk="0 0"` lifts the limits.
variables:
  volume: ext4
  disk: 125 3000 # MB/s and operations/s
  lead-in: 30
  seconds: 30
  warm-up: 240
  partitions: 100
  options: ""
  beside: ""
  load: bench run partitions-100 --partitions ${partitions} --rate ${rate} ${options} ${retention}

  # With smaller records, a client on one core cannot saturate the disk. With many keys, all partitions expire at the same rate.
  large: --record-size 990 --keys uniform:1000000

  # Retention keeps `gb` GB. By time, it would delete the unread records of an overloaded broker. Only segments that have rolled are
  # deleted, so they are small.
  gb: 1
  retention: --topic-config segment.bytes=${segment-${partitions}} --topic-config retention.bytes=${${gb}gb-${partitions}}
  segment-4: 67108864
  segment-100: 8388608
  segment-1000: 1048576
  0.2gb-4: 50000000
  1gb-4: 250000000
  4gb-4: 1000000000
  1gb-100: 10000000
  4gb-100: 40000000
  1gb-1000: 1000000
  4gb-1000: 4000000

# With the default intervals, neither retention nor compaction would happen within a run.
properties:
  - log.initial.task.delay.ms=1000
  - log.retention.check.interval.ms=5000
  - log.segment.delete.delay.ms=1000
  - log.cleaner.backoff.ms=500

steps:
  - warm-up ${warm-up} ${load} --topic warm-up --warm-up 0 --duration 10
  - settle
  - limit write ${disk}
  - limit read ${disk}
  - ${beside}
  - measure ${load} --keep --warm-up ${lead-in} --duration ${seconds}

rows:
  # Records expire within about half a minute, so Corelog need not write them back.
  - name: max-${partitions}
    each: { partitions: [4, 100, 1000] }
    with: { rate: max, options: "${large}", gb: 4 }
  # Default topic configs: nothing expires.
  - name: kept-${partitions}
    each: { partitions: [100, 1000] }
    with: { rate: max, options: "${large}", retention: "", seconds: 400, volume-gib: 80 }
  - name: durability-${level}
    only: corelog
    each: { level: [write, memory] }
    with: { rate: max, options: "${large} --topic-config corelog.durability=${level}", gb: 4 }
  - name: small-batches
    with: { rate: max, options: --batch-bytes 1000 --keys uniform:1000000 }

  - name: 10mb-4
    with: { rate: 48000, partitions: 4, gb: 0.2 }
  - name: 21mb-1000
    with: { rate: 100000, partitions: 1000 }
  - name: 50mb-${partitions}
    each: { partitions: [4, 100] }
    with: { rate: 240000 }
  - name: 90mb-${partitions}
    each: { partitions: [4, 100] }
    with: { rate: 430000 }

  # The rate of the other client is a result too, since a broker could protect its producers by starving it.
  - name: reader
    with:
      rate: 48000
      partitions: 4
      gb: 0.2
      beside: measure=beside background --idle bench consume --topic other --fill 5000000 --warm-up 0 --duration 1d
  # A segment rolls every second, after which the cleaner processes up to 20 MB of live records.
  - name: compaction
    with:
      rate: 48000
      partitions: 4
      gb: 0.2
      beside: >
        measure=beside background --idle bench run partitions-100 --topic other --partitions 1 --producers 1 --subscriptions 0
        --rate 5000 --linger 100 --keys uniform:100000 --warm-up 0 --duration 1d --topic-config cleanup.policy=compact
        --topic-config segment.bytes=1048576 --topic-config min.cleanable.dirty.ratio=0.01

  - name: recovery
    with: { rate: max, gb: 4 }
    steps:
      - limit write ${disk}
      - background ${load} --subscriptions 0 --warm-up 0 --duration 1d
      - await-records 1
      - sleep ${seconds}
      - kill all
      - measure start
