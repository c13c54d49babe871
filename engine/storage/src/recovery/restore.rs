//! Builds each shard's [`LogStore`] from its validated checkpoint and journal.

use alloc::format;
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, SegmentReads};
use corelog_base::ids::Ids;
use corelog_base::io::Step;
use corelog_base::types::ShardTopology;
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::{BrokerId, PartitionIndex};

use super::partition_dirs::UnclaimedDirs;
use super::shard_files::RecoveredShard;
use super::{Recovery, RecoveryEvent, StartError, run_chain, start_error};
use crate::compaction::repair::REWRITE_MARKER;
use crate::compaction::replacement;
use crate::journal::{FileSet, Journal};
use crate::log::backlog::Span;
use crate::log::partition_log::PartitionLog;
use crate::log::producer_snapshot;
use crate::scheduler::{Devices, Scheduler};
use crate::writeback::WriteBack;
use crate::{LogLimits, LogStore, MoveThrottle, paths};

/// Constant used to derive per-shard seeds.
const SEED_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// The inputs that the stores of all shards share.
pub(super) struct StoreBuilder<'a> {
    pub(super) config: &'a BrokerConfig,
    pub(super) image: &'a MetadataImage,
    /// The block size of the disk in bytes.
    pub(super) block: usize,
    pub(super) seed: u64,
    pub(super) devices: Devices,
    pub(super) has_reliable_syncfs: bool,
    pub(super) move_throttle: MoveThrottle,
}

impl StoreBuilder<'_> {
    /// Starts a recovered shard's journal and restores its partitions.
    pub(super) fn build(
        &self,
        recovery: &mut Recovery<'_>,
        mut shard: RecoveredShard,
        unclaimed: &mut UnclaimedDirs,
        mut ids: Ids,
    ) -> Result<(ShardTopology, LogStore), StartError> {
        let Self { config, image, .. } = *self;
        let was_journal_torn = shard.journal.is_torn;
        let lost_files = core::mem::take(&mut shard.journal.lost_backlog_files);
        let mut journal = Journal::start(recovery.disk, shard.journal, recovery.incarnation, &mut ids)?;
        journal.set_checkpoint_generation(shard.generation);
        journal.close_after = crate::journal::close_after(shard.topology.shard_count);

        let seed = self.seed ^ u64::from(shard.topology.shard_id.0).wrapping_mul(SEED_STEP);
        let limits = log_limits(config, seed, self.has_reliable_syncfs);
        let has_direct_reads = limits.segment_reads == SegmentReads::Direct;
        let scheduler =
            Scheduler::new(&self.devices, paths::log_dir_of(&shard.dir), journal.written_sequence(), has_direct_reads);
        let write_back = WriteBack::new(shard.dir, recovery.incarnation, shard.generation, &limits);
        let mut logs = LogStore::new(self.block, ids, journal, limits, write_back, scheduler);
        logs.set_metadata_offset(image.offset().0);
        logs.was_journal_torn = was_journal_torn;
        logs.log_dirs.usable = config.log_dirs.usable();
        logs.log_dirs.move_throttle = self.move_throttle.clone();
        logs.set_move_rate(config.log_dirs.move_throttle);

        for topic in image.topics() {
            let (topic_config, ignored) = config.topic_defaults.with_stored(topic.configs());
            // Only one shard reports invalid topic configs.
            if shard.topology.is_metadata_shard() {
                for error in ignored {
                    recovery.report.warn(format!("topic {}: {error}; using the broker default", topic.name()));
                }
            }

            for p in shard.replay.local_partitions(topic, shard.topology, BrokerId(config.node_id)) {
                logs.create(topic.id(), topic.name(), p.index.0, p.leader_epoch, topic_config.clone());
            }
        }

        logs.awaited = shard.replay.awaited.iter().copied().collect();

        let all: Vec<_> = logs.iter().map(|p| p.id()).collect();
        for id in &all {
            unclaimed.locate(recovery, logs.partition_mut(*id))?;
            shard.replay.restore(logs.partition_mut(*id), recovery)?;
        }

        unclaimed.count_missing(logs.iter());
        for id in all {
            if unclaimed.claim(recovery, logs.partition_mut(id))? {
                logs.write_log_start(id);
            }
            report_lost_backlog(recovery, logs.partition(id), &lost_files);
            logs.account_recovered(id);

            let log = logs.partition_mut(id);
            let state = image.partition(log.topic_id(), PartitionIndex(log.index()));
            let is_listed = state.is_some_and(|it| it.recovery.corrupt.contains(&BrokerId(config.node_id)));
            log.former_end = recovery.repair.former_end(log, is_listed);
        }

        if recovery.report.needs_repair {
            // Release the corrupt journal files, so that the next start does not report the same loss.
            logs.request_checkpoint();
        }

        if config.touch_memory {
            logs.prefault_memory();
        }

        if shard.replay.has_unclaimed_records() {
            recovery.report.events.insert(RecoveryEvent::DeletedTopic);
        }
        Ok((shard.topology, logs))
    }
}

/// Names the offsets of `log` that `lost_files` may have held.
pub(super) fn report_lost_backlog(recovery: &mut Recovery<'_>, log: &PartitionLog, lost_files: &FileSet) {
    let spans = log.backlog.spans();
    let is_affected = |span: &Span| lost_files.within(span.journal, span.ordinals()).next().is_some();
    let Some(first) = spans.iter().find(|span| is_affected(span)) else { return };
    let last = spans.iter().rposition(is_affected).expect("one was found");

    // The first batch of the next span may begin in a lost block.
    let end = spans.get(last + 2).map_or(log.log_end(), |span| span.offset);
    recovery.report.warn(format!(
        "{}-{} may have lost records between offsets {} and {end}, which consumers cannot pass; unless it has other \
         replicas, move their offsets to {end}, or drop the lost ones with `corelog cluster give-up`",
        log.topic(),
        log.index(),
        first.offset
    ));
}

/// Finishes interrupted segment replacements and removes obsolete producer snapshots.
pub(super) fn remove_orphaned_files(
    recovery: &mut Recovery<'_>,
    shards: &mut [(ShardTopology, LogStore)],
) -> Result<(), StartError> {
    let has_repaired = recovery.disk.list("").map_err(start_error)?.iter().any(|entry| entry.name == REWRITE_MARKER);
    let may_have_outputs =
        |p: &PartitionLog| has_repaired || p.config().cleanup_policy.compact || p.compaction().cleanings > 0;
    for (_, logs) in shards {
        for p in logs.iter().filter(|p| p.has_dir() && may_have_outputs(p)) {
            let entries = recovery.disk.list(&p.dir()).map_err(start_error)?;
            let steps = replacement::recovery_steps(p, entries.iter().map(|entry| entry.name.as_str()));
            if !steps.is_empty() {
                recovery.report.events.insert(RecoveryEvent::CleanedSegment);
            }
            run_chain(recovery.disk, steps).map_err(start_error)?;
        }

        for path in logs.iter().filter_map(producer_snapshot::shutdown_snapshot_path) {
            // No sync needed: a snapshot that reappears is still valid.
            recovery.disk.run(Step::RemoveFile { path }).map_err(start_error)?;
        }
        logs.resume_deletions();
    }

    if has_repaired {
        recovery.disk.run(Step::RemoveFile { path: REWRITE_MARKER.into() }).map_err(start_error)?;
    }
    Ok(())
}

fn log_limits(config: &BrokerConfig, seed: u64, has_reliable_syncfs: bool) -> LogLimits {
    LogLimits {
        tail_bytes: (config.memory.tail - if config.remote.is_enabled { config.memory.remote } else { 0 }) as usize,
        read_bytes: config.memory.reads as usize,
        segment_reads: config.segment_reads,
        write_back: config.write_back,
        erase_deadline: config.journal.erase_deadline,
        backlog_bytes_max: config.journal.backlog_bytes_max,
        scrub: config.scrub,
        retention_check_ms: config.expiration_check_interval_ms(),
        producer_expiration_ms: config.producers.expiration_ms,
        producer_expiration_min_ms: config.producers.expiration_min_ms,
        producers_max: config.producers.states_max,
        cleaner: config.cleaner,
        cleaner_bytes: config.memory.cleaner,
        syncfs_partitions_min: if has_reliable_syncfs { config.syncfs_partitions_min } else { usize::MAX },
        seed,
        reserve_bytes: 2 * config.journal.file_bytes,
    }
}
