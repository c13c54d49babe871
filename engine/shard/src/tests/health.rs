//! The commit latency that a shard reports.

use corelog_base::types::ShardId;
use corelog_control::message::{ControlMessage, PEER_LATENCY_MAX};

use crate::handlers::messages::Message;
use crate::server::testing::{TestBroker, batch};
use crate::shard::Event;

#[test]
fn idle_shard_renews_a_latency_that_would_prevent_demotions() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    host.send_produce(id, "t", 1, &batch(&["v"]));
    host.advance_ms(60);
    host.commit();

    let now = host.now.monotonic;
    assert!(host.logs().take_commit_latency(now) >= PEER_LATENCY_MAX);
    let from = host.shard().topology().control_id();
    host.poll_shard(ShardId(0), Event::Message { from, message: Message(ControlMessage::Probe.into()) });
    host.commit();
    assert!(host.logs().take_commit_latency(now) < PEER_LATENCY_MAX);
}
