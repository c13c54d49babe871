//! ShareFetch and ShareAcknowledge handlers (KIP-932).
//!
//! Acknowledgements go to the owners of their partitions at once. Records are then acquired from one shard after the
//! other, each within the budget that the previous ones left, because an acquisition cannot be undone. If there are
//! none, the request waits until an owner wakes its session. Partitions for which the session already waits are not
//! visited. The response is sent when all its writes are confirmed.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::limits;
use corelog_base::metrics::ShareRequestCounts;
use corelog_base::types::{Micros, Offset, RequestId, Session, ShardId, ShardTopology};
use corelog_coordinator::share::sessions::{FetchedPartitions, SessionRequest, TopicPartition};
use corelog_coordinator::share::{
    self, AcknowledgeType, Acknowledgement, Acquisition, Budget, Reply, Request, ShareMember, Write,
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
use crate::fetch_session::TopicKey;
use crate::handlers::delayed::{
    DelayedOperation, Expired, Interrupted, ReadBudget, ReadStatus, ShareReplied, Status, TryComplete, Wait,
};
use crate::handlers::leader_endpoints::LeaderEndpoints;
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
/// 2^32 divided by the golden ratio, for Fibonacci hashing.
const EPOCH_HASH_FACTOR: u32 = 0x9e37_79b9;

/// A ShareFetch or ShareAcknowledge request in progress.
#[derive(Debug)]
pub(crate) struct DelayedShareFetch {
    id: RequestId,
    to: ReplyTo,
    holder: Arc<ShareMember>,
    /// The client and the version of the ACLs when the request began, if there is an authorizer.
    reader: Option<(Session, u64)>,
    entries: Vec<Entry>,
    /// The entries that may have records, in the order of their visits.
    unvisited: Vec<usize>,
    /// The entry at which that order starts.
    first: usize,
    /// The wake-ups that no visit has answered yet, each with its sender.
    wakes: BTreeSet<(ShardId, TopicPartition)>,
    budget: Budget,
    /// Whether the response to a [`Request::Acquire`] is outstanding. Such a request is called a *visit*.
    is_visiting: bool,
    /// Confirmations still to come.
    unconfirmed: usize,
    /// The long poll is over.
    is_due: bool,
    /// The current deadline is the last: the owners have had [`OWNER_TIMEOUT`] to respond.
    has_expired: bool,
    /// Bytes of the acquired records.
    record_bytes: usize,
}

/// The result for one partition.
#[derive(Debug)]
struct Entry {
    partition: TopicPartition,
    /// Whether the response includes the partition although it has no records or error.
    is_listed: bool,
    /// The shard to acquire from, if the partition is fetched.
    owner: Option<ShardId>,
    has_acknowledgements: bool,
    error: ErrorCode,
    acknowledge_error: ErrorCode,
    acquisition: Acquisition,
    /// The result of the acquisition's write.
    confirmation: ErrorCode,
}

/// A ShareFetch request, or a ShareAcknowledge request as one that fetches nothing.
struct ShareRequest<'a> {
    group: Option<&'a str>,
    member: Option<&'a str>,
    epoch: i32,
    is_renew: bool,
    partitions: Vec<(TopicPartition, Array<'a, AcknowledgementBatch<'a>>)>,
    /// The partitions to remove from the session.
    forgotten: Vec<TopicPartition>,
    budget: Budget,
    max_wait_ms: i32,
}

/// The acknowledgements of each partition in a request, or the reason why they are invalid.
type Acknowledgements = BTreeMap<TopicPartition, Result<Vec<Acknowledgement>, ErrorCode>>;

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
    let partitions: Vec<_> = partitions.collect();

    // A renewal must not fetch (KIP-1222), and a new session has nothing to acknowledge.
    let has_limits = [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms] != [0; 4];
    let has_acknowledgements = partitions.iter().any(|(_, batches)| !batches.is_empty());
    if (request.is_renew_ack && has_limits)
        || (request.share_session_epoch == OPEN_EPOCH && has_acknowledgements)
        || !(0..=RECORD_LIMIT).contains(&request.share_acquire_mode)
    {
        return Ok(reject(&request_cx.to, ErrorCode::INVALID_REQUEST));
    }

    let forgotten: Vec<_> = request
        .forgotten_topics_data
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(move |partition| (topic.topic_id, partition)))
        .collect();
    let request = ShareRequest {
        group: request.group_id,
        member: request.member_id,
        epoch: request.share_session_epoch,
        is_renew: request.is_renew_ack,
        partitions,
        forgotten,
        budget: budget_of(cx, request_cx, &request),
        max_wait_ms: request.max_wait_ms,
    };
    Ok(begin(services, cx, request_cx, &request).unwrap_or_else(|error| reject(&request_cx.to, error)))
}

/// Returns the request's limits, reduced to those of the broker and of the client's quota.
fn budget_of(cx: &mut Context<'_>, request_cx: &RequestContext<'_>, request: &ShareFetchRequest<'_>) -> Budget {
    let quota_bytes_max = cx.quotas.fetch_bytes_max(request_cx.to.client).unwrap_or(usize::MAX);
    let bytes = usize::try_from(request.max_bytes).unwrap_or(0).min(cx.config.fetch.bytes_max).min(quota_bytes_max);
    Budget {
        records: if request.max_bytes == 0 { 0 } else { request.max_records.into() },
        bytes,
        min_bytes: u64::try_from(request.min_bytes).unwrap_or(0).min(bytes as u64),
        range_records: request.batch_size.into(),
        is_strict: request.share_acquire_mode == RECORD_LIMIT,
        is_untouched: true,
    }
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

        if request.share_session_epoch == OPEN_EPOCH {
            // Only ShareFetch can open a session.
            return Ok(reject(&request_cx.to, ErrorCode::INVALID_SHARE_SESSION_EPOCH));
        }

        let partitions = request.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |it| ((topic.topic_id, it.partition_index), it.acknowledgement_batches))
        });
        let request = ShareRequest {
            group: request.group_id,
            member: request.member_id,
            epoch: request.share_session_epoch,
            is_renew: request.is_renew_ack,
            partitions: partitions.collect(),
            forgotten: Vec::new(),
            budget: Budget {
                records: 0,
                bytes: 0,
                min_bytes: 0,
                range_records: 0,
                is_strict: true,
                is_untouched: true,
            },
            max_wait_ms: 0,
        };
        Ok(begin(services, cx, request_cx, &request).unwrap_or_else(|error| reject(&request_cx.to, error)))
    }
}

fn reject(to: &ReplyTo, error_code: ErrorCode) -> HandlerResult {
    if to.api == ApiKey::ShareFetch {
        to.respond(&ShareFetchResponse { error_code, ..Default::default() })
    } else {
        to.respond(&ShareAcknowledgeResponse { error_code, ..Default::default() })
    }
}

/// Updates the session, sends the acknowledgements, and plans the acquisition.
fn begin(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    request: &ShareRequest<'_>,
) -> Result<HandlerResult, ErrorCode> {
    let (holder, fetched) = update_session(services, cx, request_cx, request)?;
    let mut acknowledged = parse_acknowledgements(request);

    let mut partitions: Vec<_> = fetched.active.iter().chain(acknowledged.keys()).copied().collect();
    partitions.sort_unstable();
    partitions.dedup();

    let mut fetch = DelayedShareFetch {
        id: request_cx.request.id,
        to: request_cx.to,
        holder,
        reader: cx.authorizer.map(|authorizer| (request_cx.session().clone(), authorizer.version())),
        entries: Vec::with_capacity(partitions.len()),
        unvisited: Vec::new(),
        first: 0,
        wakes: BTreeSet::new(),
        budget: request.budget,
        is_visiting: false,
        unconfirmed: 0,
        is_due: false,
        has_expired: false,
        record_bytes: 0,
    };

    for (index, partition) in partitions.into_iter().enumerate() {
        services.count_examined_partition();
        let owner = locate(cx, request_cx, partition);
        fetch.entries.push(Entry::new(partition));
        if let Some(acknowledgements) = acknowledged.remove(&partition) {
            fetch.acknowledge(services, cx, index, owner, acknowledgements);
        }

        if fetched.active.binary_search(&partition).is_ok() {
            match owner {
                Ok(shard) => fetch.entries[index].owner = Some(shard),
                Err(error) => fetch.entries[index].error = error,
            }
        }
    }

    // Each request starts at another partition, so that none is starved. The hash avoids resonance with clients that
    // use a fixed number of epochs per fetch.
    let hash = request.epoch.unsigned_abs().wrapping_mul(EPOCH_HASH_FACTOR);
    fetch.first = ((u64::from(hash) * fetch.entries.len() as u64) >> 32) as usize;
    fetch.plan_visits();

    for topic in fetched.topics {
        cx.clients.record_topic(request_cx.client_key, &TopicKey::Id(topic));
        count_request(services, cx, topic, &ShareRequestCounts { fetches: 1, ..ShareRequestCounts::default() });
    }

    // The member may hold records on any shard. They are released after the acknowledgements above have been applied.
    if request.epoch == CLOSE_EPOCH {
        for owner in ShardTopology::all(cx.topology.shard_count) {
            services.send_share_request(cx, owner.shard_id, fetch.id, Request::Close(Arc::clone(&fetch.holder)));
        }
    }

    // A client must learn of a new leader without waiting for the long poll.
    let has_moved = fetch.entries.iter().any(|entry| entry.error == ErrorCode::NOT_LEADER_OR_FOLLOWER);
    let has_partitions = !fetch.unvisited.is_empty() || fetched.idle_count > 0;
    let until = if request.max_wait_ms <= 0 || !has_partitions || has_moved {
        fetch.is_due = true;
        fetch.has_expired = true;
        fetch.budget.min_bytes = 0;
        cx.now.monotonic + OWNER_TIMEOUT
    } else {
        deadline(cx.now.monotonic, request.max_wait_ms.into())
    };
    let weight = (fetch.entries.len() + fetched.idle_count) * size_of::<Entry>() + fetch.holder.group.len();
    Ok(Wait::new(weight).deadline(Some(until)).delay(fetch))
}

/// Authorizes the member and applies the request to its share session. Returns the member and the partitions to fetch from.
fn update_session(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    request: &ShareRequest<'_>,
) -> Result<(Arc<ShareMember>, FetchedPartitions), ErrorCode> {
    let group = request.group.filter(|group| !group.is_empty()).ok_or(ErrorCode::INVALID_REQUEST)?;
    request_cx.authorize(cx, AclOperation::Read, Resource::Group(group))?;
    let member = request.member.filter(|member| (1..=MEMBER_ID_BYTES_MAX).contains(&member.len()));
    let member = member.ok_or(ErrorCode::INVALID_REQUEST)?;

    let mut added = Vec::new();
    if request_cx.to.api == ApiKey::ShareFetch {
        added.extend(request.partitions.iter().map(|(partition, _)| *partition));
    }

    let session = SessionRequest {
        group,
        member,
        connection: request_cx.request.id.connection,
        principal: &request_cx.session().principal,
        epoch: request.epoch,
        added: &added,
        forgotten: &request.forgotten,
    };
    let sessions_max = cx.config.groups.share_sessions_max.div_ceil(cx.topology.shard_count as usize);
    let bytes_max = cx.memory_part(limits::SESSIONS_MEMORY_DIVISOR);
    let holder = services.share_sessions.update(&session, sessions_max, bytes_max)?;
    services.end_share_waits(cx);
    if request.budget.records <= 0 {
        return Ok((holder, FetchedPartitions::default()));
    }

    // A fetch that does not wait could miss a wake-up that is on its way, and none is sent for fewer than `min_bytes`.
    let skips_idle = request.max_wait_ms > 0 && request.budget.min_bytes <= 1;
    let metadata_offset = skips_idle.then_some(cx.metadata.image().offset().0);
    let fetched =
        services.share_sessions.begin_fetch(cx.now.monotonic, &holder, request_cx.request.id, metadata_offset);
    Ok((holder, fetched))
}

/// Collects the acknowledgements by partition. A partition may appear several times, and its first error prevails.
fn parse_acknowledgements(request: &ShareRequest<'_>) -> Acknowledgements {
    let mut acknowledged = Acknowledgements::new();
    let mut remaining = ACKNOWLEDGEMENTS_MAX;
    for (partition, batches) in &request.partitions {
        let slot = acknowledged.entry(*partition).or_insert(Ok(Vec::new()));
        if let Ok(all) = slot
            && let Err(error) = parse(*batches, request.is_renew, all, &mut remaining)
        {
            *slot = Err(error);
        }
    }
    acknowledged
}

/// Adds to the request metrics of a topic, if it exists.
fn count_request(services: &mut Services, cx: &Context<'_>, topic: TopicId, counts: &ShareRequestCounts) {
    if cx.metadata.image().topic_by_id(topic).is_some() {
        services.share_requests.add(counts);
        services.share_topics.entry(topic).or_default().add(counts);
    }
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

        // A batch has one type for all of its offsets, or one for each.
        let end = last_offset.checked_add(1).filter(|end| *end > first_offset).ok_or(INVALID)?;
        let count = end - first_offset;
        let step = if types.len() == 1 {
            count
        } else if types.len() as i64 == count {
            1
        } else {
            return Err(INVALID);
        };

        for code in types {
            let outcome = match code {
                GAP => AcknowledgeType::Gap,
                ACCEPT => AcknowledgeType::Accept,
                RELEASE => AcknowledgeType::Release,
                REJECT => AcknowledgeType::Reject,
                RENEW if may_renew => AcknowledgeType::Renew,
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

impl Entry {
    fn new(partition: TopicPartition) -> Self {
        Self {
            partition,
            is_listed: false,
            owner: None,
            has_acknowledgements: false,
            error: ErrorCode::NONE,
            acknowledge_error: ErrorCode::NONE,
            acquisition: Acquisition::default(),
            confirmation: ErrorCode::REQUEST_TIMED_OUT,
        }
    }

    /// Whether the partition is fetched and has no result yet. A second result could have lower offsets than the first.
    fn may_acquire(&self) -> bool {
        self.owner.is_some() && self.error.is_none() && self.acquisition.ranges.is_empty()
    }

    /// Removes the acquired records from the response and reports `error`.
    fn withhold_records(&mut self, error: ErrorCode) {
        self.acquisition = Acquisition::default();
        self.error = error;
    }

    /// Returns the partition's leader if the client asked the wrong broker (KIP-951).
    fn current_leader(&self, cx: &Context<'_>) -> LeaderIdAndEpoch {
        let has_moved = [self.error, self.acknowledge_error].contains(&ErrorCode::NOT_LEADER_OR_FOLLOWER);
        let (topic_id, index) = self.partition;
        let (leader_id, leader_epoch) = match cx.metadata.image().partition(topic_id, PartitionIndex(index)) {
            Some(assignment) if has_moved => leader_hint(assignment),
            _ => (-1, -1),
        };
        LeaderIdAndEpoch { leader_id, leader_epoch }
    }
}

impl DelayedShareFetch {
    /// Sends the acknowledgements of the entry `index` to the partition's owner, or records why that is impossible.
    fn acknowledge(
        &mut self,
        services: &mut Services,
        cx: &mut Context<'_>,
        index: usize,
        owner: Result<ShardId, ErrorCode>,
        acknowledgements: Result<Vec<Acknowledgement>, ErrorCode>,
    ) {
        let entry = &mut self.entries[index];
        entry.is_listed = true;
        if acknowledgements.as_ref().is_ok_and(Vec::is_empty) {
            return;
        }

        entry.has_acknowledgements = true;
        match (owner, acknowledgements) {
            (Err(error), _) | (_, Err(error)) => entry.acknowledge_error = error,
            (Ok(owner), Ok(acknowledgements)) => {
                let request = Request::Acknowledge(Arc::clone(&self.holder), index, entry.partition, acknowledgements);
                services.send_share_request(cx, owner, self.id, request);

                // The owner's confirmation replaces this error.
                entry.acknowledge_error = ErrorCode::REQUEST_TIMED_OUT;
                self.unconfirmed += 1;
            }
        }
    }

    /// Queues all fetched partitions for a visit.
    fn plan_visits(&mut self) {
        let order = (self.first..self.entries.len()).chain(0..self.first);
        self.unvisited = order.filter(|index| self.entries[*index].may_acquire()).collect();
    }

    /// Returns the next owner to visit, unless the budget is used up.
    fn next_owner(&self) -> Option<ShardId> {
        if self.budget.records <= 0 {
            return None;
        }
        self.entries[*self.unvisited.first()?].owner
    }

    fn is_acquiring(&self) -> bool {
        self.is_visiting || self.next_owner().is_some() || !self.is_due
    }

    /// Acquires from the unvisited partitions of `owner`.
    fn visit(&mut self, env: &mut Env<'_>, owner: ShardId) {
        let Some(active) = env.services.share_sessions.active_mut(&self.holder, self.id) else {
            // The session has ended or has a later fetch, so nothing would end the waits that a visit starts.
            self.unvisited.clear();
            self.is_due = true;
            return;
        };

        let visited = self.unvisited.extract_if(.., |index| self.entries[*index].owner == Some(owner));
        let partitions: Vec<_> = visited.map(|index| (index, self.entries[index].partition)).collect();

        // A visit ends the earlier waits.
        active.extend(partitions.iter().map(|(_, partition)| *partition));
        self.is_visiting = true;
        let request = Request::Acquire(Arc::clone(&self.holder), partitions, self.budget);
        env.services.send_share_request(&mut env.cx, owner, self.id, request);
    }

    /// Queues a visit to a partition that may have records now.
    fn handle_wake(&mut self, env: &mut Env<'_>, from: ShardId, partition: TopicPartition) {
        // A partition without an entry was idle, so it was authorized under the ACLs with which this request began.
        let index = self.entries.iter().position(|entry| entry.partition == partition).unwrap_or_else(|| {
            self.entries.push(Entry { owner: Some(from), ..Entry::new(partition) });
            self.entries.len() - 1
        });

        let entry = &self.entries[index];
        if self.is_due || !entry.may_acquire() || entry.owner != Some(from) {
            let request = Request::Decline(Arc::clone(&self.holder), partition);
            return env.services.send_share_request(&mut env.cx, from, self.id, request);
        }
        self.wakes.insert((from, partition));
        if !self.unvisited.contains(&index) {
            self.unvisited.push(index);
        }
    }

    /// Ends the long poll. Partitions that have less than `min_bytes` get a last visit.
    fn set_due(&mut self) {
        if core::mem::take(&mut self.budget.min_bytes) > 1 {
            self.plan_visits();
        }
        self.is_due = true;
    }

    /// Stops acquiring if the client has lost a permission. Records that it may no longer read are withheld, and become
    /// available again when their locks expire.
    fn enforce_revocations(&mut self, cx: &Context<'_>) {
        let Some((session, known_version)) = &self.reader else { return };
        if cx.authorizer.map(Authorizer::version) == Some(*known_version) {
            return;
        }

        let authorize = |resource| cx.authorize(session, ApiKey::ShareFetch, AclOperation::Read, resource);
        let is_fetching = self.entries.iter().any(|entry| entry.owner.is_some());
        let is_group_denied = is_fetching && authorize(Resource::Group(&self.holder.group)).is_err();
        for entry in self.entries.iter_mut().filter(|entry| entry.owner.is_some()) {
            let topic = cx.metadata.image().topic_by_id(entry.partition.0);
            let denial = topic.and_then(|topic| authorize(Resource::Topic(topic.name())).err());
            // A denial of the group is not a partition's error. The next request reports it.
            if is_group_denied || denial.is_some() {
                entry.withhold_records(denial.unwrap_or(entry.error));
                self.budget.records = 0;
                self.is_due = true;
            }
        }
    }

    /// Declines the unanswered wake-ups, and has the session decline further ones.
    fn stop_acquiring(&mut self, services: &mut Services, cx: &mut Context<'_>) {
        services.share_sessions.end_fetch(&self.holder, self.id);
        while let Some((owner, partition)) = self.wakes.pop_first() {
            services.send_share_request(cx, owner, self.id, Request::Decline(Arc::clone(&self.holder), partition));
        }
    }

    /// Counts the request's acknowledgements and failures once for each topic. The entries must be sorted.
    fn record_metrics(&self, services: &mut Services, cx: &Context<'_>) {
        for entries in self.entries.chunk_by(|a, b| a.partition.0 == b.partition.0) {
            let any = |is_counted: fn(&Entry) -> bool| u64::from(entries.iter().any(is_counted));
            let counts = ShareRequestCounts {
                fetches: 0,
                failed_fetches: any(|it| !it.error.is_none()),
                acknowledgements: any(|it| it.has_acknowledgements),
                failed_acknowledgements: any(|it| !it.acknowledge_error.is_none()),
            };
            count_request(services, cx, entries[0].partition.0, &counts);
        }
    }

    /// Applies an owner's response to the visit in flight. `budget` is what the owner has left of it.
    fn handle_acquired(
        &mut self,
        services: &mut Services,
        from: ShardId,
        results: Vec<(usize, Result<Acquisition, ErrorCode>)>,
        budget: Budget,
    ) {
        assert!(self.is_visiting, "a visit is in flight");
        self.is_visiting = false;

        // `min_bytes` applies only until the first records are acquired.
        let min_bytes = if budget.is_untouched { self.budget.min_bytes } else { 0 };
        self.budget = Budget { min_bytes, ..budget };

        let mut active = services.share_sessions.active_mut(&self.holder, self.id);
        for (index, result) in results {
            let partition = self.entries[index].partition;
            self.wakes.remove(&(from, partition));
            if result.as_ref().is_ok_and(|acquisition| acquisition.ranges.is_empty()) {
                if let Some(active) = &mut active {
                    active.remove(&partition);
                }
                continue;
            }

            self.is_due = true;
            match result {
                Ok(acquisition) => {
                    self.record_bytes += acquisition.records.iter().map(|slice| slice.len()).sum::<usize>();
                    self.unconfirmed += usize::from(acquisition.needs_confirmation);
                    self.entries[index].acquisition = acquisition;
                }
                Err(error) => self.entries[index].error = error,
            }
        }
        self.unvisited.retain(|index| self.entries[*index].may_acquire());
    }

    /// `leaders` is parallel to the entries.
    fn respond_to_acknowledge(
        &self,
        leaders: Vec<LeaderIdAndEpoch>,
        node_endpoints: Array<'_, NodeEndpoint<'_>>,
        acquisition_lock_timeout_ms: i32,
    ) -> HandlerResult {
        let entries = self.entries.iter().zip(leaders);
        let partitions: Vec<_> = entries
            .map(|(entry, current_leader)| ack_api::PartitionData {
                partition_index: entry.partition.1,
                error_code: entry.acknowledge_error,
                error_message: None,
                current_leader,
            })
            .collect();
        let ids = self.entries.iter().map(|entry| entry.partition.0);
        let topics =
            by_topic(ids, &partitions, |topic_id, partitions| ShareAcknowledgeTopicResponse { topic_id, partitions });
        self.to.respond(&ShareAcknowledgeResponse {
            acquisition_lock_timeout_ms,
            responses: (&topics).into(),
            node_endpoints,
            ..Default::default()
        })
    }
}

impl DelayedOperation for DelayedShareFetch {
    fn on_complete(mut self, services: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        self.stop_acquiring(services, cx);
        self.enforce_revocations(cx);
        for entry in &mut self.entries {
            if entry.acquisition.needs_confirmation && !entry.confirmation.is_none() {
                // Clients would treat a timeout as fatal.
                entry.withhold_records(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
        }

        self.entries.sort_unstable_by_key(|entry| entry.partition);
        self.record_metrics(services, cx);
        self.entries.retain(|it| it.is_listed || !it.error.is_none() || !it.acquisition.ranges.is_empty());
        let acquisition_lock_timeout_ms = share::lock_duration_ms(&cx.for_coordinator(), &self.holder.group);
        let leaders: Vec<_> = self.entries.iter().map(|entry| entry.current_leader(cx)).collect();
        let leader_ids = leaders.iter().map(|leader| leader.leader_id);
        let endpoints = LeaderEndpoints::of(leader_ids, &self.to, cx.metadata.image(), cx.config);
        let node_endpoints = endpoints.as_array();
        if self.to.api == ApiKey::ShareAcknowledge {
            return self.respond_to_acknowledge(leaders, node_endpoints, acquisition_lock_timeout_ms);
        }

        let ids = self.entries.iter().map(|entry| entry.partition.0);
        let entries = self.entries.iter().zip(leaders);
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
        self.stop_acquiring(env.services, &mut env.cx);
    }

    fn poll_read(&mut self, env: &mut Env<'_>, memory: ReadBudget) -> ReadStatus {
        self.enforce_revocations(&env.cx);
        if !self.is_visiting
            && let Some(owner) = self.next_owner()
        {
            match memory.grant(self.record_bytes > 0) {
                None if self.budget.is_untouched => return ReadStatus::NeedsMemory,
                // Respond with the records that are already locked.
                None => self.budget.records = 0,
                Some(bytes) => {
                    // As for a Fetch, `min_bytes` may take more than a fair part of the free memory.
                    let needed = (2 * self.budget.min_bytes as usize).min(memory.free_bytes());
                    self.budget.bytes = self.budget.bytes.min(bytes.max(needed));
                    self.visit(env, owner);
                }
            }
        }

        if self.is_acquiring() {
            return ReadStatus::Idle;
        }

        // Other requests must be woken in its place while it waits for confirmations.
        self.stop_acquiring(env.services, &mut env.cx);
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
    fn try_complete(&mut self, env: &mut Env<'_>, ShareReplied(from, reply): ShareReplied) -> Status {
        match reply {
            Reply::Acquired(results, budget) => self.handle_acquired(env.services, from, results, budget),
            Reply::Wake(_, partition) => self.handle_wake(env, from, partition),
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
    /// The first deadline ends the long poll. The second gives up on the owners that have not responded.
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
    /// Shutdown or a lack of memory: acquires nothing more.
    fn try_complete(&mut self, _: &mut Env<'_>, _: Interrupted) -> Status {
        self.unvisited.clear();
        self.is_due = true;
        Status::Poll(None)
    }
}
