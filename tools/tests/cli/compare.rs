//! `corelog bench compare`: exit statuses, output and cleanup. Performance is not asserted.

use super::*;

/// Returns a broker command with memory durability, since a disk stall could outlast a run.
fn in_memory() -> String {
    let corelog = env!("CARGO_BIN_EXE_corelog");
    let small = "--cores 1 --memory 1G --metrics off --set corelog.durability=memory";
    format!("{corelog} start --listen 127.0.0.1:{{port}} --data-dir '{{data}}' {small}")
}

/// Runs a minimal comparison.
fn compare(dir: &std::path::Path, base: &str, more: &[&str]) -> std::process::Output {
    let dir = dir.to_str().unwrap();
    let new = in_memory();
    let brokers = ["bench", "compare", "--base", base, "--new", &new, "--pairs", "1", "--dir", dir];
    let workload = ["--", "end-to-end", "--rate", "500", "--warm-up", "0", "--until-records", "1"];
    corelog(&[&brokers, more, &workload].concat())
}

/// Saves an end-to-end run of one second for each count of consumed records, and returns the path.
fn saved(dir: &std::path::Path, name: &str, partitions: &str, consumed: &[u64]) -> String {
    let mut lines = String::new();
    for records in consumed {
        let run = serde_json::json!({
            "name": "orders", "workload": "end-to-end", "options": { "partitions": partitions },
            "seconds": 1.0, "input": { "records": 1000 }, "output": { "records": records },
        });
        lines += &format!("{run}\n");
    }
    let file = dir.join(name);
    std::fs::write(&file, lines).unwrap();
    file.to_str().unwrap().to_owned()
}

#[track_caller]
fn assert_exits(result: &std::process::Output, status: i32, message: &str) {
    let error = text(&result.stderr);
    assert!(result.status.code() == Some(status) && error.contains(message), "{}: {error}", result.status);
}

#[test]
fn verdict_sets_status_and_summaries() {
    let dir = tempfile::tempdir().unwrap();
    let base = saved(dir.path(), "base", "4", &[1000, 1005, 995]);
    let [markdown, junit] = ["md", "xml"].map(|name| dir.path().join(name).to_str().unwrap().to_owned());

    for (consumed, status, verdict, counts) in [
        ([1002, 990, 1001], 0, "passed", r#"tests="3" failures="0" errors="0" skipped="0""#),
        ([700, 1000, 1400], 3, "inconclusive", r#"tests="3" failures="0" errors="0" skipped="1""#),
        ([850, 855, 845], 1, "REGRESSED", r#"tests="3" failures="1" errors="0" skipped="0""#),
        ([1000, 0, 1000], 1, "FAILED", r#"tests="1" failures="1" errors="0" skipped="0""#),
    ] {
        let new = saved(dir.path(), "new", "4", &consumed);
        let result =
            corelog(&["bench", "compare", "--base", &base, "--new", &new, "--markdown", &markdown, "--junit", &junit]);
        assert_eq!(result.status.code(), Some(status), "{}", text(&result.stderr));
        assert_eq!(rows(&text(&result.stdout)).last().unwrap()[5], verdict);
        assert!(std::fs::read_to_string(&markdown).unwrap().starts_with(&format!("### Performance: {verdict}\n")));
        assert!(std::fs::read_to_string(&junit).unwrap().contains(counts), "{verdict}");
    }
}

#[test]
fn limits_need_no_base() {
    let dir = tempfile::tempdir().unwrap();
    let new = saved(dir.path(), "new", "4", &[900]);
    let check = |more: &[&str]| corelog(&[&["bench", "compare", "--new", &new], more].concat());
    assert_exits(&check(&["--min", "out-records-per-s=900"]), 0, "");
    assert_exits(&check(&["--min", "out-records-per-s=901"]), 1, "out-records-per-s >= 901 FAILED: 900 in new run 1");
    assert_exits(&check(&[]), 2, "--base");
}

#[test]
fn different_options_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let base = saved(dir.path(), "base", "4", &[1000]);
    let new = saved(dir.path(), "new", "100", &[1000]);
    let result = corelog(&["bench", "compare", "--base", &base, "--new", &new]);
    assert_exits(&result, 2, "partitions is 4 in base run 1, but 100 in new run 1");
}

#[test]
fn invalid_workload_fails_early() {
    let result = corelog(&["bench", "compare", "--base", "a", "--new", "b", "--", "produce", "--misspelt"]);
    assert_exits(&result, 2, "--misspelt");
}

#[test]
fn compares_broker_with_itself() {
    let data = tempfile::tempdir().unwrap();
    let results = tempfile::tempdir().unwrap();
    let path = |name: &str| results.path().join(name).to_str().unwrap().to_owned();
    let options = ["--report", &path("report.html"), "--output", &path("joined.json"), "--save", &path("")];
    let result = compare(data.path(), &in_memory(), &options);

    // One pair proves nothing.
    assert_exits(&result, 3, "inconclusive");
    let out = text(&result.stdout);
    assert!(out.contains("end-to-end-p99-ms") && out.contains("cpu-s-per-gb"), "{out}");
    assert_eq!(std::fs::read_dir(data.path()).unwrap().count(), 0, "broker data was not removed");

    assert!(std::fs::read_to_string(path("report.html")).unwrap().contains("Latency of ack"));
    let runs = std::fs::read_to_string(path("joined.json")).unwrap();
    let runs: Vec<Value> = runs.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(runs.iter().map(|run| &run["name"]).collect::<Vec<_>>(), ["end-to-end, base", "end-to-end, new"]);

    let again = corelog(&["bench", "compare", "--base", &path("base.json"), "--new", &path("new.json")]);
    assert_exits(&again, 3, "inconclusive");
    assert_eq!(rows(&text(&again.stdout)).len(), rows(&out).len());
}

#[test]
fn published_suites_are_valid() {
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../perf/suites")).unwrap();
    let mut listed = String::new();
    for file in files.map(|file| file.unwrap().path().display().to_string()).filter(|file| file.ends_with(".yaml")) {
        let result = corelog(&["bench", "compare", "--list", "--suite", &file]);
        assert_exits(&result, 0, "");
        listed += &text(&result.stdout);
    }
    assert!(listed.contains("limited/max-100\tlimit write 125 3000"), "{listed}");
}

#[test]
fn suite_measures_any_client_and_continues_after_a_failed_row() {
    const SUITE: &str = r#"
variables: { memory: 256M, records: 1 }
counters: { appends: "kafka_server_brokertopicmetrics_messagesin_total " }
rows:
  - { name: broken, steps: [background shell echo no luck; false, measure await-records 1] }
  - name: restart
    steps:
      - shell "$CORELOG" topic create $TOPIC
      - measure=in producer seq ${records} | "$CORELOG" produce $TOPIC
      - kill all
      - measure start
      - measure=out consumer "$CORELOG" consume $TOPIC --exit | wc -l
"#;
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(path("s.yaml"), SUITE).unwrap();
    let broker = format!("{} corelog.journal.file.bytes=8388608", env!("CARGO_BIN_EXE_corelog"));
    let files = ["--suite", &path("s.yaml"), "--dir", &path("data"), "--save", &path("runs")];
    let result =
        corelog(&[&["bench", "compare", "--new", &broker, "--pairs=1", "--set=records=7"], &files[..]].concat());
    assert_exits(&result, 1, "s/broken: new run 1: `measure await-records 1`: exit status: 1: no luck");
    assert_eq!(std::fs::read_dir(path("data")).unwrap().count(), 0, "broker data was not removed");

    let runs = corelog_perf::run::read(&[path("runs/new.json")]).unwrap_or_else(|_| panic!("{}", text(&result.stderr)));
    let counts: Vec<_> =
        runs.iter().map(|run| (&*run.outcome.name, run.outcome.input.records, run.outcome.output.records)).collect();
    assert_eq!(counts, [("s/restart, in", 7, 0), ("s/restart", 0, 0), ("s/restart, out", 0, 7)]);
    let table = text(&corelog(&["bench", "report", &path("runs/new.json"), "--table=appends-per-record"]).stdout);
    assert!(table.contains("| `s/restart, in` | appends per record | 1 |"), "{table}");
}

#[test]
fn suite_ends_a_measured_load_although_sigint_is_ignored() {
    const SUITE: &str = r#"
variables: { memory: 256M }
rows:
  - { name: r, steps: [measure background bench produce --rate 100 --warm-up 0 --duration 120 --keep, await-records 200] }
"#;
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("s.yaml"), SUITE).unwrap();

    // A shell starts its background jobs in that way.
    let script = r#""$0" bench compare --new "$0 corelog.journal.file.bytes=8388608" "$@" & wait $!"#;
    let mut shell = std::process::Command::new("sh");
    shell.current_dir(&dir).args(["-c", script, env!("CARGO_BIN_EXE_corelog")]);
    shell.args(["--pairs=1", "--suite=s.yaml", "--dir=data", "--save=runs"]);
    assert_exits(&shell.output().unwrap(), 0, "");

    let runs = corelog_perf::run::read(&[dir.path().join("runs/new.json")]).unwrap();
    assert!(runs[0].outcome.seconds < 120.0, "the load ran to its end");
}

#[test]
fn unwritable_report_fails_early() {
    let dir = tempfile::tempdir().unwrap();
    let result = compare(dir.path(), "no/such/broker", &["--report", "/no/such/report.html"]);
    assert!(text(&result.stderr).contains("cannot write to /no/such/report.html: "), "{}", text(&result.stderr));
}

#[test]
fn startup_failure_includes_broker_output() {
    let dir = tempfile::tempdir().unwrap();
    let junit = dir.path().join("junit.xml");
    let result = compare(dir.path(), "sh -c 'echo no room on {port}'", &["--junit", junit.to_str().unwrap()]);
    assert!(std::fs::read_to_string(junit).unwrap().contains("<failure "));
    assert_eq!(result.status.code(), Some(1));
    let error = text(&result.stderr);
    assert!(error.contains("cannot start the base broker: broker exited (exit status: 0): no room on "), "{error}");
    let result = compare(dir.path(), "no/such/broker", &[]);
    assert!(
        text(&result.stderr).contains("--base: no/such/broker is neither an executable"),
        "{}",
        text(&result.stderr)
    );
}
