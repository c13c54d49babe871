//! Records that nobody needs, to fill disks and memory with.

use std::io::Result;

use corelog_wire::record_batch::{BatchBuilder, NewRecord};

use super::world::World;
use crate::harness::client::{Client, Produced};

/// Their topic, with one partition.
pub(super) const TOPIC: &str = "ballast";
/// Bytes of each; [`super::world::small`] brokers take no more.
pub(super) const RECORD_BYTES: usize = 60_000;

/// Makes the topic.
pub(super) fn prepare(world: &World) {
    let mut client = Client::connect(world.broker.address()).expect("a connection");
    assert!(client.create_topic(TOPIC, 1).expect("an answer").is_none());
}

/// Writes one.
pub(super) fn write(client: &mut Client) -> Result<Produced> {
    let mut batch = BatchBuilder::new();
    batch.append(&NewRecord { timestamp: 1, value: Some(&[7; RECORD_BYTES]), ..Default::default() });
    client.produce(TOPIC, 0, Some(&batch.build()))
}
