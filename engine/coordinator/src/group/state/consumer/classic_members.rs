//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup in a consumer group.
//!
//! A classic member's generation is its member epoch. It is never the leader: JoinGroup reconciles it, SyncGroup
//! returns its assignment, and Heartbeat asks it to rejoin whenever it can make progress.

use alloc::collections::BTreeSet;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_metadata::MetadataImage;
use corelog_wire::array::Array;
use corelog_wire::consumer_protocol::PROTOCOL_TYPE;
use corelog_wire::consumer_protocol::assignment::{self, ConsumerProtocolAssignment};
use corelog_wire::consumer_protocol::subscription::ConsumerProtocolSubscription;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::message::Message;

use super::{ClassicDetails, Consumer, ConsumerGroup};
use crate::group::state::classic::{JoinParams, JoinResponse, LeavingMember, MemberId, SyncParams, SyncResponse};
use crate::group::state::heartbeat_protocol::partitions::{ByTopic, TopicPartition, sorted};
use crate::group::state::heartbeat_protocol::subscriptions::Subscription;
use crate::group::state::heartbeat_protocol::{GroupContext, Heartbeat, Member, MemberState, Protocol};

impl ClassicDetails {
    /// Of several protocols with the same name, the first is kept.
    pub(super) fn new<'a>(session_timeout_ms: i32, protocols: impl Iterator<Item = (&'a str, Bytes)>) -> Arc<Self> {
        let mut names = BTreeSet::new();
        let protocols =
            protocols.filter(|(name, _)| names.insert(*name)).map(|(name, metadata)| (name.into(), metadata));
        Arc::new(Self { session_timeout_ms, protocols: protocols.collect() })
    }

    fn preferred_protocol(&self) -> Option<&Arc<str>> {
        self.protocols.first().map(|(name, _)| name)
    }

    /// Encodes partitions for SyncGroup, in the version of the member's subscription.
    pub(super) fn encode_assignment(&self, image: &MetadataImage, units: &[(TopicPartition, i32)]) -> Bytes {
        let subscription = self.protocols.first().map(|(_, metadata)| metadata);
        let version = subscription.and_then(|bytes| bytes.first_chunk()).map_or(0, |bytes| i16::from_be_bytes(*bytes));
        let version = version.clamp(0, ConsumerProtocolAssignment::VERSIONS.max);

        let by_topic = ByTopic::new(units.iter().map(|(partition, _)| partition));
        let mut topics = Vec::new();
        for (id, indexes) in &by_topic.0 {
            if let Some(topic) = image.topic_by_id(*id) {
                topics.push(assignment::TopicPartition { topic: topic.name(), partitions: indexes.into() });
            }
        }

        let assignment = ConsumerProtocolAssignment { assigned_partitions: (&topics).into(), user_data: None };
        assignment.to_bytes(version).expect("topic names and the version are valid").into()
    }
}

/// Returns the existing partitions among those that a classic member names, sorted.
pub(super) fn resolve<'a>(
    image: &MetadataImage,
    topics: impl Iterator<Item = (&'a str, Array<'a, i32>)>,
) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    for (name, indexes) in topics {
        let Some(topic) = image.topic_by_name(name) else { continue };
        for index in indexes {
            if usize::try_from(index).is_ok_and(|index| index < topic.partitions().len()) {
                partitions.push(TopicPartition { topic: topic.id(), index });
            }
        }
    }
    sorted(partitions)
}

impl Consumer {
    /// Returns whether all classic members support a protocol.
    pub(super) fn is_common_protocol(&self, name: &str) -> bool {
        self.classic_protocols.get(name).copied().unwrap_or(0) == self.classic_members
    }
}

impl ConsumerGroup {
    /// Handles JoinGroup. An `Ok` response must wait for the group's records; an `Err` response has changed nothing.
    pub(crate) fn classic_join(
        &mut self,
        gx: &mut GroupContext<'_>,
        params: &JoinParams<'_>,
    ) -> Result<JoinResponse, JoinResponse> {
        // The checks are in Kafka's order. Its consumer groups do not echo the member id in an error.
        let rejected = |error| JoinResponse::rejected(error, "");
        if !self.supports_classic_member(gx, params) {
            return Err(rejected(ErrorCode::INCONSISTENT_GROUP_PROTOCOL));
        }
        if params.member_id.is_empty() && params.requires_known_member_id {
            return Err(JoinResponse::rejected(ErrorCode::MEMBER_ID_REQUIRED, &params.new_member_id.to_string()));
        }
        let Ok(subscription) = ConsumerProtocolSubscription::from_bytes(params.protocols[0].1) else {
            return Err(rejected(ErrorCode::INCONSISTENT_GROUP_PROTOCOL));
        };

        let admitted = match params.member_id {
            "" => self.admit(gx, &params.new_member_id.to_string(), params.instance_id, true),
            id if params.instance_id.is_some() => self.find(id, params.instance_id).map(|(id, _)| Arc::clone(id)),
            id => self.admit(gx, id, None, false),
        };
        let id = admitted.map_err(|rejection| rejected(rejection.code))?;

        // The rest is a heartbeat with all fields.
        let owned = subscription.owned_partitions.iter().map(|it| (it.topic, it.partitions));
        let request = Heartbeat {
            member_id: &id,
            epoch: 0,
            instance_id: params.instance_id,
            rack_id: subscription.rack_id.filter(|rack| !rack.is_empty()),
            rebalance_timeout_ms: Some(params.rebalance_timeout_ms),
            client_id: params.client_id,
            client_host: params.client_host,
            owned: Some(resolve(gx.cx.metadata.image(), owned)),
            is_full: true,
        };
        let protocols = params.protocols.iter().map(|(name, metadata)| (*name, Bytes::copy_from_slice(metadata)));
        let classic = ClassicDetails::new(params.session_timeout_ms, protocols);
        let protocol_name = classic.preferred_protocol().cloned();
        self.advance(gx, &id, &request, |details| {
            Subscription::update(&mut details.subscription, Some(&sorted(subscription.topics)), Some(""));
            details.assignor = None;
            details.classic = Some(classic);
        });

        // The member now has the rebalance timeout to send SyncGroup.
        self.set_rebalancing(gx, &id, false);
        self.set_rebalancing(gx, &id, true);
        Ok(JoinResponse {
            generation: self.members()[&id].current.epoch,
            protocol_type: Some(PROTOCOL_TYPE.into()),
            protocol_name,
            ..JoinResponse::rejected(ErrorCode::NONE, &id)
        })
    }

    /// Whether a classic member with these protocols may join. If so, it has at least one.
    fn supports_classic_member(&self, gx: &GroupContext<'_>, params: &JoinParams<'_>) -> bool {
        let groups = &gx.cx.config.groups;
        let allows_migration = groups.allows_upgrade || groups.allows_downgrade;
        if !allows_migration && !self.members().contains_key(params.member_id) {
            return false;
        }

        // The classic members need a common protocol in case the group is converted back.
        let has_common_protocol = params.protocols.iter().any(|(name, _)| self.protocol.is_common_protocol(name));
        params.protocol_type == PROTOCOL_TYPE && has_common_protocol
    }

    /// Looks up a member that uses the classic protocol and is in `generation`.
    fn find_classic(
        &self,
        id: &str,
        instance_id: Option<&str>,
        generation: i32,
    ) -> Result<(MemberId, Arc<ClassicDetails>), ErrorCode> {
        let (id, member) = self.find(id, instance_id)?;
        let classic = member.profile.details.classic.clone().ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if generation == member.current.epoch {
            Ok((Arc::clone(id), classic))
        } else {
            Err(ErrorCode::ILLEGAL_GENERATION)
        }
    }

    /// Handles SyncGroup. The response must wait for the group's records.
    pub(crate) fn classic_sync(
        &mut self,
        gx: &GroupContext<'_>,
        params: &SyncParams<'_>,
    ) -> Result<SyncResponse, ErrorCode> {
        let (id, classic) = self.find_classic(params.member_id, params.instance_id, params.generation)?;
        let protocol_name = classic.preferred_protocol().cloned();
        if params.protocol_type.is_some_and(|it| it != PROTOCOL_TYPE)
            || params.protocol_name.is_some_and(|it| Some(it) != protocol_name.as_deref())
        {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }

        self.renew_session(gx, &id);
        self.set_rebalancing(gx, &id, false);

        let current = &self.members()[&id].current;
        // A member that must revoke partitions needs its assignment to learn which.
        if current.epoch < self.assignment_epoch && current.state != MemberState::Unrevoked {
            self.set_rebalancing(gx, &id, true);
            return Err(ErrorCode::REBALANCE_IN_PROGRESS);
        }

        let assignment = classic.encode_assignment(gx.cx.metadata.image(), &current.assigned);
        Ok(SyncResponse {
            error: ErrorCode::NONE,
            protocol_type: Some(PROTOCOL_TYPE.into()),
            protocol_name,
            assignment,
        })
    }

    /// Handles Heartbeat.
    pub(crate) fn classic_heartbeat(
        &mut self,
        gx: &mut GroupContext<'_>,
        id: &str,
        instance_id: Option<&str>,
        generation: i32,
    ) -> Result<(), ErrorCode> {
        let (id, _) = self.find_classic(id, instance_id, generation)?;
        self.renew_session(gx, &id);
        self.refresh(gx, &id, None);

        let Member { current, target, profile, .. } = &self.members()[&id];
        let is_ready = |it| current.held_since(it).is_some() || self.protocol.is_available(it, &profile.details);
        let must_rejoin = match current.state {
            _ if current.epoch < self.assignment_epoch => true,
            MemberState::Stable => false,
            MemberState::Unrevoked => true,
            // Rejoining is useful only once the other members have released the partitions.
            MemberState::Unreleased => target.iter().all(is_ready),
        };

        if !must_rejoin {
            return Ok(());
        }
        self.set_rebalancing(gx, &id, true);
        Err(ErrorCode::REBALANCE_IN_PROGRESS)
    }

    /// Handles LeaveGroup, with which operators can also remove members of the consumer protocol.
    pub(crate) fn classic_leave(&mut self, members: &[LeavingMember<'_>]) -> Vec<ErrorCode> {
        let mut leave = |leaving: &LeavingMember<'_>| {
            let id = match (leaving.member_id, leaving.instance_id) {
                ("", Some(instance_id)) => self.static_id(instance_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?,
                (id, instance_id) => self.find(id, instance_id)?.0,
            };
            self.remove(&Arc::clone(id));
            Ok(())
        };

        let errors: Vec<_> = members.iter().map(|it| leave(it).err().unwrap_or(ErrorCode::NONE)).collect();
        if errors.contains(&ErrorCode::NONE) {
            self.bump_epoch();
        }
        errors
    }
}
