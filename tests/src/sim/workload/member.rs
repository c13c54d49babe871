//! Consumer group workload.

use std::collections::BTreeSet;
use std::time::Duration;

use corelog_client::client::Client;
use corelog_client::consumer::ReadEvent;
use corelog_client::group_member::{GroupConfig, GroupEvent, GroupProtocol};

use super::super::history::{Claim, History};
use super::WorkloadContext;

/// A group member that consumes its assignment and commits offsets.
pub struct Member {
    config: GroupConfig,
    /// The instance id of a static member, and otherwise unique.
    name: String,
    has_joined: bool,
    /// The last renewal of the session that was reported to the history.
    renewed_at: Option<Duration>,
    /// Partitions not yet fetched since they were assigned.
    newly_assigned: BTreeSet<(String, i32)>,
}

impl Member {
    /// Creates a member that joins on its first step. `number` is unique in the run.
    pub fn new(mut config: GroupConfig, number: u32) -> Self {
        let id = format!("member-{number}");
        if let GroupProtocol::Consumer { member_id } | GroupProtocol::Streams { member_id, .. } = &mut config.protocol {
            member_id.clone_from(&id);
        }
        Self {
            name: config.instance_id.clone().unwrap_or(id),
            config,
            renewed_at: None,
            has_joined: false,
            newly_assigned: BTreeSet::new(),
        }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        (!self.has_joined).then_some(Duration::ZERO)
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        let renewed_at = cx.client.group_renewed_at();
        let mut has_changed = std::mem::replace(&mut self.renewed_at, renewed_at) != renewed_at || !self.has_joined;
        if !self.has_joined {
            self.has_joined = true;
            cx.client.join_group(self.config.clone());
        }
        while let Some(event) = cx.client.take_group_event() {
            has_changed = true;
            match event {
                GroupEvent::Assigned(partitions) => {
                    self.newly_assigned
                        .extend(partitions.into_iter().map(|(topic, partition)| (topic.to_string(), partition)));
                }
                GroupEvent::Failed(error) => {
                    let group = &self.config.group_id;
                    cx.history.fail(format!("member of group {group} failed: {error}"));
                }
                GroupEvent::OutOfRange(topic, partition, offset) => cx.history.out_of_range(&topic, partition, offset),
                GroupEvent::Revoked(_) | GroupEvent::Lost(_) | GroupEvent::CommitFailed(_) | GroupEvent::Left => {}
            }
        }
        let group = &self.config.group_id;
        if has_changed {
            // The coordinator's clock may run faster.
            let until = renewed_at.map_or(Duration::ZERO, |at| at + self.config.session_timeout * 9 / 10);
            let partitions = cx.client.group_partitions().cloned().collect();
            cx.history.claim(cx.now, group, &self.name, Claim { partitions, until });
        }
        while let Some(event) = cx.client.take_read() {
            match event {
                ReadEvent::Fetched(fetched) => {
                    cx.history.fetched(&fetched);
                    let topic = &fetched.topic;
                    let partition = fetched.partition;
                    let next = fetched.next;
                    let is_fresh =
                        !self.newly_assigned.is_empty() && self.newly_assigned.remove(&(topic.to_string(), partition));
                    let from = if is_fresh { fetched.from } else { 0 };
                    if cx.client.mark_consumed(topic, partition, next, fetched.leader_epoch) {
                        cx.history.group_read(group, topic, partition, from, next);
                    }
                }
                ReadEvent::Failed { topic, partition, error } => {
                    cx.history.unreadable(&topic, partition, &error.to_string());
                }
            }
        }
    }

    pub(super) fn pending_work(&self, client: &Client, history: &History) -> Option<String> {
        let group = &self.config.group_id;
        if !client.is_group_stable() {
            return Some(format!("group {group} is not stable"));
        }
        let lag = |topic: &String| {
            let (_, count) = history.topics().find(|(rules, _)| rules.name == *topic)?;
            (0..count).find_map(|partition| {
                let reached = history.group_consumed(group, topic, partition);
                let visible = history.visible(topic, partition);
                (reached < visible)
                    .then(|| format!("group {group} has read {topic}-{partition} to {reached} of {visible}"))
            })
        };
        self.config.topics.iter().find_map(lag)
    }
}
