//! Batch header encoding for pre-encoded records.

use super::checksum::crc_combine;
use super::{
    ATTRIBUTES_AT, Attributes, CRC_AT, HEADER_LEN, LENGTH_OVERHEAD, MAGIC, NO_LEADER_EPOCH, NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP,
};

/// The header fields other than length and CRC. See the accessors of [`super::RecordBatch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "documented on the RecordBatch accessors")]
pub struct BatchHeader {
    pub base_offset: i64,
    pub leader_epoch: i32,
    pub attributes: Attributes,
    pub last_offset_delta: i32,
    pub base_timestamp: i64,
    pub max_timestamp: i64,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub base_sequence: i32,
    pub record_count: i32,
}

/// An empty, non-idempotent batch.
impl Default for BatchHeader {
    fn default() -> Self {
        Self {
            base_offset: 0,
            leader_epoch: NO_LEADER_EPOCH,
            attributes: Attributes::default(),
            last_offset_delta: -1,
            base_timestamp: NO_TIMESTAMP,
            max_timestamp: NO_TIMESTAMP,
            producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
            base_sequence: NO_SEQUENCE,
            record_count: 0,
        }
    }
}

impl BatchHeader {
    /// Encodes the header from the payload's length (below 2 GiB) and CRC32C, so that a payload can be reused without
    /// rereading it.
    pub fn encode(&self, payload_len: usize, payload_crc: u32) -> [u8; HEADER_LEN] {
        let mut header = self.encode_without_crc(payload_len);
        let crc = crc_combine(&header[ATTRIBUTES_AT..], payload_crc, payload_len);
        header[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
        header
    }

    /// The header without its CRC.
    pub(super) fn encode_without_crc(&self, payload_len: usize) -> [u8; HEADER_LEN] {
        let length = i32::try_from(HEADER_LEN - LENGTH_OVERHEAD + payload_len).expect("a batch is below 2 GiB");
        let mut header = [0; HEADER_LEN];
        let mut rest = &mut header[..];
        put(&mut rest, self.base_offset.to_be_bytes());
        put(&mut rest, length.to_be_bytes());
        put(&mut rest, self.leader_epoch.to_be_bytes());
        put(&mut rest, MAGIC.to_be_bytes());
        put(&mut rest, [0; 4]); // the CRC
        put(&mut rest, self.attributes.0.to_be_bytes());
        put(&mut rest, self.last_offset_delta.to_be_bytes());
        put(&mut rest, self.base_timestamp.to_be_bytes());
        put(&mut rest, self.max_timestamp.to_be_bytes());
        put(&mut rest, self.producer_id.to_be_bytes());
        put(&mut rest, self.producer_epoch.to_be_bytes());
        put(&mut rest, self.base_sequence.to_be_bytes());
        put(&mut rest, self.record_count.to_be_bytes());
        assert!(rest.is_empty(), "header is incomplete");
        header
    }
}

fn put<const N: usize>(rest: &mut &mut [u8], bytes: [u8; N]) {
    let (to, tail) = core::mem::take(rest).split_at_mut(N);
    to.copy_from_slice(&bytes);
    *rest = tail;
}

#[cfg(test)]
mod tests {
    use super::super::{BatchBuilder, NewRecord, RecordBatch};
    use super::*;

    #[test]
    fn encoded_header_matches_builder() {
        let mut builder = BatchBuilder::new().producer(7, 1, 99);
        for value in [&b"one"[..], b"two", b"three"] {
            builder.append(&NewRecord { timestamp: 5, value: Some(value), ..Default::default() });
        }
        let batch = builder.build();
        let (view, _) = RecordBatch::split_from(&batch).unwrap();
        let header = BatchHeader {
            last_offset_delta: 2,
            base_timestamp: 5,
            max_timestamp: 5,
            producer_id: 7,
            producer_epoch: 1,
            base_sequence: 99,
            record_count: 3,
            ..Default::default()
        };
        assert_eq!(header.encode(view.payload().len(), crc32c::crc32c(view.payload())), *view.header());
    }
}
