//! A result with its histograms decoded.

use hdrhistogram::Histogram;

use crate::outcome::Outcome;
use crate::{Error, Result, histogram};

/// A validated result with decoded histograms.
#[derive(Clone, Debug)]
pub struct Run {
    /// The stored result.
    pub outcome: Outcome,
    /// Non-empty latency histograms by name, in nanoseconds.
    pub latencies: Vec<(String, Histogram<u64>)>,
}

impl Run {
    /// Decodes a result. Fails if its name is blank or a histogram is invalid.
    pub fn new(outcome: Outcome) -> Result<Self> {
        if outcome.name.trim().is_empty() {
            return Err(Error::Results("run has no name".to_owned()));
        }

        let mut latencies = Vec::new();
        for latency in &outcome.latencies {
            let histogram = histogram::decode(&latency.histogram).map_err(|error| {
                Error::context(format!("latency \"{}\" of \"{}\"", latency.name, outcome.name), error)
            })?;
            if !histogram.is_empty() {
                latencies.push((latency.name.clone(), histogram));
            }
        }
        Ok(Self { outcome, latencies })
    }

    /// Returns the named latency histogram.
    pub fn latency(&self, name: &str) -> Option<&Histogram<u64>> {
        self.latencies.iter().find(|(known, _)| known == name).map(|(_, histogram)| histogram)
    }
}
