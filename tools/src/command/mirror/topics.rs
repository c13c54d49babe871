//! The plan for topics and their configs: a comparison of both clusters, and the changes that follow from it.
//!
//! The target's topic configs hold all migration state. Making a plan changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use corelog_base::config::LOST_OFFSETS_CONFIG;
use corelog_client::admin::{self, ApiError, ConfigChange, ConfigEntry, NewTopic, Resource, TopicDescription};
use corelog_client::log_copy::Partition;
use corelog_client::migration::{self, MigrationState};
use corelog_metadata::limits::PARTITIONS_PER_REQUEST_MAX;
use corelog_wire::api::create_topics::CreateTopicsResponse;
use corelog_wire::api::describe_configs::{TOPIC_RESOURCE, TOPIC_SOURCE};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::mirror::{self, Fork, MirrorState, Phase, STATE_CONFIG};
use corelog_wire::record_batch::import::{ACTIVE_CONFIG, SOURCE_CONFIG};

use super::end_offsets::EndOffsets;
use super::remote::{Error, RESOURCES_PER_REQUEST, Remote, Result, check_problems};
use super::transition::{forked, is_writable, successor};
use crate::output::notice;
use crate::requests::{config_change, topic_resource};

/// Broker-owned topics that not every Kafka version marks as internal.
const BROKER_TOPICS: [&str; 3] = ["__share_group_state", "__remote_log_metadata", "__cluster_metadata"];

/// Configs that decide which records are kept or accepted. If the source's broker default differs from the target's, it
/// becomes an override.
const INHERITED_KEYS: [&str; 9] = [
    "cleanup.policy",
    "compression.type",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

type ConfigsByTopic = BTreeMap<String, Vec<ConfigEntry>>;
type Configs = BTreeMap<String, String>;

/// The relation of a source topic to the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Missing,
    /// The target has a topic of that name that never had records.
    Empty,
    Copying,
    CutOver,
}

/// A selected topic of the source.
#[derive(Debug)]
pub(super) struct Topic {
    pub(super) source: TopicDescription,
    pub(super) target: Option<TopicDescription>,
    pub(super) state: State,
    /// The source's end offsets at the cutover, if the target has stored them.
    pub(super) cutover_ends: Option<EndOffsets>,
    pub(super) replication_factor: usize,
    /// The overrides that the target should have, without the migration's own.
    pub(super) configs: Configs,
    changes: Vec<ConfigChange>,
    /// The target's.
    mirror: MirrorState,
    tombstone_retention_ms: Option<i64>,
}

/// A partition that is being copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pair {
    pub(super) source: Partition,
    pub(super) target: Partition,
    /// The source's `delete.retention.ms`, if it is compacted.
    pub(super) tombstone_retention_ms: Option<i64>,
    /// The target's mirror epoch.
    pub(super) epoch: u32,
}

/// A selected topic of one cluster.
pub(super) struct Described {
    pub(super) description: TopicDescription,
    /// Its own `CLUSTER_ID:TOPIC_ID`.
    pub(super) identity: String,
    /// The identity of the topic from which it was copied, or empty.
    pub(super) source: String,
    /// Whether it accepts only imports.
    pub(super) is_active: bool,
    pub(super) state: MirrorState,
    /// Its `delete.retention.ms`, if it is compacted.
    pub(super) tombstone_retention_ms: Option<i64>,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) topics: Vec<Topic>,
    /// Descriptions of the topics and configs that are not copied.
    pub(super) omitted: BTreeSet<String>,
    /// The reasons for which a standing mirror leaves topics out.
    pub(super) problems: BTreeSet<String>,
    /// Whether the target has taken over from the source, which then may change nothing but the remaining copies.
    pub(super) is_source_replaced: bool,
    /// Whether a partition of the source's `__consumer_offsets` is offline, which hides its groups.
    pub(super) has_offline_groups: bool,
    source_cluster: String,
}

/// Makes plans.
pub(super) struct Planner {
    /// Names, or prefixes that end in `*`. If there are none, all topics are included.
    pub(super) included: Vec<String>,
    pub(super) excluded: Vec<String>,
    pub(super) replication_factor: Option<usize>,
    pub(super) is_standing: bool,
    /// The id of the source in the first plan.
    pub(super) source_cluster: Option<String>,
    /// The target's objection, if any, to each config key and value tried so far.
    pub(super) objections: BTreeMap<(String, String), Option<ApiError>>,
}

pub(super) fn partitions_of(topic: &TopicDescription) -> Vec<Partition> {
    let first = Partition { topic: topic.name.as_str().into(), topic_id: topic.id, index: 0 };
    topic.partitions.iter().map(|it| Partition { index: it.index, ..first.clone() }).collect()
}

/// Returns whether `pattern` is `name`, or a prefix of it followed by `*`.
fn matches(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(name == pattern, |prefix| name.starts_with(prefix))
}

pub(super) fn value_of<'a>(entries: &'a [ConfigEntry], key: &str) -> &'a str {
    entries.iter().find(|entry| entry.name == key).and_then(|entry| entry.value.as_deref()).unwrap_or_default()
}

/// Returns a topic's `delete.retention.ms`, if it is compacted.
fn tombstone_retention_ms(entries: &[ConfigEntry]) -> Option<i64> {
    let is_compacted = value_of(entries, "cleanup.policy").contains("compact");
    is_compacted.then(|| value_of(entries, "delete.retention.ms").parse().unwrap_or(0))
}

/// Returns whether all these topics of the target still follow their source.
pub(super) fn are_following(target: &mut Remote, names: &[&str]) -> Result<bool> {
    let configs = target.configs(TOPIC_RESOURCE, names)?;
    Ok(configs.values().all(|entries| is_following(entries)))
}

fn is_following(entries: &[ConfigEntry]) -> bool {
    let state = MigrationState::of(entries);
    state.is_active && state.mirror.phase == Phase::Following
}

/// Returns the change that gives a topic a state, and optionally a source. It fails if the topic has a later state.
pub(super) fn state_change(
    topic: &TopicDescription,
    state: &MirrorState,
    source: Option<&str>,
) -> (Resource, Vec<ConfigChange>) {
    let active = if is_writable(state.phase) { None } else { Some("true") };
    let mut changes = vec![config_change(ACTIVE_CONFIG, active)];
    for (name, value) in state.to_configs(topic.partitions.len()) {
        changes.push(config_change(&name, value.as_deref()));
    }
    changes.extend(source.map(|source| config_change(SOURCE_CONFIG, Some(source))));
    (topic_resource(&topic.name), changes)
}

/// Builds a request that only validates a topic with these configs.
fn validation(configs: Vec<(String, String)>) -> corelog_client::call::Call {
    let name = format!("corelog-migrate-{:x}", corelog_client::driver::random_id());
    admin::create_topics(vec![NewTopic { name, partitions: Some(1), replication_factor: Some(1), configs }], true)
}

/// Returns the configs that a new topic of the target has.
fn defaults(target: &mut Remote) -> Result<Configs> {
    let defaults: Configs = target.call_checked(validation(Vec::new()), |response| {
        let topic = response.decode::<CreateTopicsResponse<'_>>()?.topics.first().unwrap_or_default();
        if !topic.error_code.is_none() {
            return Ok(Err(ApiError { error: topic.error_code, message: topic.error_message.map(str::to_owned) }));
        }
        let configs = topic.configs.unwrap_or_default().into_iter();
        Ok(Ok(configs.map(|config| (config.name.to_owned(), config.value.unwrap_or_default().to_owned())).collect()))
    })?;

    if !defaults.contains_key(STATE_CONFIG) {
        return Err(target.fatal("it must be Corelog 0.5 or later, and allow DescribeConfigs on all topics"));
    }
    Ok(defaults)
}

impl Planner {
    fn is_selected(&self, topic: &TopicDescription) -> bool {
        let name = topic.name.as_str();
        let matches = |pattern: &String| matches(pattern, name);
        (self.included.is_empty() || self.included.iter().any(matches))
            && !(topic.is_internal || BROKER_TOPICS.contains(&name) || self.excluded.iter().any(matches))
    }

    /// Fails if `--topic` names none of `names`, or if `needs_topics` and there are none. `kind` qualifies "topic".
    pub(super) fn check_selection(
        &self,
        remote: &Remote,
        names: &[&str],
        needs_topics: bool,
        kind: &str,
    ) -> Result<()> {
        // While following, a pattern may be meant for topics that are created later.
        for pattern in &self.included {
            let is_used = names.iter().any(|name| matches(pattern, name));
            if !is_used && (needs_topics || !pattern.ends_with('*')) {
                return Err(
                    remote.fatal(format_args!("{kind}topic {pattern} does not exist, or is internal or excluded"))
                );
            }
        }

        if needs_topics && names.is_empty() {
            return Err(remote.fatal(format_args!("it has no {kind}topics, or all are internal or excluded")));
        }
        Ok(())
    }

    /// Returns the selected topics of one cluster by name, without those that hold saved records.
    pub(super) fn describe(&self, remote: &mut Remote) -> Result<BTreeMap<String, Described>> {
        let cluster = remote.describe()?.id;
        let mut topics = remote.call(admin::describe_topics(None), admin::decode_describe_topics)?;
        topics.retain(|topic| self.is_selected(topic));
        let configs = remote.configs(TOPIC_RESOURCE, &topics.iter().map(|it| &*it.name).collect::<Vec<_>>())?;

        let mut all = BTreeMap::new();
        for description in topics {
            remote.check(&description.name, description.error)?;
            let entries = &configs[&description.name];
            let MigrationState { is_active, source, mirror: state, .. } = MigrationState::of(entries);
            if state.phase == Phase::Saved {
                continue;
            }

            let topic = Described {
                identity: format!("{cluster}:{}", description.id),
                description,
                source: source.to_owned(),
                is_active,
                state,
                tombstone_retention_ms: tombstone_retention_ms(entries),
            };
            all.insert(topic.description.name.clone(), topic);
        }
        Ok(all)
    }

    /// Returns the evidence that the target has taken over from the source. Each cluster is its id and topic configs.
    fn find_takeover(&self, source: (&str, &ConfigsByTopic), target: (&str, &ConfigsByTopic)) -> Option<String> {
        // The time at which the source has last taken over a topic that the target has since failed back.
        let mut returned_ms = 0;
        for (name, entries) in source.1 {
            let state = MigrationState::of(entries);
            if state.source_cluster() == target.0 && target.1.get(name).is_some_and(|it| is_following(it)) {
                returned_ms = returned_ms.max(state.mirror.forked_ms);
            }
        }

        for (name, entries) in target.1 {
            let state = MigrationState::of(entries);
            let has_taken_over = match state.mirror.phase {
                Phase::Fencing | Phase::Aborting | Phase::FailedOver => true,
                // A migration goes on after the cutover of its first stage.
                _ => self.is_standing && !state.is_active,
            };
            // A fail-back does not change the topics that the source has deleted.
            let is_outdated = is_writable(state.mirror.phase) && state.mirror.forked_ms < returned_ms;
            if has_taken_over && !is_outdated && state.source_cluster() == source.0 {
                return Some(format!("topic {name} was failed over or cut over to the target"));
            }
        }

        for (name, entries) in source.1 {
            let state = MigrationState::of(entries);
            if state.is_active && state.source_cluster() == target.0 {
                return Some(format!("topic {name} is mirrored in the other direction"));
            }
        }
        None
    }

    /// Reads the configs of the selected topics. A standing mirror reports those that are missing or denied, and goes on.
    fn source_configs(
        &self,
        source: &mut Remote,
        topics: &[TopicDescription],
        problems: &mut BTreeSet<String>,
    ) -> Result<ConfigsByTopic> {
        let names: Vec<_> = topics.iter().map(|it| &*it.name).collect();
        if !self.is_standing {
            return source.configs(TOPIC_RESOURCE, &names);
        }
        if let Err(error) = self.check_selection(source, &names, names.is_empty(), "") {
            problems.insert(error.to_string());
        }

        let mut configs = ConfigsByTopic::new();
        for (name, result) in source.configs_of_each(TOPIC_RESOURCE, &names)? {
            if let Err(Error::Fatal(message)) = result {
                problems.insert(message);
            } else {
                configs.insert(name, result?);
            }
        }
        Ok(configs)
    }

    /// Compares the clusters.
    ///
    /// # Errors
    /// Fatal in a migration if a target topic has other records, or cannot be created.
    pub(super) fn plan(&mut self, source: &mut Remote, target: &mut Remote) -> Result<Plan> {
        let source_cluster = source.describe()?.id;
        // A broker that is down must not lower the replication factor.
        let target_cluster =
            target.call_checked(admin::describe_cluster_with_fenced(), admin::decode_describe_cluster)?;
        if source_cluster == target_cluster.id {
            return Err(Error::Fatal(format!("the source and the target have the same cluster id, {source_cluster}")));
        }
        if *self.source_cluster.get_or_insert_with(|| source_cluster.clone()) != source_cluster {
            return Err(source.fatal(format_args!("it has been replaced by another cluster, {source_cluster}")));
        }
        let defaults = defaults(target)?;

        let mut sources = source.call(admin::describe_topics(None), admin::decode_describe_topics)?;
        let offsets = sources.iter().filter(|topic| topic.name == "__consumer_offsets");
        let has_offline_groups = offsets.flat_map(|topic| &topic.partitions).any(|it| it.leader.is_none());
        sources.retain(|topic| self.is_selected(topic));
        for topic in &sources {
            source.check(&topic.name, topic.error)?;
        }

        let targets = target.call(admin::describe_topics(None), admin::decode_describe_topics)?;
        let mut targets: BTreeMap<_, _> =
            targets.into_iter().filter(|it| self.is_selected(it)).map(|it| (it.name.clone(), it)).collect();
        let mut plan = Plan { source_cluster, has_offline_groups, ..Plan::default() };
        let source_configs = self.source_configs(source, &sources, &mut plan.problems)?;
        let target_configs = target.configs(TOPIC_RESOURCE, &targets.keys().map(|it| &**it).collect::<Vec<_>>())?;

        if let Some(evidence) =
            self.find_takeover((&plan.source_cluster, &source_configs), (&target_cluster.id, &target_configs))
        {
            let remedy = "see --fail-back of `corelog mirror`, or --exclude";
            let message = format!("{evidence}, so no new topics, ACLs or quotas are copied; {remedy}");
            if !self.is_standing {
                return Err(Error::Fatal(message));
            }
            plan.problems.insert(message);
            plan.is_source_replaced = true;
        }

        for source in sources {
            let existing = targets.remove(&source.name);
            let Some(entries) = source_configs.get(&source.name) else { continue };
            let current = target_configs.get(&source.name).map_or(&[][..], Vec::as_slice);
            let migration = MigrationState::of(current);
            let state = match &existing {
                None => State::Missing,
                Some(_) if migration.source != plan.identity(&source) => State::Empty,
                Some(_) if migration.is_active => State::Copying,
                Some(_) => State::CutOver,
            };
            let origin = MigrationState::of(entries);
            let is_following = state == State::Copying && migration.mirror.phase == Phase::Following;
            if origin.mirror.phase == Phase::Saved || (plan.is_source_replaced && !is_following) {
                continue;
            }

            if let Some(existing) = &existing {
                // Deleting a former primary's topic, as other conflicts require, would lose its diverged records.
                let is_former_primary =
                    state == State::Empty && origin.source == format!("{}:{}", target_cluster.id, existing.id);
                if is_former_primary || (state == State::Copying && !is_following) {
                    plan.problems.insert(format!("topic {} needs `corelog mirror --fail-back`", source.name));
                    continue;
                }
                if let Some(conflict) = find_conflict(target, &source, existing, state, migration.source)? {
                    let remedy =
                        "delete it from the target if its records are not needed, or leave it out with --exclude";
                    plan.problems.insert(format!("topic {conflict}; {remedy}"));
                    continue;
                }
            }

            let configs = self.wanted_configs(target, &source.name, entries, &defaults, &mut plan.omitted)?;
            let replication_factor = self.replication_factor(&source, existing.as_ref(), target_cluster.brokers.len());
            plan.topics.push(Topic {
                replication_factor,
                changes: config_changes(current, &configs),
                tombstone_retention_ms: tombstone_retention_ms(entries),
                mirror: migration.mirror,
                source,
                target: existing,
                state,
                cutover_ends: migration.cutover_ends.and_then(EndOffsets::parse),
                configs,
            });
        }
        if !self.is_standing {
            let problems: Vec<_> = plan.problems.iter().map(|problem| target.fatal(problem).to_string()).collect();
            check_problems(&problems)?;
            plan.create_topics(target, true)?;
        }

        // The remaining topics of the target are not in the source.
        for name in targets.keys() {
            let migration = MigrationState::of(&target_configs[name]);
            if migration.is_active && migration.source.starts_with(&plan.source_cluster) {
                plan.omitted.insert(format!("the deletion of topic {name}, whose copy stays read-only"));
                plan.problems
                    .insert(format!("the source has deleted topic {name}, or hides it from this user; delete its copy, or keep it with --exclude"));
            }
        }
        Ok(plan)
    }

    /// Returns the replication factor that the copy of `source` has, or will be created with.
    fn replication_factor(
        &self,
        source: &TopicDescription,
        existing: Option<&TopicDescription>,
        broker_count: usize,
    ) -> usize {
        let replicas = |topic: &TopicDescription| topic.partitions.iter().map(|it| it.replicas.len()).min();
        if let Some(factor) = existing.and_then(replicas) {
            return factor;
        }
        let possible = replicas(source).unwrap_or(1).min(broker_count);
        self.replication_factor.unwrap_or(possible)
    }

    /// Returns the overrides for the copy of a topic with the configs `entries`. Adds rejected ones to `omitted`.
    fn wanted_configs(
        &mut self,
        target: &mut Remote,
        topic: &str,
        entries: &[ConfigEntry],
        defaults: &Configs,
        omitted: &mut BTreeSet<String>,
    ) -> Result<Configs> {
        let mut configs = Configs::new();
        for ConfigEntry { name, value, source, .. } in entries {
            let Some(value) = value else { continue };
            let is_inherited = INHERITED_KEYS.contains(&name.as_str()) && defaults.get(name) != Some(value);
            let is_migration_state = migration::CONFIGS.contains(&name.as_str()) || mirror::is_continuation(name);
            // The target may have the last copy of records that the source has given up.
            if is_migration_state || name == LOST_OFFSETS_CONFIG || (*source != TOPIC_SOURCE && !is_inherited) {
                continue;
            }
            if name.ends_with(".throttled.replicas") {
                omitted.insert(format!("{name} of topic {topic}, which names brokers of the source"));
                continue;
            }

            if let Some(objection) = self.objection(target, name, value)? {
                omitted.insert(format!("{name}={value} of topic {topic}: {objection}"));
            } else {
                configs.insert(name.clone(), value.clone());
            }
        }
        Ok(configs)
    }

    /// Returns the error with which the target rejects a topic config, if it does. Asks only once for each value.
    fn objection(&mut self, target: &mut Remote, name: &str, value: &str) -> Result<Option<&ApiError>> {
        let config = (name.to_owned(), value.to_owned());
        if !self.objections.contains_key(&config) {
            let validated = target.call(validation(vec![config.clone()]), admin::decode_create_topics)?;
            let objection = validated.into_iter().find_map(|topic| topic.result.err());
            if let Some(other) = &objection
                && other.error != ErrorCode::INVALID_CONFIG
            {
                return Err(target.rejected(name, other));
            }
            self.objections.insert(config.clone(), objection);
        }
        Ok(self.objections[&config].as_ref())
    }
}

/// Returns the reason that the target's topic `existing` cannot take the records of `source`, if there is one.
/// `copied_from` identifies the topic of which it is a copy, or is empty.
fn find_conflict(
    target: &mut Remote,
    source: &TopicDescription,
    existing: &TopicDescription,
    state: State,
    copied_from: &str,
) -> Result<Option<String>> {
    let name = &source.name;
    if state == State::Empty && target.bounds(&partitions_of(existing))?.iter().any(|it| it.end > 0) {
        let detail = if copied_from.is_empty() { "" } else { ": it is the copy of another or a deleted topic" };
        return Ok(Some(format!("{name} is not empty{detail}")));
    }
    if state != State::CutOver && existing.partitions.len() > source.partitions.len() {
        return Ok(Some(format!("{name} has more partitions than in the source")));
    }
    Ok(None)
}

/// Returns the changes that give a topic the `wanted` overrides. Corelog's own are never removed.
fn config_changes(current: &[ConfigEntry], wanted: &Configs) -> Vec<ConfigChange> {
    let overrides = || current.iter().filter(|entry| entry.source == TOPIC_SOURCE);
    let mut changes = Vec::new();
    for (name, value) in wanted {
        if !overrides().any(|entry| entry.name == *name && entry.value.as_ref() == Some(value)) {
            changes.push(config_change(name, Some(value)));
        }
    }

    for ConfigEntry { name, .. } in overrides() {
        // A throttle belongs to a reassignment in the target.
        let is_local = name.starts_with("corelog.") || name.ends_with(".throttled.replicas");
        if !is_local && !wanted.contains_key(name) {
            changes.push(config_change(name, None));
        }
    }
    changes
}

impl Topic {
    fn lacks_partitions(&self) -> bool {
        let has_fewer = |target: &TopicDescription| target.partitions.len() < self.source.partitions.len();
        self.state != State::CutOver && self.target.as_ref().is_some_and(has_fewer)
    }
}

impl Plan {
    fn identity(&self, source: &TopicDescription) -> String {
        format!("{}:{}", self.source_cluster, source.id)
    }

    fn migration_configs(&self, topic: &Topic) -> [(String, String); 2] {
        [(ACTIVE_CONFIG.to_owned(), "true".to_owned()), (SOURCE_CONFIG.to_owned(), self.identity(&topic.source))]
    }

    pub(super) fn in_state(&self, state: State) -> impl Iterator<Item = &Topic> {
        self.topics.iter().filter(move |topic| topic.state == state)
    }

    /// Returns whether every partition existed on the target when the plan was made.
    pub(super) fn is_prepared(&self) -> bool {
        self.topics.iter().all(|it| matches!(it.state, State::Copying | State::CutOver) && !it.lacks_partitions())
    }

    /// Returns whether there are topics, and all were cut over.
    pub(super) fn is_finished(&self) -> bool {
        !self.topics.is_empty() && self.topics.iter().all(|topic| topic.state == State::CutOver)
    }

    /// Returns the partitions that were ready for imports when the plan was made.
    pub(super) fn pairs(&self) -> Vec<Pair> {
        let mut pairs = Vec::new();
        for topic in self.in_state(State::Copying) {
            let Some(target) = &topic.target else { continue };
            for (source, target) in partitions_of(&topic.source).into_iter().zip(partitions_of(target)) {
                let tombstone_retention_ms = topic.tombstone_retention_ms;
                pairs.push(Pair { source, target, tombstone_retention_ms, epoch: topic.mirror.epoch });
            }
        }
        pairs
    }

    /// Creates the topics and partitions, makes them read-only, and sets their configs.
    pub(super) fn apply(&self, target: &mut Remote) -> Result<()> {
        let mut changes = Vec::new();
        for topic in self.in_state(State::Copying).filter(|topic| !topic.changes.is_empty()) {
            // Repeating the state fences this change if the topic has been failed over since the plan.
            let fence = config_change(STATE_CONFIG, Some(&topic.mirror.to_string()));
            changes.push((topic_resource(&topic.source.name), [&topic.changes[..], &[fence]].concat()));
            for removed in topic.changes.iter().filter(|change| change.value.is_none()) {
                notice(format_args!(
                    "deleting {} of topic {}, which the source lacks",
                    removed.name, topic.source.name
                ));
            }
        }
        for topic in self.in_state(State::Empty) {
            let is_new = topic.mirror.epoch == 0;
            let state =
                if is_new { MirrorState::default() } else { successor(&topic.mirror, Phase::Following, Vec::new()) };
            let (resource, own) = state_change(&topic.source, &state, Some(&self.identity(&topic.source)));
            changes.push((resource, [&topic.changes[..], &own].concat()));
        }

        // A change that the target rejects does not hold up the others.
        let altered = alter_configs(target, changes);
        let created = self.create_topics(target, false);
        self.create_partitions(target).and(altered).and(created)
    }

    fn create_partitions(&self, target: &mut Remote) -> Result<()> {
        for topic in self.topics.iter().filter(|topic| topic.lacks_partitions()) {
            let existing = topic.target.as_ref().expect("only an existing topic lacks partitions");
            add_partitions(target, existing, topic.source.partitions.len())?;
        }
        Ok(())
    }

    fn create_topics(&self, target: &mut Remote, validate_only: bool) -> Result<()> {
        let new = self.in_state(State::Missing).map(|topic| NewTopic {
            name: topic.source.name.clone(),
            partitions: Some(topic.source.partitions.len().min(PARTITIONS_PER_REQUEST_MAX) as i32),
            replication_factor: Some(topic.replication_factor as i16),
            configs: topic.configs.clone().into_iter().chain(self.migration_configs(topic)).collect(),
        });

        // One at a time, because a request may create only a limited number of partitions. Later plans add the rest.
        let mut outcome = Ok(());
        for topic in new {
            for created in target.call(admin::create_topics(vec![topic], validate_only), admin::decode_create_topics)? {
                let result = created.result.map_err(|rejection| match rejection.error {
                    ErrorCode::TOPIC_ALREADY_EXISTS => target.transient(rejection),
                    _ => target.rejected(format_args!("cannot create topic {}", created.name), &rejection),
                });
                outcome = outcome.and(result);
            }
        }
        outcome
    }

    /// Makes the topics writable and stores `ends`, the end offsets of [`Self::pairs`]. Returns the number of topics.
    pub(super) fn cut_over(&mut self, target: &mut Remote, ends: &[i64], cutover_ms: i64) -> Result<usize> {
        let mut changes = Vec::new();
        let mut all_ends = Vec::new();
        let mut remaining = ends;
        for topic in self.in_state(State::Copying) {
            let ends = remaining.split_off(..topic.source.partitions.len()).expect("every partition is copied");
            let state = forked(&topic.mirror, Phase::CutOver, ends.iter().copied().map(Fork::at).collect(), cutover_ms);
            let ends = EndOffsets::new(ends);
            let source = format!("{}@{ends}", self.identity(&topic.source));
            changes.push(state_change(&topic.source, &state, Some(&source)));
            all_ends.push(ends);
        }
        assert!(remaining.is_empty(), "only the partitions of the plan are copied");
        // A retry would have the same outdated epoch.
        alter_configs_or(target, changes, Error::Fatal)?;

        // A new plan could miss the change, because a broker of the target may lag.
        let count = all_ends.len();
        for (topic, ends) in self.topics.iter_mut().filter(|topic| topic.state == State::Copying).zip(all_ends) {
            topic.state = State::CutOver;
            topic.cutover_ends = Some(ends);
        }
        Ok(count)
    }
}

/// Raises the partitions of a topic towards `count`, as far as one request may.
pub(super) fn add_partitions(target: &mut Remote, topic: &TopicDescription, count: usize) -> Result<()> {
    let count = count.min(topic.partitions.len() + PARTITIONS_PER_REQUEST_MAX);
    let call = admin::create_partitions(vec![(topic.name.clone(), count as i32)], false);
    for outcome in target.call(call, admin::decode_create_partitions)? {
        outcome.result.map_err(|rejection| match rejection.error {
            // The description is outdated.
            ErrorCode::INVALID_PARTITIONS => target.transient(rejection),
            _ => target.rejected(&topic.name, &rejection),
        })?;
    }
    Ok(())
}

pub(super) fn alter_configs(target: &mut Remote, changes: Vec<(Resource, Vec<ConfigChange>)>) -> Result<()> {
    alter_configs_or(target, changes, Error::Transient)
}

/// `if_stale` makes the error for a topic whose mirror state another process has changed.
fn alter_configs_or(
    target: &mut Remote,
    changes: Vec<(Resource, Vec<ConfigChange>)>,
    if_stale: fn(String) -> Error,
) -> Result<()> {
    for changes in changes.chunks(RESOURCES_PER_REQUEST) {
        let call = admin::alter_configs(changes.to_vec(), false);
        for (Resource { name, .. }, result) in target.call(call, admin::decode_alter_configs)? {
            result.map_err(|rejection| match rejection.error {
                ErrorCode::INVALID_UPDATE_VERSION => if_stale(format!("target: the state of topic {name} has changed")),
                // Kafka and earlier versions do not know these keys.
                ErrorCode::INVALID_CONFIG
                    if migration::CONFIGS.iter().any(|key| rejection.to_string().contains(key)) =>
                {
                    target.fatal(format_args!(
                        "all nodes must run Corelog 0.5 or later (see docs/mirroring.md): {rejection}"
                    ))
                }
                _ => target.rejected(format_args!("configs of {name}"), &rejection),
            })?;
        }
    }
    Ok(())
}
