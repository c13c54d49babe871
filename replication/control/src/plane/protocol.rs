//! Messages between the control planes of two nodes.
//!
//! ```text
//! frame = u32 length (big-endian), u16 peer protocol version (little-endian), rkyv archive of a `PeerMessage`
//! ```
//!
//! The sender's node id and directory id come from the connection's handshake. Any change to these types, or to those
//! that they contain, needs a new peer protocol version.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::{BufMut, Bytes};
use corelog_base::io::PEER_VERSION_MAX;
use corelog_metadata::controller::Rejection;
use corelog_metadata::v0_4;
use corelog_wire::error_code::ErrorCode;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize, rancor};

use crate::message::{DrainId, Usage};
use crate::metadata::{Operation, QuorumStatus};

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(super) enum PeerMessage {
    /// The first message on a connection: the incarnation in which the sender last saw the receiver's data directory
    /// register. If that is newer than the receiver knows, its disk is a restored copy, and it must not vote.
    Hello { registered_incarnation: Option<u64> },
    /// Keeps an idle connection open.
    Ping,
    /// An encoded message of the quorum.
    Raft(Vec<u8>),
    /// To the active controller, or to all peers while it is unknown. The first one is also the request to join.
    Heartbeat(Heartbeat),
    /// The active controller's response to the heartbeat of a member.
    Status(Status),
    /// Another node's response to a heartbeat.
    Redirect { leader: i32, host: String, port: u16 },
    /// The active controller's response to a node that must not run.
    Refusal(String),
    /// To the active controller.
    Request { id: u64, operation: Operation },
    /// Sent on the connection of the request.
    Response { id: u64, outcome: OperationOutcome },
    /// To the active controller, several times a second.
    Health(HealthReport),
    /// The response to a demoted broker: it has lost its leaderships in the entries up to this offset.
    Demoted { offset: u64 },
    /// To the active controller, while the balancer is on.
    Usage(Usage),
    /// From the active controller: the leaders of these partitions are about to move. Since version 5, like the following ones.
    BeginDrain { id: DrainId, partitions: Vec<([u8; 16], i32)>, is_transfer: bool },
    /// The response, once no write to them is in flight.
    Drained { id: DrainId },
    /// From the active controller: the moves, if any, are in the entries up to this offset.
    EndDrain { id: DrainId, offset: u64 },
    /// From a node that has lost its metadata log. See [`super::log_copy`].
    CopyLog,
    /// The response: the sender's term, its leader's address and, from the active controller, its log as a stored snapshot.
    LogCopy { term: u64, leader: Option<(String, u16)>, log: Option<Vec<u8>> },
}

/// The measurements by which the controller compares a broker with its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(super) struct HealthReport {
    /// The highest latency among its disks and shards, in microseconds.
    pub(super) latency: u64,
    /// Its other recent latencies, oldest first, as `(age, latency)` in microseconds. A new controller starts from these.
    pub(super) history: Vec<(u64, u64)>,
    /// Describes the slow part, if there is one.
    pub(super) cause: String,
    /// The brokers that do not respond to it.
    pub(super) unreachable: Vec<i32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(super) struct Heartbeat {
    pub(super) host: String,
    pub(super) port: u16,
    /// The sender has the controller role, active or not.
    pub(super) is_controller: bool,
    /// The highest version of the peer protocol that the sender supports.
    pub(super) peer_version: u16,
    pub(super) incarnation: u64,
    /// The sender's own image lists its data directory as a member.
    pub(super) was_member: bool,
    /// The metadata offset that all its shards have applied.
    pub(super) applied: u64,
    /// Its shards and disks make progress, and it receives metadata.
    pub(super) is_healthy: bool,
    /// It has applied the fencing of its current registration.
    pub(super) is_fenced: bool,
    /// It asks to be fenced for a controlled shutdown.
    pub(super) is_stopping: bool,
    /// An encoded `RegisterBroker` record, repeated until the sender has applied it.
    pub(super) registration: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(super) struct Status {
    /// The controller's applied offset.
    pub(super) offset: u64,
    /// More voters are about to be added.
    pub(super) is_promoting: bool,
}

/// The result of an [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(super) enum OperationOutcome {
    /// Nothing was done, and the request should be sent again.
    Retry,
    /// The result holds for an image at `offset`, which is 0 if it depends on none. A timeout decides nothing.
    Decided { offset: u64, error: Option<(i16, String)> },
    /// The response to [`Operation::DescribeQuorum`].
    Described(QuorumStatus),
}

impl OperationOutcome {
    pub(super) fn decided(offset: u64, result: Result<(), Rejection>) -> Self {
        Self::Decided { offset, error: result.err().map(|rejection| (rejection.code.0, rejection.message)) }
    }

    pub(super) fn rejected(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::Decided { offset: 0, error: Some((code.0, message.into())) }
    }

    /// The operation may or may not take effect.
    pub(super) fn unknown() -> Self {
        Self::rejected(
            ErrorCode::REQUEST_TIMED_OUT,
            "the active controller changed, or it or its disk did not respond in time",
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("unsupported peer protocol version {0}")]
    Version(u16),
    #[error("malformed control message")]
    Malformed,
}

impl PeerMessage {
    /// Returns the message as a node with this version of the peer protocol understands it, or `None` if it has no such message.
    pub(super) fn for_version(mut self, version: u16) -> Option<Self> {
        if version == PEER_VERSION_MAX {
            return Some(self);
        }
        match &mut self {
            Self::BeginDrain { .. }
            | Self::Drained { .. }
            | Self::EndDrain { .. }
            | Self::CopyLog
            | Self::LogCopy { .. } => return None,
            Self::Heartbeat(Heartbeat { registration: Some(batch), .. })
            | Self::Request { operation: Operation::Propose(batch), .. } => v0_4::downgrade_batch(batch),
            _ => {}
        }
        Some(self)
    }

    /// Encodes a frame, including its length prefix.
    pub(super) fn encode(&self, version: u16) -> Bytes {
        let body = rkyv::to_bytes::<rancor::Error>(self).expect("a message serializes into memory");
        let mut frame = Vec::with_capacity(6 + body.len());
        frame.put_u32(2 + body.len() as u32);
        frame.put_u16_le(version);
        frame.put_slice(&body);
        frame.into()
    }

    /// Decodes and validates a frame without its length prefix.
    pub(super) fn decode(frame: &[u8]) -> Result<Self, DecodeError> {
        let (version, body) = frame.split_first_chunk().ok_or(DecodeError::Malformed)?;
        let version = u16::from_le_bytes(*version);
        if version > PEER_VERSION_MAX {
            return Err(DecodeError::Version(version));
        }

        // rkyv reads in place, and the frame may start at any address.
        let mut aligned = AlignedVec::<16>::with_capacity(body.len());
        aligned.extend_from_slice(body);
        rkyv::from_bytes::<Self, rancor::Error>(&aligned).map_err(|_| DecodeError::Malformed)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use proptest::prelude::*;

    use super::*;
    use crate::metadata::MemberStatus;

    fn sample() -> PeerMessage {
        PeerMessage::Response { id: 7, outcome: OperationOutcome::unknown() }
    }

    #[test]
    fn round_trips_and_rejects_unknown_versions() {
        let frame = sample().encode(PEER_VERSION_MAX);
        assert_eq!(frame[..4], (frame.len() as u32 - 4).to_be_bytes());
        assert_eq!(PeerMessage::decode(&frame[4..]), Ok(sample()));
        let newer = PEER_VERSION_MAX + 1;
        assert_eq!(PeerMessage::decode(&sample().encode(newer)[4..]), Err(DecodeError::Version(newer)));
        assert_eq!(PeerMessage::decode(&frame[4..8]), Err(DecodeError::Malformed));
    }

    #[test]
    fn released_encodings_are_unchanged() {
        use PeerMessage as M;
        let host = || String::from("a long host name");
        let directory_id = *b"0123456789abcdef";
        let heartbeat = |flags: [bool; 5], registration| {
            let [is_controller, was_member, is_healthy, is_fenced, is_stopping] = flags;
            M::Heartbeat(Heartbeat {
                host: host(),
                port: 1,
                is_controller,
                peer_version: 2,
                incarnation: 3,
                was_member,
                applied: 4,
                is_healthy,
                is_fenced,
                is_stopping,
                registration,
            })
        };
        let member = MemberStatus {
            node: 1,
            directory_id,
            is_voter: true,
            replicated: 2,
            last_seen_ms: 3,
            last_caught_up_ms: 4,
            endpoint: Some((host(), 5)),
        };
        let quorum = QuorumStatus { leader: 6, term: 7, committed: 8, members: vec![member] };
        let request = |operation| M::Request { id: 9, operation };
        let response = |outcome| M::Response { id: 9, outcome };
        let id = DrainId { term: 1, number: 2 };
        let samples = [
            ("hello", M::Hello { registered_incarnation: Some(1) }),
            ("ping", M::Ping),
            ("raft", M::Raft(vec![1, 2, 3])),
            // Together, these distinguish the positions of all flags.
            ("heartbeat a", heartbeat([true, false, true, false, true], Some(vec![5, 6]))),
            ("heartbeat b", heartbeat([false, true, true, false, false], None)),
            ("heartbeat c", heartbeat([false, false, false, true, true], None)),
            ("status", M::Status(Status { offset: 1, is_promoting: true })),
            ("redirect", M::Redirect { leader: 1, host: "short".into(), port: 2 }),
            ("refusal", M::Refusal("reason".into())),
            ("propose", request(Operation::Propose(vec![1, 2, 3]))),
            ("barrier", request(Operation::Barrier)),
            ("describe quorum", request(Operation::DescribeQuorum)),
            ("add voter", request(Operation::AddVoter { node: 1, directory_id })),
            ("remove voter", request(Operation::RemoveVoter { node: 1, directory_id })),
            ("unregister controller", request(Operation::UnregisterController { node: 1 })),
            ("retry", response(OperationOutcome::Retry)),
            ("decided", response(OperationOutcome::Decided { offset: 1, error: Some((2, "reason".into())) })),
            ("described", response(OperationOutcome::Described(quorum))),
            (
                "health",
                M::Health(HealthReport { latency: 1, history: vec![(5, 6)], cause: host(), unreachable: vec![3, 4] }),
            ),
            ("begin drain", M::BeginDrain { id, partitions: vec![(directory_id, 3)], is_transfer: true }),
            ("drained", M::Drained { id }),
            ("end drain", M::EndDrain { id, offset: 3 }),
            ("copy log", M::CopyLog),
            ("log copy", M::LogCopy { term: 1, leader: Some((host(), 2)), log: Some(vec![3, 4]) }),
            ("demoted", M::Demoted { offset: 1 }),
            ("usage", M::Usage(Usage { used_bytes: 1, total_bytes: 2, sizes: vec![(directory_id, 4, 5)] })),
        ];
        let frames = samples.map(|(label, message)| {
            // A new variant needs a sample.
            let (M::Hello { .. }
            | M::Ping
            | M::Raft(_)
            | M::Heartbeat(_)
            | M::Status(_)
            | M::Redirect { .. }
            | M::Refusal(_)
            | M::Health(_)
            | M::Demoted { .. }
            | M::Usage(_)
            | M::BeginDrain { .. }
            | M::Drained { .. }
            | M::EndDrain { .. }
            | M::CopyLog
            | M::LogCopy { .. }
            | M::Request {
                operation:
                    Operation::Propose(_)
                    | Operation::Barrier
                    | Operation::DescribeQuorum
                    | Operation::AddVoter { .. }
                    | Operation::RemoveVoter { .. }
                    | Operation::UnregisterController { .. },
                ..
            }
            | M::Response {
                outcome: OperationOutcome::Retry | OperationOutcome::Decided { .. } | OperationOutcome::Described(_),
                ..
            }) = message;
            let frame = message.encode(1);
            assert_eq!(M::decode(&frame[4..]), Ok(message));
            (label, frame)
        });
        corelog_harness::formats::assert_encodings_unchanged("control-1", frames);
    }

    proptest! {
        #[test]
        fn corrupt_frames_do_not_panic(at: prop::sample::Index, value: u8) {
            let mut frame = sample().encode(PEER_VERSION_MAX)[4..].to_vec();
            *at.get_mut(&mut frame) = value;
            let _ = PeerMessage::decode(&frame);
        }
    }
}
