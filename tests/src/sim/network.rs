//! Simulated TCP connections.
//!
//! Invariants: frames arrive whole and in order, or the connection breaks. There is no ordering across connections.

use std::collections::VecDeque;

use bytes::Bytes;
use corelog_base::types::ConnectionId;
use corelog_client::cluster;

/// Connection state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Open,
    /// The broker has closed the connection, but responses are still in flight.
    Closing,
    /// All traffic is dropped without notifying either end.
    Blackholed,
}

/// A connection.
pub(super) struct Link {
    pub(super) client: usize,
    pub(super) client_connection: cluster::ConnectionId,
    pub(super) node: usize,
    pub(super) broker_connection: ConnectionId,
    pub(super) state: State,
    /// The broker has paused reading.
    pub(super) is_paused: bool,
    /// Requests in flight, without their length prefixes.
    pub(super) to_broker: VecDeque<Bytes>,
    /// Requests that arrived while reading was paused.
    pub(super) unread: VecDeque<Bytes>,
    /// Responses in flight.
    pub(super) to_client: VecDeque<Vec<Bytes>>,
}

impl Link {
    pub(super) fn new(
        client: usize,
        client_connection: cluster::ConnectionId,
        node: usize,
        broker_connection: ConnectionId,
    ) -> Self {
        Self {
            client,
            client_connection,
            node,
            broker_connection,
            state: State::Open,
            is_paused: false,
            to_broker: VecDeque::new(),
            unread: VecDeque::new(),
            to_client: VecDeque::new(),
        }
    }

    /// Queues the frames of client output and returns their count.
    pub(super) fn send(&mut self, pieces: Vec<Bytes>) -> usize {
        let frames = split_frames(pieces);
        let count = frames.len();
        self.to_broker.extend(frames);
        count
    }
}

/// Splits output into frames without their length prefixes. Panics on a partial frame.
pub(super) fn split_frames(pieces: Vec<Bytes>) -> Vec<Bytes> {
    let mut bytes = match <[Bytes; 1]>::try_from(pieces) {
        Ok([whole]) => whole,
        Err(pieces) => pieces.concat().into(),
    };
    let mut frames = Vec::new();
    while let Some(length) = bytes.first_chunk::<4>() {
        let length = u32::from_be_bytes(*length) as usize;
        assert!(bytes.len() >= 4 + length, "only whole frames are sent");
        frames.push(bytes.split_to(4 + length).slice(4..));
    }
    assert!(bytes.is_empty(), "only whole frames are sent");
    frames
}
