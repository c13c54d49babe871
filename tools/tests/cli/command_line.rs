//! Help text, argument errors, and broker startup and shutdown.

use crate::broker::{Broker, corelog, is_routine, text};
use nix::sys::signal::Signal;
use std::path::Path;

/// Asserts a successful exit with only routine lines logged.
fn assert_clean_exit(status: Option<i32>, stderr: &str) {
    assert_eq!((status, stderr.lines().filter(|line| !is_routine(line)).count()), (Some(0), 0), "{stderr}");
}

/// Asserts that the command fails with `status`, the given text on stderr and an empty stdout.
fn assert_fails(arguments: &[&str], status: i32, expected_text: &str) {
    let output = corelog(arguments);
    let printed = text(&output.stderr);
    assert_eq!(output.status.code(), Some(status), "{arguments:?}: {printed}");
    assert!(printed.contains(expected_text), "{arguments:?}: {printed}");
    assert!(output.stdout.is_empty(), "{arguments:?}: {}", text(&output.stdout));
}

#[test]
fn help_shows_examples_and_exit_statuses() {
    for (arguments, expected_text) in [
        (&["--help"][..], "corelog start"),
        (&["start", "--help"], "corelog start --cores 2 --memory 2G --set num.partitions=4"),
        (&["start", "--help"], "Exit statuses:"),
        (&["dump", "--help"], "corelog dump --records"),
        (&["topic", "--help"], "corelog topic create orders --partitions 12"),
        (&["topic", "create", "--help"], "corelog topic create orders"),
        (&["config", "--help"], "group:NAME "),
        (&["produce", "--help"], "--key-separator : --compression zstd"),
        (&["consume", "--help"], "%T timestamp in ms since 1970"),
        (&["consume", "--help"], "[env: CORELOG_BOOTSTRAP=]"),
        (&["consume", "--help"], "corelog consume orders --group billing"),
        (&["group", "--help"], "corelog group reset-offsets billing --topic orders --to earliest --execute"),
        (&["group", "reset-offsets", "--help"], "--all-topics --to @2026-01-31T12:00 --execute"),
        (&["cluster", "log-dirs", "--help"], "corelog cluster log-dirs --topic orders"),
        (&["cluster", "info", "--help"], "--bootstrap <HOST:PORT>"),
        (&["bench", "report", "--help"], "corelog bench report runs.json"),
        (&["bench", "machine", "--help"], "--dir <DIR>"),
        (&["completions", "--help"], "corelog completions bash >"),
        (&["--version"], "corelog 0."),
    ] {
        let output = corelog(arguments);
        assert_eq!(output.status.code(), Some(0));
        assert!(text(&output.stdout).contains(expected_text), "{arguments:?}: {}", text(&output.stdout));
    }
}

#[test]
fn usage_errors_exit_with_2() {
    assert_fails(&["start", "--listen", "nowhere"], 2, "\"nowhere\" is not HOST:PORT, such as 127.0.0.1:9092");
    assert_fails(&["start", "--memory", "lots"], 2, "\"lots\" is not a size, such as 512MiB");
    assert_fails(&["start", "--cores", "0"], 2, "at least 1 core is required");
    assert_fails(&["start", "--set", "num.partitions"], 2, "expected KEY=VALUE");
    assert_fails(&["begin"], 2, "unrecognized subcommand");
    assert_fails(&["dump"], 2, "<FILE>");
    assert_fails(&["bench", "produce", "--name", " "], 2, "run name must not be blank");
    for (arguments, expected_text) in [
        (&["topic"][..], "Usage: corelog topic"),
        (&["topic", "create"], "<NAME>"),
        (&["topic", "create", "a", "--partitions", "0"], "0 is not in 1.."),
        (&["topic", "create", "a", "--config", "retention.ms"], "expected KEY=VALUE, such as retention.ms=7d"),
        (&["topic", "alter", "a"], "nothing to change in a; specify --partitions, --replication-factor, --config or"),
        (&["topic", "list", "--bootstrap", "9092"], "\"9092\" is not HOST:PORT, such as 127.0.0.1:9092"),
        (&["topic", "list", "--timeout", "0"], "expected a duration"),
        (&["config", "get", "retention.ms"], "missing target; a target is topic:NAME, group:NAME, broker"),
        (&["config", "get", "topic:a", "b=c"], "`get` does not take values; use `corelog config set` to set b"),
        (&["config", "get", "queue:a"], "a target is topic:NAME"),
        (&["config", "set", "topic:a"], "nothing to change; specify KEY=VALUE or --unset KEY"),
        (&["config", "set", "topic:a", "retention.ms"], "\"retention.ms\" is neither KEY=VALUE nor a target"),
        (&["config", "set", "a=b"], "missing target"),
        (&["group", "reset-offsets", "", "--all-topics", "--to", "latest"], "a value is required for '<GROUP>'"),
        (&["produce"], "<TOPIC>"),
        (&["produce", "a", "--acks", "2"], "expected 0, 1 or all"),
        (&["produce", "a", "--compression", "rar"], "expected none, gzip, snappy, lz4 or zstd"),
        (&["produce", "a", "--header", "b"], "expected KEY=VALUE, such as source=shop"),
        (&["produce", "a", "--key-separator", ""], "the separator must not be empty"),
        (&["produce", "a", "--partition=-1"], "-1 is not in 0.."),
        (&["consume", "a", "--from", "middle"], "invalid position \"middle\"; try beginning, end, 41, -10"),
        (&["consume", "a", "--format", "%q"], "unknown placeholder %q"),
        (&["consume", "a", "--json", "--format", "%s"], "cannot be used with"),
        (&["completions", "csh"], "invalid value 'csh'"),
    ] {
        assert_fails(arguments, 2, expected_text);
    }
}

#[test]
fn invalid_settings_exit_with_1() {
    assert_fails(&["start", "--set", "num.partition=4"], 1, "did you mean num.partitions?");
    assert_fails(&["start", "--set", "num.partitions=many"], 1, "num.partitions: not a number of type INT: \"many\"");
    assert_fails(&["start", "--memory", "1M"], 1, "value must be at least 67108864, got 1048576");
    assert_fails(&["start", "--config", "/no/such/file"], 1, "cannot read the configuration /no/such/file");
    assert_fails(&["--log", "a=b=c", "start"], 1, "invalid --log filter \"a=b=c\"");
    let output = corelog(&["start", "--set", "num.partition=4"]);
    assert_eq!(text(&output.stderr).lines().count(), 1);
}

#[test]
fn multi_core_broker_starts_and_stops() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start_on(2, &dir.path().join("data"), &[]);
    assert!(broker.ready.contains("128 MiB of memory on 2 cores; new"), "{}", broker.ready);
    let threads = std::fs::read_dir(format!("/proc/{}/task", broker.process.process_id())).unwrap();
    let names = threads.map(|thread| std::fs::read_to_string(thread.unwrap().path().join("comm")).unwrap());
    let mut shards: Vec<_> = names.filter(|name| name.starts_with("shard-")).collect();
    shards.sort();
    shards.dedup();
    assert_eq!(shards, ["shard-0\n", "shard-1\n"]);
    std::net::TcpStream::connect(broker.address()).unwrap();
    let (status, _, err) = broker.stop(Signal::SIGTERM);
    assert_eq!(status, Some(0), "{err}");
}

#[test]
fn rejects_too_little_memory_per_core() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    let arguments = ["start", "--cores", "3", "--memory", "128MiB", "--data-dir", data_dir.to_str().unwrap()];
    assert_fails(&arguments, 1, "128 MiB are not enough for 3 shards");
}

#[test]
fn config_error_includes_line_number() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("server.properties");
    std::fs::write(&path, "# ours\nnum.partitions=3\ncorelog.durabilty=write\n").unwrap();
    let expected_text = format!(
        "{}, line 3: corelog.durabilty: unknown broker config name; did you mean corelog.durability?",
        path.display()
    );
    assert_fails(&["start", "--config", path.to_str().unwrap()], 1, &expected_text);
}

#[test]
fn dump_of_unknown_file_exits_with_1() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notes.txt");
    std::fs::write(&path, "nothing of ours").unwrap();
    let dump = |path: &Path| corelog(&["dump", path.to_str().unwrap()]);
    for (path, expected_text) in [
        (path.as_path(), "has an unrecognized file type"),
        (Path::new("/no/such.log"), "cannot be read: No such file"),
        (dir.path(), "cannot be read: is a directory"),
    ] {
        let output = dump(path);
        assert_eq!(output.status.code(), Some(1));
        assert!(text(&output.stderr).contains(expected_text), "{}", text(&output.stderr));
    }
}

#[test]
fn broker_prints_ready_line_and_stops_on_signal() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    let broker = Broker::start(&data_dir, &["--set", "num.io.threads=3"]);
    assert!(broker.ready.starts_with("ready 127.0.0.1:"), "{}", broker.ready);
    assert!(
        broker.ready.contains("node 1, ") && broker.ready.contains("64 MiB of memory on 1 core; new"),
        "{}",
        broker.ready
    );
    std::net::TcpStream::connect(broker.address()).unwrap();
    let (status, out, err) = broker.stop(Signal::SIGTERM);
    assert_eq!((status, out.as_str()), (Some(0), ""), "{err}");
    assert!(err.contains("ignoring Kafka settings that have no effect: num.io.threads"), "{err}");

    let broker = Broker::start(&data_dir, &[]);
    assert!(broker.ready.contains("after a clean stop"), "{}", broker.ready);
    let (status, _, err) = broker.stop(Signal::SIGINT);
    assert_clean_exit(status, &err);
    let files = ["superblock-a", "superblock-b", "shard-0/journal-0000", "metadata/journal-0000"];
    let files: Vec<_> = files.iter().map(|name| data_dir.join(name)).collect();
    let files: Vec<_> = files.iter().map(|path| path.to_str().unwrap()).collect();
    let dump = corelog(&[&["dump"], files.as_slice()].concat());
    assert_eq!(dump.status.code(), Some(0), "{}", text(&dump.stdout));
    assert!(text(&dump.stdout).contains("the last stop was clean"), "{}", text(&dump.stdout));
}

#[test]
fn start_fails_if_port_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(&dir.path().join("one"), &[]);
    let other = dir.path().join("two");
    let arguments = ["start", "--listen", broker.address(), "--data-dir", other.to_str().unwrap()];
    assert_fails(&arguments, 1, "is another broker running?");
    assert!(!other.exists(), "data directory created before binding");
    let other = other.to_str().unwrap();
    let arguments = ["start", "--listen", "127.0.0.1:0", "--metrics", broker.address(), "--data-dir", other];
    assert_fails(&arguments, 1, "choose another address with --metrics HOST:PORT, or --metrics off");
    assert!(!std::path::Path::new(other).exists(), "data directory created before binding");
}

#[test]
fn ready_line_includes_metrics_address() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &["--metrics", "127.0.0.1:0"]);
    let (_, rest) = broker.ready.split_once("; metrics at http://").unwrap();
    let address = rest.split('/').next().unwrap();
    assert_ne!(address, broker.address());
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    std::io::Write::write_all(&mut stream, b"GET /healthz HTTP/1.1\r\n\r\n").unwrap();
    let mut response = String::new();
    std::io::Read::read_to_string(&mut stream, &mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n") && response.ends_with("\r\n\r\nok\n"), "{response}");
    let (status, _, err) = broker.stop(Signal::SIGTERM);
    assert_clean_exit(status, &err);
}

#[test]
fn rejects_changed_node_id() {
    let dir = tempfile::tempdir().unwrap();
    Broker::start(dir.path(), &[]).stop(Signal::SIGTERM);
    let data_dir = dir.path().to_str().unwrap();
    assert_fails(
        &["start", "--listen", "127.0.0.1:0", "--metrics", "off", "--data-dir", data_dir, "--set", "node.id=2"],
        1,
        "node",
    );
}

#[test]
fn check_lists_results() {
    let dir = tempfile::tempdir().unwrap();
    let output = corelog(&["check", "--data-dir", dir.path().to_str().unwrap()]);
    let printed = text(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{printed}");
    for name in ["kernel", "I/O backend", "open files", "data directory", "free space"] {
        assert!(printed.contains(&format!("ok       {name}: ")), "{printed}");
    }
    let output = corelog(&["check", "--data-dir", "/proc/self/nowhere"]);
    let printed = text(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{printed}");
    assert!(printed.contains("MISSING  data directory: /proc/self") && printed.contains("         fix: "), "{printed}");
    assert_fails(
        &["start", "--data-dir", "/proc/self/nowhere"],
        1,
        "this machine cannot run the broker: data directory: ",
    );
}

#[test]
fn report_renders_saved_results() {
    let dir = tempfile::tempdir().unwrap();
    let path_of = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let results = path_of("runs.json");
    let report = path_of("report.html");
    let measured = corelog(&["bench", "machine", "--dir", &path_of(""), "--duration", "0.05", "--output", &results]);
    assert_eq!(measured.status.code(), Some(0), "{}", text(&measured.stderr));
    let warnings = text(&measured.stderr).matches(crate::cluster::DEVELOPMENT_BUILD_WARNING).count();
    assert_eq!(warnings, usize::from(cfg!(debug_assertions)));
    let lines = text(&measured.stdout);
    assert!(lines.lines().all(|line| line.split('\t').count() == 4) && lines.contains("\tp99.9\t"), "{lines}");
    let made = corelog(&["bench", "report", &results, "--output", &report, "--hgrm", &path_of("percentiles")]);
    assert_eq!(text(&made.stderr), "", "a report measures nothing, so it needs no warning");
    let files: Vec<_> = text(&made.stdout).lines().map(str::to_owned).collect();
    assert_eq!((files[0].as_str(), files.len()), (report.as_str(), 5), "{}", text(&made.stderr));
    assert!(files.iter().all(|file| Path::new(file).exists()));
    assert!(std::fs::read_to_string(&report).unwrap().contains("machine, receiving 64 KiB"));
    assert_fails(&["bench", "report", &results, &results], 1, "duplicate run name \"machine, receiving 64 KiB\"");
    let before = std::fs::read(&results).unwrap();
    assert_fails(&["bench", "report", &results, "--output", &results], 1, "the report would overwrite the input file");
    assert_eq!(std::fs::read(&results).unwrap(), before);
}

#[test]
fn report_rejects_invalid_input() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("x.json");
    let report = dir.path().join("report.html");
    let file = file.to_str().unwrap();
    let report = report.to_str().unwrap();
    assert_fails(&["bench", "report"], 2, "<FILE>");
    assert_fails(&["bench", "report", file, "-o", report], 1, "cannot read");
    for (content, expected_text) in [
        ("not a result", "invalid JSON"),
        ("{\"version\": 3}", "not a `corelog bench` result"),
        ("{\"name\": \"a\", \"joules\": 3}", "written by a newer version: unknown field \"joules\""),
    ] {
        std::fs::write(file, content).unwrap();
        assert_fails(&["bench", "report", file, "-o", report], 1, expected_text);
    }
    assert!(!Path::new(report).exists());
}
