//! Online conversion between classic and consumer groups. Members keep their ids and partitions.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_metadata::MetadataImage;
use corelog_wire::array::Array;
use corelog_wire::consumer_protocol::PROTOCOL_TYPE;
use corelog_wire::consumer_protocol::assignment::ConsumerProtocolAssignment;
use corelog_wire::consumer_protocol::subscription::ConsumerProtocolSubscription;
use corelog_wire::error_code::ErrorCode;

use super::classic_members::resolve;
use super::{ClassicDetails, Consumer, ConsumerDetails, ConsumerGroup};
use crate::context::Context;
use crate::group::state::classic::{ClassicGroup, GroupState, MemberId, StoredGroup, StoredMember};
use crate::group::state::heartbeat_protocol::partitions::sorted;
use crate::group::state::heartbeat_protocol::subscriptions::Subscription;
use crate::group::state::heartbeat_protocol::{Current, GroupContext, Member, Profile, Rejection};

impl ConsumerGroup {
    /// Builds the consumer group that replaces a classic group with members.
    ///
    /// # Errors
    /// `GROUP_ID_NOT_FOUND`, if the migration policy or the members' metadata does not allow it.
    pub(crate) fn from_classic<T>(
        gx: &GroupContext<'_>,
        id: &Arc<str>,
        classic: &ClassicGroup<T>,
    ) -> Result<Self, Rejection> {
        let refused = |reason: &str| {
            let message = format!("Cannot upgrade classic group {id} to consumer group because {reason}.");
            Rejection::new(ErrorCode::GROUP_ID_NOT_FOUND, message)
        };
        if !gx.cx.config.groups.allows_upgrade {
            return Err(refused("online upgrade is disabled"));
        }
        if classic.protocol_type() != Some(PROTOCOL_TYPE) {
            return Err(refused("the group does not use the consumer embedded protocol"));
        }
        if classic.size() > gx.cx.config.groups.consumer_members_max {
            return Err(refused("the group size exceeds the consumer group maximum size"));
        }

        let stored = classic.stored();
        let mut group = Self::new(Arc::clone(id));
        group.epoch = stored.generation.max(group.epoch);
        group.assignment_epoch = group.epoch;

        for member in &stored.members {
            let details = ClassicDetails::new(member.session_timeout_ms, classic.protocols(&member.member_id));
            let is_stable = classic.state() == GroupState::Stable;
            let converted = convert(gx.cx.metadata.image(), member, details, stored.generation, is_stable);
            group.insert(&member.member_id, converted.map_err(refused)?);
        }

        group.revoke_conflicts();
        group.start_sessions(gx);
        group.log(format_args!("was converted from a classic group in generation {}", stored.generation));
        Ok(group)
    }

    /// Returns the classic group that replaces this one, if all members use the classic protocol and the migration
    /// policy allows it. That group must rebalance.
    pub(crate) fn to_classic(&self, cx: &Context<'_>) -> Option<StoredGroup> {
        let groups = &cx.config.groups;
        let size = self.members().len();
        if !groups.allows_downgrade || self.protocol.classic_members < size || size > groups.members_max {
            return None;
        }

        let (leader, first) = self.members().first_key_value()?;
        let mut protocols = first.profile.details.classic.as_ref()?.protocols.iter().map(|(name, _)| name);
        let protocol = protocols.find(|name| self.protocol.is_common_protocol(name))?;

        let mut members = Vec::with_capacity(size);
        for (id, member) in self.members() {
            members.push(to_classic_member(cx.metadata.image(), id, member, protocol)?);
        }

        Some(StoredGroup {
            protocol_type: Some(PROTOCOL_TYPE.into()),
            generation: self.assignment_epoch,
            protocol_name: Some(Arc::clone(protocol)),
            leader: Some(Arc::clone(leader)),
            current_state_timestamp_ms: Some(cx.now.wall_ms),
            members,
        })
    }
}

/// Converts a member to one of a classic group that uses `protocol`. Returns `None` if it does not support that.
fn to_classic_member(
    image: &MetadataImage,
    id: &MemberId,
    member: &Member<Consumer>,
    protocol: &str,
) -> Option<StoredMember> {
    let Member { profile, current, .. } = member;
    let classic = profile.details.classic.as_ref()?;
    let (_, subscription) = classic.protocols.iter().find(|(name, _)| **name == *protocol)?;

    // The member may still be using the partitions that it is asked to revoke.
    let claimed = sorted(current.assigned.iter().chain(&current.revoking).copied());
    Some(StoredMember {
        member_id: Arc::clone(id),
        instance_id: profile.instance_id.clone(),
        client_id: Arc::clone(&profile.client_id),
        client_host: Arc::clone(&profile.client_host),
        rebalance_timeout_ms: profile.rebalance_timeout_ms,
        session_timeout_ms: classic.session_timeout_ms,
        subscription: subscription.clone(),
        assignment: classic.encode_assignment(image, &claimed),
    })
}

/// Converts a member of a classic group in generation `epoch`. The error is the reason why that is not possible.
fn convert(
    image: &MetadataImage,
    stored: &StoredMember,
    classic: Arc<ClassicDetails>,
    epoch: i32,
    is_stable: bool,
) -> Result<Member<Consumer>, &'static str> {
    let metadata = classic.protocols.first().map_or_else(Bytes::new, |(_, metadata)| metadata.clone());
    let subscription = ConsumerProtocolSubscription::from_bytes(&metadata)
        .map_err(|_| "the embedded consumer protocol is malformed")?;
    let assignment = match &stored.assignment[..] {
        [] => ConsumerProtocolAssignment::default(),
        bytes => {
            ConsumerProtocolAssignment::from_bytes(bytes).map_err(|_| "the embedded consumer protocol is malformed")?
        }
    };
    if assignment.user_data.is_some_and(|data| !data.is_empty()) {
        return Err(
            "an unsupported custom assignor is in use. Please refer to the documentation or switch to a default \
                    assignor before re-attempting the upgrade",
        );
    }

    // During a rebalance, a cooperative member keeps consuming the partitions that it reported.
    let reported = if is_stable { Array::EMPTY } else { subscription.owned_partitions };
    let owned = reported.iter().map(|it| (it.topic, it.partitions));
    let assigned = assignment.assigned_partitions.iter().map(|it| (it.topic, it.partitions));
    let target = resolve(image, assigned.chain(owned));

    let names = sorted(subscription.topics.iter().map(Arc::from));
    let mut member = Member::new(Profile {
        instance_id: stored.instance_id.clone(),
        rack_id: subscription.rack_id.filter(|rack| !rack.is_empty()).map(Arc::from),
        client_id: Arc::clone(&stored.client_id),
        client_host: Arc::clone(&stored.client_host),
        rebalance_timeout_ms: stored.rebalance_timeout_ms,
        details: ConsumerDetails {
            subscription: Arc::new(Subscription { names, regex: None }),
            assignor: None,
            classic: Some(classic),
        },
    });

    let assigned: Vec<_> = target.iter().map(|partition| (*partition, epoch)).collect();
    member.current = Current { epoch, previous_epoch: epoch, assigned, ..Current::default() };
    member.target = target;
    Ok(member)
}
