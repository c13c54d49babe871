#!/usr/bin/env bash
# prost-reflect 0.16.5: reading Protobuf's JSON mapping can store another number without an error.
#
# An integer just beyond the range of its 64-bit field is clamped, a quoted float beyond its range becomes infinity, and -0.0
# counts as the default of a proto3 field, so it is not encoded. protobuf-java-util 4.33.2 refuses the first two.
#
# Seen, after encoding and decoding {"u":18446744073709551616,"f":"1e39","d":-0.0}:
#   {"u":"18446744073709551615","f":"Infinity"}
#
# Needs Cargo and Python.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m venv venv
venv/bin/pip -q install grpcio-tools==1.76.0 >&2
echo 'syntax = "proto3"; message M { uint64 u = 1; float f = 2; double d = 3; }' >m.proto
venv/bin/python -m grpc_tools.protoc -I. -om.bin m.proto

cargo -q init --vcs none --name finding
cargo -q add prost-reflect@=0.16.5 --features serde
cargo -q add serde_json@=1.0.154
cat >src/main.rs <<'END'
use prost_reflect::{DescriptorPool, DynamicMessage, prost::Message};

fn main() {
    let pool = DescriptorPool::decode(&std::fs::read("m.bin").unwrap()[..]).unwrap();
    let kind = pool.get_message_by_name("M").unwrap();
    let mut json = serde_json::Deserializer::from_str(r#"{"u":18446744073709551616,"f":"1e39","d":-0.0}"#);
    let bytes = DynamicMessage::deserialize(kind.clone(), &mut json).unwrap().encode_to_vec();
    println!("{}", serde_json::to_string(&DynamicMessage::decode(kind, &bytes[..]).unwrap()).unwrap());
}
END
seen=$(cargo -q run)
echo "$seen"
[ "$seen" = '{"u":"18446744073709551615","f":"Infinity"}' ]
