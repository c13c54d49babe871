//! A transactional producer that stalls, gives up, ignores fencing, and whose requests are delayed or duplicated.
//!
//! Transaction version 1 cannot tell a late request from one of the next transaction (KIP-890). So a producer of that
//! version gets a new epoch after a transaction that has such a request, as real clients do after a timeout.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use corelog_client::call::{CallId, Target};
use corelog_client::connection::Response;
use corelog_wire::api::find_coordinator::{GROUP_KEY, TRANSACTION_KEY};
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;

use super::super::super::history::{History, ProducerIdentity};
use super::super::super::trace::{self, Level};
use super::super::WorkloadContext;
use super::super::batch::Batch;
use super::TRIMMED_TOPIC;
use super::requests::{NO_IDENTITY, Partition, Reply, Request, decode_coordinator, find_coordinator};

/// The errors with which a request of a fenced or timed-out producer may fail.
const FENCING_ERRORS: [ErrorCode; 5] = [
    ErrorCode::PRODUCER_FENCED,
    ErrorCode::INVALID_PRODUCER_EPOCH,
    ErrorCode::INVALID_PRODUCER_ID_MAPPING,
    ErrorCode::INVALID_TXN_STATE,
    ErrorCode::TRANSACTION_ABORTABLE,
];

/// The number of keys in a compacted topic.
const KEYS: usize = 12;

/// The behaviour of a transactional producer.
#[derive(Clone, Debug)]
pub struct TransactionPlan {
    /// Its transactional id, which other producers may share.
    pub transactional_id: Arc<str>,
    /// Whether it uses transaction version 2.
    pub is_v2: bool,
    /// `transaction.timeout.ms`.
    pub timeout_ms: i32,
    /// The mean pause between transactions.
    pub interval: Duration,
    /// The percentage of requests that are delayed or duplicated.
    pub late_percent: u32,
}

/// The request in flight.
enum InFlight {
    FindCoordinator(i8),
    Request(Request),
}

/// Runs transactions one request at a time.
pub struct TransactionalProducer {
    plan: TransactionPlan,
    identity: ProducerIdentity,
    sequences: BTreeMap<Partition, i32>,
    /// Brokers, by coordinator key type.
    coordinators: BTreeMap<i8, i32>,
    /// The number of the current transaction.
    transaction: u32,
    /// Its remaining requests.
    script: VecDeque<Request>,
    /// Whether the producer was fenced before it first sent the next request. `None` until then.
    was_fenced: Option<bool>,
    needs_epoch: bool,
    call: Option<(CallId, InFlight)>,
    next_at: Option<Duration>,
}

impl TransactionalProducer {
    /// Creates a producer that takes over its transactional id.
    pub fn new(plan: TransactionPlan) -> Self {
        Self {
            plan,
            identity: NO_IDENTITY,
            sequences: BTreeMap::new(),
            coordinators: BTreeMap::new(),
            transaction: 0,
            script: VecDeque::new(),
            was_fenced: None,
            needs_epoch: true,
            call: None,
            next_at: Some(Duration::ZERO),
        }
    }

    pub(in super::super) fn next_at(&self) -> Option<Duration> {
        if self.call.is_none() { self.next_at } else { None }
    }

    /// Stops at once. The coordinator must abort an open transaction.
    pub(in super::super) fn finish(&mut self) {
        self.next_at = None;
    }

    pub(in super::super) fn pending_work(&self) -> Option<String> {
        self.call.as_ref().map(|_| format!("a request of {} has no response", self.plan.transactional_id))
    }

    pub(in super::super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        if let Some(result) = self.call.as_ref().and_then(|(id, _)| cx.client.take_response(*id)) {
            let (_, request) = self.call.take().expect("checked above");
            if let Err(error) = self.handle_response(request, result.ok().as_ref(), cx) {
                cx.history.fail(format!("malformed response: {error}"));
            }
        }
        if self.next_at().is_some_and(|at| at <= cx.now) {
            if self.script.is_empty() {
                self.begin(cx);
            }
            self.send(cx);
        }
    }

    /// Plans the next transaction, or InitProducerId.
    fn begin(&mut self, cx: &mut WorkloadContext<'_>) {
        if self.needs_epoch {
            return self.script.push_back(Request::Init(self.plan.timeout_ms));
        }
        self.transaction = cx.history.transactions.begin(&self.plan.transactional_id);
        let topics = cx.history.topics().filter(|(rules, _)| rules.is_transactional());
        let topics: Vec<_> = topics.map(|(rules, count)| (rules.clone(), count)).collect();
        for _ in 0..1 + cx.random.below(2) {
            let mut batches = Vec::new();
            for (rules, index) in topics.iter().flat_map(|(rules, count)| (0..*count).map(move |index| (rules, index)))
            {
                if cx.random.chance(50) {
                    let partition: Partition = (rules.name.as_str().into(), index);
                    let count = 1 + cx.random.below(3);
                    let sequence = self.sequences.entry(partition.clone()).or_default();
                    let producer = (self.identity.0, self.identity.1, *sequence);
                    *sequence += count as i32;
                    // Key 1 belongs to the final write.
                    let key = if rules.is_compacted { 2 + cx.random.below(KEYS) as u32 } else { 0 };
                    let is_unique = !may_forget_producers(cx.history, &partition);
                    batches
                        .push((partition, Batch::transactional(cx, self.transaction, count, producer, key, is_unique)));
                }
            }
            if !batches.is_empty() {
                let partitions = batches.iter().map(|(partition, _)| partition.clone()).collect();
                self.script.extend((!self.plan.is_v2).then_some(Request::AddPartitions(partitions)));
                self.script.push_back(Request::Produce(batches));
            }
        }
        if self.script.is_empty() || cx.random.chance(50) {
            self.script.extend((!self.plan.is_v2).then_some(Request::AddOffsets));
            self.script.push_back(Request::CommitOffset(self.transaction.into()));
        }
        self.script.push_back(Request::End(cx.random.chance(70)));
    }

    fn send(&mut self, cx: &mut WorkloadContext<'_>) {
        let id = &self.plan.transactional_id;
        let mut request = self.script[0].clone();
        let broker = if let Request::Produce(batches) = &mut request {
            batches.iter().for_each(|((topic, _), _)| cx.client.track_topic(topic));
            let leader = |(topic, index): &Partition| cx.client.metadata().leader(topic, *index).map(|(id, _)| id);
            let Some(broker) = batches.iter().find_map(|(partition, _)| leader(partition)) else {
                return self.retry(cx);
            };
            batches.retain(|(partition, _)| leader(partition) == Some(broker));
            broker
        } else {
            let key_type = if matches!(request, Request::CommitOffset(_)) { GROUP_KEY } else { TRANSACTION_KEY };
            let Some(broker) = self.coordinators.get(&key_type) else {
                let call = cx.client.call(cx.now, find_coordinator(key_type, id));
                self.call = Some((call, InFlight::FindCoordinator(key_type)));
                return;
            };
            *broker
        };
        self.was_fenced.get_or_insert(cx.history.transactions.is_fenced(self.identity));
        if matches!(request, Request::End(true)) {
            cx.history.transactions.allow_commit(self.transaction);
        }
        let call = || request.call(id, self.identity, self.plan.is_v2).to(Target::Broker(broker));
        let late = cx.random.chance(self.plan.late_percent).then(call);
        let call = call();
        if let Some(late) = late {
            let delay_us_max = *cx.random.one_of(&[300, 3_000, 30_000, 600_000]);
            let delay = Duration::from_micros(cx.random.below(delay_us_max) as u64);
            self.trace(cx, || format!("{:?} reaches broker {broker} in {delay:?}", request.api()));
            cx.history.transactions.delay(cx.now + delay, late);
            cx.history.transactions.count("transaction: late request");
            self.handle_unresolved(&request, cx.history);
            if cx.random.chance(50) {
                // The original is the late one, and the producer times out.
                return self.retry_or_abort(cx, Duration::ZERO);
            }
        }
        self.call = Some((cx.client.call(cx.now, call), InFlight::Request(request)));
    }

    /// Handles a request that may still take effect.
    fn handle_unresolved(&mut self, request: &Request, history: &History) {
        self.needs_epoch |= !self.plan.is_v2
            && match request {
                Request::Init(_) | Request::AddPartitions(_) | Request::AddOffsets => false,
                Request::Produce(batches) => {
                    batches.iter().any(|(partition, _)| may_forget_producers(history, partition))
                }
                Request::CommitOffset(_) | Request::End(_) => true,
            };
    }

    fn handle_response(
        &mut self,
        request: InFlight,
        response: Option<&Response>,
        cx: &mut WorkloadContext<'_>,
    ) -> Result<(), DecodeError> {
        match (request, response) {
            (InFlight::FindCoordinator(key_type), _) => match response.map(decode_coordinator).transpose()?.flatten() {
                Some(broker) => drop(self.coordinators.insert(key_type, broker)),
                None => self.retry(cx),
            },
            (InFlight::Request(request), None) => {
                self.trace(cx, || format!("{:?} has no response", request.api()));
                self.handle_unresolved(&request, cx.history);
                self.handle_retriable_error(cx);
            }
            (InFlight::Request(request), Some(response)) => {
                let reply = request.decode(response)?;
                self.trace(cx, || format!("{:?}: {reply:?}", request.api()));
                self.handle_reply(&request, &reply, cx);
            }
        }
        Ok(())
    }

    fn handle_reply(&mut self, request: &Request, reply: &Reply, cx: &mut WorkloadContext<'_>) {
        let is_write = matches!(request, Request::CommitOffset(_) | Request::End(true)) && reply.error.is_none();
        let is_checked = |((topic, index), _): &(Partition, i64)| !cx.history.is_lossy(topic, *index);
        let id = &self.plan.transactional_id;
        if self.was_fenced == Some(true)
            && (is_write && cx.history.is_offset_checked(id) || reply.appended.iter().any(is_checked))
            && cx.history.are_transactions_checked()
        {
            cx.history.fail(format!(
                "{:?} of the fenced producer {:?} of {id} succeeded",
                request.api(),
                self.identity
            ));
        }
        if let Request::Produce(batches) = &mut self.script[0] {
            for (partition, offset) in &reply.appended {
                for (_, batch) in batches.extract_if(.., |(to, _)| to == partition) {
                    if *offset >= 0 {
                        cx.history.acknowledged(&partition.0, partition.1, *offset, &batch.records);
                    }
                }
            }
        }
        match reply.error {
            None => self.handle_success(request, reply, cx),
            Some(code) if code.is_retriable() => {
                self.handle_unresolved(request, cx.history);
                self.handle_retriable_error(cx);
            }
            Some(code) => self.handle_rejection(request, code, cx),
        }
    }

    fn handle_success(&mut self, request: &Request, reply: &Reply, cx: &mut WorkloadContext<'_>) {
        match *request {
            Request::Produce(_) if matches!(&self.script[0], Request::Produce(rest) if !rest.is_empty()) => return,
            Request::AddPartitions(_) | Request::AddOffsets | Request::Produce(_) => {}
            Request::Init(_) => {
                self.needs_epoch = false;
                cx.history.transactions.initialized(reply.identity.expect("the response has an identity"));
            }
            Request::CommitOffset(_) => cx.history.transactions.offset_written(self.transaction),
            Request::End(is_commit) => cx.history.transaction_ended(self.transaction, is_commit, || {
                format!("EndTxn {} it", if is_commit { "committed" } else { "aborted" })
            }),
        }
        if let Some(identity) = reply.identity {
            self.identity = identity;
            self.sequences.clear();
        }
        self.advance(cx);
    }

    fn handle_rejection(&mut self, request: &Request, code: ErrorCode, cx: &mut WorkloadContext<'_>) {
        let is_forgotten = code == ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
            && matches!(request, Request::Produce(batches) if batches.iter().any(|(to, _)| may_forget_producers(cx.history, to)));
        // A zombie's later batches follow rejected ones.
        let is_zombie = cx.history.transactions.is_fenced(self.identity);
        if !FENCING_ERRORS.contains(&code) && !is_forgotten && !is_zombie && cx.history.are_transactions_checked() {
            cx.history.fail(format!("{:?} of {} failed with {code}", request.api(), self.plan.transactional_id));
        }
        cx.history.transactions.count(if is_zombie { "transaction: zombie rejected" } else { "transaction: rejected" });
        match request {
            Request::Init(_) => {
                self.identity = NO_IDENTITY;
                self.needs_epoch = true;
            }
            _ if is_zombie && cx.random.chance(70) => {}
            Request::End(is_commit) if !is_commit || !self.plan.is_v2 => self.needs_epoch = true,
            _ => return self.abort(),
        }
        self.advance(cx);
    }

    fn handle_retriable_error(&mut self, cx: &mut WorkloadContext<'_>) {
        self.coordinators.clear();
        cx.client.refresh_metadata();
        self.retry_or_abort(cx, Duration::from_millis(100));
    }

    /// Repeats the request within `backoff_max`, or gives up on the transaction.
    fn retry_or_abort(&mut self, cx: &mut WorkloadContext<'_>, backoff_max: Duration) {
        let may_abort = match self.script[0] {
            Request::Init(_) => false,
            Request::End(_) => self.plan.is_v2,
            _ => true,
        };
        if may_abort && cx.random.chance(40) {
            self.abort();
        }
        self.pause(cx, backoff_max);
    }

    fn retry(&mut self, cx: &mut WorkloadContext<'_>) {
        cx.client.refresh_metadata();
        self.pause(cx, Duration::from_millis(100));
    }

    /// Replaces the remaining requests with an abort. That leaves gaps in the sequences.
    fn abort(&mut self) {
        self.script = [Request::End(false)].into();
        self.was_fenced = None;
        self.needs_epoch |= !self.plan.is_v2;
    }

    /// Moves on to the next request.
    fn advance(&mut self, cx: &mut WorkloadContext<'_>) {
        self.script.pop_front();
        self.was_fenced = None;
        match cx.random.below(100) {
            0 if !self.script.is_empty() => self.pause(cx, Duration::from_millis(2 * self.plan.timeout_ms as u64)),
            1..5 if !self.script.is_empty() => self.pause(cx, Duration::from_millis(200)),
            _ if self.script.is_empty() && cx.random.chance(50) => self.pause(cx, 4 * self.plan.interval),
            _ => {}
        }
    }

    fn pause(&mut self, cx: &mut WorkloadContext<'_>, max: Duration) {
        let pause = Duration::from_micros(1 + cx.random.below(1 + max.as_micros() as usize) as u64);
        self.next_at = self.next_at.map(|_| cx.now + pause);
    }

    fn trace(&self, cx: &WorkloadContext<'_>, message: impl FnOnce() -> String) {
        trace::record_at(Level::Replicas, cx.now.as_micros() as u64, || {
            let id = &self.plan.transactional_id;
            let version = 1 + u8::from(self.plan.is_v2);
            format!("{id} v{version} {:?}, transaction {}: {}", self.identity, self.transaction, message())
        });
    }
}

/// Returns whether a replica may lack a producer's sequences, because it started after the producer's records.
fn may_forget_producers(history: &History, (topic, index): &Partition) -> bool {
    let has_retention = history.topics().any(|(rules, _)| rules.has_retention && *rules.name == **topic);
    history.is_cluster && (has_retention || **topic == *TRIMMED_TOPIC || history.is_lossy(topic, *index))
}
