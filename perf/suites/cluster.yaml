# Three nodes with three replicas, which share the cores and the disk with each other and with the clients.
variables:
  nodes: 3
  seconds: 30
  warm-up: 240
  segments: --topic-config segment.bytes=25000000
  tiered: --topic-config remote.storage.enable=true --topic-config local.retention.bytes=25000000
  records: 15000000
  fill: bench consume --fill ${records} --keep --warm-up 0 --duration 0.1 ${segments}

# With the default intervals, neither retention nor uploads would happen within a run.
properties:
  - log.initial.task.delay.ms=1000
  - log.retention.check.interval.ms=1000
  - log.segment.delete.delay.ms=1000
  - remote.log.manager.task.interval.ms=1000

rows:
  # Each node leads one partition.
  - name: ${fault}-${node}
    each: { fault: [kill, stop], node: [standby, controller] }
    steps:
      - measure background bench failover --partitions 3 --rate 300 --keep --warm-up 2 --duration ${seconds}
      - await-records 1200
      - ${fault} ${node}
      - wait

  # For stability, use `--set seconds=600 --max leader-epoch-changes=0`.
  - name: throughput
    with:
      load: bench produce --partitions 6 --clients 6 --topic-config segment.bytes=134217728 --topic-config retention.bytes=134217728
    steps:
      - warm-up ${warm-up} ${load} --topic warm-up --warm-up 0 --duration 10
      - settle
      - measure ${load} --keep --duration ${seconds}

  # Each partition gets a record per second, which is the resolution of the longest gap. 100,000 partitions need `--set memory=4G`.
  - name: partitions-${partitions}
    each: { partitions: [10, 10000] }
    with: { load: "bench failover --partitions ${partitions} --rate ${partitions} --keep --fault-at 0" }
    steps:
      - ${load} --warm-up 0 --duration 1
      - sleep ${seconds}
      - measure=idle sleep ${seconds}
      - measure=kill background ${load} --warm-up 5 --duration ${seconds}
      - await-records ${partitions}0
      - kill standby
      - wait
      - measure=restart start

  # Needs root.
  - name: rejoin
    with: { volume: ext4, disk: 125 3000, rate: 20000, seconds: 50 }
    steps:
      - limit write ${disk}
      - limit read ${disk}
      - background bench run partitions-100 --rate ${rate} --record-size 990 --subscriptions 0 --duration 1d
      - await-records ${rate}
      - stop standby
      - sleep ${seconds}
      - measure start

  - name: replace-${kind}
    only: corelog
    each: { kind: [local, tiered] }
    with: { bucket: true, local: "", local-wait: settle, tiered-wait: await-size 150 }
    steps:
      - ${fill} --partitions 3 ${${kind}}
      - ${${kind}-wait}
      - kill standby
      - wipe
      # Until the session of the killed process ends, no other data directory may take its id.
      - sleep 5
      - measure start

  # Both delete their local segments alike.
  - name: latency-${kind}
    only: corelog
    each: { kind: [local, tiered] }
    with: { bucket: true, local: --topic-config retention.bytes=25000000 }
    steps:
      - measure bench produce --partitions 3 --clients 3 --rate 100000 --linger 2 --keep --duration ${seconds} ${segments} ${${kind}}

  - name: remote-read
    only: corelog
    with: { bucket: true, records: 5000000 }
    steps:
      - ${fill} --partitions 1 --topic-config remote.storage.enable=true --topic-config local.retention.ms=1000
      - await-size 0
      - measure bench consume --consumers 1 --read-bytes --warm-up 1 --duration ${seconds}
