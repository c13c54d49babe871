#!/usr/bin/env bash
# mimalloc 3.7.3 (crate mimalloc 3.7.3) shifts the first block of a page by a multiple of 128 bytes, to spread large blocks over
# the CPU's cache sets. So no block is aligned to 4 KiB by itself any more: a request with that alignment, such as a buffer for
# O_DIRECT, is padded by 4,095 bytes and moves to a larger size class. mimalloc 3.3.2 (crate 0.1.52) packs such buffers.
#
# Seen, as the smallest distance in KiB between buffers of 4, 8, 16 and 32 KiB that are aligned to 4 KiB:
#   0.1.52, default: 4 8 16 32
#   3.7.3, default: 8 12 20 40
#   3.7.3, MI_PAGE_LARGE_CACHE_OFFSET=0: 4 8 16 32
#
# Corelog compiles mimalloc with that definition; see .cargo/config.toml. Needs Rust and a C compiler.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

mkdir src
cat >src/main.rs <<'END'
use std::alloc::{GlobalAlloc, Layout};

fn distance_kib(size_kib: usize) -> String {
    let layout = Layout::from_size_align(size_kib << 10, 4096).unwrap();
    let mut addresses: Vec<usize> = (0..64).map(|_| unsafe { mimalloc::MiMalloc.alloc(layout) } as usize).collect();
    addresses.sort();

    let distance = addresses.windows(2).map(|pair| pair[1] - pair[0]).min().unwrap();
    (distance >> 10).to_string()
}

fn main() {
    println!("{}", [4, 8, 16, 32].map(distance_kib).join(" "));
}
END

# run CRATE_VERSION SYS_VERSION [DEFINITION]
run() {
    cat >Cargo.toml <<END
[package]
name = "aligned"
edition = "2024"

[dependencies]
mimalloc = { version = "=$1", default-features = false }
libmimalloc-sys = "=$2"
END
    echo "$1, ${3:-default}: $(MIMALLOC_DEFINES=${3:-} cargo run --quiet --target-dir target)" | tee -a seen
}

run 0.1.52 0.1.49
run 3.7.3 3.7.3
run 3.7.3 3.7.3 MI_PAGE_LARGE_CACHE_OFFSET=0

diff - seen <<'END'
0.1.52, default: 4 8 16 32
3.7.3, default: 8 12 20 40
3.7.3, MI_PAGE_LARGE_CACHE_OFFSET=0: 4 8 16 32
END
