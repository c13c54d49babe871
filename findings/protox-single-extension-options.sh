#!/usr/bin/env bash
# protox-parse 0.10.0: options after a single extension number are a syntax error, but not after a range.
#
# protoc accepts both, and its own descriptor.proto has the first form, so protox-parse cannot read that file.
#
# Seen, also with protoc of grpcio-tools 1.76.0, which compiles both:
#   extensions 5 to 5 [verification = UNVERIFIED];   parsed
#   extensions 5 [verification = UNVERIFIED];        expected 'to', ',' or ';', but found '['
#
# Needs Cargo and Python.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m venv venv
venv/bin/pip -q install grpcio-tools==1.76.0 >&2
echo 'syntax = "proto2"; message M { extensions 5 to 5 [verification = UNVERIFIED]; }' >range.proto
echo 'syntax = "proto2"; message M { extensions 5 [verification = UNVERIFIED]; }' >single.proto
for file in range.proto single.proto; do
    venv/bin/python -m grpc_tools.protoc -I. -o/dev/null "$file"
done

cargo -q init --vcs none --name finding
cargo -q add protox-parse@=0.10.0
cat >src/main.rs <<'END'
fn main() {
    for name in ["range.proto", "single.proto"] {
        match protox_parse::parse(name, &std::fs::read_to_string(name).unwrap()) {
            Ok(_) => println!("parsed"),
            Err(error) => println!("{error}"),
        }
    }
}
END
seen=$(cargo -q run)
echo "$seen"
[ "$seen" = $'parsed\n'"expected 'to', ',' or ';', but found '['" ]
