#!/usr/bin/env bash
# Builds the Dockerfile with Podman as the image `corelog`, on base images that are bootstrapped from Debian's archive.
#
# usage: build-image.sh prebuilt | compiled, in a new mount namespace and with the Podman configuration of `run`
set -euo pipefail
systems=$(realpath -m "${CARGO_TARGET_DIR:-target}")/debian

# Imports a minimal Debian system with further packages, as the official images are made. Further arguments are Podman's.
import_system() {
    local system=$systems/$1.tar
    if [ ! -e "$system" ]; then
        mmdebstrap --quiet --variant=minbase ${2:+--include=$2} --format=tar bookworm "$system.partial"
        mv "$system.partial" "$system"
    fi
    podman import --quiet "${@:3}" "$system" "localhost/$1"
}

toolchain=$(sed -n 's/^channel = "\(.*\)"/\1/p' rust-toolchain.toml)
grep -q "^ARG RUST_IMAGE=.*/rust:$toolchain-" tools/packaging/Dockerfile || { echo "the Dockerfile needs Rust $toolchain" >&2 && exit 1; }

mkdir -p "$systems"
import_system base "" --change ENV=PATH=/usr/local/bin:/usr/sbin:/usr/bin
options=(--build-arg BASE_IMAGE=localhost/base)

if [ "$1" = prebuilt ]; then
    binary=$(mktemp -d)
    trap 'rm -r "$binary"' EXIT
    strip -o "$binary/corelog" "$CORELOG_BIN"
    # The default Rust image is absent, so this fails unless the build stage is skipped.
    options+=(--build-context "binary=$binary")
else
    # The packages of the official slim image, with this machine's toolchain and crates. Optimizing would take half an hour.
    import_system rust ca-certificates,gcc,libc6-dev --change ENV=PATH=/rust/bin:/usr/sbin:/usr/bin \
        --change ENV=CARGO_HOME=/cargo --change ENV=CARGO_NET_OFFLINE=true --change ENV=RUSTFLAGS=-Copt-level=0
    cargo fetch --locked
    options+=(--build-arg RUST_IMAGE=localhost/rust --build-arg PROFILE=dev --volume "$(rustc --print sysroot):/rust:ro")
    options+=(--volume "${CARGO_HOME:-$HOME/.cargo}/registry:/cargo/registry")
fi

podman build --isolation chroot --network host --pull=never --layers=false --format docker "${options[@]}" \
    --file tools/packaging/Dockerfile --ignorefile tools/packaging/Dockerfile.dockerignore --tag corelog .
