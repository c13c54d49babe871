#!/usr/bin/env bash
# rdkafka-sys 4.10.0 links its bundled librdkafka statically, but also leaves a shared one in its link search path. Cargo puts
# that path into LD_LIBRARY_PATH, so a kcat that a test or `cargo run` starts loads it, and loses TLS and most of SASL.
#
# Seen with Debian 12's kcat 1.7.1: `kcat -V` lists the feature ssl. Under `cargo run`, it shows librdkafka 2.12.1 without it.
#
# Needs Rust, make, a C++ compiler and a dynamically linked kcat.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cargo init --quiet --name probe --vcs none
echo 'rdkafka-sys = { version = "=4.10.0", default-features = false }' >>Cargo.toml
echo 'fn main() { std::process::Command::new("kcat").arg("-V").status().unwrap(); }' >src/main.rs

outside=$(kcat -V | grep ^Version)
inside=$(CARGO_TARGET_DIR=$dir/target CFLAGS=-O0 CXXFLAGS=-O0 cargo run --quiet | grep ^Version)
printf '%s\n' "$outside" "$inside"
[[ $outside == *,ssl,* && $inside == *"librdkafka 2.12.1"* && $inside != *,ssl,* ]]
