#!/usr/bin/env bash
# Builds the package, and takes it from installation to purge in a Debian system whose PID 1 is systemd.
#
# usage: deb.sh SYSTEM.tar WORK-DIRECTORY
set -euo pipefail
work=$2
root=$work/root

step() { echo "== $*"; }
fail() { echo "FAILED: $*" >&2 && exit 1; }
inside() { nsenter --target "$init" --all env -i PATH=/usr/sbin:/usr/bin "$@"; }
property() { inside systemctl show --value --property "$1" corelog; }
running_version() { inside "/proc/$(property MainPID)/exe" --version; }
has() { [ "$(property "$1")" = "$2" ]; }
# shellcheck disable=SC2053 # The expected value is a pattern.
expect() { [[ $1 == $2 ]] || fail "expected '$2', found '$1'"; }
await() {
    local deadline=$((SECONDS + 120))
    until "$@" 2>/dev/null; do
        [ $SECONDS -lt $deadline ] || fail "timed out waiting for: $*"
        sleep 0.3
    done
}

# Appends a record, and checks that all earlier ones are there.
produced=0
produce_and_check() {
    produced=$((produced + 1))
    echo $produced | inside corelog produce events
    expect "$(inside corelog consume events --exit)" "$(seq $produced)"
}

# Runs as PID 1 of the new namespaces. Kernel settings are read-only there, so that booting cannot change the host's.
start_systemd() {
    mount --bind "$1" "$1" && cd "$1"
    mount -t proc proc proc
    mount --bind -o ro proc/sys proc/sys
    mount -t sysfs -o ro sysfs sys
    mount -t cgroup2 cgroup2 sys/fs/cgroup
    mount -t tmpfs -o mode=755 tmpfs dev
    cp -a /dev/{null,zero,full,random,urandom,tty} dev
    mkdir dev/{pts,shm}
    mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    pivot_root . mnt
    umount --lazy /mnt
    exec env -i container=other /lib/systemd/systemd
}

# systemd manages only the control group that it starts in.
cgroup=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET)/corelog-packaging-$$
init=
has_init() { init=$(<"/proc/$container/task/$container/children") && init=${init// /} && [ -n "$init" ]; }
has_booted() { [[ $(inside systemctl is-system-running) =~ ^(running|degraded)$ ]]; }
boot() {
    mkdir "$cgroup"
    (
        echo $BASHPID >"$cgroup/cgroup.procs"
        exec unshare --mount --net --pid --ipc --uts --cgroup --fork --kill-child \
            bash -ec "$(declare -f start_systemd); start_systemd '$root'"
    ) </dev/null &
    container=$!
    await has_init
    await test "/proc/$init/root" -ef "$root"
    await has_booted
}
kill_system() {
    kill -KILL "$init"
    wait "$container" 2>/dev/null || true
    init=
    await find "$cgroup" -depth -type d -delete
}
clean_up() {
    local status=$?
    [ -n "$init" ] || return 0
    [ $status -eq 0 ] || inside journalctl --no-pager --lines 40 || true
    kill_system
}
trap clean_up EXIT

step build
mkdir "$root"
tar -xf "$1" -C "$root"
cp "$(tools/packaging/build-deb --fast)" "$root/first.deb"
# That tag applies only to uploads to Debian.
lintian --allow-root --fail-on error,warning --suppress-tags initial-upload-closes-no-bugs "$root/first.deb"
# A later version with another default configuration.
dpkg-deb --raw-extract "$root/first.deb" "$work/next"
sed -i 's/^Version: .*/&+next/' "$work/next/DEBIAN/control"
echo '# A new default.' >>"$work/next/etc/corelog/server.properties"
dpkg-deb -Znone --build "$work/next" "$root/next.deb"

# The package of the previous release, with the unit and the maintainer scripts of that time.
mkdir "$work/previous"
tests/previous-release --sources "$work/previous"
previous=$(tests/previous-release)
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
package=$(CORELOG_BIN=$previous CARGO_TARGET_DIR=$target "$work/previous/tools/packaging/build-deb" --fast)
mv "$package" "$root/previous.deb"

step install
boot
inside dpkg --install /first.deb
expect "$(property ActiveState) $(property UnitFileState)" "inactive disabled"
expect "$(inside stat -c '%U:%G %a' /etc/corelog)" "root:corelog 750"
expect "$(inside zcat /usr/share/man/man1/corelog-start.1.gz)" "*peer*secret*file*"
# shellcheck disable=SC2016 # The inner shell expands it.
expect "$(inside bash -c '. /usr/share/bash-completion/completions/corelog
    COMP_WORDS=(corelog top) COMP_CWORD=1; _corelog corelog top corelog; echo "${COMPREPLY[*]}"')" topic
expect "$(inside systemd-analyze verify --man=no corelog.service corelog-mirror.service 2>&1)" ""
# The threshold is an exposure of 1.5 out of 10.
inside systemd-analyze security --threshold=15 corelog.service | tail -1

step start
# With this option, the broker fails instead of falling back to epoll.
echo 'CORELOG_OPTIONS="--io-backend io-uring --memory '$((64 * $(nproc) + 128))'MiB"' >"$root/etc/default/corelog"
inside systemctl enable --now corelog
expect "$(property ActiveState) $(property StatusText)" "active Serving"
produce_and_check
process=$work/process
ln -s "/proc/$init/root/proc/$(property MainPID)" "$process"
expect "$(stat -L -c %u "$process")" "$(inside id -u corelog)"
expect "$(<"$process/status")" "*CapEff:?0000000000000000*NoNewPrivs:?1*Seccomp:?2*"
expect "$(ls -l "$process/fd/")" "*io_uring*"
for task in "$process"/task/*; do
    [[ $(nproc) -gt 1 && $(<"$task/comm") != shard-* ]] || sed -n 's/^Cpus_allowed_list:\t//p' "$task/status"
done | sort -u >"$work/cpus"
expect "$(grep -cx '[0-9]*' "$work/cpus")" "$(nproc)"
journal=$(find "$process/fd/" -lname '*/shard-0/journal-*' -printf '%f' -quit)
o_direct=$(python3 -c 'import os; print(os.O_DIRECT)')
(($(sed -n 's/^flags:\t//p' "$process/fdinfo/$journal") & o_direct)) || fail "the journal is not opened with O_DIRECT"
expect "$(inside nsenter --target "$(property MainPID)" --mount touch /etc/corelog/file 2>&1)" "*Read-only file system"
await inside journalctl --unit corelog --grep 'ready 127.0.0.1:9092'
expect "$(inside journalctl --unit corelog | grep -E 'WARN|ERROR' | grep -v 'this is a development build' || true)" ""

step restart
inside systemctl restart corelog
produce_and_check
inside systemctl kill --signal KILL corelog
await has NRestarts 1
await has ActiveState active
produce_and_check

step "boot after a crash"
kill_system
boot
await has ActiveState active
produce_and_check

step upgrade
echo 'num.partitions=7' >>"$root/etc/corelog/server.properties"
before=$(property MainPID)
inside dpkg --force-confold --install /next.deb
[ "$(property MainPID)" != "$before" ] || fail "the upgrade did not restart the broker"
expect "$(inside corelog config get broker:1 num.partitions)" "*num.partitions?7*"
expect "$(<"$root/etc/corelog/server.properties.dpkg-dist")" "*A new default."
produce_and_check

step "corrupt data is not retried"
inside systemctl stop corelog
expect "$(property Result) $(property ExecMainStatus)" "success 0"
cp -a "$root/var/lib/corelog" "$work/backup"
for file in "$root"/var/lib/corelog/shard-*/journal-*; do truncate --size 0 "$file"; done
! inside systemctl start corelog || fail "the broker started without its journals"
expect "$(property ActiveState) $(property ExecMainStatus)" "failed 65"
rm -r "$root/var/lib/corelog"
mv "$work/backup" "$root/var/lib/corelog"

step "a stopped broker stays stopped in a reinstallation"
inside systemctl reset-failed corelog
inside dpkg --install /next.deb
expect "$(property ActiveState)" inactive
inside systemctl start corelog

step "remove and install again"
inside dpkg --remove corelog
expect "$(property ActiveState) $(property MainPID)" "inactive 0"
inside dpkg --install /next.deb
inside systemctl start corelog
expect "$(inside corelog config get broker:1 num.partitions)" "*num.partitions?7*"
produce_and_check

step "purge and install again"
expect "$(inside dpkg --purge corelog)" "*/var/lib/corelog*were kept*"
expect "$(cd "$root" && find etc usr -name '*corelog*')" ""
inside dpkg --install /first.deb
inside systemctl start corelog
produce_and_check

step "upgrade from the previous release"
inside dpkg --purge corelog
rm -r "$root/var/lib/corelog"
inside dpkg --install /previous.deb
inside systemctl enable --now corelog
expect "$(running_version)" "$("$previous" --version)"
produced=0
produce_and_check
inside dpkg --install /first.deb
expect "$(property ActiveState) $(property UnitFileState)" "active enabled"
expect "$(running_version)" "$("$CORELOG_BIN" --version)"
produce_and_check

step "the commented settings form a cluster"
inside systemctl stop corelog
rm -r "$root/var/lib/corelog"
sed -i -E '/^#(node|corelog\.peer|default|min)\./s/^#//; s/secret=$/&0123456789abcdef/
    s/a\.example/127.0.0.1/; s/b\.example:9093/127.0.0.1:9193/; s/c\.example:9093/127.0.0.1:9293/' \
    "$root/etc/corelog/server.properties"
inside systemctl start --no-block corelog
await has StatusText "Waiting for the seeds to respond"
expect "$(property ActiveState)" activating
for id in 2 3; do
    address=127.0.0.1:9$((id - 1))9
    inside systemd-run --quiet corelog start --config /etc/corelog/server.properties --node-id $id --data-dir /srv/$id \
        --listen "${address}2" --peer-listen "${address}3" --peer-advertise "${address}3" --cores 1 --metrics off
done
await has ActiveState active
await inside corelog topic create events --replication-factor 3
produced=0
produce_and_check
step passed
