# Unit tests of the alert rules, for `promtool test rules`. Each series has one sample per minute.
rule_files:
  - ../../../packaging/monitoring/alerts.yml
evaluation_interval: 1m
tests:
  - name: values just within the thresholds, short faults and other jobs cause no alert
    interval: 1m
    input_series:
      - { series: 'up{job="corelog", instance="a"}', values: 1x40 }
      - { series: 'corelog_phase{job="corelog", instance="a", phase="serving"}', values: 1x40 }
      - { series: 'process_start_time_seconds{job="corelog", instance="a"}', values: 1x10 2x10 3x20 }
      - { series: 'corelog_shard_responding{job="corelog", instance="a", shard="0"}', values: 1 0 1x38 }
      - { series: 'kafka_controller_kafkacontroller_activecontrollercount{job="corelog", instance="a"}', values: 1 0 1x38 }
      - { series: 'kafka_controller_kafkacontroller_offlinepartitionscount{job="corelog", instance="a"}', values: 0x40 }
      - { series: 'kafka_server_replicamanager_underminisrpartitioncount{job="corelog", instance="a"}', values: 0x40 }
      - { series: 'kafka_server_replicamanager_underreplicatedpartitions{job="corelog", instance="a"}', values: 9x3 0x36 }
      - { series: 'kafka_controller_kafkacontroller_fencedbrokercount{job="corelog", instance="a"}', values: 1x3 0x36 }
      - { series: 'corelog_broker_demoted{job="corelog", instance="a", broker="2", reason="r"}', values: 1 stale }
      - { series: 'kafka_server_replicamanager_isrshrinks_total{job="corelog", instance="a"}', values: 0 9x39 }
      - { series: 'kafka_controller_controllerstats_uncleanleaderelections_total{job="corelog", instance="a"}', values: 1x40 }
      - { series: 'corelog_shard_disk_full{job="corelog", instance="a", shard="0"}', values: 0x40 }
      - { series: 'corelog_volume_free_bytes{job="corelog", instance="a"}', values: 16x40 }
      - { series: 'corelog_shard_backlog_bytes{job="corelog", instance="a", shard="0"}', values: 0+0.19x40 }
      - { series: 'corelog_volume_free_bytes{job="corelog", instance="b"}', values: 16x40 }
      - { series: 'corelog_shard_backlog_bytes{job="corelog", instance="b", shard="0"}', values: 50x40 }
      - { series: 'corelog_volume_bytes{job="corelog", instance="a"}', values: 100x40 }
      - { series: 'kafka_log_logmanager_offlinelogdirectorycount{job="corelog", instance="a"}', values: 0x40 }
      - { series: 'corelog_shard_scrub_corrupt_files{job="corelog", instance="a", shard="0"}', values: 0x40 }
      - { series: 'corelog_unrepaired_offsets{job="corelog", instance="a", topic="t", partition="0", offsets="5-7"}', values: 1 stale }
      - { series: 'corelog_shard_remote_errors_total{job="corelog", instance="a", shard="0"}', values: 0 3x39 }
      - { series: 'kafka_log_logcleanermanager_uncleanable_partitions_count{job="corelog", instance="a"}', values: 0x40 }
      - { series: 'corelog_shard_commit_seconds_bucket{job="corelog", instance="a", le="0.262144"}', values: 0+1000x40 }
      - { series: 'corelog_shard_commit_seconds_bucket{job="corelog", instance="a", le="1.048576"}', values: 0+1005x40 }
      - { series: 'corelog_shard_commit_seconds_bucket{job="corelog", instance="a", le="+Inf"}', values: 0+1005x40 }
      - { series: 'corelog_shard_blocked_produce_requests{job="corelog", instance="a", shard="0"}', values: 5x8 0x31 }
      - { series: 'corelog_tls_certificate_expiry_timestamp_seconds{job="corelog", instance="a", listener="L"}', values: 1212000x40 }
      - { series: 'corelog_tls_crl_next_update_timestamp_seconds{job="corelog", instance="a", listener="L"}', values: 2400x40 }
      - { series: 'corelog_jwks_up{job="corelog", instance="a", listener="L"}', values: 0x8 1x31 }
      - { series: 'corelog_shard_cpu_seconds_total{job="corelog", instance="a", shard="0"}', values: 0+50x40 }
      - { series: 'process_open_fds{job="corelog", instance="a"}', values: 69x40 }
      - { series: 'process_max_fds{job="corelog", instance="a"}', values: 100x40 }
      - { series: 'kafka_server_brokertopicmetrics_failedproducerequests_total{job="corelog", instance="a", topic="t"}', values: 0+4x40 }
      - { series: 'corelog_mirror_lag_seconds{job="corelog-mirror", topic="t"}', values: 60x40 }
      - { series: 'corelog_mirror_problems{job="corelog-mirror"}', values: 1x3 0x36 }
      - { series: 'corelog_mirror_sync_age_seconds{job="corelog-mirror"}', values: 120x40 }
      - { series: 'corelog_mirror_missed_offsets_total{job="corelog-mirror"}', values: 7x40 }
      - { series: 'kafka_server_brokertopicmetrics_totalproducerequests_total{job="corelog", instance="a", topic="t"}', values: 0+100x40 }
      - { series: 'kafka_server_replicamanager_partitionswithlatetransactionscount{job="corelog", instance="a"}', values: 0x40 }
      - { series: 'kafka_consumergroup_lag_sum{job="corelog", instance="a", consumergroup="g", topic="t"}', values: 90000-1000x40 }
      - { series: 'up{job="kafka", instance="c"}', values: 0x40 }
      - { series: 'kafka_consumergroup_lag_sum{job="corelog", consumergroup="small", topic="t"}', values: 0+100x40 }
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[40m])
        eval_time: 40m
        exp_samples: []

  - name: lasting faults cause every alert once
    interval: 1m
    input_series:
      - { series: 'up{job="corelog", instance="a"}', values: 0x40 }
      - { series: 'corelog_phase{job="corelog", instance="a", phase="serving"}', values: 1x40 }
      - { series: 'process_start_time_seconds{job="corelog", instance="a"}', values: 1+1x40 }
      - { series: 'corelog_shard_responding{job="corelog", instance="a", shard="0"}', values: 0x40 }
      - { series: 'kafka_controller_kafkacontroller_activecontrollercount{job="corelog", instance="a"}', values: 0x40 }
      - { series: 'kafka_controller_kafkacontroller_offlinepartitionscount{job="corelog", instance="a"}', values: 1x40 }
      - { series: 'kafka_server_replicamanager_underminisrpartitioncount{job="corelog", instance="a"}', values: 1x40 }
      - { series: 'kafka_server_replicamanager_underreplicatedpartitions{job="corelog", instance="a"}', values: 1x40 }
      - { series: 'kafka_controller_kafkacontroller_fencedbrokercount{job="corelog", instance="a"}', values: 1x40 }
      - { series: 'corelog_broker_demoted{job="corelog", instance="a", broker="2", reason="r"}', values: 1x40 }
      - { series: 'kafka_server_replicamanager_isrshrinks_total{job="corelog", instance="a"}', values: 0+1x40 }
      - { series: 'kafka_controller_controllerstats_uncleanleaderelections_total{job="corelog", instance="a"}', values: 0+1x40 }
      - { series: 'corelog_shard_disk_full{job="corelog", instance="a", shard="0"}', values: 1x40 }
      - { series: 'corelog_volume_free_bytes{job="corelog", instance="a"}', values: 14x40 }
      - { series: 'corelog_shard_backlog_bytes{job="corelog", instance="a", shard="0"}', values: 8+1x40 }
      - { series: 'corelog_volume_bytes{job="corelog", instance="a"}', values: 100x40 }
      - { series: 'kafka_log_logmanager_offlinelogdirectorycount{job="corelog", instance="a"}', values: 1x40 }
      - { series: 'corelog_shard_scrub_corrupt_files{job="corelog", instance="a", shard="0"}', values: 1x40 }
      - { series: 'corelog_unrepaired_offsets{job="corelog", instance="a", topic="t", partition="0", offsets="5-7"}', values: 3x40 }
      - { series: 'corelog_shard_remote_errors_total{job="corelog", instance="a", shard="0"}', values: 0+1x40 }
      - { series: 'kafka_log_logcleanermanager_uncleanable_partitions_count{job="corelog", instance="a"}', values: 1x40 }
      - { series: 'corelog_shard_commit_seconds_bucket{job="corelog", instance="a", le="0.262144"}', values: 0+900x40 }
      - { series: 'corelog_shard_commit_seconds_bucket{job="corelog", instance="a", le="1.048576"}', values: 0+1000x40 }
      - { series: 'corelog_shard_commit_seconds_bucket{job="corelog", instance="a", le="+Inf"}', values: 0+1000x40 }
      - { series: 'corelog_shard_blocked_produce_requests{job="corelog", instance="a", shard="0"}', values: 1x40 }
      - { series: 'corelog_tls_certificate_expiry_timestamp_seconds{job="corelog", instance="a", listener="L"}', values: 1209000x40 }
      - { series: 'corelog_tls_crl_next_update_timestamp_seconds{job="corelog", instance="a", listener="L"}', values: 60x40 }
      - { series: 'corelog_jwks_up{job="corelog", instance="a", listener="L"}', values: 0x40 }
      - { series: 'corelog_shard_cpu_seconds_total{job="corelog", instance="a", shard="0"}', values: 0+58x40 }
      - { series: 'process_open_fds{job="corelog", instance="a"}', values: 71x40 }
      - { series: 'process_max_fds{job="corelog", instance="a"}', values: 100x40 }
      - { series: 'kafka_server_brokertopicmetrics_failedproducerequests_total{job="corelog", instance="a", topic="t"}', values: 0+6x40 }
      - { series: 'corelog_mirror_lag_seconds{job="corelog-mirror", topic="t"}', values: 61x40 }
      - { series: 'corelog_mirror_problems{job="corelog-mirror"}', values: 1x40 }
      - { series: 'kafka_server_brokertopicmetrics_totalproducerequests_total{job="corelog", instance="a", topic="t"}', values: 0+100x40 }
      - { series: 'kafka_server_replicamanager_partitionswithlatetransactionscount{job="corelog", instance="a"}', values: 1x40 }
      - { series: 'kafka_consumergroup_lag_sum{job="corelog", instance="a", consumergroup="g", topic="t"}', values: 20000+1000x40 }
      - { series: 'corelog_phase{job="corelog", instance="b", phase="serving"}', values: 0x40 }
      - { series: 'corelog_shard_responding{job="corelog", instance="b", shard="0"}', values: 0x40 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="CorelogNodeDown"}', value: 1 }
          - { labels: '{alertname="CorelogNodeRestarting"}', value: 1 }
          - { labels: '{alertname="CorelogShardUnresponsive"}', value: 1 }
          - { labels: '{alertname="CorelogNoActiveController"}', value: 1 }
          - { labels: '{alertname="CorelogOfflinePartitions"}', value: 1 }
          - { labels: '{alertname="CorelogUnderMinIsr"}', value: 1 }
          - { labels: '{alertname="CorelogBrokerDemoted"}', value: 1 }
          - { labels: '{alertname="CorelogUncleanElection"}', value: 1 }
          - { labels: '{alertname="CorelogDiskFull"}', value: 1 }
          - { labels: '{alertname="CorelogLogDirectoryOffline"}', value: 1 }
          - { labels: '{alertname="CorelogCorruptFiles"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="CorelogNodeDown"}', value: 1 }
          - { labels: '{alertname="CorelogNodeNotServing"}', value: 1 }
          - { labels: '{alertname="CorelogNodeRestarting"}', value: 1 }
          - { labels: '{alertname="CorelogShardUnresponsive"}', value: 1 }
          - { labels: '{alertname="CorelogNoActiveController"}', value: 1 }
          - { labels: '{alertname="CorelogOfflinePartitions"}', value: 1 }
          - { labels: '{alertname="CorelogUnderMinIsr"}', value: 1 }
          - { labels: '{alertname="CorelogUnderReplicated"}', value: 1 }
          - { labels: '{alertname="CorelogBrokerFenced"}', value: 1 }
          - { labels: '{alertname="CorelogIsrUnstable"}', value: 1 }
          - { labels: '{alertname="CorelogBrokerDemoted"}', value: 1 }
          - { labels: '{alertname="CorelogUncleanElection"}', value: 1 }
          - { labels: '{alertname="CorelogDiskFull"}', value: 1 }
          - { labels: '{alertname="CorelogDiskSpaceLow"}', value: 1 }
          - { labels: '{alertname="CorelogBacklogGrowing"}', value: 1 }
          - { labels: '{alertname="CorelogLogDirectoryOffline"}', value: 1 }
          - { labels: '{alertname="CorelogUnrepairedRecords"}', value: 1 }
          - { labels: '{alertname="CorelogCorruptFiles"}', value: 1 }
          - { labels: '{alertname="CorelogObjectStoreErrors"}', value: 1 }
          - { labels: '{alertname="CorelogCompactionStopped"}', value: 1 }
          - { labels: '{alertname="CorelogSlowDisk"}', value: 1 }
          - { labels: '{alertname="CorelogProducersBlocked"}', value: 1 }
          - { labels: '{alertname="CorelogCertificateExpiring"}', value: 1 }
          - { labels: '{alertname="CorelogRevocationListOverdue"}', value: 1 }
          - { labels: '{alertname="CorelogJwksUnavailable"}', value: 1 }
          - { labels: '{alertname="CorelogShardSaturated"}', value: 1 }
          - { labels: '{alertname="CorelogFileDescriptorsLow"}', value: 1 }
          - { labels: '{alertname="CorelogProduceErrors"}', value: 1 }
          - { labels: '{alertname="CorelogMirrorLagging"}', value: 1 }
          - { labels: '{alertname="CorelogMirrorIncomplete"}', value: 1 }
          - { labels: '{alertname="CorelogHangingTransaction"}', value: 1 }
          - { labels: '{alertname="CorelogConsumerLagGrowing"}', value: 1 }
