#!/usr/bin/env bash
# Measures slow consumers that replay many remote partitions. `--help` lists the options.
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
install_venv
install_seaweedfs
CORELOG_BIN=$corelog CLIENTS_CACHE=$cache exec "$venv/bin/python" -B -u pipelines/remote_replay.py "$@"
