//! Markdown results table. Unmeasured values are hyphens, and failures are listed below the table.

use std::fmt::Write as _;

use corelog_perf::load::context::{ACK, END_TO_END};
use corelog_perf::metrics::{cpu_per_gigabyte, percentiles_ms, rates, utilization};
use corelog_perf::number::{date, show};
use corelog_perf::outcome::{Machine, Outcome};
use corelog_perf::run::Run;
use corelog_perf::workload::GENERATOR_CPU_PERCENT;
use corelog_perf::{Error, Result};

use crate::load::{Phase, Plan, RECORD_BYTES};
use crate::run::{Results, Row};

/// Load generator CPU percentage above which throughput is only a lower bound.
const SATURATED_PERCENT: f64 = 90.0;

/// Below this fraction of the target rate, the achieved rate is shown.
const RATE_REACHED_FRACTION: f64 = 0.95;

const HEADINGS: [&str; 12] = [
    "",
    "acknowledged when",
    "in, records/s",
    "in, CPU-s/GB",
    "out, records/s",
    "out, CPU-s/GB",
    "ack p50 / p99 / p99.9, ms",
    "end to end p50 / p99 / p99.9, ms",
    "queue, records/s",
    "queue, records/CPU-s",
    "memory, MB",
    "% of raw receive / write / send",
];

/// Renders the table and a description of the setup. Fails on an invalid histogram.
pub fn markdown(results: &Results, plan: &Plan, rounds: u32, started_ms: i64) -> Result<String> {
    let machine = results.machine.iter().cloned().map(Run::new).collect::<Result<Vec<_>, _>>()?;
    let here = Machine::detect();
    let mut text = format!(
        "{}, {} ({} cores, {} GB, Linux {}): broker on core {}, load generator on core {}, {rounds} \
         round{} of {} s after {} s of warm-up, {RECORD_BYTES}-byte records; latencies at {} records/s. \
         CPU is broker process / machine minus load generator. ≥ marks rates limited by the load \
         generator.\n\n",
        date(started_ms),
        here.processor,
        here.cores,
        here.memory / 1_000_000_000,
        here.kernel,
        plan.broker_cores,
        plan.load_core,
        if rounds == 1 { "" } else { "s" },
        plan.duration.as_secs_f64(),
        plan.warm_up.as_secs_f64(),
        show(plan.rate as f64),
    );
    if results.is_partial {
        text += "**This run was interrupted.**\n\n";
    }
    let _ = writeln!(text, "| {} |\n|{}", HEADINGS.join(" | "), "---|".repeat(HEADINGS.len()));
    for row in &results.rows {
        let _ = writeln!(text, "| {} |", cells(row, &machine, plan.rate)?.join(" | "));
    }
    text.push('\n');
    for run in &machine {
        let rate = rates(run.outcome.traffic(), run.outcome.seconds).map_or(0.0, |(_, bytes)| bytes / 1e6);
        let _ = writeln!(text, "- {}: {} MB/s", run.outcome.name, show(rate));
    }
    let failed = results.rows.iter().filter_map(|row| Some((row, row.failure.as_ref()?)));
    for (row, failure) in failed {
        let _ = writeln!(text, "- {}: {failure}", row.name);
    }
    Ok(text)
}

fn cells(row: &Row, machine: &[Run], rate_wanted: u64) -> Result<[String; 12]> {
    let of = |phase: Phase| row.outcomes.iter().find(|(of, _)| *of == phase).map(|(_, outcome)| outcome);
    let bulk = of(Phase::Produce);
    let out = of(Phase::Consume);
    let end_to_end = of(Phase::EndToEnd);
    let rate = |outcome: Option<&Outcome>| {
        let rate = outcome.and_then(|outcome| Some((outcome, rates(outcome.traffic(), outcome.seconds)?)));
        let is_load_full = |outcome: &Outcome| {
            outcome.metrics.get(GENERATOR_CPU_PERCENT).is_some_and(|percent| *percent > SATURATED_PERCENT)
        };
        rate.map_or_else(missing, |(outcome, (records, _))| {
            format!("{}{}", if is_load_full(outcome) { "≥ " } else { "" }, show(records))
        })
    };
    let cpu = |outcome: Option<&Outcome>| {
        let cpu = outcome.and_then(cpu_per_gigabyte);
        cpu.map_or_else(missing, |(process, machine)| format!("{} / {}", show(process), show(machine)))
    };
    let reached = end_to_end.and_then(|outcome| rates(outcome.traffic(), outcome.seconds)).map(|(records, _)| records);
    let note = match reached {
        Some(records) if records < rate_wanted as f64 * RATE_REACHED_FRACTION => {
            format!(" (at {}/s)", show(records.round()))
        }
        _ => String::new(),
    };
    let end_to_end = end_to_end.cloned().map(Run::new).transpose()?;
    let times = |name: &str| {
        let times = end_to_end.as_ref().and_then(|run| run.latency(name)).map(percentiles_ms);
        times.map_or_else(missing, |[p50, p99, p999, _]| [p50, p99, p999].map(show).join(" / ") + &note)
    };
    let queue = of(Phase::Queue);
    let per_cpu_second = queue.and_then(|outcome| {
        let records = outcome.output.records as f64;
        let cost = outcome.cost?;
        let per = |seconds: f64| if seconds > 0.0 { show(records / seconds) } else { missing() };
        Some(format!("{} / {}", per(cost.cpu_process), per(cost.cpu_machine)))
    });
    // Not all brokers have a queue phase.
    let peaks = [bulk, out, of(Phase::EndToEnd)].into_iter().filter_map(|outcome| Some(outcome?.cost?.resident_peak));
    let peak = peaks.max().filter(|peak| *peak > 0);
    let percent = |outcome: Option<&Outcome>, prefix: &str| {
        let Some(outcome) = outcome else { return Ok(Vec::new()) };
        let utilization = utilization(&Run::new(outcome.clone())?, machine).into_iter();
        Ok::<_, Error>(
            utilization.filter(|percent| percent.name.starts_with(prefix)).map(|percent| show(percent.value)).collect(),
        )
    };
    let parts = [percent(bulk, "acknowledged")?, percent(out, "received")?].concat();
    Ok([
        row.name.clone(),
        row.durability.to_owned(),
        rate(bulk),
        cpu(bulk),
        rate(out),
        cpu(out),
        times(ACK),
        times(END_TO_END),
        rate(queue),
        per_cpu_second.unwrap_or_else(missing),
        peak.map_or_else(missing, |peak| show((peak as f64 / 1e6).round())),
        if parts.is_empty() { missing() } else { parts.join(" / ") },
    ])
}

fn missing() -> String {
    "-".to_owned()
}
