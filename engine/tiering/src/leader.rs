//! The work of a tiered partition's leader in one leader epoch.
//!
//! It is driven by the state of the log and of the metadata alone, so it can be polled at any time, and a new leader needs
//! nothing from its predecessor.

use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::io::LogLevel;
use corelog_base::types::{Instant, LeaderEpoch, Micros, Offset};
use corelog_metadata::MetadataRecord;
use corelog_metadata::ids::ProducerId;
use corelog_metadata::remote::{RemoteChange, RemoteLog, RemoteRecord, RemoteState};
use corelog_storage::PartitionId;

use crate::cache::{Cache, Miss};
use crate::context::{Context, RETRY_DELAY};
use crate::keys::ManifestName;
use crate::restore::{self, PlanLoad, must_restore};
use crate::sweep::Access;
use crate::upload::{Progress, Upload};
use crate::{history, policy};

/// The retry delay doubles this often while uploads fail.
const BACKOFF_DOUBLINGS_MAX: u32 = 5;

/// After this many failures, an upload does without the index of the last segment.
const INDEX_FAILURES_MAX: u32 = 2;

/// The parts of [`crate::Tiering`] that a leader uses.
pub(crate) struct Shared<'a> {
    pub(crate) cache: &'a mut Cache,
    pub(crate) proposals: &'a mut Vec<MetadataRecord>,
    pub(crate) access: Access,
    /// Whether the shard may start another upload.
    pub(crate) has_upload_slot: bool,
}

/// The events after which a leader must be polled again, besides changes of the metadata and the periodic scan.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wake {
    pub(crate) at: Option<Instant>,
    pub(crate) on_download: bool,
    pub(crate) on_upload_slot: bool,
}

impl Wake {
    fn by(&mut self, at: Instant) {
        self.at = Some(self.at.map_or(at, |earlier| earlier.min(at)));
    }
}

/// A change that was submitted. Submissions may be lost, so it is repeated until the remote log shows a result.
#[derive(Debug)]
struct Proposal {
    record: Arc<RemoteRecord>,
    resubmit_at: Instant,
}

#[derive(Debug)]
pub(crate) struct Leader {
    id: PartitionId,
    pub(crate) epoch: LeaderEpoch,
    /// The highest offset that DeleteRecords has asked for.
    pub(crate) requested_start: Offset,
    pub(crate) upload: Option<Upload>,
    pub(crate) plan: PlanLoad,
    /// Its entry in the schedule.
    pub(crate) timer: Option<Instant>,
    proposal: Option<Proposal>,
    /// The start offset that was last proposed, and when it may be proposed again.
    trim: (Offset, Instant),
    /// The records below this offset are uploaded even if their segment is active.
    forced_end: Offset,
    /// When `forced_end` last advanced.
    forced_at: Option<Instant>,
    /// Consecutive failures, and the end of the back-off.
    failures: u32,
    retry_at: Instant,
    wake: Wake,
}

impl Leader {
    pub(crate) fn new(id: PartitionId, epoch: LeaderEpoch) -> Self {
        Self {
            id,
            epoch,
            requested_start: Offset(0),
            upload: None,
            plan: PlanLoad::default(),
            timer: None,
            proposal: None,
            trim: (Offset(0), Instant::ZERO),
            forced_end: Offset(0),
            forced_at: None,
            failures: 0,
            retry_at: Instant::ZERO,
            wake: Wake::default(),
        }
    }

    /// Returns whether it has objects in the store that it still intends to record.
    pub(crate) fn is_uploading(&self) -> bool {
        self.upload.is_some() || self.proposal.is_some()
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, shared: &mut Shared<'_>) -> Wake {
        let now = cx.now.monotonic;
        let version = cx.image.remote_logs().get(&cx.key(self.id)).map_or(0, |remote| remote.version);
        self.proposal.take_if(|proposal| proposal.record.version != version);
        self.upload.take_if(|upload| upload.version() != version);

        // A segment whose records were all deleted during its upload is never recorded, and the version stays the same.
        let remote_end = cx.logs.partition(self.id).remote().map_or(0, |remote| remote.end());
        self.proposal.take_if(|proposal| match &proposal.record.change {
            RemoteChange::Append { segments, .. } => segments.iter().any(|segment| segment.end_offset <= remote_end),
            _ => false,
        });

        match self.advance(cx, shared) {
            Ok(()) => {}
            Err(Miss::Pending) => self.wake.on_download = true,
            Err(Miss::Failed) => {
                self.retry_at = now + Micros(RETRY_DELAY.0 << self.failures.min(BACKOFF_DOUBLINGS_MAX));
                self.failures += 1;
            }
        }

        if let Some(proposal) = &mut self.proposal {
            if proposal.resubmit_at <= now {
                proposal.resubmit_at = now + RETRY_DELAY;
                shared.proposals.push(MetadataRecord::Remote(Arc::clone(&proposal.record)));
            }
            self.wake.by(proposal.resubmit_at);
        }
        if self.retry_at > now {
            self.wake.by(self.retry_at);
        }
        core::mem::take(&mut self.wake)
    }

    fn advance(&mut self, cx: &mut Context<'_>, shared: &mut Shared<'_>) -> Result<(), Miss> {
        let log = cx.logs.partition(self.id);
        if log.is_truncating() {
            return Ok(());
        }
        let Some(remote) = log.remote().cloned() else {
            self.begin(cx);
            return Ok(());
        };
        let is_backing_off = cx.now.monotonic < self.retry_at;
        if must_restore(log) {
            return if is_backing_off { Ok(()) } else { self.restore(cx, shared, &remote) };
        }
        if !(cx.is_serving)(self.id) {
            return Ok(());
        }

        self.delete_records(cx, shared, &remote);
        let log = cx.logs.partition(self.id);
        if !log.config().tiering.is_enabled {
            // The log start offset is about to be the local one, and must not move back.
            self.upload = None;
            let awaits_sweep =
                matches!(shared.access, Access::Unknown | Access::Claimed { .. }) && cx.config.remote.is_enabled;
            if log.log_start().0 >= remote.start && !awaits_sweep {
                self.propose(cx, RemoteChange::Close);
            }
            return Ok(());
        }
        if is_backing_off || self.proposal.is_some() {
            return Ok(());
        }

        if !restore::is_taking_over(cx, log) {
            self.plan = PlanLoad::NotStarted;
        } else if self.lacks_planned_segments(cx, shared, &remote)? {
            // The remote log then begins again, as in any restore.
            self.propose(cx, RemoteChange::Close);
            return Ok(());
        }
        if !matches!(shared.access, Access::Claimed { .. }) {
            self.upload = None;
            return Ok(());
        }

        if self.upload.is_none() {
            restore::end_transactions(cx, self.id, &remote, shared.cache)?;
            self.start_upload(cx, shared, &remote)?;
        }
        self.poll_upload(cx, shared)
    }

    fn record(&self, cx: &Context<'_>, change: RemoteChange) -> Arc<RemoteRecord> {
        let (topic_id, partition) = cx.key(self.id);
        let version = cx.image.remote_logs().get(&(topic_id, partition)).map_or(0, |remote| remote.version);
        Arc::new(RemoteRecord { topic_id, partition, leader_epoch: self.epoch, version, change })
    }

    /// Proposes a change that raises the version, unless another is pending.
    fn propose(&mut self, cx: &Context<'_>, change: RemoteChange) {
        if self.proposal.is_none() {
            self.proposal = Some(Proposal { record: self.record(cx, change), resubmit_at: Instant::ZERO });
        }
    }

    /// Proposes a new start offset, which the caller repeats until it is applied.
    fn propose_trim(&mut self, cx: &Context<'_>, shared: &mut Shared<'_>, start: Offset) {
        if start > self.trim.0 || cx.now.monotonic >= self.trim.1 {
            self.trim = (start, cx.now.monotonic + RETRY_DELAY);
            shared.proposals.push(MetadataRecord::Remote(self.record(cx, RemoteChange::Trim(start.0))));
        }
        self.wake.by(self.trim.1);
    }

    /// Creates the remote log, before any object is written.
    fn begin(&mut self, cx: &Context<'_>) {
        let log = cx.logs.partition(self.id);
        let is_restore = restore::restore_source(log).is_some();
        if log.config().tiering.is_enabled && (is_restore || (cx.is_serving)(self.id)) {
            let start = if is_restore { 0 } else { log.log_start().0 };
            self.propose(cx, RemoteChange::Begin { start, is_restore });
        }
    }

    /// Returns whether the plan in the partition's own directory must replace the remote log.
    fn lacks_planned_segments(
        &mut self,
        cx: &mut Context<'_>,
        shared: &mut Shared<'_>,
        remote: &RemoteLog,
    ) -> Result<bool, Miss> {
        let (topic_id, _) = cx.key(self.id);
        let plan = self.plan.get(cx, self.id, topic_id, &mut shared.cache.requests)?;
        let planned = ManifestName::of(plan.start, &plan.segments);
        if !matches!(shared.access, Access::Fenced { .. }) {
            // The plan may have uploads that no manifest lists.
            return Ok(Offset(planned.end) > cx.logs.partition(self.id).log_end());
        }
        if !history::has_segments_of(remote, &planned) {
            return Ok(true);
        }

        // If the next sweep is fenced too, the other cluster has continued, and only a new plan helps.
        self.plan = PlanLoad::NotStarted;
        Err(Miss::Failed)
    }

    /// Takes over the segments of the source topic, if any, and then restarts the local log at their end.
    fn restore(&mut self, cx: &mut Context<'_>, shared: &mut Shared<'_>, remote: &RemoteLog) -> Result<(), Miss> {
        let log = cx.logs.partition(self.id);
        if remote.state == RemoteState::Restoring {
            let change = match restore::restore_source(log) {
                None => RemoteChange::FinishRestore(ProducerId(0)),
                Some(_) if !cx.config.remote.allows_restore => {
                    cx.log(LogLevel::Warn, self.id, "cannot be restored without corelog.remote.restore.enable=true");
                    return Err(Miss::Failed);
                }
                Some(source) => {
                    restore::next_change(self.plan.get(cx, self.id, source, &mut shared.cache.requests)?, remote)
                }
            };
            match change {
                RemoteChange::Trim(start) => self.propose_trim(cx, shared, Offset(start)),
                change => self.propose(cx, change),
            }
            return Ok(());
        }

        let end = Offset(remote.end());
        let producers = restore::producers_at_end(log, remote, shared.cache, cx.actions)?;
        cx.logs.reset_with_producers(self.id, end, producers, cx.actions).map_err(|_| Miss::Failed)?;
        cx.log(LogLevel::Warn, self.id, format_args!("continuing at offset {end}, where the remote log ends"));
        self.wake.by(cx.now.monotonic + RETRY_DELAY);
        Ok(())
    }

    /// Applies DeleteRecords and retention to both tiers.
    fn delete_records(&mut self, cx: &mut Context<'_>, shared: &mut Shared<'_>, remote: &RemoteLog) {
        let log = cx.logs.partition(self.id);

        // Metadata that is not known to be the newest may have an earlier, shorter retention.
        let (saved_end, retention_start) = match shared.access {
            Access::Claimed { saved_end } => {
                (saved_end, policy::log_start(log, remote, cx.logs.expiry_time_ms(cx.now)))
            }
            Access::Unknown | Access::Released | Access::Fenced { .. } => (Offset(0), Offset(0)),
        };
        assert!(saved_end.0 <= remote.end(), "a manifest lists only recorded segments");

        let local_start = policy::local_start(log, remote, saved_end, cx.now.wall_ms);
        let deletable_end = saved_end.max(Offset(remote.start)).max(log.log_start());
        assert!(local_start <= deletable_end, "the only copy of a record is kept");

        let committed_end = log.committed_end().max(Offset(remote.end())).max(log.first_offset());
        assert!(retention_start <= committed_end, "only committed records expire");

        let start = retention_start.max(self.requested_start);
        if start.0 > remote.start {
            self.propose_trim(cx, shared, start);
        }

        // The journal may be full, or the high watermark of a new leader too low.
        if local_start.max(Offset(remote.start)) > log.log_start() {
            self.wake.by(cx.now.monotonic + RETRY_DELAY);
            cx.logs.try_begin_log_start(self.id, local_start);
        }
    }

    fn start_upload(&mut self, cx: &mut Context<'_>, shared: &mut Shared<'_>, remote: &RemoteLog) -> Result<(), Miss> {
        assert!(matches!(shared.access, Access::Claimed { .. }), "the directory belongs to this history");
        assert!(!self.is_uploading(), "the previous upload is recorded or abandoned");

        let now = cx.now.monotonic;
        let log = cx.logs.partition(self.id);
        if let Ok(interval_ms) = u64::try_from(log.config().tiering.upload_interval_ms) {
            let interval = Micros(interval_ms.saturating_mul(1_000)).max(Micros::from_millis(100));
            if self.forced_at.is_none_or(|at| at.saturating_add(interval) <= now) {
                self.forced_at = Some(now);
                self.forced_end = log.last_stable_offset(log.committed_end());
            }
            self.wake.by(self.forced_at.unwrap_or(now).saturating_add(interval));
        }

        let Some(target) =
            policy::upload_end(log, remote, cx.now.wall_ms, self.forced_end, cx.config.remote.task_interval)
        else {
            return Ok(());
        };
        let producers = match restore::producers_at_end(log, remote, shared.cache, cx.actions) {
            // One lost object must not stop the uploads, or the disk would fill up. In an outage, this upload fails too.
            Err(Miss::Failed) if self.failures >= INDEX_FAILURES_MAX => restore::producers_idle_since(log, remote),
            result => result?,
        };
        if shared.has_upload_slot {
            self.upload = Some(Upload::new(log, remote, target, producers, shared.cache.requests.random_id()));
        } else {
            self.wake.on_upload_slot = true;
        }
        Ok(())
    }

    fn poll_upload(&mut self, cx: &mut Context<'_>, shared: &mut Shared<'_>) -> Result<(), Miss> {
        let Some(upload) = &mut self.upload else { return Ok(()) };
        match upload.poll(cx, &mut shared.cache.requests, &mut shared.cache.quotas.copy) {
            Progress::Waiting => {}
            Progress::Paused(until) => self.wake.by(until),
            Progress::Done(change) => {
                self.upload = None;
                self.failures = 0;
                self.propose(cx, change);
            }
            Progress::Failed => {
                self.upload = None;
                return Err(Miss::Failed);
            }
        }
        Ok(())
    }
}
