//! Corrupts the segments of a cluster, and checks their repair.
//!
//! Every batch keeps an intact copy. So the usual checks apply: consumers get all records, and the replicas end up equal.

use corelog_base::types::Offset;
use corelog_metadata::ids::BrokerId;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::log::segment::Segment;
use corelog_wire::record_batch::{HEADER_LEN, RecordBatch};

use super::super::plan::Scenario;
use super::super::snapshots::batches_of;
use super::super::trace;
use super::World;
use super::cluster::TARGET_TOPIC;

impl World {
    /// Returns the topics whose first partition is damaged.
    fn target_topics(&self) -> &'static [&'static str] {
        if self.plan.scenario == Some(Scenario::AllReplicasCorrupt) {
            &[TARGET_TOPIC, "keyed"]
        } else {
            &[TARGET_TOPIC]
        }
    }

    fn target_log(&self, node: usize, topic: &str) -> Option<&PartitionLog> {
        let topic = self.history.metadata.topic_by_name(topic)?;
        let mut logs = self.nodes[node].process.as_ref()?.shards().flat_map(|shard| shard.logs().iter());
        logs.find(|log| (log.topic_id(), log.index()) == (topic.id(), 0))
    }

    fn segment_bytes(&self, node: usize, log: &PartitionLog, segment: &Segment) -> Vec<u8> {
        self.nodes[node]
            .disk
            .as_ref()
            .and_then(|disk| disk.bytes(&log.segment_path(segment.base_offset)))
            .unwrap_or_default()
    }

    /// Damages a sealed segment of each target partition that all replicas have, unless that would destroy the last copy of a batch.
    pub(super) fn corrupt_segment(&mut self, node: usize) {
        for topic in self.target_topics() {
            self.corrupt_segment_of(node, topic);
        }
    }

    fn corrupt_segment_of(&mut self, node: usize, name: &str) {
        let choices = [(); 4].map(|()| self.random.below(1 << 30));
        let Some(log) = self.target_log(node, name) else { return };
        let topic = self.history.metadata.topic_by_id(log.topic_id()).expect("the log was found by its topic");
        let replicated = self.checker.replicated(topic.id(), &topic.partitions()[0]);

        // With few choices, the replicas are often corrupt in the same segment.
        let segments: Vec<_> = sealed(log).filter(|it| it.next_offset <= replicated).take(2).collect();
        let Some(segment) = segments.get(choices[0] % segments.len().max(1)) else { return };
        let old = self.segment_bytes(node, log, segment);
        let batches = batches_of(&old);
        if batches.is_empty() {
            return;
        }

        let chosen = choices[1] % batches.len();
        let size_of = |batches: &[RecordBatch<'_>]| batches.iter().map(RecordBatch::size).sum::<usize>();
        let start = size_of(&batches[..chosen]);
        let at = start + choices[2] % batches[chosen].size();
        let mut new = old.clone();
        match choices[3] % 8 {
            0 if size_of(&batches) == old.len() => new.truncate(at),
            1 | 2 => new[at..size_of(&batches).min(at + 512)].fill(0xa5),
            // Only the neighbours reveal a wrong base offset, and gaps can hide it.
            3 | 4 if segment.cleaned == 0 && !segment.has_gaps => {
                new[start + choices[2] % HEADER_LEN] ^= 1 << (choices[3] / 8 % 8)
            }
            _ => new[at.max(start + size_of_val(&segment.base_offset))] ^= 1,
        }

        let mut position = 0;
        for batch in &batches {
            let is_hit = new.get(position..position + batch.size()) != Some(batch.as_bytes());
            let has_copy = |other| other != node && self.has_intact_copy(other, name, batch);
            if is_hit && !self.history.corrupt_segments.is_empty() && !(0..self.nodes.len()).any(has_copy) {
                return;
            }
            position += batch.size();
        }

        let path = log.segment_path(segment.base_offset);
        trace::record(self.now_us, || {
            format!("node {node}: {path} is corrupt at offset {}", batches[chosen].base_offset())
        });
        self.report.increment("segment corrupted");
        self.nodes[node].disk.as_mut().expect("a process has a disk").corrupt(&path, |bytes| *bytes = new);
        self.history.corrupt_segments.push((BrokerId(node as i32), path));
    }

    fn has_intact_copy(&self, node: usize, name: &str, batch: &RecordBatch<'_>) -> bool {
        let Some(log) = self.target_log(node, name) else { return false };
        if log.config().cleanup_policy.compact {
            // The copy may lack the batch, and must then prove that no other one takes its place.
            return sealed(log).all(|it| is_intact(log, it, &self.segment_bytes(node, log, it)));
        }

        let bytes = self.segment_bytes(node, log, &log.segments()[log.segment_of(Offset(batch.base_offset()))]);
        batches_of(&bytes).iter().any(|other| other.as_bytes() == batch.as_bytes())
    }

    /// Returns whether a segment of `node` still has the damage that was injected into it.
    pub(super) fn has_injected_corruption(&self, node: usize) -> bool {
        let was_damaged = |path| self.history.corrupt_segments.contains(&(BrokerId(node as i32), path));

        self.target_topics().iter().filter_map(|name| self.target_log(node, name)).any(|log| {
            let mut damaged = log.segments().iter().filter(|it| was_damaged(log.segment_path(it.base_offset)));
            damaged.any(|it| !is_intact(log, it, &self.segment_bytes(node, log, it)))
        })
    }

    /// Describes an injected corruption that the scrubber should have had repaired.
    pub(super) fn unrepaired_replica(&self) -> Option<String> {
        let image = &self.history.metadata;
        let mut shards = self.nodes.iter().flat_map(|node| &node.process).flat_map(|process| process.shards());
        if shards.any(|shard| shard.corrupt_replicas() > 0) || image.unrepaired().next().is_some() {
            return Some("a corrupt replica waits for its repair".to_owned());
        }

        self.target_topics().iter().find_map(|name| self.unrepaired_segment(name))
    }

    fn unrepaired_segment(&self, name: &str) -> Option<String> {
        let partition = &self.history.metadata.topic_by_name(name)?.partitions()[0];
        if matches!(self.plan.scenario, Some(Scenario::AllReplicasCorrupt | Scenario::CorruptJournals))
            && !partition.assigned.is_empty()
        {
            return Some("a whole replica was fetched again".to_owned());
        }

        let is_damaged = |node: &usize| self.history.corrupt_segments.iter().any(|(id, _)| id.0 as usize == *node);
        let is_scrubbed =
            |node: &usize| self.nodes[*node].config.scrub.interval_ms <= 1_000 && partition.replicas.len() > 1;
        (0..self.nodes.len()).filter(is_damaged).filter(is_scrubbed).find_map(|node| {
            let log = self.target_log(node, name)?;
            let segment = sealed(log).find(|it| !is_intact(log, it, &self.segment_bytes(node, log, it)))?;
            Some(format!("{} of node {node} is still corrupt", log.segment_path(segment.base_offset)))
        })
    }
}

fn sealed(log: &PartitionLog) -> impl Iterator<Item = &Segment> {
    let is_sealed = |it: &&Segment| it.base_offset < log.written_point().segment;
    log.segments().iter().filter(is_sealed).filter(|it| it.len > 0 && it.base_offset >= log.log_start())
}

/// Returns whether `bytes` have a valid batch for every offset of `segment` that compaction has left.
fn is_intact(log: &PartitionLog, segment: &Segment, bytes: &[u8]) -> bool {
    let mut next = segment.base_offset;
    let mut len = 0;
    let is_compacted = log.config().cleanup_policy.compact;
    for batch in batches_of(bytes) {
        if is_compacted {
            next = next.max(Offset(batch.base_offset()));
        }
        len += batch.size() as u64;
        let has_epoch = log.epochs().epoch_at(next).is_some_and(|it| it.0 == batch.partition_leader_epoch());
        if batch.base_offset() != next.0 || !has_epoch || !batch.has_valid_crc() {
            return false;
        }
        next = Offset(batch.next_offset());
    }
    if is_compacted { len == segment.len && next <= segment.next_offset } else { next == segment.next_offset }
}
