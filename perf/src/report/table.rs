//! Table of metrics and settings, with one column per run.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::{Escaped, head, swatch};
use crate::metrics::{Metric, metrics, utilization};
use crate::number;
use crate::run::Run;

pub(super) fn html(runs: &[Run]) -> String {
    let mut html = String::from("<section class=\"figures\">\n<h2>Metrics</h2>\n<div><table>\n<thead><tr><th></th>");
    for (index, run) in runs.iter().enumerate() {
        let mark = if run.outcome.interrupted.is_some() { " <em>interrupted</em>" } else { "" };
        let _ = write!(html, "<th>{}<span>{}</span>{mark}</th>", swatch(index), Escaped(&run.outcome.name));
    }
    html += "</tr></thead>\n<tbody>\n";
    let metrics = runs.iter().map(|run| [metrics(run), utilization(run, runs)].concat()).collect::<Vec<_>>();
    for (group, names) in groups(&metrics) {
        heading(&mut html, &group, runs.len());
        for name in names {
            let same = |metric: &&Metric| metric.group == group && metric.name == name;
            let cells = metrics.iter().map(|metrics| metrics.iter().find(same));
            let cells = cells.map(|metric| metric.map_or(String::new(), |metric| number::show(metric.value)));
            row(&mut html, &name, "number", &cells.collect::<Vec<_>>());
        }
    }
    heading(&mut html, "Setup", runs.len());
    for (name, text) in [
        ("workload", (|run| run.outcome.workload.clone()) as fn(&Run) -> String),
        ("broker", |run| run.outcome.broker.clone()),
        ("I/O backend", |run| run.outcome.io_backend.clone()),
        ("acknowledged when", |run| run.outcome.durability.clone()),
        ("machine", |run| head::machine(&run.outcome.machine)),
        (
            "started",
            |run| if run.outcome.started_ms > 0 { number::date(run.outcome.started_ms) } else { String::new() },
        ),
        ("seconds", |run| number::short(run.outcome.seconds)),
    ] {
        row(&mut html, name, "text", &runs.iter().map(text).collect::<Vec<_>>());
    }
    let options: BTreeSet<_> = runs.iter().flat_map(|run| run.outcome.options.keys()).collect();
    for option in options {
        let cells = runs.iter().map(|run| run.outcome.options.get(option).cloned().unwrap_or_default());
        row(&mut html, &format!("--{option}"), "text", &cells.collect::<Vec<_>>());
    }
    html + "</tbody>\n</table></div>\n</section>\n"
}

/// Returns the metric names by group, in order of first appearance.
fn groups(metrics: &[Vec<Metric>]) -> Vec<(String, Vec<String>)> {
    let mut groups: Vec<(String, Vec<String>)> = Vec::new();
    for metric in metrics.iter().flatten() {
        let index = groups.iter().position(|(group, _)| *group == metric.group).unwrap_or_else(|| {
            groups.push((metric.group.clone(), Vec::new()));
            groups.len() - 1
        });
        let names = &mut groups[index].1;
        if !names.contains(&metric.name) {
            names.push(metric.name.clone());
        }
    }
    groups
}

fn heading(html: &mut String, label: &str, runs: usize) {
    let _ = writeln!(html, "<tr class=\"group\"><th colspan=\"{}\">{}</th></tr>", runs + 1, Escaped(label));
}

/// Appends a row unless it is empty. Identical text cells are merged.
fn row(html: &mut String, name: &str, kind: &str, cells: &[String]) {
    if cells.iter().all(String::is_empty) {
        return;
    }
    let _ = write!(html, "<tr class=\"{kind}\"><th>{}</th>", Escaped(name));
    if kind == "text" && cells.iter().all(|cell| *cell == cells[0]) {
        let _ = write!(html, "<td colspan=\"{}\">{}</td>", cells.len(), Escaped(&cells[0]));
    } else {
        for cell in cells {
            let _ = write!(html, "<td>{}</td>", Escaped(if cell.is_empty() { "-" } else { cell }));
        }
    }
    *html += "</tr>\n";
}
