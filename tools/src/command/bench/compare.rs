//! `corelog bench compare`: reads or measures the runs of two sides, and turns their verdict into an exit status.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use clap::{Args, Parser};
use corelog_perf::compare::summary::{HEADINGS, Summary, Verdict};
use corelog_perf::compare::{Criteria, Runs, judge, rounds, table};
use corelog_perf::file::check_writable;
use corelog_perf::launcher::Broker;
use corelog_perf::run::{self, Run};
use corelog_perf::suite::{self, Harness, Row};
use corelog_perf::workload::options::setting;
use corelog_perf::{Error, report};

use super::{Workload, log, save};
use crate::connect::Connect;
use crate::exit::{FAILED, Failure, INCONCLUSIVE};
use crate::output::{Table, show};

const BASE: &str = "base";
const NEW: &str = "new";

const HELP: &str = "\
A broker is a corelog binary or a directory of Apache Kafka's jars, followed by any KEY=VALUE properties. It can also be a command
that execs any Kafka-compatible broker, with {port} and {data}, or with {config} for a server.properties.

Examples:
  corelog bench compare --base before.json --new after.json --junit performance.xml
  corelog bench compare --new runs.json --max end-to-end-p99-ms=50 --min in-records-per-s=99000
  corelog bench compare --base old/corelog --new ./corelog -- produce --warm-up 1 --duration 3
  corelog bench compare --base old/corelog --new ./corelog --beside kafka=kafka/libs --suite limited.yaml --rows max-100

Exit statuses:
  0  passed
  1  a regression, an exceeded limit, a missing metric, an incomplete run or another failure
  2  invalid usage, or runs that are not comparable
  3  inconclusive: the noise could hide a regression";

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(super) struct Compare {
    /// The baseline: result files or, with a WORKLOAD or --suite, one broker. Not needed for limits
    #[arg(long, value_name = "FILE|BROKER", num_args = 1.., required_unless_present_any = ["min", "max", "suite", "beside"])]
    base: Vec<String>,
    /// The candidate, in the same form
    #[arg(long, value_name = "FILE|BROKER", num_args = 1.., required_unless_present = "list")]
    new: Vec<String>,
    /// A further broker that is measured and shown, but not judged; may be repeated
    #[arg(long, value_name = "NAME=BROKER", value_parser = setting, requires = "load")]
    beside: Vec<(String, String)>,
    /// A file of rows to run against each broker in turn. It can run any command, like a script
    #[arg(long, value_name = "FILE", group = "load")]
    suite: Option<PathBuf>,
    /// Run only these rows of the suite
    #[arg(long, value_name = "ROW,...", value_delimiter = ',', requires = "suite", conflicts_with = "workload")]
    rows: Vec<String>,
    /// Override a variable of the suite; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = setting, requires = "suite", conflicts_with = "workload")]
    set: Vec<(String, String)>,
    /// Print the steps of the rows instead of running them
    #[arg(long, requires = "suite")]
    list: bool,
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
    #[arg(long, value_name = "N", default_value = "10", requires = "load",
        value_parser = clap::value_parser!(u32).range(1..))]
    pairs: u32,
    /// Directory for temporary broker data
    #[arg(long, alias = "folder", value_name = "DIR", default_value = ".", requires = "load")]
    dir: PathBuf,
    /// Write the runs to base.json, new.json and NAME.json in this directory, so that they can be compared again
    #[arg(long, value_name = "DIR", requires = "load")]
    save: Option<PathBuf>,
    /// A workload of `corelog bench` with its options, to run against each broker in turn
    #[arg(last = true, group = "load")]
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
    connect: &Connect,
    stop: &AtomicBool,
    is_json: bool,
    results_file: Option<&Path>,
) -> Result<(), Failure> {
    let rows = compare.rows(connect)?;
    if compare.list {
        return show(|output| {
            let mut table = Table::new(&["ROW", "STEP"]);
            for row in &rows {
                for step in row.steps() {
                    table.row([row.name.clone(), step.to_owned()]);
                }
            }
            output.table(&table)
        });
    }
    for file in [&compare.markdown, &compare.junit, &compare.report].into_iter().flatten() {
        check_writable(file).map_err(Failure::new)?;
    }

    let (workloads, failures) = if rows.is_empty() {
        (Runs::by_workload(&read(&compare.base)?, &read(&compare.new)?).map_err(Failure::usage)?, Vec::new())
    } else {
        compare.measure(&rows, connect, stop)?
    };
    let mut summary = judge(&workloads, &compare.criteria);
    for failure in failures {
        summary.abort(failure);
    }

    // One output that fails must not lose the others.
    print(&summary, is_json)
        .and(write(&compare.markdown, || summary.markdown()))
        .and(write(&compare.junit, || summary.junit()))
        .and(compare.write_joined(&workloads, results_file))?;
    require_passed(&summary)
}

impl Compare {
    /// Returns the rows to measure, which are none for saved results. Reports mistakes in them before a broker starts.
    fn rows(&self, connect: &Connect) -> Result<Vec<Row>, Failure> {
        let mut rows = match &self.suite {
            Some(file) => suite::read(file, &self.set).map_err(Failure::usage)?,
            None if self.workload.is_empty() => return Ok(Vec::new()),
            None => vec![Row::of_workload(&self.workload)],
        };

        let is_named = |row: &Row, name: &String| row.name.ends_with(&format!("/{name}"));
        if let Some(name) = self.rows.iter().find(|name| !rows.iter().any(|row| is_named(row, name))) {
            return Err(Failure::usage(format!("the suite has no row {name}; see --list")));
        }
        rows.retain(|row| self.rows.is_empty() || self.rows.iter().any(|name| is_named(row, name)));
        if rows.is_empty() {
            return Err(Failure::usage("the suite has no rows"));
        }

        for arguments in rows.iter().flat_map(Row::workloads) {
            let line = WorkloadLine::try_parse_from(arguments).map_err(|error| Failure::usage(Error::usage(error)))?;
            line.workload.check_properties(&connect.properties())?;
        }
        Ok(rows)
    }

    /// Returns the brokers by the name of their side.
    fn sides(&self) -> Result<Vec<(&str, Broker)>, Failure> {
        let judged = self.base.iter().map(|text| (BASE, text)).chain(self.new.iter().map(|text| (NEW, text)));
        let mut sides = Vec::new();
        for (name, text) in judged.chain(self.beside.iter().map(|(name, text)| (name.as_str(), text))) {
            if sides.iter().any(|(known, _)| *known == name) {
                return Err(Failure::usage(format!("the side {name} takes one broker; quote a command")));
            }
            let option = if [BASE, NEW].contains(&name) { name } else { "beside" };
            sides.push((name, text.parse().map_err(|error| Failure::usage(format!("--{option}: {error}")))?));
        }
        Ok(sides)
    }

    /// Returns the runs to judge, and the reasons for any that are missing. A failed row does not stop the others.
    fn measure(&self, rows: &[Row], connect: &Connect, stop: &AtomicBool) -> Result<(Vec<Runs>, Vec<String>), Failure> {
        let sides = self.sides()?;
        let saved = |side: &str| self.save.as_ref().map(|dir| dir.join(format!("{side}.json")));
        if let Some(dir) = &self.save {
            fs::create_dir_all(dir).map_err(Error::at_path(dir)).map_err(Failure::new)?;
            sides.iter().try_for_each(|(name, _)| write(&saved(name), String::new))?;
        }
        let harness = Harness {
            corelog: &std::env::current_exe().map_err(Failure::new)?,
            dir: &self.dir,
            command_config: connect.command_config_path(),
            security: &connect.config().security,
            stop,
        };

        let mut workloads = Vec::new();
        let mut failures = Vec::new();
        for row in rows {
            let prefix = if row.name.is_empty() { String::new() } else { format!("{}: ", row.name) };
            let (sides, skipped): (Vec<_>, Vec<_>) = sides.iter().partition(|(_, broker)| row.applies_to(broker));
            for (name, _) in skipped {
                log(&format!("{prefix}skipped for {name}, which is another kind of broker"));
            }

            let names: Vec<_> = sides.iter().map(|(name, _)| *name).collect();
            let (runs, errors) = rounds::alternate(&names, self.pairs, |side, round| {
                let (name, broker) = sides[side];
                log(&format!("{prefix}{name} run {round} of {}", self.pairs));
                harness.run(row, name, broker)
            });
            failures.extend(errors.iter().map(|error| format!("{prefix}{error}")));

            // A suite can take hours, so each row is shown and saved as it ends.
            if runs.iter().any(|runs| !runs.is_empty()) {
                log(&table::markdown(&runs.concat(), &[]).unwrap_or_else(|error| error.to_string()));
            }
            for (name, runs) in names.iter().zip(&runs) {
                save(saved(name).as_deref(), &runs.iter().map(|run| run.outcome.clone()).collect::<Vec<_>>())?;
            }

            let [base, new] =
                [BASE, NEW].map(|side| names.iter().position(|name| *name == side).map(|index| &runs[index][..]));
            if let Some(new @ [_, ..]) = new {
                workloads.extend(Runs::by_workload(base.unwrap_or_default(), new).map_err(Failure::usage)?);
            }
            if stop.load(Ordering::Relaxed) {
                failures.push(Error::Interrupted.to_string());
                break;
            }
        }
        Ok((workloads, failures))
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
