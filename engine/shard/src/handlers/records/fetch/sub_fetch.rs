//! Scatter-gather for a Fetch that spans shards: the origin shard sends one sub-fetch to each owner.
//!
//! An owner waits until its partitions have enough data or the origin declares the fetch due, then reads and responds.
//! Meanwhile it reports its available bytes, which the origin sums to evaluate `min_bytes`.
//!
//! Invariants:
//! - A sub-fetch gets at most one response.
//! - Apart from its first batch, the merged response respects the client's `max_bytes`.
//! - No owner waits for read memory while the origin holds records. Those count against the origin's read memory, so two
//!   shards could otherwise wait for each other.

use alloc::vec::Vec;

use corelog_base::types::{RequestId, ShardId};
use corelog_partition::Fetched;
use corelog_wire::error_code::ErrorCode;
use smallvec::SmallVec;

use super::sub_request::SubFetch;
use super::{DelayedFetch, FetchStage, PartitionState};
use crate::context::Context;
use crate::fetch_session::{FetchContext, FetchPartitions};
use crate::handlers::delayed::{
    Expired, Gathered, OriginHasRecords, ReadBudget, RemoteBlocked, RemoteBytes, RemoteReading, Status, TryComplete,
};
use crate::handlers::messages::{ShardRequest, ShardResponse};
use crate::handlers::{Env, HandlerResult, SubResponse};

/// The origin's state for one sub-fetch.
#[derive(Debug)]
pub(super) struct OutboundSubFetch {
    shard: ShardId,
    stage: SubFetchStage,
    /// Available bytes last reported by the owner.
    available: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SubFetchStage {
    NotSent,
    /// The owner is in its long poll.
    Waiting,
    /// The owner was told to read and respond.
    Due,
    /// The owner is ready, but waits for read memory.
    Blocked,
    /// The owner is reading from disk, so the origin does not time it out.
    Reading,
    /// The owner has responded or timed out.
    Ended,
}

/// Unreported bytes of all owners together are at most `min_bytes` divided by this.
const UNREPORTED_DIVISOR: u64 = 8;

/// The owner's state for a sub-fetch.
#[derive(Debug)]
pub(super) struct InboundSubFetch {
    /// The index of each partition in the origin's fetch.
    entries: Vec<usize>,
    /// See [`SubFetch::report_from`].
    report_from: u64,
    report_step: u64,
    /// Available bytes last reported to the origin.
    reported: u64,
    /// Whether the origin has been told that this sub-fetch waits for read memory.
    has_reported_blocked: bool,
    origin_has_records: bool,
}

/// Starts a sub-fetch received from another shard.
pub(crate) fn start(cx: &Context<'_>, id: RequestId, fetch: SubFetch) -> HandlerResult {
    let (entries, partitions): (Vec<usize>, FetchPartitions) = fetch.partitions.into_iter().unzip();
    let pending = DelayedFetch {
        id,
        to: fetch.to,
        reader: None,
        context: FetchContext::Sessionless,
        state: SmallVec::with_capacity(partitions.len()),
        partitions,
        min_bytes: fetch.min_bytes,
        max_bytes: fetch.max_bytes,
        is_read_committed: fetch.is_read_committed,
        rack: fetch.rack,
        available: 0,
        stage: FetchStage::Waiting,
        outbound: Vec::new(),
        gathered_bytes: 0,
        inbound: Some(InboundSubFetch {
            entries,
            report_from: fetch.report_from,
            report_step: fetch.report_step,
            reported: 0,
            has_reported_blocked: false,
            origin_has_records: false,
        }),
    };
    pending.begin(cx, fetch.is_due, None)
}

impl DelayedFetch {
    /// Creates a sub-fetch for every other shard that owns a requested partition.
    pub(super) fn plan_subrequests(&mut self) {
        let mut shards: Vec<ShardId> = self.state.iter().filter_map(|state| state.remote_shard).collect();
        shards.sort_unstable();
        shards.dedup();
        let remote = |shard| OutboundSubFetch { shard, stage: SubFetchStage::NotSent, available: 0 };
        self.outbound = shards.into_iter().map(remote).collect();
    }

    /// Returns the bytes available on other shards.
    pub(super) fn available_remotely(&self) -> u64 {
        self.outbound.iter().map(|remote| remote.available).sum()
    }

    /// Divides a byte limit evenly among the participating shards.
    pub(super) fn per_shard_bytes(&self, bytes: usize) -> usize {
        let has_local = self.state.iter().any(|state| state.id.is_some());
        bytes / (self.outbound.len() + usize::from(has_local)).max(1)
    }

    /// Sends unsent sub-fetches, limited by [`Self::read_limit`], and notifies waiting owners if the fetch is due.
    pub(super) fn scatter(&mut self, env: &mut Env<'_>, bytes_max: usize, budget: ReadBudget) {
        if self.outbound.is_empty() {
            return;
        }

        let is_due = self.stage != FetchStage::Waiting;
        let max_bytes = self.read_limit(bytes_max, budget);

        // `min_bytes` can be reached only if at least one shard has its even share of it.
        let report_from = self.min_bytes.div_ceil(self.outbound.len() as u64 + 1);
        let report_step = (self.min_bytes / (UNREPORTED_DIVISOR * self.outbound.len().max(1) as u64)).max(1);

        for remote in &mut self.outbound {
            let request = match remote.stage {
                SubFetchStage::NotSent => {
                    let mut partitions = Vec::new();
                    for (entry, (requested, state)) in self.partitions.iter().zip(&self.state).enumerate() {
                        if state.remote_shard == Some(remote.shard) {
                            partitions.push((entry, requested.clone()));
                        }
                    }
                    let fetch = SubFetch {
                        to: self.to,
                        is_read_committed: self.is_read_committed,
                        rack: self.rack.clone(),
                        partitions,
                        is_due,
                        min_bytes: self.min_bytes,
                        report_from,
                        report_step,
                        max_bytes,
                    };
                    ShardRequest::Fetch(self.id, fetch)
                }
                SubFetchStage::Waiting if is_due => ShardRequest::FetchDue(self.id),
                SubFetchStage::Waiting
                | SubFetchStage::Due
                | SubFetchStage::Blocked
                | SubFetchStage::Reading
                | SubFetchStage::Ended => continue,
            };
            remote.stage = if is_due { SubFetchStage::Due } else { SubFetchStage::Waiting };
            env.send_request(remote.shard, request);
        }
    }

    /// Returns the shards with a sub-fetch in flight.
    pub(crate) fn pending_shards(&self) -> impl Iterator<Item = ShardId> {
        let is_awaited =
            |remote: &&OutboundSubFetch| !matches!(remote.stage, SubFetchStage::NotSent | SubFetchStage::Ended);
        self.outbound.iter().filter(is_awaited).map(|remote| remote.shard)
    }

    /// Returns the number of incomplete sub-fetches.
    pub(super) fn pending_sub_fetches(&self) -> usize {
        self.outbound.iter().filter(|remote| remote.stage != SubFetchStage::Ended).count()
    }

    /// Drops records beyond `max_bytes`. Each shard returns at least one batch, so the total can exceed the limit.
    pub(super) fn enforce_max_bytes(&mut self) {
        if self.outbound.is_empty() {
            return;
        }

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

    /// In a sub-fetch, reports the available bytes to the origin if they have grown enough.
    pub(super) fn report_available(&mut self, env: &mut Env<'_>) {
        let Some(inbound) = &mut self.inbound else { return };
        let step = if self.available >= inbound.report_from { 1 } else { inbound.report_step };
        if self.available >= inbound.reported + step {
            inbound.reported = self.available;
            env.send_response(self.id, ShardResponse::Available(self.available));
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
            remote.stage = SubFetchStage::Due;
            env.send_request(remote.shard, ShardRequest::FetchHasRecords(self.id));
        }
    }

    /// Builds the result of a sub-fetch.
    pub(super) fn sub_response(self, inbound: InboundSubFetch) -> HandlerResult {
        HandlerResult::SubResponse(SubResponse::Fetch(inbound.entries.into_iter().zip(self.state).collect()))
    }
}

impl TryComplete<RemoteReading> for DelayedFetch {
    fn try_complete(&mut self, _: &mut Env<'_>, RemoteReading(from): RemoteReading) -> Status {
        if let Some(remote) = self.outbound.iter_mut().find(|remote| remote.shard == from)
            && matches!(remote.stage, SubFetchStage::Waiting | SubFetchStage::Due | SubFetchStage::Blocked)
        {
            remote.stage = SubFetchStage::Reading;
        }
        Status::Pending
    }
}

impl TryComplete<RemoteBlocked> for DelayedFetch {
    fn try_complete(&mut self, env: &mut Env<'_>, RemoteBlocked(from): RemoteBlocked) -> Status {
        if let Some(remote) = self.outbound.iter_mut().find(|remote| remote.shard == from)
            && matches!(remote.stage, SubFetchStage::Waiting | SubFetchStage::Due)
        {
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

impl TryComplete<RemoteBytes> for DelayedFetch {
    fn try_complete(&mut self, _: &mut Env<'_>, RemoteBytes { from, bytes }: RemoteBytes) -> Status {
        if let Some(remote) = self.outbound.iter_mut().find(|remote| remote.shard == from) {
            self.available = self.available - remote.available + bytes;
            remote.available = bytes;
        }
        if self.available >= self.min_bytes { self.set_ready() } else { Status::Pending }
    }
}

impl TryComplete<Gathered<Self>> for DelayedFetch {
    fn try_complete(&mut self, env: &mut Env<'_>, Gathered(from, results): Gathered<Self>) -> Status {
        // A response that arrives after its sub-fetch timed out is dropped.
        if let Some(remote) = self.outbound.iter_mut().find(|remote| remote.shard == from)
            && remote.stage != SubFetchStage::Ended
        {
            remote.stage = SubFetchStage::Ended;
            for (entry, state) in results {
                self.gathered_bytes += state.records.memory();
                self.state[entry] = PartitionState { id: None, remote_shard: Some(from), ..state };
            }
            if let FetchStage::Reading { outstanding, .. } = &mut self.stage {
                *outstanding -= 1;
            }
        }

        self.release_blocked_owners(env);
        if self.has_read_all() { Status::Complete } else { self.set_ready() }
    }
}

impl TryComplete<Expired> for DelayedFetch {
    /// Ends the long poll or, while reading, fails the partitions of unresponsive shards with a retriable error.
    fn try_complete(&mut self, env: &mut Env<'_>, _: Expired) -> Status {
        let FetchStage::Reading { outstanding, .. } = &mut self.stage else { return self.set_ready() };
        let is_unresponsive =
            |remote: &&mut OutboundSubFetch| !matches!(remote.stage, SubFetchStage::Reading | SubFetchStage::Ended);
        for remote in self.outbound.iter_mut().filter(is_unresponsive) {
            env.send_request(remote.shard, ShardRequest::Cancel(self.id));
            remote.stage = SubFetchStage::Ended;
            *outstanding -= 1;
            for state in self.state.iter_mut().filter(|state| state.remote_shard == Some(remote.shard)) {
                state.fail(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
        }
        Status::complete_if(*outstanding == 0)
    }
}
