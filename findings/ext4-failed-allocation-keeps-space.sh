#!/usr/bin/env bash
# ext4 (seen on Linux 7.3, formatted by e2fsprogs 1.47.0): an fallocate that fails with ENOSPC keeps all the space that it got,
# and lengthens the file. XFS (xfsprogs 6.1.0) leaves the file and the free space unchanged.
#
# Seen, for an allocation of 1 GiB in an empty file on a volume of 400 MiB:
#   ext4: ENOSPC, the file has grown, the disk is full
#   xfs: ENOSPC, the file is empty, the disk has space
#
# Corelog removes or shortens a journal file whose allocation has failed, because write-back needs that space.
# Needs root, for a loop device, and mkfs.xfs. The subject is the running kernel, so nothing is installed.
set -euo pipefail
work=$(mktemp -d -p /var/tmp)
trap 'umount -q "$work/mount" || true; rm -rf "$work"' EXIT
mkdir "$work/mount"
echo "Linux $(uname -r), $(mkfs.ext4 -V 2>&1 | head -1), $(mkfs.xfs -V)"

for system in ext4 xfs; do
    rm -f "$work/image"
    truncate -s 400M "$work/image"
    "mkfs.$system" -q "$work/image"
    mount -o loop "$work/image" "$work/mount"
    python3 - "$work/mount" $system <<'END' | tee -a "$work/seen"
import errno, os, shutil, sys

file = os.open(f"{sys.argv[1]}/file", os.O_CREAT | os.O_WRONLY)
try:
    os.posix_fallocate(file, 0, 1 << 30)
    result = "success"
except OSError as error:
    result = errno.errorcode[error.errno]

length = "has grown" if os.fstat(file).st_size > 0 else "is empty"
space = "has space" if shutil.disk_usage(sys.argv[1]).free > 1 << 20 else "is full"
print(f"{sys.argv[2]}: {result}, the file {length}, the disk {space}")
END
    umount "$work/mount"
done

diff - "$work/seen" <<'END'
ext4: ENOSPC, the file has grown, the disk is full
xfs: ENOSPC, the file is empty, the disk has space
END
