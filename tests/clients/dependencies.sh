# Installs the pinned client dependencies under the target directory. Sourced by the test scripts.
# shellcheck shell=bash

clients=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${CARGO_TARGET_DIR:-$clients/../../target}/clients
mkdir -p "$cache"
cache=$(cd "$cache" && pwd)
jars=$cache/jars
venv=$cache/venv
go_client=$cache/go-client
go_toolchain=go1.26.8
# shellcheck disable=SC2034 # The sourcing scripts use it.
corelog=${CORELOG_BIN:-${CARGO_TARGET_DIR:-$clients/../../target}/debug/corelog}
node_client=$cache/node

# download_jars POM DIRECTORY: downloads the jars unless the pom is unchanged. Tests call this concurrently, and Maven's
# local repository is not safe for that either, so one lock covers all directories.
download_jars() { (flock 9 && download_jars_locked "$@") 9>"$cache/maven.lock"; }

download_jars_locked() {
    cmp -s "$1" "$2/pom.xml" && return
    rm -rf "$2"
    local copy=(mvn -B -q -ntp -f "$1" org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies
        -DincludeScope=runtime "-DoutputDirectory=$2")
    # One of some hundred downloads may fail. Without -U, Maven would remember that failure for a day.
    "${copy[@]}" || "${copy[@]}" -U || return
    cp "$1" "$2/pom.xml"
}

install_jars() { download_jars "$clients/java/pom.xml" "$jars"; }

# install_pipeline NAME: downloads the jars of pipelines/NAME and compiles its changed sources.
install_pipeline() {
    local source directory=$cache/pipelines/$1
    download_jars "$clients/pipelines/$1/pom.xml" "$directory"
    for source in "$clients/pipelines/$1"/*.java; do
        if [ ! -e "$source" ] || cmp -s "$source" "$directory/${source##*/}"; then continue; fi
        javac -J-XX:TieredStopAtLevel=1 -proc:none -nowarn -cp "$directory/*" -d "$directory/classes" "$source"
        cp "$source" "$directory/"
    done
}

# install_venv [SOURCE TARGET]: creates the Python environment unless requirements.txt is unchanged.
install_venv() {
    local source=${1:-$clients} venv=${2:-$venv}
    cmp -s "$source/requirements.txt" "$venv/requirements.txt" && return
    rm -rf "$venv"
    python3 -m venv "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check --only-binary :all: -r "$source/requirements.txt"
    cp "$source/requirements.txt" "$venv/requirements.txt"
}

# Sets `go` to a Go command that is recent enough for go/go.mod. Debian 12's Go 1.19 cannot switch toolchains by itself,
# so it downloads the official toolchain as a module, which it verifies against the checksum database.
find_go() {
    local needed installed version root=$cache/go-toolchain
    needed=go$(sed -n 's/^go //p' "$clients/go/go.mod")
    installed=$(cd / && go env GOVERSION)
    go=go
    printf '%s\n' "$needed" "$installed" | sort --version-sort --check=quiet && return
    version=v0.0.1-$go_toolchain.$(cd / && go env GOHOSTOS)-$(cd / && go env GOHOSTARCH)
    go=$root/golang.org/toolchain@$version/bin/go
    [ -x "$go" ] && return
    (cd / && GOMODCACHE=$root GOFLAGS=-modcacherw go mod download "golang.org/toolchain@$version")
    # Module archives have no file modes.
    chmod -R +x "${go%/bin/go}"/{pkg/tool,bin}
}

# Uses `weed` from the PATH, or else installs it from conda-forge with micromamba.
install_seaweedfs() {
    local seaweedfs=$cache/seaweedfs-4.18
    PATH=$PATH:$seaweedfs/bin
    if ! command -v weed >/dev/null; then
        command -v micromamba >/dev/null || { echo "needs SeaweedFS or micromamba"; exit 77; }
        micromamba create --quiet --yes --prefix "$seaweedfs" --channel conda-forge seaweedfs=4.18
    fi
}

# install_go [SOURCE TARGET]
install_go() {
    local go source=${1:-$clients/go} go_client=${2:-$go_client}
    find_go
    (cd "$source" && GOTOOLCHAIN=local GOFLAGS=-mod=readonly env -u GOROOT "$go" build -o "$go_client" .)
}

# install_node [SOURCE TARGET]: copies the JavaScript client, and installs its packages unless the lock file is unchanged.
install_node() {
    local source=${1:-$clients/node} node_client=${2:-$node_client}
    mkdir -p "$node_client"
    cp "$source"/*.js "$node_client/"
    cmp -s "$source/package-lock.json" "$node_client/package-lock.json" && return
    cp "$source/package.json" "$node_client/"
    cp "$source/package-lock.json" "$node_client/"
    (cd "$node_client" && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error) ||
        { rm -f "$node_client/package-lock.json"; return 1; }
}
