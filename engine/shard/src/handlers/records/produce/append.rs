//! Has one batch inspected, and appends it.

use alloc::boxed::Box;

use corelog_base::config::TopicConfig;
use corelog_base::limits;
use corelog_base::types::Principal;
use corelog_metadata::TopicImage;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{
    BatchRejection, Depth, NO_TIMESTAMP, ProduceRules, RecordBatch, TimestampType, Validated,
};

use super::admission::{AdmittedBatch, Target, check_append};
use super::conditional::Expectation;
use super::inspection::{self, Inspected, Inspection, PendingBatch};
use super::{AppendStep, PartitionResult, ProduceParams, conditional, import, partitioning, verification};
use crate::context::Context;
use crate::epoch_bumps;
use crate::handlers::topics::metadata;
use crate::security::Resource;

/// Validates and appends one partition's batch, resuming `work` if it was suspended.
pub(super) fn append(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    topic: Option<&TopicImage>,
    index: i32,
    records: Option<&[u8]>,
    work: Option<Box<PendingBatch>>,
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
        let inspection = Inspection::new(cx, target);
        if let Some(outcome) = work.into_result(&inspection) {
            return append_inspected(cx, params, AdmittedBatch { target, result, records }, inspection, outcome);
        }
        // Start over, which includes the check of the log capacity.
        return AppendStep::Blocked(records.len());
    }

    let replica = cx.partitions.replica(target.id);
    let config = replica.config();
    let depth =
        if config.trusts_producers { trusted_depth(replica.topic(), config, records) } else { Depth::AllRecords };
    let rules = rules(params.version, config, depth, cx.now.wall_ms);
    let has_record_checks = inspection::has_record_checks(config);
    let codec = config.compression;
    let light = match inspection::validate_light(cx, records, rules) {
        Some(Ok((batch, validated))) => {
            if !has_record_checks && codec.is_none_or(|codec| codec == validated.compression) {
                return AppendStep::Done(append_batch(cx, params, target, result, &batch, &validated, None));
            }
            Some((batch, validated))
        }
        Some(Err(rejection)) => return reject(cx, target, result, rejection),
        None => None,
    };
    inspect(cx, params, AdmittedBatch { target, result, records }, depth, light)
}

/// Continues with a batch that needs more than validation, or is not light. A `light` one is already validated.
#[cold]
fn inspect(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    admitted: AdmittedBatch<'_>,
    depth: Depth,
    light: Option<(RecordBatch<'_>, Validated)>,
) -> AppendStep {
    let inspection = Inspection::new(cx, admitted.target);
    if let Some((batch, validated)) = light
        && let Some(outcome) = inspection.run_light(cx, &batch, validated)
    {
        return append_inspected(cx, params, admitted, inspection, outcome);
    }

    let rules = rules(params.version, cx.partitions.replica(admitted.target.id).config(), depth, cx.now.wall_ms);
    let records = params.request_cx.request.frame.slice_ref(admitted.records);
    AppendStep::AwaitingWorker(Box::new(inspection.offload(records, rules)))
}

#[cold]
fn append_inspected(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    AdmittedBatch { target, result, records }: AdmittedBatch<'_>,
    inspection: Inspection,
    outcome: Result<Inspected, BatchRejection>,
) -> AppendStep {
    let inspected = match outcome {
        Ok(inspected) => inspected,
        Err(rejection) => return reject(cx, target, result, rejection),
    };
    if let Some(matching) = inspected.partitioners {
        return partitioning::restrict(cx, params, target, result, matching);
    }

    let bytes = inspected.recompressed.as_deref().unwrap_or(records);
    if !cx.partitions.has_capacity(bytes.len()) {
        return AppendStep::Suspended(Box::new(PendingBatch::awaiting_capacity(inspection, inspected)));
    }

    // Other batches may have been appended since the validation, and append times must not decrease.
    let mut validated = inspected.validated;
    if let Some((TimestampType::LogAppendTime, time_ms)) = &mut validated.timestamp_patch {
        *time_ms = cx.now.wall_ms;
        validated.max_timestamp = cx.now.wall_ms;
    }

    let (batch, _) = RecordBatch::split_from(bytes).expect("the inspection has parsed or built the header");
    let validated = validated.reencoded(&batch);
    AppendStep::Done(append_batch(cx, params, target, result, &batch, &validated, inspected.expectation.as_ref()))
}

#[cold]
fn reject(cx: &mut Context<'_>, target: Target, result: PartitionResult, rejection: BatchRejection) -> AppendStep {
    cx.partitions.record_invalid(&rejection.counts);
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
    expectation: Option<&Expectation>,
) -> PartitionResult {
    // A forged epoch would make the partition ignore the deliveries of a schedule.
    if validated.producer_id >= corelog_coordinator::schedule::target::PRODUCER_ID_BIT {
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

    if let Some(expectation) = expectation {
        if let Some(refused) = conditional::check(cx, target, result.index, batch, validated, expectation) {
            return refused;
        }
    } else if validated.producer_epoch > 0 && validated.base_sequence == 0 && !validated.is_transactional {
        epoch_bumps::report_duplicate(&mut cx.partitions, target.id, batch, cx.actions);
    }

    if validated.producer_id >= 0
        && let user @ Principal::User(_) = &params.request_cx.session().principal
        && let Err(error) = target.leader(cx).charge_producer(validated, user)
    {
        return result.with_append_error(error).with_log_start(cx, target.id);
    }

    let mut leader = target.leader(cx);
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
