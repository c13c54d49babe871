#!/usr/bin/env bash
# Runs `cargo xtask release` twice, and checks that the files are the same and can be used.
#
# usage: release.sh WORK-DIRECTORY
set -euo pipefail
work=$1
files=$(realpath -m "${CARGO_TARGET_DIR:-target}")/artifacts

cargo xtask release
cp "$files/SHA256SUMS" "$work"
(umask 077 && cargo xtask release)

set -x
cd "$files"
sha256sum --check --strict "$work/SHA256SUMS"
[ "$(wc -l <SHA256SUMS)" = 3 ]

tar -xf corelog-*-linux.tar.gz --strip-components=1 -C "$work"
version=$("$work/bin/corelog" --version | cut -d' ' -f2)
ls "$work"/share/{doc/corelog/{LICENSE,third-party-crates},man/man1/corelog-start.1.gz}
ls "$work"/share/{bash-completion/completions/corelog,zsh/site-functions/_corelog,fish/vendor_completions.d/corelog.fish}

[ "$(dpkg-deb --field corelog_*.deb Version)" = "$version-1" ]
helm lint --strict "corelog-$version.tgz"
helm template "corelog-$version.tgz" | grep "image: .*corelog:$version"
