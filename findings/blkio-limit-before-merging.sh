#!/usr/bin/env bash
# The block I/O controller of cgroup v1 (seen on Linux 7.3, with ext4): its limit on writes per second counts operations before
# the block layer merges them, while the device's statistics count them afterwards. A device can therefore be at its limit
# although iostat shows a small fraction of it.
#
# Seen, for one syncfs of 2,000 files of 100 bytes at a limit of 1,000 writes/s:
#   81 writes in 1916 ms
#
# Corelog's limited disk uses this controller. Each segment that rolls has three such files, and commits wait behind them, so
# write-back syncs them in small groups.
# Needs root, for a loop device. The subject is the running kernel, so nothing is installed.
set -euo pipefail
rule=/sys/fs/cgroup/blkio/blkio.throttle.write_iops_device
[ -w $rule ] || { echo "this needs root and cgroup v1" >&2 && exit 2; }

work=$(mktemp -d -p /var/tmp)
number=
trap '[ -z "$number" ] || echo "$number 0" >$rule; umount -q "$work/mount" || true; rm -rf "$work"' EXIT
echo "Linux $(uname -r)"

mkdir "$work/mount"
truncate -s 1G "$work/image"
mkfs.ext4 -q -b 4096 "$work/image"
mount -o loop,noinit_itable "$work/image" "$work/mount"
number=$(mountpoint -d "$work/mount")
completed_writes() { awk '{ print $5 }' "/sys/dev/block/$number/stat"; }

for file in $(seq 2000); do printf '%100s' '' >"$work/mount/$file"; done
echo "$number 1000" >$rule
before=$(completed_writes)
started=$(date +%s%3N)
sync -f "$work/mount"
elapsed=$(($(date +%s%3N) - started))
writes=$(($(completed_writes) - before))

echo "$writes writes in $elapsed ms"
((elapsed >= 1800 && writes < 500)) || { echo "the behaviour has changed" >&2 && exit 1; }
