#!/usr/bin/env bash
# Runs Java, librdkafka and franz-go members of the consumer protocol (KIP-848) and a classic member in one group on
# three nodes, kills members and nodes, and inspects the group with Kafka's tools.
#
# usage: consumer_protocol.sh [--kafka]      (--kafka starts Apache Kafka instead of Corelog, to verify the expectations)
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh

system=${1:-corelog}
install_java
install_venv
install_go
CORELOG_BIN=$corelog CLIENTS_CACHE=$cache exec "$venv/bin/python" -B -u pipelines/consumer_protocol.py "${system#--}"
