//! The metadata quorum: a sans-I/O wrapper around the `raft` crate.
//!
//! Comparable to KRaft (KIP-595), with pre-vote (KIP-996), check-quorum, learners and membership changes (KIP-853).
//! A single node follows the same path: propose, persist, commit, apply.
//!
//! Invariants:
//! - An entry is returned as committed only once it is durable on this node and on a majority of voters.
//! - A message is released only after the state that it depends on is durable. A leader replicates entries while it
//!   writes them, but not before its term is durable.
//! - A restarted node never leads in its previous term.
//! - Without consent, nothing is accepted from a leader that is found to lack applied entries (`lineage.rs`).
//! - Membership changes one node at a time, and takes effect when its entry is applied.
//! - Every proposal is returned once, by [`Quorum::take_committed`] or [`Quorum::take_abandoned`].
//! - Protobuf never decodes stored or received bytes. Messages are validated, but peers are trusted to follow Raft.
//!
//! The crate's README lists the calls of an event loop iteration. Consecutive proposals are batched into one [`Ready`].

mod error;
mod log;
mod membership;
mod message;
mod outbox;
pub mod persisted;
mod timer;
mod transfer;
mod types;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;
use core::{fmt, mem};

use bytes::Bytes;
use raft::eraftpb::{self, Entry, EntryType, MessageType};
use raft::{Config, ProgressState, RawNode, SnapshotStatus, StateRole};

pub use self::error::{ProposeError, RecoverError};
use self::log::Log;
pub use self::membership::{Membership, MembershipChange, MembershipError, Role};
use self::message::{Body, Chunk, Message};
pub use self::message::{MessageError, Transmit, is_response};
use self::outbox::Outbox;
pub use self::persisted::{HardState, LogEntry, PersistedError};
use self::timer::{FIRST_RESPONSE_TICKS, HEARTBEAT_TICKS, Timer};
use self::transfer::{CHUNK_BYTES, Download, Upload};
pub use self::types::{Committed, ProposalId, QuorumConfig, Ready, ReadyNumber, Recovered, Snapshot, SnapshotMeta};
use crate::encoding::{self, DecodeError};
use crate::ids::{BrokerId, ClusterId, MetadataOffset};
use crate::record::MetadataRecord;
use crate::{MetadataImage, limits, snapshot};

/// Maximum unacknowledged append messages per peer.
const APPENDS_IN_FLIGHT_MAX: usize = 8;
/// Raft keeps a record of each step since the oldest incomplete write. At this many, messages are rejected.
const UNPERSISTED_STEPS_MAX: u64 = 1 << 15;
/// Election timeouts without progress after which a snapshot transfer is aborted.
const UPLOAD_ELECTION_TIMEOUTS: usize = 4;
/// Maximum committed bytes per Raft `Ready`.
const COMMITTED_BYTES_PER_STEP: u64 = 4 << 20;

/// A node of the metadata quorum.
pub struct Quorum {
    raft: RawNode<Log>,
    cluster_id: ClusterId,
    /// The membership at the applied offset.
    membership: Membership,
    timer: Timer,
    may_campaign: bool,
    /// Whether the snapshot of a forced quorum may replace entries that it lacks.
    accepts_loss: bool,
    /// The leader's request to take over, deferred until this node can campaign.
    timeout_now: Option<eraftpb::Message>,
    outbox: Outbox,
    uploads: BTreeMap<BrokerId, Upload>,
    /// The chunk size of new uploads.
    chunk_bytes: usize,
    download: Option<Download>,
    /// The last term in which a snapshot of the leader was compared with the applied entries.
    compared_term: u64,
    /// A received snapshot that is not yet applied.
    installing: Option<(Snapshot, MetadataImage)>,
    /// Proposals for [`Quorum::take_abandoned`].
    abandoned: Vec<ProposalId>,
    /// Uncommitted local proposals, in offset order.
    proposals: VecDeque<PendingProposal>,
    last_proposal: u64,
    /// Produced by Raft but not yet polled.
    readies: VecDeque<Ready>,
    /// Produced by Raft but not yet reported as persisted.
    unpersisted: VecDeque<ReadyNumber>,
    /// The last number that was polled.
    polled: ReadyNumber,
    /// The last number that Raft produced, with or without a write.
    produced: ReadyNumber,
    /// The last write that changed the term.
    term_write: ReadyNumber,
    /// The last write that replaced entries.
    truncating_write: ReadyNumber,
    /// Whether the next write must include the hard state.
    hard_state_changed: bool,
    /// Entries for [`Quorum::take_committed`].
    committed: VecDeque<Entry>,
}

struct PendingProposal {
    offset: u64,
    term: u64,
    id: ProposalId,
}

impl Quorum {
    /// Restores a quorum of one without a cluster id, for tests and fuzzing. See [`Quorum::open`].
    pub fn new(node_id: BrokerId, seed: u64, recovered: Recovered) -> Result<Self, RecoverError> {
        if let Some(HardState { vote, .. }) = recovered.hard_state
            && vote != 0
            && vote != raft_id(node_id)
        {
            return Err(RecoverError::ForeignVote(vote));
        }
        let membership = Membership::from_voters([node_id]);
        Self::open(
            QuorumConfig {
                cluster_id: ClusterId::ZERO,
                node_id,
                seed,
                election_timeout: Duration::ZERO,
                membership,
                may_campaign: true,
            },
            recovered,
        )
    }

    /// Restores a node. A sole voter elects itself without a timeout, but nothing commits until its term is persisted.
    ///
    /// # Errors
    /// If the recovered state is inconsistent. The broker must not start.
    ///
    /// # Panics
    /// If the node id is negative.
    pub fn open(config: QuorumConfig, recovered: Recovered) -> Result<Self, RecoverError> {
        let QuorumConfig { cluster_id, node_id, seed, election_timeout, membership, may_campaign } = config;
        let log = Log::recover(&membership, recovered)?;
        let timer = Timer::new(seed ^ (raft_id(node_id) << 32), election_timeout);
        let config = raft_config(raft_id(node_id), log.snapshot().offset.0, timer.base_ticks);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raft = RawNode::new(&config, log, &logger).expect("the configuration is valid and the log was checked");

        let mut quorum = Self {
            raft,
            cluster_id,
            membership,
            timer,
            may_campaign,
            accepts_loss: false,
            timeout_now: None,
            outbox: Outbox::default(),
            uploads: BTreeMap::new(),
            chunk_bytes: CHUNK_BYTES,
            download: None,
            compared_term: 0,
            installing: None,
            abandoned: Vec::new(),
            proposals: VecDeque::new(),
            last_proposal: 0,
            readies: VecDeque::new(),
            unpersisted: VecDeque::new(),
            polled: ReadyNumber(0),
            produced: ReadyNumber(0),
            term_write: ReadyNumber(0),
            truncating_write: ReadyNumber(0),
            hard_state_changed: false,
            committed: VecDeque::new(),
        };

        if may_campaign && quorum.is_sole_voter() {
            quorum.raft.campaign().expect("a follower can campaign");
        }
        Ok(quorum)
    }

    /// Returns whether this node is the leader. The image may be stale until [`Quorum::caught_up`].
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// Returns whether this node is the leader and [`Quorum::take_committed`] has returned all entries from earlier
    /// terms.
    #[must_use]
    pub fn caught_up(&self) -> bool {
        self.is_leader() && self.committed.is_empty() && self.raft.raft.apply_to_current_term()
    }

    /// The leader of the current term, if known.
    #[must_use]
    pub fn leader(&self) -> Option<BrokerId> {
        let leader = self.raft.raft.leader_id;
        if leader == raft::INVALID_ID { None } else { Some(node_id(leader)) }
    }

    /// The membership at [`Quorum::applied`]. Store it with each snapshot.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.raft.raft.term
    }

    /// The offset of the last entry returned as committed, or of the last snapshot loaded.
    #[must_use]
    pub fn applied(&self) -> MetadataOffset {
        MetadataOffset(self.raft.raft.raft_log.applied)
    }

    /// The last entry of the log, committed or not.
    #[must_use]
    pub fn last(&self) -> MetadataOffset {
        MetadataOffset(self.raft.raft.raft_log.last_index())
    }

    /// The term of the last entry.
    #[must_use]
    pub fn last_term(&self) -> u64 {
        self.raft.raft.raft_log.last_term()
    }

    /// The node that this one voted for in the current term.
    #[must_use]
    pub fn vote(&self) -> Option<BrokerId> {
        let vote = self.raft.raft.vote;
        if vote == raft::INVALID_ID { None } else { Some(node_id(vote)) }
    }

    /// Returns whether this node is asking for votes or pre-votes.
    #[must_use]
    pub fn is_campaigning(&self) -> bool {
        matches!(self.raft.raft.state, StateRole::Candidate | StateRole::PreCandidate)
    }

    /// Returns whether this leader has proposed a membership change that is not yet applied.
    #[must_use]
    pub fn is_changing_membership(&self) -> bool {
        self.caught_up() && self.raft.raft.has_pending_conf()
    }

    /// The last offset that `node` has acknowledged to this leader.
    #[must_use]
    pub fn replicated(&self, node: BrokerId) -> MetadataOffset {
        MetadataOffset(self.raft.raft.prs().get(raft_id(node)).map_or(0, |progress| progress.matched))
    }

    /// Returns whether this node is the leader, is not handing over, and has room in its log.
    #[must_use]
    pub fn is_accepting_proposals(&self) -> bool {
        self.check_can_propose().is_ok()
    }

    /// Allows or forbids starting elections. A node that reuses the id of a removed member must not campaign while it
    /// replays the memberships in which that member was a voter.
    pub fn set_may_campaign(&mut self, may_campaign: bool) {
        self.may_campaign = may_campaign;
    }

    /// Allows or forbids following a forced quorum that lacks entries which this node has applied.
    pub fn set_accepts_loss(&mut self, accepts_loss: bool) {
        self.accepts_loss = accepts_loss;
    }

    /// Makes a leader send heartbeats now. Every running member responds.
    pub fn ping(&mut self) {
        self.raft.ping();
    }

    /// Reports that the process of `node` is gone. If it was the leader, the election does not wait for the timeout.
    /// The voters campaign one after another in id order, to avoid a split vote.
    pub fn handle_node_down(&mut self, node: BrokerId) {
        if self.leader() != Some(node) || self.is_leader() {
            return;
        }

        let rank = self.membership.with_role(Role::Voter).filter(|id| *id != node && *id < self.node_id()).count();
        self.raft.raft.leader_id = raft::INVALID_ID;
        self.raft.raft.election_elapsed = self.timer.election_timeout().saturating_sub(2 + rank * HEARTBEAT_TICKS);
    }

    /// Proposes an atomic batch of records.
    ///
    /// A batch that conflicts with an earlier one still commits, but is rejected when applied. The proposer must report
    /// that error.
    ///
    /// # Panics
    /// If `records` is empty.
    pub fn propose(&mut self, records: &[MetadataRecord]) -> Result<ProposalId, ProposeError> {
        assert!(!records.is_empty(), "empty proposal");
        self.check_can_propose()?;
        let batch = encoding::encode(records).map_err(ProposeError::Unencodable)?;
        self.raft.propose(Vec::new(), batch).map_err(|_| ProposeError::Overloaded)?;
        Ok(self.track_proposal())
    }

    /// Proposes a membership change. It resolves like any other proposal.
    ///
    /// # Errors
    /// If the change is invalid or this node is not the leader. [`MembershipError::ChangeInProgress`] and
    /// [`MembershipError::Lagging`] are retriable.
    pub fn change_membership(&mut self, change: MembershipChange) -> Result<ProposalId, MembershipError> {
        self.check_can_change_membership()?;

        let next = self.membership.changed(change)?;
        if let MembershipChange::Promote(node) = change
            && self.replicated(node) < self.applied()
        {
            return Err(MembershipError::Lagging(node));
        }
        self.propose_membership(&next)
    }

    /// Proposes the current membership again. The initial one is in no entry, so a node that joins later learns it only this way.
    ///
    /// # Errors
    /// As for [`Quorum::change_membership`].
    pub fn repeat_membership(&mut self) -> Result<ProposalId, MembershipError> {
        self.check_can_change_membership()?;
        self.propose_membership(&self.membership.clone())
    }

    fn check_can_change_membership(&self) -> Result<(), MembershipError> {
        self.check_can_propose()?;
        if !self.raft.raft.apply_to_current_term() || self.raft.raft.has_pending_conf() {
            return Err(MembershipError::ChangeInProgress);
        }
        Ok(())
    }

    fn propose_membership(&mut self, next: &Membership) -> Result<ProposalId, MembershipError> {
        // `propose_conf_change` would require a protobuf payload.
        let offset = self.last().next().0;
        let raft = &mut self.raft.raft;
        if !raft.append_entry(&mut [raft_entry(offset, raft.term, next.to_bytes().into())]) {
            return Err(ProposeError::Overloaded.into());
        }
        raft.pending_conf_index = offset;
        raft.bcast_append();
        Ok(self.track_proposal())
    }

    /// Starts handing leadership to `node`. Proposals fail with [`ProposeError::NotLeader`] meanwhile. If `node` has
    /// not taken over after an election timeout, this node resumes.
    ///
    /// # Errors
    /// If this node is not the leader, or `node` is not a voter.
    pub fn transfer_leadership(&mut self, node: BrokerId) -> Result<(), MembershipError> {
        if !self.is_leader() {
            return Err(ProposeError::NotLeader.into());
        }
        if self.membership.role(node) != Some(Role::Voter) {
            return Err(MembershipError::NotVoter(node));
        }
        self.raft.transfer_leader(raft_id(node));
        Ok(())
    }

    /// Processes a [`Transmit`] from another node. `applied` is the caller's current image.
    ///
    /// # Errors
    /// If the message is foreign, malformed or cannot be accepted now. The Raft state is then unchanged.
    pub fn handle_message(&mut self, bytes: &[u8], applied: &MetadataImage) -> Result<(), MessageError> {
        let Message { from, term, body, .. } = Message::decode(bytes, self.cluster_id, self.node_id())?;
        self.step();
        if self.unpersisted.front().is_some_and(|oldest| self.produced.0 - oldest.0 >= UNPERSISTED_STEPS_MAX) {
            return Err(MessageError::Overloaded);
        }

        match body {
            Body::Raft(message) if self.is_diverged_append(&message, applied) => return Err(MessageError::Diverged),
            Body::Raft(message) => self.handle_raft(message)?,
            Body::SnapshotChunk(_) | Body::SnapshotAck { .. } if term != self.term() => {}
            Body::SnapshotChunk(chunk) => self.handle_chunk(from, chunk, applied)?,
            Body::SnapshotAck { offset, position } => self.handle_chunk_ack(from, offset, position),
        }
        self.step();
        Ok(())
    }

    /// Advances the timers to `now`, a monotonic time with any origin. Heartbeats are sent every 100 ms, and elections
    /// start after one to two election timeouts without a leader. A sole voter needs no time.
    pub fn handle_time(&mut self, now: Duration) {
        for _ in 0..self.timer.advance(now) {
            self.tick();
        }
    }

    /// The time at which [`Quorum::handle_time`] is next due.
    #[must_use]
    pub fn next_timeout(&self) -> Duration {
        self.timer.next_tick
    }

    /// Returns the next message that is safe to send. [`Quorum::persisted`] may release more.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.step();
        self.outbox.pop(self.unpersisted.front().copied())
    }

    /// Returns the next state to persist. Call until it returns `None`; several writes may be in flight.
    pub fn poll_ready(&mut self) -> Option<Ready> {
        if self.readies.is_empty() {
            self.step();
        }
        let ready = self.readies.pop_front()?;
        self.polled = ready.number;
        Some(ready)
    }

    /// Returns whether earlier calls left a [`Ready`] for [`Quorum::poll_ready`].
    #[must_use]
    pub fn has_ready(&self) -> bool {
        !self.readies.is_empty()
    }

    /// Reports that every [`Ready`] up to and including `number` is durable. This may commit entries.
    ///
    /// # Panics
    /// If `number` was not polled or was already reported.
    pub fn persisted(&mut self, number: ReadyNumber) {
        assert!(number <= self.polled, "Ready was not polled");
        assert!(self.unpersisted.contains(&number), "Ready was already reported");
        while self.unpersisted.front().is_some_and(|oldest| *oldest <= number) {
            self.unpersisted.pop_front();
        }
        // Entries do not count as durable while a write in flight may still replace them.
        if number >= self.truncating_write {
            self.raft.on_persist_ready(number.0);
        }
    }

    /// Returns the image of a snapshot from the leader once it is durable. The caller must replace its image with it;
    /// [`Quorum::take_committed`] returns nothing until then.
    pub fn take_image(&mut self) -> Option<MetadataImage> {
        let durable = self.raft.raft.raft_log.persisted;
        let (snapshot, image) = self.installing.take_if(|(snapshot, _)| snapshot.meta.offset.0 <= durable)?;
        self.raft.advance_apply_to(snapshot.meta.offset.0);
        self.membership = snapshot.membership;
        Some(image)
    }

    /// Returns the newly committed entries in order. The caller must apply all of them.
    pub fn take_committed(&mut self) -> Vec<Committed> {
        self.step();
        if self.installing.is_some() {
            return Vec::new();
        }
        let Some(last) = self.committed.back() else { return Vec::new() };

        self.raft.advance_apply_to(last.index);
        let entries = mem::take(&mut self.committed);
        entries.into_iter().map(|entry| self.apply(&entry)).collect()
    }

    /// Returns the proposals whose outcome is unknown because this node lost leadership. They may still commit, but
    /// without their id.
    pub fn take_abandoned(&mut self) -> Vec<ProposalId> {
        self.step();
        mem::take(&mut self.abandoned)
    }

    /// Returns whether a lagging node needs [`Quorum::provide_snapshot`].
    #[must_use]
    pub fn snapshot_requested(&self) -> bool {
        self.is_leader() && self.raft.store().snapshot_requested.get()
    }

    /// Sends a snapshot to the nodes that need one, and drops it after the transfers. It need not be durable. If it
    /// predates the log start or a receiver's membership, another one is requested.
    ///
    /// # Panics
    /// If the snapshot's last entry was not applied.
    pub fn provide_snapshot(&mut self, snapshot: Snapshot) {
        assert!(snapshot.meta.offset <= self.applied(), "snapshot is ahead of the applied offset");
        if self.raft.store().snapshot_requested.take() && self.is_leader() {
            self.raft.mut_store().provided = Some(snapshot);
            self.raft.raft.bcast_append();
            self.step();
            self.raft.mut_store().provided = None;
        }
    }

    /// Returns whether the log has reached a snapshot threshold. This applies to followers and learners too.
    #[must_use]
    pub fn snapshot_due(&self) -> bool {
        let log = self.raft.store();
        log.entry_count() >= limits::SNAPSHOT_AFTER_ENTRIES || log.byte_count() >= limits::SNAPSHOT_AFTER_BYTES
    }

    /// Discards the entries covered by a durable snapshot. The caller must retain the stored entries after it, and
    /// must not overwrite a newer [`Ready::snapshot`].
    ///
    /// # Panics
    /// If the snapshot's last entry was not applied or has a different term.
    pub fn compact(&mut self, snapshot: SnapshotMeta) {
        assert!(snapshot.offset <= self.applied(), "snapshot is ahead of the applied offset");
        self.raft.mut_store().compact(snapshot);
    }

    fn node_id(&self) -> BrokerId {
        node_id(self.raft.raft.id)
    }

    fn is_sole_voter(&self) -> bool {
        self.membership.with_role(Role::Voter).eq([self.node_id()])
    }

    fn check_can_propose(&self) -> Result<(), ProposeError> {
        if !self.is_leader() || self.raft.raft.lead_transferee.is_some() {
            return Err(ProposeError::NotLeader);
        }
        if self.raft.store().is_full() { Err(ProposeError::Overloaded) } else { Ok(()) }
    }

    /// Assigns an id to the entry just appended.
    fn track_proposal(&mut self) -> ProposalId {
        self.last_proposal += 1;
        let id = ProposalId(self.last_proposal);
        let offset = self.last().0;
        assert!(self.proposals.back().is_none_or(|last| last.offset < offset), "proposal offsets must increase");
        self.proposals.push_back(PendingProposal { offset, term: self.term(), id });
        id
    }

    fn tick(&mut self) {
        // Heartbeats are pipelined, so only a new leader waits a whole round trip for responses. If it resigned before
        // they arrive, a slow network would never have a leader.
        self.timer.leader_ticks = if self.is_leader() { self.timer.leader_ticks.saturating_add(1) } else { 0 };
        let raft = &mut self.raft.raft;
        let is_new_leader = (1..=FIRST_RESPONSE_TICKS).contains(&self.timer.leader_ticks);
        if is_new_leader && !raft.commit_to_current_term() && raft.lead_transferee.is_none() {
            raft.election_elapsed = 0;
        }

        self.raft.tick();
        if self.leader().is_some() {
            self.timer.leaderless_terms = 0;
        }

        self.step();
        self.tick_transfers();
    }

    /// Repeats unacknowledged snapshot chunks, and drops the transfers that have stalled or are no longer needed.
    fn tick_transfers(&mut self) {
        let mut uploads = mem::take(&mut self.uploads);
        uploads.retain(|&node, upload| {
            upload.idle_ticks += 1;
            if upload.idle_ticks >= UPLOAD_ELECTION_TIMEOUTS * self.timer.base_ticks {
                self.raft.report_snapshot(raft_id(node), SnapshotStatus::Failure);
            }
            let active =
                self.raft.raft.prs().get(raft_id(node)).is_some_and(|peer| peer.state == ProgressState::Snapshot);
            if active && upload.idle_ticks.is_multiple_of(HEARTBEAT_TICKS) {
                self.send(node, self.term(), upload.chunk());
            }
            active
        });
        self.uploads = uploads;

        if self.download.as_ref().is_some_and(|download| !self.needs_snapshot(download.meta)) {
            self.download = None;
        }
    }

    /// Returns whether to download a snapshot. One without new entries may still reveal that the leader has diverged.
    fn needs_snapshot(&self, meta: SnapshotMeta) -> bool {
        meta.offset.0 > self.raft.raft.raft_log.committed || self.compared_term < self.term()
    }

    /// Returns whether a current leader sends entries of another history than that of `applied`.
    fn is_diverged_append(&self, message: &eraftpb::Message, applied: &MetadataImage) -> bool {
        if message.msg_type != MessageType::MsgAppend || message.term < self.term() {
            return false;
        }
        // Raft rejects entries after a gap, and `applied` is obsolete once a snapshot has been accepted.
        if message.index > self.last().0 || self.installing.is_some() {
            return false;
        }

        let conflicts = |entry: &Entry| {
            let records = decode_payload(&entry.data).expect("decoding a message validates its entries");
            applied.conflicts_with_entry(MetadataOffset(entry.index), entry.term)
                || records.iter().any(|record| applied.conflicts_with_record(record))
        };
        applied.conflicts_with_entry(MetadataOffset(message.index), message.log_term)
            || message.entries.iter().any(conflicts)
    }

    /// Checks a message against the local state and passes it to Raft.
    fn handle_raft(&mut self, mut message: eraftpb::Message) -> Result<(), MessageError> {
        let term = self.term();
        let last = self.last();
        let log = self.raft.store();
        let within_log = |offset| {
            let expected = MetadataOffset(offset);
            if expected <= last { Ok(()) } else { Err(MessageError::LogTooShort { expected, last }) }
        };
        // A full log that cannot be compacted must still grow, or a new leader could never commit it.
        let needs_snapshot = log.is_full() && log.hard_state().commit > log.snapshot().offset.0;

        match message.msg_type {
            MessageType::MsgHeartbeat if message.term >= term => within_log(message.commit)?,
            MessageType::MsgAppendResponse if message.term == term && self.is_leader() => within_log(message.index)?,
            MessageType::MsgAppend if needs_snapshot && !message.entries.is_empty() => {
                return Err(MessageError::Overloaded);
            }
            // Vote requests are sent after all writes complete, so this is not a response to a current one.
            MessageType::MsgRequestVoteResponse if !self.unpersisted.is_empty() => return Ok(()),
            // Raft discards a rejection from an older term together with its commit offset. After a restart, that
            // may be the only way to learn that the sender was removed and that its vote is no longer needed.
            MessageType::MsgRequestPreVoteResponse if message.reject && message.commit > log.hard_state().commit => {
                message.term = message.term.max(term);
            }
            MessageType::MsgTimeoutNow => {
                if message.term == term && !self.is_leader() {
                    self.timeout_now = Some(message);
                }
                return Ok(());
            }
            _ => {}
        }
        // Fails only for a late response from a removed member.
        let _ = self.raft.step(message);
        Ok(())
    }

    /// Adds a chunk to the download, and acknowledges the position that the leader should send next.
    fn handle_chunk(&mut self, from: BrokerId, chunk: Chunk, applied: &MetadataImage) -> Result<(), MessageError> {
        let Chunk { meta, size, membership, .. } = chunk;

        // If the snapshot is not needed, acknowledging all of it ends the transfer.
        let mut position = size;
        if self.needs_snapshot(meta) {
            if self.leader() != Some(from) || self.installing.is_some() {
                return Ok(());
            }

            let mut data = match self.download.take() {
                Some(download) if download.meta == meta => download.data,
                _ => Vec::new(),
            };
            if chunk.position == data.len() as u64 {
                data.extend_from_slice(&chunk.data);
            }
            position = data.len() as u64;
            if position < size {
                self.download = Some(Download { meta, data });
            } else {
                self.install(from, Snapshot { meta, membership, data: data.into() }, applied)?;
            }
        }
        self.send(from, self.term(), Body::SnapshotAck { offset: meta.offset, position });
        Ok(())
    }

    fn install(&mut self, from: BrokerId, received: Snapshot, applied: &MetadataImage) -> Result<(), MessageError> {
        let image = snapshot::from_bytes(&received.data)?;
        let meta = SnapshotMeta { offset: image.offset(), term: image.term() };
        message::require(meta == received.meta, "the snapshot has a different offset or term")?;

        // Only a forced quorum has skipped the epochs that this node's records may have.
        let is_newer = meta.offset.0 > self.raft.raft.raft_log.committed;
        let is_loss_accepted = self.accepts_loss && is_newer && applied.is_superseded_by(&image);
        if applied.diverges_from(&image) && !is_loss_accepted {
            return Err(MessageError::Diverged);
        }
        self.compared_term = self.term();
        if !is_newer {
            return Ok(());
        }

        let mut message = eraftpb::Message {
            msg_type: MessageType::MsgSnapshot,
            from: raft_id(from),
            term: self.term(),
            ..Default::default()
        };
        message.set_snapshot(received.to_raft());
        self.raft.step(message).expect("a follower accepts snapshots");

        // Raft skips the snapshot if the log already contains its last entry.
        if self.raft.snap().is_some() {
            self.committed.clear();
            self.abandoned.extend(self.proposals.drain(..).map(|proposal| proposal.id));
            self.installing = Some((received, image));
        }
        Ok(())
    }

    fn handle_chunk_ack(&mut self, from: BrokerId, offset: MetadataOffset, position: u64) {
        let Some(upload) = self.uploads.get_mut(&from).filter(|upload| upload.snapshot.meta.offset == offset) else {
            return;
        };
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        if position >= upload.snapshot.data.len() {
            self.uploads.remove(&from);
            self.raft.report_snapshot(raft_id(from), SnapshotStatus::Finish);
            return;
        }

        // A repeated acknowledgement does not trigger another chunk. The next tick retransmits.
        let has_advanced = position > upload.position;
        upload.position = position;
        if has_advanced {
            upload.idle_ticks = 0;
            let chunk = upload.chunk();
            self.send(from, self.term(), chunk);
        }
    }

    fn send(&mut self, to: BrokerId, term: u64, body: Body) {
        // A heartbeat response promises nothing about the log. If it waited, a slow disk would depose the leader.
        let is_heartbeat = matches!(&body, Body::Raft(raft) if raft.msg_type == MessageType::MsgHeartbeatResponse);
        let transmit = Message { from: self.node_id(), to, term, body }.encode(self.cluster_id);
        if is_heartbeat && self.unpersisted.front().is_none_or(|oldest| *oldest > self.term_write) {
            self.outbox.push_front(transmit);
            return;
        }

        // A leader replicates entries while it writes them. Any other message may promise all that was produced.
        let required_write = if self.is_leader() { self.term_write } else { self.produced };
        self.outbox.push(required_write, transmit);
    }

    /// Drains Raft's pending output, and starts an election if one is due.
    fn step(&mut self) {
        while self.raft.has_ready() || (!self.is_leader() && self.campaign_if_due()) {
            self.process_ready();
        }
    }

    /// Starts an election if one is due and the log is durable and applied. Returns whether Raft has new output.
    fn campaign_if_due(&mut self) -> bool {
        if !self.may_campaign || !self.unpersisted.is_empty() || self.applied().0 < self.raft.raft.raft_log.committed {
            return false;
        }
        let due = self.raft.raft.election_elapsed >= self.timer.election_timeout() || self.is_sole_voter();
        if let Some(message) = self.timeout_now.take() {
            self.raft.step(message).expect("requests are accepted from any node");
        } else if due && self.raft.raft.promotable() {
            // `campaign` itself does not check that this node is a voter.
            self.raft.raft.election_elapsed = 0;
            self.timer.redraw();
            self.raft.campaign().expect("a voter can campaign");
        }
        self.raft.has_ready()
    }

    /// Takes one step of Raft's output: updates the in-memory log, and queues the write and the messages.
    fn process_ready(&mut self) {
        let mut ready = self.raft.ready();
        let number = ReadyNumber(ready.number());
        let must_persist = ready.must_sync();
        self.produced = number;
        self.committed.extend(ready.take_committed_entries());
        let messages = [ready.take_messages(), ready.take_persisted_messages()];

        let log = self.raft.mut_store();
        let snapshot = match &self.installing {
            Some((snapshot, _)) if !ready.snapshot().is_empty() => Some(snapshot.clone()),
            _ => None,
        };
        if let Some(snapshot) = &snapshot {
            log.reset(snapshot.meta);
        }

        let entries: Vec<_> = ready.entries().iter().map(to_log_entry).collect();
        if entries.first().is_some_and(|first| first.offset.0 <= log.last_offset()) {
            self.truncating_write = number;
        }
        log.append(ready.take_entries());

        if let Some(hard_state) = ready.hs() {
            if hard_state.term != log.hard_state().term {
                self.term_write = number;
                self.download = None;
                self.timer.leaderless_terms += 1;
                self.timer.redraw();
            }
            log.set_hard_state(hard_state.clone());
            self.hard_state_changed = true;
        }
        self.raft.advance_append_async(ready);

        if must_persist {
            // A change to only the commit offset is deferred to the next write. If it is lost, the same entries
            // commit again after restart.
            let mut hard_state = None;
            if mem::take(&mut self.hard_state_changed) {
                hard_state = Some(HardState::of(self.raft.store().hard_state(), self.raft.raft.raft_log.persisted));
            }
            self.unpersisted.push_back(number);
            self.readies.push_back(Ready { number, hard_state, snapshot, entries });
        } else if self.unpersisted.is_empty() {
            self.raft.on_persist_ready(number.0);
        }

        for message in messages.into_iter().flatten() {
            self.send_raft(message);
        }

        if !self.is_leader() {
            self.uploads.clear();
            self.abandon_uncommitted_proposals();
        }
    }

    /// Queues a message from Raft. A snapshot message starts a chunked transfer instead.
    fn send_raft(&mut self, message: eraftpb::Message) {
        let to = node_id(message.to);
        if message.msg_type == MessageType::MsgSnapshot {
            let snapshot = self.raft.store().provided.clone().expect("Raft sends only provided snapshots");
            let upload = Upload { snapshot, chunk_bytes: self.chunk_bytes, position: 0, idle_ticks: 0 };
            self.send(to, message.term, upload.chunk());
            self.uploads.insert(to, upload);
        } else {
            self.send(to, message.term, Body::Raft(message));
        }
    }

    /// Gives up on the proposals that the next leader may overwrite.
    fn abandon_uncommitted_proposals(&mut self) {
        let log = &self.raft.raft.raft_log;
        let committed = self
            .proposals
            .partition_point(|pending| pending.offset <= log.committed && log.match_term(pending.offset, pending.term));
        self.abandoned.extend(self.proposals.drain(committed..).map(|pending| pending.id));
    }

    fn apply_membership(&mut self, next: Membership) {
        if self.is_leader() && next.role(self.node_id()) != Some(Role::Voter) {
            // Raft does not make a removed leader step down.
            let successor = next.with_role(Role::Voter).max_by_key(|node| self.replicated(*node));
            self.raft.raft.send_timeout_now(raft_id(successor.expect("a membership entry has a voter")));
            self.raft.raft.become_follower(self.term(), raft::INVALID_ID);
        }
        for change in self.membership.steps_to(&next) {
            self.raft.apply_conf_change(&change).expect("each step changes one node and leaves a voter");
        }
        self.membership = next;
    }

    /// Decodes a committed entry, applies its membership change and matches it to its proposal.
    fn apply(&mut self, entry: &Entry) -> Committed {
        if entry.entry_type == EntryType::EntryConfChange {
            self.apply_membership(
                Membership::from_bytes(&entry.data).expect("entries are validated before they are appended"),
            );
        }

        let records = decode_payload(&entry.data).expect("entries are validated before they are appended");
        let proposal = self.proposals.pop_front_if(|oldest| oldest.offset == entry.index).map(|pending| {
            assert_eq!(pending.term, entry.term, "overwritten proposals are abandoned");
            pending.id
        });
        Committed { offset: MetadataOffset(entry.index), term: entry.term, records, proposal }
    }
}

impl fmt::Debug for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Quorum")
            .field("term", &self.term())
            .field("role", &self.raft.raft.state)
            .field("applied", &self.applied())
            .field("last", &self.raft.raft.raft_log.last_index())
            .field("membership", &self.membership)
            .field("unpersisted", &self.unpersisted)
            .finish_non_exhaustive()
    }
}

/// Raft's nodes are numbered from 1, Kafka's from 0.
fn raft_id(node_id: BrokerId) -> u64 {
    u64::try_from(node_id.0).expect("a node id is not negative") + 1
}

fn node_id(raft_id: u64) -> BrokerId {
    BrokerId(i32::try_from(raft_id - 1).expect("Raft ids derive from node ids"))
}

/// Leaves all priorities equal: a transfer to a voter of lower priority would fail.
fn raft_config(raft_id: u64, applied: u64, election_tick: usize) -> Config {
    Config {
        id: raft_id,
        applied,
        heartbeat_tick: HEARTBEAT_TICKS,
        election_tick,
        // Raft's own election timeout is not seeded, so `campaign_if_due` replaces it.
        min_election_tick: usize::MAX - 1,
        max_election_tick: usize::MAX,
        max_inflight_msgs: APPENDS_IN_FLIGHT_MAX,
        check_quorum: true,
        pre_vote: true,
        max_size_per_msg: limits::ENTRY_BYTES_MAX as u64,
        max_uncommitted_size: limits::UNCOMMITTED_BYTES_MAX as u64,
        max_committed_size_per_ready: COMMITTED_BYTES_PER_STEP,
        ..Config::default()
    }
}

fn raft_entry(index: u64, term: u64, data: Bytes) -> Entry {
    let is_membership = data.first() == Some(&membership::FORMAT);
    let entry_type = if is_membership { EntryType::EntryConfChange } else { EntryType::EntryNormal };
    Entry { entry_type, index, term, data, ..Entry::default() }
}

fn to_log_entry(entry: &Entry) -> LogEntry {
    LogEntry { offset: MetadataOffset(entry.index), term: entry.term, payload: entry.data.clone() }
}

fn decode_payload(payload: &Bytes) -> Result<Vec<MetadataRecord>, DecodeError> {
    match payload.first() {
        // Only a new leader's no-op entry has an empty payload.
        None => Ok(Vec::new()),
        Some(&membership::FORMAT) if Membership::from_bytes(payload)?.has_voter() => Ok(Vec::new()),
        Some(&membership::FORMAT) => Err(DecodeError::InvalidMembership),
        Some(_) => encoding::decode(payload),
    }
}

#[cfg(test)]
mod tests;
