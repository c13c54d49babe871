#!/usr/bin/env bash
# Exchanges Avro, Protobuf and JSON Schema records between Python, JavaScript and Go clients and `corelog`, through the schema
# registries of three nodes. Evolves the schemas while nodes are killed.
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
install_venv "$clients/schemas" "$cache/schemas-venv"
install_node "$clients/schemas" "$cache/schemas-node"
install_go "$clients/schemas" "$cache/schemas-go"
CORELOG_BIN=$corelog CLIENTS_CACHE=$cache PYTHONPATH=$clients/pipelines exec "$cache/schemas-venv/bin/python" -B -u schemas/scenario.py
