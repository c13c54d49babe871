//! The handshake of a peer connection: version negotiation, mutual authentication and identity checks.
//!
//! | sender | bytes |
//! |---|---|
//! | initiator | its [`Hello`] |
//! | responder | its [`Hello`] |
//! | initiator | HMAC-SHA-256 of its role and both hellos, keyed by the shared secret |
//! | responder | the same for its role, or zeros if the initiator's was wrong |
//!
//! Each hello has a random nonce, so a proof cannot be replayed. Both sides then run the same checks on the two hellos,
//! so both can report why a connection was rejected. The layout is the same in all protocol versions. From version 3 on, the
//! [login](super::login) comes before these checks.
//!
//! With TLS, this exchange follows the TLS handshake, and the key includes the responder's certificate. The holder of
//! another trusted certificate therefore cannot relay the proofs.

use std::io;

use bytes::{Buf, BufMut};
use corelog_base::io::{PeerIdentity, PeerTarget};
use corelog_base::types::ShardId;
use corelog_metadata::ids::{BrokerId, ClusterId, DirectoryId};
use corelog_tls::{SessionError, SettingsError};
use ring::hmac;

use crate::net::frame_decoder::TLS_HANDSHAKE;
use crate::net::handoff::PEER_MAGIC as MAGIC;
use crate::tls::channel::Channel;

const HELLO_BYTES: usize = 81;
const PROOF_BYTES: usize = 32;
const TARGET_CONTROL: u16 = u16::MAX;
const TARGET_NONE: u16 = u16::MAX - 1;

/// Distinguishes clusters that were founded separately, even with the same cluster id. Their metadata logs have nothing in
/// common. The founder draws it at random; it is 0 in the clusters that 0.2.0 founded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FoundingId(pub u128);

/// A node's description of itself and, from the initiator, of the connection it requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    /// The oldest and newest supported protocol version.
    pub(super) versions: (u16, u16),
    pub(super) node: BrokerId,
    /// Random per process. Distinguishes a connection to the node itself from a duplicate node id.
    pub(super) instance: u64,
    /// `None` until the node has founded or found its cluster.
    pub(super) cluster_id: Option<ClusterId>,
    /// Without `cluster_id`, that of the cluster that the node would found. It is sent in the login.
    pub(super) founding: FoundingId,
    pub(super) directory_id: DirectoryId,
    pub(super) is_controller: bool,
    /// The node that the sender expects to found the cluster.
    pub(super) founder: Option<BrokerId>,
    /// The initial voters besides the founder, if it has chosen them. Only a responder sends them, in the login.
    pub(super) co_founders: Option<[BrokerId; 2]>,
    /// Zero until the reactors accept connections.
    pub(super) shard_count: u16,
    /// `None` for a probe, which ends after the handshake.
    pub(super) target: Option<PeerTarget>,
    /// The node that the initiator expects to respond.
    pub(super) expected: Option<BrokerId>,
    pub(super) nonce: [u8; 16],
}

/// The side of a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Initiator,
    Responder,
}

/// A failed handshake. The messages read the same on both sides.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error("{0}")]
    Io(io::Error),
    #[error("TLS failed: {0}")]
    Tls(SessionError),
    #[error("cannot read the trust store: {0}")]
    TrustStore(SettingsError),
    #[error("the other side uses TLS, but this listener does not; check its security.protocol")]
    UnexpectedTls,
    #[error("the listener does not accept the SASL mechanism '{0}'; check the protocol and mechanisms on both nodes")]
    Mechanism(String),
    #[error("SASL authentication failed: {0}")]
    Login(String),
    #[error("{0} lacks ClusterAction on the cluster; until a node is ready, it admits only super.users")]
    NotAuthorized(String),
    #[error("replication needs the inter-broker listener, or the same corelog.peer.secret on all nodes")]
    NotForReplication,
    #[error("no broker has this listener as its inter-broker listener")]
    NotInterBroker,
    /// An older node would send Raft messages over the connection. The other node opens one in the opposite direction.
    #[error("an inter-broker listener does not carry the quorum")]
    NotForQuorum,
    /// The responder's reason.
    #[error("{0}")]
    Refused(String),
    #[error("the other side does not use Corelog's peer protocol, or uses another security protocol")]
    NotAPeer,
    #[error("this node is configured as the only one, and admits no others; see docs/cluster.md")]
    NoPeers,
    #[error("authentication failed: the nodes do not have the same peer secret")]
    WrongSecret,
    #[error("no common peer protocol version: one node supports {} to {}, the other {} to {}", .0.0, .0.1, .1.0, .1.1)]
    Version((u16, u16), (u16, u16)),
    #[error("the address belongs to this node")]
    SameProcess,
    #[error("two running nodes have node id {0}; each needs a different --node-id")]
    DuplicateNode(BrokerId),
    #[error("node {} belongs to cluster {}, but node {} to cluster {}", .0.0, .0.1, .1.0, .1.1)]
    ForeignCluster((BrokerId, ClusterId), (BrokerId, ClusterId)),
    #[error("nodes {0} and {1} have the same cluster id, but belong to clusters that were founded separately")]
    ForeignFounding(BrokerId, BrokerId),
    #[error("expected node {expected} at this address, but found node {found}")]
    WrongNode { expected: BrokerId, found: BrokerId },
    #[error("node {0} is still starting")]
    Starting(BrokerId),
    #[error("node {0} has no shard {1}")]
    NoSuchShard(BrokerId, u16),
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        error.downcast().map_or_else(Self::Io, Self::Tls)
    }
}

impl Hello {
    /// Returns the identity of the node's cluster, if it has one.
    pub(super) fn cluster(&self) -> Option<(ClusterId, FoundingId)> {
        Some((self.cluster_id?, self.founding))
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u16(self.versions.0);
        bytes.put_u16(self.versions.1);
        bytes.put_i32(self.node.0);
        bytes.put_u64(self.instance);
        bytes.put_slice(&self.cluster_id.unwrap_or(ClusterId::ZERO).0);
        bytes.put_slice(&self.directory_id.0);
        bytes.put_u8(self.is_controller.into());
        bytes.put_i32(self.founder.map_or(-1, |node| node.0));
        bytes.put_u16(self.shard_count);
        bytes.put_u16(match self.target {
            None => TARGET_NONE,
            Some(PeerTarget::Control) => TARGET_CONTROL,
            Some(PeerTarget::Shard(shard)) => shard.0,
        });
        bytes.put_i32(self.expected.map_or(-1, |node| node.0));
        bytes.put_slice(&self.nonce);
        assert_eq!(bytes.len(), HELLO_BYTES);
        bytes
    }

    fn decode(bytes: &[u8; HELLO_BYTES]) -> Option<Self> {
        let bytes = &mut bytes.strip_prefix(&MAGIC)?;
        let node = |id: i32| (id >= 0).then_some(BrokerId(id));
        Some(Self {
            versions: (bytes.get_u16(), bytes.get_u16()),
            node: node(bytes.get_i32())?,
            instance: bytes.get_u64(),
            cluster_id: Some(ClusterId(bytes.get_u128().to_be_bytes())).filter(|id| !id.is_zero()),
            founding: FoundingId::default(),
            directory_id: DirectoryId(bytes.get_u128().to_be_bytes()),
            is_controller: bytes.get_u8() != 0,
            founder: node(bytes.get_i32()),
            co_founders: None,
            shard_count: bytes.get_u16(),
            target: match bytes.get_u16() {
                TARGET_NONE => None,
                TARGET_CONTROL => Some(PeerTarget::Control),
                shard => Some(PeerTarget::Shard(ShardId(shard))),
            },
            expected: node(bytes.get_i32()),
            nonce: bytes.get_u128().to_be_bytes(),
        })
    }
}

/// Exchanges hellos and proofs, and returns the other side's authenticated hello. Reads nothing beyond the handshake.
pub(super) async fn authenticate(
    stream: &mut impl Channel,
    role: Role,
    local: &Hello,
    secret: &[u8],
) -> Result<Hello, HandshakeError> {
    let sent = local.encode();
    let mut received = [0; HELLO_BYTES];
    if role == Role::Initiator {
        stream.send(&sent).await?;
    }

    // The magic is checked first, because a Kafka request may be shorter than a hello.
    let (magic, rest) = received.split_at_mut(MAGIC.len());
    stream.receive(magic).await?;
    if magic != MAGIC {
        return Err(if magic.starts_with(&TLS_HANDSHAKE) {
            HandshakeError::UnexpectedTls
        } else {
            HandshakeError::NotAPeer
        });
    }
    stream.receive(rest).await?;
    let remote = Hello::decode(&received).ok_or(HandshakeError::NotAPeer)?;

    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    let mut proof = [0; PROOF_BYTES];
    let is_authentic = match role {
        Role::Initiator => {
            let own_proof = hmac::sign(&key, &transcript(Role::Initiator, &sent, &received));
            stream.send(own_proof.as_ref()).await?;
            stream.receive(&mut proof).await?;
            hmac::verify(&key, &transcript(Role::Responder, &sent, &received), &proof).is_ok()
        }
        Role::Responder => {
            stream.send(&sent).await?;
            stream.receive(&mut proof).await?;
            let is_authentic = hmac::verify(&key, &transcript(Role::Initiator, &received, &sent), &proof).is_ok();

            // Anyone can connect, and could use a real proof to guess the secret offline.
            let own_proof = hmac::sign(&key, &transcript(Role::Responder, &received, &sent));
            stream.send(if is_authentic { own_proof.as_ref() } else { &[0; PROOF_BYTES] }).await?;
            is_authentic
        }
    };
    if is_authentic { Ok(remote) } else { Err(HandshakeError::WrongSecret) }
}

/// Returns the message that `sender` signs. It includes the role, so that a proof cannot be reflected to its sender.
fn transcript(sender: Role, initiator_hello: &[u8], responder_hello: &[u8]) -> Vec<u8> {
    [&[sender as u8], initiator_hello, responder_hello].concat()
}

/// Returns the initiator's and the responder's hello.
fn by_role<'a>(role: Role, local: &'a Hello, remote: &'a Hello) -> (&'a Hello, &'a Hello) {
    match role {
        Role::Initiator => (local, remote),
        Role::Responder => (remote, local),
    }
}

/// Returns the protocol version of a connection between two different processes.
pub(super) fn negotiate(role: Role, local: &Hello, remote: &Hello) -> Result<u16, HandshakeError> {
    let (initiator, responder) = by_role(role, local, remote);
    let version = local.versions.1.min(remote.versions.1);
    if version < local.versions.0.max(remote.versions.0) {
        return Err(HandshakeError::Version(initiator.versions, responder.versions));
    }
    if local.instance == remote.instance {
        return Err(HandshakeError::SameProcess);
    }
    Ok(version)
}

/// Decides whether two authenticated nodes may communicate, and returns the other node's identity.
pub(super) fn admit(role: Role, local: &Hello, remote: &Hello) -> Result<PeerIdentity, HandshakeError> {
    let version = negotiate(role, local, remote)?;
    let (initiator, responder) = by_role(role, local, remote);
    if let Some((first, second)) = initiator.cluster_id.zip(responder.cluster_id).filter(|(a, b)| a != b) {
        return Err(HandshakeError::ForeignCluster((initiator.node, first), (responder.node, second)));
    }
    if local.cluster().zip(remote.cluster()).is_some_and(|(own, other)| own != other) {
        return Err(HandshakeError::ForeignFounding(initiator.node, responder.node));
    }
    if local.node == remote.node {
        return Err(HandshakeError::DuplicateNode(local.node));
    }
    if let Some(expected) = initiator.expected.filter(|expected| *expected != responder.node) {
        return Err(HandshakeError::WrongNode { expected, found: responder.node });
    }
    if let Some(target) = initiator.target {
        if let Some(node) = [initiator, responder].iter().find(|it| it.shard_count == 0 || it.cluster_id.is_none()) {
            return Err(HandshakeError::Starting(node.node));
        }
        if let PeerTarget::Shard(shard) = target
            && shard.0 >= responder.shard_count
        {
            return Err(HandshakeError::NoSuchShard(responder.node, shard.0));
        }
    }
    Ok(PeerIdentity { node: remote.node, directory_id: remote.directory_id, version, is_inter_broker: false })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns the hello of a serving node of cluster 7 with two shards.
    pub(in crate::peer) fn hello(node: i32) -> Hello {
        Hello {
            versions: (1, 1),
            node: BrokerId(node),
            instance: node as u64,
            cluster_id: Some(ClusterId([7; 16])),
            founding: FoundingId::default(),
            directory_id: DirectoryId([node as u8; 16]),
            is_controller: true,
            founder: None,
            co_founders: None,
            shard_count: 2,
            target: Some(PeerTarget::Control),
            expected: None,
            nonce: [node as u8; 16],
        }
    }

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
    }

    /// Runs both sides and returns their results.
    fn run(hellos: [Hello; 2], secrets: [&'static str; 2]) -> [Result<PeerIdentity, String>; 2] {
        block_on(async {
            let (near, far) = tokio::io::duplex(1024);
            let side = |mut stream: tokio::io::DuplexStream, role: Role| {
                let local = hellos[role as usize];
                let secret = secrets[role as usize];
                tokio::spawn(async move {
                    let remote = authenticate(&mut stream, role, &local, secret.as_bytes()).await?;
                    assert_eq!(remote, hellos[1 - role as usize]);
                    admit(role, &local, &remote)
                })
            };
            let initiator = side(near, Role::Initiator);
            let responder = side(far, Role::Responder);
            [initiator.await, responder.await].map(|result| result.unwrap().map_err(|error| error.to_string()))
        })
    }

    #[test]
    fn negotiates_the_highest_common_version() {
        let target = Some(PeerTarget::Shard(ShardId(1)));
        let initiator = Hello { versions: (1, 5), target, expected: Some(BrokerId(2)), ..hello(1) };
        let results = run([initiator, Hello { versions: (2, 3), founder: Some(BrokerId(0)), ..hello(2) }], ["s"; 2]);
        let identity = |node| {
            Ok(PeerIdentity {
                node: BrokerId(node),
                directory_id: hello(node).directory_id,
                version: 3,
                is_inter_broker: false,
            })
        };
        assert_eq!(results, [identity(2), identity(1)]);
    }

    #[test]
    fn both_sides_report_the_same_rejection() {
        let one = hello(1);
        let two = hello(2);
        for (hellos, secrets, expected) in [
            ([one, two], ["a", "b"], "same peer secret"),
            ([one, two], ["", "b"], "same peer secret"),
            ([Hello { versions: (2, 3), ..one }, two], ["a"; 2], "one node supports 2 to 3, the other 1 to 1"),
            ([one, one], ["a"; 2], "belongs to this node"),
            ([one, Hello { instance: 9, ..one }], ["a"; 2], "two running nodes have node id 1"),
            ([Hello { cluster_id: Some(ClusterId([8; 16])), ..one }, two], ["a"; 2], "node 1 belongs to cluster CAgI"),
            ([Hello { expected: Some(BrokerId(3)), ..one }, two], ["a"; 2], "expected node 3"),
            ([one, Hello { shard_count: 0, ..two }], ["a"; 2], "node 2 is still starting"),
            ([Hello { cluster_id: None, ..one }, two], ["a"; 2], "node 1 is still starting"),
            ([Hello { target: Some(PeerTarget::Shard(ShardId(2))), ..one }, two], ["a"; 2], "node 2 has no shard 2"),
        ] {
            let [initiator, responder] = run(hellos, secrets);
            assert_eq!(initiator, responder);
            assert!(initiator.as_ref().is_err_and(|error| error.contains(expected)), "{expected}: {initiator:?}");
        }
    }

    /// Feeds `input` to one side and returns its result and output.
    fn replay(role: Role, local: Hello, input: &[u8]) -> (Result<Hello, HandshakeError>, Vec<u8>) {
        let mut stream = tokio::io::join(input, Vec::new());
        (block_on(authenticate(&mut stream, role, &local, b"secret")), stream.into_inner().1)
    }

    #[test]
    fn proofs_cannot_be_replayed_or_reflected() {
        let (_, recorded) = replay(Role::Initiator, hello(1), &hello(2).encode());
        assert!(replay(Role::Responder, hello(2), &recorded).0.is_ok());
        let (result, output) = replay(Role::Responder, Hello { nonce: [9; 16], ..hello(2) }, &recorded);
        assert!(matches!(result, Err(HandshakeError::WrongSecret)));
        assert_eq!(output[HELLO_BYTES..], [0; PROOF_BYTES]);
        let (_, own_output) = replay(Role::Initiator, hello(1), &hello(1).encode());
        assert!(matches!(replay(Role::Initiator, hello(1), &own_output).0, Err(HandshakeError::WrongSecret)));
    }

    #[test]
    fn released_encodings_are_unchanged() {
        let founder = Some(BrokerId(3));
        let expected = Some(BrokerId(2));
        let target = Some(PeerTarget::Shard(ShardId(1)));
        let initiator = Hello { versions: (1, 4), instance: 5, founder, expected, target, nonce: [6; 16], ..hello(1) };
        let (_, sent) = replay(Role::Initiator, initiator, &hello(2).encode());
        let (received, responded) = replay(Role::Responder, hello(2), &sent);
        assert_eq!(received.unwrap(), initiator);
        let probe = Hello { cluster_id: None, is_controller: false, target: None, ..hello(1) }.encode();
        let samples = [("initiator", sent), ("responder", responded), ("probe", probe)];
        corelog_harness::formats::assert_encodings_unchanged("handshake", samples);
    }

    #[test]
    fn kafka_request_gets_no_response() {
        let (result, output) = replay(Role::Responder, hello(1), &[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 255, 255]);
        assert!(matches!(result, Err(HandshakeError::NotAPeer)) && output.is_empty());
    }
}
