//! Starting a log from the store: for a new replica, for a leader that has lost records, and for a restored topic.

use alloc::boxed::Box;
use alloc::vec::Vec;

use corelog_base::io::{Action, LogLevel};
use corelog_base::store::{StoreRequest, StoreRequestId, StoreResponse};
use corelog_base::types::Offset;
use corelog_metadata::ids::ProducerId;
use corelog_metadata::remote::{ITEMS_PER_RECORD, RemoteChange, RemoteLog, RemoteState};
use corelog_storage::checkpoint::ProducerCheckpoint;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::log::producer_state::ProducerState;
use corelog_storage::{Marker, PartitionId};
use corelog_wire::ids::TopicId;

use crate::cache::{Cache, Miss};
use crate::context::Context;
use crate::format::{Manifest, OBJECT_BYTES_MAX};
use crate::keys::Entry;
use crate::requests::{Owner, Requests};

/// Where an emptied replica continues.
#[derive(Debug)]
pub struct ReplicaStart {
    /// Its local log start offset.
    pub offset: Offset,
    /// The producers after the records before that.
    pub producers: ProducerState,
}

/// Returns whether a replica must not lead yet, because its log does not continue the remote log.
///
/// That is the case in a restored topic, and after an election that lost committed records. Serving would then assign
/// offsets that the store has other records for.
#[inline]
pub fn must_restore(log: &PartitionLog) -> bool {
    let Some(remote) = log.remote() else { return restore_source(log).is_some() };
    let end = Offset(remote.end());
    if remote.state == RemoteState::Restoring || log.log_end() < end {
        return true;
    }

    // Where compaction has left gaps, a replica may place the start of an epoch too late.
    let is_comparable = log.log_start() < end && log.compaction().compacted_end < end;
    is_comparable && remote.epoch_at(end.0 - 1).is_some_and(|epoch| log.epochs().epoch_at(end - 1) != Some(epoch))
}

/// Returns the topic whose segments the partition is to take over. If it has had records, that can only be its own.
pub(crate) fn restore_source(log: &PartitionLog) -> Option<TopicId> {
    let tiering = &log.config().tiering;
    let source = tiering.restore_from?;
    (tiering.is_enabled && (log.log_end() == Offset(0) || source == log.topic_id())).then_some(source)
}

/// Returns whether a leader is to take over the history that another copy of this cluster has left in its own directory.
pub(crate) fn is_taking_over(cx: &Context<'_>, log: &PartitionLog) -> bool {
    cx.config.remote.allows_restore && restore_source(log) == Some(log.topic_id())
}

/// Returns the producer state at the end of the remote log.
pub(crate) fn producers_at_end(
    log: &PartitionLog,
    remote: &RemoteLog,
    cache: &mut Cache,
    actions: &mut Vec<Action>,
) -> Result<ProducerState, Miss> {
    let Some(last) = remote.segments.last() else { return Ok(ProducerState::default()) };
    let index = cache.index(last, log.index(), actions)?;

    // Another cluster's producer ids may be in use here. Only their open transactions matter, which must be ended.
    let is_own = last.topic_id == log.topic_id().0;
    let kept = index.producers.iter().filter(|it| is_own || it.transaction_first_offset != Offset::NONE);
    ProducerCheckpoint::restore_all(kept, Offset(last.end_offset)).ok_or(Miss::Failed)
}

/// Returns the local state of the producers that have written no records after the remote log.
///
/// This stands in for a lost index. A replica learns of the other producers from their later batches.
pub(crate) fn producers_idle_since(log: &PartitionLog, remote: &RemoteLog) -> ProducerState {
    let end = Offset(remote.end());
    let mut idle = ProducerState::default();
    for (id, producer) in log.producers().iter() {
        let has_later_batch = producer.batches.iter().any(|batch| batch.last_offset >= end);
        if !has_later_batch && producer.transaction_first_offset.is_none_or(|first| first < end) {
            idle.restore(id, producer.clone());
        }
    }
    idle
}

/// Writes the markers of the transactions that began in the remote log and are still open.
///
/// Only ended transactions are uploaded, so the markers were lost. The last index has the outcomes.
pub(crate) fn end_transactions(
    cx: &mut Context<'_>,
    id: PartitionId,
    remote: &RemoteLog,
    cache: &mut Cache,
) -> Result<(), Miss> {
    let log = cx.logs.partition(id);
    let Some(last) = remote.segments.last() else { return Ok(()) };
    let is_uploaded = |first: Offset| first.0 < last.end_offset;
    if !log.producers().first_open_offset().is_some_and(is_uploaded) {
        return Ok(());
    }

    let index = cache.index(last, log.index(), cx.actions)?;
    let mut markers = Vec::new();
    for (producer_id, producer) in log.producers().iter() {
        // The index lists a transaction as open only if it has seen records of it, and so knows that it has ended.
        let is_open = |it: &ProducerCheckpoint| it.id == producer_id && it.transaction_first_offset != Offset::NONE;
        if !producer.transaction_first_offset.is_some_and(is_uploaded) || !index.producers.iter().any(is_open) {
            continue;
        }
        let mut aborted = index.aborted.iter().filter(|it| it.producer_id == producer_id);
        markers.push(Marker {
            producer_id,
            producer_epoch: producer.epoch,
            coordinator_epoch: producer.coordinator_epoch.max(0),
            is_commit: !aborted.any(|it| it.last_offset.0 >= last.end_offset),
            transaction_version: 0,
        });
    }

    for marker in markers {
        cx.logs.append_marker(cx.now, id, marker).map_err(|_| Miss::Failed)?;
        let producer_id = marker.producer_id;
        cx.log(LogLevel::Warn, id, format_args!("wrote the lost transaction marker of producer {producer_id}"));
    }
    Ok(())
}

/// Reads the [plan](crate::backup) of the partition that is being restored.
#[derive(Debug, Default)]
pub(crate) enum PlanLoad {
    #[default]
    NotStarted,
    Reading(StoreRequestId),
    Loaded(Box<Manifest>),
    Failed,
}

impl PlanLoad {
    pub(crate) fn handle_response(&mut self, id: StoreRequestId, response: Option<StoreResponse>) {
        if matches!(self, Self::Reading(own) if *own == id) {
            let plan = response.and_then(|response| Manifest::decode(&response.into_data()).ok());
            *self = plan.map_or(Self::Failed, |plan| Self::Loaded(Box::new(plan)));
        }
    }

    /// Returns the plan in the directory of topic `source`, or starts its download.
    pub(crate) fn get(
        &mut self,
        cx: &mut Context<'_>,
        id: PartitionId,
        source: TopicId,
        requests: &mut Requests,
    ) -> Result<&Manifest, Miss> {
        match self {
            Self::NotStarted => {
                let key = Entry::Plan.key(source, cx.logs.partition(id).index());
                let request = StoreRequest::Get { key, bytes_max: OBJECT_BYTES_MAX };
                *self = Self::Reading(requests.send(Owner::Restore(id), request, cx.actions));
                Err(Miss::Pending)
            }
            Self::Reading(_) => Err(Miss::Pending),
            Self::Loaded(plan) => Ok(plan),
            Self::Failed => {
                *self = Self::NotStarted;
                cx.log(LogLevel::Warn, id, "cannot read the plan of its restore; run `corelog restore` again");
                Err(Miss::Failed)
            }
        }
    }
}

/// Returns the next change that makes `remote` equal to `manifest`, which has no pages.
pub(crate) fn next_change(manifest: &Manifest, remote: &RemoteLog) -> RemoteChange {
    if remote.start < manifest.start {
        return RemoteChange::Trim(manifest.start);
    }
    let missing = manifest.segments.iter().filter(|segment| segment.end_offset > remote.end());
    let segments: Vec<_> = missing.take(ITEMS_PER_RECORD).copied().collect();
    let Some(last) = segments.last() else { return RemoteChange::FinishRestore(ProducerId(manifest.next_producer_id)) };

    let is_new = |(epoch, start): &&(i32, i64)| {
        *start < last.end_offset && remote.epochs.last().is_none_or(|(known, _)| known < epoch)
    };
    let epochs = manifest.epochs.iter().filter(is_new).copied().collect();
    RemoteChange::Append { segments, epochs }
}
