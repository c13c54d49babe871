# Installs the pinned client dependencies under the target directory. Sourced by the test scripts.
# shellcheck shell=bash

clients=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${CARGO_TARGET_DIR:-$clients/../../target}/clients
mkdir -p "$cache"
cache=$(cd "$cache" && pwd -P)
jars=$cache/jars
venv=$cache/venv
go_client=$cache/go-client
# shellcheck disable=SC2034 # The sourcing scripts use it.
corelog=${CORELOG_BIN:-${CARGO_TARGET_DIR:-$clients/../../target}/debug/corelog}
node_client=$cache/node
java_options=$cache/java/options

# locked NAME COMMAND...: runs a command under a lock. Tests install concurrently, while others use the result, so each
# installer also leaves an up-to-date installation untouched.
locked() { (flock 9 && "${@:2}") 9>"$cache/$1.lock"; }

# download_jars POM DIRECTORY: downloads the jars unless the pom is unchanged. Maven's local repository is not safe for
# concurrent use, so one lock covers all directories.
download_jars() { cmp -s "$1" "$2/pom.xml" || locked maven download_jars_locked "$@"; }

download_jars_locked() {
    cmp -s "$1" "$2/pom.xml" && return
    rm -rf "$2"
    local copy=(mvn -B -q -ntp -f "$1" org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies
        -DincludeScope=runtime "-DoutputDirectory=$2")
    # One of some hundred downloads may fail. Without -U, Maven would remember that failure for a day.
    "${copy[@]}" || "${copy[@]}" -U || return
    cp "$1" "$2/pom.xml"
}

install_jars() { download_jars "$clients/java/pom.xml" "$jars"; }

# install_kafka VERSION: downloads the jars of an older Kafka.
install_kafka() { download_jars "$clients/java/kafka-$1/pom.xml" "$cache/kafka-$1"; }

# Compiles java/*.java, and writes the argument file for `java @$java_options CLASS`. Its class path has Kafka, those
# classes and the working directory. A class-data archive halves the CPU time of a start.
install_java() {
    install_jars
    locked java install_java_locked
}

install_java_locked() {
    local inputs class_path directory=$cache/java
    # An archive is valid only for the same JVM, and for jars with the same paths and modification times.
    inputs=$(stat -L -c '%n %Y' "$(command -v java)" "$jars"/*.jar | cat - "$clients"/{dependencies.sh,java/*.java} | cksum)
    cmp -s - "$directory/inputs" <<<"$inputs" && return

    rm -rf "$directory"
    class_path=$(printf '%s\n' "$jars"/*.jar | paste -sd:)
    local flags=(-Xmx512m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData -Xlog:disable)
    javac "${flags[@]/#/-J}" -proc:none -nowarn -cp "$class_path" -d "$directory/classes" "$clients"/java/*.java
    java "${flags[@]}" "-XX:ArchiveClassesAtExit=$directory/archive" -cp "$class_path" "$clients/java/Preload.java"
    printf '"%s"\n' "${flags[@]}" "-XX:SharedArchiveFile=$directory/archive" -cp "$class_path:$directory/classes:." >"$java_options"
    echo "$inputs" >"$directory/inputs"
}

# install_pipeline NAME: downloads the jars of pipelines/NAME and compiles its changed sources.
install_pipeline() { locked "pipeline-$1" install_pipeline_locked "$@"; }

install_pipeline_locked() {
    local source directory=$cache/pipelines/$1
    download_jars "$clients/pipelines/$1/pom.xml" "$directory"
    for source in "$clients/pipelines/$1"/*.java; do
        if [ ! -e "$source" ] || cmp -s "$source" "$directory/${source##*/}"; then continue; fi
        javac -J-XX:TieredStopAtLevel=1 -proc:none -nowarn -cp "$directory/*" -d "$directory/classes" "$source"
        cp "$source" "$directory/"
    done
}

# install_venv [SOURCE TARGET]: creates the Python environment unless requirements.txt is unchanged.
install_venv() { locked venv install_venv_locked "$@"; }

install_venv_locked() {
    local source=${1:-$clients} venv=${2:-$venv}
    cmp -s "$source/requirements.txt" "$venv/requirements.txt" && return
    rm -rf "$venv"
    python3 -m venv "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check --only-binary :all: -r "$source/requirements.txt"
    cp "$source/requirements.txt" "$venv/requirements.txt"
}

# Uses `weed` from the PATH, or else installs it from conda-forge with micromamba.
install_seaweedfs() {
    local seaweedfs=$cache/seaweedfs-4.18
    PATH=$PATH:$seaweedfs/bin command -v weed >/dev/null ||
        micromamba create --quiet --yes --prefix "$seaweedfs" --channel conda-forge seaweedfs=4.18
}

# install_go [SOURCE TARGET]: builds the Go client unless its sources are unchanged.
install_go() { locked go install_go_locked "$@"; }

install_go_locked() {
    local inputs source=${1:-$clients/go} go_client=${2:-$go_client}
    inputs=$(cat "$source"/{*.go,go.mod,go.sum} | cksum)
    [ -x "$go_client" ] && cmp -s - "$go_client.inputs" <<<"$inputs" && return
    rm -f "$go_client" "$go_client.inputs"
    (cd "$source" && GOTOOLCHAIN=local GOFLAGS=-mod=readonly go build -buildvcs=false -o "$go_client" .)
    echo "$inputs" >"$go_client.inputs"
}

# install_node [SOURCE TARGET]: copies the JavaScript client, and installs its packages unless the lock file is unchanged.
install_node() { locked node install_node_locked "$@"; }

install_node_locked() {
    local script source=${1:-$clients/node} node_client=${2:-$node_client}
    mkdir -p "$node_client"
    for script in "$source"/*.js; do
        cmp -s "$script" "$node_client/${script##*/}" || cp --remove-destination "$script" "$node_client/"
    done
    cmp -s "$source/package-lock.json" "$node_client/package-lock.json" && return
    cp "$source/package.json" "$node_client/"
    cp "$source/package-lock.json" "$node_client/"
    (cd "$node_client" && npm ci --engine-strict --ignore-scripts --no-audit --no-fund --loglevel=error) ||
        { rm -f "$node_client/package-lock.json"; return 1; }
}
