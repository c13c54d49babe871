//! Group membership protocols, and the type that holds a group of any of them.

pub mod classic;
pub mod consumer;
pub mod heartbeat_protocol;
pub mod share;
pub mod streams;

use alloc::boxed::Box;
use alloc::sync::Arc;

use corelog_base::types::{Instant, RequestId};
use corelog_wire::error_code::ErrorCode;

use self::classic::{ClassicGroup, GroupState, OffsetExpiry};
use self::consumer::{Consumer, ConsumerGroup};
use self::heartbeat_protocol::records::LoadedRecords;
use self::heartbeat_protocol::{AnyHeartbeatGroup, GroupContext, HeartbeatGroup, Protocol};
use self::share::{Share, ShareGroup};
use self::streams::{Streams, StreamsGroup};

/// Estimated fixed memory per group that is not a classic one.
const HEARTBEAT_GROUP_BYTES: usize = 2_048;

/// A group of any type. One that has only offsets is a classic group.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most groups are classic")]
pub enum AnyGroup {
    /// A group whose leader computes the assignment, or one that has only offsets.
    Classic(ClassicGroup<RequestId>),
    /// A consumer group (KIP-848).
    Consumer(Box<ConsumerGroup>),
    /// A share group (KIP-932).
    Share(Box<ShareGroup>),
    /// A streams group (KIP-1071).
    Streams(Box<StreamsGroup>),
}

/// A view of an [`AnyGroup`] that does not distinguish the protocols of [`heartbeat_protocol`].
enum View<'a> {
    Classic(&'a ClassicGroup<RequestId>),
    Heartbeat(&'a dyn AnyHeartbeatGroup),
}

/// A protocol that has a variant in [`AnyGroup`].
pub trait GroupType: Protocol {
    /// Returns the group if it has this protocol.
    fn of(group: &AnyGroup) -> Option<&HeartbeatGroup<Self>>;
    /// Like [`Self::of`], for a mutable group.
    fn of_mut(group: &mut AnyGroup) -> Option<&mut HeartbeatGroup<Self>>;
    /// Puts a group of this protocol in its variant.
    fn wrap(group: HeartbeatGroup<Self>) -> AnyGroup;
}

/// Implements everything that must list the variants of [`AnyGroup`] other than `Classic`.
macro_rules! heartbeat_group_types {
    ($($name:ident),*) => {
        $(impl GroupType for $name {
            fn of(group: &AnyGroup) -> Option<&HeartbeatGroup<Self>> {
                if let AnyGroup::$name(group) = group { Some(group) } else { None }
            }

            fn of_mut(group: &mut AnyGroup) -> Option<&mut HeartbeatGroup<Self>> {
                if let AnyGroup::$name(group) = group { Some(group) } else { None }
            }

            fn wrap(group: HeartbeatGroup<Self>) -> AnyGroup {
                AnyGroup::$name(Box::new(group))
            }
        })*

        impl AnyGroup {
            fn view(&self) -> View<'_> {
                match self {
                    Self::Classic(group) => View::Classic(group),
                    $(Self::$name(group) => View::Heartbeat(&**group),)*
                }
            }

            pub(crate) fn heartbeat_group_mut(&mut self) -> Option<&mut dyn AnyHeartbeatGroup> {
                match self {
                    Self::Classic(_) => None,
                    $(Self::$name(group) => Some(&mut **group),)*
                }
            }

            /// Rebuilds a group from records of any heartbeat protocol type. See [`HeartbeatGroup::restore`].
            pub(crate) fn restore(
                gx: &GroupContext<'_>,
                id: &Arc<str>,
                records: &LoadedRecords,
                malformed: &mut usize,
            ) -> Option<Self> {
                $(if let Some(group) = HeartbeatGroup::restore(gx, id, records, malformed) {
                    return Some($name::wrap(group));
                })*
                None
            }
        }
    };
}

heartbeat_group_types!(Consumer, Share, Streams);

impl AnyGroup {
    /// Returns the group if it is a classic one.
    pub fn classic(&self) -> Option<&ClassicGroup<RequestId>> {
        if let Self::Classic(group) = self { Some(group) } else { None }
    }

    pub(crate) fn classic_mut(&mut self) -> Option<&mut ClassicGroup<RequestId>> {
        if let Self::Classic(group) = self { Some(group) } else { None }
    }

    pub(crate) fn heartbeat_group(&self) -> Option<&dyn AnyHeartbeatGroup> {
        if let View::Heartbeat(group) = self.view() { Some(group) } else { None }
    }

    /// Returns the group type as named in ListGroups.
    pub(crate) fn type_name(&self) -> &'static str {
        self.heartbeat_group().map_or("classic", AnyHeartbeatGroup::type_name)
    }

    /// Returns the protocol type, which is empty if a classic group never had members.
    pub(crate) fn protocol_type(&self) -> &str {
        self.classic().map_or(self.type_name(), |group| group.protocol_type().unwrap_or_default())
    }

    /// Returns the client-visible state. A group is Empty until its deletion is committed.
    pub fn state(&self) -> &'static str {
        match self.view() {
            View::Classic(_) if self.is_deleted() => GroupState::Empty.name(),
            View::Classic(group) => group.state().name(),
            View::Heartbeat(group) => group.state(),
        }
    }

    /// Returns the group epoch, or the generation of a classic group.
    pub(crate) fn epoch(&self) -> i32 {
        match self.view() {
            View::Classic(group) => group.generation(),
            View::Heartbeat(group) => group.epoch(),
        }
    }

    pub(crate) fn size(&self) -> usize {
        match self.view() {
            View::Classic(group) => group.size(),
            View::Heartbeat(group) => group.size(),
        }
    }

    /// Returns the estimated bytes used by the group itself and by its members.
    pub(crate) fn memory(&self, id: &str) -> (usize, usize) {
        match self.view() {
            View::Classic(group) => (group.memory(), group.members_memory()),
            View::Heartbeat(group) => (HEARTBEAT_GROUP_BYTES + id.len(), group.members_memory()),
        }
    }

    /// Returns the deadline of the group's timer. It may be early.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        match self.view() {
            View::Classic(group) => group.next_deadline(),
            View::Heartbeat(group) => group.next_deadline(),
        }
    }

    /// Returns whether the group has no members, pending members or pending deletion.
    pub(crate) fn is_empty_and_idle(&self) -> bool {
        match self.view() {
            View::Classic(group) => group.is_empty_and_idle(),
            View::Heartbeat(group) => group.size() == 0 && !group.is_deleted(),
        }
    }

    pub(crate) fn is_deleted(&self) -> bool {
        match self.view() {
            View::Classic(group) => group.state() == GroupState::Dead,
            View::Heartbeat(group) => group.is_deleted(),
        }
    }

    /// Checks that DeleteGroups may delete the group.
    pub(crate) fn check_delete(&self) -> Result<(), ErrorCode> {
        match self.view() {
            _ if self.is_deleted() => Err(ErrorCode::GROUP_ID_NOT_FOUND),
            View::Classic(group) if group.state() == GroupState::Empty => Ok(()),
            View::Heartbeat(group) if group.size() == 0 => Ok(()),
            View::Classic(_) | View::Heartbeat(_) => Err(ErrorCode::NON_EMPTY_GROUP),
        }
    }

    /// Makes an empty group reject requests while its tombstones are written.
    pub(crate) fn mark_deleted(&mut self) {
        if let Self::Classic(group) = self {
            let deleted = group.delete();
            assert_eq!(deleted, Ok(()), "group is empty");
        } else if let Some(group) = self.heartbeat_group_mut() {
            group.set_deleted(true);
        }
    }

    /// Returns whether the group's type has committed offsets. Groups of the other types do not expire.
    pub(crate) fn has_offsets(&self) -> bool {
        !matches!(self, Self::Share(_))
    }

    /// Checks that the group allows OffsetDelete. The caller also checks [`Self::is_subscribed_to`].
    pub(crate) fn check_offset_delete(&self) -> Result<(), ErrorCode> {
        match self.view() {
            View::Classic(group) => group.check_offset_delete(),
            View::Heartbeat(_) if self.is_deleted() || !self.has_offsets() => Err(ErrorCode::GROUP_ID_NOT_FOUND),
            View::Heartbeat(_) => Ok(()),
        }
    }

    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        match self.view() {
            View::Classic(group) => group.is_subscribed_to(topic),
            View::Heartbeat(group) => group.is_subscribed_to(topic),
        }
    }

    pub(crate) fn offset_expiry(&self) -> OffsetExpiry {
        self.classic().map_or(OffsetExpiry::SinceCommit, ClassicGroup::offset_expiry)
    }
}
