//! The configs, headers and checkpoint format of scheduled delivery, which is Corelog's own (`docs/schedules.md`).

use alloc::string::String;
use alloc::vec::Vec;

use crate::array::Array;
use crate::decoder::DecodeError;
use crate::ids::TopicId;
use crate::record_batch::conditional::parse_expected_offset as parse_decimal;
use crate::record_batch::{BatchBuilder, ControlRecord, ControlType, NewRecord, Record, RecordBatch};
use crate::versioned;

/// The topic config that makes a topic a schedule, and names the topic that receives its records.
pub const TARGET_CONFIG: &str = "corelog.schedule.target";
/// The topic config with the delay in milliseconds of records that lack [`DELIVER_AT_HEADER`].
pub const DELAY_CONFIG: &str = "corelog.schedule.delay.ms";
/// The header with a record's due time: Unix milliseconds as decimal text.
pub const DELIVER_AT_HEADER: &str = "corelog-deliver-at";
/// The header by which a later record with the same key replaces or cancels a pending one.
pub const ID_HEADER: &str = "corelog-schedule-id";

/// The maximum size of the records of a schedule's batch, after decompression.
pub const BATCH_BYTES_MAX: usize = 16 << 20;

/// The limit on the records of a produced batch, which a schedule indexes in one step.
pub const BATCH_RECORDS_MAX: usize = 32_768;

/// The limit on the headers of all those records.
pub const BATCH_HEADERS_MAX: usize = 1 << 19;

/// The control record type of a [`CheckpointValue`]. Kafka numbers its types from 0, and clients skip unknown ones.
pub const CHECKPOINT_TYPE: i16 = 0x4353;

/// The configs of a schedule, as a client sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The value of [`TARGET_CONFIG`].
    pub target: String,
    /// The value of [`DELAY_CONFIG`].
    pub delay_ms: i64,
}

impl Settings {
    /// Reads them from a topic's described keys and values. Returns `None` unless it is a schedule.
    pub fn from_configs<'a>(configs: impl Iterator<Item = (&'a str, Option<&'a str>)> + Clone) -> Option<Self> {
        let value = |name| configs.clone().find(|(key, _)| *key == name)?.1;
        let target = value(TARGET_CONFIG).filter(|target| !target.is_empty())?;
        Some(Self { target: target.into(), delay_ms: value(DELAY_CONFIG).and_then(|it| it.parse().ok()).unwrap_or(0) })
    }
}

/// A scheduling header with an invalid value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MalformedHeader {
    /// The due time is null, negative, too large or not decimal text.
    #[error("The header {DELIVER_AT_HEADER} must be the milliseconds since the epoch, as decimal text")]
    DeliverAt,
    /// The id is null.
    #[error("The header {ID_HEADER} must not be null")]
    Id,
}

/// Returns whether a record has [`ID_HEADER`].
pub fn has_id(record: &Record<'_>) -> bool {
    { record.headers }.any(|(name, _)| name == ID_HEADER.as_bytes())
}

/// The scheduling headers of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScheduleHeaders<'a> {
    /// The value of [`DELIVER_AT_HEADER`], not negative.
    pub deliver_at_ms: Option<i64>,
    /// The value of [`ID_HEADER`].
    pub id: Option<&'a [u8]>,
}

impl<'a> ScheduleHeaders<'a> {
    /// Reads them from all headers of a record. Of a repeated header, the last counts.
    ///
    /// # Errors
    /// Any occurrence has an invalid value.
    pub fn parse(headers: impl IntoIterator<Item = (&'a [u8], Option<&'a [u8]>)>) -> Result<Self, MalformedHeader> {
        let mut parsed = Self::default();
        for (name, value) in headers {
            if name == DELIVER_AT_HEADER.as_bytes() {
                parsed.deliver_at_ms = Some(value.and_then(parse_decimal).ok_or(MalformedHeader::DeliverAt)?);
            } else if name == ID_HEADER.as_bytes() {
                parsed.id = Some(value.ok_or(MalformedHeader::Id)?);
            }
        }
        Ok(parsed)
    }

    /// Returns whether `record`, which has these headers, only cancels another and is never delivered.
    pub fn is_cancellation(&self, record: &Record<'_>) -> bool {
        self.id.is_some() && record.value.is_none()
    }

    /// Returns the due time in Unix milliseconds, given the record's append time and the topic's delay.
    pub fn due_ms(&self, appended_ms: i64, delay_ms: i64) -> i64 {
        self.deliver_at_ms.unwrap_or(appended_ms.saturating_add(delay_ms))
    }
}

message! {
    versions 0-0, flexible none;

    /// The progress of a schedule's partition, which its leader appends to it as a control record.
    pub struct CheckpointValue<'a> {
        /// All records below this offset are finished.
        start_offset: i64 [0],
        /// The other records that were delivered.
        delivered: Array<'a, DeliveredRange> [0],
        /// The round of deliveries that starts with this checkpoint. There is at most one.
        rounds: Array<'a, Round> [0],
    }

    /// The records below an offset that are due up to some time.
    pub struct DeliveredRange {
        /// Records from this offset on are not included.
        end_offset: i64 [0],
        /// The topic's delay from which the due times were computed.
        delay_ms: i64 [0],
        /// The last due time that is included.
        last_due_ms: i64 [0],
        /// The last offset that is included among the records with that due time.
        last_offset: i64 [0],
    }

    /// A set of records that is delivered with one batch per partition of the target.
    pub struct Round {
        /// The round has the pending records of this range.
        range: DeliveredRange [0],
        /// The target.
        target_id: TopicId [0],
        /// The number of the target's partitions over which the records are distributed.
        target_partitions: i32 [0],
        /// The producer id of the batches.
        producer_id: i64 [0],
        /// Their producer epoch, which no other round of this producer id has.
        producer_epoch: i16 [0],
    }
}

impl<'a> CheckpointValue<'a> {
    /// Reads a batch. Returns `None` unless it is a checkpoint.
    pub fn from_batch(batch: &RecordBatch<'a>) -> Option<Result<Self, DecodeError>> {
        if !batch.attributes().is_control() {
            return None;
        }
        let record = batch.records(batch.payload()).next()?.ok()?;
        if ControlRecord::parse(&record)?.control_type != ControlType::Other(CHECKPOINT_TYPE) {
            return None;
        }
        Some(versioned::read(record.value.unwrap_or_default()))
    }

    /// Returns the control batch that stores the checkpoint.
    pub fn to_batch(&self, now_ms: i64) -> Vec<u8> {
        let mut key = [0; 4];
        key[2..].copy_from_slice(&CHECKPOINT_TYPE.to_be_bytes());
        let value = versioned::write(0, 0, self).expect("version 0 has every field");

        let mut builder = BatchBuilder::new().control(true).log_append_time(now_ms);
        builder.append(&NewRecord { timestamp: now_ms, key: Some(&key), value: Some(&value), headers: &[] });
        builder.build()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(values: &[Option<&str>]) -> Result<i64, MalformedHeader> {
        let headers = values.iter().map(|value| (DELIVER_AT_HEADER.as_bytes(), value.map(str::as_bytes)));
        ScheduleHeaders::parse(headers).map(|headers| headers.due_ms(100, 20))
    }

    #[test]
    fn the_last_header_or_else_the_delay_gives_the_due_time() {
        assert_eq!(due(&[]), Ok(120));
        assert_eq!(due(&[Some("0")]), Ok(0));
        assert_eq!(due(&[Some("7"), Some("9223372036854775807")]), Ok(i64::MAX));
        assert_eq!(ScheduleHeaders::default().due_ms(1, i64::MAX), i64::MAX);
    }

    #[test]
    fn malformed_headers_are_refused() {
        for text in ["", "-1", "+1", " 1", "1.0", "1e3", "soon", "9223372036854775808"] {
            assert_eq!(due(&[Some(text), Some("1")]), Err(MalformedHeader::DeliverAt), "{text:?}");
        }
        assert_eq!(due(&[None]), Err(MalformedHeader::DeliverAt));
        assert_eq!(ScheduleHeaders::parse([(ID_HEADER.as_bytes(), None)]), Err(MalformedHeader::Id));
    }

    #[test]
    fn the_checkpoint_format_is_unchanged() {
        let range = DeliveredRange { end_offset: 2, delay_ms: 3, last_due_ms: 4, last_offset: 5 };
        let target_id = TopicId([6; 16]);
        let rounds = [Round { range, target_id, target_partitions: 7, producer_id: 8, producer_epoch: 9 }];
        let delivered = [range];
        let value = CheckpointValue { start_offset: 1, delivered: (&delivered).into(), rounds: (&rounds).into() };

        let bytes = value.to_batch(10);
        let (batch, _) = RecordBatch::split_from(&bytes).unwrap();
        assert_eq!(CheckpointValue::from_batch(&batch), Some(Ok(value)));

        let record = batch.records(batch.payload()).next().unwrap().unwrap();
        let range = [2_i64, 3, 4, 5].map(i64::to_be_bytes).concat();
        let one = 1_i32.to_be_bytes();
        let round = [&range, &[6; 16][..], &7_i32.to_be_bytes(), &8_i64.to_be_bytes(), &[0, 9]].concat();
        assert_eq!(record.key, Some(&b"\0\0CS"[..]));
        assert_eq!(record.value.unwrap(), [&[0, 0][..], &1_i64.to_be_bytes(), &one, &range, &one, &round].concat());
    }
}
