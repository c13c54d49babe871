#!/usr/bin/env bash
# Takes a loaded Kafka cluster with SASL and ACLs to Corelog and back, on the same directories. pipelines/adoption.py has the steps.
#
# usage: adoption.sh [--kafka 3.9|4.1] [--separate-controller] [--clean-stop]      (default: the version of java/pom.xml)
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
if [ "${1-}" = --kafka ]; then
    download_jars "$clients/java/kafka-$2/pom.xml" "$cache/kafka-$2"
else
    install_jars
fi
install_venv
install_pipeline streams
CLIENTS_CACHE=$cache CORELOG_BIN=$corelog exec "$venv/bin/python" -B pipelines/adoption.py "$@"
