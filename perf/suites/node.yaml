# One node on the disk of --dir. `--set tls=true` encrypts any row, and needs openssl.
variables:
  memory: 2G
  lead-in: 5
  seconds: 15
  warm-up: 240
  max: run partitions-100 --rate max --keys uniform:1000000
  retention: --topic-config segment.bytes=8388608 --topic-config retention.bytes=80000000
  idle: produce --partitions 1 --clients 1 --rate 100

# With the default intervals, retention would not happen within a run.
properties:
  - log.initial.task.delay.ms=1000
  - log.retention.check.interval.ms=5000
  - log.segment.delete.delay.ms=1000

steps:
  - warm-up ${warm-up} bench ${load} --topic warm-up --warm-up 0 --duration 10
  - settle
  - measure bench ${load} --keep --warm-up ${lead-in} --duration ${seconds}

rows:
  - { name: max-100, with: { load: "${max} --record-size 990 ${retention}" } }
  - { name: fan-out, with: { load: "run fan-out --rate max ${retention}" } }
  - { name: zstd, with: { load: "${max} --partitions 4 --compression zstd" } }
  - name: zstd-trusted
    only: corelog
    with: { load: "${max} --partitions 4 --compression zstd --topic-config corelog.produce.validation=header" }
  - { name: small-requests, with: { load: produce --batch-bytes 280 --clients 16 } }
  - { name: idle, with: { load: "${idle}" } }
  - name: idle-${level}
    only: corelog
    each: { level: [write, memory] }
    with: { load: "${idle} --topic-config corelog.durability=${level}" }

  - { name: catch-up, with: { load: consume --fill 20000000 } }
  - { name: tail, with: { load: consume --fill 1000000 --tail 400000 } }
  - name: cold
    steps:
      - warm-up ${warm-up} bench consume --fill 20000000 --keep --warm-up 0 --duration 10
      - settle
      - evict
      # This is short enough that no record is read twice.
      - measure bench consume --warm-up 0 --duration 1

  # A transaction has ten records of 200 bytes, and four markers.
  - { name: transactions, with: { load: transactions, record-bytes: 142.9 } }
  - { name: queue, with: { load: queue --fill 1000000 } }
  - name: join
    with: { load: groups --protocol consumer --members 1000 --partitions 10000 --rounds 1 }
  - { name: tls, with: { tls: true, load: connections --connections 20 --rate 2000 } }
  - { name: tls-storm, with: { tls: true, load: connections --connections 20 --rate 2000 --storm 1000 } }
