#!/usr/bin/env bash
# prost-reflect 0.16.5: a descriptor that protoc has compiled is refused if a proto3 message has the fields `_id` and `id`.
#
# Their JSON names are `Id` and `id`, which protoc tells apart. prost-reflect compares the names without case and underscores,
# whatever their JSON names are. Change events from MongoDB commonly have both fields.
#
# Seen, with protoc of grpcio-tools 1.76.0:
#   camel-case name of field '_id' conflicts with field 'id'
#
# Needs Cargo and Python.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m venv venv
venv/bin/pip -q install grpcio-tools==1.76.0 >&2
echo 'syntax = "proto3"; message M { string _id = 1; string id = 2; }' >m.proto
venv/bin/python -m grpc_tools.protoc -I. -om.bin m.proto

cargo -q init --vcs none --name finding
cargo -q add prost-reflect@=0.16.5
cat >src/main.rs <<'END'
fn main() {
    match prost_reflect::DescriptorPool::decode(&std::fs::read("m.bin").unwrap()[..]) {
        Ok(_) => println!("loaded"),
        Err(error) => println!("{error}"),
    }
}
END
seen=$(cargo -q run)
echo "$seen"
[ "$seen" = "camel-case name of field '_id' conflicts with field 'id'" ]
