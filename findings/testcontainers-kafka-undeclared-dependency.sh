#!/usr/bin/env bash
# testcontainers 4.15.0 for Python: its Kafka module cannot be imported after `pip install testcontainers[kafka]`.
#
# The module compares image versions with `packaging`, which neither the package nor its extra requires. pytest depends on
# `packaging`, so this shows only in plain scripts and with unittest.
#
# Seen, importing testcontainers.community.kafka in a new virtual environment:
#   testcontainers[kafka] alone    ModuleNotFoundError: No module named 'packaging'
#   with packaging 25.0            succeeds
#
# Needs Python 3.11 with venv.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m venv venv
import_module() { venv/bin/python -c 'import testcontainers.community.kafka'; }

venv/bin/pip install --quiet --disable-pip-version-check 'testcontainers[kafka]==4.15.0' docker==7.2.0
output=$(import_module 2>&1 || true)
grep "ModuleNotFoundError: No module named 'packaging'" <<<"$output"

venv/bin/pip install --quiet --disable-pip-version-check packaging==25.0
import_module
echo "with packaging, the import succeeds"
