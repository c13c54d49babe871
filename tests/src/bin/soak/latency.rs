//! Measures the time until a record is acknowledged, beside the load.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use corelog_wire::record_batch::NewRecord;

use crate::REQUEST_TIMEOUT;
use crate::run_control::RunControl;
use crate::topic::{connect, now_ms};

pub(crate) const TOPIC: &str = "latency";
pub(crate) const PARTITIONS: u64 = 6;
const PAUSE: Duration = Duration::from_millis(10);

/// The latencies of a producer, shared with the threads that report them.
#[derive(Default)]
pub(crate) struct Latencies(Mutex<Recorded>);

#[derive(Default)]
struct Recorded {
    since_sample: Vec<Duration>,
    max: Option<Duration>,
}

impl Latencies {
    /// Returns the 99th percentile since the last call, or `None` if no record was acknowledged.
    pub(crate) fn take_p99(&self) -> Option<Duration> {
        let mut latencies = std::mem::take(&mut self.recorded().since_sample);
        latencies.sort_unstable();
        latencies.get(latencies.len() * 99 / 100).copied()
    }

    /// Returns the maximum since the last call, or `None` if no record was acknowledged.
    ///
    /// An outage delays only the one record in flight, so the percentile usually omits it.
    pub(crate) fn take_max(&self) -> Option<Duration> {
        self.recorded().max.take()
    }

    /// Produces one record at a time, to the partitions in turn, until the run ends.
    pub(crate) fn measure(&self, control: &RunControl, address: &str) -> Result<(), String> {
        let mut driver = connect(address, |config| {
            config.producer.idempotent = false;
            config.producer.linger = Duration::ZERO;
            config.producer.delivery_timeout = REQUEST_TIMEOUT;
        })?;
        driver.client_mut().0.track_topic(TOPIC);

        for partition in (0..PARTITIONS as i32).cycle() {
            if !control.pause(PAUSE) {
                break;
            }

            let began = Instant::now();
            let record = NewRecord { timestamp: now_ms(), value: Some(b"probe"), ..Default::default() };
            let (client, now) = driver.client_mut();
            if client.produce(now, TOPIC, Some(partition), &record, 0).is_err() {
                // The metadata has not arrived yet.
                driver.poll(PAUSE);
                continue;
            }

            let delivery = driver.until(REQUEST_TIMEOUT, |client| client.take_delivery());
            delivery.ok_or("a record had no result")?.result.map_err(|error| format!("{TOPIC}: {error}"))?;
            self.record(began.elapsed());
        }
        Ok(())
    }

    fn record(&self, latency: Duration) {
        let mut recorded = self.recorded();
        recorded.since_sample.push(latency);
        recorded.max = recorded.max.max(Some(latency));
    }

    fn recorded(&self) -> MutexGuard<'_, Recorded> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maximum_includes_outage_that_percentile_omits() {
        let usual = Duration::from_millis(2);
        let outage = Duration::from_secs(3);
        let latencies = Latencies::default();
        latencies.record(outage);
        for _ in 0..200 {
            latencies.record(usual);
        }

        assert_eq!(latencies.take_p99(), Some(usual));
        assert_eq!(latencies.take_max(), Some(outage));
        assert_eq!(latencies.take_max(), None);
    }
}
