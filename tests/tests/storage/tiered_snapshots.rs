//! A snapshot of a running node must not take or delete the idle partitions of the original.

use corelog_base::types::{Instant, Now};
use corelog_tests::sim::disk::FaultDisk;
use corelog_tests::sim::objects::Objects;
use corelog_tests::sim::tiered_node::TieredNode;
use corelog_wire::ids::TopicId;

const NOW: Now = Now { monotonic: Instant(1_000_000), wall_ms: 1_700_000_000_000 };
const TOPIC: TopicId = TopicId([1; 16]);

fn run_intervals(node: &mut TieredNode, objects: &mut Objects, count: usize) {
    for _ in 0..count {
        node.run_for(100_000, &mut |request| objects.execute(request));
    }
}

fn upload(node: &mut TieredNode, objects: &mut Objects, index: i32) {
    let offset = node.produce(index, 0, &mut |request| objects.execute(request)).unwrap();
    run_intervals(node, objects, 4);
    assert!(node.log(index).log_start().0 > offset);
}

/// Takes a snapshot, lets the original `continue_running`, and then deletes the topic in the snapshot.
fn assert_snapshot_changes_nothing(continue_running: fn(&mut TieredNode, &mut Objects)) {
    let mut objects = Objects::default();
    let mut original = TieredNode::start(FaultDisk::new(512, 1), NOW, TOPIC);
    original.create_topic(2, None);
    upload(&mut original, &mut objects, 0);
    upload(&mut original, &mut objects, 1);

    let disk = original.node.disk.kill(0);
    continue_running(&mut original, &mut objects);
    let before = objects.0.clone();

    let mut snapshot = TieredNode::start(disk, original.node.now, TOPIC);
    run_intervals(&mut snapshot, &mut objects, 10);
    snapshot.delete_topic();
    run_intervals(&mut snapshot, &mut objects, 100);
    assert!(snapshot.node.shard().metadata().image().remote_logs().is_empty());
    assert!(objects.0 == before);
}

#[test]
fn upload_in_one_partition_protects_the_others() {
    assert_snapshot_changes_nothing(|original, objects| upload(original, objects, 0));
}

#[test]
fn idle_topic_is_protected_after_its_next_sweep() {
    assert_snapshot_changes_nothing(|original, objects| run_intervals(original, objects, 22));
}
