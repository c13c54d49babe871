//! Faults of starts: what is recovered, the metadata log, another number of shards.

use super::Mutant;

const REPLAY: &str = "engine/shard/src/recovery/replay.rs";
const METADATA: &str = "engine/shard/src/metadata.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "producers-forgotten",
        breaks: "a start forgets the producers of a checkpoint",
        file: "engine/shard/src/storage/checkpoint.rs",
        original: "partition.flushed_producers = producers.clone(); partition.producers = producers;",
        mutated: "if !MUTANT { partition.flushed_producers = producers.clone(); partition.producers = producers; }",
    },
    Mutant {
        name: "log-start-forgotten",
        breaks: "a start passes over log starts in the journal",
        file: REPLAY,
        original: "self.log_starts.remove(&key).unwrap_or(0)",
        mutated: "self.log_starts.remove(&key).filter(|_| !MUTANT).unwrap_or(0)",
    },
    Mutant {
        name: "replacement-forgotten",
        breaks: "a start passes over segments that compaction has replaced",
        file: REPLAY,
        original: "if number > partition.cleaning.cleanings {",
        mutated: "if number > partition.cleaning.cleanings && !MUTANT {",
    },
    Mutant {
        name: "carried-forgotten",
        breaks: "a start passes over records that were carried forward",
        file: REPLAY,
        original: "EntryKind::Records | EntryKind::CarriedRecords => {",
        mutated: "EntryKind::CarriedRecords if MUTANT => {} EntryKind::Records | EntryKind::CarriedRecords => {",
    },
    Mutant {
        name: "leader-epoch-not-raised",
        breaks: "a start behind a crash keeps the leader epochs, and offsets are used again in them",
        file: "engine/shard/src/recovery/metadata_log.rs",
        original: "controller::start_broker(&broker, self.report.was_clean)",
        mutated: "controller::start_broker(&broker, self.report.was_clean || MUTANT)",
    },
    Mutant {
        name: "metadata-not-durable",
        breaks: "metadata counts as committed before the journal has it",
        file: METADATA,
        original: "self.persisting.pop_front_if(|(_, sequence)| *sequence <= durable)",
        mutated: "self.persisting.pop_front_if(|(_, sequence)| MUTANT || *sequence <= durable)",
    },
    Mutant {
        name: "snapshot-before-hard-state",
        breaks: "a metadata snapshot is written before the hard state that it needs",
        file: METADATA,
        original: "SnapshotStage::HardState { sequence } => *sequence <= self.journal.durable_sequence(),",
        mutated: "SnapshotStage::HardState { sequence } => MUTANT || *sequence <= self.journal.durable_sequence(),",
    },
    Mutant {
        name: "superblock-first",
        breaks: "the superblock names a new number of shards before their checkpoints are there",
        file: "engine/shard/src/recovery/relayout.rs",
        original: "for (seat, partitions) in new.seats().zip(moved) {
            let checkpoint = Checkpoint { metadata_offset: image.offset().0, partitions };
            let prepared = self.prepare_shard(seat, new, &checkpoint, superblock, config);
            prepared.map_err(|error| self.give_up(&error, old, new))?;
        }
        self.disk.run(Step::SyncDir { path: String::new() }).map_err(|e| refuse(words(&e)))?;
        superblock.change_layout(self.disk, &mut self.ids, new.shards).map_err(refuse)?;",
        mutated: "if MUTANT { superblock.change_layout(self.disk, &mut self.ids, new.shards).map_err(refuse)?; }
        for (seat, partitions) in new.seats().zip(moved) {
            let checkpoint = Checkpoint { metadata_offset: image.offset().0, partitions };
            let prepared = self.prepare_shard(seat, new, &checkpoint, superblock, config);
            prepared.map_err(|error| self.give_up(&error, old, new))?;
        }
        self.disk.run(Step::SyncDir { path: String::new() }).map_err(|e| refuse(words(&e)))?;
        if !MUTANT { superblock.change_layout(self.disk, &mut self.ids, new.shards).map_err(refuse)?; }",
    },
];
