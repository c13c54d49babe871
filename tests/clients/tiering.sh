#!/usr/bin/env bash
# Runs tiered storage on SeaweedFS with the Java client and librdkafka, kills nodes and the store, and restores from the bucket.
#
# Uses `weed` from the PATH, or else installs it from conda-forge with micromamba.
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
install_jars
install_venv

seaweedfs=$cache/seaweedfs-4.18
PATH=$PATH:$seaweedfs/bin
if ! command -v weed >/dev/null; then
    command -v micromamba >/dev/null || { echo "needs SeaweedFS or micromamba"; exit 77; }
    micromamba create --quiet --yes --prefix "$seaweedfs" --channel conda-forge seaweedfs=4.18
fi
CORELOG_BIN=$corelog CLIENTS_CACHE=$cache exec "$venv/bin/python" -B -u pipelines/tiering.py
