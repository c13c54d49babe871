#!/usr/bin/env bash
# Runs stream processing pipelines against three nodes, kills nodes and workers, and checks the committed output.
#
# usage: pipelines.sh [--kafka] [PIPELINE]...
#
#   PIPELINE   java librdkafka go streams (the default), streams-protocol connect flink spark storm samza; all run at once
#   --kafka    start Apache Kafka instead of Corelog, to verify the expectations
#
# A failed run keeps its logs and data directories.
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh

system=corelog
if [ "${1-}" = --kafka ]; then system=kafka && shift && install_jars; fi
[ $# -gt 0 ] || set -- java librdkafka go streams
install_venv
for name in "$@"; do
    case $name in
        librdkafka) ;;
        go) install_go ;;
        java) install_pipeline streams ;;
        streams-protocol) install_jars && install_pipeline streams ;;
        streams | connect | flink | spark | storm | samza) install_pipeline "$name" ;;
        *) sed -n '4,7s/^# \{0,1\}//p' pipelines.sh >&2 && exit 2 ;;
    esac
done
CORELOG_BIN=$corelog CLIENTS_CACHE=$cache exec "$venv/bin/python" -B -u pipelines/main.py $system "$@"
