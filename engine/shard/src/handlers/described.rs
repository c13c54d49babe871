//! The bound on the state that describing requests copy into their responses.
//!
//! A request of a few bytes can ask for megabytes. Until its results are part of a response, which may be on another shard,
//! the read memory does not count them. So all requests of an event loop iteration share one [fair limit](fair_limit).
//!
//! Describing also takes time, so a response is large only if that much state exists, and an operator asks for it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use corelog_base::types::Session;
use corelog_base::{fair_limit, limits};
use corelog_coordinator::runtime::routing::LocateError;
use corelog_wire::error_code::ErrorCode;

use super::size_limit::is_operator;
use crate::context::Context;

/// The bytes that a shard describes in a short time.
const LIGHT_BYTES: usize = 1 << 20;

/// The bytes that one request may describe.
#[derive(Debug)]
pub(super) struct Room {
    pub(super) remaining: usize,
    granted: usize,
}

impl Room {
    /// Passes on the location of a group or transactional id, unless it is local and the request has had its turn.
    ///
    /// # Errors
    /// `COORDINATOR_LOAD_IN_PROGRESS`, after which clients ask again for the entries that got it.
    pub(super) fn admit(
        &self,
        cx: &Context<'_>,
        session: &Session,
        found: Result<i32, LocateError>,
    ) -> Result<i32, LocateError> {
        if found.is_ok() && self.granted - self.remaining > LIGHT_BYTES && !is_operator(cx, session) {
            return Err(LocateError::Rejected(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
        }
        found
    }
}

/// Returns whether two of the entries of a request are equal.
pub(super) fn has_duplicates<T: Ord>(entries: impl IntoIterator<Item = T>) -> bool {
    let mut entries: Vec<T> = entries.into_iter().collect();
    entries.sort_unstable();
    entries.windows(2).any(|pair| pair[0] == pair[1])
}

/// Like [`has_duplicates`], for partitions that are listed by topic. A topic may be listed several times.
pub(super) fn has_duplicate_partitions<T: Ord>(
    topics: impl Iterator<Item = (T, impl IntoIterator<Item = i32>)>,
) -> bool {
    let mut by_topic = BTreeMap::<T, Vec<i32>>::new();
    for (topic, partitions) in topics {
        by_topic.entry(topic).or_default().extend(partitions);
    }
    by_topic.into_values().any(has_duplicates)
}

/// The bytes that were described in this iteration.
#[derive(Debug, Default)]
pub(crate) struct DescribedBytes(usize);

impl DescribedBytes {
    /// Returns the bytes that the next request may describe.
    pub(super) fn room(&self, cx: &Context<'_>, has_duplicates: bool) -> Room {
        let limit = cx.memory_part(limits::DESCRIBED_MEMORY_DIVISOR).min(limits::DESCRIBED_BYTES_MAX);
        let free = fair_limit::room(limit, self.0, 0).max(limits::SMALL_RESPONSE_BYTES);
        let granted = if has_duplicates { free.min(LIGHT_BYTES) } else { free };
        Room { remaining: granted, granted }
    }

    /// Charges a request, and returns the bytes that it has used.
    pub(super) fn charge(&mut self, room: Room) -> usize {
        let used = room.granted - room.remaining;
        self.0 += used;
        used
    }

    /// Begins an iteration.
    pub(crate) fn reset(&mut self) {
        self.0 = 0;
    }
}
