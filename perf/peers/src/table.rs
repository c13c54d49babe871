//! Markdown results table. Unmeasured values are hyphens, and failures are listed below the table.

use std::fmt::Write as _;

use corelog_perf::Result;
use corelog_perf::load::context::{ACK, END_TO_END};
use corelog_perf::metrics::{cpu_per_gigabyte, percentiles_ms, rates, utilization};
use corelog_perf::number::{date, show};
use corelog_perf::outcome::{Machine, Outcome};
use corelog_perf::run::Run;
use corelog_perf::workload::GENERATOR_CPU_PERCENT;

use crate::load::Plan;
use crate::phase::{Phase, RECORD_BYTES};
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
    for row in &results.rows {
        if let Some(failure) = &row.failure {
            let _ = writeln!(text, "- {}: {failure}", row.name);
        }
    }
    Ok(text)
}

fn cells(row: &Row, machine: &[Run], target_rate: u64) -> Result<[String; 12]> {
    let outcome_of = |phase: Phase| row.outcomes.iter().find(|(of, _)| *of == phase).map(|(_, outcome)| outcome);
    let produce = outcome_of(Phase::Produce);
    let consume = outcome_of(Phase::Consume);
    let end_to_end = outcome_of(Phase::EndToEnd);
    let queue = outcome_of(Phase::Queue);

    // Not all brokers have a queue phase.
    let peaks = [produce, consume, end_to_end].into_iter().filter_map(|outcome| Some(outcome?.cost?.resident_peak));
    let peak = peaks.max().unwrap_or(0);

    let end_to_end = end_to_end.cloned().map(Run::new).transpose()?;
    let mut percents = percent_of_limits(produce, machine, "acknowledged")?;
    percents.extend(percent_of_limits(consume, machine, "received")?);

    Ok([
        row.name.clone(),
        row.durability.to_owned(),
        rate(produce),
        cpu(produce),
        rate(consume),
        cpu(consume),
        latency(end_to_end.as_ref(), ACK, target_rate),
        latency(end_to_end.as_ref(), END_TO_END, target_rate),
        rate(queue),
        records_per_cpu_second(queue),
        if peak == 0 { missing() } else { show((peak as f64 / 1e6).round()) },
        if percents.is_empty() { missing() } else { percents.join(" / ") },
    ])
}

fn rate(outcome: Option<&Outcome>) -> String {
    let Some(outcome) = outcome else { return missing() };
    let Some((records, _)) = rates(outcome.traffic(), outcome.seconds) else { return missing() };

    let is_saturated = outcome.metrics.get(GENERATOR_CPU_PERCENT).is_some_and(|percent| *percent > SATURATED_PERCENT);
    if is_saturated { format!("≥ {}", show(records)) } else { show(records) }
}

fn cpu(outcome: Option<&Outcome>) -> String {
    let Some((process, machine)) = outcome.and_then(cpu_per_gigabyte) else { return missing() };
    format!("{} / {}", show(process), show(machine))
}

fn latency(run: Option<&Run>, name: &str, target_rate: u64) -> String {
    let Some(run) = run else { return missing() };
    let Some(times) = run.latency(name) else { return missing() };

    let [p50, p99, p999, _] = percentiles_ms(times);
    let mut cell = [p50, p99, p999].map(show).join(" / ");
    if let Some((records, _)) = rates(run.outcome.traffic(), run.outcome.seconds)
        && records < target_rate as f64 * RATE_REACHED_FRACTION
    {
        cell += &format!(" (at {}/s)", show(records.round()));
    }
    cell
}

fn records_per_cpu_second(outcome: Option<&Outcome>) -> String {
    let Some(Outcome { output, cost: Some(cost), .. }) = outcome else { return missing() };
    let per = |seconds: f64| if seconds > 0.0 { show(output.records as f64 / seconds) } else { missing() };
    format!("{} / {}", per(cost.cpu_process), per(cost.cpu_machine))
}

/// Formats the [`utilization`] metrics whose names start with `prefix`.
fn percent_of_limits(outcome: Option<&Outcome>, machine: &[Run], prefix: &str) -> Result<Vec<String>> {
    let Some(outcome) = outcome else { return Ok(Vec::new()) };
    let metrics = utilization(&Run::new(outcome.clone())?, machine);
    Ok(metrics.iter().filter(|metric| metric.name.starts_with(prefix)).map(|metric| show(metric.value)).collect())
}

fn missing() -> String {
    "-".to_owned()
}
