//! Membership of share groups (KIP-932). Several members may have the same partition, and nothing is revoked.

pub(crate) mod state_partitions;

use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, GroupConfig, MembershipConfig};
use corelog_wire::consumer_offsets::heartbeat_protocol::{
    HeartbeatGroupKey, RecordTypes, SHARE_GROUP, SHARE_GROUP_STATE_PARTITIONS, ShareGroupCurrentMemberAssignmentValue,
    ShareGroupMemberMetadataValue, ShareGroupMetadataValue, read_value, write_value,
};
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::EncodeError;

use self::state_partitions::StatePartitions;
use super::classic::MemberId;
use super::heartbeat_protocol::assignor::{Assignee, Problem};
use super::heartbeat_protocol::partitions::{self, ByTopic, TopicPartition, sorted};
use super::heartbeat_protocol::records::RecordKey;
use super::heartbeat_protocol::subscriptions::{Subscription, Subscriptions};
use super::heartbeat_protocol::{Current, GroupContext, HeartbeatGroup, Member, Profile, Protocol};

pub(crate) type ShareGroup = HeartbeatGroup<Share>;

/// The state that is specific to a share group.
#[derive(Debug, Default)]
pub struct Share {
    pub(crate) subscriptions: Subscriptions,
    /// Only initialized partitions are assigned, so call [`Subscriptions::invalidate`] after changing this.
    pub(crate) state: StatePartitions,
    /// The last heartbeat found subscribed partitions without state.
    pub(crate) needs_initialization: bool,
}

/// The records of a share group beyond those of its membership.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShareKey {
    /// The partitions that have state in the share coordinator.
    StatePartitions,
}

impl Protocol for Share {
    type Unit = TopicPartition;
    type Details = Arc<Subscription>;
    type Key = ShareKey;

    const NAME: &'static str = "share";
    const RECORD_TYPES: RecordTypes = SHARE_GROUP;
    const REVOKES: bool = false;

    fn timing(config: &GroupConfig) -> MembershipConfig {
        config.share
    }

    fn members_max(config: &BrokerConfig) -> usize {
        config.groups.share_members_max
    }

    fn memory(&self) -> usize {
        self.subscriptions.memory() + self.state.memory()
    }

    fn add_member(&mut self, subscription: &mut Arc<Subscription>) {
        self.subscriptions.add(subscription);
    }

    fn remove_member(&mut self, subscription: &Arc<Subscription>) -> Option<ShareKey> {
        self.subscriptions.remove(subscription);
        None
    }

    fn is_subscribed_to(&self, topic: &str) -> bool {
        self.subscriptions.contains(topic)
    }

    fn refresh(
        group: &mut ShareGroup,
        gx: &GroupContext<'_>,
        id: &MemberId,
        previous: Option<&Arc<Subscription>>,
    ) -> bool {
        let subscription = Arc::clone(&group.members()[id].profile.details);
        let is_resubscribed = previous.is_some_and(|previous| *previous != subscription);

        let image = gx.cx.metadata.image();
        let Share { subscriptions, state, needs_initialization } = &mut group.protocol;
        let has_new_topics = subscriptions.refresh(image, |topic| state.initialized(topic));
        *needs_initialization = subscriptions
            .topic_names()
            .filter_map(|name| image.topic_by_name(name))
            .any(|topic| state.initialized(topic) < topic.partitions().len());

        // The member gives up a dropped or deleted topic at once, without waiting for the next assignment.
        if is_resubscribed || has_new_topics {
            let target = group.protocol.subscriptions.subscribed(gx, &subscription, &group.members()[id].target);
            group.set_target(id, target);
        }
        (has_new_topics && group.handle_metadata_change()) || is_resubscribed
    }

    fn assign(group: &ShareGroup, gx: &mut GroupContext<'_>) -> Option<Vec<Vec<TopicPartition>>> {
        let members = group.members().values();
        let members =
            members.map(|it| Assignee { subscription: &it.profile.details, instance_id: None, previous: &it.target });
        let Share { subscriptions, state, .. } = &group.protocol;
        let problem = Problem::of_group(gx, subscriptions, members.collect(), group.target_units(), |topic| {
            state.initialized(topic)
        })?;
        Some(problem.simple())
    }

    fn keys(&self) -> Vec<ShareKey> {
        [ShareKey::StatePartitions].into()
    }

    fn key_fields(key: &ShareKey) -> (i16, Option<&str>) {
        match key {
            ShareKey::StatePartitions => (SHARE_GROUP_STATE_PARTITIONS, None),
        }
    }

    fn encode(group: &ShareGroup, key: &RecordKey<ShareKey>) -> Result<Option<Vec<u8>>, EncodeError> {
        let value = match key {
            RecordKey::Group => write_value(&ShareGroupMetadataValue {
                epoch: group.epoch,
                metadata_hash: group.protocol.subscriptions.metadata_hash,
            }),
            RecordKey::Member(id) => {
                let profile = &group.members()[id].profile;
                write_value(&ShareGroupMemberMetadataValue {
                    rack_id: profile.rack_id.as_deref(),
                    client_id: &profile.client_id,
                    client_host: &profile.client_host,
                    subscribed_topic_names: (&profile.details.name_refs()).into(),
                })
            }
            RecordKey::Target(id) => partitions::encode_target(&group.members()[id].target),
            RecordKey::Current(id) => {
                let current = &group.members()[id].current;
                write_value(&ShareGroupCurrentMemberAssignmentValue {
                    member_epoch: current.epoch,
                    previous_member_epoch: current.previous_epoch,
                    state: 0,
                    assigned_partitions: (&ByTopic::new(current.claimed()).to_wire()).into(),
                })
            }
            RecordKey::TargetEpoch => return Ok(None),
            RecordKey::Other(ShareKey::StatePartitions) => group.protocol.state.encode(),
        };
        value.map(Some)
    }

    fn restore(group: &mut ShareGroup, key: HeartbeatGroupKey<'_>, value: &[u8]) -> Result<(), DecodeError> {
        match key.record_type {
            it if it == SHARE_GROUP.group => {
                let value: ShareGroupMetadataValue = read_value(value)?;
                group.epoch = value.epoch;
                group.protocol.subscriptions.metadata_hash = value.metadata_hash;
            }
            it if it == SHARE_GROUP.member => {
                let value: ShareGroupMemberMetadataValue<'_> = read_value(value)?;
                let names = sorted(value.subscribed_topic_names.iter().map(Arc::from));
                let profile = Profile {
                    rack_id: value.rack_id.map(Arc::from),
                    client_id: value.client_id.into(),
                    client_host: value.client_host.into(),
                    details: Arc::new(Subscription { names, regex: None }),
                    ..Profile::default()
                };
                group.insert(&key.name.unwrap_or_default().into(), Member::new(profile));
            }
            it if it == SHARE_GROUP.target => group.restore_target(key.name, partitions::decode_target(value)?),
            it if it == SHARE_GROUP.current => {
                let value: ShareGroupCurrentMemberAssignmentValue<'_> = read_value(value)?;
                let epoch = value.member_epoch;
                let previous_epoch = value.previous_member_epoch;
                let assigned =
                    partitions::from_wire(value.assigned_partitions).into_iter().map(|it| (it, epoch)).collect();
                group.restore_current(key.name, Current { epoch, previous_epoch, assigned, ..Current::default() });
            }
            SHARE_GROUP_STATE_PARTITIONS => group.protocol.state = StatePartitions::decode(value)?,
            _ => {}
        }
        Ok(())
    }
}
