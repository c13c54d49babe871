//! Report header: run list, machine and headline metrics.

use std::fmt::Write as _;

use super::{Escaped, swatch};
use crate::metrics::{cpu_per_gigabyte, percentiles_ms, rates};
use crate::number;
use crate::outcome::{Machine, NEVER};
use crate::run::Run;

pub(super) fn html(title: &str, runs: &[Run]) -> String {
    let mut html = format!("<header>\n<h1>{}</h1>\n", Escaped(title));
    html += &interruptions(runs);
    html += "<ul class=\"runs\">\n";
    for (entry, run) in runs.iter().enumerate() {
        let outcome = &run.outcome;
        let facts = [outcome.workload.clone(), outcome.broker.clone(), acknowledged(&outcome.durability)];
        let mark = if runs.len() > 1 { swatch(entry) } else { String::new() };
        let name = if runs.len() > 1 { format!("<strong>{}</strong> ", Escaped(&outcome.name)) } else { String::new() };
        let _ = writeln!(html, "<li>{mark}<span>{name}{}</span></li>", Escaped(&join_non_empty(facts)));
    }
    let _ = write!(html, "</ul>\n{}", environment(runs));
    if let [run] = runs {
        html += &tiles(run);
    }
    html + "</header>\n"
}

/// A warning for each run that ended early.
pub(super) fn interruptions(runs: &[Run]) -> String {
    let mut html = String::new();
    for run in runs {
        if let Some(reason) = &run.outcome.interrupted {
            let _ = writeln!(
                html,
                "<p class=\"interrupted\"><strong>Interrupted after {} s:</strong> {}{}. Results are \
                 partial.</p>",
                number::short(run.outcome.seconds),
                if runs.len() > 1 { format!("{}: ", Escaped(&run.outcome.name)) } else { String::new() },
                Escaped(reason.trim_end_matches('.'))
            );
        }
    }
    html
}

/// Renders the machine and start time.
pub(super) fn environment(runs: &[Run]) -> String {
    let first = &runs[0].outcome;
    let machine = machine(&runs[0].outcome.machine);
    let same = runs.iter().all(|run| run.outcome.machine == first.machine);
    let entry = if same { machine } else { "different machines, see below".to_owned() };
    let date = if first.started_ms > 0 { number::date(first.started_ms) } else { String::new() };
    format!("<p class=\"where\">{}</p>\n", Escaped(&join_non_empty([entry, date])))
}

/// One-line machine description.
pub(super) fn machine(machine: &Machine) -> String {
    let if_nonzero = |count: u64, label: String| if count > 0 { label } else { String::new() };
    join_non_empty([
        machine.processor.clone(),
        if_nonzero(
            machine.cores.into(),
            format!("{} core{}", machine.cores, if machine.cores == 1 { "" } else { "s" }),
        ),
        if_nonzero(machine.memory, format!("{} of memory", number::bytes(machine.memory))),
        if machine.kernel.is_empty() { String::new() } else { format!("Linux {}", machine.kernel) },
    ])
}

fn acknowledged(durability: &str) -> String {
    match durability {
        "" => String::new(),
        NEVER => "never acknowledged".to_owned(),
        durability => format!("acknowledged when {durability}"),
    }
}

/// Joins the non-empty parts with commas.
pub(super) fn join_non_empty<const N: usize>(parts: [String; N]) -> String {
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(", ")
}

fn tiles(run: &Run) -> String {
    let mut tiles = Vec::new();
    if let Some((records, bytes)) = rates(run.outcome.traffic(), run.outcome.seconds) {
        tiles.push((number::show(records), "records/s".to_owned()));
        tiles.push((number::show(bytes / 1e6), "MB/s".to_owned()));
    }
    if let Some((name, histogram)) = run.latencies.first() {
        let [median, p99, ..] = percentiles_ms(histogram).map(number::show);
        tiles.push((median, format!("ms, p50 of {name}")));
        tiles.push((p99, format!("ms, p99 of {name}")));
    }
    if let Some((process, _)) = cpu_per_gigabyte(&run.outcome) {
        tiles.push((number::show(process), "CPU seconds per GB".to_owned()));
    }
    let tile = |(value, label): (String, String)| format!("<li><strong>{value}</strong> {}</li>", Escaped(&label));
    if tiles.is_empty() {
        return String::new();
    }
    format!("<ul class=\"tiles\">{}</ul>\n", tiles.into_iter().map(tile).collect::<String>())
}
