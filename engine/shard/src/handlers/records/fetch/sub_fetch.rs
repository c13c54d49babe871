//! Scatter-gather for a Fetch that spans shards.
//!
//! The origin sends a sub-fetch only for partitions that may have records, which it knows from its
//! [subscriptions](crate::fetch_watches). An owner never waits for records. It reads if the fetch is due or it has
//! `min_bytes` by itself, and otherwise returns the available bytes, which the origin sums.
//!
//! Invariants:
//! - A sub-fetch gets at most one response.
//! - Apart from its first batch, the merged response respects the client's `max_bytes`.
//! - No owner waits for read memory while the origin holds records. Those count against the origin's read memory, so two
//!   shards could otherwise wait for each other.

use alloc::boxed::Box;
use alloc::vec::Vec;

use corelog_base::limits;
use corelog_base::types::{RequestId, ShardId};
use corelog_partition::Fetched;
use corelog_wire::error_code::ErrorCode;
use smallvec::SmallVec;

use super::sub_request::SubFetch;
use super::{DelayedFetch, FetchStage, PartitionState};
use crate::context::Context;
use crate::fetch_session::{FetchContext, FetchPartitions};
use crate::fetch_watches::{PartitionKey, VisibleOffsets};
use crate::handlers::delayed::{
    Expired, Gathered, OriginHasRecords, RemoteBlocked, RemoteReading, Status, TryComplete, Wait,
};
use crate::handlers::messages::{ShardRequest, ShardResponse};
use crate::handlers::{Env, HandlerResult, Services, SubResponse};

/// The origin's state for a partition of another shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct Remote {
    pub(super) shard: ShardId,
    pub(super) key: PartitionKey,
    pub(super) stage: RemoteStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RemoteStage {
    /// The owner must be asked.
    Unknown,
    /// The partition is part of a sub-fetch in flight.
    Requested,
    /// The offsets and available bytes are known until the owner's next notification.
    Counted,
    /// The result is final.
    Read,
}

/// The origin's state for a sub-fetch in flight.
#[derive(Debug)]
pub(super) struct OutboundSubFetch {
    shard: ShardId,
    stage: SubFetchStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SubFetchStage {
    Sent,
    /// The owner waits for read memory.
    Blocked,
    /// The owner is reading from disk, so the origin does not time it out.
    Reading,
}

/// The owner's state for a sub-fetch.
#[derive(Debug)]
pub(super) struct InboundSubFetch {
    /// The index of each partition in the origin's fetch.
    entries: Vec<usize>,
    /// Whether the origin has been told that this sub-fetch waits for read memory.
    has_reported_blocked: bool,
    origin_has_records: bool,
}

/// An owner's result for one partition.
#[derive(Debug)]
pub(crate) struct SubFetched {
    /// The index in the origin's fetch.
    entry: usize,
    stage: RemoteStage,
    /// Set if the origin is now subscribed to the partition.
    subscribed: Option<PartitionKey>,
    state: PartitionState,
}

/// Starts a sub-fetch received from another shard.
pub(crate) fn start(services: &mut Services, cx: &Context<'_>, id: RequestId, request: SubFetch) -> HandlerResult {
    let (entries, partitions): (Vec<usize>, FetchPartitions) = request.partitions.into_iter().unzip();
    let mut fetch = DelayedFetch {
        id,
        to: request.to,
        reader: None,
        context: FetchContext::Sessionless,
        state: SmallVec::with_capacity(partitions.len()),
        partitions,
        min_bytes: request.min_bytes,
        max_bytes: request.max_bytes,
        is_read_committed: request.is_read_committed,
        rack: request.rack,
        available: 0,
        stage: FetchStage::Ready { is_fresh: true },
        metadata_offset: cx.metadata.image().offset().0,
        asks_owners: false,
        needs_scatter: false,
        outbound: Vec::new(),
        gathered_bytes: 0,
        inbound: Some(Box::new(InboundSubFetch { entries, has_reported_blocked: false, origin_has_records: false })),
    };
    fetch.resolve_new(services, cx);

    let is_due = request.is_due
        || fetch.available >= fetch.min_bytes
        || fetch.state.iter().any(PartitionState::is_failed_or_redirected);
    if !is_due {
        fetch.sub_response(services, cx, RemoteStage::Counted)
    } else if fetch.has_local_records() {
        Wait::new(0).delay(fetch)
    } else {
        fetch.sub_response(services, cx, RemoteStage::Read)
    }
}

impl PartitionState {
    #[inline]
    pub(super) fn remote_stage(&self) -> Option<RemoteStage> {
        self.remote.map(|remote| remote.stage)
    }

    /// Whether the result comes, or has come, from another shard, so that the origin must not resolve it again.
    #[inline]
    pub(super) fn is_left_to_owner(&self) -> bool {
        matches!(self.remote_stage(), Some(RemoteStage::Requested | RemoteStage::Read))
    }
}

impl DelayedFetch {
    fn has_local_records(&self) -> bool {
        let mut entries = self.partitions.iter().zip(&self.state);
        entries.any(|(requested, state)| state.id.is_some() && state.has_unread(requested, self.is_read_committed))
    }

    /// Divides the unused part of a byte limit evenly among the shards that may still return records.
    pub(super) fn per_shard_bytes(&self, bytes: usize) -> usize {
        let mut shards: SmallVec<ShardId, 32> = self.pending_shards().collect();
        for remote in self.state.iter().filter_map(|state| state.remote) {
            if remote.stage == RemoteStage::Unknown && !shards.contains(&remote.shard) {
                shards.push(remote.shard);
            }
        }
        bytes.saturating_sub(self.record_bytes()) / (shards.len() + usize::from(self.has_local_records())).max(1)
    }

    /// Asks the owners of the unknown partitions for up to `max_bytes` each. One that has a sub-fetch in flight is asked
    /// after its response.
    pub(super) fn scatter(&mut self, env: &mut Env<'_>, max_bytes: usize) {
        self.needs_scatter = false;
        let mut unknown = SmallVec::<(ShardId, usize), 8>::new();
        for (entry, state) in self.state.iter_mut().enumerate() {
            if let Some(remote) = &mut state.remote
                && remote.stage == RemoteStage::Unknown
                && self.outbound.iter().all(|sent| sent.shard != remote.shard)
            {
                remote.stage = RemoteStage::Requested;
                unknown.push((remote.shard, entry));
            }
        }

        unknown.sort_unstable();
        for entries in unknown.chunk_by(|a, b| a.0 == b.0) {
            let (shard, _) = entries[0];
            let request = SubFetch {
                to: self.to,
                is_read_committed: self.is_read_committed,
                rack: self.rack.clone(),
                partitions: entries.iter().map(|&(_, entry)| (entry, self.partitions[entry].clone())).collect(),
                is_due: self.stage != FetchStage::Waiting,
                min_bytes: self.min_bytes,
                max_bytes,
            };
            self.outbound.push(OutboundSubFetch { shard, stage: SubFetchStage::Sent });
            env.send_request(shard, ShardRequest::Fetch(self.id, request));
        }
    }

    /// Returns the shards with a sub-fetch in flight.
    pub(super) fn pending_shards(&self) -> impl Iterator<Item = ShardId> {
        self.outbound.iter().map(|remote| remote.shard)
    }

    /// Drops records beyond `max_bytes`. Each shard returns at least one batch, so the total can exceed the limit.
    pub(super) fn enforce_max_bytes(&mut self) {
        let mut remaining = self.max_bytes;
        let mut is_first = true;
        for state in &mut self.state {
            let bytes = state.records.len();
            if bytes == 0 {
                continue;
            }
            if bytes > remaining && !is_first {
                state.records = Fetched::empty();
                continue;
            }
            is_first = false;
            remaining = remaining.saturating_sub(bytes);
        }
    }

    /// Returns whether the client's request holds records that only its response releases.
    pub(super) fn holds_records(&self) -> bool {
        self.gathered_bytes > 0 || self.inbound.as_ref().is_some_and(|inbound| inbound.origin_has_records)
    }

    /// In a sub-fetch, tells the origin once that it waits for read memory.
    pub(super) fn report_blocked(&mut self, env: &mut Env<'_>) {
        if let Some(inbound) = &mut self.inbound
            && !inbound.has_reported_blocked
        {
            inbound.has_reported_blocked = true;
            env.send_response(self.id, ShardResponse::Blocked);
        }
    }

    /// Makes the owners that wait for read memory respond at once, if there are records for the client.
    ///
    /// Without any, an empty response would only make the client fetch again.
    pub(super) fn release_blocked_owners(&mut self, env: &mut Env<'_>) {
        let is_blocked = |remote: &OutboundSubFetch| remote.stage == SubFetchStage::Blocked;
        if !self.outbound.iter().any(is_blocked) || self.record_bytes() == 0 {
            return;
        }

        for remote in self.outbound.iter_mut().filter(|remote| is_blocked(remote)) {
            remote.stage = SubFetchStage::Sent;
            env.send_request(remote.shard, ShardRequest::FetchHasRecords(self.id));
        }
    }

    /// Builds the result of a sub-fetch, and subscribes the origin to the partitions that have not changed during it.
    pub(super) fn sub_response(self, services: &mut Services, cx: &Context<'_>, stage: RemoteStage) -> HandlerResult {
        let inbound = self.inbound.expect("only a sub-fetch has an origin");
        let mut results = Vec::with_capacity(self.state.len());
        for (entry, mut state) in inbound.entries.into_iter().zip(self.state) {
            let mut subscribed = None;
            if let Some(id) = state.id.take()
                && VisibleOffsets::of(&cx.partitions, id) == Some(state.offsets)
            {
                let replica = cx.partitions.replica(id);
                services.subscriptions.subscribe(self.id.connection.shard(), replica, state.offsets);
                subscribed = Some((replica.topic_id(), replica.index()));
            }
            results.push(SubFetched { entry, stage, subscribed, state });
        }
        HandlerResult::SubResponse(SubResponse::Fetch(results))
    }

    /// Stores an owner's result for a partition. Returns whether it ends the long poll.
    fn gather(&mut self, services: &mut Services, result: SubFetched) -> bool {
        let SubFetched { entry, mut stage, subscribed, state } = result;
        let remote = self.state[entry].remote.expect("a requested partition stays remote");
        if let Some(key) = subscribed {
            services.subscriptions.handle_subscribed(remote.shard, key, state.offsets);
        }

        // The fetch may have become due while the owner was only counting.
        if stage == RemoteStage::Counted
            && matches!(self.stage, FetchStage::Reading { .. })
            && state.has_unread(&self.partitions[entry], self.is_read_committed)
        {
            stage = RemoteStage::Unknown;
        }

        self.gathered_bytes += state.records.memory();
        self.available = self.available - self.state[entry].available_bytes + state.available_bytes;
        let watch = self.state[entry].watch.take();
        self.state[entry] = PartitionState { remote: Some(Remote { stage, ..remote }), watch, ..state };

        // If the name now belongs to another topic, no notification would match the watch.
        stage == RemoteStage::Read || subscribed != Some(remote.key) || self.available >= self.min_bytes
    }
}

impl TryComplete<RemoteReading> for DelayedFetch {
    fn try_complete(&mut self, _: &mut Env<'_>, RemoteReading(from): RemoteReading) -> Status {
        if let Some(remote) = self.outbound.iter_mut().find(|remote| remote.shard == from) {
            remote.stage = SubFetchStage::Reading;
        }
        Status::Pending
    }
}

impl TryComplete<RemoteBlocked> for DelayedFetch {
    fn try_complete(&mut self, env: &mut Env<'_>, RemoteBlocked(from): RemoteBlocked) -> Status {
        if let Some(remote) = self.outbound.iter_mut().find(|remote| remote.shard == from) {
            remote.stage = SubFetchStage::Blocked;
        }

        self.release_blocked_owners(env);
        Status::Pending
    }
}

impl TryComplete<OriginHasRecords> for DelayedFetch {
    fn try_complete(&mut self, _: &mut Env<'_>, _: OriginHasRecords) -> Status {
        self.inbound.as_mut().expect("only a sub-fetch has an origin").origin_has_records = true;
        self.set_ready()
    }
}

impl TryComplete<Gathered<Self>> for DelayedFetch {
    fn try_complete(&mut self, env: &mut Env<'_>, Gathered(from, results): Gathered<Self>) -> Status {
        // A response that arrives after its sub-fetch timed out is dropped.
        let Some(position) = self.pending_shards().position(|shard| shard == from) else { return Status::Pending };
        self.outbound.swap_remove(position);

        let mut is_due = false;
        for result in results {
            is_due |= self.gather(env.services, result);
        }
        self.needs_scatter = self.state.iter().any(|state| state.remote_stage() == Some(RemoteStage::Unknown));
        self.release_blocked_owners(env);

        match self.stage {
            FetchStage::Waiting if !is_due => Status::Poll(None),
            FetchStage::Waiting | FetchStage::Ready { .. } => self.set_ready(),
            FetchStage::Reading { shard_bytes, .. } => {
                if self.needs_scatter {
                    self.scatter(env, shard_bytes);
                }
                Status::complete_if(self.has_read_all())
            }
        }
    }
}

impl TryComplete<Expired> for DelayedFetch {
    /// Ends the long poll or, while reading, fails the partitions of unresponsive shards with a retriable error.
    fn try_complete(&mut self, env: &mut Env<'_>, _: Expired) -> Status {
        if !matches!(self.stage, FetchStage::Reading { .. }) {
            return self.set_ready();
        }

        for unresponsive in self.outbound.extract_if(.., |remote| remote.stage != SubFetchStage::Reading) {
            env.send_request(unresponsive.shard, ShardRequest::Cancel(self.id));
        }
        for state in &mut self.state {
            let Some(remote) = state.remote else { continue };
            let is_lost = matches!(remote.stage, RemoteStage::Unknown | RemoteStage::Requested)
                && self.outbound.iter().all(|sent| sent.shard != remote.shard);
            if is_lost {
                state.fail(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
        }

        // A shard that is reading may be asked again afterwards, which needs a timeout too.
        if self.outbound.is_empty() {
            Status::complete_if(self.has_read_all())
        } else {
            Status::Poll(Some(env.cx.now.monotonic.saturating_add(limits::SUBREQUEST_TIMEOUT)))
        }
    }
}
