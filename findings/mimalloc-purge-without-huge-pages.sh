#!/usr/bin/env bash
# mimalloc 3.7.3 (crate mimalloc 3.7.3) returns free memory to the kernel only in whole, aligned units of 2 MiB if the system
# allows transparent huge pages. It does so even in a process that has disabled them with prctl(PR_SET_THP_DISABLE) before it
# starts, and so has no huge page to protect. mimalloc 3.3.2 (crate 0.1.52) returns units of 64 KiB.
#
# Seen, after 300 blocks of 600 KiB were written, all but every third freed, and a collection forced:
#   0.1.52, default: most is returned
#   3.7.3, default: most stays resident
#   3.7.3, MIMALLOC_ARENA_PURGE_MIN_SIZE=64: most is returned
#
# Corelog sets that option; see tools/src/allocator.rs. Needs Rust, a C compiler, and huge pages set to `always` or `madvise`.
set -euo pipefail
if grep -qF '[never]' /sys/kernel/mm/transparent_hugepage/enabled; then
    echo "transparent huge pages are off on this system" >&2
    exit 77
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# build CRATE_VERSION SYS_VERSION SYS_FEATURES
build() {
    mkdir -p "$work/$1/src"
    cat >"$work/$1/Cargo.toml" <<END
[package]
name = "purge"
edition = "2024"

[dependencies]
mimalloc = { version = "=$1", default-features = false }
libmimalloc-sys = { version = "=$2", features = [$3] }
END
    cat >"$work/$1/src/main.rs" <<'END'
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn status(field: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}

fn main() {
    assert_eq!(status("THP_enabled:"), 0);
    let mut blocks: Vec<Vec<u8>> = (0..300).map(|_| vec![1; 600 << 10]).collect();
    let before = status("RssAnon:");

    for (index, block) in blocks.iter_mut().enumerate() {
        if index % 3 != 0 {
            *block = Vec::new();
        }
    }
    unsafe { libmimalloc_sys::mi_collect(true) };

    let after = status("RssAnon:");
    eprintln!("{} MiB before, {} MiB after", before >> 10, after >> 10);
    println!("most {}", if after < before / 2 { "is returned" } else { "stays resident" });
    drop(blocks);
}
END
    (cd "$work/$1" && cargo build --quiet --target-dir target)
}

# run CRATE_VERSION [VARIABLE=VALUE]. 41 is PR_SET_THP_DISABLE, which survives the exec.
run() {
    echo "$1, ${2:-default}: $(env "${@:2}" python3 -c '
import ctypes, os, sys
assert ctypes.CDLL(None).prctl(41, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0
os.execv(sys.argv[1], sys.argv[1:])' "$work/$1/target/debug/purge")" | tee -a "$work/seen"
}

build 0.1.52 0.1.49 '"extended"'
build 3.7.3 3.7.3 ''
run 0.1.52
run 3.7.3
run 3.7.3 MIMALLOC_ARENA_PURGE_MIN_SIZE=64

diff - "$work/seen" <<'END'
0.1.52, default: most is returned
3.7.3, default: most stays resident
3.7.3, MIMALLOC_ARENA_PURGE_MIN_SIZE=64: most is returned
END
