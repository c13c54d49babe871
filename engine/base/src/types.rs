//! Identifiers, time and other value types used by every layer.

use alloc::sync::Arc;
use core::fmt;
use core::hash::{BuildHasherDefault, Hasher};
use core::net::SocketAddr;
use core::ops::{Add, AddAssign, Sub};

use corelog_metadata::PartitionAssignment;
use corelog_metadata::ids::BrokerId;
pub use corelog_metadata::ids::LeaderEpoch;
use corelog_wire::ids::{DirectoryId, TopicId};
use rkyv::{Archive, Deserialize, Serialize};

/// The shard that hosts the node's metadata log.
pub const METADATA_SHARD: ShardId = ShardId(0);

/// Maximum number of shards per node.
pub const SHARDS_MAX: u32 = 1024;

/// Zero-based index of a shard within its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(pub u16);

/// A shard's position in its node, and the assignment of partitions to shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardTopology {
    /// The local shard.
    pub shard_id: ShardId,
    /// Number of shards in the node, at least one.
    pub shard_count: u32,
}

impl ShardTopology {
    /// The topology of a single-shard node.
    pub const SINGLE: Self = Self { shard_id: METADATA_SHARD, shard_count: 1 };

    /// Returns the topology as seen from each shard of a node.
    pub fn all(shard_count: u32) -> impl Iterator<Item = Self> {
        assert!((1..=SHARDS_MAX).contains(&shard_count), "shard count out of range");
        (0..shard_count as u16).map(move |id| Self { shard_id: ShardId(id), shard_count })
    }

    /// Whether the local shard hosts the metadata log.
    #[inline]
    pub fn is_metadata_shard(self) -> bool {
        self.shard_id == METADATA_SHARD
    }

    /// Returns the mesh endpoint of the control plane.
    #[inline]
    pub fn control_id(self) -> ShardId {
        ShardId(self.shard_count as u16)
    }

    /// Returns the other shards of the node.
    #[inline]
    pub fn others(self) -> impl Iterator<Item = ShardId> {
        (0..self.shard_count as u16).map(ShardId).filter(move |shard| *shard != self.shard_id)
    }

    /// Returns the shard that owns a partition on `broker`, whose topology this is.
    #[inline]
    pub fn owner(self, broker: BrokerId, topic: TopicId, partition: &PartitionAssignment) -> ShardId {
        match partition.shard_assignment(broker) {
            Some(chosen) if u32::from(chosen.shard) < self.shard_count => ShardId(chosen.shard),
            Some(_) | None => self.initial_owner(topic, partition.index.0),
        }
    }

    /// Returns the shard that owns a partition until its broker moves it.
    ///
    /// Partitions are assigned round-robin, starting at a hash of the topic id. The on-disk layout depends on this
    /// function, so it must not change.
    #[inline]
    pub fn initial_owner(self, topic: TopicId, partition: i32) -> ShardId {
        if self.shard_count == 1 {
            return METADATA_SHARD;
        }
        let (high, low) = topic.0.split_at(8);
        let half = |bytes: &[u8]| u64::from_be_bytes(bytes.try_into().expect("slice has 8 bytes"));
        // Topic ids imported from other clusters may not be random.
        let mixed = (half(high) ^ half(low)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let first = mixed % u64::from(self.shard_count);
        ShardId(((first + u64::from(partition.unsigned_abs())) % u64::from(self.shard_count)) as u16)
    }

    /// Whether the local shard is the [initial owner](Self::initial_owner) of a partition.
    #[inline]
    pub fn initially_owns(self, topic: TopicId, partition: i32) -> bool {
        self.initial_owner(topic, partition) == self.shard_id
    }

    /// Whether the local shard serves a connection.
    #[inline]
    pub fn owns_connection(self, connection: ConnectionId) -> bool {
        connection.shard() == self.shard_id
    }
}

/// A reading of the monotonic clock, in microseconds since an arbitrary origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(pub u64);

impl Instant {
    /// The clock's origin. As a deadline, it is always due.
    pub const ZERO: Self = Self(0);
    /// A deadline that is never due.
    pub const MAX: Self = Self(u64::MAX);

    /// Returns the earliest of the `deadlines` that can become due. The event loop calls this in every iteration.
    #[inline(always)]
    pub fn earliest<const N: usize>(deadlines: [Option<Self>; N]) -> Option<Self> {
        let earliest = deadlines.iter().fold(u64::MAX, |earliest, at| earliest.min(at.map_or(u64::MAX, |at| at.0)));
        (earliest < u64::MAX).then_some(Self(earliest))
    }

    /// Adds a duration, saturating at [`Self::MAX`].
    #[inline]
    pub const fn saturating_add(self, duration: Micros) -> Self {
        Self(self.0.saturating_add(duration.0))
    }

    /// Returns the time elapsed since `earlier`, or zero if that is later.
    #[inline]
    pub const fn saturating_duration_since(self, earlier: Self) -> Micros {
        Micros(self.0.saturating_sub(earlier.0))
    }

    /// Returns the whole milliseconds since the clock's origin.
    #[inline]
    pub const fn as_millis(self) -> u64 {
        self.0 / 1_000
    }
}

impl Add<Micros> for Instant {
    type Output = Self;

    #[inline]
    fn add(self, duration: Micros) -> Self {
        Self(self.0 + duration.0)
    }
}

impl AddAssign<Micros> for Instant {
    #[inline]
    fn add_assign(&mut self, duration: Micros) {
        self.0 += duration.0;
    }
}

/// A duration in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Micros(pub u64);

impl Micros {
    /// The empty duration.
    pub const ZERO: Self = Self(0);

    /// Converts from milliseconds, saturating on overflow.
    #[inline]
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis.saturating_mul(1_000))
    }

    /// Converts from seconds, saturating on overflow.
    #[inline]
    pub const fn from_secs(secs: u64) -> Self {
        Self(secs.saturating_mul(1_000_000))
    }

    /// Returns the number of whole milliseconds.
    #[inline]
    pub const fn as_millis(self) -> u64 {
        self.0 / 1_000
    }

    /// Subtracts a duration, saturating at zero.
    #[inline]
    pub const fn saturating_sub(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }
}

/// The time at which the reactor delivered an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Monotonic clock, for deadlines.
    pub monotonic: Instant,
    /// Milliseconds since the Unix epoch, for timestamps and retention. May jump in either direction.
    pub wall_ms: i64,
}

/// Identifies a client or peer connection.
///
/// Assigned by the reactor and not reused within 2^28 connections. The upper 16 bits are the owning shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

impl ConnectionId {
    /// Returns the shard that serves the connection.
    #[inline]
    pub fn shard(self) -> ShardId {
        ShardId((self.0 >> 48) as u16)
    }
}

/// Identifies an attempt to connect to another node. Chosen by the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectId(pub u64);

/// The state machine at the far end of a peer connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PeerTarget {
    /// The control plane.
    Control,
    /// A shard.
    Shard(ShardId),
}

/// The authenticated identity of another node of the same cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// Its node id.
    pub node: BrokerId,
    /// The id of its data directory.
    pub directory_id: DirectoryId,
    /// The highest peer protocol version that both nodes support.
    pub version: u16,
    /// Whether the connection runs through an inter-broker listener. That may be less protected than the controller
    /// listener, so it carries no quorum traffic.
    pub is_inter_broker: bool,
}

/// Index of a listener in `listeners`, not counting controller listeners. The id after the last is the controller listener's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenerId(pub u8);

/// The identity of a client. Displayed in Kafka's form, such as `User:alice`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Principal {
    /// An unauthenticated client.
    #[default]
    Anonymous,
    /// An authenticated user.
    User(Arc<str>),
}

impl Principal {
    /// Returns the user name, without the `User:` prefix.
    #[inline]
    pub fn name(&self) -> &str {
        match self {
            Self::Anonymous => "ANONYMOUS",
            Self::User(name) => name,
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "User:{}", self.name())
    }
}

/// The attributes of a connection that accompany each of its requests. Cloning does not allocate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The client's address.
    pub address: SocketAddr,
    /// The listener that accepted the connection.
    pub listener: ListenerId,
    /// The client's identity.
    pub principal: Principal,
    /// Whether the client logged in with a delegation token.
    pub is_token_authenticated: bool,
    /// Whether the client acts for a user at an unknown address, as the web console does. This only removes permissions.
    pub is_proxied: bool,
}

impl Session {
    /// Returns the session of an unauthenticated client.
    pub fn anonymous(address: SocketAddr, listener: ListenerId) -> Self {
        Self { address, listener, principal: Principal::Anonymous, is_token_authenticated: false, is_proxied: false }
    }
}

/// Identifies an in-flight request within the node. Ordered by connection, then by arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    /// The connection on which it arrived.
    pub connection: ConnectionId,
    /// Zero-based sequence number on the connection.
    pub number: u64,
}

/// A hash table keyed by ids that the broker assigns. Sort its keys wherever their order affects an action.
pub type IdMap<K, V> = hashbrown::HashMap<K, V, BuildHasherDefault<IdHasher>>;

/// A multiplicative hash. It does not resist collisions, so clients must not choose the keys.
#[derive(Default)]
pub struct IdHasher(u64);

impl Hasher for IdHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        for word in words {
            self.write_u64(u64::from_le_bytes(*word));
        }
        for byte in rest {
            self.write_u64(u64::from(*byte));
        }
    }

    #[inline]
    fn write_u32(&mut self, value: u32) {
        self.write_u64(u64::from(value));
    }

    #[inline]
    fn write_u64(&mut self, value: u64) {
        self.0 = self.0.wrapping_add(value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    #[inline]
    fn finish(&self) -> u64 {
        // The table takes the bucket from the low bits, but the high bits are mixed best.
        self.0.rotate_left(26)
    }
}

/// The position of a record in a partition's log. The difference of two offsets is a plain `i64`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize)]
pub struct Offset(pub i64);

impl Offset {
    /// The protocol's value for an absent or unknown offset.
    pub const NONE: Self = Self(-1);
    /// A lower bound of all offsets.
    pub const MIN: Self = Self(i64::MIN);
    /// An upper bound of all offsets.
    pub const MAX: Self = Self(i64::MAX);
}

impl Add<i64> for Offset {
    type Output = Self;

    #[inline]
    fn add(self, rhs: i64) -> Self {
        Self(self.0 + rhs)
    }
}

impl Sub<i64> for Offset {
    type Output = Self;

    #[inline]
    fn sub(self, rhs: i64) -> Self {
        Self(self.0 - rhs)
    }
}

impl Sub for Offset {
    type Output = i64;

    #[inline]
    fn sub(self, rhs: Self) -> i64 {
        self.0 - rhs.0
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The generation of a producer id. A higher epoch fences all lower ones (KIP-98).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize)]
pub struct ProducerEpoch(pub i16);

impl fmt::Display for ProducerEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The level of persistence a record must reach before it is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Durability {
    /// On stable storage.
    #[default]
    Fsync = 0,
    /// Written to the journal but not synced: survives a process crash, but not a power loss.
    Write = 1,
    /// In broker memory only.
    Memory = 2,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_spread_evenly() {
        for shard_count in [1, 2, 3, 64] {
            let mut owned = alloc::vec![0_u32; shard_count as usize];
            for topic in 0..200_u64 {
                let mut id = [0; 16];
                id[..8].copy_from_slice(&topic.to_be_bytes());
                for partition in 0..shard_count as i32 {
                    let owners: alloc::vec::Vec<_> = ShardTopology::all(shard_count)
                        .filter(|topology| topology.initially_owns(TopicId(id), partition))
                        .collect();
                    assert_eq!(owners.len(), 1, "exactly one owner");
                    owned[usize::from(owners[0].shard_id.0)] += 1;
                }
            }
            assert!(
                owned.iter().all(|count| *count == 200),
                "a topic with a partition for each shard is spread evenly"
            );
        }
        let firsts = (0..1_000_u64).filter(|topic| {
            let mut id = [0; 16];
            id[8..].copy_from_slice(&topic.to_be_bytes());
            ShardTopology { shard_id: METADATA_SHARD, shard_count: 2 }.initially_owns(TopicId(id), 0)
        });
        assert!((350..650).contains(&firsts.count()), "topics with one partition are spread too");
    }
}
