//! Messages of a replication session, between one shard of a follower and one shard of a leader.
//!
//! The follower subscribes to partitions and grants credit. The leader sends as many bytes as the credit allows, for the
//! partitions that changed. The follower reports its durable end offsets separately, so transfers overlap with syncs.
//!
//! ```text
//! frame = u32 length (big-endian), u8 version, u8 kind, u32 header length (little-endian), rkyv header, record batches
//! ```

use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::{Piece, Pieces};
use corelog_base::types::Offset;
use corelog_storage::Fetched;
use rkyv::api::high::{HighDeserializer, HighSerializer, HighValidator};
use rkyv::bytecheck::CheckBytes;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize, rancor};

const VERSION: u8 = 1;
/// The bytes between a frame's length and its header: version, kind and header length.
const PREFIX_BYTES: usize = 6;
/// Maximum entries of each list in a message.
pub(crate) const ENTRIES_MAX: usize = 4_096;
/// Credit that an update costs in addition to its records.
pub(crate) const UPDATE_BYTES: i64 = 64;
/// Maximum credit of a session, in bytes.
pub(crate) const CREDIT_MAX: i64 = 8 << 20;

/// The protocol that a frame belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageKind {
    Replication = 0,
    /// See [`crate::rpc`].
    Rpc = 1,
}

impl MessageKind {
    /// Returns the kind of a frame without its length, or `None` if it is unknown.
    pub(crate) fn of(frame: &[u8]) -> Option<Self> {
        match frame.get(1)? {
            0 => Some(Self::Replication),
            1 => Some(Self::Rpc),
            _ => None,
        }
    }
}

/// From a follower to a leader.
#[derive(Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Request {
    /// The follower's broker epoch (KIP-903).
    pub(crate) broker_epoch: u64,
    /// Additional bytes that the follower can buffer.
    pub(crate) credit: u32,
    /// This session's share of `follower.replication.throttled.rate`, in bytes per second.
    pub(crate) throttle: Option<u64>,
    /// Asks for a response, even an empty one.
    pub(crate) is_ping: bool,
    /// The follower's disk is nearly full.
    pub(crate) is_disk_low: bool,
    /// The follower's shard has reached its limit on producer states. In 0.2.0 this byte is padding, which is zero.
    pub(crate) is_at_producer_limit: bool,
    /// At that limit, the bit length of the number of states that are left for small topics. Padding up to 0.4.0.
    pub(crate) producer_reserve_bits: u8,
    pub(crate) subscriptions: Vec<Subscription>,
    pub(crate) acks: Vec<Ack>,
    pub(crate) cancellations: Vec<StreamId>,
}

/// Identifies a subscription on both sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct StreamId {
    /// The follower's shard-local partition id.
    pub(crate) follower_partition: u32,
    /// The leader's shard-local partition id, once it has accepted the subscription.
    pub(crate) leader_partition: u32,
    /// Unique within the follower's shard, so that late messages of an earlier subscription are recognized.
    pub(crate) number: u64,
}

/// Starts replicating a partition within one leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct Subscription {
    pub(crate) topic_id: [u8; 16],
    pub(crate) partition: i32,
    pub(crate) leader_epoch: i32,
    pub(crate) fetch_offset: Offset,
    /// The epoch of the follower's last batch (KIP-595).
    pub(crate) last_epoch: Option<i32>,
    /// Counts only if the logs have not diverged.
    pub(crate) position: Ack,
}

/// The follower's progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct Ack {
    pub(crate) stream: StreamId,
    pub(crate) durable_end: Offset,
    pub(crate) log_start: Offset,
}

/// From a leader to a follower: the changes of one partition. A response is a list of these, followed by their records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Update {
    pub(crate) stream: StreamId,
    pub(crate) kind: UpdateKind,
}

impl Update {
    /// Returns the size of the batches that belong to this update.
    fn record_bytes(&self) -> u32 {
        if let UpdateKind::Records { bytes, .. } = self.kind { bytes } else { 0 }
    }
}

/// Every kind other than `Records` and `Oversized` ends the subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) enum UpdateKind {
    /// The next `bytes` of batches, possibly none, and the leader's offsets.
    Records { bytes: u32, high_watermark: Offset, log_start: Offset, is_throttled: bool },
    /// The leader's last epoch at or below the follower's, and its end offset.
    Diverged { epoch: i32, end: Offset },
    /// The follower must discard its log and continue at this offset.
    Reset(Offset),
    /// The receiver does not lead in the requested epoch, or could not read.
    Retry,
    /// The next frame has this many bytes of records, and may take longer than the response timeout. Costs no credit.
    Oversized(u32),
}

/// A frame that violates the protocol. The session is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtocolError {
    #[error("unsupported replication message version {0}")]
    Version(u8),
    #[error("malformed replication message")]
    Malformed,
    #[error("the leader exceeded its credit")]
    CreditExceeded,
    #[error("the follower acknowledged records that were not sent")]
    AckOutOfRange,
}

impl Request {
    /// Returns a lower bound of the follower's reserve of producer states, or `None` if it is below its limit.
    #[inline]
    pub(crate) fn producer_reserve(&self) -> Option<u32> {
        self.is_at_producer_limit.then(|| (1 << self.producer_reserve_bits.min(31)) / 2)
    }

    pub(crate) fn encode(&self) -> Pieces {
        Pieces::from_iter([header(MessageKind::Replication, self, 0)])
    }

    pub(crate) fn decode(frame: &Bytes) -> Result<Self, ProtocolError> {
        let (request, rest): (Self, _) = split_header(frame)?;
        let longest = request.subscriptions.len().max(request.acks.len()).max(request.cancellations.len());
        if rest.is_empty() && longest <= ENTRIES_MAX { Ok(request) } else { Err(ProtocolError::Malformed) }
    }
}

/// A response under construction. Records are referenced, not copied.
#[derive(Debug, Default)]
pub(crate) struct Response {
    updates: Vec<Update>,
    records: Vec<Piece>,
    record_bytes: usize,
}

impl Response {
    /// Record bytes after which a response is sent.
    const BYTES_MAX: usize = 1 << 20;

    pub(crate) fn push(&mut self, update: Update, records: Fetched) {
        self.updates.push(update);
        self.record_bytes += records.len();
        match records {
            Fetched::Memory(slices) => self.records.extend(slices.into_iter().map(Piece::Memory)),
            Fetched::FileRange(found) => self.records.push(Piece::File(found.range)),
            Fetched::WithAborted(..) => unreachable!("followers do not filter transactions"),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.updates.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.updates.len() >= ENTRIES_MAX || self.record_bytes >= Self::BYTES_MAX
    }

    /// Returns the frame and leaves the response empty.
    pub(crate) fn take(&mut self) -> Pieces {
        let header = header(MessageKind::Replication, &self.updates, core::mem::take(&mut self.record_bytes));
        self.updates.clear();
        core::iter::once(header).chain(self.records.drain(..)).collect()
    }

    /// Returns the updates of a frame, each with its records.
    pub(crate) fn decode(frame: &Bytes) -> Result<Vec<(Update, Bytes)>, ProtocolError> {
        let (updates, mut rest): (Vec<Update>, _) = split_header(frame)?;
        let record_bytes: u64 = updates.iter().map(|update| u64::from(update.record_bytes())).sum();
        if updates.len() > ENTRIES_MAX || record_bytes != rest.len() as u64 {
            return Err(ProtocolError::Malformed);
        }
        Ok(updates.into_iter().map(|update| (update, rest.split_to(update.record_bytes() as usize))).collect())
    }
}

/// Encodes everything before the records.
pub(crate) fn header<T>(kind: MessageKind, value: &T, record_bytes: usize) -> Piece
where
    T: for<'a> Serialize<HighSerializer<AlignedVec, ArenaHandle<'a>, rancor::Error>>,
{
    let body = rkyv::to_bytes::<rancor::Error>(value).expect("a message serializes into memory");
    let len =
        u32::try_from(PREFIX_BYTES + body.len() + record_bytes).expect("a message holds at most one oversized batch");
    let parts: [&[u8]; 4] = [&len.to_be_bytes(), &[VERSION, kind as u8], &(body.len() as u32).to_le_bytes(), &body];
    Piece::Memory(parts.concat().into())
}

/// Decodes and validates the header of a frame without its length. Returns it with the records that follow.
pub(crate) fn split_header<T>(frame: &Bytes) -> Result<(T, Bytes), ProtocolError>
where
    T: Archive,
    T::Archived: for<'a> CheckBytes<HighValidator<'a, rancor::Error>> + Deserialize<T, HighDeserializer<rancor::Error>>,
{
    let (&[version, _, len @ ..], rest) = frame.split_first_chunk::<PREFIX_BYTES>().ok_or(ProtocolError::Malformed)?;
    if version != VERSION {
        return Err(ProtocolError::Version(version));
    }
    let body = rest.get(..u32::from_le_bytes(len) as usize).ok_or(ProtocolError::Malformed)?;

    // rkyv needs an alignment that a frame does not have.
    let mut aligned = AlignedVec::<16>::with_capacity(body.len());
    aligned.extend_from_slice(body);
    let value = rkyv::from_bytes::<T, rancor::Error>(&aligned).map_err(|_| ProtocolError::Malformed)?;
    Ok((value, frame.slice(PREFIX_BYTES + body.len()..)))
}

/// Returns the offset after the last of the whole batches in `slices`, which may be cut anywhere.
pub(crate) fn next_offset(slices: &[Bytes]) -> Option<Offset> {
    // Base offset (8 bytes), length (4), leader epoch (4), magic (1), CRC (4), attributes (2), last offset delta (4).
    const HEADER_BYTES: usize = 27;
    const LENGTH_AT: usize = 8;
    const LENGTH_END: usize = 12;
    const LAST_OFFSET_DELTA_AT: usize = 23;

    // Alternately collect the header of a batch, and skip the rest of it.
    let mut header = [0; HEADER_BYTES];
    let mut filled = 0;
    let mut to_skip = 0;
    let mut next = None;
    for mut slice in slices.iter().map(|slice| &slice[..]) {
        while !slice.is_empty() {
            let skipped = slice.len().min(to_skip);
            to_skip -= skipped;

            let copied = (slice.len() - skipped).min(HEADER_BYTES - filled);
            header[filled..filled + copied].copy_from_slice(&slice[skipped..skipped + copied]);
            filled += copied;
            slice = &slice[skipped + copied..];

            if filled == HEADER_BYTES {
                let int = |at: usize| i32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
                let base_offset = i64::from_be_bytes(*header.first_chunk()?);
                next = Some(Offset(base_offset + i64::from(int(LAST_OFFSET_DELTA_AT)) + 1));

                // The length counts the bytes after its own field.
                to_skip = usize::try_from(int(LENGTH_AT)).ok()?.checked_sub(HEADER_BYTES - LENGTH_END)?;
                filled = 0;
            }
        }
    }
    next
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use proptest::prelude::*;

    use super::*;

    const STREAM: StreamId = StreamId { follower_partition: 1, leader_partition: 2, number: 3 };

    fn frame(pieces: Pieces) -> Bytes {
        let bytes = |piece| if let Piece::Memory(bytes) = piece { bytes.to_vec() } else { panic!("a file range") };
        let all: Vec<u8> = pieces.into_iter().flat_map(bytes).collect();
        assert_eq!(all[..4], (all.len() as u32 - 4).to_be_bytes());
        Bytes::from(all).slice(4..)
    }

    fn sample_response() -> (Bytes, Update) {
        let kind =
            UpdateKind::Records { bytes: 3, high_watermark: Offset(7), log_start: Offset(1), is_throttled: true };
        let mut response = Response::default();
        let update = Update { stream: STREAM, kind };
        response.push(update, Fetched::Memory([b"a".as_slice(), b"bc"].into_iter().map(Bytes::from_static).collect()));
        (frame(response.take()), update)
    }

    fn sample_request() -> Request {
        let position = Ack { stream: STREAM, durable_end: Offset(5), log_start: Offset(1) };
        let subscription = Subscription {
            topic_id: [9; 16],
            partition: 4,
            leader_epoch: 2,
            fetch_offset: Offset(6),
            last_epoch: Some(1),
            position,
        };
        Request { credit: 10, subscriptions: vec![subscription], acks: vec![position], ..Request::default() }
    }

    #[test]
    fn messages_round_trip() {
        assert_eq!(Request::decode(&frame(sample_request().encode())), Ok(sample_request()));
        let (response, update) = sample_response();
        assert_eq!(Response::decode(&response), Ok(vec![(update, Bytes::from_static(b"abc"))]));
    }

    #[test]
    fn released_encodings_are_unchanged() {
        let request = |is_ping: bool| {
            let is_disk_low = !is_ping;
            let cancellations = vec![STREAM];
            let request = Request {
                broker_epoch: 11,
                throttle: Some(12),
                is_ping,
                is_disk_low,
                cancellations,
                ..sample_request()
            };
            let frame = frame(request.encode());
            assert_eq!(Request::decode(&frame), Ok(request));
            frame
        };
        let update = |kind| {
            // A new variant needs a sample.
            let (UpdateKind::Records { .. }
            | UpdateKind::Diverged { .. }
            | UpdateKind::Reset(_)
            | UpdateKind::Retry
            | UpdateKind::Oversized(_)) = kind;
            let mut response = Response::default();
            let update = Update { stream: STREAM, kind };
            response.push(update, Fetched::Memory(core::iter::empty::<Bytes>().collect()));
            let frame = frame(response.take());
            assert_eq!(Response::decode(&frame), Ok(vec![(update, Bytes::new())]));
            frame
        };
        let frames = [
            ("request with ping", request(true)),
            ("request with low disk", request(false)),
            ("records", sample_response().0),
            ("diverged", update(UpdateKind::Diverged { epoch: 4, end: Offset(5) })),
            ("reset", update(UpdateKind::Reset(Offset(4)))),
            ("retry", update(UpdateKind::Retry)),
            ("oversized", update(UpdateKind::Oversized(4))),
        ];
        corelog_harness::formats::assert_encodings_unchanged("replication-1", frames);
    }

    #[test]
    fn producer_limit_occupies_only_padding_bytes_of_the_released_request() {
        let released = frame(sample_request().encode());
        let at_limit = Request { is_at_producer_limit: true, producer_reserve_bits: 9, ..sample_request() };
        let extended = frame(at_limit.encode());

        assert_eq!(released.len(), extended.len());
        assert_eq!(released.iter().zip(&extended).filter(|(old, new)| old != new).count(), 2);
        assert_eq!(at_limit.producer_reserve(), Some(256));
        assert_eq!(Request { is_at_producer_limit: true, ..sample_request() }.producer_reserve(), Some(0));
        assert_eq!(Request::decode(&extended), Ok(at_limit));
    }

    #[test]
    fn missing_records_and_unknown_versions_are_rejected() {
        let (response, _) = sample_response();
        assert_eq!(Response::decode(&response.slice(..response.len() - 1)), Err(ProtocolError::Malformed));
        assert_eq!(Request::decode(&Bytes::from_static(&[2, 0, 0, 0, 0, 0])), Err(ProtocolError::Version(2)));
    }

    proptest! {
        #[test]
        fn corrupt_frames_do_not_panic(at in 0_usize..1_000, value: u8) {
            for original in [sample_response().0, frame(sample_request().encode())] {
                let mut corrupt = original.to_vec();
                corrupt[at % original.len()] = value;
                let corrupt = Bytes::from(corrupt);
                let _ = (Request::decode(&corrupt), Response::decode(&corrupt));
            }
        }

        #[test]
        fn next_offset_ignores_slice_boundaries(sizes in prop::collection::vec(61_usize..200, 1..5), cut in 1_usize..90) {
            let mut log = Vec::new();
            for (index, size) in sizes.iter().enumerate() {
                let mut batch = vec![0xff; *size];
                batch[..8].copy_from_slice(&(index as i64 * 10).to_be_bytes());
                batch[8..12].copy_from_slice(&(*size as i32 - 12).to_be_bytes());
                batch[23..27].copy_from_slice(&9_i32.to_be_bytes());
                log.extend(batch);
            }
            let slices: Vec<Bytes> = log.chunks(cut).map(Bytes::copy_from_slice).collect();
            prop_assert_eq!(next_offset(&slices), Some(Offset(sizes.len() as i64 * 10)));
        }
    }
}
