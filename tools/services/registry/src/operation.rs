//! The processing of one request, without I/O or a clock.
//!
//! ```text
//! FindEnd -> Fetch up to the end -> plan -+-> Respond
//!    ^                                    +-> Append at the end -> Respond
//!    +---------------- any failure ---------------+
//! ```
//!
//! Invariants:
//! - A plan sees every write that was acknowledged before the request began.
//! - Records are appended only at the offset that follows the state on which they were planned. This serializes the writes
//!   of all nodes.
//! - After an append fails, the request is planned again only once other records are committed at that offset. A delayed
//!   copy can then no longer succeed, so a request takes effect at most once.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use corelog_wire::ids::TopicId;
use serde_json::json;

use crate::api::{self, Plan};
use crate::error::{Code, Error, Result};
use crate::record::Record;
use crate::request::Request;
use crate::store::{Store, Stored};

/// A replica that has not been at the end of the topic for this long is loaded anew, because compaction may have removed
/// tombstones that it has not read. A quarter of the default `delete.retention.ms`.
pub const RELOAD_AFTER: Duration = Duration::from_secs(6 * 3600);
/// The size of the store from which only deletes are accepted.
const STORE_BYTES_MAX: usize = 512 << 20;
/// The size of the store at which loading stops. Only a producer other than the registry can cause it.
const LOADED_BYTES_MAX: usize = 2 * STORE_BYTES_MAX;

/// An offset in one incarnation of `_schemas`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The id of the topic.
    pub topic: TopicId,
    /// The offset.
    pub offset: i64,
}

/// The result of a fetch.
#[derive(Clone, Debug)]
pub struct Page {
    /// The records from the requested offset on, with their offsets.
    pub records: Vec<(i64, Record)>,
    /// The offset of the next fetch.
    pub next: i64,
}

/// An HTTP response with a JSON body, or with the text of a schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub body: String,
}

impl From<Error> for Response {
    fn from(Error { code, message }: Error) -> Self {
        Self { status: code.status(), body: json!({"error_code": code as u16, "message": message}).to_string() }
    }
}

impl From<Result<Plan>> for Response {
    fn from(result: Result<Plan>) -> Self {
        result.map_or_else(Self::from, |plan| Self { status: 200, body: plan.body })
    }
}

/// The next step of an [`Operation`]. If it fails, call [`Operation::handle_failure`].
#[derive(Clone, Debug)]
pub enum Step {
    /// Get the high watermark from the leader, and call [`Operation::handle_end`].
    FindEnd,
    /// Read committed records, and call [`Operation::handle_page`] or [`Operation::handle_out_of_range`]. Offset 0 stands
    /// for the log start offset.
    Fetch(Position),
    /// Create the topic, and call [`Operation::handle_failure`] to start again.
    CreateTopic,
    /// Append the records as one batch if they get this offset, and call [`Operation::handle_appended`] once they are
    /// committed.
    Append(Position, Vec<Record>),
    /// The request is complete.
    Respond(Response),
}

#[derive(Debug, Default)]
struct Loaded {
    store: Store,
    /// The first offset that is not applied. `None` for an empty store.
    position: Option<Position>,
    /// The end of the topic when loading began. Before it, the store may show a state that is long past.
    first_end: i64,
}

impl Loaded {
    fn offset_in(&self, topic: TopicId) -> i64 {
        self.position.filter(|position| position.topic == topic).map_or(0, |position| position.offset)
    }
}

/// A node's copy of the registry, shared by its requests. They bring it up to date as they need it.
#[derive(Debug, Default)]
pub struct Replica {
    loaded: RwLock<Loaded>,
    /// The last time, in seconds, at which it was at the end of the topic or began to load.
    current_at: AtomicU64,
    /// Held while a request's schema is parsed and compared, so that this work takes at most one core.
    parsing: Mutex<()>,
    schemas: AtomicUsize,
    bytes: AtomicUsize,
}

impl Replica {
    fn read(&self) -> RwLockReadGuard<'_, Loaded> {
        if let Ok(loaded) = self.loaded.read() {
            return loaded;
        }
        RwLockWriteGuard::downgrade(self.write())
    }

    fn write(&self) -> RwLockWriteGuard<'_, Loaded> {
        self.loaded.write().unwrap_or_else(|poisoned| {
            // A panic may have left a record half applied, so the topic is loaded again.
            let mut loaded = poisoned.into_inner();
            *loaded = Loaded::default();
            self.loaded.clear_poison();
            loaded
        })
    }

    /// Returns the number of schemas and the estimate of their memory in bytes, as of the last request.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.schemas.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }

    /// Copies the size of the store, so that a scrape never waits for a request.
    fn publish_size(&self, store: &Store) {
        self.schemas.store(store.contexts().values().map(|context| context.by_id.len()).sum(), Ordering::Relaxed);
        self.bytes.store(store.bytes(), Ordering::Relaxed);
    }

    /// Returns whether records at or after `position` are applied.
    pub(crate) fn is_beyond(&self, position: Position) -> bool {
        self.read().offset_in(position.topic) > position.offset
    }

    /// Applies the new records of a page that was read at `from`. `end` is a recent end of the topic.
    fn apply(&self, now: Duration, from: Position, page: &Page, end: i64) {
        // Most pages have nothing new, and then no reader has to wait.
        if page.next <= self.read().offset_in(from.topic) {
            return;
        }

        let mut loaded = self.write();
        let offset = loaded.offset_in(from.topic);
        if from.offset > offset || page.next <= offset {
            return;
        }
        if offset == 0 {
            *loaded = Loaded { first_end: end, ..Loaded::default() };
            self.current_at.store(now.as_secs(), Ordering::Relaxed);
        }

        let mut skipped = Vec::new();
        for (offset, record) in page.records.iter().filter(|(at, _)| *at >= offset) {
            if let Err(reason) = loaded.store.apply(*offset, record) {
                skipped.push((*offset, reason));
            }
        }
        if let Some((offset, reason)) = skipped.first() {
            tracing::warn!("skipped {} records of _schemas, the first at offset {offset}: {reason}", skipped.len());
        }
        loaded.position = Some(Position { offset: page.next, ..from });
        self.publish_size(&loaded.store);
    }

    pub(crate) fn clear(&self) {
        if self.read().position.is_some() {
            *self.write() = Loaded::default();
            self.publish_size(&Store::default());
        }
    }
}

/// An append whose outcome is not known yet.
#[derive(Debug)]
struct Attempt {
    at: Position,
    plan: Plan,
}

#[derive(Debug)]
enum State {
    FindingEnd,
    /// The topic does not exist.
    Absent,
    /// `has_fetched` makes every request fetch at least once, which is the check of the user's permission to read.
    CatchingUp {
        end: Position,
        has_fetched: bool,
    },
    Fetching {
        end: Position,
        from: Position,
    },
    Appending,
    Done(Response),
}

/// One request to the registry. `now` is the Unix time, which continues while a machine is suspended.
#[derive(Debug)]
pub struct Operation {
    request: Request,
    state: State,
    attempt: Option<Attempt>,
}

impl Operation {
    /// Starts a request.
    ///
    /// # Errors
    /// The response, if it does not depend on the registry's state.
    pub fn new<B: AsRef<[u8]>>(request: &http::Request<B>) -> std::result::Result<Self, Response> {
        let request = Request::parse(request)?;
        if api::is_constant(&request.route) {
            return Err(api::plan(&Store::default(), &request).into());
        }
        Ok(Self { request, state: State::FindingEnd, attempt: None })
    }

    /// Returns the response to a look-up by id or GUID that the replica already has. It may predate a permanent delete.
    pub fn poll_cached(&self, replica: &Replica) -> Option<Response> {
        let loaded = replica.read();
        self.cached(&loaded)?;
        Some(api::plan(&loaded.store, &self.request).into())
    }

    /// Like [`Self::poll_cached`], but neither waits for a lock nor converts a schema.
    pub(crate) fn poll_at_hand(&self, replica: &Replica) -> Option<Response> {
        let loaded = replica.loaded.try_read().ok()?;
        api::is_at_hand(self.cached(&loaded)?, &self.request).then(|| api::plan(&loaded.store, &self.request).into())
    }

    fn cached<'a>(&self, loaded: &'a Loaded) -> Option<&'a Stored> {
        let is_loaded = loaded.position?.offset >= loaded.first_end;
        if is_loaded && !api::is_expensive(&self.request) { api::settled(&loaded.store, &self.request) } else { None }
    }

    /// Returns whether the request's records are committed.
    pub(crate) fn has_appended(&self) -> bool {
        matches!(self.state, State::Done(_))
    }

    /// Returns whether an append was tried, and may have succeeded.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.attempt.is_some()
    }

    /// Returns the next step. Its result must be reported before the next call.
    pub fn poll(&mut self, now: Duration, replica: &Replica) -> Step {
        match &self.state {
            State::FindingEnd => Step::FindEnd,
            State::Absent => match api::plan(&Store::default(), &self.request) {
                Ok(plan) if !plan.records.is_empty() => Step::CreateTopic,
                result => Step::Respond(result.into()),
            },
            State::CatchingUp { end, has_fetched } => self.catch_up(now, replica, *end, *has_fetched),
            State::Fetching { .. } | State::Appending => panic!("the previous step has no result"),
            State::Done(response) => Step::Respond(response.clone()),
        }
    }

    fn catch_up(&mut self, now: Duration, replica: &Replica, end: Position, has_fetched: bool) -> Step {
        if let Some(Attempt { at, plan }) = &self.attempt {
            if end.offset > at.offset {
                self.state = State::Fetching { end, from: *at };
                return Step::Fetch(*at);
            }
            self.state = State::Appending;
            return Step::Append(*at, plan.records.clone());
        }

        let may_parse = has_fetched && api::is_expensive(&self.request);
        let _parsing = may_parse.then(|| replica.parsing.lock().unwrap_or_else(PoisonError::into_inner));
        let loaded = replica.read();
        let at = Position { offset: loaded.offset_in(end.topic), ..end };
        if at.offset > 0 && loaded.store.bytes() > LOADED_BYTES_MAX {
            return Step::Respond(Code::Store.with("The topic _schemas is too large to load.").into());
        }
        if at.offset < end.offset || !has_fetched {
            self.state = State::Fetching { end, from: at };
            return Step::Fetch(at);
        }
        replica.current_at.store(now.as_secs(), Ordering::Relaxed);

        // At offset 0, the store may be that of a deleted topic.
        let empty = Store::default();
        let store = if at.offset == 0 { &empty } else { &loaded.store };
        let plan = match api::plan(store, &self.request) {
            Ok(plan) if !plan.records.is_empty() => plan,
            result => return Step::Respond(result.into()),
        };
        if store.bytes() > STORE_BYTES_MAX && !api::is_delete(&self.request.route) {
            return Step::Respond(Code::NotPermitted.with("The registry is full. Delete subjects permanently.").into());
        }

        let records = plan.records.clone();
        self.attempt = Some(Attempt { at, plan });
        self.state = State::Appending;
        Step::Append(at, records)
    }

    /// Reports the end of the topic, or `None` if it does not exist.
    pub fn handle_end(&mut self, now: Duration, replica: &Replica, end: Option<Position>) {
        assert!(matches!(self.state, State::FindingEnd), "the step was FindEnd");
        self.attempt.take_if(|attempt| end.is_none_or(|end| end.topic != attempt.at.topic));
        let Some(end) = end else {
            replica.clear();
            self.state = State::Absent;
            return;
        };

        let idle = now.as_secs().saturating_sub(replica.current_at.load(Ordering::Relaxed));
        let is_behind = replica.read().offset_in(end.topic) < end.offset;
        if (is_behind && idle > RELOAD_AFTER.as_secs()) || end.offset == 0 {
            replica.clear();
        }
        self.state = State::CatchingUp { end, has_fetched: false };
    }

    /// Reports the result of a fetch.
    pub fn handle_page(&mut self, now: Duration, replica: &Replica, page: &Page) {
        let State::Fetching { end, from } = self.state else { panic!("the step was Fetch") };
        if page.next <= from.offset && from.offset < end.offset {
            // A new leader's high watermark is still behind.
            self.state = State::FindingEnd;
            return;
        }
        replica.apply(now, from, page, end.offset);
        self.state = State::CatchingUp { end, has_fetched: true };

        if let Some(Attempt { at, plan }) = self.attempt.take() {
            let found = page.records.iter().take(plan.records.len()).map(|(offset, record)| (*offset, record));
            if found.eq((at.offset..).zip(&plan.records)) {
                self.state = State::Done(Ok(plan).into());
            }
        }
    }

    /// Reports that the log does not have the offset of a fetch.
    pub fn handle_out_of_range(&mut self, replica: &Replica) {
        replica.clear();
        self.attempt = None;
        self.state = State::FindingEnd;
    }

    /// Reports that the records were committed at their offset.
    pub fn handle_appended(&mut self, now: Duration, replica: &Replica) {
        assert!(matches!(self.state, State::Appending), "the step was Append");
        let Attempt { at, plan } = self.attempt.take().expect("an append has an attempt");

        let records: Vec<_> = (at.offset..).zip(plan.records.iter().cloned()).collect();
        let next = at.offset + records.len() as i64;
        replica.apply(now, at, &Page { records, next }, next);
        self.state = State::Done(Ok(plan).into());
    }

    /// Reports that a step was refused, or that its outcome is unknown.
    pub fn handle_failure(&mut self) {
        self.state = State::FindingEnd;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_during_an_update_discards_the_replica() {
        let replica = Replica::default();
        let start = Position { topic: TopicId([1; 16]), offset: 0 };
        let load = || replica.apply(Duration::ZERO, start, &Page { records: Vec::new(), next: 1 }, 1);
        load();

        let update = || {
            let _loaded = replica.write();
            panic!("a bug");
        };
        assert!(std::panic::catch_unwind(update).is_err());
        assert!(!replica.is_beyond(start));

        load();
        assert!(replica.is_beyond(start));
    }
}
