//! HTTP gateway workload: each connection has one produce request in flight.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use hdrhistogram::Histogram;
use serde_json::json;

use super::options::{RecordedOptions, RunOptions, TopicOptions};
use super::{Bench, outcome, with_topic};
use crate::load::context::ACK;
use crate::load::interval_stats::histogram;
use crate::outcome::{Outcome, Traffic};
use crate::{Error, Result};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Options of `corelog bench gateway`.
#[derive(Clone, Debug, Args)]
pub struct Gateway {
    /// URL of the HTTP gateway, without TLS or authentication
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8082")]
    url: String,
    /// Number of connections
    #[arg(long, value_name = "N", default_value = "16", value_parser = clap::value_parser!(u16).range(1..=256))]
    connections: u16,
    /// Records per request
    #[arg(long, value_name = "N", default_value = "100", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    records: u16,
    /// Size of a value in bytes
    #[arg(long, value_name = "N", default_value = "200", value_parser = clap::value_parser!(u16).range(16..))]
    value_bytes: u16,
    /// Send the values in base64 instead of as JSON
    #[arg(long)]
    binary: bool,
    #[command(flatten)]
    topic: TopicOptions,
    #[command(flatten)]
    run: RunOptions,
}

/// The request that is repeated.
struct Load<'a> {
    url: String,
    content_type: &'static str,
    body: String,
    records: usize,
    stop: &'a AtomicBool,
}

impl Gateway {
    /// Runs the workload. Fails unless every record is acknowledged.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        let pid = self.run.validate_untimed()?;
        let timing = self.run.timing()?;
        self.run.pin_thread()?;

        with_topic(bench, &self.topic, |bench, topic| {
            let load = self.load(&topic.name, bench.stop);
            let agents: Vec<_> = (0..self.connections).map(|_| super::http_agent(TIMEOUT)).collect();
            load.run(&agents, timing.warm_up)?;

            let mut measured = bench.measure_calls(ACK, pid, || load.run(&agents, timing.duration))?;
            let requests = measured.stats.times[ACK].len();
            let records = requests * u64::from(self.records);
            measured.stats.input = Traffic { records, bytes: records * u64::from(self.value_bytes) };

            let recorded = RecordedOptions::default()
                .with("connections", self.connections)
                .with("records", self.records)
                .with("value-bytes", self.value_bytes)
                .with("binary", self.binary)
                .with("partitions", topic.leaders.len());

            let mut outcome = outcome("gateway", &self.run, recorded, measured);
            outcome.metrics.clear();
            outcome.set_metric("requests/s", requests as f64 / outcome.seconds);
            if let Some(cost) = outcome.cost.filter(|cost| cost.cpu_process > 0.0) {
                outcome.set_metric("requests per CPU second", requests as f64 / cost.cpu_process);
                outcome.set_metric("records per CPU second", records as f64 / cost.cpu_process);
            }
            Ok(outcome)
        })
    }

    fn load<'a>(&self, topic: &str, stop: &'a AtomicBool) -> Load<'a> {
        let mut random = fastrand::Rng::with_seed(1);
        let mut record = || {
            let text: String = (r#"{"text":""}"#.len()..self.value_bytes.into()).map(|_| random.alphabetic()).collect();
            let value = json!({"text": text});
            if self.binary {
                json!({"value": BASE64_STANDARD.encode(value.to_string())})
            } else {
                json!({"value": value})
            }
        };
        let records: Vec<_> = (0..self.records).map(|_| record()).collect();

        Load {
            url: format!("{}/topics/{topic}", self.url.trim_end_matches('/')),
            content_type: if self.binary {
                "application/vnd.kafka.binary.v2+json"
            } else {
                "application/vnd.kafka.json.v2+json"
            },
            records: records.len(),
            body: json!({"records": records}).to_string(),
            stop,
        }
    }
}

impl Load<'_> {
    /// Sends requests on a thread per agent. Returns their latencies.
    fn run(&self, agents: &[ureq::Agent], duration: Duration) -> Result<Histogram<u64>> {
        let end = Instant::now() + duration;
        thread::scope(|scope| {
            let threads: Vec<_> = agents.iter().map(|agent| scope.spawn(move || self.send_until(agent, end))).collect();
            let mut times = histogram();
            for thread in threads {
                times += thread.join().expect("a connection's thread does not panic")?;
            }
            Ok(times)
        })
    }

    fn send_until(&self, agent: &ureq::Agent, end: Instant) -> Result<Histogram<u64>> {
        let mut times = histogram();
        while times.is_empty() || (Instant::now() < end && !self.stop.load(Ordering::Relaxed)) {
            let sent = Instant::now();
            let response = agent.post(&self.url).content_type(self.content_type).send(&self.body);
            let response = response.and_then(|mut response| response.body_mut().read_to_string());
            let response = response.map_err(|error| Error::context(&self.url, error))?;
            times.saturating_record(sent.elapsed().as_nanos() as u64);

            // Parsing the response would make the load generator the bottleneck.
            if response.matches(r#""offset":"#).count() != self.records || response.contains(r#""error":""#) {
                return Err(Error::Broker(format!("records were not acknowledged: {response:.300}")));
            }
        }
        Ok(times)
    }
}
