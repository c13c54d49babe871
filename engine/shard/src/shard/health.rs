//! A shard's responses to the control plane, which compares its node with the others.

use alloc::vec::Vec;

use corelog_base::io::Action;
use corelog_base::types::Now;
use corelog_control::message::{ControlMessage, PEER_LATENCY_MAX, ShardProgress, Usage};
use corelog_partition::context::ReplicaContext;

use super::Shard;

/// Smaller partitions count as empty when moves are planned.
const REPORTED_BYTES_MIN: u64 = 1 << 20;

impl Shard {
    pub(super) fn report_progress(&mut self, now: Now, actions: &mut Vec<Action>) {
        let sequence = self.logs.journal_progress();
        let latency = self.logs.take_commit_latency(now.monotonic);

        // Without commits, a disk that has recovered would count as slow or overloaded for good, and a demoted one as healthy.
        if latency >= PEER_LATENCY_MAX || self.replicas.is_demoted(self.node) {
            self.logs.probe_disk(now.monotonic, actions);
        }

        let cx = ReplicaContext::new(now, self.topology, &mut self.logs, &self.metadata, &self.config, actions);
        let unreachable = self.replicas.unreachable_brokers(&cx);
        let progress = ShardProgress { sequence, latency, unreachable };
        self.services.outbox.send(self.topology.control_id(), ControlMessage::Progress(progress.into()), actions);
    }

    pub(super) fn report_usage(&mut self, actions: &mut Vec<Action>) {
        let mut usage = Usage::default();

        // An offline log directory has no capacity.
        let volumes = self.logs.log_dirs.volumes.iter().copied().chain(self.logs.volume());
        let measured = volumes.filter(|volume| volume.total_bytes > 0);
        if let Some(fullest) = measured.min_by_key(|it| u128::from(it.free_bytes) * 1000 / u128::from(it.total_bytes)) {
            usage.used_bytes = fullest.total_bytes.saturating_sub(fullest.free_bytes);
            usage.total_bytes = fullest.total_bytes;
        }

        for log in self.logs.iter().filter(|log| self.replicas.is_leader(log.id())) {
            let bytes: u64 = log.segments().iter().map(|segment| segment.len).sum();
            if bytes >= REPORTED_BYTES_MIN {
                usage.sizes.push((log.topic_id().0, log.index(), bytes));
            }
        }
        usage.truncate();
        self.services.outbox.send(self.topology.control_id(), ControlMessage::Usage(usage.into()), actions);
    }
}
