# The CPU cost per record by batch size, connections and partitions. Run it with `--pairs 1 --save DIR`, and plot it with
# `corelog bench report --curves DIR/*.json`.
variables:
  memory: 4G
  seconds: 5
  warm-up: 240
  batch: 2200 # ten records
  clients: 10
  partitions: 10
  load: bench produce --batch-bytes ${batch} --clients ${clients} --partitions ${partitions} --keep --warm-up 1 --duration ${seconds}

steps:
  - warm-up ${warm-up} ${load}
  - measure ${load}

rows:
  - { name: "batch-${batch}", each: { batch: [310, 2200, 21100] } }
  - { name: "clients-${clients}", each: { clients: [1, 100, 1000] } }
  - { name: "partitions-${partitions}", each: { partitions: [1, 100, 1000, 10000] } }
