//! Reports a shard's load to the metadata shard, which requests the moves that even it out.

use alloc::format;
use alloc::vec::Vec;

use corelog_base::io::{Action, LogLevel};
use corelog_base::types::{Instant, METADATA_SHARD, Micros, Now, ShardId};
use corelog_control::message::ControlMessage;
use corelog_metadata::MetadataRecord;
use corelog_partition::shard_balance::{ShardBalancer, ShardLoad};

use super::Shard;
use crate::handlers::messages::ShardMessage;

/// A shard's part in balancing its node.
#[derive(Default)]
pub(super) struct Balance {
    measured_at: Option<Instant>,
    /// The last measurement.
    pub(super) load: u64,
    /// Used on the metadata shard only.
    balancer: ShardBalancer,
}

impl Shard {
    /// Measures the load if that is due.
    pub(super) fn report_load(&mut self, now: Now, actions: &mut Vec<Action>) {
        let interval = Micros::from_millis(self.config.replication.shard_balance_interval_ms);
        if self.topology.shard_count == 1 || interval == Micros::ZERO || self.shutdown.has_begun() {
            return;
        }
        let elapsed = now.monotonic.saturating_duration_since(*self.balance.measured_at.get_or_insert(now.monotonic));
        if elapsed < interval {
            return;
        }

        let load = self.replicas.measure_load(&self.logs, elapsed);
        self.balance.measured_at = Some(now.monotonic);
        self.balance.load = load.total;
        if self.topology.is_metadata_shard() {
            self.handle_load(METADATA_SHARD, load, actions);
        } else {
            self.services.outbox.send(METADATA_SHARD, ShardMessage::Load(load), actions);
        }
    }

    pub(super) fn handle_load(&mut self, from: ShardId, load: ShardLoad, actions: &mut Vec<Action>) {
        let image = self.metadata.image();
        let moves = self.balance.balancer.handle_report(image, self.topology.shard_count, from, load);
        if moves.is_empty() || self.shutdown.has_begun() {
            return;
        }

        let message = format!("moving {} replicas to shards with less load", moves.len());
        actions.push(Action::Log { level: LogLevel::Info, message });
        let records = [MetadataRecord::MoveToShards { broker_id: self.node, moves }].into();
        self.services.outbox.send(self.topology.control_id(), ControlMessage::Submit(records), actions);
    }
}
