#!/usr/bin/env bash
# Adopts and exports a cluster that began on ZooKeeper, with old message formats. pipelines/adoption_history.py has the steps.
#
# usage: adoption_history.sh [--keep /DIRECTORY]      (copies Kafka's directories there before the adoption)
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
download_jars "$clients/java/kafka-3.9/pom.xml" "$cache/kafka-3.9"
install_jars
install_venv
CLIENTS_CACHE=$cache CORELOG_BIN=$corelog exec "$venv/bin/python" -B pipelines/adoption_history.py "$@"
