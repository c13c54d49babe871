//! The requests in flight to the object store, and the verification of writes.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::{Action, LogLevel};
use corelog_base::metrics::TieringStats;
use corelog_base::store::{StoreRequest, StoreRequestId, StoreResponse, StoreResult};
use corelog_base::types::{Instant, Micros};
use corelog_metadata::MetadataImage;
use corelog_storage::PartitionId;

use crate::context::Key;
use crate::keys;

/// How often an object is written before the write fails. Otherwise, rare errors would stop every large segment.
const WRITE_ATTEMPTS: u32 = 3;
/// Directories that [`Requests::delete_late_writes`] deletes at once.
const LATE_DELETIONS_MAX: usize = 16;
/// The least time between two warnings.
const WARNING_INTERVAL: Micros = Micros::from_secs(10);

/// The component that receives a result. It ignores those that it no longer waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    Cache,
    Upload(PartitionId),
    Restore(PartitionId),
    Sweep(Key),
    GroupOffsets,
    LateWrites(Key),
}

#[derive(Debug)]
struct InFlight {
    owner: Owner,
    key: String,
    /// For a write, the data and the number of attempts so far.
    write: Option<(Bytes, u32)>,
}

/// Sends requests and routes their results.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    last_id: u64,
    in_flight: BTreeMap<StoreRequestId, InFlight>,
    /// The partitions into whose directories this process has written.
    written: BTreeSet<Key>,
    /// Whether any topic has a remote segment, as of this metadata offset.
    has_segments: bool,
    metadata_offset: u64,
    next_warning: Instant,
    pub(crate) stats: TieringStats,
}

impl Requests {
    /// Notes whether the store must have objects, which lets a write detect that it would go to another store.
    pub(crate) fn handle_metadata(&mut self, image: &MetadataImage) {
        if self.metadata_offset != image.offset().0 {
            self.metadata_offset = image.offset().0;
            let mut logs = image.remote_logs().iter();
            self.has_segments = logs.any(|(key, log)| !log.segments.is_empty() && image.topic_by_id(key.0).is_some());
        }
    }

    /// Sends a request. A `Put` is a [write](Self::write).
    pub(crate) fn send(&mut self, owner: Owner, request: StoreRequest, actions: &mut Vec<Action>) -> StoreRequestId {
        let (key, write) = match &request {
            StoreRequest::Put { key, data, .. } => (key, Some((data.clone(), 1))),
            StoreRequest::GetRange { key, .. } => (key, None),
            StoreRequest::Get { key, .. } | StoreRequest::List(key) | StoreRequest::Delete(key) => (key, None),
        };
        self.last_id += 1;
        let id = StoreRequestId(self.last_id);
        self.in_flight.insert(id, InFlight { owner, key: key.clone(), write });
        self.submit(id, request, actions);
        id
    }

    /// Writes an object. That succeeds only once the store has returned the same bytes.
    pub(crate) fn write(
        &mut self,
        owner: Owner,
        key: String,
        data: Bytes,
        actions: &mut Vec<Action>,
    ) -> StoreRequestId {
        self.written.insert(keys::parse_partition(&key).expect("every object belongs to a partition"));
        self.send(owner, StoreRequest::Put { key, data, has_segments: self.has_segments }, actions)
    }

    /// Deletes the directories of deleted topics once more, if this process has written to them.
    ///
    /// Its metadata or its writes may have been so late that the last sweep has missed the objects.
    pub(crate) fn delete_late_writes(&mut self, image: &MetadataImage, actions: &mut Vec<Action>) {
        if self.in_flight.values().any(|request| matches!(request.owner, Owner::LateWrites(_))) {
            return;
        }

        let is_swept = |key: &Key| image.topic_by_id(key.0).is_none() && !image.remote_logs().contains_key(key);
        let swept: Vec<Key> = self.written.iter().copied().filter(is_swept).take(LATE_DELETIONS_MAX).collect();
        for key in swept {
            let directory = keys::partition(key.0, key.1.0);
            if !self.in_flight.values().any(|request| request.key.starts_with(&directory)) {
                self.send(Owner::LateWrites(key), StoreRequest::Delete(directory), actions);
            }
        }
    }

    /// Ends a deletion that [`Self::delete_late_writes`] has started, and that has succeeded.
    pub(crate) fn handle_late_writes_deleted(&mut self, key: Key, actions: &mut Vec<Action>) {
        self.written.remove(&key);
        let message = format!("object store: {} is deleted", keys::partition(key.0, key.1.0));
        actions.push(Action::Log { level: LogLevel::Debug, message });
    }

    fn submit(&mut self, id: StoreRequestId, request: StoreRequest, actions: &mut Vec<Action>) {
        self.stats.requests += 1;
        actions.push(Action::Store { id, request: Box::new(request) });
    }

    /// Returns the number of objects that uploads are writing, including those of abandoned uploads.
    pub(crate) fn upload_writes(&self) -> usize {
        self.in_flight.values().filter(|request| matches!(request.owner, Owner::Upload(_))).count()
    }

    /// Returns the owner and the response of a request that has ended. The response is `None` if it failed.
    pub(crate) fn handle_result(
        &mut self,
        now: Instant,
        id: StoreRequestId,
        result: StoreResult,
        actions: &mut Vec<Action>,
    ) -> Option<(Owner, Option<StoreResponse>)> {
        let mut request = self.in_flight.remove(&id).expect("a request has one result");
        let key = request.key.clone();
        let Some((data, attempts)) = &mut request.write else {
            let response = result.inspect_err(|error| self.report_error(now, &key, error, actions));
            return Some((request.owner, response.ok()));
        };

        let next = match result {
            Ok(StoreResponse::Done) => StoreRequest::Get { key, bytes_max: data.len() },
            Ok(StoreResponse::Data(stored)) if stored == *data => {
                self.stats.uploaded_bytes += data.len() as u64;
                return Some((request.owner, Some(StoreResponse::Done)));
            }
            failed => {
                let error = failed.err().unwrap_or_else(|| "the store returned other bytes than were written".into());
                self.report_error(now, &key, &error, actions);
                if *attempts == WRITE_ATTEMPTS {
                    return Some((request.owner, None));
                }
                *attempts += 1;
                StoreRequest::Put { key, data: data.clone(), has_segments: self.has_segments }
            }
        };
        self.in_flight.insert(id, request);
        self.submit(id, next, actions);
        None
    }

    /// Counts a failure, and logs it unless another was logged recently.
    pub(crate) fn report_error(&mut self, now: Instant, key: &str, error: &str, actions: &mut Vec<Action>) {
        self.stats.errors += 1;
        let is_due = now >= self.next_warning;
        if is_due {
            self.next_warning = now + WARNING_INTERVAL;
        }
        let level = if is_due { LogLevel::Warn } else { LogLevel::Debug };
        actions.push(Action::Log { level, message: format!("object store: {key}: {error}") });
    }
}
