//! Record batch builder.
//!
//! Space for the header is reserved up front, so an uncompressed batch is built in place.

use alloc::vec;
use alloc::vec::Vec;

use super::checksum::crc_of;
use super::varint::{varint_len, varlong_len, write_varint, write_varlong};
use super::{
    ATTRIBUTES_AT, Attributes, BatchHeader, CRC_AT, HEADER_LEN, NO_LEADER_EPOCH, NO_PRODUCER_EPOCH, NO_PRODUCER_ID,
    NO_SEQUENCE, NO_TIMESTAMP, Record, TimestampType,
};
use crate::compression::{Compression, compress};

/// A record to write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewRecord<'a> {
    /// In Unix milliseconds, [`NO_TIMESTAMP`] for none.
    pub timestamp: i64,
    /// The key.
    pub key: Option<&'a [u8]>,
    /// The value.
    pub value: Option<&'a [u8]>,
    /// Keys and values of the headers, in their order.
    pub headers: &'a [(&'a [u8], Option<&'a [u8]>)],
}

/// Collects records and writes them as one batch. The defaults are those of a plain producer: offset 0, no leader epoch,
/// no compression, no producer id.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    base_offset: i64,
    leader_epoch: i32,
    attributes: Attributes,
    compression: Compression,
    compression_level: Option<i32>,
    producer_id: i64,
    producer_epoch: i16,
    base_sequence: i32,
    base_timestamp: i64,
    max_timestamp: i64,
    append_time: Option<i64>,
    delete_horizon: Option<i64>,
    record_count: i32,
    last_offset_delta: i32,
    /// A header placeholder followed by the records.
    bytes: Vec<u8>,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self::new()
    }
}

impl BatchBuilder {
    /// A builder without records.
    pub fn new() -> Self {
        Self::with_capacity(HEADER_LEN)
    }

    /// A builder that has room for a batch of `capacity` bytes before compression.
    pub fn with_capacity(capacity: usize) -> Self {
        let mut bytes = Vec::with_capacity(capacity);
        bytes.extend_from_slice(&[0; HEADER_LEN]);
        Self {
            base_offset: 0,
            leader_epoch: NO_LEADER_EPOCH,
            attributes: Attributes::default(),
            compression: Compression::None,
            compression_level: None,
            producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
            base_sequence: NO_SEQUENCE,
            base_timestamp: NO_TIMESTAMP,
            max_timestamp: NO_TIMESTAMP,
            append_time: None,
            delete_horizon: None,
            record_count: 0,
            last_offset_delta: -1,
            bytes,
        }
    }

    /// Sets the offset of the first record.
    #[must_use]
    pub fn base_offset(mut self, base_offset: i64) -> Self {
        self.base_offset = base_offset;
        self
    }

    /// Sets the partition leader epoch.
    #[must_use]
    pub fn leader_epoch(mut self, leader_epoch: i32) -> Self {
        self.leader_epoch = leader_epoch;
        self
    }

    /// Sets the codec and level. `None` selects the default level.
    #[must_use]
    pub fn compression(mut self, compression: Compression, level: Option<i32>) -> Self {
        self.compression = compression;
        self.compression_level = level;
        self
    }

    /// Sets the idempotent producer's fields.
    #[must_use]
    pub fn producer(mut self, producer_id: i64, producer_epoch: i16, base_sequence: i32) -> Self {
        self.producer_id = producer_id;
        self.producer_epoch = producer_epoch;
        self.base_sequence = base_sequence;
        self
    }

    /// Marks the batch as part of a transaction.
    #[must_use]
    pub fn transactional(mut self, on: bool) -> Self {
        self.attributes = self.attributes.with_transactional(on);
        self
    }

    /// Marks the batch as a control batch.
    #[must_use]
    pub fn control(mut self, on: bool) -> Self {
        self.attributes = self.attributes.with_control(on);
        self
    }

    /// Uses LogAppendTime with this timestamp, in Unix milliseconds.
    #[must_use]
    pub fn log_append_time(mut self, append_time: i64) -> Self {
        self.append_time = Some(append_time);
        self
    }

    /// Sets the time in Unix milliseconds after which compaction may drop tombstones and markers (KIP-534). Must be
    /// called before the first append.
    #[must_use]
    pub fn delete_horizon(mut self, horizon: i64) -> Self {
        assert_eq!(self.record_count, 0, "delete horizon must be set before appending");
        self.delete_horizon = Some(horizon);
        self
    }

    /// Appends a record at the next offset.
    pub fn append(&mut self, record: &NewRecord<'_>) {
        self.append_at(self.next_offset_delta(), record);
    }

    /// Appends a record at `offset_delta`, which must exceed the previous one. Allows the offset gaps that compaction
    /// creates.
    pub fn append_at(&mut self, offset_delta: i32, record: &NewRecord<'_>) {
        self.append_fields(offset_delta, record.timestamp, record.key, record.value, record.headers.iter().copied());
    }

    /// Like [`Self::append_at`], for headers that are not in a slice. A slice takes 32 bytes for a header that a client
    /// can send in two.
    pub fn append_fields<'a>(
        &mut self,
        offset_delta: i32,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + Clone,
    ) {
        assert!(offset_delta > self.last_offset_delta, "offsets increase within a batch");
        if self.record_count == 0 {
            self.base_timestamp = self.delete_horizon.unwrap_or(timestamp);
        }
        self.max_timestamp = self.max_timestamp.max(timestamp);
        self.last_offset_delta = offset_delta;
        self.record_count += 1;

        let timestamp_delta = timestamp.wrapping_sub(self.base_timestamp);
        let body_len = body_len(timestamp_delta, offset_delta, key, value, headers.clone());
        let out = &mut self.bytes;
        write_varint(length(body_len), out);
        let body_start = out.len();
        out.push(0);
        write_varlong(timestamp_delta, out);
        write_varint(offset_delta, out);
        write_nullable(key, out);
        write_nullable(value, out);
        write_varint(length(headers.clone().count()), out);
        for (key, value) in headers {
            write_nullable(Some(key), out);
            write_nullable(value, out);
        }
        assert_eq!(out.len() - body_start, body_len, "record length was miscalculated");
    }

    /// The offset delta that follows the last one.
    pub fn next_offset_delta(&self) -> i32 {
        self.last_offset_delta.checked_add(1).expect("a batch has at most 2^31 offsets")
    }

    /// The size in bytes of an uncompressed batch that holds only `record`.
    pub fn size_with_only(record: &Record<'_>) -> usize {
        let body_len = body_len(0, 0, record.key, record.value, record.headers);
        HEADER_LEN + varint_len(length(body_len)) + body_len
    }

    /// Extends the batch's offset range past its last record, as compaction does.
    #[must_use]
    pub fn last_offset_delta(mut self, last_offset_delta: i32) -> Self {
        assert!(last_offset_delta >= self.last_offset_delta, "last offset precedes the last record");
        self.last_offset_delta = last_offset_delta;
        self
    }

    /// The number of records appended.
    pub fn record_count(&self) -> i32 {
        self.record_count
    }

    /// The current size in bytes before compression.
    pub fn uncompressed_size(&self) -> usize {
        self.bytes.len()
    }

    /// Writes the batch.
    pub fn build(mut self) -> Vec<u8> {
        let mut batch = core::mem::take(&mut self.bytes);
        if self.compression != Compression::None {
            let plain = core::mem::replace(&mut batch, vec![0; HEADER_LEN]);
            compress(self.compression, self.compression_level, &plain[HEADER_LEN..], &mut batch);
        }
        self.write_header(&mut batch);
        batch
    }

    fn write_header(&self, batch: &mut [u8]) {
        let attributes =
            self.attributes.with_compression(self.compression).with_delete_horizon(self.delete_horizon.is_some());
        let (attributes, max_timestamp) = match self.append_time {
            Some(append_time) => (attributes.with_timestamp_type(TimestampType::LogAppendTime), append_time),
            None => (attributes, self.max_timestamp),
        };
        let header = BatchHeader {
            base_offset: self.base_offset,
            leader_epoch: self.leader_epoch,
            attributes,
            last_offset_delta: self.last_offset_delta,
            base_timestamp: self.base_timestamp,
            max_timestamp,
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            base_sequence: self.base_sequence,
            record_count: self.record_count,
        };
        let payload_len = batch.len() - HEADER_LEN;
        batch[..HEADER_LEN].copy_from_slice(&header.encode_without_crc(payload_len));
        let crc = crc_of(&batch[ATTRIBUTES_AT..]);
        batch[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
    }
}

/// The bytes of a record after its length.
fn body_len<'a>(
    timestamp_delta: i64,
    offset_delta: i32,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
) -> usize {
    let mut header_count = 0;
    let mut headers_len = 0;
    for (key, value) in headers {
        header_count += 1;
        headers_len += nullable_len(Some(key)) + nullable_len(value);
    }

    1 // the attributes
        + varlong_len(timestamp_delta)
        + varint_len(offset_delta)
        + nullable_len(key)
        + nullable_len(value)
        + varint_len(length(header_count))
        + headers_len
}

fn length(length: usize) -> i32 {
    i32::try_from(length).expect("a batch is below 2 GiB")
}

fn nullable_len(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varint_len(length(bytes.len())) + bytes.len())
}

fn write_nullable(bytes: Option<&[u8]>, out: &mut Vec<u8>) {
    write_varint(bytes.map_or(-1, |bytes| length(bytes.len())), out);
    out.extend_from_slice(bytes.unwrap_or(&[]));
}
