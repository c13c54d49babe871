#!/usr/bin/env bash
# Runs share consumers (Java, librdkafka, franz-go) against three nodes, kills nodes and members, and checks that every
# record is accepted or dead-lettered.
#
# usage: queue_faults.sh [--kafka]      (--kafka starts Apache Kafka instead of Corelog, to verify the expectations)
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
install_java
install_venv
install_go
system=${1:-corelog}
CORELOG_BIN=$corelog CLIENTS_CACHE=$cache exec "$venv/bin/python" -B -u pipelines/queues.py "${system#--}"
