#!/usr/bin/env bash
# Runs tiered storage on SeaweedFS with the Java client and librdkafka, kills nodes and the store, and restores from the bucket.
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
install_jars
install_venv
install_seaweedfs
CORELOG_BIN=$corelog CLIENTS_CACHE=$cache exec "$venv/bin/python" -B -u pipelines/tiering.py
