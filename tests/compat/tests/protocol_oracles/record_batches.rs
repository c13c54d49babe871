//! Differential tests of the record batch format.

use corelog_wire::compression::Compression;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, ProduceRules, RecordBatch, validate};
use kafka_protocol::records::{self as other, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions};
use proptest::prelude::*;

/// A record that owns its bytes.
#[derive(Clone, Debug, PartialEq)]
struct OwnedRecord {
    timestamp: i64,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

fn any_record() -> impl Strategy<Value = OwnedRecord> {
    let bytes = || prop::option::of(prop::collection::vec(any::<u8>(), 0..300));
    // The oracle requires unique UTF-8 header keys.
    let headers = prop::collection::btree_map("[a-z]{0,8}", bytes(), 0..4)
        .prop_map(|headers| headers.into_iter().map(|(key, value)| (key.into_bytes(), value)).collect());
    (0i64..4_000_000_000_000, bytes(), bytes(), headers).prop_map(|(timestamp, key, value, headers)| OwnedRecord {
        timestamp,
        key,
        value,
        headers,
    })
}

fn build(mut builder: BatchBuilder, records: &[OwnedRecord]) -> Vec<u8> {
    for record in records {
        let headers: Vec<_> = record.headers.iter().map(|(key, value)| (&key[..], value.as_deref())).collect();
        let key = record.key.as_deref();
        let value = record.value.as_deref();
        builder.append(&NewRecord { timestamp: record.timestamp, key, value, headers: &headers });
    }
    builder.build()
}

fn read(bytes: &[u8]) -> Vec<OwnedRecord> {
    let (batch, rest) = RecordBatch::split_from(bytes).unwrap();
    assert!(rest.is_empty());
    let payload = batch.decompressed_payload(64 << 20).unwrap();
    let records = batch.records(&payload).enumerate().map(|(index, record)| {
        let record = record.unwrap();
        assert_eq!(record.offset, batch.base_offset() + index as i64);
        OwnedRecord {
            timestamp: record.timestamp,
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: record.headers.map(|(key, value)| (key.to_vec(), value.map(<[u8]>::to_vec))).collect(),
        }
    });
    records.collect()
}

fn other_codec(compression: Compression) -> other::Compression {
    match compression {
        Compression::None => other::Compression::None,
        Compression::Gzip => other::Compression::Gzip,
        Compression::Snappy => other::Compression::Snappy,
        Compression::Lz4 => other::Compression::Lz4,
        Compression::Zstd => other::Compression::Zstd,
    }
}

fn other_record(record: &OwnedRecord, index: usize) -> other::Record {
    let bytes = |bytes: &Option<Vec<u8>>| bytes.clone().map(bytes::Bytes::from);
    other::Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: 3,
        producer_id: 77,
        producer_epoch: 2,
        timestamp_type: other::TimestampType::Creation,
        offset: index as i64,
        sequence: 1000 + index as i32,
        timestamp: record.timestamp,
        key: bytes(&record.key),
        value: bytes(&record.value),
        headers: record
            .headers
            .iter()
            .map(|(key, value)| (String::from_utf8(key.clone()).unwrap().into(), bytes(value)))
            .collect(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn oracle_decodes_our_batches(
        records in prop::collection::vec(any_record(), 1..20),
        compression in prop::sample::select(&Compression::ALL[..]),
    ) {
        let builder = BatchBuilder::new().leader_epoch(3).producer(77, 2, 1000);
        let batch = build(builder.compression(compression, None), &records);
        let mut bytes = bytes::Bytes::from(batch);
        let sets = RecordBatchDecoder::decode_all(&mut bytes).unwrap();
        prop_assert_eq!(sets.len(), 1);
        prop_assert_eq!(sets[0].compression, other_codec(compression));
        let expected: Vec<_> =
            records.iter().enumerate().map(|(index, record)| other_record(record, index)).collect();
        prop_assert_eq!(&sets[0].records, &expected);
    }

    #[test]
    fn accepts_oracle_batches(
        records in prop::collection::vec(any_record(), 1..20),
        compression in prop::sample::select(&Compression::ALL[..]),
    ) {
        let theirs: Vec<_> =
            records.iter().enumerate().map(|(index, record)| other_record(record, index)).collect();
        let options = RecordEncodeOptions { version: 2, compression: other_codec(compression) };
        let mut bytes = bytes::BytesMut::new();
        RecordBatchEncoder::encode(&mut bytes, &theirs, &options).unwrap();
        let rules = ProduceRules { timestamp_after_max_ms: i64::MAX, ..ProduceRules::default() };
        let (batch, validated) = validate(&bytes, &rules).unwrap();
        prop_assert_eq!(batch.partition_leader_epoch(), 3);
        prop_assert_eq!(validated.record_count as usize, records.len());
        prop_assert_eq!(validated.timestamp_patch, None);
        prop_assert_eq!(validated.compression, compression);
        let producer = (validated.producer_id, validated.producer_epoch, validated.base_sequence);
        prop_assert_eq!(producer, (77, 2, 1000));
        let max = records.iter().map(|record| record.timestamp).max().unwrap();
        let first = records.iter().position(|record| record.timestamp == max).unwrap();
        prop_assert_eq!(validated.max_timestamp, max);
        prop_assert_eq!(validated.offset_delta_of_max_timestamp as usize, first);
        prop_assert_eq!(read(&bytes), records);
    }
}
