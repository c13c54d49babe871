//! Randomized journal driver on the fault-injecting disk, with the list of appended entries as its model.

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::Action;
use corelog_base::types::{Instant, LeaderEpoch, Offset};
use corelog_storage::journal::{
    Corruption, Durability, EntryKind, EntryLocation, Files, Geometry, Journal, JournalKind, NewEntry, OpenError,
};
use corelog_tests::harness::env_number;
use corelog_tests::sim::disk::{Advance, FaultDisk};
use corelog_tests::sim::random::Random;
use corelog_wire::buffer::AppendBuf;

pub(crate) const BLOCK: usize = 4096;
pub(crate) const FILE_LEN: u64 = 32 << 10;

/// Scales a seed count by `CORELOG_SEEDS`.
pub(crate) fn seeds(base: u64) -> u64 {
    let times = env_number("CORELOG_SEEDS");
    base * times.unwrap_or(1)
}

pub(crate) fn geometry() -> Geometry {
    Geometry {
        block: BLOCK,
        file_len: FILE_LEN,
        files_max: 6,
        depth: 4,
        batch_bytes: 3 * BLOCK,
        zero_copy_bytes: 3_000,
        kind: JournalKind::Shard,
        id: Default::default(),
        directory: 0x1234_5678_9abc_def0,
        secret: Some(corelog_storage::journal::SecretTag { value: 0x5ec2e7, since: 1 }),
        dir: "shard-0".to_owned(),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ModelEntry {
    pub(crate) kind: EntryKind,
    pub(crate) level: Durability,
    pub(crate) topic_id: [u8; 16],
    pub(crate) partition: i32,
    pub(crate) base_offset: i64,
    pub(crate) payload: Vec<u8>,
    pub(crate) sequence: u64,
    pub(crate) ordinal: u64,
}

/// Builds a batch of two offsets and at least 61 bytes, with a valid length and CRC and random contents.
pub(crate) fn batch(base_offset: i64, len: usize, random: &mut Random) -> Vec<u8> {
    let mut bytes: Vec<u8> = (0..len.max(61)).map(|_| random.next_u64() as u8).collect();
    bytes[..8].copy_from_slice(&base_offset.to_be_bytes());
    let length = (bytes.len() - 12) as u32;
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    bytes[12..16].copy_from_slice(&3i32.to_be_bytes());
    bytes[16] = 2;
    bytes[23..27].copy_from_slice(&1i32.to_be_bytes());
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes
}

/// Lays out a batch at segment `position` as the tail cache does, in two-block chunks.
pub(crate) fn tail_chunks(mut batch: &[u8], position: u64) -> Vec<Bytes> {
    let mut pieces = Vec::new();
    let mut skipped = position as usize % BLOCK;
    while !batch.is_empty() {
        let mut chunk = AppendBuf::with_capacity(2 * BLOCK);
        chunk.skip(skipped);
        let taken = chunk.append(batch);
        pieces.push(chunk.slice(skipped..skipped + taken));
        batch = &batch[taken..];
        skipped = 0;
    }
    pieces
}

pub(crate) struct Scanned {
    pub(crate) entries: Vec<ModelEntry>,
    pub(crate) corruption: Vec<Corruption>,
    pub(crate) recovered: corelog_storage::journal::RecoveredJournal,
    pub(crate) ids: Ids,
}

pub(crate) fn scan(disk: &mut FaultDisk, first_ordinal: u64) -> Result<Scanned, OpenError> {
    let mut ids = Ids::new();
    let files = Files::open(disk, geometry(), &mut ids)?;
    let mut entries = Vec::new();
    let recovered = files.scan(disk, first_ordinal, &mut |found| {
        let header = found.header;
        assert_eq!((header.last_offset, header.segment_base_offset), (header.base_offset + 1, Offset(0)));
        entries.push(ModelEntry {
            kind: found.header.kind,
            level: found.header.level,
            topic_id: found.header.topic_id,
            partition: found.header.partition,
            base_offset: found.header.base_offset.0,
            payload: found.payload.to_vec(),
            sequence: found.header.sequence,
            ordinal: found.ordinal,
        });
    })?;
    Ok(Scanned { entries, corruption: recovered.corruption.clone(), recovered, ids })
}

/// A recovery error and the resulting disk.
pub(crate) struct StartFailure {
    pub(crate) disk: FaultDisk,
    pub(crate) error: OpenError,
}

/// A journal on a fault-injecting disk, with a model of the appended entries.
pub(crate) struct World {
    pub(crate) disk: FaultDisk,
    pub(crate) journal: Journal,
    ids: Ids,
    pub(crate) now_us: u64,
    /// Recovered and appended entries, in order.
    pub(crate) appended: Vec<ModelEntry>,
    /// Ordinal of the oldest file that recovery must replay. Stands in for the checkpoint.
    pub(crate) first_ordinal: u64,
    pub(crate) incarnation: u64,
    pub(crate) random: Random,
    next_offset: i64,
    pub(crate) metadata_offset: u64,
    pub(crate) max_in_flight: usize,
    pub(crate) closing_commits: usize,
    pub(crate) syncs: usize,
}

impl World {
    /// Recovers the journal and initializes the model from the recovered entries.
    pub(crate) fn start(
        mut disk: FaultDisk,
        first_ordinal: u64,
        incarnation: u64,
        seed: u64,
    ) -> Result<Self, Box<StartFailure>> {
        let Scanned { entries, corruption, recovered, mut ids, .. } = match scan(&mut disk, first_ordinal) {
            Ok(scanned) => scanned,
            Err(error) => return Err(Box::new(StartFailure { disk, error })),
        };
        assert_eq!(corruption, [], "unexpected corruption");
        let metadata_offset = recovered.metadata_offset;
        let journal = match Journal::start(&mut disk, recovered, incarnation, &mut ids) {
            Ok(journal) => journal,
            Err(error) => return Err(Box::new(StartFailure { disk, error })),
        };
        let next_offset = entries.iter().map(|appended| appended.base_offset).max().unwrap_or(-1) + 1;
        Ok(Self {
            disk,
            journal,
            ids,
            now_us: 1,
            appended: entries,
            first_ordinal,
            incarnation,
            random: Random::new(seed),
            next_offset,
            metadata_offset,
            max_in_flight: 0,
            closing_commits: 0,
            syncs: 0,
        })
    }

    /// Appends an entry of random kind and size. Returns `None` if the journal is full.
    pub(crate) fn append(&mut self, level: Durability, len_max: usize) -> Option<EntryLocation> {
        let base_offset = self.next_offset;
        let kind = [EntryKind::Records, EntryKind::Records, EntryKind::CarriedRecords, EntryKind::LogStart]
            [self.random.below(4)];
        let payload = match kind {
            EntryKind::LogStart => Vec::new(),
            _ => {
                let len = self.random.below(len_max);
                batch(base_offset, len, &mut self.random)
            }
        };
        let has_capacity = match kind {
            EntryKind::Records => self.journal.has_capacity(payload.len()),
            _ => self.journal.has_reserve(payload.len()),
        };
        if !has_capacity {
            return None;
        }
        self.next_offset += 1;
        let payload_crc = payload.get(17..21).map_or(0, |crc| u32::from_be_bytes(crc.try_into().unwrap()));
        let partition = self.random.below(5) as i32;
        let entry = NewEntry {
            kind,
            level,
            topic_id: [partition as u8; 16],
            partition,
            leader_epoch: LeaderEpoch(3),
            base_offset: Offset(base_offset),
            last_offset: Offset(base_offset + 1),
            segment_base_offset: Offset(0),
            payload_crc,
        };
        let location = if kind == EntryKind::Records && self.journal.is_zero_copy(payload.len()) {
            let position = self.random.below(1 << 20) as u64;
            let location = self.journal.reserve_zero_copy(payload.len());
            self.journal.push_zero_copy(&entry, position, &tail_chunks(&payload, position));
            location
        } else {
            let (head, tail) = payload.split_at(payload.len().min(16));
            self.journal.append(entry, &[head, tail])
        };
        let EntryLocation { sequence, ordinal, .. } = location;
        let topic_id = entry.topic_id;
        self.appended.push(ModelEntry { kind, level, topic_id, partition, base_offset, payload, sequence, ordinal });
        Some(location)
    }

    /// Submits the pending entries as a commit.
    pub(crate) fn submit_pending(&mut self) {
        let mut actions = Vec::new();
        self.metadata_offset += 1;
        self.journal.submit_pending(Instant(self.now_us), self.metadata_offset, &mut self.ids, &mut actions);
        self.submit(actions);
    }

    pub(crate) fn close_if_idle(&mut self) {
        let mut actions = Vec::new();
        self.journal.close_if_idle(Instant(self.now_us), self.metadata_offset, &mut self.ids, &mut actions);
        self.closing_commits += actions.len();
        self.submit(actions);
    }

    pub(crate) fn request_sync(&mut self) -> u64 {
        let mut actions = Vec::new();
        let sequence = self.journal.request_sync(&mut self.ids, &mut actions);
        self.submit(actions);
        sequence
    }

    fn submit(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Io { op, steps } => {
                    self.syncs += usize::from(matches!(steps[0], corelog_base::io::Step::Sync { .. }));
                    self.disk.submit(op, steps);
                }
                other => panic!("unexpected action {other:?}"),
            }
        }
        self.max_in_flight = self.max_in_flight.max(self.disk.in_flight());
    }

    /// Completes one step. False when nothing is in flight.
    pub(crate) fn advance(&mut self) -> bool {
        match self.disk.advance() {
            Advance::Idle => return false,
            Advance::Stepped => {}
            Advance::PowerOff => panic!("unexpected power loss"),
            Advance::Done(op, result) => {
                let mut actions = Vec::new();
                let handled = self.journal.completed(op, &result, &mut self.ids, &mut actions);
                assert_eq!(handled, Ok(true), "{result:?}");
                self.submit(actions);
            }
        }
        true
    }

    pub(crate) fn run_until_idle(&mut self) {
        loop {
            self.submit_pending();
            if !self.advance() {
                if self.journal.is_idle() {
                    return;
                }
                self.now_us = self.journal.next_deadline().expect("a busy journal has a deadline").0;
            }
        }
    }

    /// Simulates a checkpoint by releasing all files before the one with the newest durable entry.
    pub(crate) fn release(&mut self) {
        let durable = self.journal.durable_sequence();
        let newest =
            self.appended.iter().rev().find(|appended| appended.sequence <= durable).map(|appended| appended.ordinal);
        if let Some(newest) = newest.filter(|&newest| newest > self.first_ordinal) {
            self.first_ordinal = newest;
            self.journal.release(newest);
        }
    }

    /// Runs a random workload, calling `probe` before each I/O completion.
    pub(crate) fn run(&mut self, iterations: usize, probe: &mut dyn FnMut(&Self)) {
        for _ in 0..iterations {
            for _ in 0..self.random.below(4) {
                let level =
                    [Durability::Fsync, Durability::Fsync, Durability::Write, Durability::Memory][self.random.below(4)];
                let len_max = if self.random.chance(25) { 20_000 } else { 3000 };
                self.append(level, len_max);
            }
            self.submit_pending();
            if self.random.chance(3) {
                self.request_sync();
            }
            for _ in 0..self.random.below(3) {
                if self.disk.in_flight() > 0 {
                    probe(self);
                    self.advance();
                }
            }
            if self.random.chance(15) {
                self.release();
            }
            if self.random.chance(3) {
                self.journal.roll_file();
            }
            if self.random.chance(8) {
                // Go idle to trigger a closing commit.
                while self.disk.in_flight() > 0 {
                    probe(self);
                    self.advance();
                    self.submit_pending();
                }
                self.now_us += 1_000_000;
                self.close_if_idle();
            }
            self.now_us += 10;
        }
        probe(self);
    }

    /// Returns the entries that have not been released.
    pub(crate) fn expected(&self) -> Vec<ModelEntry> {
        self.appended.iter().filter(|appended| appended.ordinal >= self.first_ordinal).cloned().collect()
    }
}

/// Asserts that the scan is a whole-commit prefix of `expected` that reaches at least `min_sequence`.
pub(crate) fn check(expected: &[ModelEntry], scanned: &Scanned, min_sequence: u64, seed: u64) {
    assert_eq!(scanned.corruption, [], "seed {seed}: unexpected corruption");
    assert!(scanned.entries.len() <= expected.len(), "seed {seed}: recovered more than was appended");
    for (found, appended) in scanned.entries.iter().zip(expected) {
        assert_eq!(found, appended, "seed {seed}");
    }
    if let Some(lost) = expected.get(scanned.entries.len()) {
        assert!(
            lost.sequence > min_sequence,
            "seed {seed}: lost commit {}, durable up to {min_sequence}: {lost:?}",
            lost.sequence
        );
        let last = scanned.entries.last().map_or(0, |last| last.sequence);
        assert!(last < lost.sequence, "seed {seed}: commit {last} was partially recovered");
    }
}
