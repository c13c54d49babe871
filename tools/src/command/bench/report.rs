//! `corelog bench report`: renders saved results as HTML, as a Markdown table and as HdrHistogram percentile files.

use super::log;
use crate::exit::Failure;
use crate::output::show;
use clap::Args;
use corelog_perf::compare::table;
use corelog_perf::run::{self, Run};
use corelog_perf::{histogram, report, verdict};
use serde_json::json;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Maximum number of characters of a run or latency name used in a file name.
const NAME_MAX: usize = 60;

const NO_CURVE: &str = "--curves needs at least two runs of one broker, measured with --broker-pid, that differ only in \
 --batch-bytes, --clients or --partitions";

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
       corelog bench produce --name before -o runs.json\n  \
       corelog bench produce --name after -o runs.json\n  \
       corelog bench report runs.json\n  \
       corelog bench report corelog.json kafka.json machine.json -o compared.html\n  \
       corelog bench report part-*.json --merged whole.json")]
pub(crate) struct Report {
    /// Result files written by --output or --json; the parts of a distributed run are merged, and all runs are overlaid
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Report file, overwritten if it exists
    #[arg(long, short = 'o', value_name = "FILE", default_value = "report.html")]
    output: PathBuf,
    /// Also write the runs to this file as JSON lines, with their parts merged; overwritten if it exists
    #[arg(long, value_name = "FILE")]
    merged: Option<PathBuf>,
    /// Also write latency percentiles as HdrHistogram .hgrm files to this directory, created if missing
    #[arg(long, value_name = "DIR")]
    hgrm: Option<PathBuf>,
    /// Plot each broker's cost per record against --batch-bytes, --clients and --partitions instead
    #[arg(long)]
    curves: bool,
    /// Print a Markdown table of medians instead, with a column for each broker [default: the metrics that `compare` judges]
    #[arg(long, value_name = "METRIC,...", num_args = 0..=1, require_equals = true, value_delimiter = ',',
        conflicts_with_all = ["output", "merged", "hgrm", "curves"])]
    table: Option<Vec<String>>,
}

impl Report {
    pub(crate) fn run(&self, is_json: bool) -> Result<(), Failure> {
        if let Some(metrics) = &self.table {
            let table =
                run::read(&self.files).and_then(|runs| table::markdown(&runs, metrics)).map_err(Failure::new)?;
            return show(
                |output| if is_json { output.json(&json!({ "table": table })) } else { output.line(table.trim_end()) },
            );
        }

        self.check_not_input(&self.output, "--output")?;
        if let Some(file) = &self.merged {
            self.check_not_input(file, "--merged")?;
        }

        // The saved results keep their names, by which `bench compare` pairs them.
        let merged = run::read(&self.files).map_err(Failure::new)?;
        let runs = run::with_unique_names(merged.clone()).map_err(Failure::new)?;

        let page = if self.curves {
            report::curves_html(&runs).ok_or_else(|| Failure::new(NO_CURVE))?
        } else {
            report::html(&runs)
        };
        let mut written = vec![write(self.output.clone(), &page)?];

        if let Some(file) = &self.merged {
            if is_same_file(file, &self.output) {
                return Err(Failure::new("--merged and --output name the same file"));
            }
            let lines = merged.iter().map(|run| super::json(&run.outcome)).collect::<Result<Vec<_>, _>>()?;
            written.push(write(file.clone(), &(lines.join("\n") + "\n"))?);
        }

        if let Some(dir) = &self.hgrm {
            let failed = |error| Failure::new(format!("cannot create directory {}: {error}", dir.display()));
            fs::create_dir_all(dir).map_err(failed)?;
            for (id, run) in runs.iter().enumerate() {
                written.extend(write_percentiles(dir, id + 1, run)?);
            }
        }

        for Run { outcome, .. } in &runs {
            if let Some(verdict) = verdict::of(outcome) {
                log(&format!("{}: {}", outcome.name, verdict.text));
            }
        }

        show(|output| {
            if is_json {
                return output.json(&json!({ "files": written }));
            }
            written.iter().try_for_each(|file| output.line(file.display()))
        })
    }

    /// Fails if `output`, the value of `option`, is one of the input files.
    fn check_not_input(&self, output: &Path, option: &str) -> Result<(), Failure> {
        let Some(file) = self.files.iter().find(|file| is_same_file(file, output)) else { return Ok(()) };
        let file = file.display();
        Err(Failure::new(format!("the report would overwrite the input file {file}; choose another {option}")))
    }
}

/// Returns whether both paths refer to the same existing file.
fn is_same_file(one: &Path, other: &Path) -> bool {
    let id = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    id(one).is_some_and(|one| id(other) == Some(one))
}

fn write(file: PathBuf, text: &str) -> Result<PathBuf, Failure> {
    match fs::write(&file, text) {
        Ok(()) => Ok(file),
        Err(error) => Err(Failure::new(format!("cannot write {}: {error}", file.display()))),
    }
}

/// Writes one file per latency histogram. The numeric prefix keeps sanitized names unique.
fn write_percentiles(dir: &Path, id: usize, run: &Run) -> Result<Vec<PathBuf>, Failure> {
    let sanitize = |name: &str| -> String {
        let letters = name.chars().take(NAME_MAX);
        letters.map(|letter| if letter.is_ascii_alphanumeric() || letter == '.' { letter } else { '-' }).collect()
    };

    let mut files = Vec::new();
    for (name, times) in &run.latencies {
        let file = format!("{id}-{}-{}.hgrm", sanitize(&run.outcome.name), sanitize(name));
        files.push(write(dir.join(file), &histogram::distribution(times))?);
    }
    Ok(files)
}
