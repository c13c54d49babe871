//! Finds intact copies of the corrupt batches of a shard's replicas, and serves such copies to other brokers.
//!
//! Storage [repairs](corelog_storage::compaction::repair) one segment at a time. For each hole, this module asks the replicas and the
//! object store in turn. It publishes the offsets without a copy in the metadata, and keeps asking for them.
//!
//! Invariants:
//! - A replica keeps its role while its batches are repaired.
//! - A response never waits for a repair, so replicas that need each other cannot deadlock.
//! - Records are dropped only at offsets that the operator has given up, and only after all sources were asked again.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use corelog_base::io::{Action, LogLevel, Mark};
use corelog_base::types::{Instant, Micros, Offset};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{Fact, Feature, MetadataRecord, PartitionAssignment, UnrepairedRange};
use corelog_storage::compaction::repair::{
    EXCERPT_BYTES_MAX, Excerpt, Patch, PatchKind, RepairEvent, RepairOutcome, RepairRequest, Unusable, Wanted,
};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::{CorruptSegment, Fetched, LogStore, Marker, PartitionId, Read, ReadId, ReadOwner, ReadRequest};
use corelog_tiering::Tiering;
use corelog_wire::error_code::ErrorCode;

use crate::context::ReplicaContext;
use crate::offsets::high_watermark;
use crate::rpc::{Call, CallId, CallOutput, CallOwner, CallTicket, PartitionRpc};

/// The delay between two attempts, which doubles up to [`RETRY_DOUBLINGS_MAX`] times.
const RETRY: Micros = Micros::from_millis(50);
const RETRY_DOUBLINGS_MAX: u32 = 6;

/// The attempts during which a reset waits for a source that does not respond.
const PATIENT_ATTEMPTS: u32 = 5;
/// A survey reads a whole segment. It is not repeated for this many times its duration, and at least [`SURVEY_PAUSE_MIN`].
const SURVEY_PAUSE: u64 = 20;
const SURVEY_PAUSE_MIN: Micros = Micros::from_secs(2);
/// A submission has no response and may be lost, so it is repeated until the metadata shows its effect.
const PUBLISH_INTERVAL: Micros = Micros::from_millis(500);
/// The ranges of one replica that the metadata lists, and the replicas of one submission.
const PUBLISHED_RANGES_MAX: usize = 64;
const FACTS_PER_SUBMISSION_MAX: usize = 16;

/// A partition, and the base offset of one of its segments.
type SegmentKey = (PartitionId, Offset);

/// A segment that is or may be corrupt.
#[derive(Debug, Default)]
struct Task {
    attempt_at: Instant,
    survey_at: Instant,
    attempts: u32,
    /// It was found intact, and is remembered only to delay the next survey.
    is_intact: bool,
    fills_gap: bool,
    /// See [`Attempt::is_gap_unfillable`].
    is_gap_unfillable: bool,
    /// The attempts at the gap that were repeated for a busy source.
    gap_retries: u32,
    /// See [`CorruptSegment::has_failed_task`].
    has_failed_task: bool,
    unrepaired: Vec<UnrepairedRange>,
}

/// The repair that storage is running.
#[derive(Debug)]
struct Attempt {
    request: RepairRequest,
    /// The start of the survey, until that ends.
    surveying_since: Option<Instant>,
    search: Option<Search>,
    unrepaired: Vec<UnrepairedRange>,
    /// See [`Search::has_busy_source`].
    has_busy_source: bool,
    /// Whether a part of the gap has no usable copy, as opposed to a source that is down or busy.
    is_gap_unfillable: bool,
    /// Whether some records exist only in a copy that this log cannot take them from.
    has_incompatible_copy: bool,
}

/// The search for one patch.
#[derive(Debug)]
struct Search {
    wanted: Wanted,
    /// The sources that have yet to be asked, last first.
    sources: Vec<Source>,
    awaited: Option<Awaited>,
    /// The lowest offset from which one of the sources may have records again.
    missing_end: Offset,
    /// Whether all sources so far are known to lack the records.
    is_lost: bool,
    /// Whether a source has yet to find the extent of its own corruption, or to finish a rebuild.
    has_busy_source: bool,
    has_incompatible_copy: bool,
}

#[derive(Clone, Copy, Debug)]
enum Source {
    Replica(BrokerId),
    ObjectStore,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    Unsent(BrokerId),
    Call(CallId),
    Read(ReadId),
}

/// The end of an attempt, for the replica manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conclusion {
    /// The replica's last corrupt segment is repaired.
    Repaired,
    /// Only a new copy of the whole log can help.
    NeedsReset,
    Undecided,
}

/// The repairs of one shard.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    tasks: BTreeMap<SegmentKey, Task>,
    attempt: Option<Attempt>,
    /// The reads for [`Call::ReadBatches`], each with its result apart from the batches.
    serving: BTreeMap<ReadId, (CallTicket, Excerpt)>,
    responses: Vec<(CallTicket, Result<CallOutput, ErrorCode>)>,
    /// The time by which [`Self::poll`] must be called.
    pub(crate) poll_at: Option<Instant>,
    publish_at: Option<Instant>,
    pub(crate) conclusions: Vec<(PartitionId, Conclusion)>,
    /// Bytes of batches that were received.
    pub(crate) bytes_in: u64,
}

/// Inputs.
impl Repairs {
    pub(crate) fn wake(&mut self) {
        self.poll_at = Some(Instant::ZERO);
    }

    fn task(&mut self, key: SegmentKey) -> &mut Task {
        self.wake();
        let task = self.tasks.entry(key).or_default();
        task.is_intact = false;
        task
    }

    pub(crate) fn handle_corruption(&mut self, corrupt: CorruptSegment) {
        self.task((corrupt.id, corrupt.segment)).has_failed_task |= corrupt.has_failed_task;
    }

    /// Starts filling the gaps that recovery has left in a log.
    pub(crate) fn handle_gaps(&mut self, log: &PartitionLog) {
        for gap in log.gaps().filter(|gap| gap.end > log.segments()[0].base_offset) {
            self.task(segment_at(log, gap.start)).fills_gap = true;
        }
    }

    /// Continues the repairs that an earlier process or another shard has published for a log.
    pub(crate) fn resume(&mut self, cx: &ReplicaContext<'_>, log: &PartitionLog) {
        let key = (BrokerId(cx.config.node_id), (log.topic_id(), PartitionIndex(log.index())));
        for range in cx.image.facts().unrepaired.get(&key).into_iter().flatten() {
            self.task(segment_at(log, Offset(range.start))).unrepaired.push(*range);
        }
    }

    /// Handles the result of [`Call::ReadBatches`].
    pub(crate) fn handle_call_result(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        id: CallId,
        code: ErrorCode,
        output: Option<CallOutput>,
    ) {
        if let Some(search) = self.take_search(Awaited::Call(id)) {
            self.handle_response(cx, search, output.ok_or(code));
        }
    }

    /// Handles the end of a read, for another broker or from the object store.
    pub(crate) fn handle_read(&mut self, cx: &mut ReplicaContext<'_>, id: ReadId, result: &Result<Fetched, ErrorCode>) {
        let batches = result.as_ref().map(|fetched| fetched.slices().concat()).map_err(|code| *code);
        if let Some((ticket, excerpt)) = self.serving.remove(&id) {
            self.responses
                .push((ticket, batches.map(|batches| CallOutput::Excerpt(Excerpt { batches, ..excerpt }.into()))));
        } else if let Some(search) = self.take_search(Awaited::Read(id)) {
            self.handle_response(cx, search, remote_response(batches.ok()));
        }
    }

    /// Runs [`Call::ReadBatches`]. Returns its output, unless that follows a disk read.
    pub(crate) fn serve(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        id: PartitionId,
        ticket: CallTicket,
        from: Offset,
        max_bytes: u32,
    ) -> Result<Option<CallOutput>, ErrorCode> {
        let log = cx.logs.partition(id);
        let lacks_until = if from < log.log_start() {
            Some(log.log_start())
        } else if from >= log.log_end() {
            Some(Offset::MAX)
        } else {
            log.hole_at(from).map(|hole| hole.offsets.end)
        };
        if let Some(end) = lacks_until {
            return Ok(Some(CallOutput::LacksUntil(end)));
        }

        // Any other replica may have diverged, or lost records.
        let is_in_sync = assignment(cx, log).is_some_and(|it| it.isr.contains(&BrokerId(cx.config.node_id)));
        let gap = log.gaps().find(|gap| gap.end > from).map_or(Offset::MAX, |gap| gap.start);
        let excerpt = Excerpt {
            batches: Vec::new(),
            complete_end: if is_in_sync && cx.broker_epoch.is_some() {
                high_watermark(log).min(gap)
            } else {
                Offset(0)
            },
            compacted_end: log.compaction().compacted_end,
            first_dirty: log.compaction().first_dirty,
        };

        match cx.logs.read(id, read_request(from, log.log_end(), max_bytes), cx.actions) {
            Read::Records { segments, .. } => {
                Ok(Some(CallOutput::Excerpt(Excerpt { batches: segments.concat(), ..excerpt }.into())))
            }
            Read::Pending(read) => {
                self.serving.insert(read, (ticket, excerpt));
                Ok(None)
            }
            Read::OutOfRange => Err(ErrorCode::OFFSET_OUT_OF_RANGE),
            Read::Failed(code) => Err(code),
        }
    }
}

/// Outputs.
impl Repairs {
    fn tasks_of(&self, id: PartitionId) -> impl Iterator<Item = &Task> {
        self.tasks.range((id, Offset::MIN)..=(id, Offset::MAX)).map(|(_, task)| task).filter(|task| !task.is_intact)
    }

    /// Returns the replicas that are or may be corrupt.
    pub(crate) fn replicas(&self) -> BTreeSet<PartitionId> {
        self.tasks.iter().filter(|(_, task)| !task.is_intact).map(|((id, _), _)| *id).collect()
    }

    /// Returns whether a gap of a replica may yet be filled.
    pub(crate) fn fills_gap(&self, id: PartitionId) -> bool {
        self.tasks_of(id).any(|task| task.fills_gap)
    }

    /// Returns whether the last attempt at a gap of a replica has shown that waiting will not fill it.
    pub(crate) fn has_unfillable_gap(&self, id: PartitionId) -> bool {
        self.tasks_of(id).any(|task| task.is_gap_unfillable)
    }

    /// Returns whether an offline replica must stay so: readers would skip its gaps, and a truncation would interrupt its repair.
    pub(crate) fn keeps_offline(&self, id: PartitionId) -> bool {
        self.tasks_of(id).any(|task| task.fills_gap || task.has_failed_task)
    }

    /// Sends the calls and responses that are ready.
    #[inline]
    pub(crate) fn send(&mut self, logs: &LogStore, calls: &mut PartitionRpc) {
        while let Some((ticket, result)) = self.responses.pop() {
            match result {
                Ok(output) => calls.respond_with(ticket, output),
                Err(code) => calls.respond(ticket, code),
            }
        }

        if let Some(Attempt { request, search: Some(search), .. }) = &mut self.attempt
            && let Some(Awaited::Unsent(broker)) = search.awaited
        {
            let log = logs.partition(request.id);
            let call = Call::ReadBatches {
                broker: broker.0,
                from: search.wanted.from,
                max_bytes: search.wanted.read_bytes(log),
            };
            search.awaited = Some(Awaited::Call(calls.send(CallOwner::Patch, log.topic_id(), log.index(), call)));
        }
    }

    /// Advances the repairs. Returns records to submit to the controller.
    #[cold]
    pub(crate) fn poll(&mut self, cx: &mut ReplicaContext<'_>, tiering: &mut Tiering) -> Vec<MetadataRecord> {
        let now = cx.now.monotonic;
        if let Some(event) = cx.logs.poll_repair() {
            self.handle_event(cx, event);
        }
        while let Some(search) = self.attempt.as_mut().and_then(|it| it.search.take_if(|it| it.awaited.is_none())) {
            self.ask_next_source(cx, tiering, search);
        }
        if self.attempt.is_none() {
            self.begin_attempt(cx);
        }

        let mut records = Vec::new();
        if self.publish_at.take_if(|at| *at <= now).is_some() {
            records = self.changed_facts(cx);
            self.publish_at = (!records.is_empty()).then_some(now + PUBLISH_INTERVAL);
        }

        // A running attempt causes the next poll by its events.
        let attempt_at =
            if self.attempt.is_none() { self.tasks.values().map(|task| task.attempt_at).min() } else { None };
        self.poll_at = Instant::earliest([attempt_at, self.publish_at]);
        records
    }

    fn begin_attempt(&mut self, cx: &mut ReplicaContext<'_>) {
        let now = cx.now.monotonic;
        let mut due: Vec<_> = self
            .tasks
            .iter()
            .filter(|(_, task)| task.attempt_at <= now)
            .map(|(key, task)| (task.attempt_at, *key))
            .collect();
        due.sort_unstable();

        for (_, key @ (id, segment)) in due {
            let task = self.tasks.get_mut(&key).expect("the task is due");
            if task.is_intact || !exists(cx.logs, key) {
                self.tasks.remove(&key);
                self.conclude(now, id, Conclusion::Undecided);
                continue;
            }

            let request = RepairRequest { id, segment, surveys: task.survey_at <= now, fills_gap: task.fills_gap };
            if cx.logs.begin_repair(cx.now, request, cx.actions) {
                let surveying_since = request.surveys.then_some(now);
                self.attempt = Some(Attempt {
                    request,
                    surveying_since,
                    search: None,
                    unrepaired: Vec::new(),
                    has_busy_source: false,
                    is_gap_unfillable: false,
                    has_incompatible_copy: false,
                });
                return;
            }

            task.attempt_at = now + RETRY;
            if cx.logs.is_out_of_space() {
                task.fills_gap = false;
                task.has_failed_task = false;
                self.conclude(now, id, Conclusion::NeedsReset);
            }
        }
    }

    fn conclude(&mut self, now: Instant, id: PartitionId, conclusion: Conclusion) {
        self.conclusions.push((id, conclusion));
        self.publish_at.get_or_insert(now);
    }

    fn handle_event(&mut self, cx: &mut ReplicaContext<'_>, event: RepairEvent) {
        let now = cx.now.monotonic;
        let mut attempt = self.attempt.take().expect("only an attempt has events");
        let key = (attempt.request.id, attempt.request.segment);
        if let Some(since) = attempt.surveying_since.take() {
            let pause = Micros(now.saturating_duration_since(since).0.saturating_mul(SURVEY_PAUSE));
            self.task(key).survey_at = now.saturating_add(pause.max(SURVEY_PAUSE_MIN));
        }

        match event {
            // The task is due, and so is removed next.
            RepairEvent::Ended(_) if !cx.logs.exists(key.0) => {}
            RepairEvent::Ended(outcome) => self.finish_attempt(cx, attempt, &outcome),
            RepairEvent::Wants(wanted) => {
                attempt.unrepaired.retain(|range| range.start < wanted.from.0);
                attempt.search = cx.logs.exists(key.0).then(|| Search::new(cx, cx.logs.partition(key.0), wanted));
                self.attempt = Some(attempt);
            }
        }
    }

    fn finish_attempt(&mut self, cx: &mut ReplicaContext<'_>, attempt: Attempt, outcome: &RepairOutcome) {
        let now = cx.now.monotonic;
        let RepairRequest { id, segment, fills_gap, .. } = attempt.request;
        let log = cx.logs.partition(id);
        let path = log.segment_path(segment);
        let is_leaderless = assignment(cx, log).is_some_and(|it| it.leader.is_none());

        let task = self.task((id, segment));
        task.attempt_at = now + Micros(RETRY.0 << task.attempts.min(RETRY_DOUBLINGS_MAX));
        task.attempts = task.attempts.saturating_add(1);
        let mut needs_reset = task.has_failed_task || attempt.has_incompatible_copy;
        let mut awaits_source = false;
        match outcome {
            RepairOutcome::Interrupted => {
                task.survey_at = now;
                return;
            }
            RepairOutcome::Failed(reason) => {
                cx.log(LogLevel::Error, format!("cannot repair {path}: {reason}"));
                task.attempt_at = task.attempt_at.max(task.survey_at);
                needs_reset = true;
            }
            RepairOutcome::Intact => {
                task.is_intact = task.fills_gap == fills_gap;
                task.attempt_at = task.survey_at;
            }
            RepairOutcome::Rewritten => {
                cx.actions.push(Action::Mark(Mark::CorruptReplicaRepaired));
                let extent = if attempt.unrepaired.is_empty() { "" } else { "a part of " };
                cx.log(LogLevel::Warn, format!("repaired {extent}{path}"));
                task.is_intact = attempt.unrepaired.is_empty() && task.fills_gap == fills_gap;
                task.survey_at = now;
                needs_reset = false;
            }
            // A source that did not respond may be starting.
            RepairOutcome::Unchanged
                if task.attempts <= PATIENT_ATTEMPTS && attempt.unrepaired.iter().any(|it| !it.is_lost) =>
            {
                awaits_source = true;
                needs_reset = false;
            }
            RepairOutcome::Unchanged => {}
        }

        // Until an election, another replica may yet start with the batches of the gap.
        let retries_gap = attempt.has_busy_source && !is_leaderless && task.gap_retries < PATIENT_ATTEMPTS;
        task.gap_retries += u32::from(retries_gap);
        task.fills_gap &= !fills_gap || ((is_leaderless || retries_gap) && *outcome == RepairOutcome::Unchanged);
        task.is_gap_unfillable = task.fills_gap && attempt.is_gap_unfillable;
        task.has_failed_task &= awaits_source;
        let unrepaired = if let RepairOutcome::Failed(_) = outcome {
            known_holes(cx.logs.partition(id), segment)
        } else {
            attempt.unrepaired
        };
        if let Some(UnrepairedRange { start, end, .. }) =
            unrepaired.iter().find(|it| it.is_lost && !task.unrepaired.contains(it))
        {
            let message = format!(
                "offsets {start} to {} of {path} are corrupt and have no intact copy; see `corelog cluster health`",
                end - 1
            );
            cx.log(LogLevel::Error, message);
        }
        task.unrepaired = unrepaired;

        let conclusion = if needs_reset {
            Conclusion::NeedsReset
        } else if *outcome == RepairOutcome::Rewritten && self.tasks_of(id).next().is_none() {
            Conclusion::Repaired
        } else {
            Conclusion::Undecided
        };
        self.conclude(now, id, conclusion);
    }

    fn take_search(&mut self, awaited: Awaited) -> Option<Search> {
        self.wake();
        self.attempt.as_mut()?.search.take_if(|search| search.awaited == Some(awaited))
    }

    fn ask_next_source(&mut self, cx: &mut ReplicaContext<'_>, tiering: &mut Tiering, mut search: Search) {
        let attempt = self.attempt.as_mut().expect("a search belongs to an attempt");
        let id = attempt.request.id;
        if !cx.logs.exists(id) {
            return;
        }

        let log = cx.logs.partition(id);
        search.awaited = Some(match search.sources.pop() {
            None => return attempt.handle_missing(cx, &search),
            Some(Source::Replica(broker)) => Awaited::Unsent(broker),
            Some(Source::ObjectStore) => {
                let end = log.remote().map_or(search.wanted.from, |remote| Offset(remote.end()));
                let request = read_request(search.wanted.from, end, search.wanted.read_bytes(log));
                match tiering.read(cx.logs, id, request, false, cx.actions).0 {
                    Read::Pending(read) => Awaited::Read(read),
                    Read::Records { segments, .. } => {
                        return self.handle_response(cx, search, remote_response(Some(segments.concat())));
                    }
                    Read::OutOfRange | Read::Failed(_) => {
                        return self.handle_response(cx, search, remote_response(None));
                    }
                }
            }
        });
        attempt.search = Some(search);
    }

    /// Ends a search with the patch in `response`, or lets it continue.
    fn handle_response(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        mut search: Search,
        response: Result<CallOutput, ErrorCode>,
    ) {
        let attempt = self.attempt.as_mut().expect("a search belongs to an attempt");
        if !cx.logs.exists(attempt.request.id) {
            return;
        }

        let log = cx.logs.partition(attempt.request.id);
        let unusable = match response {
            Ok(CallOutput::Excerpt(excerpt)) => {
                self.bytes_in += excerpt.batches.len() as u64;
                match search.wanted.select(log, &excerpt, cx.now.wall_ms, is_last_resort(cx, log, &search.wanted)) {
                    Ok(patch) => return cx.logs.patch(patch),
                    Err(unusable) => Some(unusable),
                }
            }
            Ok(CallOutput::LacksUntil(end)) => Some(Unusable::LacksUntil(end)),
            Ok(_) => None,
            Err(code) => {
                search.has_busy_source |= code == ErrorCode::KAFKA_STORAGE_ERROR;
                None
            }
        };

        match unusable {
            Some(Unusable::LacksUntil(end)) if end > search.wanted.from => {
                search.missing_end = search.missing_end.min(end)
            }
            Some(_) | None => search.is_lost = false,
        }
        search.has_incompatible_copy |= unusable == Some(Unusable::Incompatible);
        search.awaited = None;
        attempt.search = Some(search);
    }

    /// Returns the records that make the metadata list the unrepaired offsets of this shard's replicas.
    fn changed_facts(&self, cx: &ReplicaContext<'_>) -> Vec<MetadataRecord> {
        if !cx.image.supports(Feature::BatchRepair) {
            return Vec::new();
        }

        let node = BrokerId(cx.config.node_id);
        let mut wanted = BTreeMap::new();
        for &key @ (broker, (topic_id, index)) in cx.image.facts().unrepaired.keys() {
            let is_removed = cx.image.partition(topic_id, index).is_none_or(|it| !it.replicas.contains(&broker));
            if is_removed || (broker == node && cx.logs.find(topic_id, index.0).is_some()) {
                wanted.insert(key, None);
            }
        }
        for id in self.replicas().into_iter().filter(|id| cx.logs.exists(*id)) {
            let log = cx.logs.partition(id);
            let ranges: Vec<_> =
                self.tasks_of(id).flat_map(|task| &task.unrepaired).take(PUBLISHED_RANGES_MAX).copied().collect();
            wanted
                .insert((node, (log.topic_id(), PartitionIndex(log.index()))), (!ranges.is_empty()).then_some(ranges));
        }

        let facts = wanted.into_iter().map(|(key, ranges)| Fact::Unrepaired(key, ranges));
        facts
            .filter(|fact| !cx.image.facts().contains(fact))
            .take(FACTS_PER_SUBMISSION_MAX)
            .map(MetadataRecord::Fact)
            .collect()
    }
}

impl Attempt {
    /// Ends a search in which no source had a patch.
    fn handle_missing(&mut self, cx: &mut ReplicaContext<'_>, search: &Search) {
        let log = cx.logs.partition(self.request.id);
        let Search { missing_end: end, is_lost, .. } = *search;
        let from = search.wanted.from;
        self.has_busy_source |= search.has_busy_source;
        self.is_gap_unfillable = search.wanted.is_gap() && (is_lost || search.has_incompatible_copy);

        // The replica manager decides about a gap that stays, unless it is in all replicas and so prevents an election.
        let is_leaderless = assignment(cx, log).is_some_and(|it| it.leader.is_none());
        let is_gap = search.wanted.is_gap();
        let given_up_end = given_up_end(log, from);
        if is_gap && !(is_lost && (is_leaderless || given_up_end.is_some())) {
            return cx.logs.patch(Patch { end, kind: PatchKind::Missing });
        }

        // The transactions that are open at a gap are known once the producer state includes all earlier batches.
        let awaits_rebuild = is_gap && (log.needs_rebuild() || log.gaps().any(|gap| gap.end <= from));
        self.has_busy_source |= awaits_rebuild;

        if let Some(given_up_end) = given_up_end
            && !search.has_busy_source
            && !awaits_rebuild
        {
            // All replicas must have the same offsets for their abort markers.
            let end = given_up_end.min(if is_gap { search.wanted.offsets().end } else { end });
            cx.log(
                LogLevel::Warn,
                format!("giving up offsets {from} to {} of {}-{}", end - 1, log.topic(), log.index()),
            );
            return cx.logs.patch(Patch { end, kind: PatchKind::GivenUp });
        }

        self.has_incompatible_copy |= search.has_incompatible_copy;
        match self.unrepaired.last_mut() {
            Some(last) if last.end == from.0 && last.is_lost == is_lost => last.end = end.0,
            Some(_) | None => self.unrepaired.push(UnrepairedRange { start: from.0, end: end.0, is_lost }),
        }
        cx.logs.patch(Patch { end, kind: PatchKind::Missing });
    }
}

impl Search {
    fn new(cx: &ReplicaContext<'_>, log: &PartitionLog, wanted: Wanted) -> Self {
        let node = BrokerId(cx.config.node_id);
        let mut sources = Vec::new();
        if log.remote().is_some_and(|remote| (remote.start..remote.end()).contains(&wanted.from.0)) {
            sources.push(Source::ObjectStore);
        }

        let mut is_lost = true;
        for &broker in assignment(cx, log).iter().flat_map(|it| &it.replicas).filter(|it| **it != node) {
            if cx.image.is_unfenced(broker) && cx.image.supports(Feature::BatchRepair) {
                sources.push(Source::Replica(broker));
            } else {
                is_lost = false;
            }
        }

        // This replica's tail cache may still have the batches.
        if !wanted.is_gap() && log.hole_at(wanted.from).is_none() {
            sources.push(Source::Replica(node));
        }

        let missing_end = wanted.offsets().end;
        Self {
            wanted,
            sources,
            awaited: None,
            missing_end,
            is_lost,
            has_busy_source: false,
            has_incompatible_copy: false,
        }
    }
}

/// Aborts the open transactions of a new leader that is known to have lost its last batches. If an abort marker was among those, its
/// producer's next commit would include the aborted records.
pub(crate) fn abort_after_lost_end(cx: &mut ReplicaContext<'_>, id: PartitionId) {
    let log = cx.logs.partition(id);
    // A mirror copies the lost batches again, and markers would take their offsets.
    if log.config().is_migrating || log.former_end().is_none_or(|end| end <= log.log_end()) {
        return;
    }

    let name = format!("{}-{}", log.topic(), log.index());
    let open = log.producers().iter().filter(|(_, producer)| producer.transaction_first_offset.is_some());
    let markers: Vec<_> = open
        .map(|(producer_id, producer)| Marker {
            producer_id,
            producer_epoch: producer.epoch,
            coordinator_epoch: producer.coordinator_epoch.max(0),
            is_commit: false,
            transaction_version: 0,
        })
        .collect();

    for marker in markers {
        let subject = format!("the transaction of producer {} in {name}, whose marker may be lost", marker.producer_id);
        match cx.logs.append_marker(cx.now, id, marker) {
            Ok(_) => cx.log(LogLevel::Warn, format!("aborted {subject}")),
            Err(error) => cx.log(LogLevel::Error, format!("cannot abort {subject}: {error}")),
        }
    }
}

/// Returns whether a log may have batches that the other replicas have replaced with abort markers when they gave up later offsets.
/// Following would not bring it those markers.
pub(crate) fn may_lack_markers(log: &PartitionLog) -> bool {
    let mut ranges = log.config().lost_offsets.iter().filter(|(index, _)| *index == log.index());
    log.producers().open_transactions() > 0 && ranges.any(|(_, offsets)| log.log_end() < Offset(offsets.end))
}

fn assignment<'a>(cx: &ReplicaContext<'a>, log: &PartitionLog) -> Option<&'a PartitionAssignment> {
    cx.image.partition(log.topic_id(), PartitionIndex(log.index()))
}

fn segment_at(log: &PartitionLog, offset: Offset) -> SegmentKey {
    (log.id(), log.segments()[log.segment_of(offset)].base_offset)
}

/// Returns whether a segment still exists, and has batches.
fn exists(logs: &LogStore, (id, base): SegmentKey) -> bool {
    logs.exists(id) && logs.partition(id).segments().iter().any(|it| it.base_offset == base && it.len > 0)
}

fn known_holes(log: &PartitionLog, segment: Offset) -> Vec<UnrepairedRange> {
    let holes = log.holes().iter().filter(|hole| hole.segment == segment && !hole.offsets.is_empty());
    holes.map(|hole| UnrepairedRange { start: hole.offsets.start.0, end: hole.offsets.end.0, is_lost: false }).collect()
}

/// Returns the end of the offsets from `from` on that the operator has given up.
fn given_up_end(log: &PartitionLog, from: Offset) -> Option<Offset> {
    let ranges =
        log.config().lost_offsets.iter().filter(|(index, offsets)| *index == log.index() && offsets.contains(&from.0));
    ranges.map(|(_, offsets)| Offset(offsets.end)).max()
}

/// Returns whether the records are lost unless this search finds them.
fn is_last_resort(cx: &ReplicaContext<'_>, log: &PartitionLog, wanted: &Wanted) -> bool {
    if !wanted.is_gap() {
        return given_up_end(log, wanted.from).is_some();
    }

    // Otherwise the replica can truncate its log, and copy the rest from a candidate.
    assignment(cx, log).is_some_and(|it| it.isr.iter().chain(&it.elr).all(|id| id.0 == cx.config.node_id))
}

fn read_request(from: Offset, end: Offset, max_bytes: u32) -> ReadRequest {
    let max_bytes = max_bytes.min(EXCERPT_BYTES_MAX) as usize;
    ReadRequest { from, end, max_bytes, min_one_batch: true, zero_copy: false, owner: ReadOwner::Repair, pool: None }
}

/// Presents the result of a read from the object store like the response of a replica.
fn remote_response(batches: Option<Vec<u8>>) -> Result<CallOutput, ErrorCode> {
    let batches = batches.filter(|batches| !batches.is_empty()).ok_or(ErrorCode::NETWORK_EXCEPTION)?;
    Ok(CallOutput::Excerpt(
        Excerpt { batches, complete_end: Offset::MAX, compacted_end: Offset(0), first_dirty: Offset(0) }.into(),
    ))
}
