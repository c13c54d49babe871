//! The node's metadata log: persists the Raft quorum in its own journal and maintains the metadata image.
//!
//! Invariants:
//! - Entries are written with `fsync` durability, and are committed and applied only once durable.
//! - An entry is passed on to the shards only after a commit offset that covers it is durable. Recovery
//!   therefore restores an image that has no uncommitted entries and is at least as new as any shard's state.
//!   A [sole member](MetadataLog::is_sole_member) stores no commit offsets, because recovery commits its whole log.
//! - A snapshot is taken only while no journal write is in flight, and replaces all earlier writes.
//! - No quorum can replace the log of a sole voter. So a snapshot, which has parity, soon becomes a second copy of its entries.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{Action, FileId, IoError, LogLevel, OpId, OpOwner, Step, is_transient};
use corelog_base::types::{Instant, LeaderEpoch, Micros, Now, Offset, ShardId};
use corelog_metadata::encoding::{self, EncodeError};
use corelog_metadata::ids::{ClusterId, MetadataOffset};
use corelog_metadata::quorum::{
    Committed, HardState, LogEntry, Membership, MembershipChange, MembershipError, MessageError, ProposalId,
    ProposeError, Quorum, QuorumConfig, ReadyNumber, Recovered, Role, Snapshot, SnapshotMeta,
};
use corelog_metadata::{
    ApplyError, Feature, MetadataChange, MetadataDelta, MetadataImage, MetadataRecord, snapshot, v0_4,
};
use corelog_storage::ab_file::Slot;
use corelog_storage::journal::{Durability, EntryKind, Journal, NewEntry};

use super::partition_changes::PartitionChanges;
use super::stored::{RecoveredLog, encode_snapshot};
use super::{DIR, LocalNode, MetadataError, SNAPSHOT};

/// Delay before retrying a failed snapshot.
const SNAPSHOT_RETRY: Micros = Micros::from_secs(1);

/// The least time from a sole voter's write to its snapshot, and the rate in bytes per second that such snapshots may take.
const BACKUP_DELAY_MIN: Micros = Micros::from_secs(1);
const BACKUP_RATE: u64 = 64 << 10;

/// Upper bound on an entry's framing, in bytes.
const ENTRY_OVERHEAD: usize = 64;

/// An entry of the metadata log that was applied to the image.
#[derive(Debug)]
pub(crate) struct Applied {
    /// The resulting changes. A rejected entry changes nothing.
    pub(crate) delta: Result<MetadataDelta, ApplyError>,
    /// The entry, as it is sent to the shards.
    pub(crate) entry: Committed,
    /// This replaces the partition changes of `delta`.
    pub(crate) partitions: PartitionChanges,
}

/// A change of the image.
#[derive(Debug)]
pub(crate) enum Update {
    /// An entry was applied.
    Entry(Applied),
    /// A snapshot from the leader replaced the image.
    Image(Arc<MetadataImage>),
}

impl Update {
    pub(crate) fn offset(&self) -> MetadataOffset {
        match self {
            Self::Entry(applied) => applied.entry.offset,
            Self::Image(image) => image.offset(),
        }
    }
}

/// The identity and environment of a [`MetadataLog`].
#[derive(Clone, Copy, Debug)]
pub struct LogOptions {
    /// This process.
    pub local: LocalNode,
    /// The id that Raft messages must carry.
    pub cluster_id: ClusterId,
    /// The mesh endpoint that performs the I/O.
    pub owner: ShardId,
    /// Seeds the randomized election timeouts.
    pub seed: u64,
    /// The base of the randomized time without a leader after which a voter campaigns.
    pub election_timeout: Micros,
}

/// State that waits for room in the journal, in the order in which it must become durable.
#[derive(Debug)]
enum Write {
    HardState(HardState),
    /// Raises the stored commit offset.
    Commit(MetadataOffset),
    Snapshot(Snapshot),
    Entry(LogEntry),
    /// The end of a `Ready`.
    End(ReadyNumber),
}

/// The consequence of a journal commit becoming durable.
#[derive(Clone, Copy, Debug)]
enum Durable {
    Ready(ReadyNumber),
    Commit(MetadataOffset),
}

/// A snapshot being written.
#[derive(Debug)]
struct SnapshotInFlight {
    stage: SnapshotStage,
    slot: Slot,
    meta: SnapshotMeta,
    /// It came from the leader. Later writes depend on it, so they wait.
    is_install: bool,
    /// The quorum drops the entries that it covers, so that a lagging member needs a snapshot too.
    compacts: bool,
}

#[derive(Debug)]
enum SnapshotStage {
    Writing {
        op: OpId,
        file: Option<FileId>,
    },
    /// Waiting to write. A retry uses the same slot, since the other holds the only valid snapshot. If there is no
    /// deadline, the next poll sets it.
    Waiting {
        until: Option<Instant>,
    },
}

/// Size of the proposals not yet appended to the journal.
#[derive(Clone, Copy, Debug, Default)]
struct Proposed {
    count: usize,
    bytes: usize,
    largest: usize,
}

/// The quorum with its journal and image.
pub struct MetadataLog {
    options: LogOptions,
    /// Persistence and applying entries are this type's responsibility; messages and time are the caller's.
    pub quorum: Quorum,
    image: MetadataImage,
    journal: Journal,
    ids: Ids,
    unwritten: VecDeque<Write>,
    proposed: Proposed,
    /// The last hard state in the journal.
    hard_state: Option<HardState>,
    /// The entries in the journal that follow the image.
    unapplied: VecDeque<LogEntry>,
    /// The journal sequence of the last write.
    sequence: u64,
    /// The writes in flight, each with the journal sequence that makes it durable.
    persisting: VecDeque<(Durable, u64)>,
    /// The highest commit offset that is queued or stored.
    queued_commit: MetadataOffset,
    /// The highest commit offset that is durable. Later updates are held back.
    durable_commit: MetadataOffset,
    /// Generation and offset of the newest snapshot, which may be in flight.
    generation: u64,
    snapshot_offset: MetadataOffset,
    /// The first journal file that the newest snapshot needs. Initially the last file of the previous incarnation.
    first_ordinal: u64,
    is_snapshot_requested: bool,
    /// Whether the journal has writes of this process that no snapshot covers.
    has_uncovered_writes: bool,
    /// The time at which a sole voter takes a snapshot of them, and its delay.
    backup_at: Option<Instant>,
    backup_delay: Micros,
    is_backup_due: bool,
    /// Whether the stored log may be in the formats of [`v0_4`]. A snapshot replaces it once all nodes are upgraded.
    has_old_formats: bool,
    snapshot: Option<SnapshotInFlight>,
    /// Closes the file of a snapshot that failed.
    closing: Option<OpId>,
    updates: VecDeque<Update>,
    /// The offset of this leader's last proposal that changes a node.
    node_change_offset: MetadataOffset,
    /// The term of that proposal. In a later term, it may have been overwritten.
    node_change_term: u64,
    is_sole_member: bool,
    is_retiring: bool,
    /// The image that the snapshot of a forced quorum has replaced, although it had later entries.
    abandoned_image: Option<Box<MetadataImage>>,
}

impl MetadataLog {
    /// Restores the log and applies the entries that are known to be committed. Writes nothing until [`Self::poll`].
    ///
    /// # Errors
    /// [`MetadataError::Inconsistent`] if no crash can have left the log in this state.
    pub fn recover(options: LogOptions, log: RecoveredLog, mut journal: Journal) -> Result<Self, MetadataError> {
        let snapshot = log.snapshot_meta();
        let RecoveredLog { image, membership, hard_state, entries, generation, .. } = log;
        journal.set_checkpoint_generation(generation);

        let config = QuorumConfig {
            cluster_id: options.cluster_id,
            node_id: options.local.id,
            seed: options.seed,
            election_timeout: core::time::Duration::from_micros(options.election_timeout.0),
            membership,
            // Decided once the committed entries are applied.
            may_campaign: false,
        };
        let quorum = Quorum::open(config, Recovered { hard_state, entries: entries.clone(), snapshot })?;

        let mut log = Self {
            options,
            quorum,
            ids: Ids::owned_by(options.owner, OpOwner::Metadata),
            unwritten: VecDeque::new(),
            proposed: Proposed::default(),
            hard_state,
            unapplied: entries.into_iter().filter(|entry| entry.offset > image.offset()).collect(),
            sequence: journal.durable_sequence(),
            persisting: VecDeque::new(),
            queued_commit: MetadataOffset(0),
            durable_commit: MetadataOffset(0),
            generation,
            snapshot_offset: image.offset(),
            first_ordinal: journal.next_ordinal().saturating_sub(1),
            is_snapshot_requested: false,
            has_uncovered_writes: false,
            backup_at: None,
            backup_delay: BACKUP_DELAY_MIN,
            is_backup_due: false,
            has_old_formats: false,
            snapshot: None,
            closing: None,
            updates: VecDeque::new(),
            node_change_offset: MetadataOffset(0),
            node_change_term: 0,
            is_sole_member: false,
            is_retiring: false,
            abandoned_image: None,
            image,
            journal,
        };

        while log.apply_committed() {
            log.discard_updates();
        }
        log.update_candidacy();

        // An entry that is not known to be committed may add a member.
        log.is_sole_member = *log.quorum.membership() == Membership::from_voters([options.local.id])
            && log.unapplied.is_empty()
            && !options.local.is_foreign_id(&log.image);
        Ok(log)
    }

    /// Makes this node the only voter of a new quorum that starts from the image. The other members become learners.
    /// The change is durable once the log has been polled until it is idle.
    pub fn force_new_quorum(self, wall_ms: i64) -> Result<Self, MetadataError> {
        let Self { options, quorum, mut image, journal, generation, .. } = self;
        image.skip_lost_history(quorum.term(), wall_ms);
        let meta = SnapshotMeta { offset: image.offset(), term: image.term() };
        let membership = quorum.membership().with_sole_voter(options.local.id);
        let snapshot = Snapshot { meta, membership: membership.clone(), data: snapshot::to_bytes(&image).into() };

        let hard_state = Some(HardState { term: meta.term, vote: 0, committed: meta.offset });
        let log = RecoveredLog { image, membership, hard_state, generation, ..RecoveredLog::default() };
        let mut log = Self::recover(options, log, journal)?;
        log.unwritten.push_back(Write::Snapshot(snapshot));
        Ok(log)
    }

    /// Returns the image of all applied entries. It may be ahead of the shards.
    #[inline]
    pub fn image(&self) -> &MetadataImage {
        &self.image
    }

    /// Returns the image and the membership as they will be if this node's whole log is committed.
    pub fn image_at_log_end(&self) -> (MetadataImage, Membership) {
        let mut image = self.image.clone();
        let mut membership = self.quorum.membership().clone();
        for entry in &self.unapplied {
            membership = entry.membership().unwrap_or(membership);

            // As in replay, an entry without records or with rejected ones only advances the offset.
            let _ = image.apply(entry.offset, entry.term, &encoding::decode(&entry.payload).unwrap_or_default());
        }
        (image, membership)
    }

    /// Returns the identity of this process.
    #[inline]
    pub fn local(&self) -> LocalNode {
        self.options.local
    }

    /// Returns whether this node has been the only member of the quorum since it started. Its entries are then committed
    /// as soon as they are durable, and no other node can take over its partitions.
    #[inline]
    pub fn is_sole_member(&self) -> bool {
        self.is_sole_member
    }

    /// Returns the journal that stores the log.
    #[inline]
    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Requests a snapshot that releases the journal files of earlier incarnations.
    pub fn request_snapshot(&mut self) {
        self.is_snapshot_requested = true;
    }

    /// Stops this node from starting elections, before it shuts down.
    pub(crate) fn retire(&mut self) {
        self.is_retiring = true;
        self.update_candidacy();
    }

    /// A node does not campaign while it shuts down, or while its id belongs to another data directory.
    fn update_candidacy(&mut self) {
        self.quorum.set_may_campaign(!self.is_retiring && !self.options.local.is_foreign_id(&self.image));
    }

    /// Passes a message from another node to the quorum.
    pub(crate) fn handle_message(&mut self, bytes: &[u8]) -> Result<(), MessageError> {
        self.end_sole_membership();
        self.quorum.handle_message(bytes, &self.image)
    }

    /// Proposes a change of the quorum's membership.
    pub(crate) fn change_membership(&mut self, change: MembershipChange) -> Result<ProposalId, MembershipError> {
        let id = self.quorum.change_membership(change)?;
        self.end_sole_membership();
        Ok(id)
    }

    /// Stores the commit offset ahead of any entry that keeps recovery from committing the whole log.
    fn end_sole_membership(&mut self) {
        if core::mem::take(&mut self.is_sole_member) {
            self.queue_commit();
        }
    }

    /// Returns the previous image once, after the loss of its last entries was accepted.
    pub(crate) fn take_abandoned_image(&mut self) -> Option<Box<MetadataImage>> {
        self.abandoned_image.take()
    }

    /// Proposes records if this node is the leader and the journal has room.
    pub fn propose(&mut self, records: &[MetadataRecord]) -> Result<ProposalId, ProposeError> {
        let records = if self.image.supports(Feature::TypedMetadata) { records } else { &v0_4::downgrade(records) };
        let len = encoding::encode(records).map_err(ProposeError::Unencodable)?.len() + ENTRY_OVERHEAD;
        if len > self.journal.geometry().payload_max() {
            return Err(ProposeError::Unencodable(EncodeError::TooLarge));
        }

        let Proposed { count, bytes, largest } = self.proposed;
        let proposed = Proposed { count: count + 1, bytes: bytes + len, largest: largest.max(len) };
        if !self.journal.has_capacity_for(proposed.count, proposed.bytes, proposed.largest) {
            return Err(ProposeError::Overloaded);
        }

        let id = self.quorum.propose(records)?;
        self.proposed = proposed;

        let changes_node =
            |it: &MetadataRecord| matches!(it, MetadataRecord::RegisterNode(_) | MetadataRecord::UnregisterNode { .. });
        if records.iter().any(changes_node) {
            self.node_change_offset = self.quorum.last();
            self.node_change_term = self.quorum.term();
        }
        Ok(id)
    }

    /// Returns whether a proposal in flight changes a node. Node records replace the whole registration, so one that
    /// is derived from the current image would undo that change.
    pub(crate) fn has_unapplied_node_change(&self) -> bool {
        self.node_change_term == self.quorum.term() && self.node_change_offset > self.image.offset()
    }

    /// Returns the next change of the image that the shards may see.
    #[inline]
    pub(crate) fn poll_update(&mut self) -> Option<Update> {
        self.updates.pop_front_if(|update| self.is_sole_member || update.offset() <= self.durable_commit)
    }

    /// Drops the updates during recovery, which builds the shards from the image.
    pub fn discard_updates(&mut self) {
        self.updates.clear();
    }

    /// Persists, commits and applies pending entries. Call at the end of each iteration and after completions.
    pub fn poll(&mut self, now: Now, actions: &mut Vec<Action>) {
        self.is_backup_due |= self.backup_at.take_if(|at| *at <= now.monotonic).is_some();
        loop {
            self.queue_writes();
            if let Err(error) = self.write() {
                actions.push(Action::Fatal { message: format!("{error}") });
                return;
            }
            self.journal.submit_pending(now.monotonic, self.image.offset().0, &mut self.ids, actions);
            self.confirm_durable_writes();

            // Applying entries raises the commit offset, which is another write.
            if !self.apply_committed() && !self.quorum.has_ready() {
                break;
            }
        }

        if !self.is_backup_due && self.needs_backup() {
            self.backup_at.get_or_insert(now.monotonic + self.backup_delay);
        }
        self.poll_snapshot(now, actions);
        self.journal.close_if_idle(now.monotonic, self.image.offset().0, &mut self.ids, actions);
    }

    fn needs_backup(&self) -> bool {
        self.has_uncovered_writes && self.quorum.membership().with_role(Role::Voter).eq([self.options.local.id])
    }

    /// Queues the state that the quorum wants persisted, and the new commit offset.
    fn queue_writes(&mut self) {
        while let Some(ready) = self.quorum.poll_ready() {
            self.unwritten.extend(ready.hard_state.map(Write::HardState));
            self.unwritten.extend(ready.snapshot.map(Write::Snapshot));
            self.unwritten.extend(ready.entries.into_iter().map(Write::Entry));
            self.unwritten.push_back(Write::End(ready.number));
        }

        if !self.is_sole_member {
            self.queue_commit();
        }
    }

    fn queue_commit(&mut self) {
        if self.image.offset() > self.queued_commit {
            self.queued_commit = self.image.offset();
            self.unwritten.push_back(Write::Commit(self.queued_commit));
        }
    }

    /// Acts on the writes that the journal has made durable.
    fn confirm_durable_writes(&mut self) {
        let durable = self.journal.durable_sequence();
        while let Some((reached, _)) = self.persisting.pop_front_if(|(_, sequence)| *sequence <= durable) {
            match reached {
                Durable::Ready(number) => self.quorum.persisted(number),
                Durable::Commit(offset) => {
                    assert!(offset > self.durable_commit, "commit offsets are stored in ascending order");
                    self.durable_commit = offset;
                }
            }
        }
    }

    /// Applies a received snapshot and the newly committed entries. Returns whether the image changed.
    fn apply_committed(&mut self) -> bool {
        let before = self.image.offset();
        if let Some(image) = self.quorum.take_image() {
            let previous = core::mem::replace(&mut self.image, image);
            if previous.diverges_from(&self.image) {
                self.abandoned_image = Some(Box::new(previous));
            }
            self.updates.push_back(Update::Image(Arc::new(self.image.clone())));
            self.update_candidacy();
        }

        for entry in self.quorum.take_committed() {
            self.has_old_formats |= !self.image.supports(Feature::TypedMetadata);
            let mut delta = self.image.apply(entry.offset, entry.term, &entry.records);
            let mut partitions = PartitionChanges::default();
            // The control plane needs no topics, and holding them would make the next change copy them.
            if let Ok(delta) = &mut delta {
                partitions = PartitionChanges::of(delta);
                delta.changes.retain(|change| matches!(change, MetadataChange::BrokerRegistered(_)));
            }
            self.updates.push_back(Update::Entry(Applied { delta, entry, partitions }));
        }

        if self.image.offset() == before {
            return false;
        }
        while self.unapplied.pop_front_if(|entry| entry.offset <= self.image.offset()).is_some() {}
        self.update_candidacy();
        true
    }

    /// Moves queued writes to the journal until it is full or a snapshot must come first.
    fn write(&mut self) -> Result<(), MetadataError> {
        let is_backup_due = self.is_backup_due && self.needs_backup() && self.image.offset() >= self.snapshot_offset;
        if self.snapshot.is_none() && (is_backup_due || self.is_snapshot_due()) {
            // Further writes wait too, so that the journal drains.
            if self.journal.durable_sequence() < self.sequence {
                return Ok(());
            }
            let meta = SnapshotMeta { offset: self.image.offset(), term: self.image.term() };
            self.begin_snapshot(meta, &self.quorum.membership().clone(), &snapshot::to_bytes(&self.image), false);
        }

        while self.unwritten.front().is_some_and(|write| self.can_write(write)) {
            match self.unwritten.pop_front().expect("checked above") {
                Write::HardState(hard_state) => self.write_hard_state(hard_state),
                Write::Commit(committed) => {
                    let stored = self.hard_state.expect("committed entries follow a hard state");
                    self.write_hard_state(HardState { committed, ..stored });
                    self.persisting.push_back((Durable::Commit(committed), self.sequence));
                }
                Write::Snapshot(Snapshot { meta, membership, data }) => {
                    self.unapplied.clear();
                    self.begin_snapshot(meta, &membership, &data, true);
                }
                Write::Entry(entry) => {
                    let bytes = entry.to_bytes();
                    if bytes.len() > self.journal.geometry().payload_max() {
                        return Err(MetadataError::EntryTooLarge(bytes.len()));
                    }
                    self.append(EntryKind::RaftEntries, &bytes);

                    // An entry replaces the log suffix starting at its offset.
                    self.unapplied.truncate(self.unapplied.partition_point(|kept| kept.offset < entry.offset));
                    self.unapplied.push_back(entry);
                }
                Write::End(number) => self.persisting.push_back((Durable::Ready(number), self.sequence)),
            }
        }

        if self.unwritten.is_empty() {
            self.proposed = Proposed::default();
        }
        Ok(())
    }

    fn can_write(&self, write: &Write) -> bool {
        if self.snapshot.as_ref().is_some_and(|snapshot| snapshot.is_install) {
            return false;
        }
        match write {
            Write::HardState(_) | Write::Commit(_) => self.journal.has_reserve(HardState::BYTES),
            Write::Snapshot(_) => self.snapshot.is_none() && self.journal.durable_sequence() >= self.sequence,
            Write::Entry(entry) => {
                let len = (entry.payload.len() + ENTRY_OVERHEAD).min(self.journal.geometry().payload_max());
                // A leader has checked the capacity when it accepted the proposal.
                if self.quorum.is_leader() { self.journal.has_reserve(len) } else { self.journal.has_capacity(len) }
            }
            Write::End(_) => true,
        }
    }

    fn write_hard_state(&mut self, mut hard_state: HardState) {
        // A `Write::Commit` or a snapshot may have stored a higher commit offset than the quorum reports.
        hard_state.committed = hard_state.committed.max(self.hard_state.unwrap_or_default().committed);
        self.append(EntryKind::RaftHardState, &hard_state.to_bytes());
        self.hard_state = Some(hard_state);
    }

    fn append(&mut self, kind: EntryKind, payload: &[u8]) {
        let entry = NewEntry {
            kind,
            level: Durability::Fsync,
            topic_id: [0; 16],
            partition: 0,
            leader_epoch: LeaderEpoch(0),
            base_offset: Offset(0),
            last_offset: Offset(0),
            segment_base_offset: Offset(0),
            payload_crc: crc32c::crc32c(payload),
        };
        self.sequence = self.journal.append(entry, &[payload]).sequence;
        self.has_uncovered_writes = true;
    }

    fn is_snapshot_due(&self) -> bool {
        let used = self.journal.files_in_use();
        let max = self.journal.geometry().files_max;

        // A snapshot releases the files before the newest one.
        let can_release = self.journal.newest_ordinal() > Some(self.first_ordinal) && used >= 2;
        let needs_files =
            can_release && (used * 2 > max || self.is_snapshot_requested || self.journal.is_low_on_files());
        let needs_upgrade =
            self.has_old_formats && self.unapplied.is_empty() && self.image.supports(Feature::TypedMetadata);
        let needs_compaction =
            (self.quorum.snapshot_due() || needs_upgrade) && self.image.offset() > self.snapshot_offset;
        (needs_files || needs_compaction) && self.hard_state.is_some() && self.image.offset() >= self.snapshot_offset
    }

    /// Captures the state in the journal, which must be durable. [`Self::poll_snapshot`] writes it.
    fn begin_snapshot(&mut self, meta: SnapshotMeta, membership: &Membership, image: &[u8], is_install: bool) {
        assert!(self.snapshot.is_none(), "one snapshot is written at a time");
        assert!(self.journal.durable_sequence() >= self.sequence, "a snapshot covers only durable writes");

        let compacts = !is_install && self.is_snapshot_due();
        let hard_state = self.hard_state.as_mut().expect("a snapshot follows a hard state");
        hard_state.committed = hard_state.committed.max(meta.offset);
        let content =
            encode_snapshot(self.journal.durable_sequence(), *hard_state, membership, self.unapplied.iter(), image);

        self.has_uncovered_writes = false;
        self.is_backup_due = false;
        self.backup_at = None;
        self.backup_delay = Micros::from_secs(content.len() as u64 / BACKUP_RATE).max(BACKUP_DELAY_MIN);

        self.generation += 1;
        self.is_snapshot_requested = false;
        self.has_old_formats = false;
        self.snapshot_offset = meta.offset;
        self.first_ordinal = self.journal.newest_ordinal().unwrap_or(0);

        let slot = Slot {
            version: SNAPSHOT.version,
            generation: self.generation,
            first_ordinal: self.first_ordinal,
            incarnation: self.options.local.incarnation.0,
            content,
        };
        let stage = SnapshotStage::Waiting { until: Some(Instant::ZERO) };
        self.snapshot = Some(SnapshotInFlight { stage, slot, meta, is_install, compacts });
    }

    fn poll_snapshot(&mut self, now: Now, actions: &mut Vec<Action>) {
        let Some(snapshot) = &mut self.snapshot else { return };
        let SnapshotStage::Waiting { until } = &mut snapshot.stage else { return };
        let until = *until.get_or_insert(now.monotonic + SNAPSHOT_RETRY);
        if now.monotonic < until {
            return;
        }

        let op = self.ids.op();
        let steps = SNAPSHOT.write(DIR, &snapshot.slot, self.journal.geometry().block, &mut self.ids);
        let file = steps.iter().find_map(|step| match step {
            Step::Open { file, .. } => Some(*file),
            _ => None,
        });
        actions.push(Action::Io { op, steps: steps.into() });
        snapshot.stage = SnapshotStage::Writing { op, file };
    }

    /// Returns the whole log as a stored snapshot, if this node leads a quorum whose membership is settled. Its hard state has this
    /// node's term, and a vote for this node.
    pub(crate) fn copy(&self) -> Option<Vec<u8>> {
        let last = self.unapplied.back().map_or(self.image.offset(), |entry| entry.offset);
        if !self.quorum.caught_up() || self.quorum.is_changing_membership() || last != self.quorum.last() {
            return None;
        }

        let hard_state = HardState { committed: self.image.offset(), ..self.hard_state? };
        let image = snapshot::to_bytes(&self.image);
        Some(encode_snapshot(0, hard_state, self.quorum.membership(), self.unapplied.iter(), &image).into())
    }

    /// Serializes the image for the members that have fallen behind the start of the log.
    pub(crate) fn provide_snapshot(&mut self) {
        if self.quorum.snapshot_requested() {
            let meta = SnapshotMeta { offset: self.image.offset(), term: self.image.term() };
            let membership = self.quorum.membership().clone();
            let data = snapshot::to_bytes(&self.image).into();
            self.quorum.provide_snapshot(Snapshot { meta, membership, data });
        }
    }

    /// Handles the completion of one of the log's operations. Errors are fatal.
    pub fn handle_completion(&mut self, op: OpId, result: &Result<Vec<Bytes>, IoError>, actions: &mut Vec<Action>) {
        if let Err(error) = self.try_complete(op, result, actions) {
            actions.push(Action::Fatal { message: format!("{error}") });
        }
    }

    fn try_complete(
        &mut self,
        op: OpId,
        result: &Result<Vec<Bytes>, IoError>,
        actions: &mut Vec<Action>,
    ) -> Result<(), MetadataError> {
        if self.closing == Some(op) {
            self.closing = None;
            return Ok(());
        }

        let is_snapshot =
            |it: &mut SnapshotInFlight| matches!(it.stage, SnapshotStage::Writing { op: writing, .. } if writing == op);
        let Some(snapshot) = self.snapshot.take_if(is_snapshot) else {
            let is_known = self.journal.completed(op, result, &mut self.ids, actions)?;
            assert!(is_known, "the metadata log tracks its operations");
            return Ok(());
        };

        match result {
            Ok(_) => {
                self.journal.set_checkpoint_generation(self.generation);
                self.journal.release(snapshot.slot.first_ordinal);
                if snapshot.compacts {
                    self.quorum.compact(snapshot.meta);
                }
            }
            Err(error) if is_transient(error) => {
                let message = format!("cannot write the metadata snapshot (disk full?): {error}; retrying");
                actions.push(Action::Log { level: LogLevel::Error, message });

                // The first step opens the file, and the failure has skipped the step that closes it.
                if let SnapshotStage::Writing { file: Some(file), .. } = snapshot.stage
                    && error.step > 0
                {
                    let op = self.ids.op();
                    actions.push(Action::Io { op, steps: vec![Step::Close { file }].into() });
                    self.closing = Some(op);
                }
                self.snapshot = Some(SnapshotInFlight { stage: SnapshotStage::Waiting { until: None }, ..snapshot });
            }
            Err(error) => return Err(MetadataError::SnapshotWrite(error.clone())),
        }
        Ok(())
    }

    /// Returns whether some state is not durable yet.
    pub fn has_pending_writes(&self) -> bool {
        !self.unwritten.is_empty() || !self.persisting.is_empty()
    }

    /// Returns whether no I/O is in flight. Ignores a snapshot that waits for disk space and the writes behind it,
    /// none of which was acknowledged.
    pub(crate) fn is_idle(&self) -> bool {
        let no_snapshot_io = self.snapshot.as_ref().is_none_or(|s| matches!(s.stage, SnapshotStage::Waiting { .. }));
        self.persisting.is_empty() && no_snapshot_io && self.closing.is_none() && self.journal.is_idle()
    }

    /// Closes the journal for a clean shutdown. Call repeatedly until it returns true.
    pub(crate) fn close(&mut self, now: Now, actions: &mut Vec<Action>) -> bool {
        if self.needs_backup() {
            self.is_backup_due = true;
            self.poll(now, actions);
        }
        self.is_idle() && self.journal.close(now.monotonic, self.image.offset().0, &mut self.ids, actions)
    }

    /// Returns the next deadline of the journal or the snapshot.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let retry = self.snapshot.as_ref().and_then(|snapshot| match snapshot.stage {
            SnapshotStage::Waiting { until } => Some(until.unwrap_or(Instant::ZERO)),
            SnapshotStage::Writing { .. } => None,
        });
        Instant::earliest([self.journal.next_deadline(), retry, self.backup_at])
    }
}
