//! Workloads for scheduled delivery: producers, and an administrator. The checker reads the logs itself.

use std::sync::Arc;
use std::time::Duration;

use corelog_client::admin::{self, ConfigChange, NewTopic, Resource};
use corelog_client::call::{Call, CallId, Target};
use corelog_client::connection::Response;
use corelog_wire::api::describe_configs::TOPIC_RESOURCE;
use corelog_wire::api::find_coordinator::TRANSACTION_KEY;
use corelog_wire::api::incremental_alter_configs::SET_OPERATION;
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::partitioner::Partitioner;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};
use corelog_wire::schedule::{DELAY_CONFIG, DELIVER_AT_HEADER, ID_HEADER, TARGET_CONFIG};

use super::super::history::schedules::{
    DELAYS_MS, DISTANT_MS, NUMBER_HEADER, SCHEDULE_TOPIC, TARGET_PARTITIONS, TARGET_TOPIC,
};
use super::super::history::{History, ProducerIdentity};
use super::WorkloadContext;
use super::batch::Batch;
use super::transactions::requests::{NO_IDENTITY, Request, decode_coordinator, find_coordinator};

const TRANSACTION_TIMEOUT_MS: i32 = 1_000;

/// Sends one request at a time, with random pauses.
struct Pacer {
    call: Option<CallId>,
    next_at: Option<Duration>,
}

impl Pacer {
    fn new() -> Self {
        Self { call: None, next_at: Some(Duration::ZERO) }
    }

    fn next_at(&self) -> Option<Duration> {
        if self.call.is_none() { self.next_at } else { None }
    }

    fn is_due(&self, cx: &WorkloadContext<'_>) -> bool {
        self.next_at().is_some_and(|at| at <= cx.now)
    }

    /// Returns the outcome of the request once it has one, and then pauses for up to `pause_ms`.
    fn take_response(&mut self, cx: &mut WorkloadContext<'_>, pause_ms: usize) -> Option<Option<Response>> {
        let result = cx.client.take_response(self.call?)?;
        self.call = None;
        self.pause(cx, pause_ms);
        Some(result.ok())
    }

    fn pause(&mut self, cx: &mut WorkloadContext<'_>, pause_ms: usize) {
        let pause = Duration::from_micros(1 + cx.random.below(1_000 * pause_ms) as u64);
        self.next_at = self.next_at.map(|_| cx.now + pause);
    }
}

/// The next step of a transactional producer.
enum Step {
    FindCoordinator,
    Request(i32, Request),
}

/// Schedules, replaces and cancels records. It never repeats a batch, so each record is in the schedule at most once.
pub struct ScheduleProducer {
    /// `None` for a producer without transactions.
    transactional_id: Option<Arc<str>>,
    identity: ProducerIdentity,
    step: Step,
    pacer: Pacer,
}

impl ScheduleProducer {
    /// Creates a producer. With an id, it writes each batch in a transaction of version 2.
    pub fn new(transactional_id: Option<Arc<str>>) -> Self {
        Self { transactional_id, identity: NO_IDENTITY, step: Step::FindCoordinator, pacer: Pacer::new() }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.pacer.next_at()
    }

    pub(super) fn finish(&mut self) {
        self.pacer.next_at = None;
    }

    pub(super) fn pending_work(&self) -> Option<String> {
        self.pacer.call.map(|_| "a request to the schedule has no response".to_owned())
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        if let Some(response) = self.pacer.take_response(cx, 50) {
            cx.client.refresh_metadata();
            if self.transactional_id.is_some() {
                let next = response.and_then(|response| self.step_after(cx, &response));
                self.step = next.unwrap_or(Step::FindCoordinator);
            }
        }

        if self.pacer.is_due(cx) {
            if cx.history.schedules.partitions > 0 {
                let call = self.request(cx);
                self.pacer.call = Some(cx.client.call(cx.now, call));
            } else {
                self.pacer.pause(cx, 50);
            }
        }
    }

    /// Returns the step that follows a response, or `None` if the producer must start again with a new epoch.
    fn step_after(&mut self, cx: &mut WorkloadContext<'_>, response: &Response) -> Option<Step> {
        let Step::Request(coordinator, request) = &self.step else {
            self.identity = NO_IDENTITY;
            return Some(Step::Request(decode_coordinator(response).ok()??, Request::Init(TRANSACTION_TIMEOUT_MS)));
        };
        let reply = request.decode(response).ok().filter(|reply| reply.error.is_none())?;
        if let Request::Produce(_) = request {
            return Some(Step::Request(*coordinator, Request::End(cx.random.chance(70))));
        }

        // Each transaction has a new epoch, so its only batch has sequence 0.
        self.identity = reply.identity?;
        let (partition, batch) =
            batch(cx, BatchBuilder::new().producer(self.identity.0, self.identity.1, 0).transactional(true));
        Some(Step::Request(*coordinator, Request::Produce(vec![((SCHEDULE_TOPIC.into(), partition), batch)])))
    }

    fn request(&self, cx: &mut WorkloadContext<'_>) -> Call {
        let Some(id) = &self.transactional_id else {
            let (partition, batch) = batch(cx, BatchBuilder::new());
            return batch.produce(&SCHEDULE_TOPIC.into(), partition, false);
        };
        let Step::Request(coordinator, request) = &self.step else { return find_coordinator(TRANSACTION_KEY, id) };
        let target = match request {
            Request::Produce(batches) => Target::Leader(SCHEDULE_TOPIC.into(), batches[0].0.1),
            _ => Target::Broker(*coordinator),
        };
        request.call(id, self.identity, true).to(target)
    }
}

/// Returns a partition of the schedule and a batch of new records for it.
fn batch(cx: &mut WorkloadContext<'_>, builder: BatchBuilder) -> (i32, Batch) {
    let partitions = cx.history.schedules.partitions;
    let partition = cx.random.below(partitions) as i32;

    // The first batches compete for the topic's partitioner. Later, most use the one that has won.
    let is_conforming = cx.random.chance(90);
    let partitioner = match cx.history.schedules.partitioner {
        Some(partitioner) if is_conforming => partitioner,
        _ => *cx.random.one_of(&Partitioner::ALL),
    };

    let mut builder = builder.compression(*cx.random.one_of(&[Compression::None, Compression::Lz4]), None);
    for _ in 0..1 + cx.random.below(5) {
        cx.history.schedules.built += 1;
        let number = cx.history.schedules.built.to_string();
        let due_ms = match cx.random.below(20) {
            0..4 => None,
            4 => Some(cx.random.below(1_000) as i64),
            5 if partition == 1 => Some(DISTANT_MS),
            // Many records have the same due time.
            6..10 => Some(cx.wall_ms / 1_000 * 1_000 + 1_500),
            _ => Some(cx.wall_ms - 200 + cx.random.below(2_500) as i64),
        };
        let due = due_ms.map(|due_ms| due_ms.to_string());
        let key = cx.random.chance(85).then(|| [cx.random.below(10) as u8]);
        let key = key.as_ref().map(|key| &key[..]);
        let may_have_id = partitioner.partition_of(key, partitions) == partition;
        let id = (may_have_id && cx.random.chance(80)).then(|| [cx.random.below(3) as u8]);
        let value = cx.random.chance(85).then(|| vec![b'v'; cx.random.below(120)]);

        let mut headers = vec![(NUMBER_HEADER.as_bytes(), Some(number.as_bytes()))];
        headers.extend(due.as_ref().map(|due| (DELIVER_AT_HEADER.as_bytes(), Some(due.as_bytes()))));
        headers.extend(id.as_ref().map(|id| (ID_HEADER.as_bytes(), Some(&id[..]))));
        builder.append(&NewRecord { timestamp: cx.wall_ms, key, value: value.as_deref(), headers: &headers });
    }
    (partition, Batch { bytes: builder.build().into(), records: Vec::new() })
}

/// Creates the schedule and later its target. Then it changes the delay, and tries to delete records and to add partitions.
pub struct ScheduleAdmin {
    /// The topics to create, from the back.
    missing: Vec<&'static str>,
    /// Whether the last request adds a partition.
    is_growing: bool,
    pacer: Pacer,
    is_finishing: bool,
}

impl Default for ScheduleAdmin {
    fn default() -> Self {
        Self {
            missing: vec![TARGET_TOPIC, SCHEDULE_TOPIC],
            is_growing: false,
            pacer: Pacer::new(),
            is_finishing: false,
        }
    }
}

impl ScheduleAdmin {
    pub(super) fn next_at(&self) -> Option<Duration> {
        if self.is_finishing && self.missing.is_empty() { None } else { self.pacer.next_at() }
    }

    pub(super) fn finish(&mut self) {
        self.is_finishing = true;
    }

    pub(super) fn pending_work(&self, history: &History) -> Option<String> {
        let missing = self.missing.last().map(|topic| format!("{topic} is not created"));
        missing.or_else(|| history.schedules.pending_work())
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        if let Some(Some(response)) = self.pacer.take_response(cx, 800) {
            self.handle_response(cx, &response);
        }

        if self.next_at().is_some_and(|at| at <= cx.now) {
            let call = self.request(cx);
            self.pacer.call = Some(cx.client.call(cx.now, call));
        }
    }

    fn handle_response(&mut self, cx: &mut WorkloadContext<'_>, response: &Response) {
        if self.is_growing {
            if admin::decode_create_partitions(response).is_ok_and(|all| all.iter().all(|it| it.result.is_ok())) {
                cx.history.schedules.partitions += 1;
            }
        } else if !self.missing.is_empty()
            && let Some(created) = admin::decode_create_topics(response).ok().and_then(|mut all| all.pop())
            && created.result.err().is_none_or(|rejected| rejected.error == ErrorCode::TOPIC_ALREADY_EXISTS)
        {
            self.missing.pop();
            cx.history.schedules.partitions = 2;
        }
    }

    fn request(&mut self, cx: &mut WorkloadContext<'_>) -> Call {
        let delay_ms = cx.random.one_of(&DELAYS_MS).to_string();
        if let Some(&name) = self.missing.last() {
            let schedule = [(TARGET_CONFIG, TARGET_TOPIC), (DELAY_CONFIG, &delay_ms), ("retention.ms", "300")];
            let target = [("compression.type", *cx.random.one_of(&["producer", "snappy"]))];
            let (partitions, configs) =
                if name == SCHEDULE_TOPIC { (2, &schedule[..]) } else { (TARGET_PARTITIONS, &target[..]) };

            let configs = configs.iter().chain(&[("segment.bytes", "4096")]);
            let configs = configs.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            let replication_factor = cx.history.is_cluster.then_some(3);
            let topic = NewTopic { name: name.to_owned(), partitions: Some(partitions), replication_factor, configs };
            return admin::create_topics(vec![topic], false);
        }

        self.is_growing = cx.random.chance(15);
        if self.is_growing {
            let count = cx.history.schedules.partitions as i32 + 1;
            return admin::create_partitions(vec![(SCHEDULE_TOPIC.to_owned(), count)], false);
        }
        if cx.random.chance(60) {
            let partition = cx.random.below(2) as i32;
            let offset = cx.random.below(cx.history.schedules.committed(partition).0 as usize + 1);
            return admin::delete_records(SCHEDULE_TOPIC, partition, offset as i64);
        }
        let change = ConfigChange { name: DELAY_CONFIG.to_owned(), operation: SET_OPERATION, value: Some(delay_ms) };
        admin::alter_configs(
            vec![(Resource { kind: TOPIC_RESOURCE, name: SCHEDULE_TOPIC.to_owned() }, vec![change])],
            false,
        )
    }
}
