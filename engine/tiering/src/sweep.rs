//! Keeps a partition's directory in the store equal to its remote log: writes the manifest, then deletes all else.
//!
//! Every decision is taken from one state of the metadata, and stays right in all later ones. So a sweep by a deposed
//! leader, or a deletion that arrives late, does no harm.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::store::{StoreRequest, StoreRequestId, StoreResponse};
use corelog_base::types::{Instant, LeaderEpoch, Micros};
use corelog_metadata::ids::BrokerId;
use corelog_metadata::remote::{RemoteChange, RemoteLog, RemoteRecord, RemoteState};
use corelog_metadata::{MetadataRecord, TopicImage};

use crate::context::{Context, Key};
use crate::format::Manifest;
use crate::keys::{self, Entry};
use crate::requests::{Owner, Requests};

/// Task intervals between the sweeps of an unchanged partition. They find the objects whose writes arrived late.
const INTERVALS_PER_SWEEP: u64 = 20;

/// Returns whether this shard sweeps a partition: as its leader or, if the topic is deleted, on the first unfenced broker.
pub(crate) fn is_responsible(cx: &Context<'_>, key: Key) -> bool {
    let Some(remote) = cx.image.remote_logs().get(&key) else { return false };
    if !cx.is_registered || !cx.topology.owns(key.0, key.1.0) {
        return false;
    }
    if cx.image.topic_by_id(key.0).is_some() {
        return cx.is_elected(key) && remote.state != RemoteState::Restoring;
    }
    let first = cx.image.brokers().values().find(|broker| !broker.is_fenced);
    first.is_some_and(|broker| broker.id == BrokerId(cx.config.node_id))
}

/// The state of the metadata that one sweep applies.
#[derive(Debug)]
struct Basis {
    metadata_offset: u64,
    remote: Arc<RemoteLog>,
    /// The overrides and the partition count, or `None` if the topic is deleted.
    topic: Option<(Vec<(String, String)>, usize)>,
}

impl Basis {
    fn of(cx: &Context<'_>, key: Key) -> Self {
        let describe =
            |topic: &Arc<TopicImage>| (topic.configs().clone().into_iter().collect(), topic.partitions().len());
        let remote = Arc::clone(&cx.image.remote_logs()[&key]);
        Self { metadata_offset: cx.image.offset().0, remote, topic: cx.image.topic_by_id(key.0).map(describe) }
    }

    fn has_same_contents(&self, other: &Self) -> bool {
        (self.remote.version, self.remote.start) == (other.remote.version, other.remote.start)
            && self.topic == other.topic
    }

    fn is_live(&self) -> bool {
        self.topic.is_some() && self.remote.state == RemoteState::Open
    }
}

#[derive(Debug)]
enum Stage {
    WritingManifest,
    Listing,
    /// These keys remain after the one in flight.
    Deleting(Vec<String>),
}

/// The sweeps of one partition.
#[derive(Debug, Default)]
pub(crate) struct Sweeper {
    /// The state that the running or the last sweep applies, unless its manifest could not be written.
    basis: Option<Basis>,
    running: Option<(Stage, StoreRequestId)>,
    /// When the same state is swept again.
    repeat_at: Instant,
    /// The end of the back-off after a failure.
    retry_at: Instant,
    /// The number of complete sweeps of that state.
    completed: u32,
}

impl Sweeper {
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Starts a sweep if one is due. The shard must be [responsible](is_responsible).
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, key: Key, requests: &mut Requests) {
        if self.running.is_some() || cx.now.monotonic < self.retry_at {
            return;
        }

        let current = Basis::of(cx, key);
        let has_changed = self.basis.as_ref().is_none_or(|basis| !basis.has_same_contents(&current));
        if has_changed {
            self.completed = 0;
            if current.is_live() {
                let name = keys::manifest(key.0, key.1.0, current.metadata_offset);
                let id = requests.write(Owner::Sweep(key), name, manifest(cx, key, &current).encode(), cx.actions);
                self.running = Some((Stage::WritingManifest, id));
            }
            self.basis = Some(current);
        } else if cx.now.monotonic < self.repeat_at {
            return;
        }
        if self.running.is_none() {
            self.list(cx, key, requests);
        }
    }

    fn list(&mut self, cx: &mut Context<'_>, key: Key, requests: &mut Requests) {
        let request = StoreRequest::List(keys::partition(key.0, key.1.0));
        self.running = Some((Stage::Listing, requests.send(Owner::Sweep(key), request, cx.actions)));
    }

    /// Continues the sweep. Returns a record to propose; if it is lost, the next sweep returns it again.
    pub(crate) fn handle_response(
        &mut self,
        cx: &mut Context<'_>,
        key: Key,
        (id, response): (StoreRequestId, Option<StoreResponse>),
        is_uploading: bool,
        requests: &mut Requests,
    ) -> Option<MetadataRecord> {
        let (stage, _) = self.running.take_if(|(_, own)| *own == id)?;
        let basis = self.basis.as_ref().expect("a running sweep has a basis");
        let version = basis.remote.version;
        let interval = cx.config.remote.task_interval;

        let mut change = None;
        let mut garbage = match (stage, response) {
            (Stage::WritingManifest, Some(_)) => {
                self.list(cx, key, requests);
                return None;
            }
            (Stage::Listing, Some(StoreResponse::Names(names))) => {
                // The objects of a failed upload become garbage once the version has changed.
                let is_undecided = |name: &String| matches!(Entry::parse(name), Some(Entry::Segment { version: it, .. }) if it == version);
                if basis.is_live() && !is_uploading && names.iter().any(is_undecided) {
                    change = Some(RemoteChange::Append { segments: Vec::new(), epochs: Vec::new() });
                }
                find_garbage(key, basis, &names)
            }
            (Stage::Deleting(rest), Some(_)) => rest,
            (stage, _) => {
                if matches!(stage, Stage::WritingManifest) {
                    self.basis = None;
                }
                self.repeat_at = Instant::ZERO;
                self.retry_at = cx.now.monotonic + interval;
                return None;
            }
        };

        if let Some(path) = garbage.pop() {
            let id = requests.send(Owner::Sweep(key), StoreRequest::Delete(path), cx.actions);
            self.running = Some((Stage::Deleting(garbage), id));
        } else {
            // The second sweep has found the writes that were in flight during the first.
            self.completed += 1;
            self.repeat_at = cx.now.monotonic + Micros(interval.0 * INTERVALS_PER_SWEEP);
            if !basis.is_live() && self.completed >= 2 {
                change = Some(RemoteChange::Forget);
            }
        }

        let leader_epoch = cx.image.partition(key.0, key.1).map_or(LeaderEpoch(0), |it| it.leader_epoch);
        let record = RemoteRecord { topic_id: key.0, partition: key.1, leader_epoch, version, change: change? };
        Some(MetadataRecord::Remote(Arc::new(record)))
    }
}

fn manifest(cx: &Context<'_>, key: Key, basis: &Basis) -> Manifest {
    let topic = cx.image.topic_by_id(key.0).expect("the topic exists");
    Manifest {
        written_ms: cx.now.wall_ms,
        topic: topic.name().into(),
        partition_count: topic.partitions().len() as u32,
        replication_factor: topic.partition(key.1).map_or(1, |it| it.replication_factor() as u32),
        configs: topic.configs().clone().into_iter().collect(),
        next_producer_id: cx.image.next_producer_id().0,
        start: basis.remote.start,
        segments: basis.remote.segments.clone(),
        epochs: basis.remote.epochs.clone(),
    }
}

/// Returns the keys to delete among the `names` in a partition's directory, the last one first.
fn find_garbage(key: Key, basis: &Basis, names: &[String]) -> Vec<String> {
    let directory = keys::partition(key.0, key.1.0);
    let recorded: BTreeSet<_> = basis.remote.segments.iter().map(|it| (it.version, it.attempt)).collect();
    let is_deleted = basis.topic.is_none();

    // Manifests go first, so that none is left that names a deleted segment.
    let mut garbage = if is_deleted { vec![directory.clone()] } else { Vec::new() };
    let mut manifests = Vec::new();
    for name in names {
        match Entry::parse(name) {
            Some(Entry::Manifest(offset)) if is_deleted || offset < basis.metadata_offset => {
                manifests.push(format!("{directory}{name}"));
            }
            _ if is_deleted => {}
            Some(Entry::Segment { version, attempt })
                if version < basis.remote.version && !recorded.contains(&(version, attempt)) =>
            {
                garbage.push(format!("{directory}{name}"));
            }
            Some(Entry::GroupOffsets) if !basis.is_live() => garbage.push(format!("{directory}{name}")),
            Some(_) | None => {}
        }
    }
    garbage.append(&mut manifests);
    garbage
}
