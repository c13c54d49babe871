//! The durable state of a share partition, and the operations that its leader and coordinator exchange (KIP-932).

#![expect(missing_docs, reason = "rkyv derives undocumented fields for enum variants with named fields")]

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::internal_topics::SHARE_STATE_TOPIC;
use corelog_metadata::MetadataImage;
use corelog_wire::ids::TopicId;
use corelog_wire::share_group_state as wire;
use rkyv::{Archive, Deserialize, Serialize};

use crate::transactions::partition_of;

/// The value of an offset, epoch or count that is not set.
pub const UNSET: i32 = -1;

/// Identifies a share partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct StateKey {
    /// The id of the consumed topic.
    pub topic_id: [u8; 16],
    /// The index of the consumed partition.
    pub partition: i32,
    /// The share group's id.
    pub group: String,
}

impl StateKey {
    /// Returns the key of a group's state for one partition.
    pub fn new(group: &str, topic_id: TopicId, partition: i32) -> Self {
        Self { topic_id: topic_id.0, partition, group: group.into() }
    }

    /// Returns the number of entries that a key of `group` counts as against limits. Every key copies the group id.
    pub fn weight(group: &str) -> usize {
        1 + group.len() / 256
    }

    /// Returns the partition whose leader is the coordinator, if the state topic exists. Kafka chooses the same one.
    pub fn coordinator(&self, image: &MetadataImage) -> Option<(TopicId, i32)> {
        let topic = image.topic_by_name(SHARE_STATE_TOPIC)?;
        let key = format!("{}:{}:{}", self.group, TopicId(self.topic_id), self.partition);
        Some((topic.id(), partition_of(&key, topic.partitions().len() as i32)))
    }
}

/// The stored state of a record, with Kafka's codes. Acquisitions are not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum DeliveryState {
    /// May be delivered.
    Available = 0,
    /// A consumer has processed it.
    Acknowledged = 2,
    /// Waits to be written to the dead-letter topic.
    Archiving = 3,
    /// Will not be delivered again, although no consumer has accepted it.
    Archived = 4,
}

/// The offsets `first..=last`, all in the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StateBatch {
    /// The first offset.
    pub first: i64,
    /// The last offset, inclusive.
    pub last: i64,
    /// The state of each record.
    pub state: DeliveryState,
    /// The delivery count of each record.
    pub deliveries: i16,
}

impl StateBatch {
    /// Returns `None` if the range, count or state is invalid.
    pub fn from_wire(batch: wire::StateBatch) -> Option<Self> {
        let state = match batch.delivery_state {
            0 => DeliveryState::Available,
            2 => DeliveryState::Acknowledged,
            3 => DeliveryState::Archiving,
            4 => DeliveryState::Archived,
            _ => return None,
        };
        let wire::StateBatch { first_offset: first, last_offset: last, delivery_count: deliveries, .. } = batch;
        let is_valid = 0 <= first && first <= last && last < i64::MAX && deliveries >= 0;
        is_valid.then_some(Self { first, last, state, deliveries })
    }

    /// Returns the batch in Kafka's form.
    pub fn to_wire(self) -> wire::StateBatch {
        wire::StateBatch {
            first_offset: self.first,
            last_offset: self.last,
            delivery_state: self.state as i8,
            delivery_count: self.deliveries,
        }
    }
}

/// The state of a share partition, or a change to it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ShareState {
    /// Raised by every initialization. Fences writes that are based on an earlier state.
    pub state_epoch: i32,
    /// Fences the writes of earlier partition leaders.
    pub leader_epoch: i32,
    /// All records below it are finished. [`UNSET`] until the reset policy has been applied.
    pub start_offset: i64,
    /// In a complete state: ascending, disjoint and not below the start offset.
    pub batches: Vec<StateBatch>,
}

/// The precedence of a batch where several overlap. The fields are compared in order, and the greatest wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    deliveries: i16,
    state: DeliveryState,
    /// Distinguishes batches that are otherwise equal.
    index: usize,
}

impl ShareState {
    /// Applies a change. The start offset never decreases. Where batches overlap, the higher delivery count wins, and
    /// then the later state, so a repeated change has no effect.
    pub fn merge(&mut self, leader_epoch: i32, start_offset: i64, changed: &[StateBatch]) {
        self.leader_epoch = self.leader_epoch.max(leader_epoch);
        self.start_offset = self.start_offset.max(start_offset);

        // Each batch has one edge at its first offset, and one after its last.
        let mut edges = Vec::new();
        for (index, batch) in self.batches.iter().chain(changed).enumerate() {
            if batch.last >= self.start_offset {
                let rank = Rank { deliveries: batch.deliveries, state: batch.state, index };
                edges.push((batch.first.max(self.start_offset), rank));
                edges.push((batch.last + 1, rank));
            }
        }
        edges.sort_unstable();

        // Between two consecutive edges the same batches overlap, and the one with the greatest rank gives the state.
        self.batches.clear();
        let mut covering: BTreeSet<Rank> = BTreeSet::new();
        let mut first = 0;
        for (offset, rank) in edges {
            if first < offset
                && let Some(winner) = covering.last()
            {
                self.push(StateBatch { first, last: offset - 1, state: winner.state, deliveries: winner.deliveries });
            }

            let is_end_edge = covering.remove(&rank);
            if !is_end_edge {
                covering.insert(rank);
            }
            first = offset;
        }
    }

    /// Appends a batch, or extends the last one if that is adjacent and in the same state.
    fn push(&mut self, batch: StateBatch) {
        if let Some(last) = self.batches.last_mut()
            && last.last + 1 == batch.first
            && last.deliveries == batch.deliveries
            && last.state == batch.state
        {
            last.last = batch.last;
        } else {
            self.batches.push(batch);
        }
    }

    /// Returns the number of finished offsets in `from..end`.
    pub fn finished(&self, from: i64, end: i64) -> i64 {
        let is_finished = |it: &&StateBatch| matches!(it.state, DeliveryState::Acknowledged | DeliveryState::Archived);
        let overlap = |batch: &StateBatch| (end.min(batch.last + 1) - from.max(batch.first)).max(0);
        self.batches.iter().filter(is_finished).map(overlap).sum()
    }

    /// Returns Kafka's `DeliveryCompleteCount`.
    pub fn delivery_complete_count(&self) -> i32 {
        if self.start_offset < 0 {
            return UNSET;
        }
        i32::try_from(self.finished(0, i64::MAX)).unwrap_or(i32::MAX)
    }
}

/// A key whose records from an offset on are unfinished, although their batches are archived. A backlog of any length
/// thus needs no batches of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DeferredKey {
    /// The CRC-32C of the key.
    pub checksum: u32,
    /// The offset.
    pub from: i64,
}

/// The complete state of a share partition that is ordered by key.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct KeyedState {
    /// The states of the offsets.
    pub state: ShareState,
    /// The exceptions to them.
    pub deferred_keys: Vec<DeferredKey>,
}

impl KeyedState {
    /// Returns the state for a reader that does not know the keys of the records. Every offset that may have a deferred
    /// record is unfinished in it.
    pub fn without_keys(self) -> ShareState {
        let Self { mut state, deferred_keys } = self;
        if let Some(from) = deferred_keys.iter().map(|key| key.from).min() {
            state.batches.retain_mut(|batch| {
                batch.last = batch.last.min(from - 1);
                batch.first < from
            });
        }
        state
    }
}

/// A request to the share coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum StateOperation {
    /// Creates the state, unless it exists.
    Create {
        /// The first offset to deliver, or [`UNSET`].
        start_offset: i64,
    },
    /// Replaces the state. An [`UNSET`] epoch selects the next one.
    Initialize {
        /// The epoch of the new state.
        state_epoch: i32,
        /// The first offset to deliver, or [`UNSET`].
        start_offset: i64,
    },
    /// Returns the state, after fencing the leaders before `leader_epoch` unless that is [`UNSET`].
    Read {
        /// The leader epoch of the consumed partition.
        leader_epoch: i32,
    },
    /// [Merges](ShareState::merge) a change into the state.
    Write(ShareState),
    /// Removes the state.
    Delete,
    /// Stores a state in which archived offsets may be available again. It gets the next state epoch, which fences all
    /// earlier writes, and also a repetition of this one.
    // The box keeps the encoding of the other variants unchanged.
    Replace(Box<KeyedState>),
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn by_offset(batches: &[StateBatch], from: i64) -> BTreeMap<i64, (i16, DeliveryState)> {
        let mut offsets = BTreeMap::new();
        for batch in batches {
            for offset in batch.first.max(from)..=batch.last {
                let known = offsets.entry(offset).or_insert((batch.deliveries, batch.state));
                *known = (batch.deliveries, batch.state).max(*known);
            }
        }
        offsets
    }

    proptest! {
        #[test]
        fn merging_matches_a_model_per_offset(
            drawn in prop::collection::vec((0_i64..40, 0_i64..10, any::<bool>(), 0_i16..3), 0..12),
            start_offset in -1_i64..20,
        ) {
            let batches: Vec<_> = (drawn.into_iter())
                .map(|(first, len, is_done, deliveries)| {
                    let state = if is_done { DeliveryState::Archived } else { DeliveryState::Available };
                    StateBatch { first, last: first + len, state, deliveries }
                })
                .collect();
            let mut state = ShareState { state_epoch: 0, leader_epoch: 0, start_offset: -1, batches: Vec::new() };
            batches.chunks(3).for_each(|some| state.merge(0, -1, some));
            state.merge(0, start_offset, &[]);
            prop_assert_eq!(by_offset(&state.batches, 0), by_offset(&batches, start_offset));
            prop_assert!(state.batches.windows(2).all(|pair| pair[0].last < pair[1].first));
        }
    }
}
