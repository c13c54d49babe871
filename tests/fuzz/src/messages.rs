//! Fuzz targets for the wire protocol: messages, frames, record batches and codecs.
//!
//! Anything that decodes must round-trip.

use std::collections::BTreeSet;

use corelog_client::group_member::subscription::{Partitions, Subscription, decode_assignment};
use corelog_wire::array::Array;
use corelog_wire::compression::{Compression, CompressionError, Reader, compress, decompress};
use corelog_wire::consumer_offsets::{GroupMetadataValue, Key, OffsetCommitValue};
use corelog_wire::consumer_protocol::assignment::ConsumerProtocolAssignment;
use corelog_wire::consumer_protocol::subscription::{ConsumerProtocolSubscription, subscribed_topics};
use corelog_wire::decoder::Decoder;
use corelog_wire::frame::frame_length;
use corelog_wire::header::RequestHeader;
use corelog_wire::record_batch::{
    Depth, ProduceRules, RecordBatch, TimestampType, batches, find_max_timestamp, find_offset_by_timestamp, validate,
};

use corelog_wire_testing::{Convert, Entry, entries};

/// Decompression limit for these targets.
const DECOMPRESSED_BYTES_MAX: usize = 256 * 1024;

thread_local! {
    static ENTRIES: Vec<Entry> = entries();
}

/// Memory bound of a round trip: a fixed number of bytes, and a multiple of the input length.
const MEMORY_MAX: (usize, usize) = (64 * 1024, 512);

/// Round-trips a message within the memory bound. The first byte is the version.
pub fn message(input: &[u8], convert: Convert) {
    let Some((version, bytes)) = input.split_first() else { return };
    let used = allocation_counter::measure(|| round_trip(convert, i16::from(*version), bytes));
    let allowed = MEMORY_MAX.0 + MEMORY_MAX.1 * bytes.len();
    assert!(used.bytes_max <= allowed as u64, "{} bytes took {} of memory", bytes.len(), used.bytes_max);
}

fn round_trip(convert: Convert, version: i16, bytes: &[u8]) {
    if let Ok((_, written)) = convert(bytes, version, version) {
        let written = written.expect("a decoded value can be encoded");
        assert_eq!(convert(&written, version, version), Ok((0, Ok(written))));
    }
}

/// Round-trips a length-prefixed request frame.
pub fn request_frame(input: &[u8]) {
    let Some((prefix, rest)) = input.split_first_chunk() else { return };
    let Ok(length) = frame_length(*prefix, 1 << 20) else { return };
    let frame = &rest[..length.min(rest.len())];
    let mut decoder = Decoder::new(frame);
    let Ok(header) = RequestHeader::decode(&mut decoder) else { return };
    let Some(api) = header.api() else { return };
    ENTRIES.with(|entries| {
        let entry = entries.iter().find(|entry| entry.api.served == Some(api) && entry.is_request);
        let entry = entry.expect("every API has a request");
        round_trip(entry.convert, header.request_api_version, decoder.rest());
    });
}

/// Round-trips `__consumer_offsets` records and consumer protocol messages, which start with a version or type.
pub fn version_prefixed(input: &[u8]) {
    let written = match Key::from_bytes(input) {
        Ok(Key::OffsetCommit(key)) => Some((Key::OffsetCommit(key), key.to_bytes())),
        Ok(Key::GroupMetadata(key)) => Some((Key::GroupMetadata(key), key.to_bytes())),
        Ok(Key::Other(_)) | Err(_) => None,
    };
    if let Some((key, written)) = written {
        let written = written.expect("a decoded value can be encoded");
        assert_eq!(Key::from_bytes(&written), Ok(key));
    }
    let Some(version) = input.first_chunk().map(|version| i16::from_be_bytes(*version)) else { return };
    if let Ok(value) = OffsetCommitValue::from_bytes(input) {
        let written = value.to_bytes(version).expect("a decoded value can be encoded");
        assert_eq!(OffsetCommitValue::from_bytes(&written), Ok(value));
    }
    if let Ok(value) = GroupMetadataValue::from_bytes(input) {
        let written = value.to_bytes(version).expect("a decoded value can be encoded");
        assert_eq!(GroupMetadataValue::from_bytes(&written), Ok(value));
    }
    // Unknown newer versions are decoded as the newest known one.
    let newest = version.min(3);
    if let Ok(subscription) = ConsumerProtocolSubscription::from_bytes(input) {
        let written = subscription.to_bytes(newest).expect("a decoded value can be encoded");
        assert_eq!(written[2..], input[2..written.len()]);
        assert_eq!(subscribed_topics(input), Ok(subscription.topics));
    }
    if let Ok(assignment) = ConsumerProtocolAssignment::from_bytes(input) {
        let written = assignment.to_bytes(newest).expect("a decoded value can be encoded");
        assert_eq!(written[2..], input[2..written.len()]);
    }
}

/// Compares the client's subscription and assignment decoders with those of the wire crate.
pub fn group_member(input: &[u8]) {
    let read = Subscription::decode(input);
    if let Ok(expected) = ConsumerProtocolSubscription::from_bytes(input) {
        let read = read.expect("the client reads every subscription");
        assert!(read.topics.iter().map(|topic| &**topic).eq(expected.topics.iter().collect::<BTreeSet<_>>()));
        let owned = expected.owned_partitions.iter().map(|it| (it.topic, it.partitions));
        assert!(is_same(&read.owned, owned));
        assert!(read.generation.is_none_or(|generation| generation >= 0));
    }
    let read = decode_assignment(input);
    if let Ok(expected) = ConsumerProtocolAssignment::from_bytes(input) {
        let assigned = expected.assigned_partitions.iter().map(|it| (it.topic, it.partitions));
        assert!(is_same(&read.expect("the client reads every assignment"), assigned));
    }
}

/// Returns true if `read` holds exactly the distinct, non-negative partitions of `expected`.
fn is_same<'a>(read: &Partitions, expected: impl Iterator<Item = (&'a str, Array<'a, i32>)>) -> bool {
    let expected =
        expected.flat_map(|(topic, partitions)| partitions.into_iter().map(move |partition| (topic, partition)));
    let expected: BTreeSet<_> = expected.filter(|(_, partition)| *partition >= 0).collect();
    read.iter().map(|(topic, partition)| (&**topic, *partition)).eq(expected)
}

/// Validates and iterates over record batches, both as given and with corrected CRCs.
pub fn record_batches(input: &[u8]) {
    let mut size = 0;
    for batch in batches(input) {
        let Ok(batch) = batch else { break };
        size += batch.size();
        record_batch(&batch);
        let mut bytes = batch.as_bytes().to_vec();
        let crc = crc32c::crc32c(&bytes[21..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        let (batch, rest) = RecordBatch::split_from(&bytes).expect("only the checksum changed");
        assert!(rest.is_empty() && batch.has_valid_crc());
        record_batch(&batch);
    }
    assert!(size <= input.len());
}

fn record_batch(batch: &RecordBatch<'_>) {
    for depth in [Depth::Header, Depth::PlainRecords, Depth::AllRecords] {
        for keys_required in [false, true] {
            let rules = ProduceRules {
                produce_version: 13,
                depth,
                keys_required,
                timestamp_type: if keys_required { TimestampType::LogAppendTime } else { TimestampType::CreateTime },
                now_ms: 1_700_000_000_000,
                timestamp_before_max_ms: i64::MAX,
                timestamp_after_max_ms: 3_600_000,
                decompressed_bytes_max: DECOMPRESSED_BYTES_MAX,
                decompressed_record_bytes_max: if keys_required { 1_000 } else { usize::MAX },
                records_max: 100_000,
            };
            if let Ok((validated_batch, validated)) = validate(batch.as_bytes(), &rules) {
                assert!(batch.has_valid_crc());
                assert_eq!(validated.size, batch.size());
                assert_eq!(validated_batch.as_bytes(), batch.as_bytes());
                assert!(validated.record_count > 0);
                if depth == Depth::AllRecords {
                    let payload =
                        batch.decompressed_payload(DECOMPRESSED_BYTES_MAX).expect("a valid batch decompresses");
                    assert!(batch.records(&payload).all(|record| record.is_ok()), "a valid batch has valid records");
                }
            }
        }
    }
    let _ = find_offset_by_timestamp(batch, batch.base_timestamp(), batch.base_offset(), DECOMPRESSED_BYTES_MAX);
    let _ = find_max_timestamp(batch, batch.base_offset(), DECOMPRESSED_BYTES_MAX);
    let Ok(payload) = batch.decompressed_payload(DECOMPRESSED_BYTES_MAX) else { return };
    for record in batch.records(&payload) {
        let Ok(record) = record else { break };
        let headers = record.headers.len();
        assert_eq!(record.headers.count(), headers);
    }
}

/// Decompresses the input, then round-trips it as uncompressed data.
pub fn codec(compression: Compression, input: &[u8]) {
    let whole = decompress(compression, input, DECOMPRESSED_BYTES_MAX);
    assert_eq!(whole.as_ref().ok(), read_in_pieces(compression, input).as_ref(), "the size of the reads matters");
    match whole {
        Ok(bytes) => assert!(bytes.len() <= DECOMPRESSED_BYTES_MAX),
        Err(CompressionError::TooLarge { bytes_max }) => assert_eq!(bytes_max, DECOMPRESSED_BYTES_MAX),
        Err(CompressionError::Corrupt(codec)) => assert_eq!(codec, compression),
    }
    let mut compressed = Vec::new();
    compress(compression, None, input, &mut compressed);
    assert_eq!(decompress(compression, &compressed, input.len()).as_deref(), Ok(input));
    if let Some(less) = input.len().checked_sub(1) {
        assert!(decompress(compression, &compressed, less).is_err());
    }
}

fn read_in_pieces(compression: Compression, input: &[u8]) -> Option<Vec<u8>> {
    let mut reader = Reader::new(compression, input, DECOMPRESSED_BYTES_MAX);
    let mut output = Vec::new();
    let mut piece = [0; 61];
    loop {
        match reader.read(&mut piece).ok()? {
            0 => return Some(output),
            count => output.extend(&piece[..count]),
        }
    }
}
