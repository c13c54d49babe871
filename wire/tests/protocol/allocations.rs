//! Allocation tests: decoding never allocates, and encoding allocates a bounded number of times regardless of record
//! size.

use bytes::Bytes;
use corelog_wire::api::fetch::{FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData};
use corelog_wire::api::metadata::MetadataRequest;
use corelog_wire::api::produce::ProduceRequest;
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::Decoder;
use corelog_wire::encoder::Segments;
use corelog_wire::frame::encode_response;
use corelog_wire::header::RequestHeader;
use corelog_wire::message::Message;
use corelog_wire::primitives::Records;

fn allocations(work: impl FnOnce()) -> u64 {
    allocation_counter::measure(work).count_total
}

/// Reads a message and every partition in it.
fn walk(api: &str, bytes: &[u8], version: i16) -> usize {
    let mut decoder = Decoder::new(bytes);
    match api {
        "ProduceRequest" => {
            let Ok(request) = ProduceRequest::decode(&mut decoder, version) else { return 0 };
            let partitions = request.topic_data.iter().flat_map(|topic| topic.partition_data);
            partitions.map(|partition| partition.records.map_or(0, <[u8]>::len)).sum()
        }
        "FetchRequest" => {
            let Ok(request) = FetchRequest::decode(&mut decoder, version) else { return 0 };
            request.topics.iter().map(|topic| topic.partitions.iter().count()).sum()
        }
        "MetadataRequest" => {
            let Ok(request) = MetadataRequest::decode(&mut decoder, version) else { return 0 };
            request.topics.iter().flatten().map(|topic| topic.name.map_or(0, str::len)).sum()
        }
        _ => RequestHeader::decode(&mut decoder).map_or(0, |header| header.client_id.map_or(0, str::len)),
    }
}

#[test]
fn decoding_allocates_nothing() {
    // Check that the allocation counter works.
    assert_eq!(allocations(|| drop(std::hint::black_box(vec![1_u8]))), 1);
    let mut walked = 0;
    for (entry, version) in corelog_wire_testing::every_version() {
        for seed in 0..=255_u8 {
            let choices: Vec<u8> =
                (0..300_u32).map(|index| (index * 37 + u32::from(seed) * index) as u8 ^ seed).collect();
            let mut bytes = corelog_wire_testing::generate(&entry, version, &choices, seed % 2 == 0);
            let name = entry.name();
            assert_eq!(allocations(|| walked += walk(&name, &bytes, version)), 0);
            assert_eq!(allocations(|| assert_eq!((entry.decode)(&bytes, version), Ok(0))), 0, "{name}");
            if let Some(middle) = bytes.len().checked_sub(1).map(|last| last / 2) {
                bytes[middle] = 0xff;
                assert_eq!(allocations(|| walked += walk(&name, &bytes, version)), 0);
                let decode = || _ = std::hint::black_box((entry.decode)(&bytes, version));
                assert_eq!(allocations(decode), 0, "{name}");
            }
        }
    }
    assert!(walked > 1000, "generated messages are too small");
}

#[test]
fn fetch_response_allocations_are_bounded() {
    let batches = vec![Bytes::from(vec![7; 1 << 20]); 3];
    let partitions: Vec<_> = (0..4)
        .map(|partition_index| PartitionData {
            partition_index,
            records: Some(Records::Segments(&batches)),
            ..Default::default()
        })
        .collect();
    let responses = [FetchableTopicResponse { partitions: (&partitions).into(), ..Default::default() }];
    let response = FetchResponse { responses: (&responses).into(), ..Default::default() };
    let mut segments = Segments::new();
    let count = allocations(|| segments = encode_response(1, ApiKey::Fetch, 17, &response).unwrap());
    assert!(count <= 8, "{count} allocations");
    assert_eq!(segments.len(), 1 + 4 * 3 + 3 + 1);
}
