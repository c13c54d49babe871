//! Summary bar charts: throughput, CPU and memory.

use std::fmt::Write as _;

use super::{COLOURS, Escaped};
use crate::metrics::{cpu_per_gigabyte, rates};
use crate::number;
use crate::run::Run;

/// A labelled bar, with a fainter secondary bar drawn behind it.
struct Bar {
    value: f64,
    secondary: f64,
    label: String,
}

/// Renders the bar charts, omitting runs that lack the metric.
pub(super) fn html(runs: &[Run]) -> String {
    let of_all = |bar: fn(&Run) -> Option<Bar>| runs.iter().map(bar).collect::<Vec<_>>();
    let charts = [
        ("Throughput", "Bytes per second; higher is better.", of_all(throughput)),
        ("CPU seconds per GB", "Faint: whole machine; lower is better.", of_all(cpu)),
        ("Peak resident memory", "Broker process; lower is better.", of_all(memory)),
    ];
    let mut html = String::from("<div class=\"bars\">\n");
    for (title, explanation, bars) in charts {
        let longest = bars.iter().flatten().map(|bar| bar.value.max(bar.secondary)).fold(0.0, f64::max);
        if longest <= 0.0 {
            continue;
        }
        let _ = write!(html, "<figure><figcaption><h2>{title}</h2><p>{explanation}</p></figcaption>\n<ol>");
        for (index, run) in runs.iter().enumerate() {
            let Some(bar) = &bars[index] else { continue };
            let percent = |value: f64| 100.0 * value / longest;
            let mark = if run.outcome.interrupted.is_some() { " <em>interrupted</em>" } else { "" };
            let _ = writeln!(
                html,
                "<li><span class=\"name\"><span>{}</span>{mark}</span><span class=\"value\">{}</span>\
                 <svg class=\"bar run{}\" viewBox=\"0 0 100 10\" preserveAspectRatio=\"none\">\
                 <rect class=\"behind\" width=\"{:.2}\" height=\"10\"/><rect width=\"{:.2}\" height=\"10\"/></svg></li>",
                Escaped(&run.outcome.name),
                bar.label,
                index % COLOURS,
                percent(bar.secondary),
                percent(bar.value),
            );
        }
        html += "</ol></figure>\n";
    }
    html + "</div>\n"
}

fn throughput(run: &Run) -> Option<Bar> {
    let (records, bytes) = rates(run.outcome.traffic(), run.outcome.seconds)?;
    let label = format!("{} MB/s <small>{}/s</small>", number::show(bytes / 1e6), number::short(records));
    Some(Bar { value: bytes, secondary: 0.0, label })
}

fn cpu(run: &Run) -> Option<Bar> {
    let (process, machine) = cpu_per_gigabyte(&run.outcome)?;
    let label = format!("{} <small>{} machine</small>", number::show(process), number::show(machine));
    Some(Bar { value: process, secondary: machine, label })
}

fn memory(run: &Run) -> Option<Bar> {
    let peak = run.outcome.cost?.resident_peak;
    (peak > 0).then(|| Bar { value: peak as f64, secondary: 0.0, label: number::bytes(peak) })
}
