//! Charts of CPU cost per record against batch size, client count and partition count.
//!
//! A line joins runs that differ in exactly one option. Runs on no line are listed in a warning.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::axis::Axis;
use super::chart::{Chart, Line, XAxisKind};
use super::{Escaped, head};
use crate::number;
use crate::outcome::Outcome;
use crate::run::Run;

/// Swept options and their axis labels.
const OPTIONS: [(&str, &str); 3] =
    [("batch-bytes", "batch size in bytes"), ("clients", "connections"), ("partitions", "partitions")];

/// Runs that differ in one option, keyed by its value.
struct Series<'a> {
    first: &'a Outcome,
    runs: BTreeMap<u64, &'a Outcome>,
}

/// Renders the page body, or returns `None` if there is no series.
pub(super) fn html(title: &str, runs: &[Run]) -> Option<String> {
    let mut unplotted: Vec<&str> = runs.iter().map(|run| &*run.outcome.name).collect();
    let mut charts = String::new();
    let mut names = Vec::new();
    for (option, axis_label) in OPTIONS {
        let series = series(runs, option);
        unplotted.retain(|name| !series.iter().flat_map(|one| one.runs.values()).any(|run| run.name == *name));
        if !series.is_empty() {
            let chart = chart(axis_label, series.iter().map(|one| line(one, &series, option, &mut names)).collect());
            charts += &(chart.html() + &table(axis_label, &chart.lines));
        }
    }
    let mut html = format!("<header>\n<h1>{}</h1>\n{}", Escaped(title), head::interruptions(runs));
    if !unplotted.is_empty() {
        let _ = writeln!(html, "<p class=\"interrupted\">Not plotted: {}.</p>", Escaped(&unplotted.join("; ")));
    }
    (!charts.is_empty()).then(|| html + &head::environment(runs) + "</header>\n" + &charts)
}

/// Broker CPU microseconds per record.
fn cost_us(outcome: &Outcome) -> Option<f64> {
    let records = outcome.traffic().records;
    if records == 0 {
        return None;
    }
    outcome.cost.map(|cost| cost.cpu_process * 1e6 / records as f64)
}

fn other_options<'a>(outcome: &'a Outcome, option: &str) -> impl Iterator<Item = (&'a String, &'a String)> {
    outcome.options.iter().filter(move |(name, _)| *name != option)
}

fn series<'a>(runs: &'a [Run], option: &str) -> Vec<Series<'a>> {
    let mut all: Vec<Series<'a>> = Vec::new();
    for outcome in runs.iter().map(|run| &run.outcome).filter(|outcome| cost_us(outcome).is_some()) {
        let Some(value @ 1..) = outcome.options.get(option).and_then(|value| value.parse().ok()) else { continue };
        let setting = |of: &'a Outcome| (&of.broker, &of.durability, &of.workload, &of.machine);
        let is_alike = |other| {
            setting(other) == setting(outcome) && other_options(other, option).eq(other_options(outcome, option))
        };
        match all.iter_mut().find(|series| is_alike(series.first)) {
            Some(series) => _ = series.runs.insert(value, outcome),
            None => all.push(Series { first: outcome, runs: [(value, outcome)].into() }),
        }
    }
    all.retain(|series| series.runs.len() > 1);
    all
}

/// Builds a line labelled with its broker and distinguishing options. Equal labels get the same colour.
fn line(series: &Series<'_>, all: &[Series<'_>], option: &str, names: &mut Vec<String>) -> Line {
    let first = series.first;
    let has_own_workload = all.iter().any(|other| other.first.workload != first.workload);
    let workload = if has_own_workload { first.workload.clone() } else { String::new() };
    let mut name = head::join_non_empty([first.broker.clone(), first.durability.clone(), workload]);
    for (option, value) in other_options(first, option) {
        if all.iter().any(|other| other.first.options.get(option) != Some(value)) {
            let _ = write!(name, ", {option} {value}");
        }
    }
    let colour = names.iter().position(|known| *known == name).unwrap_or_else(|| {
        names.push(name.clone());
        names.len() - 1
    });
    let points = series.runs.iter().filter_map(|(value, run)| Some((*value as f64, cost_us(run)?))).collect();
    let interrupted = series.runs.values().any(|run| run.interrupted.is_some());
    Line { name, run: colour, faintness: 0, interrupted, points }
}

fn chart(axis_label: &str, lines: Vec<Line>) -> Chart {
    let points = || lines.iter().flat_map(|line| &line.points);
    Chart {
        title: format!("By {axis_label}"),
        explanation: "Broker CPU time per record; lower is better.",
        x: Axis::fitting(axis_label, points().map(|point| point.0)),
        y: Axis::fitting("µs", points().map(|point| point.1)),
        x_kind: XAxisKind::Setting,
        lines,
    }
}

fn table(axis_label: &str, lines: &[Line]) -> String {
    let mut values: Vec<f64> = lines.iter().flat_map(|line| &line.points).map(|point| point.0).collect();
    values.sort_by(f64::total_cmp);
    values.dedup();
    let mut html = format!("<table>\n<thead><tr><th>{axis_label}</th>");
    html.extend(values.iter().map(|value| format!("<th>{value}</th>")));
    html += "</tr></thead>\n<tbody>\n";
    for line in lines {
        let _ = write!(html, "<tr><th>{}</th>", Escaped(&line.name));
        for value in &values {
            let point = line.points.iter().find(|point| point.0 == *value);
            let _ = write!(html, "<td>{}</td>", point.map_or("-".to_owned(), |point| number::show(point.1)));
        }
        html += "</tr>\n";
    }
    html + "</tbody>\n</table>\n"
}
