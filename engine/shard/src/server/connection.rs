//! Per-connection state: input queue, response ordering and flow control.
//!
//! Invariants:
//! - Responses are sent in request order, regardless of completion order.
//! - A request observes the effects of its predecessors: as in Kafka, it is dispatched only after they have completed.
//!   The exception is a run of requests to the same pipelined API, which are applied in order and await durability
//!   together.
//! - In-flight requests, buffered bytes and the input queue are bounded. Input is paused at a limit and resumes at half of
//!   it.
//! - A request in the input queue holds no memory besides its frame.

use alloc::collections::VecDeque;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::io::{Piece, Pieces};
use corelog_base::limits;
use corelog_base::metrics::Received;
use corelog_base::types::{Instant, Session, ShardId};
use corelog_wire::api_key::ApiKey;

use super::affinity::Affinity;
use crate::clients::ClientKey;
use crate::handlers::{ApiSpec, Routing};
use crate::quota::Client;

/// Maximum capacity that an empty input queue retains.
const INPUT_QUEUE_RETAINED: usize = 16;

/// A longer frame is in a buffer of the frame budget, which all connections of the node share.
const UNPOOLED_FRAME_BYTES_MAX: usize = 16 << 10;

/// The end of an unlimited session on the controller listener. It differs from [`Instant::MAX`], so that one comparison per
/// request finds all connections that are [restricted](Connection::is_restricted).
const CONTROLLER_SESSION_END: Instant = Instant(Instant::MAX.0 - 1);

/// The state of one client connection.
#[derive(Debug)]
pub(crate) struct Connection {
    session: Session,
    /// End of the SASL session: [`Instant::ZERO`] while there is none, [`Instant::MAX`] if it never ends or is not needed.
    pub(super) authenticated_until: Instant,
    is_on_controller_listener: bool,
    last_active: Instant,
    /// Time at which the connection was opened or last fetched records.
    pub(super) last_progress: Instant,
    /// Time of the next idle check; [`Instant::ZERO`] if none is scheduled.
    pub(super) idle_check: Instant,
    /// Request number of the first slot.
    first: u64,
    /// One slot per in-flight request, in request order.
    slots: VecDeque<(Received, Slot)>,
    /// Bytes held by delayed requests and by responses queued behind them.
    held_bytes: usize,
    /// Frames not yet dispatched, with their arrival times.
    input_queue: VecDeque<(Bytes, Instant)>,
    input_queue_bytes: usize,
    /// API key shared by all in-flight requests.
    api: [u8; 2],
    /// The most recently dispatched request.
    last_dispatched: Received,
    last_completed: Received,
    /// Unsent response bytes that are charged to the read memory.
    sending_bytes: usize,
    /// Unsent response bytes that are still below the threshold for being charged.
    uncounted_bytes: usize,
    /// Whether a response with file ranges is being sent. The next fetch waits for it.
    is_splicing: bool,
    paused: bool,
    /// Whether the connection is in one of the scheduler's queues.
    queued: bool,
    /// Whether a suspended Produce request or a drain blocks the input queue.
    blocked: bool,
    /// Time at which quota throttling ends; [`Instant::ZERO`] if not throttled.
    pub(super) throttled_until: Instant,
    /// Quota entity of the latest request.
    pub(super) client: Client,
    pub(super) client_key: ClientKey,
    pub(super) affinity: Affinity,
    /// The shard to move to once no request is left. Input is paused meanwhile.
    pub(super) destination: Option<ShardId>,
    /// The owners below this one have already given credit to the next request.
    pub(super) credited_below: ShardId,
    closing: bool,
}

/// The state of an in-flight request.
#[derive(Debug)]
enum Slot {
    /// Not complete; holds about `weight` bytes.
    Waiting { weight: usize },
    /// Complete. `pieces` is empty if the request has no response.
    Ready { pieces: Pieces, weight: usize },
}

impl Connection {
    pub(crate) fn new(session: Session, client_key: ClientKey, now: Instant) -> Self {
        Self {
            session,
            authenticated_until: Instant::MAX,
            is_on_controller_listener: false,
            last_active: now,
            last_progress: now,
            idle_check: Instant::ZERO,
            first: 0,
            slots: VecDeque::new(),
            held_bytes: 0,
            input_queue: VecDeque::new(),
            input_queue_bytes: 0,
            api: [0; 2],
            last_dispatched: Received::new(&[], now),
            last_completed: Received::new(&[], now),
            sending_bytes: 0,
            uncounted_bytes: 0,
            is_splicing: false,
            paused: false,
            queued: false,
            blocked: false,
            throttled_until: Instant::ZERO,
            client: Client::UNTRACKED,
            client_key,
            affinity: Affinity::default(),
            destination: None,
            credited_below: ShardId(0),
            closing: false,
        }
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    /// Starts or renews a SASL session.
    pub(crate) fn log_in(&mut self, session: Session, until: Instant) {
        self.session = session;
        self.authenticated_until =
            if self.is_on_controller_listener { until.min(CONTROLLER_SESSION_END) } else { until };
    }

    /// Restricts a new connection to the APIs of the controller listener.
    pub(super) fn set_on_controller_listener(&mut self) {
        self.is_on_controller_listener = true;
        self.authenticated_until = CONTROLLER_SESSION_END;
    }

    pub(super) fn is_on_controller_listener(&self) -> bool {
        self.is_on_controller_listener
    }

    /// Whether some requests must not reach their handler, because of the SASL session or the listener.
    #[inline]
    pub(super) fn is_restricted(&self) -> bool {
        self.authenticated_until != Instant::MAX
    }

    /// Whether `frame` is for the authenticator instead of a handler.
    #[inline]
    pub(crate) fn must_authenticate(&self, frame: &[u8], now: Instant) -> bool {
        self.authenticated_until < CONTROLLER_SESSION_END
            && (now >= self.authenticated_until || frame.starts_with(&ApiKey::SaslHandshake.key().to_be_bytes()))
    }

    /// Monotonic time of the last request or response.
    pub(crate) fn last_active(&self) -> Instant {
        self.last_active
    }

    /// Records activity for the idle timeout.
    pub(crate) fn touch(&mut self, now: Instant) {
        self.last_active = now;
    }

    /// Whether no request is in flight or in the input queue.
    pub(crate) fn is_idle(&self) -> bool {
        self.slots.is_empty() && self.input_queue.is_empty()
    }

    /// Whether an admin request for the metadata shard is in flight.
    pub(super) fn has_admin_request(&self) -> bool {
        !self.slots.is_empty() && ApiSpec::of_frame(&self.api).is_some_and(|api| api.routing == Routing::MetadataShard)
    }

    /// Whether the connection is throttled and has no request in flight.
    pub(crate) fn is_only_throttled(&self) -> bool {
        self.throttled_until > Instant::ZERO && self.slots.is_empty()
    }

    /// Whether the connection is closing, so that further frames are dropped.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing
    }

    /// Discards all requests and stops dispatching.
    pub(crate) fn start_closing(&mut self) {
        self.closing = true;
        self.drop_input_queue();
        self.slots = VecDeque::new();
        self.held_bytes = 0;
    }

    /// Discards the requests that have not been dispatched.
    pub(crate) fn drop_input_queue(&mut self) {
        self.input_queue = VecDeque::new();
        self.input_queue_bytes = 0;
    }

    /// Blocks or unblocks dispatch from the input queue.
    pub(crate) fn block(&mut self, blocked: bool) {
        self.blocked = blocked;
    }

    /// Marks the connection as queued. Returns `false` if it already was.
    pub(crate) fn enqueue(&mut self) -> bool {
        !core::mem::replace(&mut self.queued, true)
    }

    pub(crate) fn is_queued(&self) -> bool {
        self.queued
    }

    pub(crate) fn dequeue(&mut self) {
        self.queued = false;
    }

    /// Appends a frame to the input queue. Returns `false` on overflow, in which case the connection must be closed.
    pub(crate) fn push_frame(&mut self, frame: Bytes) -> bool {
        self.input_queue_bytes += frame.len();
        self.input_queue.push_back((frame, self.last_active));
        self.input_queue.len() <= limits::INPUT_QUEUE_FRAMES_MAX
    }

    /// Returns the next frame if it can be dispatched now.
    pub(crate) fn next_frame(&self) -> Option<&Bytes> {
        if self.is_full() {
            return None;
        }
        let (frame, _) = self.input_queue.front()?;
        if self.slots.is_empty() || self.can_pipeline(frame) { Some(frame) } else { None }
    }

    /// Whether `frame` may be dispatched while the current requests are in flight.
    fn can_pipeline(&self, frame: &Bytes) -> bool {
        frame.starts_with(&self.api) && ApiSpec::of_frame(frame).is_some_and(|api| api.is_pipelined)
    }

    /// Removes the next frame from the input queue.
    pub(crate) fn take_frame(&mut self) -> Option<Bytes> {
        let (frame, at) = self.input_queue.pop_front()?;
        self.last_dispatched = Received::new(&frame, at);
        self.api = frame.first_chunk().copied().unwrap_or_default();
        self.input_queue_bytes -= frame.len();
        self.credited_below = ShardId(0);
        if self.input_queue.is_empty() && self.input_queue.capacity() > INPUT_QUEUE_RETAINED {
            // Release the memory after a burst.
            self.input_queue = VecDeque::new();
        }
        Some(frame)
    }

    /// Copies the last `frames` of the input queue out of the frame budget, and returns the bytes copied.
    ///
    /// A client decides how long its Fetch or JoinGroup waits, and the frames after it must not block all others meanwhile.
    /// Frames after a pipelined request stay, because that is how back-pressure reaches the producers.
    pub(super) fn unpool_input_queue(&mut self, frames: usize) -> usize {
        if self.slots.is_empty() || ApiSpec::of_frame(&self.api).is_some_and(|api| api.is_pipelined) {
            return 0;
        }

        let mut bytes = 0;
        for (frame, _) in self.input_queue.iter_mut().rev().take(frames) {
            if frame.len() > UNPOOLED_FRAME_BYTES_MAX {
                *frame = Bytes::copy_from_slice(frame);
                bytes += frame.len();
            }
        }
        bytes
    }

    /// Returns the bytes of the requests in flight.
    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub(super) fn input_queue_bytes(&self) -> usize {
        self.input_queue_bytes
    }

    pub(crate) fn has_queued_input(&self) -> bool {
        !self.input_queue.is_empty()
    }

    /// Whether the next request in the input queue is a Fetch.
    pub(crate) fn has_queued_fetch(&self) -> bool {
        self.input_queue.front().is_some_and(|(frame, _)| frame.starts_with(&ApiKey::Fetch.key().to_be_bytes()))
    }

    /// Reserves a response slot for the frame taken last and returns its request number.
    pub(crate) fn begin(&mut self) -> u64 {
        let number = self.first + self.slots.len() as u64;
        self.slots.push_back((self.last_dispatched, Slot::Waiting { weight: 0 }));
        number
    }

    /// Records the approximate number of bytes that a delayed request holds.
    pub(crate) fn set_weight(&mut self, number: u64, new: usize) {
        let Slot::Waiting { weight } = self.slot(number) else { panic!("request is already complete") };
        let old = core::mem::replace(weight, new);
        self.held_bytes = self.held_bytes - old + new;
    }

    /// Returns the number of the oldest request in flight.
    pub(crate) fn oldest(&self) -> Option<u64> {
        if self.slots.is_empty() { None } else { Some(self.first) }
    }

    /// Returns the numbers of the requests in flight.
    pub(crate) fn in_flight(&self) -> Range<u64> {
        self.first..self.first + self.slots.len() as u64
    }

    /// Stores the response to a request.
    pub(crate) fn complete(&mut self, number: u64, pieces: Pieces) {
        let ready = pieces.iter().map(Piece::memory).sum();
        let before = core::mem::replace(self.slot(number), Slot::Ready { pieces, weight: ready });
        let Slot::Waiting { weight } = before else { panic!("request completed twice") };
        self.held_bytes = self.held_bytes - weight + ready;
    }

    /// Removes the next response if it is ready. It is empty for a request without a response.
    pub(crate) fn pop_response(&mut self) -> Option<Pieces> {
        if !matches!(self.slots.front(), Some((_, Slot::Ready { .. }))) {
            return None;
        }

        let Some((request, Slot::Ready { pieces, weight })) = self.slots.pop_front() else {
            unreachable!("checked above")
        };

        self.last_completed = request;
        self.first += 1;
        self.held_bytes -= weight;
        Some(pieces)
    }

    /// Returns the request whose response was removed last, for metrics.
    pub(crate) fn last_completed(&self) -> Received {
        self.last_completed
    }

    /// Returns `Some(true)` if input must now be paused and `Some(false)` if it must be resumed.
    pub(crate) fn poll_pause(&mut self) -> Option<bool> {
        if self.closing {
            return None;
        }

        // The threshold for resuming is lower than that for pausing, so that input does not toggle with every request.
        let low_enough = if self.paused { self.can_resume() } else { !self.is_full() };
        let pause = self.has_queued_input() || !low_enough || self.destination.is_some();
        if pause == self.paused {
            return None;
        }

        self.paused = pause;
        Some(pause)
    }

    /// Records a response passed to the reactor. Returns the bytes to charge to the read memory.
    pub(crate) fn charge_unsent(&mut self, pieces: &[Piece]) -> usize {
        self.uncounted_bytes += pieces.iter().map(Piece::memory).sum::<usize>();
        if self.uncounted_bytes < limits::RESPONSE_COUNTED_BYTES_MIN {
            return 0;
        }
        let counted = core::mem::take(&mut self.uncounted_bytes);
        self.sending_bytes += counted;
        counted
    }

    /// Returns the unsent bytes that are charged to the read memory.
    pub(crate) fn sending_bytes(&self) -> usize {
        self.sending_bytes
    }

    /// Whether unsent responses are charged to the read memory.
    pub(crate) fn is_sending(&self) -> bool {
        self.sending_bytes > 0
    }

    /// Records that the send queue is empty. Returns the bytes to release from the read memory.
    pub(crate) fn release_sent(&mut self) -> usize {
        self.uncounted_bytes = 0;
        core::mem::take(&mut self.sending_bytes)
    }

    /// Whether a zero-copy response is being sent.
    pub(crate) fn is_splicing(&self) -> bool {
        self.is_splicing
    }

    /// Records a response passed to the reactor. Returns whether it starts a zero-copy send.
    pub(crate) fn begin_splice(&mut self, pieces: &[Piece]) -> bool {
        pieces.iter().any(|piece| matches!(piece, Piece::File(_))) && !core::mem::replace(&mut self.is_splicing, true)
    }

    /// Records that the send queue is empty. Returns whether that completed a zero-copy response.
    pub(crate) fn end_splice(&mut self) -> bool {
        core::mem::take(&mut self.is_splicing)
    }

    fn slot(&mut self, number: u64) -> &mut Slot {
        let position = number.checked_sub(self.first).expect("request completed twice") as usize;
        let (_, slot) = self.slots.get_mut(position).expect("request is in flight");
        slot
    }

    /// Whether dispatch must pause.
    fn is_full(&self) -> bool {
        // A throttle can last for minutes, and others need the frame memory. Input stays paused, and the frame counts for the quota.
        let holds_frame_memory =
            || self.input_queue.back().is_some_and(|(frame, _)| frame.len() > UNPOOLED_FRAME_BYTES_MAX);
        self.blocked
            || (self.throttled_until > Instant::ZERO && !holds_frame_memory())
            || self.slots.len() >= limits::PIPELINED_REQUESTS_MAX
            || self.held_bytes >= limits::PIPELINED_BYTES_MAX
    }

    fn can_resume(&self) -> bool {
        !self.blocked
            && self.throttled_until == Instant::ZERO
            && self.slots.len() <= limits::PIPELINED_REQUESTS_MAX / 2
            && self.held_bytes <= limits::PIPELINED_BYTES_MAX / 2
    }

    /// Returns the number of in-flight requests, their bytes, and the bytes in the input queue.
    #[cfg(test)]
    pub(crate) fn held(&self) -> (usize, usize, usize) {
        (self.slots.len(), self.held_bytes, self.input_queue_bytes)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use alloc::vec::Vec;
    use core::net::{Ipv4Addr, SocketAddr};

    use proptest::prelude::*;
    use smallvec::SmallVec;

    use super::*;

    fn connection() -> Connection {
        Connection::new(
            Session::anonymous(SocketAddr::from((Ipv4Addr::LOCALHOST, 1)), corelog_base::types::ListenerId(0)),
            ClientKey::default(),
            Instant::ZERO,
        )
    }

    fn piece(bytes: &[u8]) -> Piece {
        Piece::Memory(Bytes::copy_from_slice(bytes))
    }

    #[test]
    fn responses_follow_request_order() {
        let mut connection = connection();
        let first = connection.begin();
        let second = connection.begin();
        let third = connection.begin();
        assert_eq!((first, second, third), (0, 1, 2));
        connection.complete(third, [piece(b"third")].into());
        assert_eq!(connection.pop_response(), None);
        connection.complete(first, [piece(b"first")].into());
        assert_eq!(connection.pop_response(), Some([piece(b"first")].into()));
        assert_eq!(connection.pop_response(), None);
        connection.complete(second, SmallVec::new());
        assert_eq!(connection.pop_response(), Some(SmallVec::new()));
        assert_eq!(connection.pop_response(), Some([piece(b"third")].into()));
        assert_eq!(connection.pop_response(), None);
        assert!(connection.is_idle());
        assert_eq!(connection.held(), (0, 0, 0));
    }

    #[test]
    #[should_panic(expected = "completed twice")]
    fn completing_twice_panics() {
        let mut connection = connection();
        let number = connection.begin();
        connection.begin();
        connection.complete(number, SmallVec::new());
        connection.complete(number, SmallVec::new());
    }

    #[test]
    fn input_pauses_at_the_bound_and_resumes_at_half() {
        let mut connection = connection();
        for number in 0..limits::PIPELINED_REQUESTS_MAX {
            assert_eq!(connection.poll_pause(), None, "at {number}");
            connection.begin();
        }
        assert_eq!(connection.poll_pause(), Some(true));
        assert_eq!(connection.poll_pause(), None);
        for number in 0..limits::PIPELINED_REQUESTS_MAX / 2 {
            assert_eq!(connection.poll_pause(), None, "at {number}");
            connection.complete(number as u64, SmallVec::new());
            connection.pop_response();
        }
        assert_eq!(connection.poll_pause(), Some(false));
    }

    #[test]
    fn buffered_bytes_pause_input() {
        let mut connection = connection();
        connection.begin();
        let second = connection.begin();
        connection.complete(second, [piece(&[0; limits::PIPELINED_BYTES_MAX])].into());
        assert_eq!(connection.poll_pause(), Some(true));
        connection.push_frame(Bytes::from_static(b"later"));
        assert_eq!(connection.next_frame(), None);
        connection.complete(0, SmallVec::new());
        while connection.pop_response().is_some() {}
        assert_eq!(connection.poll_pause(), None, "the input queue comes first");
        assert_eq!(connection.take_frame(), Some(Bytes::from_static(b"later")));
        assert_eq!(connection.poll_pause(), Some(false));
    }

    #[test]
    fn only_writes_to_one_api_are_pipelined() {
        let frame = |api: ApiKey| Bytes::copy_from_slice(&api.key().to_be_bytes());
        for (first, second, is_dispatched) in [
            (ApiKey::Produce, ApiKey::Produce, true),
            (ApiKey::OffsetCommit, ApiKey::OffsetCommit, true),
            (ApiKey::Produce, ApiKey::ListOffsets, false),
            (ApiKey::OffsetCommit, ApiKey::OffsetFetch, false),
            (ApiKey::Fetch, ApiKey::Fetch, false),
            (ApiKey::CreateTopics, ApiKey::Metadata, false),
        ] {
            let mut connection = connection();
            connection.push_frame(frame(first));
            assert!(connection.take_frame().is_some());
            let number = connection.begin();
            connection.push_frame(frame(second));
            assert_eq!(connection.next_frame().is_some(), is_dispatched, "{second} after {first}");
            connection.complete(number, SmallVec::new());
            assert_eq!(connection.next_frame().is_some(), is_dispatched, "the response is still queued");
            connection.pop_response();
            assert!(connection.next_frame().is_some());
        }
    }

    #[test]
    fn input_queue_overflow_is_reported() {
        let mut connection = connection();
        for _ in 0..limits::INPUT_QUEUE_FRAMES_MAX {
            assert!(connection.push_frame(Bytes::from_static(b"x")));
        }
        assert!(!connection.push_frame(Bytes::from_static(b"x")));
        connection.start_closing();
        assert_eq!(connection.held(), (0, 0, 0));
    }

    proptest! {
        /// Each response is sent exactly once and in request order, for any completion order.
        #[test]
        fn order_is_kept(order in Just((0_u64..40).collect::<Vec<_>>()).prop_shuffle(), early in 0_usize..40) {
            let mut connection = connection();
            let mut responses = vec![];
            for number in 0..40 {
                prop_assert_eq!(connection.begin(), number);
            }
            for (position, number) in order.iter().enumerate() {
                connection.complete(*number, [piece(&number.to_be_bytes())].into());
                if position % (early + 1) == 0 {
                    while let Some(pieces) = connection.pop_response() {
                        responses.push(pieces[0].clone());
                    }
                }
            }
            while let Some(pieces) = connection.pop_response() {
                responses.push(pieces[0].clone());
            }
            let expected: Vec<_> = (0..40_u64).map(|number| piece(&number.to_be_bytes())).collect();
            prop_assert_eq!(responses, expected);
            prop_assert_eq!(connection.held(), (0, 0, 0));
        }
    }
}
