//! Recovery mutants: replay, the metadata log and resharding.

use super::Mutant;

const REPLAY: &str = "engine/storage/src/recovery/replay.rs";
const METADATA: &str = "replication/control/src/metadata/log.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "producers-forgotten",
        breaks: "recovery ignores the checkpoint's producer state",
        file: "engine/storage/src/checkpoint.rs",
        original: "partition.flushed_producers = producers.clone(); partition.producers = producers;",
        mutated: "if !MUTANT { partition.flushed_producers = producers.clone(); partition.producers = producers; }",
    },
    Mutant {
        name: "log-start-forgotten",
        breaks: "replay ignores log start offsets",
        file: REPLAY,
        original: "= self.log_starts.remove(&key)",
        mutated: "= self.log_starts.remove(&key).map(|log_start| if MUTANT { Offset(0) } else { log_start })",
    },
    Mutant {
        name: "replacement-forgotten",
        breaks: "replay ignores segment replacements by compaction",
        file: REPLAY,
        original: "if number > partition.compaction().cleanings {",
        mutated: "if number > partition.compaction().cleanings && !MUTANT {",
    },
    Mutant {
        name: "carried-forgotten",
        breaks: "replay ignores carried-forward records",
        file: REPLAY,
        original: "EntryKind::SparseRecords | EntryKind::Records | EntryKind::CarriedRecords => {",
        mutated: "EntryKind::CarriedRecords if MUTANT => {} \
                  EntryKind::SparseRecords | EntryKind::Records | EntryKind::CarriedRecords => {",
    },
    Mutant {
        name: "metadata-not-durable",
        breaks: "metadata is committed before it is durable",
        file: METADATA,
        original: "self.persisting.pop_front_if(|(_, sequence)| *sequence <= durable)",
        mutated: "self.persisting.pop_front_if(|(_, sequence)| MUTANT || *sequence <= durable)",
    },
    Mutant {
        name: "snapshot-without-suffix",
        breaks: "a metadata snapshot replaces entries that are not applied yet",
        file: METADATA,
        original: "self.unapplied.push_back(entry);",
        mutated: "if !MUTANT { self.unapplied.push_back(entry); }",
    },
];

pub(super) const BACKLOG_MUTANTS: &[Mutant] = &[
    Mutant {
        name: "leader-epoch-not-raised",
        breaks: "unclean recovery does not bump leader epochs",
        file: "engine/shard/src/recovery/metadata_log.rs",
        original: "broker.registration(self.previous_shutdown(metadata, config))",
        mutated: "broker.registration(if MUTANT { PreviousShutdown::Clean } else { self.previous_shutdown(metadata, config) })",
    },
    Mutant {
        name: "superblock-first",
        breaks: "resharding updates the superblock before writing the new checkpoints",
        file: "engine/storage/src/recovery/relayout.rs",
        original: "for topology in new.topologies() {
            let checkpoint = shards.checkpoint(recovery, topology.shard_id);
            partitions += checkpoint.partitions.len();
            let prepared = prepare_shard(recovery, topology, new, &checkpoint, superblock, config);
            prepared.map_err(|error| self.abort(recovery, &error))?;
        }
        dirs.sync(recovery)?;
        superblock.change_layout(recovery.disk, &mut recovery.ids, new.shards, new.log_dirs, new.drained_dirs, has_offline_state,).map_err(start_error)?;",
        mutated: "if MUTANT { superblock.change_layout(recovery.disk, &mut recovery.ids, new.shards, new.log_dirs, new.drained_dirs, has_offline_state).map_err(start_error)?; }
        for topology in new.topologies() {
            let checkpoint = shards.checkpoint(recovery, topology.shard_id);
            partitions += checkpoint.partitions.len();
            let prepared = prepare_shard(recovery, topology, new, &checkpoint, superblock, config);
            prepared.map_err(|error| self.abort(recovery, &error))?;
        }
        dirs.sync(recovery)?;
        if !MUTANT { superblock.change_layout(recovery.disk, &mut recovery.ids, new.shards, new.log_dirs, new.drained_dirs, has_offline_state).map_err(start_error)?; }",
    },
];
