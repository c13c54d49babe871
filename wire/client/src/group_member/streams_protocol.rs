//! Membership through StreamsGroupHeartbeat (KIP-1071), on top of the [consumer protocol](super::consumer_protocol).
//!
//! Each topic is a subtopology of the same name, so an active task is a partition. The member accepts standby tasks
//! but keeps no state.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_wire::api::consumer_group_heartbeat::JOIN_EPOCH;
use corelog_wire::api::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, Subtopology, TaskIds, TopicInfo, Topology,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::array::Array;
use corelog_wire::frame::encode_request;

use super::membership::millis;
use super::subscription::Partitions;
use super::{GroupError, GroupMember};
use crate::cluster::Cluster;

/// The state that only the streams protocol has.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    /// The latest active tasks, until the ids of their topics are known.
    pub(super) active: Option<Partitions>,
    standby: Partitions,
}

fn by_topic<'a>(partitions: impl Iterator<Item = &'a (std::sync::Arc<str>, i32)>) -> BTreeMap<&'a str, Vec<i32>> {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    partitions.for_each(|(topic, index)| topics.entry(topic).or_default().push(*index));
    topics
}

/// Converts tasks to the partitions that they read.
pub(crate) fn partitions<'a>(tasks: Array<'a, TaskIds<'a>>, inputs: impl Fn(&'a str) -> Vec<&'a str>) -> Partitions {
    let topics =
        tasks.iter().flat_map(|it| inputs(it.subtopology_id).into_iter().map(move |name| (name, it.partitions)));
    topics.flat_map(|(name, indexes)| indexes.iter().map(move |index| (name.into(), index))).collect()
}

impl GroupMember {
    pub(super) fn send_streams_heartbeat(
        &self,
        now: Duration,
        cluster: &mut Cluster,
        epoch: i32,
        process_id: &str,
        reports_tasks: bool,
    ) -> Result<Option<u64>, GroupError> {
        let group_id = &self.config.group_id;
        let names: Vec<_> = self.topics.iter().map(|it| ([&**it], format!("{group_id}-{it}-changelog"))).collect();
        let changelogs: Vec<_> = names.iter().map(|(_, name)| [TopicInfo { name, ..Default::default() }]).collect();
        let subtopologies = names.iter().zip(&changelogs).map(|((topic, _), changelog)| Subtopology {
            subtopology_id: topic[0],
            source_topics: topic.into(),
            state_changelog_topics: changelog.into(),
            ..Default::default()
        });
        let subtopologies: Vec<_> = subtopologies.collect();
        let owned = [by_topic(self.owned.keys()), by_topic(self.reconciliation.tasks.standby.iter())];
        let [active, standby] = owned.each_ref().map(|topics| {
            topics.iter().map(|(id, it)| TaskIds { subtopology_id: id, partitions: it.into() }).collect::<Vec<_>>()
        });
        let is_join = epoch == JOIN_EPOCH;
        let request = StreamsGroupHeartbeatRequest {
            group_id,
            member_id: &self.member_id,
            member_epoch: epoch,
            instance_id: self.config.instance_id.as_deref(),
            rebalance_timeout_ms: if is_join { millis(self.config.rebalance_timeout) } else { -1 },
            topology: is_join.then(|| Topology { epoch: 0, subtopologies: (&subtopologies).into() }),
            active_tasks: reports_tasks.then(|| (&active).into()),
            standby_tasks: reports_tasks.then(|| (&standby).into()),
            warmup_tasks: reports_tasks.then_some(Array::EMPTY),
            process_id: is_join.then_some(process_id),
            ..Default::default()
        };
        let deadline = cluster.request_deadline(now);
        self.send(now, cluster, ApiKey::StreamsGroupHeartbeat, i16::MAX, deadline, |header| {
            encode_request(header, &request)
        })
    }

    /// Takes the assignment of a successful response, if it has one.
    pub(super) fn handle_tasks(&mut self, response: &StreamsGroupHeartbeatResponse<'_>) {
        let Some((active, standby)) = response.active_tasks.zip(response.standby_tasks) else { return };
        let [active, standby] = [active, standby].map(|tasks| partitions(tasks, |id| vec![id]));
        let state = &mut self.reconciliation;
        // The coordinator repeats the assignment in response to a confirmation.
        let is_new = state.target.take().is_some() || standby != state.tasks.standby || !self.owned.keys().eq(&active);
        state.tasks = Tasks { active: is_new.then_some(active), standby };
    }

    /// Makes the active tasks the target once their topics are known.
    pub(super) fn resolve_tasks(&mut self, cluster: &mut Cluster) {
        let Some(active) = &self.reconciliation.tasks.active else { return };
        let target = active.iter().map(|(name, index)| Some((cluster.metadata.topic_id(name)?, *index)));
        let Some(mut target) = target.collect::<Option<Vec<_>>>() else { return cluster.metadata.mark_stale() };
        target.sort_unstable();
        (self.reconciliation.target, self.reconciliation.tasks.active) = (Some(target), None);
    }
}
