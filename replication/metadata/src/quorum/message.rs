//! Encoding and stateless validation of the messages between quorum nodes.
//!
//! Integers are little-endian. The transport adds framing, integrity and authentication.
//!
//! ```text
//! message = u8 version (1), 16 bytes cluster id, i32 sender, i32 receiver, u64 term, u8 kind, body
//! blob    = u32 length, bytes
//!
//! kinds 0 to 8, Raft       u8 flag (rejection; in a vote request, leadership transfer), u64 index, u64 log term,
//!                          u64 commit, u64 commit term, u64 reject hint; in an append, entries up to the end
//!   entry                  u64 term, blob payload
//! kind 64, snapshot chunk  u64 offset, u64 term, u64 size, u64 position, blob membership, blob data
//! kind 65, snapshot ack    u64 offset, u64 next position
//! ```

use alloc::vec;
use alloc::vec::Vec;

use bytes::{BufMut, Bytes};
use raft::eraftpb::{self, MessageType};

use super::{Membership, SnapshotMeta, decode_payload, raft_entry, raft_id};
use crate::encoding::DecodeError;
use crate::ids::{BrokerId, ClusterId, MetadataOffset};
use crate::limits;
use crate::snapshot::SnapshotError;

const VERSION: u8 = 1;
/// The Raft messages that peers may send, indexed by kind.
const RAFT_KINDS: [MessageType; 9] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgTimeoutNow,
];
/// The byte position of the kind in a message.
const KIND_POSITION: usize = 33;
const SNAPSHOT_CHUNK: u8 = 64;
const SNAPSHOT_ACK: u8 = 65;

/// Encoded size of an entry without its payload.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 12;

/// An encoded message for another node. The transport may lose, duplicate and reorder messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transmit {
    /// The receiver.
    pub to: BrokerId,
    /// The input for [`super::Quorum::handle_message`], at most [`limits::QUORUM_MESSAGE_BYTES_MAX`] long.
    pub bytes: Vec<u8>,
}

/// The reason a received message was discarded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum MessageError {
    #[error("unsupported quorum message version {0} (expected {VERSION})")]
    UnknownVersion(u8),
    #[error("unknown quorum message kind {0}")]
    UnknownKind(u8),
    #[error("the quorum message belongs to another cluster ({0})")]
    ForeignCluster(ClusterId),
    #[error("the quorum message is addressed to node {0}")]
    WrongReceiver(BrokerId),
    #[error("another node also uses node id {0}")]
    DuplicateNodeId(BrokerId),
    #[error("malformed quorum message: {0}")]
    Malformed(&'static str),
    #[error("invalid entry in quorum message: {0}")]
    InvalidEntry(#[from] DecodeError),
    #[error("invalid snapshot in quorum message: {0}")]
    InvalidSnapshot(#[from] SnapshotError),
    #[error("the metadata log ends at {last}, but a peer saw it reach {expected}; the data directory may be stale")]
    LogTooShort { expected: MetadataOffset, last: MetadataOffset },
    #[error("the leader lacks entries that this node has applied")]
    Diverged,
    /// Transient: the sender retransmits.
    #[error("metadata writes or snapshots are too far behind")]
    Overloaded,
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) from: BrokerId,
    pub(super) to: BrokerId,
    pub(super) term: u64,
    pub(super) body: Body,
}

#[derive(Debug)]
pub(super) enum Body {
    Raft(eraftpb::Message),
    SnapshotChunk(Chunk),
    SnapshotAck { offset: MetadataOffset, position: u64 },
}

/// The part of a snapshot of `size` bytes that starts at `position`.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) meta: SnapshotMeta,
    pub(super) size: u64,
    pub(super) position: u64,
    pub(super) membership: Membership,
    pub(super) data: Bytes,
}

impl Message {
    pub(super) fn encode(&self, cluster_id: ClusterId) -> Transmit {
        let mut out = vec![VERSION];
        out.put_slice(&cluster_id.0);
        out.put_i32_le(self.from.0);
        out.put_i32_le(self.to.0);
        out.put_u64_le(self.term);
        match &self.body {
            Body::Raft(raft) => {
                let kind = RAFT_KINDS.iter().position(|kind| *kind == raft.msg_type);
                out.push(kind.expect("proposals and reads are never forwarded") as u8);
                out.push(u8::from(raft.reject || raft.context == raft::CAMPAIGN_TRANSFER));
                put_numbers(&mut out, &[raft.index, raft.log_term, raft.commit, raft.commit_term, raft.reject_hint]);
                for entry in &raft.entries {
                    out.put_u64_le(entry.term);
                    put_blob(&mut out, &entry.data);
                }
            }
            Body::SnapshotChunk(chunk) => {
                out.push(SNAPSHOT_CHUNK);
                put_numbers(&mut out, &[chunk.meta.offset.0, chunk.meta.term, chunk.size, chunk.position]);
                put_blob(&mut out, &chunk.membership.to_bytes());
                put_blob(&mut out, &chunk.data);
            }
            Body::SnapshotAck { offset, position } => {
                out.push(SNAPSHOT_ACK);
                put_numbers(&mut out, &[offset.0, *position]);
            }
        }
        Transmit { to: self.to, bytes: out }
    }

    /// Decodes a message received by `node` of `cluster_id`. The zero id matches no cluster.
    pub(super) fn decode(bytes: &[u8], cluster_id: ClusterId, node: BrokerId) -> Result<Self, MessageError> {
        require(bytes.len() <= limits::QUORUM_MESSAGE_BYTES_MAX, "too large")?;
        let mut reader = Reader(bytes);
        let [version] = reader.array()?;
        if version != VERSION {
            return Err(MessageError::UnknownVersion(version));
        }
        let cluster = ClusterId(reader.array()?);
        if cluster != cluster_id || cluster.is_zero() {
            return Err(MessageError::ForeignCluster(cluster));
        }

        let from = BrokerId(i32::from_le_bytes(reader.array()?));
        let to = BrokerId(i32::from_le_bytes(reader.array()?));
        if to != node {
            return Err(MessageError::WrongReceiver(to));
        }
        if from == node {
            return Err(MessageError::DuplicateNodeId(from));
        }

        let term = reader.number()?;
        require(from.0 >= 0 && term > 0, "invalid sender or term")?;
        let body = match reader.array()? {
            [SNAPSHOT_CHUNK] => Body::SnapshotChunk(reader.chunk(term, to)?),
            [SNAPSHOT_ACK] => {
                Body::SnapshotAck { offset: MetadataOffset(reader.number()?), position: reader.number()? }
            }
            [kind] => Body::Raft(eraftpb::Message { from: raft_id(from), to: raft_id(to), ..reader.raft(kind, term)? }),
        };
        require(reader.0.is_empty(), "trailing bytes")?;
        Ok(Self { from, to, term, body })
    }
}

/// Returns whether an encoded message is a response, which may count as a vote or as an acknowledgement.
///
/// If node ids are reused, send all other messages only to, and accept responses only from, the current holder of an id.
#[must_use]
pub fn is_response(bytes: &[u8]) -> bool {
    // The odd kinds are the four responses in `RAFT_KINDS`.
    matches!(bytes.get(KIND_POSITION), Some(&(1 | 3 | 5 | 7 | SNAPSHOT_ACK)))
}

pub(super) fn require(condition: bool, problem: &'static str) -> Result<(), MessageError> {
    if condition { Ok(()) } else { Err(MessageError::Malformed(problem)) }
}

fn put_numbers(out: &mut Vec<u8>, numbers: &[u64]) {
    for number in numbers {
        out.put_u64_le(*number);
    }
}

fn put_blob(out: &mut Vec<u8>, blob: &[u8]) {
    out.put_u32_le(u32::try_from(blob.len()).expect("a message is far below 4 GiB"));
    out.put_slice(blob);
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], MessageError> {
        let (array, rest) = self.0.split_first_chunk().ok_or(MessageError::Malformed("truncated"))?;
        self.0 = rest;
        Ok(*array)
    }

    fn number(&mut self) -> Result<u64, MessageError> {
        let number = u64::from_le_bytes(self.array()?);
        require(number <= limits::LOG_NUMBER_MAX, "number out of range")?;
        Ok(number)
    }

    fn blob(&mut self) -> Result<Bytes, MessageError> {
        let length = u32::from_le_bytes(self.array()?) as usize;
        self.0.split_off(..length).map(Bytes::copy_from_slice).ok_or(MessageError::Malformed("truncated"))
    }

    fn raft(&mut self, kind: u8, term: u64) -> Result<eraftpb::Message, MessageError> {
        let msg_type = *RAFT_KINDS.get(usize::from(kind)).ok_or(MessageError::UnknownKind(kind))?;
        let [flag] = self.array()?;
        let mut raft = eraftpb::Message {
            msg_type,
            term,
            index: self.number()?,
            log_term: self.number()?,
            commit: self.number()?,
            commit_term: self.number()?,
            reject_hint: self.number()?,
            ..eraftpb::Message::default()
        };

        require(flag <= 1 && raft.log_term <= term, "invalid flag or log term")?;
        if flag == 1 && msg_type == MessageType::MsgRequestVote {
            raft.context = Bytes::from_static(raft::CAMPAIGN_TRANSFER);
        } else {
            raft.reject = flag == 1;
        }

        if msg_type == MessageType::MsgAppend {
            require((raft.index == 0) == (raft.log_term == 0), "invalid previous entry")?;
            let mut offset = raft.index;
            let mut term_min = raft.log_term.max(1);
            while !self.0.is_empty() {
                let entry = raft_entry(offset + 1, self.number()?, self.blob()?);
                require((term_min..=term).contains(&entry.term), "entry term out of order")?;
                decode_payload(&entry.data)?;
                offset = entry.index;
                term_min = entry.term;
                raft.entries.push(entry);
            }
        }
        Ok(raft)
    }

    fn chunk(&mut self, term: u64, receiver: BrokerId) -> Result<Chunk, MessageError> {
        let meta = SnapshotMeta { offset: MetadataOffset(self.number()?), term: self.number()? };
        let size = self.number()?;
        let position = self.number()?;
        let membership = Membership::from_bytes(&self.blob()?)?;
        let data = self.blob()?;

        require((1..=term).contains(&meta.term), "invalid snapshot term")?;
        require(size <= limits::SNAPSHOT_BYTES_MAX && position + data.len() as u64 <= size, "invalid snapshot size")?;
        require(membership.role(receiver).is_some(), "the snapshot does not include the receiver")?;
        Ok(Chunk { meta, size, position, membership, data })
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    #[test]
    fn released_encodings_are_unchanged() {
        let cluster = ClusterId(*b"0123456789abcdef");
        let from = BrokerId(1);
        let to = BrokerId(2);
        let offset = MetadataOffset(3);
        let membership = Membership::from_voters([from, to]).with_sole_voter(from);
        let mut samples = Vec::new();
        for (msg_type, reject) in RAFT_KINDS.into_iter().flat_map(|kind| [(kind, false), (kind, true)]) {
            let mut raft = eraftpb::Message {
                msg_type,
                index: 3,
                log_term: 4,
                commit: 5,
                commit_term: 6,
                reject,
                reject_hint: 7,
                ..Default::default()
            };
            if msg_type == MessageType::MsgAppend {
                raft.entries.push(raft_entry(4, 8, Bytes::new()));
                raft.entries.push(raft_entry(5, 9, membership.to_bytes().into()));
            }
            samples.push((format!("{msg_type:?}, flag {reject}"), Body::Raft(raft)));
        }
        let meta = SnapshotMeta { offset, term: 4 };
        let data = Bytes::from_static(b"abc");
        samples.push((
            "snapshot chunk".into(),
            Body::SnapshotChunk(Chunk { meta, size: 50, position: 6, membership, data }),
        ));
        samples.push(("snapshot ack".into(), Body::SnapshotAck { offset, position: 4 }));
        let messages = samples.into_iter().map(|(label, body)| {
            let bytes = Message { from, to, term: 9, body }.encode(cluster).bytes;
            assert_eq!(Message::decode(&bytes, cluster, to).unwrap().encode(cluster).bytes, bytes, "{label}");
            (label, bytes)
        });
        corelog_harness::formats::assert_encodings_unchanged("quorum-1", messages);
    }
}
