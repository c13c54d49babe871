//! Connects tiered storage to the metadata log and the group coordinator.

use alloc::vec::Vec;

use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_base::io::Action;
use corelog_base::types::Now;
use corelog_control::message::ControlMessage;
use corelog_metadata::MetadataRecord;
use corelog_metadata::encoding::split;
use corelog_partition::context::ReplicaContext;
use corelog_partition::transactions::partition_of;

use super::Shard;
use crate::handlers::messages::ShardMessage;

impl Shard {
    #[inline(never)]
    pub(super) fn poll_tiering(&mut self, now: Now, actions: &mut Vec<Action>) {
        let mut cx = ReplicaContext::new(now, self.topology, &mut self.logs, &self.metadata, &self.config, actions);
        let records = self.replicas.poll_tiering(&mut cx);
        self.send_submissions(&records, actions);

        if let Some(used) = self.replicas.tiering().poll_usage() {
            for to in self.topology.others() {
                self.services.outbox.send(to, ShardMessage::RemoteUsage(used), actions);
            }
        }

        let image = self.metadata.image();
        if self.replicas.tiering().poll_group_offsets()
            && let Some(topic) = image.topic_by_name(OFFSETS_TOPIC)
        {
            let offsets = self.services.coordinator.stats().flat_map(|group| {
                let index = partition_of(group.group(), topic.partitions().len() as i32);
                group.offsets().map(move |it| (index, group.group(), it.topic, it.partition, it.offset.0))
            });
            self.replicas.tiering().save_group_offsets(image, offsets, actions);
        }
    }

    /// Passes records to the control plane, which does not respond.
    pub(super) fn send_submissions(&mut self, records: &[MetadataRecord], actions: &mut Vec<Action>) {
        for records in split(records) {
            self.services.outbox.send(self.topology.control_id(), ControlMessage::Submit(records.to_vec()), actions);
        }
    }
}
