//! The topics that `corelog mirror` or `migrate` is copying or has made writable. The source cluster is not contacted.

use std::collections::BTreeMap;

use askama::Template;
use corelog_client::admin::{self, ConfigEntry, Resource, TopicDescription};
use corelog_client::migration::{self, MigrationState};
use corelog_wire::api::describe_configs::TOPIC_RESOURCE;
use corelog_wire::api::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, MAX_TIMESTAMP};
use corelog_wire::mirror::Phase;

use crate::format;
use crate::page::{Badge, Heading, Markup, PageError, PageResult, Query};
use crate::session::{ByPartition, Session, TOPICS_PER_REQUEST, leaders, lookup};
use crate::table::{Cell, Table, needed_rows};

/// A topic that came from another cluster.
struct Copied<'a> {
    topic: &'a TopicDescription,
    state: MigrationState<'a>,
}

/// Returns the migration configs of the topics for which the visitor has DescribeConfigs.
fn configs(session: &mut Session, topics: &[TopicDescription]) -> BTreeMap<String, Vec<ConfigEntry>> {
    let calls = topics.chunks(TOPICS_PER_REQUEST).map(|chunk| {
        let resources = chunk.iter().map(|topic| Resource { kind: TOPIC_RESOURCE, name: topic.name.clone() });
        admin::describe_configs(resources.collect(), Some(migration::CONFIGS.map(str::to_owned).into()), false)
    });
    let described = session.call_all(calls, admin::decode_describe_configs).into_iter().flatten().flatten();
    described.filter_map(|(resource, configs)| Some((resource.name, configs.ok()?))).collect()
}

/// Returns the number of offsets in a topic, if that of every partition is known.
fn offset_count(topic: &TopicDescription, starts: &ByPartition<i64>, ends: &ByPartition<i64>) -> Option<i64> {
    let count = |index| Some(lookup(ends, &topic.name, index)? - lookup(starts, &topic.name, index)?);
    topic.partitions.iter().try_fold(0, |total: i64, it| Some(total.saturating_add(count(it.index)?)))
}

fn badge(state: &MigrationState<'_>) -> Badge {
    match (state.is_active, state.mirror.phase) {
        (false, Phase::FailedOver) => Badge::good("Failed over"),
        (false, _) => Badge::good("Cut over"),
        (true, Phase::Fencing | Phase::Aborting) => Badge::warning("Failing over"),
        (true, Phase::Saving | Phase::Truncating) => Badge::warning("Failing back"),
        (true, Phase::Saved) => Badge::warning("Saved by a fail-back"),
        (true, Phase::Following | Phase::CutOver | Phase::FailedOver) => Badge::good("Read-only copy"),
    }
}

#[derive(Template)]
#[template(path = "migration.html")]
struct MigrationPage {
    heading: Heading,
    copying: usize,
    cut_over: usize,
    partitions: usize,
    size: String,
    table: Markup,
}

pub(crate) fn show(session: &mut Session, query: &Query) -> PageResult {
    let topics = session.topics(None).ok_or_else(PageError::no_response)?;
    let configs = configs(session, &topics);
    let mut copies = Vec::new();
    for topic in &topics {
        let state = configs.get(&topic.name).map(|configs| MigrationState::of(configs));
        if let Some(state) = state.filter(|it| it.is_active || !it.source.is_empty()) {
            copies.push(Copied { topic, state });
        }
    }
    copies.sort_by_key(|it| !it.state.is_active);

    let needed = &copies[needed_rows(query, copies.len())?];
    let partitions = || needed.iter().flat_map(|it| leaders(&it.topic.name, &it.topic.partitions));
    let starts = session.offsets(partitions(), EARLIEST_TIMESTAMP);
    let ends = session.offsets(partitions(), LATEST_TIMESTAMP);
    let timestamps = session.list_offsets(partitions(), MAX_TIMESTAMP, false, |found| found.timestamp);
    let sizes = if copies.is_empty() { ByPartition::new() } else { session.sizes(|_| true) };

    let size = |it: &Copied<'_>| sizes.get(&it.topic.name).map(|sizes| sizes.values().sum::<i64>());
    let newest = |it: &Copied<'_>| timestamps.get(&it.topic.name)?.values().copied().max().filter(|ms| *ms >= 0);
    let empty = "No topic comes from a migration. The page lists the topics of corelog mirror and migrate for which you have DescribeConfigs.";
    let table = Table::new("migration", query, empty)
        .name("Topic", |it: &Copied<'_>| Cell::topic(&it.topic.name))
        .text("State", |it| Cell::badge(badge(&it.state)))
        .text("Source cluster", |it| Cell::text(it.state.source_cluster()))
        .number("Partitions", |it| Cell::count(it.topic.partitions.len()))
        .number("Offsets", |it| Cell::optional(offset_count(it.topic, &starts, &ends)))
        .number("Size", |it| Cell::bytes(size(it)))
        .number("Newest record (UTC)", |it| Cell::formatted(newest(it), format::timestamp))
        .render(&copies)?;

    let copying = copies.iter().filter(|it| it.state.is_active && it.state.mirror.phase != Phase::Saved).count();
    Ok(Markup::of(&MigrationPage {
        heading: Heading::new("Migration"),
        copying,
        cut_over: copies.iter().filter(|it| !it.state.is_active).count(),
        partitions: copies.iter().map(|it| it.topic.partitions.len()).sum(),
        size: format::bytes(copies.iter().filter_map(size).reduce(i64::saturating_add)),
        table,
    }))
}
