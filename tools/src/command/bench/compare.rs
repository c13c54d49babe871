//! `corelog bench compare`: reads or measures the runs of two sides, and turns their verdict into an exit status.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use clap::{Args, Parser};
use corelog_client::security::Security;
use corelog_perf::compare::brokers::{self, Launcher, Side};
use corelog_perf::compare::summary::{HEADINGS, Summary, Verdict};
use corelog_perf::compare::{Criteria, Runs, judge};
use corelog_perf::file::check_writable;
use corelog_perf::run::{self, Run};
use corelog_perf::{Error, machine, report, workload};

use super::{Workload, json, log, save};
use crate::exit::{FAILED, Failure, INCONCLUSIVE};
use crate::output::{Table, show};

const HELP: &str = "\
A broker is a corelog binary, or a command with {port} and {data} that execs any Kafka-compatible broker.

Examples:
  corelog bench compare --base before.json --new after.json --junit performance.xml
  corelog bench compare --new runs.json --max end-to-end-p99-ms=50 --min in-records-per-s=99000
  corelog bench compare --base old/corelog --new ./corelog -- produce --warm-up 1 --duration 3

Exit statuses:
  0  passed
  1  a regression, an exceeded limit, a missing metric, an incomplete run or another failure
  2  invalid usage, or runs that are not comparable
  3  inconclusive: the noise could hide a regression";

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(super) struct Compare {
    /// The baseline: result files or, with a WORKLOAD, one broker. Not needed for limits
    #[arg(long, value_name = "FILE|BROKER", num_args = 1.., required_unless_present_any = ["min", "max"])]
    base: Vec<String>,
    /// The candidate, in the same form
    #[arg(long, value_name = "FILE|BROKER", num_args = 1.., required = true)]
    new: Vec<String>,
    #[command(flatten)]
    criteria: Criteria,
    /// Write the summary to this file as Markdown
    #[arg(long, value_name = "FILE.md")]
    markdown: Option<PathBuf>,
    /// Write the summary to this file as JUnit XML
    #[arg(long, value_name = "FILE.xml")]
    junit: Option<PathBuf>,
    /// Write a report with histograms to this file
    #[arg(long, value_name = "FILE.html")]
    report: Option<PathBuf>,
    /// Number of runs of each broker
    #[arg(long, value_name = "N", default_value = "10", requires = "workload",
        value_parser = clap::value_parser!(u32).range(1..))]
    pairs: u32,
    /// Directory for temporary broker data
    #[arg(long, alias = "folder", value_name = "DIR", default_value = ".", requires = "workload")]
    dir: PathBuf,
    /// Write the runs to base.json and new.json in this directory, so that they can be compared again
    #[arg(long, value_name = "DIR", requires = "workload")]
    save: Option<PathBuf>,
    /// A workload of `corelog bench` with its options, to run against each broker in turn
    #[arg(last = true)]
    workload: Vec<String>,
}

#[derive(Debug, Parser)]
#[command(bin_name = "corelog bench compare --", no_binary_name = true)]
struct WorkloadLine {
    #[command(subcommand)]
    workload: Workload,
}

/// Runs the comparison, and fails unless it passes. Appends the joined runs of each side to `results_file`.
pub(super) fn run(
    compare: &Compare,
    security: &Security,
    stop: &AtomicBool,
    is_json: bool,
    results_file: Option<&Path>,
) -> Result<(), Failure> {
    let run_files = ["base.json", "new.json"].map(|name| compare.save.as_ref().map(|dir| dir.join(name)));
    for file in [&compare.markdown, &compare.junit, &compare.report].into_iter().chain(&run_files).flatten() {
        check_writable(file).map_err(Failure::new)?;
    }

    let ([base, new], aborted) = if compare.starts_brokers() {
        compare.measure(security, stop)?
    } else {
        ([read(&compare.base)?, read(&compare.new)?], None)
    };
    let runs_saved = write_runs(&run_files[0], &base).and(write_runs(&run_files[1], &new));

    let workloads = Runs::by_workload(&base, &new).map_err(Failure::usage)?;
    let mut summary = judge(&workloads, &compare.criteria);
    if let Some(error) = aborted {
        summary.abort(error.to_string());
    }

    // One output that fails must not lose the others.
    print(&summary, is_json)
        .and(runs_saved)
        .and(write(&compare.markdown, || summary.markdown()))
        .and(write(&compare.junit, || summary.junit()))
        .and(compare.write_joined(&workloads, results_file))?;
    require_passed(&summary)
}

impl Compare {
    fn starts_brokers(&self) -> bool {
        !self.workload.is_empty()
    }

    /// Returns the base runs and the new runs, and the error that prevented further ones.
    fn measure(&self, security: &Security, stop: &AtomicBool) -> Result<([Vec<Run>; 2], Option<Error>), Failure> {
        if self.base.len() > 1 || self.new.len() > 1 {
            return Err(Failure::usage("with a workload, --base and --new take one broker each; quote a command"));
        }
        let base = self.base.first().map(|command| Side { name: "base", command });
        let new = Side { name: "new", command: &self.new[0] };

        // Separate cores keep the load generator from competing with the broker.
        let (broker_core, load_core) = match machine::cores()[..] {
            [first, second, ..] => (Some(first), Some(second)),
            _ => (None, None),
        };
        let launcher = Launcher { dir: &self.dir, core: broker_core, security, stop };

        // Report a mistake in the workload before a broker starts.
        self.parse_workload(0, load_core).map_err(Failure::usage)?;

        Ok(brokers::alternate(base, new, self.pairs, |side, pair| {
            log(&format!("{} run {pair} of {}", side.name, self.pairs));
            let (broker, driver) = launcher.start(side)?;
            let bootstrap = vec![broker.address.clone()];
            let mut bench = workload::Bench { driver, bootstrap, stop, progress: &mut |_| {} };

            let mut outcomes = Vec::new();
            self.parse_workload(broker.pid(), load_core)?.run(&mut bench, &mut outcomes)?;
            if stop.load(Ordering::Relaxed) { Err(Error::Interrupted) } else { Ok(outcomes) }
        }))
    }

    fn parse_workload(&self, broker_pid: u32, core: Option<usize>) -> Result<Workload, Error> {
        let mut arguments = self.workload.clone();
        arguments.push(format!("--broker-pid={broker_pid}"));
        if !arguments.iter().any(|argument| argument == "--pin" || argument.starts_with("--pin=")) {
            arguments.extend(core.map(|core| format!("--pin={core}")));
        }

        match WorkloadLine::try_parse_from(arguments) {
            Ok(line) => Ok(line.workload),
            Err(error) => Err(Error::Options(error.to_string().trim_start_matches("error: ").trim_end().to_owned())),
        }
    }

    /// Writes the files of `--report` and `--output`.
    fn write_joined(&self, workloads: &[Runs], results_file: Option<&Path>) -> Result<(), Failure> {
        let mut joined = Vec::new();
        for runs in workloads {
            joined.extend(runs.joined().map_err(Failure::new)?);
        }
        if joined.is_empty() {
            return Ok(());
        }

        let reported = write(&self.report, || report::html(&joined));
        let outcomes: Vec<_> = joined.into_iter().map(|run| run.outcome).collect();
        save(results_file, &outcomes).and(reported)
    }
}

fn read(files: &[String]) -> Result<Vec<Run>, Failure> {
    run::read(files).map_err(|error| Failure::new(format!("{error} (to start brokers instead, add `-- WORKLOAD`)")))
}

fn write(file: &Option<PathBuf>, text: impl FnOnce() -> String) -> Result<(), Failure> {
    let Some(file) = file else { return Ok(()) };
    fs::write(file, text()).map_err(|error| Failure::new(format!("cannot write to {}: {error}", file.display())))
}

fn write_runs(file: &Option<PathBuf>, runs: &[Run]) -> Result<(), Failure> {
    let mut lines = String::new();
    for run in runs {
        lines += &json(&run.outcome)?;
        lines.push('\n');
    }
    write(file, || lines)
}

fn print(summary: &Summary, is_json: bool) -> Result<(), Failure> {
    show(|output| {
        if is_json {
            return output.json(&summary.json());
        }
        let mut table = Table::new(HEADINGS);
        for check in &summary.checks {
            table.row(check.row());
        }
        output.table(&table)
    })
}

fn require_passed(summary: &Summary) -> Result<(), Failure> {
    let (status, message) = match summary.verdict() {
        Verdict::Passed => return Ok(()),
        Verdict::Inconclusive => {
            (INCONCLUSIVE, "inconclusive: the noise could hide a regression; use more or longer runs".to_owned())
        }
        Verdict::Regressed | Verdict::Failed => {
            let failed = summary.checks.iter().filter(|check| check.verdict > Verdict::Inconclusive);
            (FAILED, failed.map(|check| check.message()).collect::<Vec<_>>().join("\ncorelog: "))
        }
    };
    Err(Failure::with_status(status, message))
}
