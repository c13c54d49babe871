#!/usr/bin/env bash
# Runs the examples of docs/coordination.md and of key order in docs/queues.md against three nodes, and lets processes compete
# for a counter and a lock while nodes are killed.
#
# usage: coordination.sh
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
install_jars
install_venv
CORELOG_BIN=$corelog CLIENTS_CACHE=$cache exec "$venv/bin/python" -B -u pipelines/coordination.py
