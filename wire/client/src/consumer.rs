//! Consumer of assigned partitions.
//!
//! Invariants:
//! - Each partition has at most one fetch in flight or one buffered result, which provides backpressure.
//! - The position advances only past records returned to the application, so retries never reorder or duplicate.
//! - A position is tied to a topic id and is invalidated if the topic is recreated.
//! - Records reference the response frame and are not copied.

mod fetched;
mod request;
mod session;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corelog_wire::api::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
pub use fetched::{Fetched, RecordsError};
use session::FetchSession;

use crate::cluster::Cluster;
use crate::connection::SendError;
use crate::limits::RETRY_BACKOFF;

/// A start position in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// The log start offset.
    Beginning,
    /// The end of the log.
    End,
    /// An absolute offset.
    Offset(i64),
    /// The first record at or after this Unix time in milliseconds, or the end if there is none.
    Timestamp(i64),
}

impl Position {
    /// Returns the ListOffsets timestamp for this position. Panics for [`Self::Offset`].
    pub(crate) fn timestamp(self) -> i64 {
        match self {
            Self::Beginning => EARLIEST_TIMESTAMP,
            Self::End => LATEST_TIMESTAMP,
            Self::Timestamp(timestamp) => timestamp,
            Self::Offset(_) => panic!("an absolute offset needs no lookup"),
        }
    }
}

/// Consumer configuration.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerConfig {
    /// Maximum time that the broker waits for records (`fetch.max.wait.ms`).
    pub wait_max: Duration,
    /// Bytes that the broker waits for (`fetch.min.bytes`).
    pub bytes_min: i32,
    /// Response size limit (`fetch.max.bytes`). The first batch may exceed it (KIP-74).
    pub bytes_max: i32,
    /// Size limit per partition (`max.partition.fetch.bytes`).
    pub partition_bytes_max: i32,
    /// Whether to hide aborted and open transactions (`isolation.level`).
    pub read_committed: bool,
    /// Whether to verify batch CRCs (`check.crcs`).
    pub check_crcs: bool,
    /// Whether to use incremental fetch sessions (KIP-227). A partition in which nothing has changed then yields no result.
    pub uses_sessions: bool,
}

impl Default for ConsumerConfig {
    fn default() -> Self {
        Self {
            wait_max: Duration::from_millis(500),
            bytes_min: 1,
            bytes_max: 50 << 20,
            partition_bytes_max: 4 << 20,
            read_committed: true,
            check_crcs: true,
            uses_sessions: false,
        }
    }
}

/// A non-retriable error that stops consumption of a partition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The offset is outside the log, or the topic was recreated.
    #[error("offset {0} is out of range")]
    OutOfRange(i64),
    /// The broker returned an error.
    #[error("{0}")]
    Rejected(ErrorCode),
    /// The broker does not support the request.
    #[error(transparent)]
    Unsendable(SendError),
}

/// The result of reading a partition.
#[derive(Clone, Debug)]
pub enum ReadEvent {
    /// A fetch result, possibly without records.
    Fetched(Fetched),
    /// The partition is stopped until it is assigned again.
    Failed {
        /// The topic.
        topic: Arc<str>,
        /// The partition.
        partition: i32,
        /// The cause.
        error: ReadError,
    },
}

impl ReadEvent {
    /// Returns the size of the buffered records.
    fn bytes(&self) -> usize {
        match self {
            Self::Fetched(fetched) => fetched.records.len(),
            Self::Failed { .. } => 0,
        }
    }
}

/// The state of an assigned partition: `Unresolved -> Resolving -> At -> Fetching -> Buffered -> At ...`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FetchState {
    /// The start position needs a ListOffsets request.
    Unresolved(Position),
    /// ListOffsets is in flight.
    Resolving(Position),
    /// The next offset to read.
    At(i64),
    /// A fetch at this offset is in flight.
    Fetching(i64),
    /// A fetch result awaits the application. It covers the offsets `from..next`.
    Buffered { from: i64, next: i64 },
    /// Stopped until the partition is assigned again.
    Failed,
}

#[derive(Debug)]
struct Assignment {
    topic: Arc<str>,
    partition: i32,
    state: FetchState,
    /// The topic id that the position belongs to, or zero if unknown.
    topic_id: TopicId,
    /// End of the retry backoff.
    not_before: Duration,
    /// The error of the last request, if it failed.
    last_failure: Option<String>,
    /// Key of the latest event, which may already have been taken.
    last_event: Option<u64>,
}

/// An in-flight Fetch or ListOffsets request, with the ids of the assignments it covers.
#[derive(Debug)]
struct InFlightRequest {
    broker: i32,
    is_fetch: bool,
    partitions: Vec<u64>,
}

#[derive(Debug)]
pub(crate) struct Consumer {
    config: ConsumerConfig,
    /// Keyed by an id that is never reused, so that late responses for replaced assignments are ignored.
    assignments: BTreeMap<u64, Assignment>,
    by_name: BTreeMap<(Arc<str>, i32), u64>,
    next_assignment_id: u64,
    requests: BTreeMap<u64, InFlightRequest>,
    next_serial: u64,
    /// By broker. Empty unless sessions are enabled.
    sessions: BTreeMap<i32, FetchSession>,
    /// The number of Fetch requests sent.
    pub(crate) fetch_count: u64,
    /// Pending events by sequence number, at most one per partition.
    events: BTreeMap<u64, ReadEvent>,
    event_count: u64,
    /// Whether something changed since requests were last sent.
    is_dirty: bool,
    /// Value of [`Cluster::changes`] at the last poll.
    seen_changes: u64,
}

impl Consumer {
    pub(crate) fn new(config: ConsumerConfig) -> Self {
        Self {
            config,
            assignments: BTreeMap::new(),
            by_name: BTreeMap::new(),
            next_assignment_id: 0,
            requests: BTreeMap::new(),
            next_serial: 0,
            sessions: BTreeMap::new(),
            fetch_count: 0,
            events: BTreeMap::new(),
            event_count: 0,
            is_dirty: false,
            seen_changes: 0,
        }
    }

    /// Starts consuming a partition at `position`, discarding its buffered records.
    pub(crate) fn assign(&mut self, cluster: &mut Cluster, topic: &str, partition: i32, position: Position) {
        let topic = cluster.metadata.track(topic);
        let state = match position {
            Position::Offset(offset) => FetchState::At(offset),
            other => FetchState::Unresolved(other),
        };

        self.is_dirty = true;
        self.unassign(&topic, partition);

        self.by_name.insert((topic.clone(), partition), self.next_assignment_id);
        let topic_id = cluster.metadata.topic_id(&topic).unwrap_or(TopicId::ZERO);
        let assignment = Assignment {
            topic,
            partition,
            state,
            topic_id,
            not_before: Duration::ZERO,
            last_failure: None,
            last_event: None,
        };
        self.assignments.insert(self.next_assignment_id, assignment);
        self.next_assignment_id += 1;
    }

    /// Stops consuming a partition and discards its buffered records.
    pub(crate) fn unassign(&mut self, topic: &str, partition: i32) {
        let Some(assignment_id) = self.by_name.remove(&(topic.into(), partition)) else { return };
        // Freed buffer space may unblock other fetches.
        self.is_dirty = true;
        if let Some(event) = self.assignments.remove(&assignment_id).and_then(|removed| removed.last_event) {
            self.events.remove(&event);
        }
    }

    /// Returns the next offset to be returned to the application, if known.
    pub(crate) fn position(&self, topic: &str, partition: i32) -> Option<i64> {
        let assignment_id = self.by_name.get(&(topic.into(), partition))?;
        match self.assignments[assignment_id].state {
            FetchState::At(offset) | FetchState::Fetching(offset) | FetchState::Buffered { from: offset, .. } => {
                Some(offset)
            }
            FetchState::Unresolved(_) | FetchState::Resolving(_) | FetchState::Failed => None,
        }
    }

    /// Returns the topic id that a partition's position belongs to, if known.
    pub(crate) fn topic_id(&self, topic: &str, partition: i32) -> Option<TopicId> {
        let assignment_id = self.by_name.get(&(topic.into(), partition))?;
        Some(self.assignments[assignment_id].topic_id).filter(|id| !id.is_zero())
    }

    /// Returns whether the topic id has changed since the position was resolved.
    pub(crate) fn is_topic_recreated(&self, cluster: &Cluster, topic: &Arc<str>, partition: i32) -> bool {
        let assignment_id = self.by_name.get(&(topic.clone(), partition));
        assignment_id.is_some_and(|assignment_id| self.assignments[assignment_id].is_topic_recreated(cluster))
    }

    /// Describes the first stalled partition.
    pub(crate) fn stall_reason(&self, cluster: &Cluster) -> Option<String> {
        for Assignment { topic, partition, state, last_failure, .. } in self.assignments.values() {
            if *state == FetchState::Failed {
                continue;
            }
            if let Some(reason) = cluster.stall_reason(topic, *partition).or_else(|| last_failure.clone()) {
                return Some(format!("partition {partition} of topic {topic} cannot be read: {reason}"));
            }
        }
        None
    }

    pub(crate) fn is_next_out_of_range(&self) -> bool {
        matches!(self.events.values().next(), Some(ReadEvent::Failed { error: ReadError::OutOfRange(_), .. }))
    }

    /// Returns the next event and resumes fetching its partition.
    pub(crate) fn take_event(&mut self) -> Option<ReadEvent> {
        let (_, event) = self.events.pop_first()?;
        if let ReadEvent::Fetched(fetched) = &event {
            let assignment = self.assignments.get_mut(&fetched.assignment_id);
            if let Some(assignment) = assignment
                && let FetchState::Buffered { next, .. } = assignment.state
            {
                assignment.state = FetchState::At(next);
                self.is_dirty = true;
            }
        }
        Some(event)
    }

    /// Sends the requests that are due.
    pub(crate) fn poll(&mut self, now: Duration, cluster: &mut Cluster) {
        if self.seen_changes != cluster.changes {
            self.seen_changes = cluster.changes;
            self.is_dirty = true;
        }

        let is_due = |assignment: &Assignment| {
            assignment.not_before > Duration::ZERO && assignment.not_before <= now && assignment.wants_request()
        };

        // The flag is set again if a request has to wait for its connection.
        if self.is_dirty || self.assignments.values().any(is_due) {
            self.is_dirty = false;
            self.send_requests(now, cluster);
        }
    }

    fn fail(&mut self, assignment_id: u64, error: ReadError) {
        let Some(assignment) = self.assignments.get_mut(&assignment_id) else { return };
        assignment.state = FetchState::Failed;
        let event = ReadEvent::Failed { topic: assignment.topic.clone(), partition: assignment.partition, error };
        self.emit(assignment_id, event);
    }

    fn emit(&mut self, assignment_id: u64, event: ReadEvent) {
        self.event_count += 1;
        let assignment = self.assignments.get_mut(&assignment_id).expect("the partition is assigned");
        assignment.last_event = Some(self.event_count);
        self.events.insert(self.event_count, event);
    }

    pub(crate) fn event_count(&self) -> u64 {
        self.event_count
    }

    /// Returns the next backoff expiry.
    pub(crate) fn deadline(&self, now: Duration) -> Option<Duration> {
        let waiting = self.assignments.values().filter(|assignment| assignment.wants_request());
        waiting.map(|assignment| assignment.not_before).filter(|at| *at > now).min()
    }
}

impl Assignment {
    fn wants_request(&self) -> bool {
        matches!(self.state, FetchState::Unresolved(_) | FetchState::At(_))
    }

    fn fetch_offset(&self) -> i64 {
        match self.state {
            FetchState::At(offset) => offset,
            _ => panic!("only resolved positions are fetched"),
        }
    }

    /// Returns the epoch of the partition's leader, or -1.
    fn leader_epoch(&self, cluster: &Cluster) -> i32 {
        cluster.metadata.leader(&self.topic, self.partition).map_or(-1, |(_, epoch)| epoch)
    }

    fn is_topic_recreated(&self, cluster: &Cluster) -> bool {
        let id = cluster.metadata.topic_id(&self.topic);
        !self.topic_id.is_zero() && id.is_some_and(|id| id != self.topic_id)
    }

    /// Reverts to the state before the failed request and starts the retry backoff.
    fn back_off(&mut self, now: Duration, failure: String) {
        self.last_failure = Some(failure);
        self.state = match self.state {
            FetchState::Resolving(position) => FetchState::Unresolved(position),
            FetchState::Fetching(offset) => FetchState::At(offset),
            other => other,
        };
        self.not_before = now + RETRY_BACKOFF;
    }
}
