//! Saves the committed offsets in tiered topics to the store, for a restore.
//!
//! There is one object for each topic and partition of `__consumer_offsets`, so a new coordinator replaces that of the
//! old one. Before each write, the manifests of partition 0 must show that the directory is in this cluster's history.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use corelog_base::io::Action;
use corelog_base::store::{StoreRequest, StoreRequestId, StoreResponse};
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::PartitionIndex;
use corelog_metadata::remote::RemoteState;
use corelog_wire::ids::TopicId;

use crate::context::Context;
use crate::format::GroupOffsets;
use crate::history::{Listing, is_in_history};
use crate::keys::{self, Entry};
use crate::requests::{Owner, Requests};

/// Objects that are written at once.
const WRITES_MAX: usize = 8;

/// A topic and a partition of `__consumer_offsets`.
type Object = (TopicId, i32);

/// The offsets that this shard has saved, or is about to.
#[derive(Debug, Default)]
pub(crate) struct OffsetSaver {
    saved: BTreeMap<Object, GroupOffsets>,
    unsent: Vec<Object>,
    writes: BTreeMap<StoreRequestId, Object>,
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

        let changed = current.iter().filter(|(object, offsets)| self.saved.get(object) != Some(offsets));
        self.unsent = changed.map(|(object, _)| *object).collect();
        self.saved = current;
        self.send(requests, actions);
    }

    pub(crate) fn handle_response(
        &mut self,
        cx: &mut Context<'_>,
        id: StoreRequestId,
        response: Option<StoreResponse>,
        requests: &mut Requests,
    ) {
        let object @ (topic_id, offsets_partition) = self.writes.remove(&id).expect("the request is in flight");
        match response {
            Some(StoreResponse::Names(names)) if is_own(cx.image, topic_id, &Listing::parse(&names)) => {
                let key = Entry::GroupOffsets(offsets_partition).key(topic_id, 0);
                let id = requests.write(Owner::GroupOffsets, key, self.saved[&object].encode(), cx.actions);
                self.writes.insert(id, object);
            }
            Some(StoreResponse::Names(_)) => drop(self.saved.remove(&object)),
            Some(StoreResponse::Done | StoreResponse::Data(_)) => {}
            None => {
                // The next round writes them, with newer offsets.
                for object in self.unsent.drain(..).chain([object]) {
                    self.saved.remove(&object);
                }
            }
        }
        self.send(requests, cx.actions);
    }

    fn send(&mut self, requests: &mut Requests, actions: &mut Vec<Action>) {
        while self.writes.len() < WRITES_MAX
            && let Some(object) = self.unsent.pop()
        {
            let id = requests.send(Owner::GroupOffsets, StoreRequest::List(keys::manifests(object.0, 0)), actions);
            self.writes.insert(id, object);
        }
    }
}

/// Returns whether this cluster has claimed partition 0 of a topic.
fn is_own(image: &MetadataImage, topic_id: TopicId, listing: &Listing) -> bool {
    let Some(log) = image.remote_logs().get(&(topic_id, PartitionIndex(0))) else { return false };
    !listing.manifests.is_empty() && listing.manifests.iter().all(|name| is_in_history(log, name))
}
