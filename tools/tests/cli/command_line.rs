//! Help text, argument errors, and broker startup and shutdown.

use crate::broker::{Broker, corelog, text};
use nix::sys::signal::Signal;
use std::path::Path;

/// Asserts that the command fails with `status`, the given text on stderr and an empty stdout.
fn refused(arguments: &[&str], status: i32, wanted: &str) {
    let output = corelog(arguments);
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(status), "{arguments:?}: {said}");
    assert!(said.contains(wanted), "{arguments:?}: {said}");
    assert!(output.stdout.is_empty(), "{arguments:?}: {}", text(&output.stdout));
}

#[test]
fn help_shows_examples_and_exit_statuses() {
    for (arguments, wanted) in [
        (&["--help"][..], "corelog start"),
        (&["start", "--help"], "corelog start --cores 2 --memory 2G --set num.partitions=4"),
        (&["start", "--help"], "Exit statuses:"),
        (&["dump", "--help"], "corelog dump --records"),
        (&["topic", "--help"], "corelog topic create orders --partitions 12"),
        (&["topic", "create", "--help"], "corelog topic create orders"),
        (&["config", "--help"], "A target is topic:NAME, broker:ID, or broker"),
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
        assert!(text(&output.stdout).contains(wanted), "{arguments:?}: {}", text(&output.stdout));
    }
}

#[test]
fn usage_errors_exit_with_2() {
    refused(&["start", "--listen", "nowhere"], 2, "\"nowhere\" is not HOST:PORT, such as 127.0.0.1:9092");
    refused(&["start", "--memory", "lots"], 2, "\"lots\" is not a size, such as 512MiB");
    refused(&["start", "--cores", "0"], 2, "at least 1 core is required");
    refused(&["start", "--set", "num.partitions"], 2, "expected KEY=VALUE");
    refused(&["begin"], 2, "unrecognized subcommand");
    refused(&["dump"], 2, "<FILE>");
    refused(&["bench", "produce", "--name", " "], 2, "a run needs a name");
    for (arguments, wanted) in [
        (&["topic"][..], "Usage: corelog topic"),
        (&["topic", "create"], "<NAME>"),
        (&["topic", "create", "a", "--partitions", "0"], "0 is not in 1.."),
        (&["topic", "create", "a", "--config", "retention.ms"], "expected KEY=VALUE, such as retention.ms=86400000"),
        (&["topic", "alter", "a"], "nothing to change in a; specify --partitions, --config or --unset"),
        (&["topic", "list", "--bootstrap", "9092"], "\"9092\" is not HOST:PORT, such as 127.0.0.1:9092"),
        (&["topic", "list", "--timeout", "0"], "expected a duration"),
        (&["config", "get", "retention.ms"], "missing target; expected topic:NAME, broker:ID or broker"),
        (&["config", "get", "topic:a", "b=c"], "`get` does not take values; use `corelog config set` to set b"),
        (&["config", "get", "group:a"], "a target is topic:NAME, broker:ID or broker"),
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
        refused(arguments, 2, wanted);
    }
}

#[test]
fn invalid_settings_exit_with_1() {
    refused(&["start", "--set", "num.partition=4"], 1, "did you mean num.partitions?");
    refused(&["start", "--set", "num.partitions=many"], 1, "num.partitions: not a number of type INT: \"many\"");
    refused(&["start", "--memory", "1M"], 1, "value must be at least 67108864, got 1048576");
    refused(&["start", "--config", "/no/such/file"], 1, "cannot read the configuration /no/such/file");
    refused(&["--log", "a=b=c", "start"], 1, "invalid --log filter \"a=b=c\"");
    let output = corelog(&["start", "--set", "num.partition=4"]);
    assert_eq!(text(&output.stderr).lines().count(), 1);
}

#[test]
fn multi_core_broker_starts_and_stops() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start_on(2, &folder.path().join("data"), &[]);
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
    let folder = tempfile::tempdir().unwrap();
    let data_dir = folder.path().join("data");
    let arguments = ["start", "--cores", "3", "--memory", "128MiB", "--data-dir", data_dir.to_str().unwrap()];
    refused(&arguments, 1, "128 MiB are not enough for 3 shards");
}

#[test]
fn config_error_includes_line_number() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("server.properties");
    std::fs::write(&path, "# ours\nnum.partitions=3\nlog.retention.hors=1\n").unwrap();
    let wanted = format!(
        "{}, line 3: log.retention.hors: unknown broker config name; did you mean log.retention.hours?",
        path.display()
    );
    refused(&["start", "--config", path.to_str().unwrap()], 1, &wanted);
}

#[test]
fn dump_of_unknown_file_exits_with_1() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notes.txt");
    std::fs::write(&path, "nothing of ours").unwrap();
    let dump = |path: &Path| corelog(&["dump", path.to_str().unwrap()]);
    for (path, wanted) in [
        (path.as_path(), "has an unrecognized file type"),
        (Path::new("/no/such.log"), "cannot be read: No such file"),
        (folder.path(), "cannot be read: is a directory"),
    ] {
        let output = dump(path);
        assert_eq!(output.status.code(), Some(1));
        assert!(text(&output.stderr).contains(wanted), "{}", text(&output.stderr));
    }
}

#[test]
fn broker_prints_ready_line_and_stops_on_signal() {
    let folder = tempfile::tempdir().unwrap();
    let data_dir = folder.path().join("data");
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
    assert_eq!((status, err.as_str()), (Some(0), ""));
    let files = ["superblock-a", "superblock-b", "shard-0/journal-0000", "metadata/journal-0000"];
    let files: Vec<_> = files.iter().map(|name| data_dir.join(name)).collect();
    let files: Vec<_> = files.iter().map(|path| path.to_str().unwrap()).collect();
    let dump = corelog(&[&["dump"], files.as_slice()].concat());
    assert_eq!(dump.status.code(), Some(0), "{}", text(&dump.stdout));
    assert!(text(&dump.stdout).contains("the last stop was clean"), "{}", text(&dump.stdout));
}

#[test]
fn start_fails_if_port_is_in_use() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(&folder.path().join("one"), &[]);
    let other = folder.path().join("two");
    let arguments = ["start", "--listen", broker.address(), "--data-dir", other.to_str().unwrap()];
    refused(&arguments, 1, "is another broker running?");
    assert!(!other.exists(), "data directory created before binding");
    let other = other.to_str().unwrap();
    let arguments = ["start", "--listen", "127.0.0.1:0", "--metrics", broker.address(), "--data-dir", other];
    refused(&arguments, 1, "choose another address with --metrics HOST:PORT, or --metrics off");
    assert!(!std::path::Path::new(other).exists(), "data directory created before binding");
}

#[test]
fn ready_line_includes_metrics_address() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path(), &["--metrics", "127.0.0.1:0"]);
    let (_, rest) = broker.ready.split_once("; metrics at http://").unwrap();
    let address = rest.split('/').next().unwrap();
    assert_ne!(address, broker.address());
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    std::io::Write::write_all(&mut stream, b"GET /healthz HTTP/1.1\r\n\r\n").unwrap();
    let mut answer = String::new();
    std::io::Read::read_to_string(&mut stream, &mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.ends_with("\r\n\r\nok\n"), "{answer}");
    let (status, _, err) = broker.stop(Signal::SIGTERM);
    assert_eq!((status, err.as_str()), (Some(0), ""));
}

#[test]
fn rejects_changed_node_id() {
    let folder = tempfile::tempdir().unwrap();
    Broker::start(folder.path(), &[]).stop(Signal::SIGTERM);
    let data_dir = folder.path().to_str().unwrap();
    refused(
        &["start", "--listen", "127.0.0.1:0", "--metrics", "off", "--data-dir", data_dir, "--set", "node.id=2"],
        1,
        "node",
    );
}

#[test]
fn check_lists_results() {
    let folder = tempfile::tempdir().unwrap();
    let output = corelog(&["check", "--data-dir", folder.path().to_str().unwrap()]);
    let said = text(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{said}");
    for name in ["kernel", "I/O backend", "open files", "direct I/O", "free space"] {
        assert!(said.contains(&format!("ok       {name}: ")), "{said}");
    }
    let output = corelog(&["check", "--data-dir", "/proc/self/nowhere"]);
    let said = text(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("MISSING  direct I/O: /proc/self") && said.contains("         fix: "), "{said}");
    refused(&["start", "--data-dir", "/proc/self/nowhere"], 1, "this machine cannot run the broker: direct I/O: ");
}

#[test]
fn report_renders_saved_results() {
    let folder = tempfile::tempdir().unwrap();
    let place = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let (results, report) = (place("runs.json"), place("report.html"));
    let measured = corelog(&["bench", "machine", "--dir", &place(""), "--duration", "0.05", "--output", &results]);
    assert_eq!(measured.status.code(), Some(0), "{}", text(&measured.stderr));
    let lines = text(&measured.stdout);
    assert!(lines.lines().all(|line| line.split('\t').count() == 4) && lines.contains("\tp99.9\t"), "{lines}");
    let made = corelog(&["bench", "report", &results, "--output", &report, "--hgrm", &place("percentiles")]);
    let files: Vec<_> = text(&made.stdout).lines().map(str::to_owned).collect();
    assert_eq!((files[0].as_str(), files.len()), (report.as_str(), 5), "{}", text(&made.stderr));
    assert!(files.iter().all(|file| Path::new(file).exists()));
    assert!(std::fs::read_to_string(&report).unwrap().contains("machine, receiving 64 KiB"));
    refused(&["bench", "report", &results, &results], 1, "duplicate run name \"machine, receiving 64 KiB\"");
    let before = std::fs::read(&results).unwrap();
    refused(&["bench", "report", &results, "--output", &results], 1, "the report would overwrite the input file");
    assert_eq!(std::fs::read(&results).unwrap(), before);
}

#[test]
fn report_rejects_invalid_input() {
    let folder = tempfile::tempdir().unwrap();
    let (file, report) = (folder.path().join("x.json"), folder.path().join("report.html"));
    let (file, report) = (file.to_str().unwrap(), report.to_str().unwrap());
    refused(&["bench", "report"], 2, "<FILE>");
    refused(&["bench", "report", file, "-o", report], 1, "cannot read");
    for (content, wanted) in [
        ("not a result", "invalid JSON"),
        ("{\"version\": 3}", "not a `corelog bench` result"),
        ("{\"name\": \"a\", \"joules\": 3}", "written by a newer version: unknown field \"joules\""),
    ] {
        std::fs::write(file, content).unwrap();
        refused(&["bench", "report", file, "-o", report], 1, wanted);
    }
    assert!(!Path::new(report).exists());
}
