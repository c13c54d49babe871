//! Filler records that exhaust disk space or memory.

use std::io::Result;

use corelog_wire::record_batch::{BatchBuilder, NewRecord};

use super::world::World;
use crate::harness::client::{Client, Produced};

/// The single-partition filler topic.
pub(super) const TOPIC: &str = "ballast";
/// Record size, just below the limit of a [`super::world::small`] broker.
pub(super) const RECORD_BYTES: usize = 60_000;

/// Creates the topic.
pub(super) fn prepare(world: &World) {
    let mut client = Client::connect(world.broker.address()).expect("connect");
    assert!(client.create_topic(TOPIC, 1).expect("response").is_none());
}

/// Produces one record.
pub(super) fn write(client: &mut Client) -> Result<Produced> {
    let mut batch = BatchBuilder::new();
    batch.append(&NewRecord { timestamp: 1, value: Some(&[7; RECORD_BYTES]), ..Default::default() });
    client.produce(TOPIC, 0, Some(&batch.build()))
}
