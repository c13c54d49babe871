//! Groups the events of the timelines, so that their marks stay legible however many there are.

use super::header::RunLabel;
use crate::number;
use crate::run::Run;

/// Minimum distance between two marks, as a fraction of the time axis.
const SPACING: f64 = 0.04;
/// Maximum number of different events in a description.
const EVENTS_MAX: usize = 4;

/// Events that are close in time. The charts and the list of events show them under the same number.
#[derive(Clone)]
pub(super) struct Mark {
    /// Seconds since the start of the measurement.
    pub(super) from: f64,
    /// At most one per run.
    pub(super) periods: Vec<Period>,
}

/// The intervals of one run from its first to its last event within a mark.
#[derive(Clone)]
pub(super) struct Period {
    pub(super) run: RunLabel,
    pub(super) from: f64,
    pub(super) until: f64,
    /// Distinct, in order of first occurrence.
    events: Vec<String>,
}

impl Period {
    pub(super) fn time(&self) -> String {
        // Three significant digits would not tell the intervals of a long run apart.
        let seconds = |value: f64| if value < 100.0 { number::short(value) } else { number::show(value) };
        format!("{}–{} s", seconds(self.from), seconds(self.until))
    }

    pub(super) fn description(&self) -> String {
        if self.events.len() <= EVENTS_MAX {
            return self.events.join("; ");
        }
        format!("{}; and {} more", self.events[..EVENTS_MAX].join("; "), self.events.len() - EVENTS_MAX)
    }
}

impl Mark {
    fn add(&mut self, later: Period) {
        let Some(period) = self.periods.iter_mut().find(|period| period.run.name == later.run.name) else {
            self.periods.push(later);
            return;
        };

        period.until = later.until;
        for event in later.events {
            if !period.events.contains(&event) {
                period.events.push(event);
            }
        }
    }
}

/// Returns the length of the time axis in seconds. All timelines have the same, so that their marks line up.
pub(super) fn time_span(runs: &[Run]) -> f64 {
    runs.iter().flat_map(|run| &run.outcome.timeline).map(|interval| interval.until).fold(0.0, f64::max)
}

/// Returns the marks of all runs in order of time.
pub(super) fn marks(runs: &[Run]) -> Vec<Mark> {
    let mut periods = Vec::new();
    for (index, run) in runs.iter().enumerate() {
        let mut from = 0.0;
        for interval in &run.outcome.timeline {
            if !interval.events.is_empty() {
                let events = interval.events.iter().cloned().collect();
                periods.push(Period { run: RunLabel::new(index, run), from, until: interval.until, events });
            }
            from = interval.until;
        }
    }
    periods.sort_by(|one, other| one.from.total_cmp(&other.from));

    let spacing = SPACING * time_span(runs);
    let mut marks: Vec<Mark> = Vec::new();
    for period in periods {
        match marks.last_mut() {
            Some(mark) if period.from < mark.from + spacing => mark.add(period),
            _ => marks.push(Mark { from: period.from, periods: vec![period] }),
        }
    }
    marks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::{Interval, Outcome};

    /// Returns a run of 1,000 seconds with an event in each of the given ones.
    fn run(name: &str, seconds: impl IntoIterator<Item = usize>) -> Run {
        let mut timeline: Vec<_> =
            (1..=1_000).map(|second| Interval { until: f64::from(second), ..Interval::default() }).collect();
        for second in seconds {
            timeline[second].events.insert(format!("e{}", second % 10));
        }
        Run::new(Outcome { name: name.to_owned(), timeline, ..Outcome::default() }).unwrap()
    }

    #[test]
    fn close_events_share_a_mark() {
        let describe = |period: &Period| format!("{} {}: {}", period.run.name, period.time(), period.description());
        let marks = marks(&[run("a", [12, 21, 22, 500]), run("b", [5])]);
        let texts: Vec<Vec<_>> = marks.iter().map(|mark| mark.periods.iter().map(describe).collect()).collect();
        assert_eq!(texts, [vec!["b 5–6 s: e5", "a 12–23 s: e2; e1"], vec!["a 500–501 s: e0"]]);
    }

    #[test]
    fn marks_and_descriptions_are_bounded() {
        let marks = marks(&[run("a", 0..1_000)]);
        assert_eq!(marks.len(), 25);
        assert_eq!(marks[0].periods[0].description(), "e0; e1; e2; e3; and 6 more");
    }
}
