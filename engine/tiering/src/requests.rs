//! The requests in flight to the object store, and the verification of writes.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::ids::random_topic_id;
use corelog_base::io::{Action, LogLevel};
use corelog_base::metrics::TieringStats;
use corelog_base::store::{StoreRequest, StoreRequestId, StoreResponse, StoreResult};
use corelog_base::types::{Instant, Micros};
use corelog_metadata::MetadataImage;
use corelog_storage::PartitionId;

use crate::context::Key;

/// How often a request other than a read is sent before it fails. Otherwise, rare errors would stop all long tasks.
const ATTEMPTS: u32 = 3;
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
    Identity,
}

#[derive(Debug)]
struct InFlight {
    owner: Owner,
    request: StoreRequest,
    attempts: u32,
}

/// Sends requests and routes their results.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    last_id: u64,
    in_flight: BTreeMap<StoreRequestId, InFlight>,
    /// The key of the store's identity, as of this metadata offset.
    identity: Option<String>,
    metadata_offset: u64,
    /// The state of the generator of [`Self::random_id`].
    pub(crate) seed: u64,
    next_warning: Instant,
    pub(crate) stats: TieringStats,
}

impl Requests {
    pub(crate) fn handle_metadata(&mut self, image: &MetadataImage) {
        if self.metadata_offset != image.offset().0 {
            self.metadata_offset = image.offset().0;
            self.identity.clone_from(&image.facts().store_identity);
        }
    }

    /// Returns whether the store is identified. Until then, it is only read.
    pub(crate) fn has_identity(&self) -> bool {
        self.identity.is_some()
    }

    /// Returns a number that makes the key of a new object unique.
    pub(crate) fn random_id(&mut self) -> u64 {
        u128::from_be_bytes(random_topic_id(&mut self.seed).0) as u64
    }

    /// Sends a request. A `Put` is a [write](Self::write).
    pub(crate) fn send(&mut self, owner: Owner, request: StoreRequest, actions: &mut Vec<Action>) -> StoreRequestId {
        assert!(request.is_read() || self.has_identity() || owner == Owner::Identity, "the store is not identified");

        self.last_id += 1;
        let id = StoreRequestId(self.last_id);
        self.in_flight.insert(id, InFlight { owner, request: request.clone(), attempts: 1 });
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
        self.send(owner, StoreRequest::Put { key, data }, actions)
    }

    fn submit(&mut self, id: StoreRequestId, mut request: StoreRequest, actions: &mut Vec<Action>) {
        // The result of a read is checked, so it may come from any store.
        if !request.is_read()
            && let Some(identity) = self.identity.clone()
        {
            request = StoreRequest::InStore { identity, request: Box::new(request) };
        }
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
        let mut sent = self.in_flight.remove(&id).expect("a request has one result");
        let next = match (&sent.request, result) {
            (StoreRequest::Put { key, data }, Ok(StoreResponse::Done)) => {
                Ok(StoreRequest::Get { key: key.clone(), bytes_max: data.len() })
            }
            (StoreRequest::Put { data, .. }, Ok(StoreResponse::Data(stored))) if stored == *data => {
                self.stats.uploaded_bytes += data.len() as u64;
                return Some((sent.owner, Some(StoreResponse::Done)));
            }
            (StoreRequest::Put { .. }, Ok(_)) => Err("the store returned other bytes than were written".into()),
            (_, Ok(response)) => return Some((sent.owner, Some(response))),
            (_, Err(error)) => Err(error),
        };

        let next = match next {
            Ok(next) => next,
            Err(error) => {
                self.report_error(now, sent.request.key(), &error, actions);
                if sent.attempts == ATTEMPTS || sent.request.is_read() {
                    return Some((sent.owner, None));
                }
                sent.attempts += 1;
                sent.request.clone()
            }
        };
        self.in_flight.insert(id, sent);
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
