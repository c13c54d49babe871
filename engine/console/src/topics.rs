//! The topic list, and the page of one topic with its partitions.

use askama::Template;
use askama::filters::HtmlSafe;
use corelog_client::admin::{self, ConfigEntry, PartitionDescription, Resource, TopicDescription};
use corelog_client::health::PartitionState;
use corelog_wire::api::describe_configs::{TOPIC_RESOURCE, TOPIC_SOURCE};
use corelog_wire::api::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use corelog_wire::record_batch::conditional::CONDITIONAL_CONFIG;
use corelog_wire::schedule;

use crate::format;
use crate::page::{Markup, PageError, PageResult, Query, ROWS};
use crate::session::{ByPartition, Session, lookup};

/// A coloured state label.
#[derive(Template)]
#[template(source = r#"<span class="badge {{ class }}">{{ label }}</span>"#, ext = "html")]
pub(crate) struct Badge {
    class: &'static str,
    label: String,
}

impl HtmlSafe for Badge {}

impl Badge {
    pub(crate) fn good(label: &str) -> Self {
        Self { class: "good", label: label.to_owned() }
    }

    pub(crate) fn neutral(label: &str) -> Self {
        Self { class: "neutral", label: label.to_owned() }
    }

    pub(crate) fn warning(label: &str) -> Self {
        Self { class: "warning", label: label.to_owned() }
    }

    pub(crate) fn bad(label: &str) -> Self {
        Self { class: "bad", label: label.to_owned() }
    }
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

/// The table cells with the leader, replicas, ISR and state of a partition.
#[derive(Template)]
#[template(path = "replicas.html")]
pub(crate) struct Replicas<'a> {
    partition: &'a PartitionDescription,
    state: Badge,
}

impl HtmlSafe for Replicas<'_> {}

pub(crate) fn replicas(partition: &PartitionDescription) -> Replicas<'_> {
    Replicas { partition, state: Health::of([partition]).badge() }
}

struct TopicRow<'a> {
    topic: &'a TopicDescription,
    health: Health,
    replication_factor: usize,
    size: String,
}

impl<'a> TopicRow<'a> {
    fn new(topic: &'a TopicDescription, sizes: &ByPartition<i64>) -> Self {
        Self {
            topic,
            health: Health::of(&topic.partitions),
            // A reassignment adds replicas for a while.
            replication_factor: topic.partitions.iter().map(|it| it.replicas.len()).min().unwrap_or(0),
            size: format::bytes(sizes.get(&topic.name).map(|sizes| sizes.values().sum())),
        }
    }
}

#[derive(Template)]
#[template(path = "topics.html")]
struct TopicList<'a> {
    query: &'a Query,
    rows: Vec<TopicRow<'a>>,
    pager: Markup,
}

pub(crate) fn list(session: &mut Session, query: &Query) -> PageResult {
    let mut topics = session.topics(None).ok_or_else(PageError::no_response)?;
    topics.retain(|it| query.matches(&it.name) && !(query.has("unhealthy") && Health::of(&it.partitions).is_good()));
    topics.sort_by_key(|topic| topic.is_internal);
    let (shown, pager) = query.paginate("page", ROWS, topics.iter())?;
    let sizes = session.sizes(|name| shown.iter().any(|topic| topic.name == name));
    let rows = shown.into_iter().map(|topic| TopicRow::new(topic, &sizes)).collect();
    Ok(Markup::of(&TopicList { query, rows, pager }))
}

struct PartitionRow<'a> {
    partition: &'a PartitionDescription,
    start: String,
    end: String,
    size: String,
}

#[derive(Template)]
#[template(path = "topic.html")]
struct TopicPage<'a> {
    query: &'a Query,
    summary: TopicRow<'a>,
    rows: Vec<PartitionRow<'a>>,
    pager: Markup,
    /// The topic's overrides; `None` if they cannot be described.
    configs: Option<Vec<ConfigEntry>>,
    schedule: Option<schedule::Settings>,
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

impl TopicPage<'_> {
    fn is_conditional(&self) -> bool {
        let config = self.configs.iter().flatten().find(|config| config.name == CONDITIONAL_CONFIG);
        config.and_then(|config| config.value.as_deref()).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }
}

pub(crate) fn describe(session: &mut Session, query: &Query) -> PageResult {
    let name = query.text("name");
    let topic = session.topic(name)?;
    let selected = topic.partitions.iter().filter(|it| !(query.has("unhealthy") && Health::of([*it]).is_good()));
    let (shown, pager) = query.paginate("page", ROWS, selected)?;
    let [starts, ends] = [EARLIEST_TIMESTAMP, LATEST_TIMESTAMP]
        .map(|timestamp| session.offsets(shown.iter().map(|it| (name, it.index, it.leader)), timestamp));
    let sizes = session.sizes(|it| it == name);
    let configs = overrides(session, name);
    let schedule = configs.as_deref().and_then(schedule_of);
    let rows = shown.into_iter().map(|partition| PartitionRow {
        partition,
        start: format::optional(lookup(&starts, name, partition.index)),
        end: format::optional(lookup(&ends, name, partition.index)),
        size: format::bytes(lookup(&sizes, name, partition.index)),
    });
    Ok(Markup::of(&TopicPage {
        query,
        summary: TopicRow::new(&topic, &sizes),
        rows: rows.collect(),
        pager,
        configs,
        schedule,
    }))
}
