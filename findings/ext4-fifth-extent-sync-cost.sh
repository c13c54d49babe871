#!/usr/bin/env bash
# ext4 (seen on Linux 7.3, formatted by e2fsprogs 1.47.0): syncing direct writes into preallocated space costs one more
# logged block per file once the file has more than four extents.
#
# The inode holds four extents, and 16 inodes share a block. Further extents move to a block of their own, which each write
# changes, because it converts unwritten space. An extent has at most 128 MiB, so a file cannot avoid this by being
# contiguous, and the cost of appending to it rises at a few hundred MiB at the latest.
#
# Seen, for rounds of one 64 KiB write to each of 16 files followed by their syncs:
#   64 MiB preallocated: 2 blocks per transaction
#   768 MiB preallocated: 18 blocks per transaction
#
# Corelog's commits write only to journal files, whose default size of 64 MiB fits into one extent.
# Needs root, for a loop device. The subject is the running kernel, so nothing is installed.
set -euo pipefail
work=$(mktemp -d -p /var/tmp)
trap 'umount -q "$work/mount" || true; rm -rf "$work"' EXIT
mkdir "$work/mount"
echo "Linux $(uname -r), $(mkfs.ext4 -V 2>&1 | head -1)"

# Prints the mean number of blocks per journal transaction for files of $1 MiB.
measure() {
    rm -f "$work/image"
    truncate -s 16G "$work/image"
    mkfs.ext4 -q -b 4096 -I 256 -E lazy_itable_init=1,lazy_journal_init=1 "$work/image"
    mount -o loop,noinit_itable "$work/image" "$work/mount"
    python3 - "$work/mount" "$1" <<'END'
import mmap, os, sys

files = [os.open(f"{sys.argv[1]}/{n}", os.O_CREAT | os.O_WRONLY | os.O_DIRECT) for n in range(16)]
for file in files:
    os.posix_fallocate(file, 0, int(sys.argv[2]) << 20)

data = mmap.mmap(-1, 64 << 10)
for number in range(200):
    for file in files:
        os.pwrite(file, data, number * len(data))
    for file in files:
        os.fdatasync(file)
END
    local device
    device=$(findmnt -no SOURCE "$work/mount")
    awk '/[0-9] blocks per transaction/ { print $1 }' "/proc/fs/jbd2/${device#/dev/}-8/info"
    umount "$work/mount"
}

small=$(measure 64)
large=$(measure 768)
echo "64 MiB preallocated: $small blocks per transaction"
echo "768 MiB preallocated: $large blocks per transaction"
((small <= 4 && large >= small + 14)) || { echo "the behaviour has changed" >&2 && exit 1; }
