//! `corelog bench compare`: output and cleanup. Performance is not asserted.

use super::*;

/// Returns a broker command with memory durability, since a disk stall could outlast a round.
fn in_memory() -> String {
    let corelog = env!("CARGO_BIN_EXE_corelog");
    let small = "--cores 1 --memory 1G --metrics off --set corelog.durability=memory";
    format!("{corelog} start --listen 127.0.0.1:{{port}} --data-dir '{{data}}' {small}")
}

/// Runs a minimal comparison.
fn compare(dir: &std::path::Path, base: &str, more: &[&str]) -> std::process::Output {
    let dir = dir.to_str().unwrap();
    let new = in_memory();
    let short = ["--pairs", "1", "--seconds", "0.5", "--rate", "500", "--dir", dir];
    corelog(&[&["bench", "compare", "--base", base, "--new", &new], &short[..], more].concat())
}

#[test]
fn compares_broker_with_itself() {
    let dir = tempfile::tempdir().unwrap();
    let report = dir.path().join("report.html");
    let kept = dir.path().join("runs.json");
    let options = ["--report", report.to_str().unwrap(), "--output", kept.to_str().unwrap()];
    let result = compare(dir.path(), &in_memory(), &options);
    assert!(result.status.success(), "{}", text(&result.stderr));
    let out = text(&result.stdout);
    let table = rows(&out);
    assert_eq!(table.len(), 6, "{table:?}");
    assert!(table.iter().all(|cells| cells[5] == "same"), "one pair proves nothing: {table:?}");
    assert!(std::fs::read_to_string(&report).unwrap().contains("Latency of ack"));
    let runs = std::fs::read_to_string(&kept).unwrap();
    let runs: Vec<Value> = runs.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(runs.iter().map(|run| &run["name"]).collect::<Vec<_>>(), ["base", "new"]);
    std::fs::remove_file(report).unwrap();
    std::fs::remove_file(kept).unwrap();
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "broker data was not removed");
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
    let result = compare(dir.path(), "sh -c 'echo no room on {port}'", &[]);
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
