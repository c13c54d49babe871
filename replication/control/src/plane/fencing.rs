//! Decides when brokers that have failed may be fenced.
//!
//! Fencing removes a broker from all ISRs. If the remaining members have failed too, but the controller has not noticed
//! yet, they become the only replicas that may lead, and the partition waits for them even after the others return. That is
//! the usual course of a total outage: a node that restarts is noticed at once, one that stays away only when its session
//! expires. Brokers that are fenced together, in contrast, all stay eligible (KIP-966).
//!
//! Invariant: an ISR shrinks only if a remaining member has responded since the failure, or if a session timeout has passed.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use corelog_base::types::Instant;
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::BrokerId;

use super::Context;

/// The brokers that wait to be fenced.
#[derive(Default)]
pub(super) struct PendingFencing {
    /// The time at which each failure was noticed.
    failed_at: BTreeMap<BrokerId, Instant>,
}

impl PendingFencing {
    /// Records that `failed` are the unfenced brokers that have failed. Returns whether they may be fenced now.
    ///
    /// `healthy` are the brokers whose latest heartbeat is healthy and from their registered process. The wait counts up to
    /// `quorum_heard_at`, as sessions do, so that the session of a silent broker has expired by its end.
    pub(super) fn update(
        &mut self,
        cx: &mut Context<'_>,
        failed: &[BrokerId],
        healthy: &[BrokerId],
        quorum_heard_at: Instant,
    ) -> bool {
        self.failed_at.retain(|id, _| failed.contains(id));
        if self.failed_at.len() < failed.len() {
            // The responses show which of the other brokers are running.
            cx.log.quorum.ping();
        }
        for id in failed {
            self.failed_at.entry(*id).or_insert(cx.now);
        }

        let Some(&since) = self.failed_at.values().max() else { return false };
        let has_responded = |id| id == cx.log.local().id || cx.links.last_received(id).is_some_and(|at| at > since);
        let is_confirmed = |id| healthy.contains(&id) && has_responded(id);
        quorum_heard_at >= since + cx.session_timeout() || !strands_partition(cx.log.image(), failed, is_confirmed)
    }
}

/// Returns whether fencing `failed` would leave a partition whose only candidates for leadership are not confirmed.
fn strands_partition(image: &MetadataImage, failed: &[BrokerId], is_confirmed: impl Fn(BrokerId) -> bool) -> bool {
    let others = image.brokers().values().filter(|broker| !broker.is_fenced && !failed.contains(&broker.id));
    let unconfirmed: Vec<_> = others.map(|broker| broker.id).filter(|id| !is_confirmed(*id)).collect();
    if unconfirmed.is_empty() {
        return false;
    }

    for topic in image.topics() {
        for partition in topic.partitions() {
            let mut remaining = partition.isr.iter().filter(|id| !failed.contains(id));
            let count = remaining.clone().count();

            // Below the minimum ISR, the fenced members stay eligible.
            let loses_candidates = count < partition.isr.len() && count >= image.min_isr(topic, partition);
            if loses_candidates && remaining.all(|id| unconfirmed.contains(id)) {
                return true;
            }
        }
    }
    false
}
