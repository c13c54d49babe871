#!/usr/bin/env bash
# ext4 (seen on Linux 7.3, formatted by e2fsprogs 1.47.0): a limit on reads delays synced writes to a file that needs no read.
#
# A direct write to preallocated space of another file reads that file's extent tree while it holds the running transaction open,
# so no transaction can commit until the read is admitted.
# EXT4_IOC_PRECACHE_EXTENTS reads the tree outside of a transaction, and Corelog calls it first.
#
# Seen, with two reads per second and another reader:
#   precache False: a synced write took over 300 ms: True
#   precache True: a synced write took over 300 ms: False
#
# Needs root and cgroup v1. The subject is the running kernel, so nothing is installed.
set -euo pipefail
PATH=$PATH:/usr/sbin
rule=/sys/fs/cgroup/blkio/blkio.throttle.read_iops_device
[ -w $rule ] || { echo "this needs root and cgroup v1" >&2 && exit 2; }

work=$(mktemp -d -p /dev/shm)
number=
trap '[ -z "$number" ] || echo "$number 0" >$rule; umount -q "$work/mount" || true; rm -rf "$work"' EXIT
echo "Linux $(uname -r)"

mkdir "$work/mount"
truncate -s 256M "$work/image"
mkfs.ext4 -q -b 4096 "$work/image"
mount -o loop,noinit_itable "$work/image" "$work/mount"
number=$(mountpoint -d "$work/mount")

python3 - "$work/mount" "$(findmnt -no SOURCE "$work/mount")" $rule "$number" <<'END'
import fcntl, mmap, os, subprocess, sys, threading, time
from pathlib import Path

mount, device, rule, number = sys.argv[1:]
PRECACHE_EXTENTS = 0x6612
FLAGS = os.O_CREAT | os.O_RDWR | os.O_DIRECT
block = mmap.mmap(-1, 4096)

for precache in False, True:
    segment = os.open(f"{mount}/segment-{precache}", FLAGS)
    journal = os.open(f"{mount}/journal-{precache}", FLAGS | os.O_DSYNC)
    other = os.open(f"{mount}/other", FLAGS)
    os.pwrite(other, block, 0)
    for extent in range(16):
        os.pwrite(segment, block, extent * 8192)
    os.posix_fallocate(segment, 31 * 4096, 1 << 20)

    # Freezing empties ext4's own journal, which pins the extent tree. The write reads the other file's metadata back.
    for option in "--freeze", "--unfreeze":
        subprocess.run(["fsfreeze", option, mount], check=True)
    subprocess.run(["blockdev", "--flushbufs", device], check=True)
    os.write(journal, block)

    def append():
        if precache:
            fcntl.ioctl(segment, PRECACHE_EXTENTS)
        os.pwrite(segment, block, 31 * 4096)

    Path(rule).write_text(f"{number} 2")
    threads = [threading.Thread(target=os.preadv, args=(other, [mmap.mmap(-1, 4096)], 0)) for _ in range(4)]
    threads.append(threading.Timer(0.1, append))
    for thread in threads:
        thread.start()

    longest = 0
    while any(thread.is_alive() for thread in threads):
        began = time.monotonic()
        os.write(journal, block)
        longest = max(longest, time.monotonic() - began)
        time.sleep(0.02)
    Path(rule).write_text(f"{number} 0")

    print(f"precache {precache}: a synced write took over 300 ms: {longest > 0.3}")
    assert (longest > 0.3) != precache, "the behaviour has changed"
END
