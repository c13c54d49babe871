//! Compares three local Corelog nodes with three Apache Kafka nodes.

use std::fs;

use super::launcher::Launcher;
use crate::error::Result;
use crate::process;
use crate::workspace::Workspace;

pub(crate) const USAGE: &str = "\
Compares three local Corelog nodes with three Apache Kafka nodes.

usage: cargo xtask cluster [OPTION...]

Takes the options of `corelog bench cluster`, and saves the results under target/cluster.
Kafka needs a JDK and Maven. Set CORELOG_BIN to use a prebuilt broker.";

pub(crate) fn run(workspace: &Workspace, options: &[String]) -> Result<()> {
    let launcher = Launcher::new(workspace, "cluster")?;
    launcher.run_shell_functions("dependencies.sh", "install_jars")?;

    let runs = launcher.output.join("runs.json");
    let mut bench = workspace.command(&launcher.corelog);
    bench.args(["bench", "cluster", "--kafka"]).arg(workspace.target.join("clients/jars"));
    bench.arg("--dir").arg(&launcher.output).arg("--output").arg(&runs).args(options);
    let result = process::run(&mut bench);

    // The runs that preceded a failure are plotted too.
    if runs.exists() {
        plot_kills(&launcher, &fs::read_to_string(runs)?)?;
    }
    result
}

/// Plots the latency through the kills of a leader, if `runs` has any.
fn plot_kills(launcher: &Launcher<'_>, runs: &str) -> Result<()> {
    let kills: Vec<&str> = runs.lines().filter(|run| is_kill(run)).collect();
    if kills.is_empty() {
        return Ok(());
    }
    let input = launcher.output.join("failover.json");
    fs::write(&input, kills.join("\n") + "\n")?;

    let mut report = launcher.workspace.command(&launcher.corelog);
    report.args(["bench", "report"]).arg(&input).arg("--output").arg(input.with_extension("html"));
    // Standard output is reserved for results.
    process::run(report.stdout(std::io::stderr()))
}

/// Returns whether a line of `runs.json` is a fail-over after SIGKILL.
fn is_kill(run: &str) -> bool {
    run.contains(r#""workload":"failover""#) && run.contains("SIGKILL")
}
