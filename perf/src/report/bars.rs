//! Summary bar charts: throughput, CPU and memory.

use super::header::RunLabel;
use crate::metrics::{cpu_per_gigabyte, rates};
use crate::number;
use crate::run::Run;

/// One metric of all runs that have it.
pub(super) struct BarChart {
    pub(super) title: &'static str,
    pub(super) explanation: &'static str,
    pub(super) bars: Vec<(RunLabel, Bar)>,
    /// The value that takes the full width.
    pub(super) longest: f64,
}

/// A labelled bar, with a fainter secondary bar drawn behind it.
pub(super) struct Bar {
    pub(super) value: f64,
    pub(super) secondary: f64,
    pub(super) label: String,
    /// Follows the label in small print.
    pub(super) note: Option<String>,
}

/// Returns the charts for which there are measurements.
pub(super) fn charts(runs: &[Run]) -> Vec<BarChart> {
    let mut charts = vec![
        chart("Throughput", "Bytes per second; higher is better.", runs, throughput),
        chart("CPU seconds per GB", "Faint: whole machine; lower is better.", runs, cpu),
        chart("Peak resident memory", "Broker process; lower is better.", runs, memory),
    ];
    charts.retain(|chart| chart.longest > 0.0);
    charts
}

fn chart(title: &'static str, explanation: &'static str, runs: &[Run], bar_of: fn(&Run) -> Option<Bar>) -> BarChart {
    let mut chart = BarChart { title, explanation, bars: Vec::new(), longest: 0.0 };
    for (index, run) in runs.iter().enumerate() {
        let Some(bar) = bar_of(run) else { continue };
        chart.longest = chart.longest.max(bar.value).max(bar.secondary);
        chart.bars.push((RunLabel::new(index, run), bar));
    }
    chart
}

fn throughput(run: &Run) -> Option<Bar> {
    let (records, bytes) = rates(run.outcome.traffic(), run.outcome.seconds)?;
    let label = format!("{} MB/s", number::show(bytes / 1e6));
    let note = format!("{}/s", number::short(records));
    Some(Bar { value: bytes, secondary: 0.0, label, note: Some(note) })
}

fn cpu(run: &Run) -> Option<Bar> {
    let (process, machine) = cpu_per_gigabyte(&run.outcome)?;
    let note = format!("{} machine", number::show(machine));
    Some(Bar { value: process, secondary: machine, label: number::show(process), note: Some(note) })
}

fn memory(run: &Run) -> Option<Bar> {
    let peak = run.outcome.cost?.resident_peak;
    (peak > 0).then(|| Bar { value: peak as f64, secondary: 0.0, label: number::bytes(peak), note: None })
}
