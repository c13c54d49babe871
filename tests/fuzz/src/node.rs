//! Runs a broker on the simulated disk.

use corelog_base::config::{BrokerConfig, MemoryBudget};
use corelog_base::types::{Instant, Now};
use corelog_shard::shard::Event;
use corelog_tests::sim::disk::FaultDisk;
use corelog_tests::sim::node::Node;
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use corelog_wire::api::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};

/// Shortly after the fixtures in `tests/formats` were written.
const NOW: Now = Now { monotonic: Instant(1_000_000), wall_ms: 1_700_000_000_100 };

/// The configuration with which the fixtures were written.
pub(crate) fn config() -> BrokerConfig {
    let mut config = BrokerConfig::default();
    for (key, value) in [
        ("corelog.segment.bytes.min", "4096"),
        ("message.max.bytes", "8192"),
        ("corelog.journal.file.bytes", "32768"),
        ("corelog.journal.files.max", "4"),
        ("corelog.metadata.journal.file.bytes", "16384"),
        ("log.retention.check.interval.ms", "1000"),
    ] {
        config.set(key, value).expect("the key is known");
    }
    config.validate().expect("the settings fit together");
    config.memory = MemoryBudget::from_total(1 << 20);
    config
}

/// Starts a broker. Returns `None` if recovery rejects the data directory.
pub(crate) fn start(disk: FaultDisk, shards: u32, accept_loss: bool) -> Option<Node> {
    start_with(disk, &config(), shards, accept_loss)
}

/// Like [`start`], with another configuration.
pub(crate) fn start_with(disk: FaultDisk, config: &BrokerConfig, shards: u32, accept_loss: bool) -> Option<Node> {
    let started = Node::start_with(disk, config, NOW, accept_loss, shards);
    let (mut node, _) = started.inspect_err(|(_, error)| assert!(!error.message.is_empty())).ok()?;
    run_until_idle(&mut node);
    Some(node)
}

/// Completes all pending I/O, messages and connection closes.
pub(crate) fn run_until_idle(node: &mut Node) {
    node.run_until_idle();
    while let Some(connection) = node.closed.pop() {
        node.event(Event::ConnectionClosed { connection });
        node.run_until_idle();
    }
    assert_ne!(node.fatal.as_deref(), Some(""), "a fatal error needs a message");
}

pub(crate) fn advance_time(node: &mut Node, us: u64) {
    node.advance_time_us(us);
    run_until_idle(node);
}

/// Fetches from each partition and searches it by timestamp, then allows time for index repair.
pub(crate) fn read_all(node: &mut Node) {
    let connection = node.connect();
    let image = node.shard().metadata().image();
    let topics: Vec<_> =
        image.topics().map(|topic| (topic.name().to_owned(), topic.partitions().len() as i32)).collect();
    for (name, partitions) in topics {
        for partition in 0..partitions.min(4) {
            for timestamp in [-2, 1_700_000_000_005] {
                let wanted = [ListOffsetsPartition { partition_index: partition, timestamp, ..Default::default() }];
                let topics = [ListOffsetsTopic { name: &name, partitions: (&wanted).into() }];
                let request = ListOffsetsRequest { topics: (&topics).into(), ..Default::default() };
                node.send(connection, 5, &request);
                run_until_idle(node);
            }
            for fetch_offset in [0, 7, 25, 33, 38] {
                let wanted =
                    [FetchPartition { partition, fetch_offset, partition_max_bytes: 20_000, ..Default::default() }];
                let topics = [FetchTopic { topic: &name, partitions: (&wanted).into(), ..Default::default() }];
                let request = FetchRequest { max_bytes: 20_000, topics: (&topics).into(), ..Default::default() };
                node.send(connection, 11, &request);
                run_until_idle(node);
            }
        }
    }
    advance_time(node, 2_000_000);
}

/// Shuts down cleanly, which writes everything back.
pub(crate) fn stop(node: &mut Node) {
    node.stop();
    run_until_idle(node);
    advance_time(node, 10_000_000);
}
