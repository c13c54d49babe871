//! Consumer groups (KIP-848). Each partition has at most one owner.
//!
//! A group may also have members that use the classic protocol (module `classic_members`), and can be converted from and
//! to a classic group (module `migration`).

mod classic_members;
mod migration;
mod records;

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::config::{BrokerConfig, ConsumerAssignor, GroupConfig, MembershipConfig};
use corelog_base::types::{Micros, Session};
use corelog_metadata::TopicImage;
use corelog_wire::consumer_offsets::heartbeat_protocol::{
    CONSUMER_GROUP, CONSUMER_GROUP_REGULAR_EXPRESSION, HeartbeatGroupKey, RecordTypes,
};
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::EncodeError;
use corelog_wire::ids::TopicId;

use super::classic::MemberId;
use super::heartbeat_protocol::assignor::{Assignee, Problem};
use super::heartbeat_protocol::partitions::TopicPartition;
use super::heartbeat_protocol::records::RecordKey;
use super::heartbeat_protocol::subscriptions::{Subscription, Subscriptions};
use super::heartbeat_protocol::{GroupContext, Heartbeat, HeartbeatGroup, HeartbeatResult, Protocol, Rejection};

/// Pause between two slices of a search for the topics of a regular expression.
const SEARCH_PAUSE: Micros = Micros::from_millis(1);

pub(crate) type ConsumerGroup = HeartbeatGroup<Consumer>;

/// The attributes that are specific to a member of a consumer group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConsumerDetails {
    /// The member's topics and regular expression.
    pub subscription: Arc<Subscription>,
    /// The server-side assignor that the member prefers.
    pub assignor: Option<ConsumerAssignor>,
    /// Set if the member uses the classic protocol.
    pub classic: Option<Arc<ClassicDetails>>,
}

/// The attributes of a member's last JoinGroup request.
#[derive(Debug, PartialEq)]
pub struct ClassicDetails {
    session_timeout_ms: i32,
    /// Distinct assignors by preference, with the member's subscription for each.
    protocols: Vec<(Arc<str>, Bytes)>,
}

/// The fields that are specific to ConsumerGroupHeartbeat. `None` means unchanged.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerHeartbeat<'a> {
    /// Sorted and distinct.
    pub topics: Option<&'a [&'a str]>,
    /// Valid; empty for none.
    pub regex: Option<&'a str>,
    /// The server-side assignor that the member prefers.
    pub assignor: Option<ConsumerAssignor>,
    /// The sender. The regular expression matches only topics that it may describe.
    pub session: &'a Session,
}

/// The number of members that may be using each partition of a topic.
#[derive(Debug, Default)]
struct TopicClaims {
    /// The sum of `by_partition`.
    total: usize,
    by_partition: Vec<u32>,
}

/// The state that is specific to a consumer group.
#[derive(Debug, Default)]
pub struct Consumer {
    subscriptions: Subscriptions,
    /// Only topics that have claims are listed.
    claims: BTreeMap<TopicId, TopicClaims>,
    claims_memory: usize,
    /// The number of members that prefer each assignor.
    votes: BTreeMap<ConsumerAssignor, usize>,
    /// The preferred assignor at the last heartbeat.
    assignor: Option<ConsumerAssignor>,
    classic_members: usize,
    /// The number of classic members that support each protocol.
    classic_protocols: BTreeMap<Arc<str>, usize>,
}

impl Consumer {
    /// Returns the assignor that most members prefer. Ties go to the first that the broker lists.
    pub fn preferred_assignor(&self, config: &BrokerConfig) -> ConsumerAssignor {
        // Of equal elements, `max_by_key` returns the last.
        let assignors = config.groups.consumer_assignors.iter().rev().copied();
        assignors.max_by_key(|assignor| self.votes.get(assignor)).expect("the broker has an assignor")
    }
}

/// Decrements a counter, and removes it at zero.
fn decrement<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    let count = counts.get_mut(key).expect("the key was counted");
    *count -= 1;
    if *count == 0 {
        counts.remove(key);
    }
}

fn partition_count(topic: &TopicImage) -> usize {
    topic.partitions().len()
}

impl Protocol for Consumer {
    type Unit = TopicPartition;
    type Details = ConsumerDetails;
    /// A regular expression.
    type Key = Arc<str>;

    const NAME: &'static str = "consumer";
    const RECORD_TYPES: RecordTypes = CONSUMER_GROUP;
    const REVOKES: bool = true;

    fn timing(config: &GroupConfig) -> MembershipConfig {
        config.consumer
    }

    fn members_max(config: &BrokerConfig) -> usize {
        config.groups.consumer_members_max
    }

    fn session_timeout_ms(details: &ConsumerDetails) -> Option<i32> {
        details.classic.as_ref().map(|classic| classic.session_timeout_ms)
    }

    fn is_classic(details: &ConsumerDetails) -> bool {
        details.classic.is_some()
    }

    fn memory(&self) -> usize {
        self.subscriptions.memory() + self.claims_memory
    }

    fn details_memory(details: &ConsumerDetails) -> usize {
        const PROTOCOL_BYTES: usize = 192;
        let protocols = details.classic.iter().flat_map(|classic| &classic.protocols);
        protocols.map(|(name, metadata)| PROTOCOL_BYTES + name.len() + metadata.len()).sum()
    }

    fn add_member(&mut self, details: &mut ConsumerDetails) {
        self.subscriptions.add(&mut details.subscription);
        if let Some(assignor) = details.assignor {
            *self.votes.entry(assignor).or_default() += 1;
        }
        if let Some(classic) = &details.classic {
            self.classic_members += 1;
            for (name, _) in &classic.protocols {
                *self.classic_protocols.entry(Arc::clone(name)).or_default() += 1;
            }
        }
    }

    fn remove_member(&mut self, details: &ConsumerDetails) -> Option<Arc<str>> {
        if let Some(assignor) = &details.assignor {
            decrement(&mut self.votes, assignor);
        }
        if let Some(classic) = &details.classic {
            self.classic_members -= 1;
            for (name, _) in &classic.protocols {
                decrement(&mut self.classic_protocols, name);
            }
        }
        self.subscriptions.remove(&details.subscription)
    }

    fn is_available(&self, partition: &TopicPartition, _: &ConsumerDetails) -> bool {
        let claims =
            self.claims.get(&partition.topic).and_then(|topic| topic.by_partition.get(partition.index as usize));
        claims.is_none_or(|claims| *claims == 0)
    }

    fn claim(&mut self, partition: &TopicPartition, _: &ConsumerDetails) {
        let claims = self.claims.entry(partition.topic).or_default();
        let index = partition.index as usize;
        if index >= claims.by_partition.len() {
            self.claims_memory += (index + 1 - claims.by_partition.len()) * size_of::<u32>();
            claims.by_partition.resize(index + 1, 0);
        }

        claims.by_partition[index] += 1;
        claims.total += 1;
    }

    fn release(&mut self, partition: &TopicPartition, _: &ConsumerDetails) {
        let claims = self.claims.get_mut(&partition.topic).expect("the partition was claimed");
        claims.by_partition[partition.index as usize] -= 1;
        claims.total -= 1;

        if claims.total == 0 {
            self.claims_memory -= claims.by_partition.len() * size_of::<u32>();
            self.claims.remove(&partition.topic);
        }
    }

    fn is_subscribed_to(&self, topic: &str) -> bool {
        self.subscriptions.contains(topic)
    }

    fn refresh(
        group: &mut ConsumerGroup,
        gx: &GroupContext<'_>,
        id: &MemberId,
        previous: Option<&ConsumerDetails>,
    ) -> bool {
        let member = &group.members()[id];
        let subscriptions = &group.protocol.subscriptions;
        let new = &member.profile.details.subscription;
        let mut is_resubscribed = false;
        if let Some(old) = previous.map(|previous| &previous.subscription).filter(|old| *old != new) {
            // A new regular expression raises the epoch once it is resolved.
            is_resubscribed =
                old.names != new.names || new.regex.as_ref().is_none_or(|it| subscriptions.resolution(it).is_some());

            // The member gives up unsubscribed topics at once, without waiting for the next assignment.
            let target = subscriptions.subscribed(gx, new, &member.target);
            group.set_target(id, target);
        }

        let assignor = group.protocol.preferred_assignor(gx.cx.config);
        let has_new_assignor = group.protocol.assignor.replace(assignor).is_some_and(|old| old != assignor);

        let has_new_topics = group.protocol.subscriptions.refresh(gx.cx.metadata.image(), partition_count);
        (has_new_topics && group.handle_metadata_change()) || is_resubscribed || has_new_assignor
    }

    fn assign(group: &ConsumerGroup, gx: &mut GroupContext<'_>) -> Option<Vec<Vec<TopicPartition>>> {
        let members = group.members().values().map(|member| Assignee {
            subscription: &member.profile.details.subscription,
            instance_id: member.profile.instance_id.as_deref(),
            previous: &member.target,
        });
        let consumer = &group.protocol;
        let problem =
            Problem::of_group(gx, &consumer.subscriptions, members.collect(), group.target_units(), partition_count)?;
        Some(match consumer.preferred_assignor(gx.cx.config) {
            ConsumerAssignor::Uniform => problem.uniform(),
            ConsumerAssignor::Range => problem.range(),
        })
    }

    fn poll(group: &mut ConsumerGroup, gx: &mut GroupContext<'_>) {
        let (changed, affects_members) = group.protocol.subscriptions.continue_searches(gx);
        for regex in changed {
            group.mark_dirty(RecordKey::Other(regex));
        }
        if affects_members {
            group.bump_epoch();
        }

        let is_searching = group.protocol.subscriptions.is_searching();
        group.poll_at = if is_searching { Some(gx.cx.now.monotonic + SEARCH_PAUSE) } else { None };
    }

    fn keys(&self) -> Vec<Arc<str>> {
        self.subscriptions.resolved_regexes().cloned().collect()
    }

    fn key_fields(regex: &Arc<str>) -> (i16, Option<&str>) {
        (CONSUMER_GROUP_REGULAR_EXPRESSION, Some(regex))
    }

    fn encode(group: &ConsumerGroup, key: &RecordKey<Arc<str>>) -> Result<Option<Vec<u8>>, EncodeError> {
        records::encode(group, key)
    }

    fn restore(group: &mut ConsumerGroup, key: HeartbeatGroupKey<'_>, value: &[u8]) -> Result<(), DecodeError> {
        records::restore(group, key, value)
    }
}

impl ConsumerGroup {
    /// Handles a validated ConsumerGroupHeartbeat. See [`Self::heartbeat`].
    pub fn consumer_heartbeat(
        &mut self,
        gx: &mut GroupContext<'_>,
        request: &Heartbeat<'_, TopicPartition>,
        fields: ConsumerHeartbeat<'_>,
    ) -> Result<HeartbeatResult<TopicPartition>, Rejection> {
        let mut result = self.heartbeat(gx, request, |details| {
            Subscription::update(&mut details.subscription, fields.topics, fields.regex);
            details.assignor = fields.assignor.or(details.assignor);
            details.classic = None;
        })?;
        let is_leaving = request.epoch < 0;
        if is_leaving {
            return Ok(result);
        }

        let member = self.members().get(&result.member_id);
        if let Some(regex) = member.and_then(|member| member.profile.details.subscription.regex.clone()) {
            if self.protocol.subscriptions.start_search(gx, &regex, fields.session) {
                self.poll_at = Some(gx.cx.now.monotonic);
            }
            if self.protocol.subscriptions.resolution(&regex).is_none() {
                result.expect_assignment();
            }
        }
        Ok(result)
    }
}
