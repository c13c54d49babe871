#!/usr/bin/env bash
# Linux 7.3, ext4 from e2fsprogs 1.47. Needs root, for a loop device.
#
# A buffered read with RWF_NOWAIT sleeps until the disk has delivered the file's extent tree, if that does not fit into the inode
# (more than four extents). It starts read-ahead, which maps the blocks synchronously. io_uring first tries each read in this way, in
# the submitting thread, so an event loop stops for a disk read. Corelog therefore sends large reads to a worker thread.
#
# Seen:
#   extents 1: slept False
#   extents 16: slept True
set -euo pipefail
PATH=$PATH:/usr/sbin
dir=$(mktemp -d)
trap 'umount -q "$dir/mount" || true; rm -r "$dir"' EXIT
mkdir "$dir/mount"
truncate -s 64M "$dir/image"
mkfs.ext4 -q -b 4096 "$dir/image"
mount -o loop "$dir/image" "$dir/mount"

python3 - "$dir/mount" <<'END'
import os, sys
for extents in (1, 16):
    for number in range(50):
        file = os.open(f"{sys.argv[1]}/{extents}-{number}", os.O_CREAT | os.O_WRONLY)
        for extent in range(extents):
            os.pwrite(file, b"x" * 4096, extent * 8192)
END

# Mounting again empties the caches.
umount "$dir/mount"
mount -o loop,ro "$dir/image" "$dir/mount"

# With a real-time priority, the loop device's thread cannot finish a read by preempting this one.
seen=$(chrt -f 1 python3 - "$dir/mount" <<'END'
import contextlib, os, resource, sys
sleeps = lambda: resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw
for extents in (1, 16):
    slept = 0
    for number in range(50):
        file = os.open(f"{sys.argv[1]}/{extents}-{number}", os.O_RDONLY)
        before = sleeps()
        with contextlib.suppress(BlockingIOError):
            os.preadv(file, [bytearray(4096)], 0, os.RWF_NOWAIT)
        slept += sleeps() > before
    print(f"extents {extents}: slept {slept > 25}")
END
)
echo "$seen"
[ "$seen" = $'extents 1: slept False\nextents 16: slept True' ]
