//! Measures the time until a record is acknowledged, beside the load.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use corelog_wire::record_batch::NewRecord;

use crate::REQUEST_TIMEOUT;
use crate::run_control::RunControl;
use crate::topic::{connect, now_ms};

pub(crate) const TOPIC: &str = "latency";
pub(crate) const PARTITIONS: u64 = 6;
const PAUSE: Duration = Duration::from_millis(10);

/// The latencies since the last sample.
#[derive(Default)]
pub(crate) struct Latencies(Mutex<Vec<Duration>>);

impl Latencies {
    /// Returns their 99th percentile and forgets them, or `None` if no record was acknowledged.
    pub(crate) fn take_p99(&self) -> Option<Duration> {
        let mut latencies = std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        latencies.sort_unstable();
        latencies.get(latencies.len() * 99 / 100).copied()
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
            self.0.lock().unwrap_or_else(PoisonError::into_inner).push(began.elapsed());
        }
        Ok(())
    }
}
