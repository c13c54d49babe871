//! Schema registry workload: look-ups of random ids, one at a time.
//!
//! The schemas are in a context of their own, and are written straight to `_schemas`. Registering them would take minutes.

use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::client::Client;
use corelog_client::driver::Driver;
use corelog_client::wire::record_batch::NewRecord;
use serde_json::json;

use super::options::{RecordedOptions, RunOptions};
use super::{Bench, outcome};
use crate::load::interval_stats::histogram;
use crate::machine::unix_time;
use crate::outcome::Outcome;
use crate::{Error, Result};

const TOPIC: &str = "_schemas";
const CONTEXT: &str = ":.corelog-bench:";
const VERSIONS_PER_SUBJECT: u32 = 10;
/// The records that are sent before waiting for their acknowledgement.
const RECORDS_IN_FLIGHT: u32 = 1000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Options of `corelog bench registry`.
#[derive(Clone, Debug, Args)]
pub struct Registry {
    /// URL of the schema registry, without TLS or authentication
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8081")]
    url: String,
    /// Number of schema versions, which are added in the context .corelog-bench and removed afterwards
    #[arg(long, value_name = "N", default_value = "100", value_parser = clap::value_parser!(u32).range(1..=300_000))]
    versions: u32,
    #[command(flatten)]
    run: RunOptions,
}

impl Registry {
    /// Runs the workload. Fails if a look-up returns anything but its schema.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        let pid = self.run.validate_untimed()?;
        let timing = self.run.timing()?;
        self.run.pin_thread()?;
        let agent = super::http_agent(TIMEOUT);

        // Any change makes the registry create its topic.
        let url = format!("{}/config/{CONTEXT}", self.url.trim_end_matches('/'));
        let failed = |error| Error::context(&url, error);
        agent.put(&url).content_type("application/json").send(r#"{"compatibility":"NONE"}"#).map_err(failed)?;
        agent.delete(&url).call().map_err(failed)?;
        self.write(&mut bench.driver, true)?;

        let mut random = fastrand::Rng::with_seed(1);
        let mut look_up_for = |duration: Duration| {
            let mut times = histogram();
            let end = Instant::now() + duration;
            while times.is_empty() || (Instant::now() < end && !bench.is_stopped()) {
                let sent = Instant::now();
                self.look_up(&agent, random.u32(1..=self.versions))?;
                times.saturating_record(sent.elapsed().as_nanos() as u64);
            }
            Ok::<_, Error>(times)
        };
        let warm_up = look_up_for(timing.warm_up);
        let result = warm_up.and_then(|_| bench.measure_calls("look-up", pid, || look_up_for(timing.duration)));

        // The schemas are removed after a failure too.
        self.write(&mut bench.driver, false)?;

        let measured = result?;
        let count = measured.stats.times["look-up"].len() as f64;
        let recorded = RecordedOptions::default().with("versions", self.versions);
        let mut outcome = outcome("registry", &self.run, recorded, measured);
        outcome.metrics.clear();
        outcome.set_metric("look-ups/s", count / outcome.seconds);
        if let Some(cost) = outcome.cost.filter(|cost| cost.cpu_process > 0.0) {
            outcome.set_metric("look-ups per CPU second", count / cost.cpu_process);
        }
        Ok(outcome)
    }

    /// Sends the request of a deserializer.
    fn look_up(&self, agent: &ureq::Agent, id: u32) -> Result<()> {
        let url = format!("{}/schemas/ids/{id}?subject={}", self.url.trim_end_matches('/'), subject(id));
        let response = agent.get(&url).call().and_then(|mut response| response.body_mut().read_to_string());
        if response.map_err(|error| Error::context(&url, error))?.contains(&doc(id)) {
            return Ok(());
        }
        Err(Error::Verification(format!("{url} returned another schema")))
    }

    /// Writes a record, or else a tombstone, for each version.
    fn write(&self, driver: &mut Driver, has_values: bool) -> Result<()> {
        let timed_out = || Error::Timeout(format!("cannot write to topic {TOPIC}"));
        driver.client_mut().0.track_topic(TOPIC);
        driver.until(TIMEOUT, |client| client.metadata().partition_count(TOPIC)).ok_or_else(timed_out)?;
        let timestamp = unix_time().as_millis() as i64;

        for id in 1..=self.versions {
            let subject = subject(id);
            let version = 1 + id % VERSIONS_PER_SUBJECT;
            let key = format!(r#"{{"keytype":"SCHEMA","subject":"{subject}","version":{version},"magic":1}}"#);
            let value = json!({"subject": subject, "version": version, "id": id, "schema": schema(id)}).to_string();
            let value = has_values.then_some(value.as_bytes());

            let (client, now) = driver.client_mut();
            let record = NewRecord { timestamp, key: Some(key.as_bytes()), value, headers: &[] };
            client.produce(now, TOPIC, Some(0), &record, 0).map_err(|error| Error::Broker(format!("{error:?}")))?;
            while (id % RECORDS_IN_FLIGHT == 0 || id == self.versions) && !driver.client().is_drained() {
                let delivery = driver.until(TIMEOUT, Client::take_delivery).ok_or_else(timed_out)?;
                delivery.result.map_err(Error::other)?;
            }
        }
        Ok(())
    }
}

fn subject(id: u32) -> String {
    format!("{CONTEXT}topic-{}-value", id / VERSIONS_PER_SUBJECT)
}

fn doc(id: u32) -> String {
    format!("Schema {id}.")
}

/// Returns an Avro record of about 400 bytes.
fn schema(id: u32) -> String {
    let fields: Vec<_> = (0..10).map(|index| json!({"name": format!("field{index}"), "type": "string"})).collect();
    json!({"type": "record", "name": "Event", "doc": doc(id), "fields": fields}).to_string()
}
