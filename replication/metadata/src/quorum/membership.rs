//! Voters and learners of the quorum (KIP-853).
//!
//! A membership entry holds the complete new membership rather than a difference, so that a node that joins by log
//! replay also learns the initial voters.
//!
//! ```text
//! membership = u8 format (128, distinct from the record batch formats), members in ascending order
//! member     = i32 node id (little-endian), u8 role (0: learner, 1: voter)
//! ```

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use raft::eraftpb::{ConfChange, ConfChangeType, ConfState};

use super::error::ProposeError;
use super::raft_id;
use crate::encoding::DecodeError;
use crate::ids::BrokerId;
use crate::limits;

pub(super) const FORMAT: u8 = 128;

/// The role of a quorum member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Replicates the log, but does not count towards a majority. An observer in Kafka's terms.
    Learner,
    /// Counts towards a majority and may become leader.
    Voter,
}

/// The members of the quorum. Has at least one voter, or is empty on a node that has not joined yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership(BTreeMap<BrokerId, Role>);

/// A change of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a node as a learner. A node that lost its disk must be removed first, because it has forgotten its votes.
    AddLearner(BrokerId),
    /// Makes a learner a voter, if it has replicated all applied entries.
    Promote(BrokerId),
    /// Makes a voter a learner. A demoted leader hands over like a removed one.
    Demote(BrokerId),
    /// Removes a member, which is not necessarily notified. A removed leader hands over to the most up-to-date voter.
    /// Keep a removed voter running until the others have applied the change: they may need its vote until then.
    Remove(BrokerId),
}

/// The reason a membership change or leadership transfer was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum MembershipError {
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("an earlier membership or leader change is still in progress")]
    ChangeInProgress,
    #[error("node id {0} is negative")]
    InvalidId(BrokerId),
    #[error("node {0} is already a member of the quorum")]
    AlreadyMember(BrokerId),
    #[error("node {0} is not a member of the quorum")]
    NotMember(BrokerId),
    #[error("node {0} is not a learner")]
    NotLearner(BrokerId),
    #[error("node {0} is not a voter")]
    NotVoter(BrokerId),
    #[error("node {0} has not caught up with the leader")]
    Lagging(BrokerId),
    #[error("the last voter cannot be removed")]
    LastVoter,
    #[error("the quorum is limited to {} members", limits::QUORUM_MEMBERS_MAX)]
    TooManyMembers,
}

impl Membership {
    /// Creates the initial membership of a cluster.
    ///
    /// # Panics
    /// If an id is negative, or there are more than [`limits::QUORUM_MEMBERS_MAX`].
    #[must_use]
    pub fn from_voters(voters: impl IntoIterator<Item = BrokerId>) -> Self {
        let members: BTreeMap<_, _> = voters.into_iter().map(|id| (id, Role::Voter)).collect();
        assert!(members.len() <= limits::QUORUM_MEMBERS_MAX && members.keys().all(|id| id.0 >= 0), "invalid voters");
        Self(members)
    }

    /// Returns the role of `node`, or `None` if it is not a member.
    #[must_use]
    pub fn role(&self, node: BrokerId) -> Option<Role> {
        self.0.get(&node).copied()
    }

    /// Returns the members that have `role`, in ascending order.
    pub fn with_role(&self, role: Role) -> impl Iterator<Item = BrokerId> {
        self.0.iter().filter(move |member| *member.1 == role).map(|(id, _)| *id)
    }

    /// Returns all members, in ascending order.
    pub fn members(&self) -> impl Iterator<Item = BrokerId> {
        self.0.keys().copied()
    }

    /// Returns the same members with `voter` as the only voter.
    #[must_use]
    pub fn with_sole_voter(&self, voter: BrokerId) -> Self {
        Self(self.members().map(|id| (id, Role::Learner)).chain([(voter, Role::Voter)]).collect())
    }

    /// Encodes the membership.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        for (id, role) in &self.0 {
            bytes.extend_from_slice(&id.0.to_le_bytes());
            bytes.push(u8::from(*role == Role::Voter));
        }
        bytes
    }

    /// Decodes and validates the output of [`Membership::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let invalid = Err(DecodeError::InvalidMembership);
        let Some((members, [])) = bytes.strip_prefix(&[FORMAT]).map(<[u8]>::as_chunks::<5>) else { return invalid };

        let mut decoded = Self::default();
        let mut previous = -1;
        for &[id @ .., role] in members {
            let id = i32::from_le_bytes(id);
            if id <= previous || role > 1 || decoded.0.len() == limits::QUORUM_MEMBERS_MAX {
                return invalid;
            }
            previous = id;
            decoded.0.insert(BrokerId(id), if role == 1 { Role::Voter } else { Role::Learner });
        }
        if members.is_empty() || decoded.has_voter() { Ok(decoded) } else { invalid }
    }

    pub(super) fn has_voter(&self) -> bool {
        self.with_role(Role::Voter).next().is_some()
    }

    /// Returns the membership after `change`.
    pub(super) fn changed(&self, change: MembershipChange) -> Result<Self, MembershipError> {
        use MembershipChange::{AddLearner, Demote, Promote, Remove};
        let (AddLearner(id) | Promote(id) | Demote(id) | Remove(id)) = change;
        let mut next = self.clone();

        match (change, self.role(id)) {
            _ if id.0 < 0 => return Err(MembershipError::InvalidId(id)),
            (AddLearner(_), None) | (Demote(_), Some(Role::Voter)) => next.0.insert(id, Role::Learner),
            (Promote(_), Some(Role::Learner)) => next.0.insert(id, Role::Voter),
            (Remove(_), Some(_)) => next.0.remove(&id),
            (AddLearner(_), Some(_)) => return Err(MembershipError::AlreadyMember(id)),
            (Promote(_), Some(Role::Voter)) => return Err(MembershipError::NotLearner(id)),
            (Demote(_), Some(Role::Learner)) => return Err(MembershipError::NotVoter(id)),
            (Promote(_) | Demote(_) | Remove(_), None) => return Err(MembershipError::NotMember(id)),
        };

        if next.0.len() > limits::QUORUM_MEMBERS_MAX {
            return Err(MembershipError::TooManyMembers);
        }
        if next.has_voter() { Ok(next) } else { Err(MembershipError::LastVoter) }
    }

    /// Returns the single-node Raft changes that lead to `next`. Voters are added first, so that one always remains.
    pub(super) fn steps_to(&self, next: &Self) -> impl Iterator<Item = ConfChange> {
        let added = |role| next.with_role(role).filter(move |id| self.role(*id) != Some(role));
        let removed = self.0.keys().copied().filter(|id| next.role(*id).is_none());
        let step = |change_type| move |id| ConfChange { change_type, node_id: raft_id(id), ..ConfChange::default() };
        (added(Role::Voter).map(step(ConfChangeType::AddNode)))
            .chain(added(Role::Learner).map(step(ConfChangeType::AddLearnerNode)))
            .chain(removed.map(step(ConfChangeType::RemoveNode)))
    }

    pub(super) fn conf_state(&self) -> ConfState {
        let ids = |role| self.with_role(role).map(raft_id).collect();
        ConfState { voters: ids(Role::Voter), learners: ids(Role::Learner), ..ConfState::default() }
    }
}
