//! The target of a schedule: its limits, and the batches that it receives.
//!
//! The limits are checked when a record is produced to the schedule. A record that was accepted is delivered even if they
//! have changed since, so that no record is lost or blocks the others.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, ScheduleConfig, TopicConfig};
use corelog_base::types::{Now, ProducerEpoch};
use corelog_metadata::{MetadataImage, TopicImage};
use corelog_partition::{Admitted, LeaderHandle, ReplicaHandle};
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::partitioner::{PARTITIONER_CONFIG, Partitioner, partition_of};
use corelog_wire::record_batch::conditional::EXPECTED_OFFSET_HEADER;
use corelog_wire::record_batch::{
    self, BatchBuilder, BatchRejection, Depth, HEADER_LEN, ProduceRules, Record, RecordBatch, RecordError,
};
use corelog_wire::schedule::{BATCH_BYTES_MAX, BATCH_HEADERS_MAX, BATCH_RECORDS_MAX, Round, ScheduleHeaders};

use super::entry::Entry;

/// Set in the producer ids of schedules. The controller allocates ids from 0, and imported ones have bit 62, so no client
/// has an id from this value on.
pub const PRODUCER_ID_BIT: i64 = 1 << 61;
/// Limit on the targets in a chain of schedules. It bounds the work of authorizing a write and of checking a new target.
pub const DOWNSTREAM_MAX: usize = 32;

/// Returns the topics that receive the records of `topic`: its target, the target of that, and so on. Returns `None` if
/// there are more than [`DOWNSTREAM_MAX`].
pub fn downstream<'a>(image: &'a MetadataImage, topic: &str) -> Option<Vec<&'a str>> {
    let target_of = |name: &str| ScheduleConfig::target_of(image.topic_by_name(name)?.configs());
    let mut targets = Vec::new();
    let mut next = target_of(topic);
    while let Some(target) = next
        && !targets.contains(&target)
    {
        if targets.len() == DOWNSTREAM_MAX {
            return None;
        }
        targets.push(target);
        next = target_of(target);
    }
    Some(targets)
}

/// A target as it is now.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) id: TopicId,
    pub(super) partitions: i32,
    config: TopicConfig,
}

impl Target {
    pub(super) fn new(broker: &BrokerConfig, topic: &TopicImage) -> Self {
        let (config, _) = broker.topic_defaults.with_stored(topic.configs());
        Self { id: topic.id(), partitions: topic.partitions().len() as i32, config }
    }

    /// Looks up the target of a schedule. The error is the reason why nothing can be delivered.
    pub(super) fn of(
        broker: &BrokerConfig,
        image: &MetadataImage,
        schedule: ReplicaHandle<'_>,
    ) -> Result<Self, String> {
        let name = schedule.config().schedule.target.as_deref().expect("a schedule has a target");
        let topic = image.topic_by_name(name).ok_or_else(|| format!("its target {name} does not exist"))?;

        // Concurrent changes, each valid by itself, can form a loop.
        if ScheduleConfig::is_in_loop(schedule.topic(), image) {
            return Err(format!("its target {name} leads back to it"));
        }
        Ok(Self::new(broker, topic))
    }

    pub(super) fn batch_bytes_max(&self) -> usize {
        batch_bytes_max(&self.config)
    }

    /// Builds the batch of one partition in a round. Its records have the timestamp `now_ms`.
    pub(super) fn build_batch(&self, round: &Round, entries: &[Entry], now_ms: i64) -> Vec<u8> {
        let mut builder = BatchBuilder::new().producer(round.producer_id, round.producer_epoch, 0);
        if let Some((codec, level)) = self.config.target_compression(Compression::None) {
            builder = builder.compression(codec, level);
        }
        for entry in entries {
            entry.append_to(&mut builder, now_ms);
        }
        builder.build()
    }
}

fn batch_bytes_max(config: &TopicConfig) -> usize {
    config.message_bytes_max().min(usize::try_from(config.segment_bytes).unwrap_or(usize::MAX))
}

/// Returns the target partition of a record. Records without a key go to one partition, which changes with each round.
pub(super) fn partition_in(round: &Round, entry: &Entry) -> i32 {
    match entry.key() {
        Some(key) => partition_of(key, round.target_partitions as usize),
        None => {
            let turn = round.producer_id.wrapping_add(round.producer_epoch.into());
            turn.rem_euclid(round.target_partitions.into()) as i32
        }
    }
}

/// Appends a round's batch to a partition of the target, unless that already has it.
///
/// # Errors
/// The batch cannot be stored now. The schedule retries after any error.
pub fn append(now: Now, leader: &mut LeaderHandle<'_>, admitted: Admitted, bytes: &[u8]) -> Result<(), ErrorCode> {
    let replica = leader.replica();
    let rules = ProduceRules {
        depth: Depth::PlainRecords,
        timestamp_type: replica.config().timestamp_type(),
        now_ms: now.wall_ms,
        timestamp_after_max_ms: i64::MAX,
        ..ProduceRules::default()
    };
    let (batch, validated) = record_batch::validate(bytes, &rules).map_err(|rejection| rejection.code)?;

    // A round has one batch for this partition, and a later round starts only after that is committed.
    if replica.producer_epoch(batch.producer_id()) >= Some(ProducerEpoch(batch.producer_epoch())) {
        return Ok(());
    }

    if bytes.len() as u64 > replica.config().bounds.message_bytes_max {
        return Err(ErrorCode::MESSAGE_TOO_LARGE);
    }
    if !leader.has_capacity(bytes.len()) {
        return Err(ErrorCode::REQUEST_TIMED_OUT);
    }
    leader.append(now, admitted, &batch, &validated).map_err(|error| error.code())?;
    Ok(())
}

/// Returns the config of a schedule's target. The broker's defaults stand in for a target that does not exist.
pub fn config_of(broker: &BrokerConfig, image: &MetadataImage, target: &str) -> TopicConfig {
    image.topic_by_name(target).map_or_else(|| broker.topic_defaults.clone(), |topic| Target::new(broker, topic).config)
}

/// Checks a valid batch, with its decompressed `payload`, that a client sends to a schedule. `config` is that of `target`.
///
/// # Errors
/// `INVALID_RECORD` for a malformed header or a record that the target would refuse, and `MESSAGE_TOO_LARGE`.
#[cold]
pub fn check_produced(
    target: &str,
    config: &TopicConfig,
    batch: &RecordBatch<'_>,
    payload: &[u8],
) -> Result<(), BatchRejection> {
    let may_be_too_large = HEADER_LEN + payload.len() > batch_bytes_max(config);
    let mut headers = 0;
    for (index, record) in (0..).zip(batch.records(payload)) {
        let record = record?;
        headers += record.headers.len();
        if payload.len() > BATCH_BYTES_MAX || index as usize >= BATCH_RECORDS_MAX || headers > BATCH_HEADERS_MAX {
            return Err(too_large());
        }

        if let Err((code, message)) = check_record(&record, (target, config), may_be_too_large) {
            // With record errors, the Java producer would not split a batch that is too large.
            let is_invalid = code == ErrorCode::INVALID_RECORD;
            let record_errors = is_invalid.then(|| RecordError { index, message: message.clone() });
            return Err(BatchRejection {
                record_errors: record_errors.into_iter().collect(),
                ..BatchRejection::new(code, message)
            });
        }
    }
    Ok(())
}

/// Returns the rejection of a batch that exceeds the limits of a schedule.
pub fn too_large() -> BatchRejection {
    let message = format!(
        "The records of a schedule's batch are limited to {BATCH_BYTES_MAX} bytes, {BATCH_RECORDS_MAX} records and \
         {BATCH_HEADERS_MAX} headers"
    );
    BatchRejection::new(ErrorCode::MESSAGE_TOO_LARGE, message)
}

fn check_record(
    record: &Record<'_>,
    (target, config): (&str, &TopicConfig),
    may_be_too_large: bool,
) -> Result<(), (ErrorCode, String)> {
    let invalid = |message| (ErrorCode::INVALID_RECORD, message);
    let headers = ScheduleHeaders::parse(record.headers).map_err(|error| invalid(error.to_string()))?;
    if headers.is_cancellation(record) {
        return Ok(());
    }

    if config.cleanup_policy.compact && record.key.is_none() {
        return Err(invalid(format!("The compacted target {target} cannot accept a message without key")));
    }
    if config.is_conditional && { record.headers }.any(|(name, _)| name == EXPECTED_OFFSET_HEADER.as_bytes()) {
        return Err(invalid(format!(
            "A scheduled record cannot have {EXPECTED_OFFSET_HEADER} for the target {target}"
        )));
    }
    if let Some(allowed) = config.allowed_partitioners()
        && !allowed.contains(Partitioner::Murmur2)
        && config.is_tied_to_partition(record)
    {
        return Err(invalid(format!(
            "A schedule delivers by murmur2, but the target {target} has {PARTITIONER_CONFIG}={allowed}"
        )));
    }
    if may_be_too_large {
        let size = BatchBuilder::size_with_only(record);
        let max = batch_bytes_max(config);
        if size > max {
            let message = format!(
                "The record ({size} bytes, uncompressed) is larger than the max message size of the target {target}, \
                 which is {max}"
            );
            return Err((ErrorCode::MESSAGE_TOO_LARGE, message));
        }
    }
    Ok(())
}
