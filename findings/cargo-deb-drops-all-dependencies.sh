#!/usr/bin/env bash
# cargo-deb 3.8.0 with dpkg-dev 1.21: one shared library from outside Debian removes all of `$auto` from a package's dependencies.
#
# dpkg-shlibdeps fails on a library that belongs to no package. cargo-deb prints a warning, exits with 0, and writes a package that does
# not even depend on libc6. Every Rust binary needs libgcc_s, so a second GCC in the loader's path is enough. cargo-deb passes `-xlibgcc`,
# which excludes that package from the result, but not from the search.
#
# Seen, for a program that prints one line, with a copy of libgcc_s.so.1 in its run path:
#   without the copy    exit status 0, Depends has libc6
#   with the copy       exit status 0, "No $auto deps", Depends is empty
#
# Needs Debian with dpkg-dev, and Rust.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cargo install --quiet --locked --debug --no-default-features --features gzip --root tools cargo-deb@3.8.0

cargo new --quiet --vcs none hello
cd hello
mkdir own
system=/lib/$(dpkg-architecture --query DEB_HOST_MULTIARCH)
export RUSTFLAGS="-Clink-arg=-Wl,-rpath,$PWD/own:$system" CARGO_TARGET_DIR=$PWD/target
dependencies() { dpkg-deb --field "$(../tools/bin/cargo-deb --compress-type gzip --maintainer Nobody 2>log)" Depends; }

dependencies | grep libc6

cp "$system/libgcc_s.so.1" own
found=$(dependencies)
grep -F "No \$auto deps" log
[ -z "$found" ]
echo "with its own libgcc_s, the package has no dependencies"
