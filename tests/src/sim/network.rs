//! Connections between the simulated clients and brokers: bytes under way, in both directions.
//!
//! Invariants: what one side sends arrives in order, or the connection breaks; different connections know no order. A frame
//! that was cut off by the end of its connection never arrives. What a broker has paused waits here.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use corelog_client::cluster;
use corelog_shard::types::ConnectionId;

/// How a connection is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Both ends know each other.
    Open,
    /// The broker has said all it will, and the rest of it is under way.
    Closing,
    /// Nothing arrives any more, and neither end knows.
    Cut,
}

/// A connection.
pub(super) struct Link {
    /// The client, and what it calls the connection.
    pub(super) client: usize,
    pub(super) of_client: cluster::ConnectionId,
    /// The node, and what its process calls the connection.
    pub(super) node: usize,
    pub(super) of_broker: ConnectionId,
    pub(super) state: State,
    /// The broker reads no more for now.
    pub(super) is_paused: bool,
    /// Frames under way to the broker, without their lengths.
    pub(super) to_broker: VecDeque<Bytes>,
    /// Frames that have arrived while it did not read.
    pub(super) unread: VecDeque<Bytes>,
    /// Frames under way to the client.
    pub(super) to_client: VecDeque<Vec<Bytes>>,
}

impl Link {
    pub(super) fn new(client: usize, of_client: cluster::ConnectionId, node: usize, of_broker: ConnectionId) -> Self {
        Self {
            client,
            of_client,
            node,
            of_broker,
            state: State::Open,
            is_paused: false,
            to_broker: VecDeque::new(),
            unread: VecDeque::new(),
            to_client: VecDeque::new(),
        }
    }

    /// Takes what a client sends: whole frames, each in as many pieces as it likes. Returns how many frames there were.
    pub(super) fn send(&mut self, pieces: Vec<Bytes>) -> usize {
        let mut bytes = match <[Bytes; 1]>::try_from(pieces) {
            Ok([whole]) => whole,
            Err(pieces) => {
                let mut whole = BytesMut::with_capacity(pieces.iter().map(Bytes::len).sum());
                pieces.iter().for_each(|piece| whole.extend_from_slice(piece));
                whole.freeze()
            }
        };
        let mut count = 0;
        while let Some(length) = bytes.first_chunk::<4>() {
            let length = u32::from_be_bytes(*length) as usize;
            assert!(bytes.len() >= 4 + length, "a client sends whole frames");
            let frame = bytes.split_to(4 + length);
            self.to_broker.push_back(frame.slice(4..));
            count += 1;
        }
        assert!(bytes.is_empty(), "a client sends whole frames");
        count
    }
}
