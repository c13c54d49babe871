//! Validates one batch, recompresses it if its topic requires that, and appends it.

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;

use corelog_base::config::TopicConfig;
use corelog_base::limits;
use corelog_coordinator::schedule;
use corelog_metadata::TopicImage;
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::limits::DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT;
use corelog_wire::record_batch::{self, Depth, NO_TIMESTAMP, ProduceRules, RecordBatch, Reencoding, Validated};

use super::admission::{AdmittedBatch, Target, check_append, check_size};
use super::{AppendStep, PartitionResult, ProduceParams, conditional, import, partitioning, verification};
use crate::context::Context;
use crate::epoch_bumps;
use crate::handlers::topics::metadata;
use crate::security::Resource;

/// A batch being recompressed with the topic's `compression.type`.
#[derive(Debug)]
pub(super) struct Recompression {
    validated: Validated,
    batch: Reencoded,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "always boxed")]
enum Reencoded {
    InProgress(Reencoding),
    /// Waiting for log capacity. The result may be larger than the original batch.
    Finished(Vec<u8>),
}

impl Recompression {
    /// Returns the log capacity required, given the original batch size `len`.
    pub(super) fn bytes(&self, len: usize) -> usize {
        match &self.batch {
            Reencoded::InProgress(_) => len,
            Reencoded::Finished(bytes) => bytes.len(),
        }
    }
}

/// Validates and appends one partition's batch, resuming `work` if it was suspended.
pub(super) fn append(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    topic: Option<&TopicImage>,
    index: i32,
    records: Option<&[u8]>,
    work: Option<Box<Recompression>>,
) -> AppendStep {
    let AdmittedBatch { target, result, records } = match check_append(cx, params, topic, index, records) {
        Ok(admitted) => admitted,
        Err(result) => return AppendStep::Done(*result),
    };
    if params.is_import {
        let name = cx.partitions.replica(target.id).topic();
        params.request_cx.audit_frequent_change(cx, "import_records", Resource::Topic(name));
        return import::append(cx, target, result, records);
    }
    if let Some(work) = work {
        return recompress(cx, params, target, result, records, work);
    }

    let replica = cx.partitions.replica(target.id);
    let config = replica.config();
    let depth =
        if config.trusts_producers { trusted_depth(replica.topic(), config, records) } else { Depth::AllRecords };
    let rules = rules(params.version, config, depth, cx.now.wall_ms);
    let (batch, validated) = match record_batch::validate(records, &rules) {
        Ok(validated) => validated,
        Err(rejection) => {
            // Charge a fixed cost too: a codec may decompress a whole block before yielding output.
            let scan_cost = rejection.scanned_bytes / limits::DECOMPRESSED_BYTES_PER_REENCODED;
            cx.partitions.charge_recompression(limits::REJECTED_BATCH_BYTES + records.len() + scan_cost);
            cx.partitions.record_invalid(&rejection.counts);
            return AppendStep::Done(result.with_rejection(rejection).with_log_start(cx, target.id));
        }
    };

    if let Some(name) = &config.schedule.target
        && let Err(rejection) = schedule::target::check_produced(cx.config, cx.metadata.image(), name, &batch)
    {
        return refuse_scheduled(cx, target, result, rejection, validated.uncompressed_bytes);
    }

    // Uncompressed batches above the decompression limit are stored as received.
    let may_decompress = validated.uncompressed_bytes <= DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT;
    let codec = if may_decompress { config.target_compression(validated.compression) } else { None };
    let uncompressed_bytes_max = config.reencoded_bytes_max();
    let allowed_partitioners = config.allowed_partitioners();
    if validated.compression != Compression::None && depth == Depth::AllRecords {
        // Compressed input costs CPU time regardless of its decompressed size.
        let decompressed = validated.uncompressed_bytes / limits::DECOMPRESSED_BYTES_PER_REENCODED;
        cx.partitions.charge_recompression(decompressed.max(records.len() / limits::COMPRESSED_BYTES_PER_REENCODED));
    }

    if let Some(allowed) = allowed_partitioners
        && let Some(step) = partitioning::check(cx, params, target, allowed, &batch)
    {
        return step;
    }

    let Some((to, level)) = codec else {
        return AppendStep::Done(append_batch(cx, params, target, result, &batch, &validated));
    };
    match Reencoding::new(&batch, to, level, uncompressed_bytes_max) {
        Ok(reencoding) => {
            let work = Box::new(Recompression { validated, batch: Reencoded::InProgress(reencoding) });
            recompress(cx, params, target, result, records, work)
        }
        Err(error) => {
            let failed = result.with_error_message(ErrorCode::MESSAGE_TOO_LARGE, error.to_string());
            AppendStep::Done(failed.with_log_start(cx, target.id))
        }
    }
}

/// Continues recompressing the validated batch in `records` within this iteration's budget, and appends the result.
fn recompress(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    target: Target,
    result: PartitionResult,
    records: &[u8],
    mut work: Box<Recompression>,
) -> AppendStep {
    let (source, _) = RecordBatch::split_from(records).expect("batch was validated");
    while let Reencoded::InProgress(reencoding) = &mut work.batch {
        let budget = cx.partitions.recompression_budget();
        if budget == 0 {
            return AppendStep::Suspended(work);
        }
        match reencoding.step(&source, budget) {
            0 => break,
            bytes => cx.partitions.charge_recompression(bytes),
        }
    }
    let Recompression { validated, batch } = *work;
    let bytes = match batch {
        Reencoded::InProgress(reencoding) => reencoding.finish(&source),
        Reencoded::Finished(bytes) => bytes,
    };

    // The batch may have grown.
    if let Err((error, message)) = check_size(cx.partitions.replica(target.id).config(), bytes.len()) {
        return AppendStep::Done(result.with_error_message(error, message).with_log_start(cx, target.id));
    }
    if !cx.partitions.has_capacity(bytes.len()) {
        return AppendStep::Suspended(Box::new(Recompression { validated, batch: Reencoded::Finished(bytes) }));
    }

    let (batch, _) = RecordBatch::split_from(&bytes).expect("encoder produces a valid batch");
    AppendStep::Done(append_batch(cx, params, target, result, &batch, &validated.reencoded(&batch)))
}

/// Refuses a valid batch of `scanned_bytes` that a schedule cannot deliver.
#[cold]
fn refuse_scheduled(
    cx: &mut Context<'_>,
    target: Target,
    result: PartitionResult,
    rejection: record_batch::BatchRejection,
    scanned_bytes: usize,
) -> AppendStep {
    let scan_cost = scanned_bytes / limits::DECOMPRESSED_BYTES_PER_REENCODED;
    cx.partitions.charge_recompression(limits::REJECTED_BATCH_BYTES + scan_cost);
    AppendStep::Done(result.with_rejection(rejection).with_log_start(cx, target.id))
}

/// Appends a batch in its final encoding, unless its transaction was not verified or its condition is not met.
fn append_batch(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    target: Target,
    result: PartitionResult,
    batch: &RecordBatch<'_>,
    validated: &Validated,
) -> PartitionResult {
    // A forged epoch would make the partition ignore the deliveries of a schedule.
    if validated.producer_id >= schedule::target::PRODUCER_ID_BIT {
        return result.with_error_message(ErrorCode::INVALID_RECORD, "The producer id is reserved for brokers");
    }

    let now = cx.now;
    if validated.is_transactional {
        let Some(verdicts) = params.verdicts else {
            let message = "A transactional batch needs a transactional id";
            return result.with_error_message(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, message);
        };
        if let Err((code, message)) = verification::check(cx, params.version, verdicts, target.id, validated) {
            // The gap in the sequence may be an earlier batch that this broker refused with a retriable error. The
            // producer then gets a retriable error for this batch too, and sends both again in order.
            if code == ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
                && let Err(error) = target.leader(cx).check_refusals(now, batch)
            {
                return result.with_append_error(error);
            }
            return result.with_error_message(code, message);
        }
    }

    // Other topics look the partition up only once.
    let mut leader = target.leader(cx);
    if leader.replica().config().is_conditional {
        if let Some(refused) = conditional::check(cx, target, result.index, batch, validated) {
            return refused;
        }
        leader = target.leader(cx);
    } else if validated.producer_epoch > 0 && validated.base_sequence == 0 && !validated.is_transactional {
        epoch_bumps::report_duplicate(&mut cx.partitions, target.id, batch, cx.actions);
        leader = target.leader(cx);
    }

    match leader.append(now, target.admitted, batch, validated) {
        Ok(appended) => PartitionResult {
            base_offset: appended.base_offset,
            log_append_time_ms: appended.log_append_time_ms,
            log_start_offset: appended.log_start_offset,
            ack: appended.ack,
            commit: leader.replication_point(),
            sole_commit: leader.sole_commit_point(),
            ..result
        },
        Err(error) => result.with_append_error(error).with_log_start(cx, target.id),
    }
}

/// Returns the validation depth for a batch of a topic with `corelog.produce.validation=header`.
pub(super) fn trusted_depth(topic: &str, config: &TopicConfig, records: &[u8]) -> Depth {
    // Validation rejects a batch that has no header or an unknown codec.
    let Ok((batch, _)) = RecordBatch::split_from(records) else { return Depth::AllRecords };
    let Some(compression) = batch.attributes().compression() else { return Depth::AllRecords };

    // Some producers leave the max timestamp to the broker, which needs it for retention and lookups.
    let has_timestamp = config.log_append_time || batch.max_timestamp() != NO_TIMESTAMP;
    if has_timestamp && config.validates_header_only(compression) && !metadata::is_internal(topic) {
        Depth::Header
    } else {
        Depth::AllRecords
    }
}

/// Returns the rules for validating a batch of a topic.
fn rules(produce_version: i16, config: &TopicConfig, depth: Depth, now_ms: i64) -> ProduceRules {
    let defaults = ProduceRules::default();
    ProduceRules {
        produce_version,
        depth,
        keys_required: config.cleanup_policy.compact,
        timestamp_type: config.timestamp_type(),
        now_ms,
        timestamp_before_max_ms: config.timestamp_before_max_ms,
        timestamp_after_max_ms: config.timestamp_after_max_ms,
        decompressed_record_bytes_max: config.max_decompressed_record_bytes,
        // Both recompression and the log cleaner decompress whole batches in memory.
        decompressed_bytes_max: if config.compression.is_some() || config.cleanup_policy.compact {
            config.reencoded_bytes_max().min(defaults.decompressed_bytes_max)
        } else {
            limits::SCANNED_BATCH_BYTES_MAX
        },
        ..defaults
    }
}
