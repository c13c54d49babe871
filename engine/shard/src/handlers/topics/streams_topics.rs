//! Creates the changelog and repartition topics of streams groups (KIP-1071).
//!
//! The coordinator's shard authorizes and validates the topics, so that it can report errors, and the metadata shard
//! proposes them. Nothing waits for the result: a later heartbeat sees the topics or tries again.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_coordinator::group::state::streams::topology::{Topology, listed};
use corelog_metadata::controller::NewTopic;
use corelog_metadata::limits::PARTITIONS_PER_REQUEST_MAX;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::streams_group_heartbeat::TopicInfo;

use super::creator::TopicCreator;
use super::{creator, data_flows};
use crate::context::Context;
use crate::handlers::RequestContext;
use crate::handlers::messages::StreamsTopics;
use crate::security::Resource;
use crate::security::audit::Quoted;

fn new_topic(topic: TopicInfo<'_>) -> NewTopic<'_> {
    NewTopic {
        name: topic.name,
        num_partitions: topic.partitions,
        replication_factor: if topic.replication_factor == 0 { -1 } else { topic.replication_factor },
        assignments: Vec::new(),
        configs: topic.topic_configs.iter().map(|config| (config.key, Some(config.value))).collect(),
    }
}

impl StreamsTopics {
    /// Returns as many of the missing topics as can be created at once, and the reasons why others cannot be created.
    pub(crate) fn plan(
        cx: &Context<'_>,
        request_cx: &RequestContext<'_>,
        topology: &Arc<Topology>,
    ) -> (Option<Self>, Option<String>) {
        let image = cx.metadata.image();
        let may_create_all = request_cx.is_allowed(cx, AclOperation::Create, Resource::Cluster);
        let (allowed, denied): (Vec<_>, Vec<_>) = topology.missing_topics(image).into_iter().partition(|topic| {
            let may_create =
                may_create_all || request_cx.authorize(cx, AclOperation::Create, Resource::Topic(topic.name)).is_ok();
            may_create && data_flows::may_configure(cx, request_cx, &new_topic(*topic))
        });

        // The first topic is always included, so that one above the limit is reported instead of skipped.
        let mut partitions = 0;
        let fitting = allowed.into_iter().take_while(|topic| {
            let is_first = partitions == 0;
            partitions += topic.partitions as usize;
            is_first || partitions <= PARTITIONS_PER_REQUEST_MAX
        });
        let topics: Vec<_> = fitting.map(new_topic).collect();

        // The topic ids of this dry run are discarded, so any seed will do.
        let results = creator::validate(cx, &topics, &mut 1, true);
        let mut errors = Vec::new();
        let mut names = BTreeSet::new();
        for result in results {
            match result.outcome {
                Ok(created) => {
                    let topic = Quoted(&result.name);
                    let partitions = created.num_partitions;
                    request_cx
                        .audit_change(cx, format_args!("action=create_topic topic={topic} partitions={partitions}"));
                    names.insert(result.name);
                }
                Err(rejection) => errors.push(format!("{} ({})", result.name, rejection.message)),
            }
        }

        for created in topics.iter().filter(|topic| names.contains(topic.name)) {
            for (key, value) in &created.configs {
                let [topic, key, value] = [created.name, *key, value.unwrap_or_default()].map(Quoted);
                request_cx.audit_change(cx, format_args!("action=set_config topic={topic} key={key} value={value}"));
            }
        }

        let mut reasons = Vec::new();
        if !denied.is_empty() {
            reasons
                .push(format!("Unauthorized to CREATE on topics {}.", listed(denied.iter().map(|topic| topic.name))));
        }
        if !errors.is_empty() {
            reasons.push(format!("Creation failed: {}.", listed(errors)));
        }
        let error = if reasons.is_empty() { None } else { Some(reasons.join("; ")) };
        let topics = if names.is_empty() { None } else { Some(Self { topology: Arc::clone(topology), names }) };
        (topics, error)
    }

    /// Proposes the topics that are still missing.
    pub(crate) fn create(self, creator: &mut TopicCreator, cx: &mut Context<'_>) {
        let missing = self.topology.missing_topics(cx.metadata.image()).into_iter();
        let topics: Vec<_> = missing.filter(|topic| self.names.contains(topic.name)).map(new_topic).collect();
        // The audit log already has these changes.
        let audited = cx.metadata.proposed.take();
        creator.create_with(cx, &topics);
        cx.metadata.proposed = audited;
    }
}
