//! Delivers the late requests of transactional producers, and checks single responses that depend on transactions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corelog_client::call::{Call, CallId, Target};
use corelog_client::connection::Response;
use corelog_client::consumer::Fetched;
use corelog_client::{admin, offsets, transactions};
use corelog_metadata::PartitionAssignment;
use corelog_metadata::ids::{LeaderEpoch, PartitionIndex};
use corelog_wire::api::fetch::FetchResponse;
use corelog_wire::api::list_offsets::{LATEST_TIMESTAMP, ListOffsetsResponse};
use corelog_wire::api::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::frame::encode_request;

use super::super::super::history::{History, OFFSETS_TOPIC, TRANSACTION_STATE_TOPIC};
use super::super::WorkloadContext;
use super::super::observer::fetch;
use super::{PLAIN_TOPIC, TRIMMED_TOPIC};

/// Mean interval between requests.
const INTERVAL_US: usize = 30_000;

/// No random request is sent while this many are in flight.
const CALLS_MAX: usize = 6;

/// A request in flight.
enum Request {
    /// A late request or DeleteRecords.
    Unchecked,
    Fetch {
        topic: Arc<str>,
        from: i64,
    },
    LastStableOffset,
    /// With `require_stable`, which must return at least `floor` while the coordinator stays in its `epoch`.
    Offset {
        id: Arc<str>,
        floor: i64,
        epoch: Option<LeaderEpoch>,
    },
    Describe(Arc<str>),
}

/// Sends late requests, DeleteRecords, `read_committed` fetches to any replica, ListOffsets and OffsetFetch.
#[derive(Default)]
pub struct TransactionObserver {
    calls: BTreeMap<CallId, Request>,
    next_at: Duration,
    next_delivery: Option<Duration>,
    is_finished: bool,
    /// For an audit: the ids whose final offset is not known, and whether their last transaction has ended.
    unsettled: BTreeMap<Arc<str>, bool>,
    final_offsets: Vec<(Arc<str>, i64)>,
}

impl TransactionObserver {
    /// Creates an observer that only waits until all transactions have ended, and then fetches their offsets.
    pub fn auditor(history: &History) -> Self {
        let unsettled = history.transactions.transactional_ids().into_iter().map(|id| (id.into(), false)).collect();
        Self { is_finished: true, unsettled, ..Self::default() }
    }

    pub(in super::super) fn next_at(&self) -> Option<Duration> {
        let is_active = !self.is_finished || !self.unsettled.is_empty();
        is_active.then_some(self.next_at).into_iter().chain(self.next_delivery).min()
    }

    pub(in super::super) fn finish(&mut self) {
        self.is_finished = true;
    }

    pub(in super::super) fn pending_work(&self) -> Option<String> {
        match self.unsettled.first_key_value() {
            Some((id, false)) => Some(format!("the transaction of {id} does not end")),
            Some((id, true)) => Some(format!("the offset of {id} is not stable")),
            None => (self.next_delivery.is_some() || !self.calls.is_empty()).then(|| "a request is late".to_owned()),
        }
    }

    /// Checks the final offsets against the outcomes that the final reads have revealed.
    pub(in super::super) fn audit(&self, history: &mut History) {
        for (id, offset) in &self.final_offsets {
            history.transaction_offset(id, *offset, history.transactions.committed_offset(id));
        }
    }

    pub(in super::super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        for id in self.calls.keys().copied().collect::<Vec<_>>() {
            let Some(result) = cx.client.take_response(id) else { continue };
            let request = self.calls.remove(&id).expect("listed");
            if let Ok(response) = result
                && let Err(error) = self.handle_response(request, &response, cx.history)
            {
                cx.history.fail(format!("malformed response: {error}"));
            }
        }
        let (due, next_delivery) = cx.history.transactions.take_due(cx.now);
        self.next_delivery = next_delivery;
        self.calls.extend(due.into_iter().map(|call| (cx.client.call(cx.now, call), Request::Unchecked)));
        if self.next_at > cx.now {
            return;
        }
        self.next_at = cx.now + Duration::from_micros(1 + cx.random.below(2 * INTERVAL_US) as u64);
        let next = match self.unsettled.first_key_value() {
            _ if self.calls.len() >= CALLS_MAX => None,
            Some((id, true)) => offset_request(id.clone(), cx.history),
            Some((id, false)) => coordinator(cx.history, TRANSACTION_STATE_TOPIC, id)
                .map(|broker| (Request::Describe(id.clone()), transactions::describe_transaction(broker, id.clone()))),
            None if self.is_finished => None,
            None => random_request(cx),
        };
        if let Some((request, call)) = next {
            self.calls.insert(cx.client.call(cx.now, call.mutating()), request);
        }
    }

    fn handle_response(&mut self, request: Request, raw: &Response, history: &mut History) -> Result<(), DecodeError> {
        match request {
            Request::Unchecked => {}
            Request::Fetch { topic, from } => {
                let response: FetchResponse<'_> = raw.decode()?;
                for data in response.responses.iter().flat_map(|it| it.partitions).filter(|it| it.error_code.is_none())
                {
                    let fetched = Fetched::new(topic.clone(), from, &raw.frame, &data, true);
                    history.fetched(&fetched);
                    history.check_isolation(&fetched);
                }
            }
            Request::LastStableOffset => {
                let response: ListOffsetsResponse<'_> = raw.decode()?;
                for found in response.topics.iter().flat_map(|it| it.partitions).filter(|it| it.error_code.is_none()) {
                    history.check_stable(PLAIN_TOPIC, found.partition_index, 0, found.offset);
                }
            }
            Request::Offset { id, floor, epoch } => {
                let response: OffsetFetchResponse<'_> = raw.decode()?;
                let found = response.topics.first().and_then(|topic| topic.partitions.first());
                if let Some(found) = found.filter(|it| response.error_code.is_none() && it.error_code.is_none()) {
                    let is_current = history.offsets_partition(&id).map(|it| it.leader_epoch) == epoch;
                    history.transaction_offset(&id, found.committed_offset, if is_current { floor } else { -1 });
                    if is_current && self.unsettled.remove(&id).is_some() {
                        self.final_offsets.push((id, found.committed_offset));
                    }
                }
            }
            Request::Describe(id) => {
                let has_ended = match transactions::decode_describe_transaction(raw)? {
                    Ok(it) => it.state == "Empty" || it.state.starts_with("Complete"),
                    Err(code) => !code.is_retriable(),
                };
                // Without the offsets topic there is no coordinator to ask.
                if has_ended && (!history.transactions.has_offsets() || !history.is_offset_checked(&id)) {
                    self.unsettled.remove(&id);
                }
                self.unsettled.entry(id).and_modify(|is_ended| *is_ended |= has_ended);
            }
        }
        Ok(())
    }
}

/// Returns the current coordinator of a key. A single broker has the id 1.
fn coordinator(history: &History, topic: &str, key: &str) -> Option<i32> {
    if history.is_cluster { Some(history.coordinator_partition(topic, key)?.leader?.0) } else { Some(1) }
}

fn offset_request(id: Arc<str>, history: &History) -> Option<(Request, Call)> {
    let group = id.clone();
    let broker = coordinator(history, OFFSETS_TOPIC, &id)?;
    let mut call = Call::new(ApiKey::OffsetFetch, move |header| {
        let topics = [OffsetFetchRequestTopic { name: PLAIN_TOPIC, partition_indexes: (&[0]).into() }];
        let topics = Some((&topics).into());
        encode_request(
            header,
            &OffsetFetchRequest { group_id: &group, topics, require_stable: true, ..Default::default() },
        )
    });
    call.version_max = 7;
    let floor = history.transactions.committed_offset(&id);
    let epoch = history.offsets_partition(&id).map(|it| it.leader_epoch);
    Some((Request::Offset { id, floor, epoch }, call.to(Target::Broker(broker))))
}

fn random_request(cx: &mut WorkloadContext<'_>) -> Option<(Request, Call)> {
    let topics = cx.history.topics().filter(|(rules, _)| rules.is_transactional());
    let topics: Vec<(Arc<str>, i32)> = topics.map(|(rules, count)| (rules.name.as_str().into(), count)).collect();
    let (topic, count) = cx.random.one_of(&topics).clone();
    let partition = cx.random.below(count as usize) as i32;
    let assignment = cx.history.metadata.topic_by_name(&topic).and_then(|it| it.partition(PartitionIndex(partition)));
    let broker = assignment.map_or(1, |it: &PartitionAssignment| cx.random.one_of(&it.replicas[..]).0);
    let start = cx.history.known_log_start(&topic, partition);
    let visible = cx.history.visible(&topic, partition);
    let start = if cx.random.chance(50) { start } else { start.max(visible - 10) };
    let offset = start + cx.random.below((visible - start).max(0) as usize + 1) as i64;
    match cx.random.below(10) {
        0..3 => {
            let ids: Vec<Arc<str>> = cx.history.transactions.transactional_ids().into_iter().map(Arc::from).collect();
            offset_request(ids.get(cx.random.below(ids.len().max(1)))?.clone(), cx.history)
        }
        3 if *topic == *PLAIN_TOPIC => Some((
            Request::LastStableOffset,
            offsets::list_offsets(broker, &topic, vec![partition], LATEST_TIMESTAMP, true),
        )),
        3 if *topic == *TRIMMED_TOPIC => {
            cx.history.begin_delete_records(&topic, partition, offset);
            Some((Request::Unchecked, admin::delete_records(&topic, partition, offset)))
        }
        _ => {
            let call = fetch(topic.clone(), partition, offset, true).to(Target::Broker(broker));
            Some((Request::Fetch { topic, from: offset }, call))
        }
    }
}
