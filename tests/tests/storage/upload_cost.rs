//! The cost of an upload to the object store must not depend on the number of segments.

use corelog_base::store::{StoreRequest, StoreResponse};
use corelog_base::types::{Instant, Now};
use corelog_metadata::remote::RemoteSegment;
use corelog_tests::harness::by_tier;
use corelog_tests::sim::disk::FaultDisk;
use corelog_tests::sim::objects::Objects;
use corelog_tests::sim::tiered_node::TieredNode;
use corelog_tiering::backup::Reader;
use corelog_tiering::format::{Manifest, SegmentIndex};
use corelog_tiering::keys::{self, Entry};
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::crc_of;

const NOW: Now = Now { monotonic: Instant(1_000_000), wall_ms: 1_700_000_000_000 };
const TOPIC: TopicId = TopicId([1; 16]);
/// The XML around one name in a listing of S3.
const LISTING_ENTRY_BYTES: usize = 50;

/// Returns a node whose partition has `count` remote segments of one offset each.
fn node_with_segments(count: i64) -> (TieredNode, Objects) {
    let index = SegmentIndex::default().encode();
    let mut objects = Objects::default();
    let mut plan = Manifest::default();
    for offset in 0..count {
        let segment = RemoteSegment {
            base_offset: offset,
            end_offset: offset + 1,
            max_timestamp_ms: NOW.wall_ms,
            topic_id: TOPIC.0,
            index_bytes: index.len() as u32,
            index_crc: crc_of(&index),
            ..RemoteSegment::default()
        };
        objects.0.insert(keys::index(&keys::segment(&segment, 0)), index.clone());
        plan.segments.push(segment);
    }
    objects.0.insert(Entry::Plan.key(TOPIC, 0), plan.encode());

    let mut node = TieredNode::start(FaultDisk::new(512, 1), NOW, TOPIC);
    node.create_topic(1, Some(TOPIC));
    let is_restored = (0..10_000).any(|_| {
        node.run_for(100_000, &mut |request| objects.execute(request));
        Reader(&|request| objects.read(&request)).is_restored(TOPIC, 0).unwrap()
    });
    assert!(is_restored, "{:?}", node.node.messages);

    node.set_source(None);
    node.run_for(100_000, &mut |request| objects.execute(request));
    (node, objects)
}

/// Returns the mean requests and bytes of `uploads` with one small record each, after `segments` earlier ones.
fn mean_cost(segments: i64, uploads: i64) -> (f64, f64) {
    let (mut node, mut objects) = node_with_segments(segments);
    let mut requests = 0;
    let mut bytes = 0;
    let store = &mut |request: StoreRequest| {
        requests += 1;
        if let StoreRequest::InStore { request, .. } = &request {
            // The identity is checked with a request of its own.
            requests += 1;
            bytes += if let StoreRequest::Put { data, .. } = &**request { data.len() } else { 0 };
        }

        let prefix_bytes = request.key().len();
        let response = objects.execute(request).unwrap();
        match &response {
            StoreResponse::Done => {}
            StoreResponse::Data(data) => bytes += data.len(),
            StoreResponse::Names(names) => {
                requests += names.len() / 1_000;
                bytes += names.iter().map(|name| LISTING_ENTRY_BYTES + prefix_bytes + name.len()).sum::<usize>();
            }
        }
        Ok(response)
    };

    for offset in segments..segments + uploads {
        assert_eq!(node.produce(0, 0, store), Ok(offset));
        let is_offloaded = (0..100).any(|_| {
            node.run_for(50_000, store);
            node.log(0).log_start().0 > offset
        });
        assert!(is_offloaded, "offset {offset}");
    }

    let saved = Reader(&|request| objects.read(&request)).partition(TOPIC, 0).unwrap().manifest.unwrap();
    assert!(saved.segments == node.log(0).remote().unwrap().segments);
    (requests as f64 / uploads as f64, bytes as f64 / uploads as f64)
}

/// Each run is long enough to include a scan of the directory.
#[test]
fn upload_after_many_segments_costs_at_most_twice_as_much_as_after_10() {
    let segments = by_tier(1_000, 2_000, 100_000);
    let (few_requests, few_bytes) = mean_cost(9, 3);
    let (many_requests, many_bytes) = mean_cost(segments, segments / 3 + 10);

    println!("10 segments: {few_requests:.1} requests, {few_bytes:.0} bytes");
    println!("{segments} segments: {many_requests:.1} requests, {many_bytes:.0} bytes");
    assert!(many_requests <= 2.0 * few_requests && many_bytes <= 2.0 * few_bytes);
}
