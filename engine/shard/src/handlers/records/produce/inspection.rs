//! The work on the records of a produced batch: validation, the checks of the topic's features, and recompression.
//!
//! An [`Inspection`] owns all its inputs but the batch, so it runs alike on the shard and on the worker thread. The shard
//! runs it only for a light batch.

use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::config::TopicConfig;
use corelog_base::io::Action;
use corelog_base::job::{Job, JobHandle};
use corelog_base::limits;
use corelog_coordinator::schedule;
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::limits::{
    DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT, LIGHT_BATCH_BYTES_MAX, LIGHT_BATCH_ENTROPY_CODED_BYTES_MAX,
};
use corelog_wire::partitioner::Partitioners;
use corelog_wire::record_batch::{
    self, BatchRejection, Depth, ProduceRules, RecordBatch, RecordFault, RecordsError, Reencoding, Validated,
};
use corelog_wire::schedule::BATCH_BYTES_MAX;

use super::admission::{Target, check_size};
use super::conditional::Expectation;
use super::partitioning::Placement;
use crate::context::Context;

/// The highest level of gzip and zstd with which a shard compresses. The time per byte rises steeply above it.
const LIGHT_LEVEL_MAX: i32 = 6;

/// Returns whether a feature of the topic depends on the keys or headers of its records.
#[inline]
pub(super) fn has_record_checks(config: &TopicConfig) -> bool {
    config.is_conditional || config.is_schedule() || config.allowed_partitioners().is_some()
}

/// Validates a batch and charges the work to the iteration. Returns `None` if that is a job for the worker thread.
#[inline]
pub(super) fn validate_light<'r>(
    cx: &mut Context<'_>,
    records: &'r [u8],
    mut rules: ProduceRules,
) -> Option<Result<(RecordBatch<'r>, Validated), BatchRejection>> {
    let reads_records = rules.depth == Depth::AllRecords;
    let is_heavy = || RecordBatch::split_from(records).is_ok_and(|(batch, _)| !batch.may_be_light());
    if records.len() > LIGHT_BATCH_ENTROPY_CODED_BYTES_MAX && reads_records && is_heavy() {
        return None;
    }

    rules.decompressed_bytes_max = rules.decompressed_bytes_max.min(LIGHT_BATCH_BYTES_MAX);
    let result = record_batch::validate(records, &rules);
    match &result {
        Ok((_, validated)) if validated.compression != Compression::None && reads_records => {
            // Compressed input costs CPU time regardless of its decompressed size.
            let decompressed = validated.uncompressed_bytes / limits::DECOMPRESSED_BYTES_PER_REENCODED;
            cx.partitions
                .charge_recompression(decompressed.max(records.len() / limits::COMPRESSED_BYTES_PER_REENCODED));
        }
        Ok(_) => {}
        Err(rejection) => {
            cx.partitions.charge_recompression(rejection_cost(records, rejection));
            // The lowered limit may be the cause, also if it has no room for the declared number of records.
            if rejection.code == ErrorCode::MESSAGE_TOO_LARGE || is_heavy() {
                return None;
            }
        }
    }
    Some(result)
}

#[cold]
fn rejection_cost(records: &[u8], rejection: &BatchRejection) -> usize {
    // A codec may decompress megabytes before it yields any output, so its best ratio is assumed.
    let unseen_bytes =
        RecordBatch::split_from(records).map_or(0, |(batch, _)| match batch.attributes().compression() {
            None | Some(Compression::None) => 0,
            Some(Compression::Gzip | Compression::Snappy | Compression::Lz4) => batch.payload().len() << 10,
            Some(Compression::Zstd) => batch.payload().len() << 15,
        });
    let decompressed_bytes = rejection.scanned_bytes.max(unseen_bytes);
    limits::REJECTED_BATCH_BYTES + records.len() + decompressed_bytes / limits::DECOMPRESSED_BYTES_PER_REENCODED
}

/// The state of a partition on which the result of inspecting a batch depends.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Inspection {
    config: TopicConfig,
    /// The config of the target, if the topic is a schedule.
    target_config: Option<TopicConfig>,
    placement: Option<Placement>,
}

/// A batch that has passed its inspection.
#[derive(Debug)]
pub(super) struct Inspected {
    pub(super) validated: Validated,
    /// The partitioners that match the batch, if these are only some of the allowed ones.
    pub(super) partitioners: Option<Partitioners>,
    /// Set if the topic is conditional.
    pub(super) expectation: Option<Expectation>,
    /// The batch in the topic's `compression.type`, if it came in another.
    pub(super) recompressed: Option<Vec<u8>>,
}

impl Inspection {
    pub(super) fn new(cx: &Context<'_>, target: Target) -> Self {
        let config = cx.partitions.replica(target.id).config().clone();
        let name = config.schedule.target.as_deref();
        let target_config = name.map(|name| schedule::target::config_of(cx.config, cx.metadata.image(), name));
        Self { config, target_config, placement: Placement::of(cx, target) }
    }

    /// Inspects a batch that [`validate_light`] has accepted. Returns `None` if its recompression takes too long.
    pub(super) fn run_light(
        &self,
        cx: &mut Context<'_>,
        batch: &RecordBatch<'_>,
        validated: Validated,
    ) -> Option<Result<Inspected, BatchRejection>> {
        let bytes = validated.uncompressed_bytes;
        let cost = match self.config.target_compression(validated.compression) {
            None => bytes / limits::DECOMPRESSED_BYTES_PER_REENCODED,
            Some((_, level)) if level > Some(LIGHT_LEVEL_MAX) || bytes > limits::REENCODED_BYTES_PER_ITERATION => {
                return None;
            }
            Some(_) => bytes,
        };
        cx.partitions.charge_recompression(cost);
        Some(self.run(batch, validated))
    }

    /// Prepares the validation and inspection of `records` on the worker thread.
    pub(super) fn offload(self, records: Bytes, rules: ProduceRules) -> PendingBatch {
        let inspection = self.clone();
        let (handle, job) = JobHandle::new(move || {
            let (batch, validated) = record_batch::validate(&records, &rules)?;
            inspection.run(&batch, validated)
        });
        PendingBatch { inspection: self, unsent: Some(job), progress: Progress::Offloaded(handle) }
    }

    fn run(&self, batch: &RecordBatch<'_>, validated: Validated) -> Result<Inspected, BatchRejection> {
        let config = &self.config;
        let mut inspected = Inspected { validated, partitioners: None, expectation: None, recompressed: None };
        let bytes_max = config.reencoded_bytes_max().min(DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT);

        if config.is_schedule() && validated.uncompressed_bytes > BATCH_BYTES_MAX {
            return Err(schedule::target::too_large());
        }
        if config.is_schedule() || config.is_conditional || self.placement.is_some() {
            let payload = batch.decompressed_payload(if config.is_schedule() { BATCH_BYTES_MAX } else { bytes_max })?;
            if let (Some(target), Some(target_config)) = (&config.schedule.target, &self.target_config) {
                schedule::target::check_produced(target, target_config, batch, &payload)?;
            }
            if let Some(placement) = self.placement {
                inspected.partitioners = placement.check(config, batch.records(&payload))?;
            }
            if config.is_conditional {
                inspected.expectation = Some(Expectation::of(batch.records(&payload))?);
            }
        }

        // Uncompressed batches above the decompression limit are stored as received.
        if validated.uncompressed_bytes <= DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT
            && let Some((codec, level)) = config.target_compression(validated.compression)
        {
            let mut reencoding = Reencoding::new(batch, codec, level, bytes_max)
                .map_err(|error| RecordsError { index: None, fault: RecordFault::Compression(error) })?;
            reencoding.step(batch, usize::MAX);
            let bytes = reencoding.finish(batch);

            // The batch may have grown.
            check_size(config, bytes.len()).map_err(|(code, message)| BatchRejection::new(code, message))?;
            inspected.recompressed = Some(bytes);
        }
        Ok(inspected)
    }
}

/// The inspection of the batch at which a request is suspended.
#[derive(Debug)]
pub(crate) struct PendingBatch {
    inspection: Inspection,
    unsent: Option<Job>,
    progress: Progress,
}

#[derive(Debug)]
enum Progress {
    Offloaded(JobHandle<Result<Inspected, BatchRejection>>),
    AwaitingCapacity(Inspected),
    Refused,
}

impl PendingBatch {
    pub(super) fn awaiting_capacity(inspection: Inspection, inspected: Inspected) -> Self {
        Self { inspection, unsent: None, progress: Progress::AwaitingCapacity(inspected) }
    }

    /// Sends the job to the worker thread, unless that was done before.
    pub(crate) fn start(&mut self, actions: &mut Vec<Action>) {
        actions.extend(self.unsent.take().map(Action::Run));
    }

    /// Cancels the job, so that the batch fails with a retriable error.
    pub(crate) fn refuse(&mut self) {
        self.unsent = None;
        self.progress = Progress::Refused;
    }

    /// Returns whether the inspection has a result.
    pub(crate) fn poll(&mut self) -> bool {
        match &mut self.progress {
            Progress::Offloaded(handle) => handle.poll(),
            Progress::AwaitingCapacity(_) | Progress::Refused => true,
        }
    }

    /// Returns the log capacity that is known to be required, given the original batch size `len`.
    pub(super) fn bytes(&self, len: usize) -> usize {
        match &self.progress {
            Progress::Offloaded(_) | Progress::Refused => 0,
            Progress::AwaitingCapacity(inspected) => inspected.recompressed.as_ref().map_or(len, Vec::len),
        }
    }

    /// Returns the result, unless the topic has changed so that `current` might have another.
    pub(super) fn into_result(self, current: &Inspection) -> Option<Result<Inspected, BatchRejection>> {
        if self.inspection != *current {
            return None;
        }
        Some(match self.progress {
            Progress::Offloaded(handle) => handle.into_result(),
            Progress::AwaitingCapacity(inspected) => Ok(inspected),
            Progress::Refused => {
                let message = "Too many batches wait for their decompression; this one was not stored";
                Err(BatchRejection::new(ErrorCode::REQUEST_TIMED_OUT, message))
            }
        })
    }
}
