//! Measures the error rates of `corelog bench compare` with real brokers.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::time::Instant;

use serde_json::Value;

use crate::error::{Error, Result, parse_count};
use crate::process::{self, Process, TemporaryDirectory};
use crate::workspace::{Workspace, recreate_directory, variable};

pub(crate) const USAGE: &str = "\
Compares a build COUNT times (default 20) with itself, and as often with itself slowed down by 15%. Fails if more than
5% of the former or fewer than 90% of the latter report a regression.

usage: cargo xtask gate [COUNT] [OPTION...] [-- WORKLOAD...]

The options and the workload are passed to `corelog bench compare`. Takes about 20 minutes, and needs two idle cores and cc.
CORELOG_BIN names a dynamically linked binary to use instead of a new release build. Results are saved under target/gate.";

const SLOWDOWN_PERCENT: u32 = 15;

/// With small batches, the broker is limited by its CPU time.
const WORKLOAD: &str = "produce --batch-bytes 2048 --warm-up 0.2 --duration 0.9";

/// The broker starts 800 times, and small journal files make that fast.
const BROKER_OPTIONS: &str = "--listen 127.0.0.1:{port} --data-dir {data} --cores 1 --memory 1G --metrics off \
    --set corelog.journal.file.bytes=8388608 --set corelog.metadata.journal.file.bytes=2097152";

pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> Result<()> {
    let (count, options) = super::compare::split_arguments(arguments, WORKLOAD);
    let count = if count.is_some() { parse_count(count, USAGE)? as usize } else { 20 };

    let corelog = match variable("CORELOG_BIN") {
        Some(binary) => binary.into(),
        None => super::compare::build(workspace)?,
    };
    let results = workspace.target.join("gate");
    recreate_directory(&results)?;

    let library = results.join("slowdown.so");
    let mut cc = workspace.command("cc");
    cc.args(["-std=gnu23", "-O2", "-shared", "-fPIC", "-pthread", &format!("-DPERCENT={SLOWDOWN_PERCENT}")]);
    process::run(cc.args(["tools/xtask/src/perf/slowdown.c", "-o"]).arg(&library))?;

    // In runs of one second, a disk's stalls would outweigh everything else.
    let data = TemporaryDirectory::create(format!("/dev/shm/corelog-gate-{}", std::process::id()).into())?;
    let broker = format!("'{}' start {BROKER_OPTIONS}", corelog.display());
    let slowed_broker = format!("env LD_PRELOAD='{}' {broker}", library.display());

    // Alternating exposes both series to the same noise.
    let mut same = Vec::new();
    let mut slowed = Vec::new();
    for number in 1..=count {
        for (name, new, summaries) in [("same", &broker, &mut same), ("slowed", &slowed_broker, &mut slowed)] {
            let output = results.join(format!("{name}-{number}"));
            let mut bench = workspace.command(&corelog);
            bench.args(["bench", "compare", "--json", "--base", &broker, "--new", new]);
            bench.arg("--dir").arg(data.path()).arg("--save").arg(&output).args(&options);

            let start_time = Instant::now();
            let summary = compare(&mut bench, &output)?;
            eprintln!("{name} {number} of {count}: {} in {:.0?}", summary["verdict"], start_time.elapsed());
            summaries.push(summary);
        }
    }

    let table = format!(
        "| new broker | check | regressed | inconclusive | passed | mean change | range |\n\
         |---|---|--:|--:|--:|--:|--:|\n{}{}",
        rows("same", &same),
        rows("slowed", &slowed)
    );
    print!("{table}");
    fs::write(results.join("table.md"), table)?;

    let false_alarms = count_verdicts(&same, "regressed");
    let detections = count_verdicts(&slowed, "regressed");
    if false_alarms * 100 > count * 5 || detections * 100 < count * 90 {
        return Err(Error::Message(format!(
            "target missed: {false_alarms} false alarms, {detections} of {count} detected"
        )));
    }
    Ok(())
}

/// Runs one comparison and returns its summary. A failed run is an error, so that it cannot count as a detection.
fn compare(bench: &mut std::process::Command, output: &Path) -> Result<Value> {
    fs::create_dir(output)?;
    let summary = output.join("summary.json");
    let log = output.join("log");
    Process::spawn_foreground(bench.stdout(File::create(&summary)?).stderr(File::create(&log)?))?.wait()?;

    match serde_json::from_slice::<Value>(&fs::read(summary)?) {
        Ok(summary) if summary["verdict"] != "failed" => Ok(summary),
        _ => Err(Error::Message(format!("the comparison failed; see {}", log.display()))),
    }
}

/// Returns a table row for the comparisons as a whole, and one for each metric.
fn rows(series: &str, summaries: &[Value]) -> String {
    let verdicts = |results: &[Value]| {
        ["regressed", "inconclusive", "passed"].map(|verdict| count_verdicts(results, verdict).to_string()).join(" | ")
    };

    let mut metrics: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for check in summaries.iter().filter_map(|summary| summary["checks"].as_array()).flatten() {
        if check["change_percent"].is_number() {
            metrics.entry(check["name"].as_str().unwrap_or_default()).or_default().push(check.clone());
        }
    }

    let mut rows = format!("| {series} | all | {} | | |\n", verdicts(summaries));
    for (name, checks) in metrics {
        let mut changes: Vec<_> = checks.iter().filter_map(|check| check["change_percent"].as_f64()).collect();
        changes.sort_by(f64::total_cmp);
        let mean = changes.iter().sum::<f64>() / changes.len() as f64;
        let range = format!("{:+.1}% to {:+.1}%", changes[0], changes[changes.len() - 1]);
        rows += &format!("| {series} | {name} | {} | {mean:+.1}% | {range} |\n", verdicts(&checks));
    }
    rows
}

/// Counts the summaries or checks that have `verdict`.
fn count_verdicts(results: &[Value], verdict: &str) -> usize {
    results.iter().filter(|result| result["verdict"] == verdict).count()
}
