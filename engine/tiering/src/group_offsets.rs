//! Saves the committed offsets in tiered topics to the store, for a restore.
//!
//! There is one object for each topic and partition of `__consumer_offsets`, so a new coordinator replaces that of the
//! old one.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::io::Action;
use corelog_base::store::StoreRequestId;
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::PartitionIndex;
use corelog_metadata::remote::RemoteState;

use crate::format::GroupOffsets;
use crate::keys;
use crate::requests::{Owner, Requests};

/// Objects that are written at once.
const WRITES_MAX: usize = 8;

/// The offsets that this shard has saved, or is about to.
#[derive(Debug, Default)]
pub(crate) struct OffsetSaver {
    saved: BTreeMap<String, GroupOffsets>,
    unsent: Vec<String>,
    writes: BTreeMap<StoreRequestId, String>,
}

impl OffsetSaver {
    /// Returns whether the last round has ended.
    pub(crate) fn is_idle(&self) -> bool {
        self.unsent.is_empty() && self.writes.is_empty()
    }

    /// Starts saving those of the shard's `offsets` that have changed.
    pub(crate) fn save<'a>(
        &mut self,
        image: &MetadataImage,
        offsets: impl Iterator<Item = (i32, &'a str, &'a str, i32, i64)>,
        requests: &mut Requests,
        actions: &mut Vec<Action>,
    ) {
        let mut current = BTreeMap::<_, GroupOffsets>::new();
        for (offsets_partition, group, topic, partition, offset) in offsets {
            let Some(topic) = image.topic_by_name(topic) else { continue };
            if image.remote_logs().get(&(topic.id(), PartitionIndex(0))).is_some_and(|it| it.state == RemoteState::Open)
            {
                current.entry((topic.id(), offsets_partition)).or_default().offsets.push((
                    group.into(),
                    partition,
                    offset,
                ));
            }
        }

        let previous = core::mem::take(&mut self.saved);
        for ((topic_id, offsets_partition), offsets) in current {
            let key = keys::group_offsets(topic_id, offsets_partition);
            if previous.get(&key) != Some(&offsets) {
                self.unsent.push(key.clone());
            }
            self.saved.insert(key, offsets);
        }
        self.send(requests, actions);
    }

    pub(crate) fn handle_written(
        &mut self,
        id: StoreRequestId,
        is_verified: bool,
        requests: &mut Requests,
        actions: &mut Vec<Action>,
    ) {
        let key = self.writes.remove(&id).expect("the write is in flight");
        if !is_verified {
            // The next round writes them, with newer offsets.
            for key in self.unsent.drain(..).chain([key]) {
                self.saved.remove(&key);
            }
        }
        self.send(requests, actions);
    }

    fn send(&mut self, requests: &mut Requests, actions: &mut Vec<Action>) {
        while self.writes.len() < WRITES_MAX
            && let Some(key) = self.unsent.pop()
        {
            let id = requests.write(Owner::GroupOffsets, key.clone(), self.saved[&key].encode(), actions);
            self.writes.insert(id, key);
        }
    }
}
