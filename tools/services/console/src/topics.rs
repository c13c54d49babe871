//! The topic list, and the page of one topic with its partitions.

use askama::Template;
use corelog_client::admin::{self, ConfigEntry, PartitionDescription, Resource, TopicDescription};
use corelog_client::health::PartitionState;
use corelog_client::migration::MigrationState;
use corelog_wire::api::describe_configs::{TOPIC_RESOURCE, TOPIC_SOURCE};
use corelog_wire::api::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use corelog_wire::record_batch::conditional::CONDITIONAL_CONFIG;
use corelog_wire::schedule;

use crate::format;
use crate::page::{Badge, Choice, Heading, Listing, Markup, PageError, PageResult, Query};
use crate::session::{ByPartition, Session, leaders, lookup, only_topic};
use crate::table::{Cell, Table, needed_rows};

/// Returns the title and tabs of a topic's pages.
pub(crate) fn heading(name: &str, current: &'static str) -> Heading {
    let pages = [
        ("Partitions", "topic", "name"),
        ("Records", "records", "topic"),
        ("Search", "search", "topic"),
        ("Live tail", "tail", "topic"),
        ("Consumers", "groups", "topic"),
        ("Configuration", "configs", "topic"),
    ];
    let tabs = pages.map(|(label, page, parameter)| (label, format::url(page, parameter, name))).into();
    Heading { tabs, current, ..Heading::new(name) }
}

/// Partition counts by state.
#[derive(Clone, Copy, Default)]
pub(crate) struct Health {
    pub(crate) total: usize,
    /// Without a leader.
    pub(crate) offline: usize,
    /// With a leader, and a replica outside the ISR.
    pub(crate) under_replicated: usize,
    /// Of those, the ones that refuse writes with `acks=all`.
    pub(crate) under_min_isr: usize,
}

impl Health {
    pub(crate) fn of<'a>(partitions: impl IntoIterator<Item = &'a PartitionDescription>) -> Self {
        let mut health = Self::default();
        for state in partitions.into_iter().map(PartitionDescription::state) {
            health.total += 1;
            health.offline += usize::from(state == PartitionState::Offline);
            health.under_min_isr += usize::from(state == PartitionState::UnderMinIsr);
            health.under_replicated +=
                usize::from(matches!(state, PartitionState::UnderReplicated | PartitionState::UnderMinIsr));
        }
        health
    }

    fn is_good(self) -> bool {
        self.offline + self.under_replicated == 0
    }

    pub(crate) fn badge(self) -> Badge {
        match self {
            Self { offline: 1.., .. } => Badge::bad("Offline"),
            Self { under_min_isr: 1.., .. } => Badge::bad("Under min ISR"),
            Self { under_replicated: 1.., .. } => Badge::warning("Under-replicated"),
            Self { .. } => Badge::good("In sync"),
        }
    }
}

/// Broker ids, of which those outside the ISR are marked.
#[derive(Template)]
#[template(path = "replicas.html")]
struct Replicas<'a> {
    ids: &'a [i32],
    isr: &'a [i32],
}

/// A topic name and one of its partitions.
type PartitionRow<'a> = (&'a str, &'a PartitionDescription);

/// Adds the columns with the index, leader, replicas, ISR and state of a partition.
pub(crate) fn with_replica_columns<'a, 'r: 'a>(table: Table<'a, PartitionRow<'r>>) -> Table<'a, PartitionRow<'r>> {
    fn replicas(ids: &[i32], isr: &[i32]) -> Cell {
        Cell::formatted(Some(ids.len() as i64), |_| format!("{ids:?}")).shown_as(&Replicas { ids, isr })
    }
    table
        .text("Partition", |(_, it)| Cell::id(it.index))
        .text("Leader", |(_, it)| Cell::formatted(it.leader.map(i64::from), |id| id.to_string()))
        .text("Replicas", |(_, it)| replicas(&it.replicas, &it.isr))
        .text("ISR", |(_, it)| replicas(&it.isr, &it.isr))
        .text("State", |(_, it)| Cell::badge(Health::of([*it]).badge()))
}

struct TopicRow<'a> {
    topic: &'a TopicDescription,
    health: Health,
    replication_factor: usize,
    size: Option<i64>,
}

impl<'a> TopicRow<'a> {
    fn new(topic: &'a TopicDescription, sizes: &ByPartition<i64>) -> Self {
        Self {
            topic,
            health: Health::of(&topic.partitions),
            // A reassignment adds replicas for a while.
            replication_factor: topic.partitions.iter().map(|it| it.replicas.len()).min().unwrap_or(0),
            size: sizes.get(&topic.name).map(|sizes| sizes.values().sum()),
        }
    }
}

pub(crate) fn list(session: &mut Session, query: &Query) -> PageResult {
    let mut topics = session.topics_with_health(None).ok_or_else(PageError::no_response)?;
    topics.retain(|it| query.matches(&it.name) && !(query.has("unhealthy") && Health::of(&it.partitions).is_good()));
    topics.sort_by_key(|topic| topic.is_internal);
    let sizes = session.sizes(|name| query.matches(name));

    let rows: Vec<_> = topics.iter().map(|topic| TopicRow::new(topic, &sizes)).collect();
    let table = Table::new("topics", query, "No topics found.")
        .name("Name", |it: &TopicRow<'_>| {
            Cell::topic(&it.topic.name).with_note(if it.topic.is_internal { "internal" } else { "" })
        })
        .text("State", |it| Cell::badge(it.health.badge()))
        .number("Partitions", |it| Cell::count(it.health.total))
        .number("Replication factor", |it| Cell::count(it.replication_factor))
        .number("Under-replicated", |it| Cell::count(it.health.under_replicated))
        .number("Offline", |it| Cell::count(it.health.offline))
        .number("Size", |it| Cell::bytes(it.size))
        .number("", |it| Cell::text("Records").linked("records", "topic", &it.topic.name))
        .render(&rows)?;
    let choice = Some(Choice { parameter: "unhealthy", all: "All topics", options: &["Unhealthy"] });
    Ok(Markup::of(&Listing { query, heading: Heading::new("Topics"), filtered_by: "name", choice, remark: "", table }))
}

#[derive(Template)]
#[template(path = "topic.html")]
struct TopicPage<'a> {
    query: &'a Query,
    heading: Heading,
    summary: TopicRow<'a>,
    schedule: Option<schedule::Settings>,
    table: Markup,
}

/// Returns the configs that are set on a topic, or `None` if they cannot be described.
pub(crate) fn overrides(session: &mut Session, name: &str) -> Option<Vec<ConfigEntry>> {
    let call = admin::describe_configs(vec![Resource { kind: TOPIC_RESOURCE, name: name.to_owned() }], None, false);
    let (_, configs) = session.call(call, admin::decode_describe_configs)?.pop()?;
    Some(configs.ok()?.into_iter().filter(|it| it.source == TOPIC_SOURCE).collect())
}

/// Returns the settings of a topic with these overrides, if it is a schedule.
pub(crate) fn schedule_of(overrides: &[ConfigEntry]) -> Option<schedule::Settings> {
    schedule::Settings::from_configs(overrides.iter().map(|it| (it.name.as_str(), it.value.as_deref())))
}

/// Returns the labels for the overrides that change which writes a topic accepts.
fn mode_badges(overrides: &[ConfigEntry]) -> Vec<Badge> {
    let mut badges = Vec::new();
    let conditional = overrides.iter().find(|config| config.name == CONDITIONAL_CONFIG);
    if conditional.and_then(|config| config.value.as_deref()).is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        badges.push(Badge::neutral("Conditional produce"));
    }
    if MigrationState::of(overrides).is_active {
        badges.push(Badge::warning("Read-only until the cutover"));
    }
    badges
}

pub(crate) fn describe(session: &mut Session, query: &Query) -> PageResult {
    let name = query.text("name");
    let topic = only_topic(session.topics_with_health(Some(vec![name.to_owned()])))?;
    let selected = topic.partitions.iter().filter(|it| !(query.has("unhealthy") && Health::of([*it]).is_good()));
    let rows: Vec<_> = selected.map(|partition| (name, partition)).collect();

    let needed = &rows[needed_rows(query, rows.len())?];
    let [starts, ends] = [EARLIEST_TIMESTAMP, LATEST_TIMESTAMP]
        .map(|timestamp| session.offsets(leaders(name, needed.iter().map(|(_, it)| *it)), timestamp));
    let sizes = session.sizes(|it| it == name);
    let overrides = overrides(session, name).unwrap_or_default();

    let records = format::url("records", "topic", name);
    let table = with_replica_columns(Table::new("partitions", query, "No partitions found."))
        .number("Start offset", |(_, it)| Cell::optional(lookup(&starts, name, it.index)))
        .number("End offset", |(_, it)| Cell::optional(lookup(&ends, name, it.index)))
        .number("Size", |(_, it)| Cell::bytes(lookup(&sizes, name, it.index)))
        .number("", |(_, it)| Cell::text("Records").with_url(format!("{records}&partition={}", it.index)))
        .render(&rows)?;

    let summary = TopicRow::new(&topic, &sizes);
    let mut heading = heading(name, "Partitions");
    heading.badges.push(summary.health.badge());
    heading.badges.extend(mode_badges(&overrides));
    heading.remark = format!("Topic id {}", topic.id);
    Ok(Markup::of(&TopicPage { query, heading, summary, schedule: schedule_of(&overrides), table }))
}
