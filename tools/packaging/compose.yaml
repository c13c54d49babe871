# Three nodes for development, without client authentication:
#
#     docker compose -f tools/packaging/compose.yaml up --build --wait
#
# Clients on the host connect to 127.0.0.1:9092, and those in this network to corelog-1:9092.
name: corelog

x-node: &node
  build:
    context: ../..
    dockerfile: tools/packaging/Dockerfile
  restart: unless-stopped
  stop_grace_period: 1m
  mem_limit: 768m
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-environment: &environment
  KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:9092,HOST://0.0.0.0:19092
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,HOST:PLAINTEXT
  KAFKA_CORELOG_PEER_LISTENER: 0.0.0.0:9093
  KAFKA_CORELOG_PEER_SEEDS: corelog-1:9093,corelog-2:9093,corelog-3:9093
  CORELOG_PEER_SECRET: ${CORELOG_PEER_SECRET:-insecure-development-secret}
  KAFKA_CORELOG_MEMORY_BYTES: "536870912"
  KAFKA_DEFAULT_REPLICATION_FACTOR: "3"
  KAFKA_MIN_INSYNC_REPLICAS: "2"

services:
  corelog-1:
    <<: *node
    environment:
      <<: *environment
      KAFKA_NODE_ID: "1"
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://corelog-1:9092,HOST://127.0.0.1:9092
      KAFKA_CORELOG_PEER_ADVERTISED_LISTENER: corelog-1:9093
    ports: ["127.0.0.1:9092:19092", "127.0.0.1:9644:9644"]
    volumes: ["data-1:/var/lib/corelog"]

  corelog-2:
    <<: *node
    environment:
      <<: *environment
      KAFKA_NODE_ID: "2"
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://corelog-2:9092,HOST://127.0.0.1:9192
      KAFKA_CORELOG_PEER_ADVERTISED_LISTENER: corelog-2:9093
    ports: ["127.0.0.1:9192:19092", "127.0.0.1:9645:9644"]
    volumes: ["data-2:/var/lib/corelog"]

  corelog-3:
    <<: *node
    environment:
      <<: *environment
      KAFKA_NODE_ID: "3"
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://corelog-3:9092,HOST://127.0.0.1:9292
      KAFKA_CORELOG_PEER_ADVERTISED_LISTENER: corelog-3:9093
    ports: ["127.0.0.1:9292:19092", "127.0.0.1:9646:9644"]
    volumes: ["data-3:/var/lib/corelog"]

volumes:
  data-1:
  data-2:
  data-3:
