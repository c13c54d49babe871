//! A group member in a subprocess, so that it can be killed or paused.
//!
//! The test binary re-executes itself as [`MEMBER_TEST`] and reports events on stdout: each record before its offset is
//! committed, and each commit once acknowledged. The member leaves when stdin closes and is killed on drop.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::message::Message;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

/// The test that acts as a member when [`MEMBER_VARIABLE`] is set.
pub(crate) const MEMBER_TEST: &str = "group_faults::single_member";

/// Environment variable that carries the member's configuration.
const MEMBER_VARIABLE: &str = "CORELOG_TEST_MEMBER";

const RECORDS_PER_COMMIT: usize = 20;

#[derive(Clone, Debug)]
pub(crate) struct MemberConfig {
    pub(crate) bootstrap: String,
    pub(crate) group: String,
    pub(crate) topic: String,
    /// librdkafka's `partition.assignment.strategy`.
    pub(crate) strategy: &'static str,
    /// The client id.
    pub(crate) name: String,
    /// Whether `name` is also the `group.instance.id`.
    pub(crate) is_static: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum MemberEvent {
    /// Consumed the record at (partition, offset).
    Record(i32, i64),
    /// The broker acknowledged a commit of (partition, offset).
    Committed(i32, i64),
    /// Fatal client error.
    Failed(String),
}

/// A member's process.
pub(crate) struct Member {
    name: String,
    child: Child,
    stdin: Option<ChildStdin>,
}

impl Member {
    pub(crate) fn start(config: &MemberConfig, events: Sender<MemberEvent>) -> Self {
        let executable = std::env::current_exe().expect("current_exe");
        let kind = if config.is_static { "static" } else { "dynamic" };
        let fields = [&*config.bootstrap, &config.group, &config.topic, config.strategy, kind, &config.name].join(" ");
        let mut child = Command::new(executable)
            .args(["--exact", MEMBER_TEST, "--nocapture"])
            .env(MEMBER_VARIABLE, fields)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("spawn member");
        let stdout = child.stdout.take().expect("stdout is a pipe");
        thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                if parse(&line).is_some_and(|event| events.send(event).is_err()) {
                    return;
                }
            }
        });
        let stdin = child.stdin.take();
        Self { name: config.name.clone(), child, stdin }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Kills the process without leaving the group.
    pub(crate) fn kill(mut self) {
        self.terminate();
    }

    /// Suspends the process. Its connections stay open.
    pub(crate) fn pause(&self) {
        self.signal(Signal::SIGSTOP);
    }

    pub(crate) fn resume(&self) {
        self.signal(Signal::SIGCONT);
    }

    /// Leaves the group and waits for the process to exit.
    pub(crate) fn leave(mut self) {
        drop(self.stdin.take());
        let status = self.child.wait().expect("process exit");
        assert!(status.success(), "member exited with {status}");
    }

    fn signal(&self, signal: Signal) {
        let id = i32::try_from(self.child.id()).expect("in range");
        kill(Pid::from_raw(id), signal).expect("signal the member");
    }

    fn terminate(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.terminate();
    }
}

/// In a member subprocess, consumes until stdin closes and returns `true`. Otherwise returns `false`.
pub(crate) fn run_if_member_process() -> bool {
    let Ok(fields) = std::env::var(MEMBER_VARIABLE) else { return false };
    let fields: Vec<_> = fields.split(' ').collect();
    let &[bootstrap, group, topic, strategy, kind, name] = &fields[..] else {
        panic!("invalid member config: {fields:?}")
    };
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", bootstrap)
        .set("group.id", group)
        .set("client.id", name)
        .set("partition.assignment.strategy", strategy)
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.commit", "false")
        .set("session.timeout.ms", "3000")
        .set("heartbeat.interval.ms", "200")
        .set("max.poll.interval.ms", "6000")
        .set("fetch.wait.max.ms", "100")
        .set("reconnect.backoff.ms", "20")
        .set("reconnect.backoff.max.ms", "200");
    if kind == "static" {
        config.set("group.instance.id", name);
    }
    let consumer: BaseConsumer = config.create().expect("valid config");
    consumer.subscribe(&[topic]).expect("subscribe");
    let stop = Arc::new(AtomicBool::new(false));
    let stop_flag = Arc::clone(&stop);
    thread::spawn(move || {
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        stop_flag.store(true, Ordering::Relaxed);
    });
    let mut uncommitted = 0;
    while !stop.load(Ordering::Relaxed) {
        let polled = consumer.poll(Duration::from_millis(50));
        // librdkafka recovers from non-fatal errors itself.
        if let Some((error, reason)) = consumer.client().fatal_error() {
            let line = format!("failed {error} {reason}\n");
            std::io::stdout().lock().write_all(line.as_bytes()).expect("write");
            std::process::exit(1);
        }
        if let Some(Ok(message)) = &polled {
            report("record", message.partition(), message.offset());
            uncommitted += 1;
        }
        let is_idle = polled.is_none();
        if uncommitted >= RECORDS_PER_COMMIT || (is_idle && uncommitted > 0) {
            commit(&consumer);
            uncommitted = 0;
        }
    }
    // Leaves the group.
    drop(consumer);
    true
}

fn commit(consumer: &BaseConsumer) {
    let mut offsets = TopicPartitionList::new();
    for element in consumer.position().expect("positions").elements() {
        if let Offset::Offset(_) = element.offset() {
            offsets.add_partition_offset(element.topic(), element.partition(), element.offset()).expect("valid offset");
        }
    }
    // Commits fail during a rebalance or after eviction; the records are then redelivered.
    if offsets.count() == 0 || consumer.commit(&offsets, CommitMode::Sync).is_err() {
        return;
    }
    for element in offsets.elements() {
        if let Offset::Offset(offset) = element.offset() {
            report("committed", element.partition(), offset);
        }
    }
}

fn report(event: &str, partition: i32, offset: i64) {
    let line = format!("{event} {partition} {offset}\n");
    // Bypass libtest's output capture.
    if std::io::stdout().lock().write_all(line.as_bytes()).is_err() {
        std::process::exit(1);
    }
}

fn parse(line: &str) -> Option<MemberEvent> {
    if let Some(reason) = line.strip_prefix("failed ") {
        return Some(MemberEvent::Failed(reason.to_owned()));
    }
    let mut fields = line.split(' ');
    let event = fields.next()?;
    let partition = fields.next()?;
    let offset = fields.next()?;
    let partition = partition.parse().ok()?;
    let offset = offset.parse().ok()?;
    match event {
        "record" => Some(MemberEvent::Record(partition, offset)),
        "committed" => Some(MemberEvent::Committed(partition, offset)),
        _ => None,
    }
}
