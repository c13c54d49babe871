//! Keeps a partition's directory in the store equal to its remote log.
//!
//! A *sweep* applies one state of the metadata:
//!
//! 1. It lists the manifests, and now and then *scans* the whole directory. A manifest from [another history](crate::history)
//!    ends it, and the partition is *fenced*. The first sweeps of a topic on a shard also check all its other partitions.
//! 2. In a new leader epoch, if the topic's settings have changed, or if the partition is idle, it *claims* the directory by
//!    raising the version of the remote log. Every earlier copy of the metadata is then recognizably older.
//! 3. It writes a manifest under a new name, and lists again. Of two concurrent writers, at least one thus sees the other.
//! 4. It deletes the manifests of step 1, and then the [garbage](crate::garbage).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::io::{Action, LogLevel, Mark};
use corelog_base::store::{StoreRequest, StoreResponse};
use corelog_base::types::{Instant, LeaderEpoch, Micros, Offset};
use corelog_metadata::MetadataRecord;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::remote::{RemoteChange, RemoteLog, RemoteRecord, RemoteState};
use corelog_wire::ids::TopicId;

use crate::context::{Context, Key, RETRY_DELAY};
use crate::format::{Manifest, OBJECT_BYTES_MAX, PageReference, TopicSettings};
use crate::garbage::{self, Collector, Referenced};
use crate::history::{self, Listing};
use crate::keys::{self, Entry, ManifestName};
use crate::requests::{Owner, Requests};
use crate::{manifest, restore};

/// Task intervals between the sweeps of an unchanged partition.
const INTERVALS_PER_SWEEP: u64 = 20;

/// Time for which the store may be ahead without an error. A node that was paused, or is slow, learns of other leaders meanwhile.
const CATCH_UP_TIME: Micros = Micros::from_secs(3);

const NEWER_HISTORY: &str = "the store has newer history than this node's metadata. If this cluster is a backup or has a \
    forced quorum, stop its other copies and run `corelog restore`; see docs/disaster-recovery.md";
const PURGED: &str = "its objects are gone: a newer copy of this cluster has deleted them, or the store was lost. To \
    continue without them, disable remote.storage.enable for the topic and enable it again";

/// The right of a leader to use its partition's directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Access {
    /// No sweep has succeeded in this leader epoch.
    #[default]
    Unknown,
    /// The leader may upload and apply retention. A restore would find the records below `saved_end`.
    Claimed { saved_end: Offset },
    /// Tiering is being disabled, and the remote log may be closed.
    Released,
    /// The store has another history of the topic. In this partition, that has the offsets below `store_end`.
    Fenced { store_end: Offset },
}

/// The purpose of a sweep.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Goal {
    /// Describe the remote log in a manifest.
    Save(TopicSettings),
    /// Delete the manifests while the remote log can still be compared with them.
    Release,
    /// Delete all objects of a closed remote log or of a deleted topic.
    Purge,
}

/// The state of the metadata that one sweep applies.
#[derive(Clone, Debug)]
struct Basis {
    goal: Goal,
    log: Arc<RemoteLog>,
    /// `None` if the topic is deleted.
    leader_epoch: Option<LeaderEpoch>,
    /// Whether `corelog restore` has told the leader to take over another history.
    is_taking_over: bool,
}

impl Basis {
    /// Returns `None` unless this shard sweeps the partition: as its leader or, if the topic is deleted, on the first
    /// unfenced broker.
    fn of(cx: &Context<'_>, key: Key) -> Option<Self> {
        let log = Arc::clone(cx.image.remote_logs().get(&key)?);
        if !cx.is_registered || !cx.owns(key) {
            return None;
        }
        if cx.image.topic_by_id(key.0).is_none() {
            let first = cx.image.brokers().values().find(|broker| !broker.is_fenced)?;
            return (first.id == BrokerId(cx.config.node_id)).then(|| Self::of_deleted_topic(log));
        }
        if !cx.is_elected(key) {
            return None;
        }

        let local = cx.logs.partition(cx.logs.find(key.0, key.1.0)?);
        let is_taking_over = restore::is_taking_over(cx, local);
        let goal = match log.state {
            RemoteState::Open if local.config().tiering.is_enabled => Goal::Save(manifest::settings(cx, key)?),
            RemoteState::Open => Goal::Release,
            RemoteState::Closed if !is_taking_over => Goal::Purge,
            RemoteState::Closed | RemoteState::Restoring => return None,
        };
        Some(Self { goal, log, leader_epoch: cx.leader_epoch(key), is_taking_over })
    }

    fn of_deleted_topic(log: Arc<RemoteLog>) -> Self {
        Self { goal: Goal::Purge, log, leader_epoch: None, is_taking_over: false }
    }

    fn has_same_contents(&self, other: &Self) -> bool {
        self.log.version == other.log.version && self.log.start == other.log.start && self.goal == other.goal
    }

    /// Returns whether the sweep may replace a manifest.
    fn supersedes(&self, manifest: &ManifestName) -> bool {
        if self.is_taking_over {
            // The versions of two histories cannot be compared.
            history::has_segments_of(&self.log, manifest)
        } else {
            history::is_in_history(&self.log, manifest)
        }
    }

    fn record(&self, (topic_id, partition): Key, change: RemoteChange) -> MetadataRecord {
        let leader_epoch = self.leader_epoch.unwrap_or(LeaderEpoch(0));
        MetadataRecord::Remote(Arc::new(RemoteRecord {
            topic_id,
            partition,
            leader_epoch,
            version: self.log.version,
            change,
        }))
    }

    fn raise_version(&self, key: Key) -> MetadataRecord {
        self.record(key, RemoteChange::Append { segments: Vec::new(), epochs: Vec::new() })
    }
}

/// A manifest that this leader writes or has written.
#[derive(Debug)]
struct Saved {
    name: ManifestName,
    basis: Basis,
    pages: Vec<PageReference>,
}

impl Saved {
    fn referenced(&self) -> Referenced<'_> {
        Referenced { log: &self.basis.log, pages: &self.pages }
    }
}

/// The step that a sweep waits for. Each has one request in flight, except for `Claiming`.
#[derive(Debug)]
enum Stage {
    ListingManifests,
    Scanning,
    ReadingLegacyManifest(String),
    ListingPartitions,
    CheckingPartition(i32),
    Claiming {
        resubmit_at: Instant,
    },
    WritingPage(Saved),
    WritingManifest(Saved),
    Confirming(Saved),
    /// These keys remain, the next one last.
    Deleting(Vec<String>),
}

/// The way in which a sweep ends.
enum End {
    Done,
    /// A request has failed, or the metadata has changed so that the sweep is of no use.
    Aborted,
    Fenced {
        manifest_key: String,
        store_end: Offset,
    },
    /// The store has neither a manifest nor the last segment, so a later history has deleted them or they are lost.
    Purged,
}

/// The next stage of a sweep, or its end.
type Step = Result<Stage, End>;

/// One sweep, and its observations so far.
#[derive(Debug)]
struct Sweep {
    basis: Basis,
    began: Instant,
    listing: Listing,
    /// The keys of the manifests that it has found before writing its own.
    replaced: Vec<String>,
    scanned: Option<BTreeSet<Entry>>,
}

/// The partitions in the store that a shard has yet to compare with its metadata, for each topic that it has listed.
pub(crate) type UncheckedPartitions = BTreeMap<TopicId, Vec<i32>>;

/// The parts of [`crate::Tiering`] that a sweep uses.
pub(crate) struct Shared<'a> {
    pub(crate) requests: &'a mut Requests,
    pub(crate) proposals: &'a mut Vec<MetadataRecord>,
    pub(crate) unchecked: &'a mut UncheckedPartitions,
    /// Whether the partition's leader has objects in the store that it still intends to record.
    pub(crate) is_uploading: bool,
}

/// The schedule of one partition's sweeps.
#[derive(Debug)]
pub(crate) struct Sweeper {
    directory: Directory,
    running: Option<(Sweep, Stage)>,
    /// The basis of the last sweep, and when it is applied again.
    last: Option<(Basis, Instant)>,
    /// The number of complete sweeps of that basis.
    completed: u32,
}

impl Sweeper {
    /// Returns `None` unless this shard sweeps the partition.
    pub(crate) fn new(cx: &Context<'_>, key: Key) -> Option<Self> {
        let directory = Directory::new(key, Basis::of(cx, key)?.leader_epoch);
        Some(Self { directory, running: None, last: None, completed: 0 })
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns whether it may still have work although [`Self::new`] would return `None`.
    pub(crate) fn is_needed(&self) -> bool {
        self.running.is_some() || self.last.is_some() || self.directory.last_written.is_some()
    }

    /// Returns the time at which a running sweep must be polled.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        if let Some((_, Stage::Claiming { resubmit_at })) = &self.running { Some(*resubmit_at) } else { None }
    }

    pub(crate) fn access(&self, cx: &Context<'_>) -> Access {
        if self.directory.is_current(cx) { self.directory.access } else { Access::Unknown }
    }

    /// Continues a sweep that waits for the metadata.
    pub(crate) fn poll_claim(&mut self, cx: &mut Context<'_>, shared: &mut Shared<'_>) {
        let Some(resubmit_at) = self.deadline() else { return };
        let (mut sweep, _) = self.running.take().expect("a running sweep has the deadline");
        let step = self.directory.poll_claim(cx, shared, &mut sweep, resubmit_at);
        self.advance(cx, shared, sweep, step);
    }

    /// Starts a sweep if one is due.
    pub(crate) fn start(&mut self, cx: &mut Context<'_>, shared: &mut Shared<'_>) {
        if self.running.is_some() {
            return;
        }
        if !self.directory.is_current(cx) {
            self.directory.reset(cx);
            self.last = None;
        }
        let Some(basis) = Basis::of(cx, self.directory.key).or_else(|| self.directory.late_writes(cx)) else {
            self.directory.reset(cx);
            self.last = None;
            return;
        };

        match &self.last {
            Some((last, repeat_at)) if last.has_same_contents(&basis) => {
                if cx.now.monotonic < *repeat_at {
                    return;
                }
                self.directory.collector.count_sweeps(INTERVALS_PER_SWEEP as usize);
            }
            Some(_) | None => {
                self.completed = 0;
                self.directory.collector.count_sweeps(1);
            }
        }

        self.directory.list_manifests(cx, shared);
        let began = cx.now.monotonic;
        let sweep = Sweep { basis, began, listing: Listing::default(), replaced: Vec::new(), scanned: None };
        self.running = Some((sweep, Stage::ListingManifests));
    }

    pub(crate) fn handle_response(
        &mut self,
        cx: &mut Context<'_>,
        shared: &mut Shared<'_>,
        response: Option<StoreResponse>,
    ) {
        let (mut sweep, stage) = self.running.take().expect("the request belongs to a running sweep");
        let step = match response {
            _ if !self.directory.is_current(cx) => Err(End::Aborted),
            Some(response) => self.directory.handle_response(cx, shared, &mut sweep, stage, response),
            None => {
                if matches!(stage, Stage::Deleting(_)) {
                    self.directory.collector.request_scan();
                }
                Err(End::Aborted)
            }
        };
        self.advance(cx, shared, sweep, step);
    }

    fn advance(&mut self, cx: &mut Context<'_>, shared: &mut Shared<'_>, sweep: Sweep, step: Step) {
        let key = self.directory.key;
        let is_purge = sweep.basis.goal == Goal::Purge;
        let is_complete = match step {
            Ok(stage) => {
                self.running = Some((sweep, stage));
                return;
            }
            Err(End::Done) => true,
            Err(End::Aborted) => false,
            Err(End::Fenced { manifest_key, .. }) if is_purge => {
                let message = "is not in this cluster's history, so the partition's objects are not deleted";
                cx.log_store(LogLevel::Warn, &manifest_key, message);
                true
            }
            Err(End::Fenced { manifest_key, store_end }) => {
                self.directory.fence(cx, shared, &manifest_key, NEWER_HISTORY, store_end);
                false
            }
            Err(End::Purged) => {
                self.directory.fence(cx, shared, &keys::partition(key.0, key.1.0), PURGED, Offset(0));
                false
            }
        };

        if is_complete {
            self.directory.conflict = None;
        }
        if is_complete && sweep.basis.goal == Goal::Release {
            self.directory.access = Access::Released;
        }

        // The second purge has found the writes that were in flight during the first.
        self.completed += u32::from(is_complete);
        if is_purge && self.completed >= 2 {
            self.directory.last_written = None;
            shared.proposals.push(sweep.basis.record(key, RemoteChange::Forget));
            cx.log_store(LogLevel::Debug, &keys::partition(key.0, key.1.0), "swept for the last time");
        }

        // Partitions are examined once per interval, so half of one means the next time.
        let interval = cx.config.remote.task_interval.0;
        let delay = if is_complete { interval * INTERVALS_PER_SWEEP } else { interval / 2 };
        self.last = Some((sweep.basis, cx.now.monotonic + Micros(delay)));
    }
}

#[derive(Clone, Copy, Debug)]
struct Conflict {
    since: Instant,
    is_reported: bool,
}

/// The known state of a partition's directory in one leader epoch, and the steps of a sweep.
#[derive(Debug)]
struct Directory {
    key: Key,
    leader_epoch: Option<LeaderEpoch>,
    access: Access,
    /// Present while the sweeps of this leader epoch end in a fence.
    conflict: Option<Conflict>,
    /// The last manifest that was confirmed.
    saved: Option<Saved>,
    collector: Collector,
    /// The end of the remote log in the last manifest that this process has sent, in any leader epoch.
    last_written: Option<Arc<RemoteLog>>,
}

impl Directory {
    fn new(key: Key, leader_epoch: Option<LeaderEpoch>) -> Self {
        let collector = Collector::default();
        Self { key, leader_epoch, access: Access::Unknown, conflict: None, saved: None, collector, last_written: None }
    }

    fn is_current(&self, cx: &Context<'_>) -> bool {
        self.leader_epoch == cx.leader_epoch(self.key)
    }

    fn reset(&mut self, cx: &Context<'_>) {
        let conflict = if self.is_current(cx) { self.conflict } else { None };
        *self =
            Self { conflict, last_written: self.last_written.take(), ..Self::new(self.key, cx.leader_epoch(self.key)) };
    }

    /// Returns the basis for purging a topic once more that this process has written to, and has then seen deleted.
    ///
    /// Its metadata or its writes may have been so late that the regular purges have missed the objects.
    fn late_writes(&self, cx: &Context<'_>) -> Option<Basis> {
        if cx.image.topic_by_id(self.key.0).is_some() || cx.image.remote_logs().contains_key(&self.key) {
            return None;
        }
        self.last_written.clone().map(Basis::of_deleted_topic)
    }

    fn fence(&mut self, cx: &mut Context<'_>, shared: &mut Shared<'_>, key: &str, reason: &str, store_end: Offset) {
        let topic = cx.image.topic_by_id(self.key.0).expect("only a purge has no topic").name();
        let error = format!("{topic}-{} uploads and deletes nothing, because {reason}", self.key.1.0);
        let now = cx.now.monotonic;
        let conflict = self.conflict.get_or_insert(Conflict { since: now, is_reported: false });
        if conflict.is_reported {
            shared.requests.report_error(now, key, &error, cx.actions);
        } else if now >= conflict.since + CATCH_UP_TIME {
            conflict.is_reported = true;
            cx.log_store(LogLevel::Error, key, &error);
        }

        self.reset(cx);
        self.access = Access::Fenced { store_end };
    }

    fn send(&self, cx: &mut Context<'_>, shared: &mut Shared<'_>, request: StoreRequest) {
        shared.requests.send(Owner::Sweep(self.key), request, cx.actions);
    }

    fn list_manifests(&self, cx: &mut Context<'_>, shared: &mut Shared<'_>) {
        self.send(cx, shared, StoreRequest::List(keys::manifests(self.key.0, self.key.1.0)));
    }

    fn handle_response(
        &mut self,
        cx: &mut Context<'_>,
        shared: &mut Shared<'_>,
        sweep: &mut Sweep,
        stage: Stage,
        response: StoreResponse,
    ) -> Step {
        match stage {
            Stage::ListingManifests => self.handle_manifests(cx, shared, sweep, &response.into_names()),
            Stage::Scanning => self.handle_scan(cx, shared, sweep, &response.into_names()),
            Stage::ReadingLegacyManifest(manifest_key) => {
                let Ok(legacy) = Manifest::decode_legacy(&response.into_data()) else {
                    let error = "the manifest is corrupt; if no other copy of this cluster has run, delete it";
                    shared.requests.report_error(cx.now.monotonic, &manifest_key, error, cx.actions);
                    return Err(End::Aborted);
                };
                if !sweep.basis.supersedes(&ManifestName::of(legacy.start, &legacy.segments)) {
                    return Err(End::Fenced { manifest_key, store_end: Offset(legacy.end()) });
                }
                self.check_topic(cx, shared, sweep)
            }
            Stage::ListingPartitions => {
                shared.unchecked.entry(self.key.0).or_insert_with(|| keys::partitions(&response.into_names()));
                self.check_topic(cx, shared, sweep)
            }
            Stage::CheckingPartition(index) => {
                let log = cx.image.remote_logs().get(&(self.key.0, PartitionIndex(index)));
                for name in Listing::parse(&response.into_names()).manifests {
                    if !log.is_some_and(|log| history::is_in_history(log, &name)) {
                        return Err(End::Fenced { manifest_key: name.key(self.key.0, index), store_end: Offset(0) });
                    }
                }
                shared.unchecked.entry(self.key.0).and_modify(|unchecked| unchecked.retain(|it| *it != index));
                self.check_topic(cx, shared, sweep)
            }
            Stage::Claiming { .. } => panic!("a claim has no request"),
            Stage::WritingPage(new) => self.write_manifest(cx, shared, new),
            Stage::WritingManifest(new) => {
                self.list_manifests(cx, shared);
                Ok(Stage::Confirming(new))
            }
            Stage::Confirming(new) => {
                self.check_manifests(sweep, &response.into_names())?;
                if !sweep.listing.manifests.contains(&new.name) {
                    return Err(End::Aborted);
                }
                let previous = self.saved.replace(new);
                self.collect_garbage(cx, shared, sweep, previous)
            }
            Stage::Deleting(rest) => self.delete(cx, shared, rest),
        }
    }

    fn check_manifests(&self, sweep: &mut Sweep, names: &[String]) -> Result<(), End> {
        sweep.listing = Listing::parse(names);
        match sweep.listing.manifests.iter().rfind(|name| !sweep.basis.supersedes(name)) {
            Some(name) => {
                Err(End::Fenced { manifest_key: name.key(self.key.0, self.key.1.0), store_end: Offset(name.end) })
            }
            None => Ok(()),
        }
    }

    fn handle_manifests(
        &mut self,
        cx: &mut Context<'_>,
        shared: &mut Shared<'_>,
        sweep: &mut Sweep,
        names: &[String],
    ) -> Step {
        self.check_manifests(sweep, names)?;
        sweep.replaced = sweep.listing.manifests.iter().map(|name| name.key(self.key.0, self.key.1.0)).collect();

        // If its manifest is gone, so may be its pages and segments.
        let is_intact = self.saved.as_ref().is_none_or(|saved| sweep.listing.manifests.contains(&saved.name));
        if !is_intact || !matches!(sweep.basis.goal, Goal::Save(_)) {
            self.reset(cx);
        }

        if self.collector.is_scan_due(&sweep.basis.log) {
            self.send(cx, shared, StoreRequest::List(keys::partition(self.key.0, self.key.1.0)));
            return Ok(Stage::Scanning);
        }
        self.check_topic(cx, shared, sweep)
    }

    fn handle_scan(
        &mut self,
        cx: &mut Context<'_>,
        shared: &mut Shared<'_>,
        sweep: &mut Sweep,
        names: &[String],
    ) -> Step {
        let found = sweep.scanned.insert(names.iter().filter_map(|name| Entry::parse(name)).collect());
        self.collector.check_segments(cx, self.key, &sweep.basis.log, found);

        let legacy_key = |offset| Entry::LegacyManifest(offset).key(self.key.0, self.key.1.0);
        sweep.replaced.extend(keys::legacy_manifests(found).map(legacy_key));

        let own_last = sweep.basis.log.segments.last().filter(|last| last.topic_id == self.key.0.0);
        let is_purged = sweep.replaced.is_empty() && own_last.is_some_and(|last| !found.contains(&Entry::of(last)));
        if is_purged && matches!(sweep.basis.goal, Goal::Save(_)) {
            if !sweep.basis.is_taking_over {
                return Err(End::Purged);
            }
            cx.actions.push(Action::Mark(Mark::PurgedPartitionTakenOver));
        }

        match keys::legacy_manifests(found).max() {
            Some(offset) if sweep.listing.precedes(offset) => {
                self.send(cx, shared, StoreRequest::Get { key: legacy_key(offset), bytes_max: OBJECT_BYTES_MAX });
                Ok(Stage::ReadingLegacyManifest(legacy_key(offset)))
            }
            Some(_) | None => self.check_topic(cx, shared, sweep),
        }
    }

    /// Checks the topic's other partitions, since an idle or a new partition cannot tell that the metadata is old.
    ///
    /// Once is enough, because metadata goes back in time only when a process starts.
    fn check_topic(&mut self, cx: &mut Context<'_>, shared: &mut Shared<'_>, sweep: &mut Sweep) -> Step {
        let (topic_id, own_index) = self.key;
        if sweep.basis.is_taking_over {
            shared.unchecked.insert(topic_id, Vec::new());
        }
        let Some(unchecked) = shared.unchecked.get_mut(&topic_id) else {
            self.send(cx, shared, StoreRequest::List(keys::topic(topic_id)));
            return Ok(Stage::ListingPartitions);
        };

        unchecked.retain(|index| *index != own_index.0);
        if unchecked.is_empty() {
            return self.pursue_goal(cx, shared, sweep);
        }

        // A random choice lets concurrent sweeps share the work.
        let index = unchecked[shared.requests.random_id() as usize % unchecked.len()];
        self.send(cx, shared, StoreRequest::List(keys::manifests(topic_id, index)));
        Ok(Stage::CheckingPartition(index))
    }

    /// Continues a sweep that has found only its own history.
    fn pursue_goal(&mut self, cx: &mut Context<'_>, shared: &mut Shared<'_>, sweep: &mut Sweep) -> Step {
        if !matches!(sweep.basis.goal, Goal::Save(_)) {
            return self.purge(cx, shared, sweep);
        }

        // A claim would invalidate the upload in progress.
        let needs_claim = self.saved.as_ref().is_none_or(|saved| {
            let is_idle = saved.basis.has_same_contents(&sweep.basis) && !shared.is_uploading;
            is_idle || saved.basis.goal != sweep.basis.goal
        });
        if needs_claim {
            self.poll_claim(cx, shared, sweep, Instant::ZERO)
        } else {
            self.write(cx, shared, &sweep.basis)
        }
    }

    fn poll_claim(
        &mut self,
        cx: &mut Context<'_>,
        shared: &mut Shared<'_>,
        sweep: &mut Sweep,
        resubmit_at: Instant,
    ) -> Step {
        let log = cx.image.remote_logs().get(&self.key).ok_or(End::Aborted)?;
        if !self.is_current(cx) || log.state != RemoteState::Open {
            return Err(End::Aborted);
        }
        if log.version != sweep.basis.log.version {
            sweep.basis.log = Arc::clone(log);
            return self.write(cx, shared, &sweep.basis);
        }

        if cx.now.monotonic < resubmit_at {
            return Ok(Stage::Claiming { resubmit_at });
        }
        shared.proposals.push(sweep.basis.raise_version(self.key));
        Ok(Stage::Claiming { resubmit_at: cx.now.monotonic + RETRY_DELAY })
    }

    /// Writes a page, if one is due, and otherwise the manifest.
    fn write(&mut self, cx: &mut Context<'_>, shared: &mut Shared<'_>, basis: &Basis) -> Step {
        let log = &basis.log;
        assert_eq!(log.state, RemoteState::Open, "only an open remote log gets a manifest");

        let id = shared.requests.random_id();
        let name = ManifestName { version: log.version, id, ..ManifestName::of(log.start, &log.segments) };
        let segments = log.segments.last().copied().into_iter().collect();
        self.last_written = Some(Arc::new(RemoteLog { segments, epochs: Vec::new(), ..**log }));

        // A leader uses only its own pages, because its predecessor may still be deleting the others.
        let pages = self.saved.as_ref().map(|saved| saved.pages.clone()).unwrap_or_default();
        let mut new = Saved { name, basis: basis.clone(), pages };
        let Some(page) = manifest::update_pages(&mut new.pages, log, id) else {
            return self.write_manifest(cx, shared, new);
        };

        let key = Entry::Page { version: log.version, id }.key(self.key.0, self.key.1.0);
        self.send(cx, shared, StoreRequest::Put { key, data: page.encode() });
        Ok(Stage::WritingPage(new))
    }

    fn write_manifest(&self, cx: &mut Context<'_>, shared: &mut Shared<'_>, new: Saved) -> Step {
        let Goal::Save(settings) = &new.basis.goal else { panic!("only a tiered topic gets a manifest") };
        let data = manifest::build(cx, settings.clone(), &new.basis.log, new.pages.clone()).encode();
        self.send(cx, shared, StoreRequest::Put { key: new.name.key(self.key.0, self.key.1.0), data });
        Ok(Stage::WritingManifest(new))
    }

    /// Continues a sweep whose manifest is in the store.
    fn collect_garbage(
        &mut self,
        cx: &mut Context<'_>,
        shared: &mut Shared<'_>,
        sweep: &mut Sweep,
        previous: Option<Saved>,
    ) -> Step {
        let saved = self.saved.as_ref().expect("the manifest is confirmed");
        assert!(sweep.listing.manifests.contains(&saved.name), "nothing is deleted without a current manifest");
        let current = saved.referenced();

        let mut saved_end = Offset(current.log.end());
        if let Some(missing) = self.collector.first_missing(current.log) {
            saved_end = Offset(missing.base_offset);
            let error = "missing, so the local records are kept from there on; put it back from a copy";
            shared.requests.report_error(cx.now.monotonic, &keys::segment(missing, self.key.1.0), error, cx.actions);
        }
        self.access = Access::Claimed { saved_end };

        let mut entries = self.collector.take_orphans(cx, sweep.began, current);
        if let Some(found) = sweep.scanned.take() {
            entries.extend(self.collector.handle_scan(cx.now.monotonic, found, current));
        } else if let Some(previous) = previous {
            entries.extend(Collector::expired(self.key, previous.referenced(), current));
        }

        let paths = garbage::keys_to_delete(cx, self.key, entries, current, sweep.listing.pinned_end());
        self.start_deleting(cx, shared, sweep, paths)
    }

    /// Deletes the objects of a partition that is no longer tiered, the manifests first.
    fn purge(&self, cx: &mut Context<'_>, shared: &mut Shared<'_>, sweep: &mut Sweep) -> Step {
        let (topic_id, index) = self.key;
        if sweep.basis.goal == Goal::Purge
            && let Some(pin) = sweep.listing.pins.first()
        {
            let message = format!("not deleted, because the restored topic {} reads it", pin.topic_id);
            cx.log_store(LogLevel::Warn, &keys::partition(topic_id, index.0), message);
            return Err(End::Done);
        }

        let mut paths = Vec::new();
        if sweep.basis.leader_epoch.is_none() {
            assert!(cx.image.topic_by_id(topic_id).is_none(), "only a deleted topic loses its directory");
            paths.push(keys::partition(topic_id, index.0));
        } else if sweep.basis.goal == Goal::Purge {
            assert_eq!(sweep.basis.log.state, RemoteState::Closed);

            // Tiering may have been enabled again since.
            let found = sweep.scanned.take().expect("every purge scans");
            let earlier = found.into_iter().filter(|it| it.version().is_none_or(|it| it < sweep.basis.log.version));
            paths.extend(earlier.map(|entry| entry.key(topic_id, index.0)));
        }
        self.start_deleting(cx, shared, sweep, paths)
    }

    /// Starts deleting the manifests that the sweep has replaced, and `paths`.
    fn start_deleting(
        &self,
        cx: &mut Context<'_>,
        shared: &mut Shared<'_>,
        sweep: &mut Sweep,
        mut paths: Vec<String>,
    ) -> Step {
        let (topic_id, index) = self.key;
        let is_own_history = sweep.listing.manifests.iter().all(|name| sweep.basis.supersedes(name));
        assert!(is_own_history, "a manifest of another history ends the sweep");

        // Deletion starts at the end, so no manifest is left that names a deleted object.
        paths.append(&mut sweep.replaced);

        let directory = keys::partition(topic_id, index.0);
        let current_manifest = self.saved.as_ref().map(|saved| saved.name.key(topic_id, index.0));
        for path in &paths {
            assert!(path.starts_with(&directory), "{path} belongs to another partition");
            assert_ne!(Some(path), current_manifest.as_ref(), "the current manifest is kept");
        }
        self.delete(cx, shared, paths)
    }

    fn delete(&self, cx: &mut Context<'_>, shared: &mut Shared<'_>, mut paths: Vec<String>) -> Step {
        self.send(cx, shared, StoreRequest::Delete(paths.pop().ok_or(End::Done)?));
        Ok(Stage::Deleting(paths))
    }
}
