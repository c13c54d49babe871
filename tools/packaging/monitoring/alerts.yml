# Prometheus alert rules for Corelog. Each cluster is one scrape job whose name starts with "corelog".
# docs/monitoring.md has advice for each alert.
groups:
  - name: corelog-availability
    rules:
      - alert: CorelogNodeDown
        expr: up{job=~"corelog.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
      - alert: CorelogNodeNotServing
        expr: corelog_phase{job=~"corelog.*", phase="serving"} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs but does not serve clients."
      - alert: CorelogNodeRestarting
        expr: changes(process_start_time_seconds{job=~"corelog.*"}[30m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 30 minutes."
      - alert: CorelogShardUnresponsive
        expr: |-
          corelog_shard_responding{job=~"corelog.*"} == 0
          and on (job, instance) corelog_phase{job=~"corelog.*", phase="serving"} == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Shard {{ $labels.shard }} of {{ $labels.instance }} does not respond."
      - alert: CorelogNoActiveController
        expr: sum by (job) (kafka_controller_kafkacontroller_activecontrollercount{job=~"corelog.*"}) != 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} active controllers."
      - alert: CorelogOfflinePartitions
        expr: sum by (job) (kafka_controller_kafkacontroller_offlinepartitionscount{job=~"corelog.*"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} have no leader."
  - name: corelog-replication
    rules:
      - alert: CorelogUnderMinIsr
        expr: sum by (job) (kafka_server_replicamanager_underminisrpartitioncount{job=~"corelog.*"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} are below min.insync.replicas."
      - alert: CorelogUnderReplicated
        expr: sum by (job) (kafka_server_replicamanager_underreplicatedpartitions{job=~"corelog.*"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} have a replica that is not in sync."
      - alert: CorelogBrokerFenced
        expr: sum by (job) (kafka_controller_kafkacontroller_fencedbrokercount{job=~"corelog.*"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} brokers of {{ $labels.job }} are fenced."
      - alert: CorelogBrokerDemoted
        expr: max by (job, broker, reason) (corelog_broker_demoted{job=~"corelog.*"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Broker {{ $labels.broker }} of {{ $labels.job }} is demoted: {{ $labels.reason }}."
      - alert: CorelogIsrUnstable
        expr: sum by (job) (rate(kafka_server_replicamanager_isrshrinks_total{job=~"corelog.*"}[10m])) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Followers of {{ $labels.job }} keep leaving the ISR."
      - alert: CorelogUncleanElection
        expr: sum by (job) (increase(kafka_controller_controllerstats_uncleanleaderelections_total{job=~"corelog.*"}[15m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has elected a leader that may lack committed records."
  - name: corelog-storage
    rules:
      - alert: CorelogDiskFull
        expr: max by (job, instance) (corelog_shard_disk_full{job=~"corelog.*"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects producers for lack of disk space."
      - alert: CorelogDiskSpaceLow
        expr: corelog_volume_free_bytes{job=~"corelog.*"} / corelog_volume_bytes{job=~"corelog.*"} < 0.15
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of free disk space."
      - alert: CorelogBacklogGrowing
        expr: |-
          sum by (job, instance) (delta(corelog_shard_backlog_bytes{job=~"corelog.*"}[10m])) > 0
          and sum by (job, instance) (corelog_shard_backlog_bytes{job=~"corelog.*"})
            > max by (job, instance) (corelog_volume_free_bytes{job=~"corelog.*"}) / 2
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The journal backlog of {{ $labels.instance }} is growing, and exceeds half of the free disk space."
      - alert: CorelogLogDirectoryOffline
        expr: kafka_log_logmanager_offlinelogdirectorycount{job=~"corelog.*"} > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} offline log directories."
      - alert: CorelogCorruptFiles
        expr: sum by (job, instance) (corelog_shard_scrub_corrupt_files{job=~"corelog.*"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} corrupt files."
      - alert: CorelogUnrepairedRecords
        expr: corelog_unrepaired_offsets{job=~"corelog.*"} > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Offsets {{ $labels.offsets }} of {{ $labels.topic }}-{{ $labels.partition }} are corrupt on {{ $labels.instance }}, and no intact copy was found."
      - alert: CorelogObjectStoreErrors
        expr: sum by (job, instance) (rate(corelog_shard_remote_errors_total{job=~"corelog.*"}[5m])) > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "Requests of {{ $labels.instance }} to the object store keep failing."
      - alert: CorelogCompactionStopped
        expr: kafka_log_logcleanermanager_uncleanable_partitions_count{job=~"corelog.*"} > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} cannot be compacted."
      - alert: CorelogSlowDisk
        expr: |-
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(corelog_shard_commit_seconds_bucket{job=~"corelog.*"}[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Journal commits on {{ $labels.instance }} take {{ $value | humanizeDuration }} at the 99th percentile."
      - alert: CorelogProducersBlocked
        expr: sum by (job, instance) (corelog_shard_blocked_produce_requests{job=~"corelog.*"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} delays producers because it cannot store their records fast enough."
  - name: corelog-credentials
    rules:
      - alert: CorelogCertificateExpiring
        expr: corelog_tls_certificate_expiry_timestamp_seconds{job=~"corelog.*"} - time() < 14 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The certificate of listener {{ $labels.listener }} on {{ $labels.instance }} has {{ $value | humanizeDuration }} left."
      - alert: CorelogRevocationListOverdue
        expr: time() - corelog_tls_crl_next_update_timestamp_seconds{job=~"corelog.*"} > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A revocation list of listener {{ $labels.listener }} on {{ $labels.instance }} is {{ $value | humanizeDuration }} overdue."
      - alert: CorelogJwksUnavailable
        expr: corelog_jwks_up{job=~"corelog.*"} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Listener {{ $labels.listener }} on {{ $labels.instance }} cannot load its OAuth keys."
  - name: corelog-load
    rules:
      - alert: CorelogShardSaturated
        expr: rate(corelog_shard_cpu_seconds_total{job=~"corelog.*"}[5m]) > 0.9
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Shard {{ $labels.shard }} of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its core."
      - alert: CorelogFileDescriptorsLow
        expr: process_open_fds{job=~"corelog.*"} / process_max_fds{job=~"corelog.*"} > 0.7
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
      - alert: CorelogProduceErrors
        expr: |-
          sum by (job, topic) (rate(kafka_server_brokertopicmetrics_failedproducerequests_total{job=~"corelog.*", topic!=""}[5m]))
          / sum by (job, topic) (rate(kafka_server_brokertopicmetrics_totalproducerequests_total{job=~"corelog.*", topic!=""}[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the writes to {{ $labels.topic }} fail."
      - alert: CorelogMirrorLagging
        expr: max by (job) (corelog_mirror_lag_seconds{job=~"corelog.*"}) > 60
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "A fail-over to the standby of {{ $labels.job }} would lose {{ $value | humanizeDuration }} of records."
      - alert: CorelogMirrorIncomplete
        expr: |-
          max by (job) (corelog_mirror_problems{job=~"corelog.*"}) > 0
          or max by (job) (corelog_mirror_sync_age_seconds{job=~"corelog.*"}) > 120
          or sum by (job) (increase(corelog_mirror_missed_offsets_total{job=~"corelog.*"}[1h])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} does not copy everything from its source."
      - alert: CorelogHangingTransaction
        expr: sum by (job) (kafka_server_replicamanager_partitionswithlatetransactionscount{job=~"corelog.*"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} have a transaction that outlived its timeout."
      - alert: CorelogConsumerLagGrowing
        expr: |-
          max by (job, consumergroup, topic) (kafka_consumergroup_lag_sum{job=~"corelog.*"}) > 10000
          > max by (job, consumergroup, topic) (kafka_consumergroup_lag_sum{job=~"corelog.*"} offset 10m)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.consumergroup }} is {{ $value }} records behind on {{ $labels.topic }}, and the lag grows."
