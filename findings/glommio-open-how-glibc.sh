#!/usr/bin/env bash
# glommio 0.9.0: the bundled liburing does not compile with glibc 2.43, and the obvious fix breaks older glibc.
#
# Its configure script defines `struct open_how` itself unless <fcntl.h> has the type, which it does since glibc 2.43.
# The sources then never see a definition. Passing `-include linux/openat2.h` supplies one, but configure ignores
# CFLAGS, so with older glibc the type is defined twice.
#
# Seen:                          no flags                               -include linux/openat2.h
#   glibc 2.36 (Debian 12)       compiles                               redefinition of 'struct open_how'
#   glibc 2.43 (Debian testing)  incomplete type 'struct open_how'      compiles
#
# Needs cargo and gcc. Checks the row that applies to the installed glibc.
set -euo pipefail
export LC_ALL=C
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
CARGO_HOME=$dir/cargo cargo info --quiet glommio@0.9.0 >/dev/null
tar -xf cargo/registry/cache/*/glommio-0.9.0.crate
cd glommio-0.9.0/liburing

compile() {
    CFLAGS="$*" ./configure >/dev/null 2>&1
    if gcc "$@" -fsyntax-only -Isrc/include ../rusturing.c 2>&1; then echo compiles; fi
}
plain=$(compile)
with_header=$(compile -include linux/openat2.h)
glibc=$(getconf GNU_LIBC_VERSION)
echo "$glibc"
if [ "$(cut -d. -f2 <<<"$glibc")" -ge 43 ]; then
    grep -m1 "incomplete type 'struct open_how'" <<<"$plain"
    grep -x compiles <<<"$with_header"
else
    grep -x compiles <<<"$plain"
    grep -m1 "redefinition of 'struct open_how'" <<<"$with_header"
fi
