//! Idempotent producers and group consumers, in librdkafka and in Java, that report to a [`History`].

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use corelog_tests::harness::{WAIT_MAX, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rdkafka::client::ClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use serde_json::Value;

use super::PARTITIONS;
use super::history::{History, Observation};

/// The timeouts of the clients.
#[derive(Clone, Copy)]
pub(crate) enum Timeouts {
    /// As an application has them unless it changes them.
    Default,
    /// Short ones, for faults that a client notices only by a timeout.
    Short,
}

impl Timeouts {
    /// Returns the settings that both kinds of client know, followed by `own`, unless the defaults apply.
    fn settings(self, own: &[(&'static str, &'static str)]) -> Vec<(&'static str, &'static str)> {
        let common =
            [("metadata.max.age.ms", "2000"), ("reconnect.backoff.max.ms", "500"), ("retry.backoff.max.ms", "300")];
        match self {
            Self::Default => Vec::new(),
            Self::Short => [&common, own].concat(),
        }
    }
}

/// A running client. Dropping it stops the client.
pub(crate) struct Load {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Load {
    /// Runs `work`, which must return once its channel is disconnected.
    pub(crate) fn spawn(work: impl FnOnce(Receiver<()>) + Send + 'static) -> Self {
        let (stop, stopped) = mpsc::channel();
        Self { stop: Some(stop), thread: Some(thread::spawn(move || work(stopped))) }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop = None;
        let result = self.thread.take().unwrap().join();
        assert!(result.is_ok() || thread::panicking(), "a client failed");
    }
}

impl ClientContext for History {}

impl ProducerContext for History {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        self.record(match result {
            Ok(it) => Observation::Acknowledged { partition: it.partition(), offset: it.offset(), value: value_of(it) },
            Err((error, _)) => Observation::Failed(error.to_string()),
        });
    }
}

fn value_of(message: &impl Message) -> u64 {
    message.payload_view::<str>().unwrap().unwrap().trim().parse().unwrap()
}

pub(crate) fn librdkafka_config(bootstrap: &str, settings: Vec<(&str, &str)>) -> ClientConfig {
    let settings = settings.into_iter().chain([("bootstrap.servers", bootstrap)]);
    settings.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

pub(crate) fn librdkafka_producer(bootstrap: &str, timeouts: Timeouts, history: &History) -> Load {
    let settings = timeouts.settings(&[("socket.timeout.ms", "4000"), ("request.timeout.ms", "3000")]);
    let producer: BaseProducer<History> = librdkafka_config(bootstrap, settings)
        .set("enable.idempotence", "true")
        .set("linger.ms", "20")
        .create_with_context(history.clone())
        .unwrap();
    let topic = history.name;
    Load::spawn(move |stop| {
        for value in (0..).take_while(|_| stop.try_recv() == Err(TryRecvError::Empty)) {
            let payload = format!("{value:500}");
            let record = BaseRecord::<(), str>::to(topic).partition(value % PARTITIONS).payload(&payload);
            producer.send(record).map_err(|(error, _)| error).unwrap();
            producer.poll(Duration::from_millis(2));
        }
        producer.flush(WAIT_MAX).unwrap();
    })
}

pub(crate) fn librdkafka_consumer(bootstrap: &str, timeouts: Timeouts, history: &History) -> Load {
    let short = [("socket.timeout.ms", "4000"), ("session.timeout.ms", "10000"), ("heartbeat.interval.ms", "1000")];
    let consumer: BaseConsumer = librdkafka_config(bootstrap, timeouts.settings(&short))
        .set("group.id", history.name)
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "earliest")
        .create()
        .unwrap();
    consumer.subscribe(&[history.name]).unwrap();
    let history = history.clone();
    Load::spawn(move |stop| {
        let mut positions = std::collections::BTreeMap::new();
        while stop.try_recv() == Err(TryRecvError::Empty) {
            // Errors are transient, or else they show as a lack of progress.
            let polled = std::iter::from_fn(|| consumer.poll(Duration::from_millis(50))).take(200);
            for message in polled.flatten() {
                let partition = message.partition();
                let offset = message.offset();
                history.record(Observation::Consumed { partition, offset, value: value_of(&message) });
                positions.insert(partition, offset + 1);
            }
            let mut list = TopicPartitionList::new();
            for (&partition, &offset) in &positions {
                list.add_partition_offset(history.name, partition, Offset::Offset(offset)).unwrap();
            }
            // After a failed commit, a rebalance may rewind the consumer, so the positions are not committed again.
            let positions = std::mem::take(&mut positions);
            if !positions.is_empty() && consumer.commit(&list, CommitMode::Sync).is_ok() {
                positions.into_iter().for_each(|(partition, offset)| {
                    history.record(Observation::Committed { partition, offset });
                });
            }
        }
    })
}

/// Installs Kafka's jars if necessary and returns the class path.
pub(super) fn class_path() -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../clients/dependencies.sh");
    let command = r#"set -e; . "$0"; install_jars >&2; printf %s "$jars/*""#;
    let output = Command::new("bash").args(["-c", command]).arg(script).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

const JAVA_SHORT_TIMEOUTS: [(&str, &str); 2] =
    [("request.timeout.ms", "4000"), ("socket.connection.setup.timeout.ms", "2000")];

pub(super) fn java_producer(class_path: &str, bootstrap: &str, timeouts: Timeouts, history: &History) -> Load {
    let arguments = ["VerifiableProducer", "--acks=-1", "--throughput=200", "--repeating-keys=64"];
    let mut settings = timeouts.settings(&JAVA_SHORT_TIMEOUTS);
    settings.extend([("enable.idempotence", "true"), ("retries", "2147483647"), ("linger.ms", "20")]);
    java(class_path, bootstrap, history, &arguments, &settings)
}

pub(super) fn java_consumer(class_path: &str, bootstrap: &str, timeouts: Timeouts, history: &History) -> Load {
    let arguments = ["VerifiableConsumer", "--verbose", "--reset-policy=earliest", "--group-id", history.name];
    let own = [("session.timeout.ms", "10000"), ("heartbeat.interval.ms", "1000"), ("default.api.timeout.ms", "8000")];
    let settings = timeouts.settings(&[&JAVA_SHORT_TIMEOUTS[..], &own].concat());
    java(class_path, bootstrap, history, &arguments, &settings)
}

/// Runs the tool named by the first argument.
fn java(class_path: &str, bootstrap: &str, history: &History, arguments: &[&str], settings: &[(&str, &str)]) -> Load {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    settings.iter().for_each(|(key, value)| writeln!(file, "{key}={value}").unwrap());
    let mut child = Command::new("java")
        .args(["-Xmx192m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", class_path])
        .arg(format!("org.apache.kafka.tools.{}", arguments[0]))
        .args(&arguments[1..])
        .args(["--bootstrap-server", bootstrap, "--topic", history.name, "--command-config"])
        .arg(file.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let stdout = child.stdout.take().unwrap();
    let history = history.clone();
    Load::spawn(move |stop| {
        let _file = file;
        let reader = thread::spawn(move || {
            let events = BufReader::new(stdout).lines().filter_map(|line| serde_json::from_str(&line.unwrap()).ok());
            events.flat_map(|event| observations(&event)).for_each(|observation| history.record(observation));
        });
        let _ = stop.recv();
        // The tools flush and close in their shutdown hooks.
        kill(Pid::from_raw(child.id() as i32), Signal::SIGTERM).unwrap();
        let status = poll(WAIT_MAX, || child.try_wait().unwrap());
        let _ = child.kill();
        child.wait().unwrap();
        reader.join().unwrap();
        assert!(status.is_some(), "the tool did not stop");
    })
}

/// Translates an event of Kafka's verifiable clients.
fn observations(event: &Value) -> Vec<Observation> {
    let position = |of: &Value| (of["partition"].as_i64().unwrap() as i32, of["offset"].as_i64().unwrap());
    let record = || (position(event), event["value"].as_str().unwrap().parse().unwrap());
    match event["name"].as_str() {
        Some("producer_send_success") => {
            let ((partition, offset), value) = record();
            vec![Observation::Acknowledged { partition, offset, value }]
        }
        Some("record_data") => {
            let ((partition, offset), value) = record();
            vec![Observation::Consumed { partition, offset, value }]
        }
        Some("offsets_committed") if event["success"] == true => {
            let offsets = event["offsets"].as_array().unwrap().iter().map(position);
            offsets.map(|(partition, offset)| Observation::Committed { partition, offset }).collect()
        }
        // The tool's shutdown hook may close the producer just before its main thread passes it one more record.
        Some("producer_send_error") if is_closed_error(event) => Vec::new(),
        Some("producer_send_error") => vec![Observation::Failed(event.to_string())],
        _ => Vec::new(),
    }
}

/// Returns whether a closed producer has refused the record, which was then never sent.
fn is_closed_error(event: &Value) -> bool {
    let message = event["message"].as_str().unwrap_or_default();
    message.contains("producer has been closed") || message.contains("closed while send in progress")
}
