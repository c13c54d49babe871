//! Incremental fetch sessions (KIP-227): a cache of each client's partitions, so that requests and responses carry only
//! changes.
//!
//! A partition is *idle* if the client has all its records and knows its offsets. The session watches such partitions, and
//! a fetch examines only the others, which are *active*.
//!
//! Invariants:
//! - An idle partition becomes active when it changes, when a request names it, and when the session's [`View`] changes.
//! - A request with an unexpected epoch is rejected without changing the session.
//! - A partition that returned records or an error moves to the end of the fetch order, so that none starves under a
//!   small `max_bytes`.
//! - A session belongs to the principal that created it. For any other, it does not exist.
//! - The number of sessions is bounded, and their memory has a [fair limit](corelog_base::fair_limit). Clients beyond the
//!   limits are served without a session.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::fair_limit::{Demand, Ledger};
use corelog_base::limits;
use corelog_base::types::{IdMap, LeaderEpoch, Offset, Principal, RequestId};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use smallvec::SmallVec;

use crate::fetch_watches::{VisibleOffsets, WATCH_BYTES, WatchId, Watched, Watcher, Watches};

/// The session id of a sessionless fetch.
pub(crate) const NO_SESSION: i32 = 0;
/// Requests a new session.
const INITIAL_EPOCH: i32 = 0;
/// Closes the session, if any, and fetches without one.
const FINAL_EPOCH: i32 = -1;
/// Estimated memory of a session without partitions, most of which is the first nodes of its trees.
const SESSION_BYTES: usize = 2_560;
/// Estimated memory of a cached partition, without its topic's name.
const PARTITION_BYTES: usize = 224 + WATCH_BYTES;

/// Identifies a topic: by id from Fetch v13, by name before.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TopicKey {
    Id(TopicId),
    Name(Arc<str>),
}

impl TopicKey {
    /// Returns the bytes that the key owns, assuming that its name is not shared.
    #[inline]
    pub(crate) fn memory(&self) -> usize {
        match self {
            Self::Id(_) => 0,
            Self::Name(name) => name.len(),
        }
    }
}

/// The partitions of a fetch. A single partition needs no allocation.
pub(crate) type FetchPartitions = SmallVec<FetchPartition, 1>;

/// The fetch parameters of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FetchPartition {
    pub(crate) topic: TopicKey,
    pub(crate) partition: i32,
    pub(crate) fetch_offset: Offset,
    pub(crate) max_bytes: i32,
    /// The leader epoch known to the client, or -1.
    pub(crate) current_leader_epoch: LeaderEpoch,
    /// The leader epoch of the client's last fetched record, or -1.
    pub(crate) last_fetched_epoch: LeaderEpoch,
}

/// The response fields that determine whether an incremental response includes a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartitionResponseState {
    pub(crate) error: ErrorCode,
    pub(crate) offsets: VisibleOffsets,
    pub(crate) has_records: bool,
    /// Whether the response has a diverging epoch or a preferred read replica.
    pub(crate) is_redirected: bool,
    /// Set if the partition is idle after this response.
    pub(crate) idle: Option<Watched>,
}

/// The session mode of one fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FetchContext {
    /// A full fetch that creates no session.
    Sessionless,
    /// A full fetch that creates a session if the cache has capacity.
    Full { uses_topic_ids: bool, owner: Principal },
    /// An incremental fetch, whose response contains only changed partitions.
    Incremental {
        id: i32,
        /// The session's epoch after this request. If it has advanced further, the request was superseded.
        epoch: i32,
        /// The number of partitions that the fetch leaves out.
        idle_count: usize,
    },
}

/// Everything besides a partition's log that determines whether it is idle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct View {
    /// Covers topics, leaders, owning shards and ACLs.
    pub(crate) metadata_offset: u64,
    pub(crate) is_read_committed: bool,
}

/// The session fields of a Fetch request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SessionRequest<'a> {
    /// The session id, or [`NO_SESSION`].
    pub(crate) id: i32,
    pub(crate) epoch: i32,
    pub(crate) uses_topic_ids: bool,
    pub(crate) principal: &'a Principal,
    pub(crate) fetch: RequestId,
    /// `None` if the fetch must examine every partition.
    pub(crate) view: Option<View>,
}

/// The fetch session cache of a shard.
#[derive(Debug)]
pub(crate) struct FetchSessions {
    slots_max: usize,
    bytes_max: usize,
    sessions: BTreeMap<i32, FetchSession>,
    /// Session ids ordered by time of last use.
    by_last_use: BTreeSet<(u64, i32)>,
    /// Ids of the sessions old enough to be evicted by a larger one, ordered by size.
    evictable: BTreeSet<(usize, i32)>,
    /// Estimated bytes of all sessions.
    memory: Ledger<Principal>,
    random: SplitMix64,
    /// The watches of the sessions and of all waiting fetches.
    pub(crate) watches: Watches,
    /// Fetches whose session was removed, or was continued by a later request.
    superseded: Vec<RequestId>,
}

#[derive(Debug)]
struct FetchSession {
    owner: Principal,
    uses_topic_ids: bool,
    created_ms: u64,
    last_used_ms: u64,
    /// The epoch expected in the next request.
    epoch: i32,
    /// The fetch in progress.
    fetch: Option<RequestId>,
    /// The view of the latest fetch.
    view: Option<View>,
    /// The partitions by their *entry*, which is the position at which they were added.
    partitions: IdMap<u64, Box<CachedPartition>>,
    entries: BTreeMap<(TopicKey, i32), u64>,
    /// The entries without a watch.
    active: Vec<u64>,
    next_position: u64,
    /// Estimated size in bytes.
    memory: usize,
    /// The partition count when it was last used.
    cached_size: usize,
    /// Whether it is listed in [`FetchSessions::evictable`].
    is_evictable: bool,
}

#[derive(Debug)]
struct CachedPartition {
    requested: FetchPartition,
    /// The values last sent; -1 initially and after an error.
    offsets: VisibleOffsets,
    /// Its place in the fetch order. It moves to the end by taking the session's `next_position`.
    position: u64,
    /// Set while it is idle.
    watch: Option<WatchId>,
}

impl FetchSessions {
    /// Creates a cache of at most `slots_max` sessions, with a limit of `bytes_max`. `seed` determines their ids.
    pub(crate) fn new(slots_max: usize, bytes_max: usize, seed: u64) -> Self {
        Self {
            slots_max,
            bytes_max,
            sessions: BTreeMap::new(),
            by_last_use: BTreeSet::new(),
            evictable: BTreeSet::new(),
            memory: Ledger::default(),
            random: SplitMix64::seed_from_u64(seed),
            watches: Watches::default(),
            superseded: Vec::new(),
        }
    }

    /// Applies a request to its session. `partitions` holds the request's partitions on entry, and the active ones,
    /// in fetch order, on return.
    pub(crate) fn begin(
        &mut self,
        now_ms: u64,
        request: SessionRequest<'_>,
        partitions: &mut FetchPartitions,
        forgotten: impl Iterator<Item = (TopicKey, i32)>,
    ) -> Result<FetchContext, ErrorCode> {
        let session = self.sessions.get_mut(&request.id).filter(|session| session.owner == *request.principal);

        // A full fetch closes the client's previous session.
        if request.epoch == INITIAL_EPOCH || request.epoch == FINAL_EPOCH {
            if session.is_some() {
                self.remove(request.id);
            }
            return Ok(match request.epoch {
                FINAL_EPOCH => FetchContext::Sessionless,
                _ => FetchContext::Full { uses_topic_ids: request.uses_topic_ids, owner: request.principal.clone() },
            });
        }

        let Some(session) = session else {
            return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        };
        if session.epoch != request.epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        if session.uses_topic_ids != request.uses_topic_ids {
            return Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR);
        }

        let before = session.memory;
        session.update(&mut self.watches, partitions, forgotten);
        let mut fits = true;
        if session.memory != before {
            fits = session.memory <= before + self.memory.room(self.bytes_max, &session.owner, before, Demand::Ongoing);
            self.memory.resize(&session.owner, before, session.memory);
        }

        let size = session.entries.len();
        if size > limits::FETCH_SESSION_PARTITIONS_MAX || !fits {
            // The client retries with a full fetch, which is served without a session.
            self.remove(request.id);
            return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        }
        if size == 0 {
            self.remove(request.id);
            return Ok(FetchContext::Sessionless);
        }

        if request.view.is_none() || request.view != session.view {
            let entries: Vec<u64> = session.entries.values().copied().collect();
            for entry in entries {
                session.activate(&mut self.watches, entry);
            }
        }
        session.view = request.view;
        session.epoch = next_epoch(session.epoch);
        self.superseded.extend(session.fetch.replace(request.fetch));

        session.active.sort_unstable_by_key(|entry| session.partitions[entry].position);
        partitions.clear();
        partitions.extend(session.active.iter().map(|entry| session.partitions[entry].requested.clone()));
        let idle_count = size - session.active.len();
        let context = FetchContext::Incremental { id: request.id, epoch: session.epoch, idle_count };
        self.touch(request.id, now_ms);
        Ok(context)
    }

    /// Activates the partition of a [`Watcher::Session`]. Returns it with the session's fetch, if one is in progress.
    pub(crate) fn handle_change(&mut self, id: i32, entry: u64) -> Option<(RequestId, FetchPartition)> {
        let session = self.sessions.get_mut(&id).expect("watches are removed with their session");
        let fetch = session.fetch;
        let cached = session.activate(&mut self.watches, entry);
        Some((fetch?, cached.requested.clone()))
    }

    /// Returns a fetch that must stop waiting, because its session no longer reports changes to it.
    #[inline]
    pub(crate) fn poll_superseded(&mut self) -> Option<RequestId> {
        self.superseded.pop()
    }

    /// Records a response, in which `state[i]` describes `partitions[i]`, and returns its session id. For an
    /// incremental fetch, clears `send[i]` if the partition is unchanged.
    pub(crate) fn finish(
        &mut self,
        now_ms: u64,
        context: &FetchContext,
        partitions: &[FetchPartition],
        state: &[PartitionResponseState],
        send: &mut [bool],
    ) -> Result<i32, ErrorCode> {
        assert!(partitions.len() == state.len() && state.len() == send.len(), "one entry per partition");
        match *context {
            FetchContext::Sessionless => Ok(NO_SESSION),
            FetchContext::Full { uses_topic_ids, ref owner } => {
                Ok(self.create(now_ms, owner, uses_topic_ids, partitions, state))
            }
            FetchContext::Incremental { id, epoch, .. } => {
                let session = self.sessions.get_mut(&id).filter(|session| session.epoch == epoch);
                let session = session.ok_or(ErrorCode::INVALID_FETCH_SESSION_EPOCH)?;
                session.fetch = None;
                for ((requested, state), send) in partitions.iter().zip(state).zip(send) {
                    let entry = session.entries[&key(requested)];
                    let cached = session.partitions.get_mut(&entry).expect("the entry exists");
                    assert!(cached.watch.is_none(), "a fetch has only active partitions");
                    *send = cached.must_respond(*state);

                    // An error has no offsets, so the first response after it includes the partition.
                    cached.offsets = state.offsets;
                    cached.watch = state.idle.map(|it| self.watches.insert(it, Watcher::Session { id, entry }));

                    // Failing partitions rotate too, or they would use up the byte limit of every fetch.
                    if state.has_records || !state.error.is_none() {
                        cached.position = session.next_position;
                        session.next_position += 1;
                    }
                }
                session.active.retain(|entry| session.partitions[entry].watch.is_none());
                Ok(id)
            }
        }
    }

    /// Returns the numbers of sessions and cached partitions.
    #[cfg(test)]
    fn size(&self) -> (usize, usize) {
        assert_eq!(self.memory.total(), self.sessions.values().map(|session| session.memory).sum::<usize>());
        (self.sessions.len(), self.sessions.values().map(|session| session.entries.len()).sum())
    }

    /// Caches the partitions of a full fetch. Returns the new session's id, or [`NO_SESSION`] if there is no room.
    fn create(
        &mut self,
        now_ms: u64,
        owner: &Principal,
        uses_topic_ids: bool,
        partitions: &[FetchPartition],
        state: &[PartitionResponseState],
    ) -> i32 {
        if partitions.is_empty() || partitions.len() > limits::FETCH_SESSION_PARTITIONS_MAX {
            return NO_SESSION;
        }
        if !self.make_room(now_ms, owner, partitions) {
            return NO_SESSION;
        }

        let mut session = FetchSession {
            owner: owner.clone(),
            uses_topic_ids,
            created_ms: now_ms,
            last_used_ms: now_ms,
            epoch: next_epoch(INITIAL_EPOCH),
            fetch: None,
            view: None,
            partitions: IdMap::default(),
            entries: BTreeMap::new(),
            active: Vec::new(),
            next_position: 0,
            memory: SESSION_BYTES,
            cached_size: 0,
            is_evictable: false,
        };
        for (requested, state) in partitions.iter().zip(state) {
            session.add(requested.clone(), state.offsets);
        }
        session.release_removed();

        let id = self.unused_id();
        self.memory.resize(owner, 0, session.memory);
        self.sessions.insert(id, session);
        self.by_last_use.insert((now_ms, id));
        self.touch(id, now_ms);
        id
    }

    /// Returns whether a new session fits, after evicting at most one other.
    fn make_room(&mut self, now_ms: u64, owner: &Principal, partitions: &[FetchPartition]) -> bool {
        let bytes = SESSION_BYTES + partitions.iter().map(|it| PARTITION_BYTES + it.topic.memory()).sum::<usize>();
        let fits = |cache: &Self| bytes <= cache.memory.room(cache.bytes_max, owner, 0, Demand::New);
        if !fits(self) {
            // Only a stale session gives up its memory. A smaller one would not free enough.
            self.evict_one(now_ms, 0);
        } else if self.sessions.len() >= self.slots_max {
            self.evict_one(now_ms, partitions.len());
        }
        fits(self) && (self.sessions.len() < self.slots_max || self.evict_from_largest(owner, bytes))
    }

    /// Evicts the least recently used session of the principal that holds the most, unless that would leave it with less
    /// than `owner` has with `bytes` more. Returns whether it did.
    fn evict_from_largest(&mut self, owner: &Principal, bytes: usize) -> bool {
        let Some((largest, held)) = self.memory.largest().filter(|(largest, _)| *largest != owner) else {
            return false;
        };
        let oldest = self.by_last_use.iter().find(|(_, id)| self.sessions[id].owner == *largest);
        let &(_, id) = oldest.expect("a principal is charged only for its sessions");
        if held - self.sessions[&id].memory < self.memory.held(owner) + bytes {
            return false;
        }
        self.remove(id);
        true
    }

    /// Evicts a stale session, or else an evictable one with fewer than `size` partitions, if there is one.
    fn evict_one(&mut self, now_ms: u64, size: usize) {
        let Some(&(last_used_ms, oldest)) = self.by_last_use.first() else { return };
        if now_ms.saturating_sub(last_used_ms) > limits::FETCH_SESSION_EVICTION_MS {
            self.remove(oldest);
        } else if let Some(&(smallest, id)) = self.evictable.first()
            && smallest < size
        {
            self.remove(id);
        }
    }

    /// Marks a session as used and updates the eviction indexes.
    fn touch(&mut self, id: i32, now_ms: u64) {
        let session = self.sessions.get_mut(&id).expect("the session exists");
        self.by_last_use.remove(&(session.last_used_ms, id));
        session.last_used_ms = now_ms;
        self.by_last_use.insert((now_ms, id));

        // The size is part of the key in `evictable`, so the entry is replaced.
        if session.is_evictable {
            self.evictable.remove(&(session.cached_size, id));
        }
        session.cached_size = session.entries.len();
        session.is_evictable = now_ms.saturating_sub(session.created_ms) > limits::FETCH_SESSION_EVICTION_MS;
        if session.is_evictable {
            self.evictable.insert((session.cached_size, id));
        }
    }

    fn remove(&mut self, id: i32) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.by_last_use.remove(&(session.last_used_ms, id));
        if session.is_evictable {
            self.evictable.remove(&(session.cached_size, id));
        }
        self.memory.resize(&session.owner, session.memory, 0);

        self.superseded.extend(session.fetch);
        for watch in session.partitions.into_values().filter_map(|cached| cached.watch) {
            self.watches.remove(watch);
        }
    }

    /// Draws a positive id that is not in use.
    fn unused_id(&mut self) -> i32 {
        loop {
            let id = (self.random.next_u64() & 0x7fff_ffff) as i32;
            if id != NO_SESSION && !self.sessions.contains_key(&id) {
                return id;
            }
        }
    }
}

impl FetchSession {
    /// Applies the changes of an incremental request. A new partition has no offsets yet, so the next response includes it.
    fn update(
        &mut self,
        watches: &mut Watches,
        updates: &[FetchPartition],
        forgotten: impl Iterator<Item = (TopicKey, i32)>,
    ) {
        for requested in updates {
            match self.entries.get(&key(requested)).copied() {
                Some(entry) => self.activate(watches, entry).requested = requested.clone(),
                None => self.add(requested.clone(), VisibleOffsets::NONE),
            }
        }

        let size = self.entries.len();
        for key in forgotten {
            if let Some(entry) = self.entries.remove(&key) {
                self.memory -= PARTITION_BYTES + key.0.memory();
                self.activate(watches, entry);
                self.partitions.remove(&entry);
            }
        }
        if self.entries.len() < size {
            self.release_removed();
        }
    }

    /// Takes removed partitions off the active list, and frees the capacity that the session is no longer charged for.
    fn release_removed(&mut self) {
        self.active.retain(|entry| self.partitions.contains_key(entry));
        self.active.shrink_to(2 * self.entries.len());
        self.partitions.shrink_to(2 * self.entries.len());
    }

    /// Returns a partition, after making it active if it was idle. It keeps its place in the fetch order.
    fn activate(&mut self, watches: &mut Watches, entry: u64) -> &mut CachedPartition {
        let cached = self.partitions.get_mut(&entry).expect("the entry exists");
        if let Some(watch) = cached.watch.take() {
            watches.remove(watch);
            self.active.push(entry);
        }
        cached
    }

    /// Appends a partition with the offsets last sent for it, and removes any earlier entry.
    fn add(&mut self, requested: FetchPartition, offsets: VisibleOffsets) {
        let position = self.next_position;
        self.next_position += 1;

        if let Some(earlier) = self.entries.insert(key(&requested), position) {
            self.partitions.remove(&earlier);
        } else {
            self.memory += PARTITION_BYTES + requested.topic.memory();
        }
        self.partitions.insert(position, Box::new(CachedPartition { requested, offsets, position, watch: None }));
        self.active.push(position);
    }
}

impl CachedPartition {
    /// Returns whether an incremental response must include the partition.
    fn must_respond(&self, state: PartitionResponseState) -> bool {
        state.has_records || state.is_redirected || !state.error.is_none() || self.offsets != state.offsets
    }
}

fn key(requested: &FetchPartition) -> (TopicKey, i32) {
    (requested.topic.clone(), requested.partition)
}

/// Increments an epoch, wrapping to 1 because 0 requests a new session.
fn next_epoch(epoch: i32) -> i32 {
    if epoch == i32::MAX { 1 } else { epoch + 1 }
}

#[cfg(test)]
mod tests;
