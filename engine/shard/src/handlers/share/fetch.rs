//! ShareFetch and ShareAcknowledge handlers (KIP-932).
//!
//! Acknowledgements go to the owners of their partitions at once. Records are then acquired from one shard after the
//! other, each within the budget that the previous ones left, because an acquisition cannot be undone. If there are
//! none, the request waits until an owner wakes it. The response is sent when all its writes are confirmed.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::metrics::ShareRequestCounts;
use corelog_base::types::{Micros, Offset, RequestId, Session, ShardId, ShardTopology};
use corelog_coordinator::share::sessions::{SessionRequest, TopicPartition};
use corelog_coordinator::share::{
    self, Acknowledgement, Acquisition, Budget, Outcome, Reply, Request, ShareMember, Write,
};
use corelog_metadata::ids::PartitionIndex;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::share_acknowledge::{
    self as ack_api, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareAcknowledgeTopicResponse,
};
use corelog_wire::api::share_fetch::{
    ACCEPT, AcknowledgementBatch, CLOSE_EPOCH, GAP, LeaderIdAndEpoch, NodeEndpoint, OPEN_EPOCH, PartitionData,
    RECORD_LIMIT, REJECT, RELEASE, RENEW, ShareFetchRequest, ShareFetchResponse, ShareFetchableTopicResponse,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::array::Array;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::primitives::Records;

use crate::context::Context;
use crate::handlers::delayed::{
    DelayedOperation, Expired, Interrupted, ReadBudget, ReadStatus, ShareReplied, Status, TryComplete, Wait,
};
use crate::handlers::subrequest::{Location, leader_hint, locate_partition};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, deadline};
use crate::quota::Kind;
use crate::security::{Authorizer, Resource};

/// Kafka's limit on the length of a member id.
pub(crate) const MEMBER_ID_BYTES_MAX: usize = 36;
/// The time after the long poll at which unresponsive shards are given up. It exceeds the owners' own timeouts.
const OWNER_TIMEOUT: Micros = Micros::from_secs(12);
/// Ranges of equal acknowledgements per request, to bound memory amplification.
const ACKNOWLEDGEMENTS_MAX: usize = 1 << 20;

/// A ShareFetch or ShareAcknowledge request in progress.
#[derive(Debug)]
pub(crate) struct DelayedShareFetch {
    id: RequestId,
    to: ReplyTo,
    holder: Arc<ShareMember>,
    /// The client and the version of the ACLs when the request began, if there is an authorizer.
    reader: Option<(Session, u64)>,
    /// Sorted by partition.
    entries: Vec<Entry>,
    owners: Vec<Owner>,
    budget: Budget,
    /// The owner whose response to [`Request::Acquire`] is outstanding.
    visiting: Option<usize>,
    /// Confirmations still to come.
    unconfirmed: usize,
    /// The long poll is over.
    is_due: bool,
    has_expired: bool,
    record_bytes: usize,
}

/// The result for one partition.
#[derive(Debug)]
struct Entry {
    partition: TopicPartition,
    /// Whether the response includes the partition although it has no records or error.
    is_listed: bool,
    is_fetched: bool,
    has_acknowledgements: bool,
    error: ErrorCode,
    acknowledge_error: ErrorCode,
    acquisition: Acquisition,
    /// The result of the acquisition's write.
    confirmation: ErrorCode,
}

/// A shard with partitions to acquire from.
#[derive(Debug)]
struct Owner {
    shard: ShardId,
    partitions: Arc<[(usize, TopicPartition)]>,
    /// The shard may have records.
    needs_visit: bool,
    /// The request may be registered there as waiting.
    is_watching: bool,
}

/// The fields that both APIs have.
struct Common<'a> {
    group: Option<&'a str>,
    member: Option<&'a str>,
    epoch: i32,
    is_renew: bool,
    partitions: Vec<(TopicPartition, Array<'a, AcknowledgementBatch<'a>>)>,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: ShareFetchRequest<'_> = request_cx.decode()?;
    let forgotten = request.forgotten_topics_data.iter().map(|topic| 1 + topic.partitions.len());
    request_cx.check_entries(request.topics.iter().map(|topic| 1 + topic.partitions.len()).chain(forgotten).sum())?;
    let partitions = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |it| ((topic.topic_id, it.partition_index), it.acknowledgement_batches))
    });
    let (epoch, is_renew) = (request.share_session_epoch, request.is_renew_ack);
    let common = Common {
        group: request.group_id,
        member: request.member_id,
        epoch,
        is_renew,
        partitions: partitions.collect(),
    };
    let has_limits = [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms] != [0; 4];
    let has_acknowledgements = common.partitions.iter().any(|(_, batches)| !batches.is_empty());
    if is_renew && has_limits
        || epoch == OPEN_EPOCH && has_acknowledgements
        || !(0..=RECORD_LIMIT).contains(&request.share_acquire_mode)
    {
        return Ok(reject(&request_cx.to, ErrorCode::INVALID_REQUEST));
    }
    let forgotten: Vec<_> = (request.forgotten_topics_data.iter())
        .flat_map(|topic| topic.partitions.iter().map(move |partition| (topic.topic_id, partition)))
        .collect();
    let quota_bytes_max = cx.quotas.fetch_bytes_max(request_cx.to.client).unwrap_or(usize::MAX);
    let bytes = usize::try_from(request.max_bytes).unwrap_or(0).min(cx.config.fetch_bytes_max).min(quota_bytes_max);
    let budget = Budget {
        records: if request.max_bytes == 0 { 0 } else { request.max_records.into() },
        bytes,
        min_bytes: u64::try_from(request.min_bytes).unwrap_or(0).min(bytes as u64),
        is_strict: request.share_acquire_mode == RECORD_LIMIT,
        is_untouched: true,
    };
    let started = begin(services, cx, request_cx, &common, &forgotten, budget, request.max_wait_ms);
    Ok(started.unwrap_or_else(|error| reject(&request_cx.to, error)))
}

/// The ShareAcknowledge handler.
pub(crate) mod acknowledge {
    use super::*;

    pub(crate) fn handle(
        services: &mut Services,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
    ) -> Result<HandlerResult, RequestError> {
        let request: ShareAcknowledgeRequest<'_> = request_cx.decode()?;
        request_cx.check_entries(request.topics.iter().map(|topic| 1 + topic.partitions.len()).sum())?;
        let partitions = request.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |it| ((topic.topic_id, it.partition_index), it.acknowledgement_batches))
        });
        let (epoch, is_renew) = (request.share_session_epoch, request.is_renew_ack);
        let common = Common {
            group: request.group_id,
            member: request.member_id,
            epoch,
            is_renew,
            partitions: partitions.collect(),
        };
        let budget = Budget { records: 0, bytes: 0, min_bytes: 0, is_strict: true, is_untouched: true };
        let started = match epoch {
            OPEN_EPOCH => Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH),
            _ => begin(services, cx, request_cx, &common, &[], budget, 0),
        };
        Ok(started.unwrap_or_else(|error| reject(&request_cx.to, error)))
    }
}

fn reject(to: &ReplyTo, error_code: ErrorCode) -> HandlerResult {
    match to.api == ApiKey::ShareFetch {
        true => to.respond(&ShareFetchResponse { error_code, ..Default::default() }),
        false => to.respond(&ShareAcknowledgeResponse { error_code, ..Default::default() }),
    }
}

/// Updates the session, sends the acknowledgements, and plans the acquisition.
fn begin(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    request: &Common<'_>,
    forgotten: &[TopicPartition],
    budget: Budget,
    max_wait_ms: i32,
) -> Result<HandlerResult, ErrorCode> {
    let (id, to, epoch) = (request_cx.request.id, request_cx.to, request.epoch);
    let group = request.group.filter(|group| !group.is_empty()).ok_or(ErrorCode::INVALID_REQUEST)?;
    request_cx.authorize(cx, AclOperation::Read, Resource::Group(group))?;
    let member = request.member.filter(|member| (1..=MEMBER_ID_BYTES_MAX).contains(&member.len()));
    let member = member.ok_or(ErrorCode::INVALID_REQUEST)?;
    let added: Vec<_> = request.partitions.iter().filter(|_| to.api == ApiKey::ShareFetch).map(|it| it.0).collect();
    let (connection, principal) = (id.connection, &request_cx.session().principal);
    let session = SessionRequest { group, member, connection, principal, epoch, added: &added, forgotten };
    let sessions_max = cx.config.groups.share_sessions_max.div_ceil(cx.topology.shard_count as usize);
    let (holder, mut fetched) = services.share_sessions.update(&session, sessions_max)?;
    if budget.records <= 0 {
        fetched.clear();
    }

    let mut acknowledged: BTreeMap<_, Result<Vec<Acknowledgement>, ErrorCode>> = BTreeMap::new();
    let mut remaining = ACKNOWLEDGEMENTS_MAX;
    for (partition, batches) in &request.partitions {
        let slot = acknowledged.entry(*partition).or_insert(Ok(Vec::new()));
        if let Ok(all) = slot
            && let Err(error) = parse(*batches, request.is_renew, all, &mut remaining)
        {
            *slot = Err(error);
        }
    }
    let mut all: Vec<_> = fetched.iter().chain(acknowledged.keys()).copied().collect();
    all.sort_unstable();
    all.dedup();

    let (mut entries, mut targets, mut unconfirmed) = (Vec::with_capacity(all.len()), Vec::new(), 0);
    for (index, partition) in all.into_iter().enumerate() {
        let (owner, acknowledgements) = (locate(cx, request_cx, partition), acknowledged.remove(&partition));
        let is_listed = acknowledgements.is_some();
        let has_acknowledgements = acknowledgements.as_ref().is_some_and(|it| !it.as_ref().is_ok_and(Vec::is_empty));
        let acknowledge_error = match (owner, acknowledgements.unwrap_or(Ok(Vec::new()))) {
            (_, Ok(acknowledgements)) if acknowledgements.is_empty() => ErrorCode::NONE,
            (Err(error), _) | (_, Err(error)) => error,
            (Ok(owner), Ok(acknowledgements)) => {
                let request = Request::Acknowledge(Arc::clone(&holder), index, partition, acknowledgements);
                services.send_share_request(cx, owner, id, request);
                unconfirmed += 1;
                ErrorCode::REQUEST_TIMED_OUT
            }
        };
        let is_fetched = fetched.binary_search(&partition).is_ok();
        targets.extend(owner.ok().filter(|_| is_fetched).map(|owner| (owner, (index, partition))));
        let error = owner.err().filter(|_| is_fetched).unwrap_or(ErrorCode::NONE);
        let (acquisition, confirmation) = (Acquisition::default(), ErrorCode::REQUEST_TIMED_OUT);
        entries.push(Entry {
            partition,
            is_listed,
            is_fetched,
            has_acknowledgements,
            error,
            acknowledge_error,
            acquisition,
            confirmation,
        });
    }
    if epoch == CLOSE_EPOCH {
        for owner in ShardTopology::all(cx.topology.shard_count) {
            services.send_share_request(cx, owner.shard_id, id, Request::Close(Arc::clone(&holder)));
        }
    }

    // Each request starts at another partition, so that none is starved. The hash avoids resonance with clients that
    // use a fixed number of epochs per fetch.
    let first = (u64::from(epoch.unsigned_abs().wrapping_mul(0x9e37_79b9)) * targets.len() as u64) >> 32;
    targets.rotate_left(first as usize);
    let mut owners: Vec<Owner> = Vec::new();
    for &(shard, _) in &targets {
        if owners.iter().all(|owner| owner.shard != shard) {
            let partitions = targets.iter().filter(|target| target.0 == shard).map(|target| target.1).collect();
            owners.push(Owner { shard, partitions, needs_visit: true, is_watching: false });
        }
    }
    let has_moved = entries.iter().any(|entry| entry.error == ErrorCode::NOT_LEADER_OR_FOLLOWER);
    let is_due = max_wait_ms <= 0 || owners.is_empty() || has_moved;
    let until = if is_due { cx.now.monotonic + OWNER_TIMEOUT } else { deadline(cx.now.monotonic, max_wait_ms.into()) };
    let wait = Wait::new(size_of_val(&*entries)).deadline(Some(until));
    let budget = Budget { min_bytes: if is_due { 0 } else { budget.min_bytes }, ..budget };
    Ok(wait.delay(DelayedShareFetch {
        id,
        to,
        holder,
        reader: cx.authorizer.map(|authorizer| (request_cx.session().clone(), authorizer.version())),
        entries,
        owners,
        budget,
        visiting: None,
        unconfirmed,
        is_due,
        has_expired: is_due,
        record_bytes: 0,
    }))
}

/// Returns the shard that leads a partition.
fn locate(
    cx: &Context<'_>,
    request_cx: &RequestContext<'_>,
    (topic_id, index): TopicPartition,
) -> Result<ShardId, ErrorCode> {
    let topic = cx.metadata.image().topic_by_id(topic_id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
    request_cx.authorize(cx, AclOperation::Read, Resource::Topic(topic.name()))?;
    let assignment = topic.partition(PartitionIndex(index)).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    match locate_partition(cx, topic, assignment) {
        Location::Local(_) => Ok(cx.topology.shard_id),
        Location::Remote(shard) => Ok(shard),
        Location::NotLeader => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
    }
}

/// Appends `batches` to `parsed` as ranges of equal outcomes. Fails if they are invalid or exceed `remaining`.
fn parse(
    batches: Array<'_, AcknowledgementBatch<'_>>,
    may_renew: bool,
    parsed: &mut Vec<Acknowledgement>,
    remaining: &mut usize,
) -> Result<(), ErrorCode> {
    const INVALID: ErrorCode = ErrorCode::INVALID_REQUEST;
    for AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types } in batches {
        let mut first = Offset(first_offset);
        if first < parsed.last().map_or(Offset(0), |it| it.end) {
            // Kafka 4.4.0 accepts a range that starts at the previous one's last offset, and then finds that unlocked.
            let repeats_last = parsed.last().is_some_and(|it| first + 1 == it.end);
            return Err(if repeats_last { ErrorCode::INVALID_RECORD_STATE } else { INVALID });
        }
        let count = last_offset.checked_add(1).filter(|end| *end > first_offset).ok_or(INVALID)? - first_offset;
        let step = if types.len() == 1 { count } else { (types.len() as i64 == count).then_some(1).ok_or(INVALID)? };
        for code in types {
            let outcome = match code {
                GAP => Outcome::Gap,
                ACCEPT => Outcome::Accept,
                RELEASE => Outcome::Release,
                REJECT => Outcome::Reject,
                RENEW if may_renew => Outcome::Renew,
                _ => return Err(INVALID),
            };
            match parsed.last_mut().filter(|last| last.end == first && last.outcome == outcome) {
                Some(last) => last.end = first + step,
                None => {
                    *remaining = remaining.checked_sub(1).ok_or(INVALID)?;
                    parsed.push(Acknowledgement { first, end: first + step, outcome });
                }
            }
            first = first + step;
        }
    }
    Ok(())
}

impl DelayedShareFetch {
    fn next_owner(&self) -> Option<usize> {
        self.owners.iter().position(|owner| owner.needs_visit).filter(|_| self.budget.records > 0)
    }

    fn is_acquiring(&self) -> bool {
        self.visiting.is_some() || self.next_owner().is_some() || !self.is_due
    }

    /// Ends the long poll. Partitions that have less than `min_bytes` get a last visit.
    fn set_due(&mut self) {
        if core::mem::take(&mut self.budget.min_bytes) > 1 {
            self.owners.iter_mut().for_each(|owner| owner.needs_visit = true);
        }
        self.is_due = true;
    }

    /// Stops acquiring if the client has lost a permission. Records that it may no longer read are withheld, and become
    /// available again when their locks expire.
    fn enforce_revocations(&mut self, cx: &Context<'_>) {
        let version = cx.authorizer.map(Authorizer::version);
        let Some((session, _)) = self.reader.as_ref().filter(|(_, known)| Some(*known) != version) else { return };
        let authorize = |resource| cx.authorize(session, ApiKey::ShareFetch, AclOperation::Read, resource);
        let is_group_denied = !self.owners.is_empty() && authorize(Resource::Group(&self.holder.group)).is_err();
        for &(index, (topic_id, _)) in self.owners.iter().flat_map(|owner| owner.partitions.iter()) {
            let topic = cx.metadata.image().topic_by_id(topic_id);
            let denial = topic.and_then(|topic| authorize(Resource::Topic(topic.name())).err());
            // A denial of the group is not a partition's error. The next request reports it.
            if is_group_denied || denial.is_some() {
                let entry = &mut self.entries[index];
                (entry.acquisition, entry.error) = (Acquisition::default(), denial.unwrap_or(entry.error));
                (self.budget.records, self.is_due) = (0, true);
            }
        }
    }

    fn unwatch(&mut self, services: &mut Services, cx: &mut Context<'_>) {
        for owner in &mut self.owners {
            if core::mem::take(&mut owner.is_watching) {
                services.send_share_request(cx, owner.shard, self.id, Request::Unwatch);
            }
        }
    }

    /// Counts the request once for each existing topic in it.
    fn record_metrics(&self, services: &mut Services, cx: &Context<'_>) {
        for entries in self.entries.chunk_by(|a, b| a.partition.0 == b.partition.0) {
            let any = |is_counted: fn(&Entry) -> bool| u64::from(entries.iter().any(is_counted));
            let counts = ShareRequestCounts {
                fetches: any(|it| it.is_fetched),
                failed_fetches: any(|it| !it.error.is_none()),
                acknowledgements: any(|it| it.has_acknowledgements),
                failed_acknowledgements: any(|it| !it.acknowledge_error.is_none()),
            };
            if let Some(topic) = cx.metadata.image().topic_by_id(entries[0].partition.0) {
                services.share_requests.add(&counts);
                services.share_topics.entry(topic.id()).or_default().add(&counts);
            }
        }
    }

    /// Returns the leaders of the partitions that this broker does not lead (KIP-951).
    fn leader_of(cx: &Context<'_>, entry: &Entry) -> LeaderIdAndEpoch {
        let has_moved = [entry.error, entry.acknowledge_error].contains(&ErrorCode::NOT_LEADER_OR_FOLLOWER);
        let assignment = cx.metadata.image().partition(entry.partition.0, PartitionIndex(entry.partition.1));
        let (leader_id, leader_epoch) = assignment.filter(|_| has_moved).map_or((-1, -1), leader_hint);
        LeaderIdAndEpoch { leader_id, leader_epoch }
    }
}

impl DelayedOperation for DelayedShareFetch {
    fn on_complete(mut self, services: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        self.unwatch(services, cx);
        self.enforce_revocations(cx);
        for entry in
            self.entries.iter_mut().filter(|it| it.acquisition.needs_confirmation && !it.confirmation.is_none())
        {
            // Clients would treat a timeout as fatal.
            (entry.acquisition, entry.error) = (Acquisition::default(), ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        self.record_metrics(services, cx);
        self.entries.retain(|it| it.is_listed || !it.error.is_none() || !it.acquisition.ranges.is_empty());
        let acquisition_lock_timeout_ms = share::lock_duration_ms(&cx.for_coordinator(), &self.holder.group);
        let leaders: Vec<_> = self.entries.iter().map(|entry| Self::leader_of(cx, entry)).collect();
        let referenced: BTreeSet<_> = leaders.iter().map(|it| it.leader_id).filter(|id| *id >= 0).collect();
        let image = cx.metadata.image();
        let endpoints: Vec<_> = (image.endpoints(self.to.listener_name(cx.config)))
            .filter(|(id, _)| referenced.contains(&id.0))
            .map(|(id, at)| {
                let rack = image.brokers()[&id].rack.as_deref();
                NodeEndpoint { node_id: id.0, host: &at.host, port: at.port.into(), rack }
            })
            .collect();
        let (node_endpoints, entries) = ((&endpoints).into(), self.entries.iter().zip(leaders));
        let ids = self.entries.iter().map(|entry| entry.partition.0);
        if self.to.api == ApiKey::ShareAcknowledge {
            let partitions: Vec<_> = entries
                .map(|(entry, current_leader)| ack_api::PartitionData {
                    partition_index: entry.partition.1,
                    error_code: entry.acknowledge_error,
                    error_message: None,
                    current_leader,
                })
                .collect();
            let topics = by_topic(ids, &partitions, |topic_id, partitions| ShareAcknowledgeTopicResponse {
                topic_id,
                partitions,
            });
            let responses = (&topics).into();
            return self.to.respond(&ShareAcknowledgeResponse {
                acquisition_lock_timeout_ms,
                responses,
                node_endpoints,
                ..Default::default()
            });
        }
        let partitions: Vec<_> = entries
            .map(|(entry, current_leader)| PartitionData {
                partition_index: entry.partition.1,
                error_code: entry.error,
                error_message: None,
                acknowledge_error_code: entry.acknowledge_error,
                acknowledge_error_message: None,
                current_leader,
                records: Records::Segments(&entry.acquisition.records),
                acquired_records: (&entry.acquisition.ranges).into(),
            })
            .collect();
        let topics =
            by_topic(ids, &partitions, |topic_id, partitions| ShareFetchableTopicResponse { topic_id, partitions });
        let responses = (&topics).into();
        let response =
            ShareFetchResponse { acquisition_lock_timeout_ms, responses, node_endpoints, ..Default::default() };
        // Unlike a Fetch, a throttled response keeps its records, because they are locked.
        cx.quotas.record(self.to.client, Kind::Fetch, self.record_bytes as f64, cx.now.monotonic);
        let throttle_ms = cx.quotas.throttle_ms(self.to.client, Kind::Fetch, cx.now.monotonic);
        let throttle_time_ms = i32::try_from(throttle_ms).unwrap_or(i32::MAX);
        self.to.respond_in(cx.response_memory, &ShareFetchResponse { throttle_time_ms, ..response }, throttle_ms)
    }

    fn on_cancel(mut self, env: &mut Env<'_>) {
        self.unwatch(env.services, &mut env.cx);
    }

    fn poll_read(&mut self, env: &mut Env<'_>, memory: ReadBudget) -> ReadStatus {
        self.enforce_revocations(&env.cx);
        if let Some(index) = self.next_owner().filter(|_| self.visiting.is_none()) {
            match memory.grant(self.record_bytes) {
                None if self.budget.is_untouched => return ReadStatus::NeedsMemory,
                None => self.budget.records = 0,
                Some(bytes) => {
                    self.budget.bytes = self.budget.bytes.min(bytes);
                    let owner = &mut self.owners[index];
                    (owner.needs_visit, owner.is_watching, self.visiting) = (false, true, Some(index));
                    let request =
                        Request::Acquire(Arc::clone(&self.holder), Arc::clone(&owner.partitions), self.budget);
                    env.services.send_share_request(&mut env.cx, owner.shard, self.id, request);
                }
            }
        }
        if self.is_acquiring() {
            return ReadStatus::Idle;
        }
        // Other requests must be woken in its place while it waits for confirmations.
        self.unwatch(env.services, &mut env.cx);
        self.budget.records = 0;
        if self.unconfirmed == 0 { ReadStatus::Complete } else { ReadStatus::Idle }
    }

    fn held_bytes(&self) -> usize {
        self.record_bytes
    }
}

/// Groups adjacent results by their topic ids.
pub(super) fn by_topic<'a, P, T>(
    ids: impl Iterator<Item = TopicId>,
    mut results: &'a [P],
    topic: impl Fn(TopicId, Array<'a, P>) -> T,
) -> Vec<T> {
    let ids: Vec<_> = ids.collect();
    let runs = ids.chunk_by(|a, b| a == b);
    runs.map(|run| topic(run[0], results.split_off(..run.len()).expect("one result per id").into())).collect()
}

impl TryComplete<ShareReplied> for DelayedShareFetch {
    fn try_complete(&mut self, _: &mut Env<'_>, ShareReplied(from, reply): ShareReplied) -> Status {
        match reply {
            Reply::Acquired(results, budget) => {
                let owner = &mut self.owners[self.visiting.take().expect("a visit is in flight")];
                owner.is_watching = budget.is_untouched;
                self.budget =
                    Budget { min_bytes: if budget.is_untouched { self.budget.min_bytes } else { 0 }, ..budget };
                // A partition is visited once after its first result, so that its ranges are ascending.
                owner.needs_visit &= results.is_empty();
                self.is_due |= !results.is_empty();
                for (index, result) in results {
                    match result {
                        Ok(acquisition) => {
                            self.record_bytes += acquisition.records.iter().map(|slice| slice.len()).sum::<usize>();
                            self.unconfirmed += usize::from(acquisition.needs_confirmation);
                            self.entries[index].acquisition = acquisition;
                        }
                        Err(error) => self.entries[index].error = error,
                    }
                }
            }
            // An outstanding visit replaces the wait that this ends.
            Reply::Wake if self.is_due || self.visiting.is_some_and(|index| self.owners[index].shard == from) => {}
            Reply::Wake => self.owners.iter_mut().for_each(|owner| owner.needs_visit |= owner.shard == from),
            Reply::Confirmed(index, write, code) => {
                self.unconfirmed -= 1;
                match write {
                    Write::Acknowledgement => self.entries[index].acknowledge_error = code,
                    Write::Acquisition => self.entries[index].confirmation = code,
                }
            }
        }
        Status::Poll(None)
    }
}

impl TryComplete<Expired> for DelayedShareFetch {
    fn try_complete(&mut self, env: &mut Env<'_>, _: Expired) -> Status {
        if core::mem::replace(&mut self.has_expired, true) {
            return Status::Complete;
        }
        if !self.is_due {
            self.set_due();
        }
        Status::Poll(Some(env.cx.now.monotonic + OWNER_TIMEOUT))
    }
}

impl TryComplete<Interrupted> for DelayedShareFetch {
    /// Shutdown: acquires nothing more.
    fn try_complete(&mut self, _: &mut Env<'_>, _: Interrupted) -> Status {
        self.owners.iter_mut().for_each(|owner| owner.needs_visit = false);
        self.is_due = true;
        Status::Poll(None)
    }
}
