//! Groups the runs of both sides by workload, and checks that they are comparable and complete.

use super::statistics::median;
use crate::histogram;
use crate::outcome::{Latency, Outcome, STEP};
use crate::run::Run;
use crate::{Error, Result};

/// The runs of one workload. All have the same options, and each side is ordered by start time.
#[derive(Debug)]
pub struct Runs {
    pub(super) name: String,
    /// Empty if only limits are checked.
    pub(super) base: Vec<Run>,
    pub(super) new: Vec<Run>,
}

impl Runs {
    /// Groups runs by name. If each side has only one name, the two need not be equal. `base` may be empty.
    ///
    /// # Errors
    /// If the runs of a group differ in workload or options, or `base` has runs, but none for some name of `new`.
    pub fn by_workload(base: &[Run], new: &[Run]) -> Result<Vec<Self>> {
        let is_one_workload = names(base).len() == 1 && names(new).len() == 1;
        let names = if is_one_workload { names(new) } else { names(new.iter().chain(base)) };

        let mut workloads = Vec::new();
        for name in names {
            let select = |side: &[Run]| {
                let is_selected = |run: &&Run| is_one_workload || run.outcome.name == name;
                let mut runs: Vec<_> = side.iter().filter(is_selected).cloned().collect();
                runs.sort_by_key(|run| run.outcome.started_ms);
                runs
            };
            let runs = Self { name: name.to_owned(), base: select(base), new: select(new) };

            if runs.base.is_empty() && !base.is_empty() {
                return Err(Error::Results(format!("no base run is named \"{name}\"")));
            }
            runs.require_same_options()?;
            workloads.push(runs);
        }
        Ok(workloads)
    }

    fn sides(&self) -> [(&'static str, &[Run]); 2] {
        [("base", &self.base), ("new", &self.new)]
    }

    /// Returns all runs, with labels such as `base run 1`.
    fn labelled(&self) -> Vec<(String, &Run)> {
        let mut labelled = Vec::new();
        for (side, runs) in self.sides() {
            for (index, run) in runs.iter().enumerate() {
                labelled.push((format!("{side} run {}", index + 1), run));
            }
        }
        labelled
    }

    fn require_same_options(&self) -> Result<()> {
        let runs = self.labelled();
        let (first_label, Run { outcome: first, .. }) = &runs[0];
        for (label, Run { outcome, .. }) in &runs[1..] {
            let require_same = |setting: &str, values: [Option<&String>; 2]| {
                let [expected, found] = values.map(|value| value.map_or("not set", String::as_str));
                if expected == found {
                    return Ok(());
                }
                let difference = format!("{setting} is {expected} in {first_label}, but {found} in {label}");
                Err(Error::Results(format!("cannot compare the runs of \"{}\": {difference}", self.name)))
            };

            require_same("the workload", [Some(&first.workload), Some(&outcome.workload)])?;
            for option in first.options.keys().chain(outcome.options.keys()) {
                require_same(option, [first.options.get(option), outcome.options.get(option)])?;
            }
        }
        Ok(())
    }

    /// Fails with the reason if there is no new run, or a run of either side ended early or had no records.
    pub(super) fn require_complete(&self) -> Result<(), String> {
        if self.new.is_empty() {
            return Err("only the base has runs of this workload".to_owned());
        }
        for (label, run) in self.labelled() {
            require_complete(run).map_err(|reason| format!("{label} {reason}"))?;
        }
        Ok(())
    }

    /// Returns whether the sides took turns: both runs of each pair started before either run of the next.
    pub(super) fn is_paired(&self) -> bool {
        if self.base.len() != self.new.len() {
            return false;
        }
        let starts = |pair: usize| [&self.base[pair], &self.new[pair]].map(|run| run.outcome.started_ms);
        (1..self.new.len()).all(|pair| starts(pair - 1).iter().max() < starts(pair).iter().min())
    }

    /// Joins the runs of each side into one for a report, named `NAME, base` or `NAME, new`.
    ///
    /// # Errors
    /// If the histograms cannot be added.
    pub fn joined(&self) -> Result<Vec<Run>> {
        let mut joined = Vec::new();
        for (side, runs) in self.sides() {
            if !runs.is_empty() {
                joined.push(join(format!("{}, {side}", self.name), runs)?);
            }
        }
        Ok(joined)
    }
}

fn names<'a>(runs: impl IntoIterator<Item = &'a Run>) -> Vec<&'a str> {
    distinct(runs.into_iter().map(|run| run.outcome.name.as_str()))
}

/// Returns the distinct items, in order of appearance.
pub(super) fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut distinct = Vec::new();
    for item in items {
        if !distinct.contains(&item) {
            distinct.push(item);
        }
    }
    distinct
}

/// Fails if a run ended early or lacks the traffic of its workload. This needs no base, which may be broken too.
pub(super) fn require_complete(run: &Run) -> Result<(), String> {
    let Outcome { workload, options, interrupted, input, output, .. } = &run.outcome;
    if let Some(reason) = interrupted {
        return Err(format!("ended early: {reason}"));
    }

    let (produces, consumes) = match workload.as_str() {
        STEP => return Ok(()),
        "run" => (true, options.get("subscriptions").is_some_and(|count| count != "0")),
        "end-to-end" => (true, true),
        "connections" if options.get("idle") != options.get("connections") => (true, true),
        "produce" | "failover" => (true, false),
        "consume" => (false, true),
        _ => (false, false),
    };
    if produces && input.records == 0 {
        return Err("produced no records".to_owned());
    }
    if consumes && output.records == 0 {
        return Err("consumed no records".to_owned());
    }
    if input.records == 0 && output.records == 0 && run.latencies.is_empty() {
        return Err("measured nothing".to_owned());
    }
    Ok(())
}

/// Joins runs as if each had directly followed the previous one. Workload-specific metrics become medians.
fn join(name: String, runs: &[Run]) -> Result<Run> {
    let Run { mut outcome, mut latencies } = runs[0].clone();
    outcome.name = name;

    for Run { outcome: next, .. } in &runs[1..] {
        for mut interval in next.timeline.iter().cloned() {
            interval.until += outcome.seconds;
            outcome.timeline.push(interval);
        }
        outcome.seconds += next.seconds;
        outcome.input += next.input;
        outcome.output += next.output;
        outcome.warnings.extend(next.warnings.clone());
        outcome.interrupted = outcome.interrupted.or_else(|| next.interrupted.clone());
        match (&mut outcome.cost, &next.cost) {
            (Some(cost), Some(more)) => cost.add(more),
            _ => outcome.cost = None,
        }
    }

    outcome.latencies.clear();
    for (name, times) in &mut latencies {
        for more in runs[1..].iter().filter_map(|run| run.latency(name)) {
            times.add(more).map_err(Error::other)?;
        }
        outcome.latencies.push(Latency { name: name.clone(), histogram: histogram::encode(times) });
    }

    for (name, value) in &mut outcome.metrics {
        let values: Vec<_> = runs.iter().filter_map(|run| run.outcome.metrics.get(name).copied()).collect();
        *value = median(&values);
    }
    Ok(Run { outcome, latencies })
}
