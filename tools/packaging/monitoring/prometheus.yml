# Example Prometheus configuration for one Corelog cluster. List the admin address (--metrics) of every node.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: corelog
    static_configs:
      - targets: ["127.0.0.1:9644"]
    metric_relabel_configs:
      # Dashboards for kafka_exporter expect one instance per cluster. Each of these series comes from one node at a time.
      - source_labels: [__name__, job]
        regex: kafka_(?:brokers|broker_info|topic_.+|consumergroup_.+);(.+)
        target_label: instance
