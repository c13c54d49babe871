# The loads on which `cargo xtask tuned` trains: large and small batches, tail and catch-up reads, groups, and many partitions.
rows:
  - name: all
    with: { shards: 2, memory: 512M, short: --warm-up 0 --duration 3 }
    steps:
      - bench produce ${short}
      - bench produce ${short} --batch-bytes 2400 --in-flight 16
      - bench produce ${short} --batch-bytes 2400 --partitions 1000
      - bench produce ${short} --rate 20000
      - bench produce ${short} --idempotent --keys uniform --compression lz4
      - bench consume ${short} --fill 3000000
      - bench end-to-end ${short} --rate 20000
      - bench run backlog ${short} --rate 50000 --backlog 50MB
      - bench connections ${short} --rate 2000 --connections 200 --partitions 20
      - bench groups --members 20 --partitions 20
      - bench commits --groups 100 --commits 5000
      # The profile is written on exit.
      - measure stop all
