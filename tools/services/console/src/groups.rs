//! The list of groups of all types or of one topic, and the page of one group with its members and lag.
//!
//! A group's coordinator is the broker that lists it.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use corelog_client::admin::{self, Resource};
use corelog_client::groups::{self, GroupDescription, ListedGroup, MemberDescription, TopicRef};
use corelog_client::share;
use corelog_client::time_lag::{self, Positions, TimeLags};
use corelog_wire::api::describe_configs::GROUP_RESOURCE;
use corelog_wire::api::list_offsets::LATEST_TIMESTAMP;
use corelog_wire::error_code::ErrorCode;

use crate::page::{Badge, Choice, Heading, Listing, Markup, PageError, PageResult, Query};
use crate::session::{ByPartition, POSITIONS_MAX, Session, lookup};
use crate::table::{Cell, Table, needed_rows};
use crate::{format, topics};

/// Limit on the groups whose offsets one page loads.
const LOADED_MAX: usize = 2_000;

/// The progress of a group in one partition.
#[derive(Clone, Copy, Default)]
struct Position {
    /// The committed offset, or the start offset of a share group.
    offset: Option<i64>,
    end: Option<i64>,
    lag: Option<i64>,
    /// The age of the next record.
    lag_ms: Option<i64>,
}

struct Group {
    listed: ListedGroup,
    coordinator: i32,
    /// `None` until loaded, or if unavailable.
    positions: Option<ByPartition<Position>>,
}

impl Group {
    fn kind(&self) -> String {
        self.listed.kind.to_lowercase()
    }

    fn state(&self) -> Badge {
        match &*self.listed.state {
            state @ "Stable" => Badge::good(state),
            state @ ("Empty" | "Dead") => Badge::neutral(state),
            state => Badge::warning(state),
        }
    }

    fn partitions(&self) -> impl Iterator<Item = (&str, i32, Position)> + Clone {
        let topics = self.positions.iter().flatten();
        topics.flat_map(|(topic, all)| all.iter().map(move |(index, position)| (&**topic, *index, *position)))
    }

    /// Returns the total lag, marked as a lower bound if that of some partition is unknown.
    fn lag(&self) -> Cell {
        let mut lags = self.partitions().filter(|(.., it)| it.offset.is_some()).map(|(.., it)| it.lag);
        let total = lags.clone().flatten().reduce(i64::saturating_add);
        let prefix = if lags.any(|lag| lag.is_none()) { "≥ " } else { "" };
        Cell::formatted(total, |total| format!("{prefix}{}", format::count(total)))
    }

    /// Returns the greatest time lag, marked likewise.
    fn time_lag(&self) -> Cell {
        let mut lags = self.partitions().filter(|(.., it)| it.offset.is_some()).map(|(.., it)| it.lag_ms);
        let greatest = lags.clone().flatten().max();
        let prefix = if lags.any(|lag| lag.is_none()) { "≥ " } else { "" };
        Cell::formatted(greatest, |ms| format!("{prefix}{}", format::age(ms)))
    }

    /// Asks the leaders for the time lag in the partitions that have a lag in offsets.
    fn load_time_lags(&mut self, session: &mut Session, leaders: &BTreeMap<(&str, i32), i32>) {
        let mut lagging = Positions::default();
        for (topic, index, position) in self.partitions().filter(|(.., it)| it.lag > Some(0)).take(POSITIONS_MAX) {
            if let Some((leader, offset)) = leaders.get(&(topic, index)).zip(position.offset) {
                lagging.add(*leader, topic, index, offset);
            }
        }

        let mut lags = TimeLags::new();
        session.call_all(lagging.into_calls(), |response| time_lag::decode_into(response, &mut lags));
        for (topic, positions) in self.positions.iter_mut().flatten() {
            for (index, position) in positions {
                position.lag_ms = if position.lag == Some(0) { Some(0) } else { lookup(&lags, topic, *index) };
            }
        }
    }

    fn topics(&self) -> String {
        format::first_names(self.positions.iter().flatten().map(|(name, _)| name))
    }

    /// Adds the partitions that are assigned but have no offset yet.
    fn add_assignments(&mut self, description: &GroupDescription) {
        let positions = self.positions.get_or_insert_default();
        let assigned = description.members.iter().flat_map(|it| it.assigned.iter().flatten());
        for (topic, index) in assigned.take(POSITIONS_MAX) {
            positions.entry(topic.to_string()).or_default().entry(*index).or_default();
        }
    }

    /// Drops the positions in other topics. Without an offset in `topic`, the group may still have its partitions assigned.
    fn restrict_to(&mut self, session: &mut Session, topic: &str) {
        let has_offset = self.partitions().any(|(name, ..)| name == topic);
        if !has_offset
            && self.listed.state != "Empty"
            && let Some(description) = self.describe(session)
        {
            self.add_assignments(&description);
        }
        self.positions.get_or_insert_default().retain(|name, _| name == topic);
    }

    fn describe(&self, session: &mut Session) -> Option<GroupDescription> {
        let broker = self.coordinator;
        let id = self.listed.id.as_str().into();
        match &*self.kind() {
            "consumer" => {
                session.call(groups::describe_consumer_group(broker, id), groups::decode_describe_modern_group)
            }
            "share" => session.call(groups::describe_share_group(broker, id), groups::decode_describe_modern_group),
            "streams" => {
                session.call(groups::describe_streams_group(broker, id), groups::decode_describe_streams_group)
            }
            _ => session.call(groups::describe_group(broker, id), groups::decode_describe_group),
        }?
    }

    /// Describes `corelog.share.ordered`, if this is a share group whose configs the visitor may read.
    fn order(&self, session: &mut Session) -> Option<&'static str> {
        if self.kind() != "share" {
            return None;
        }
        let resource = Resource { kind: GROUP_RESOURCE, name: self.listed.id.clone() };
        let call = admin::describe_configs(vec![resource], Some(vec!["corelog.share.ordered".to_owned()]), false);
        let (_, configs) = session.call(call, admin::decode_describe_configs)?.pop()?;
        Some(match &*configs.ok()?.pop()?.value?.to_lowercase() {
            "key" => "By key",
            "true" => "By partition",
            _ => "None",
        })
    }

    /// Loads the offsets. The lag of a share group comes with them, because it excludes finished records (KIP-1226).
    fn load_positions(&mut self, session: &mut Session) -> Option<()> {
        let broker = self.coordinator;
        let id = self.listed.id.as_str().into();
        let mut positions = ByPartition::new();
        let mut add = |topic, partition, offset: i64, lag: i64| {
            let position = Position { offset: Some(offset), lag: (lag >= 0).then_some(lag), ..Position::default() };
            positions.entry(topic).or_default().extend((offset >= 0).then_some((partition, position)));
        };
        let error = if self.kind() == "share" {
            let (error, all) = session.call(share::offsets::describe(broker, id), share::offsets::decode_describe)?;
            all.into_iter().for_each(|it| add(it.topic, it.partition, it.start_offset, it.lag));
            error
        } else {
            let committed = session.call(groups::committed_offsets(broker, id), groups::decode_committed_offsets)?;
            for it in committed.partitions {
                if let TopicRef::Name(topic) = it.topic {
                    add(topic, it.partition, it.offset, -1);
                }
            }
            committed.error
        };
        if !matches!(error, ErrorCode::NONE | ErrorCode::GROUP_AUTHORIZATION_FAILED) {
            session.warn(format!("Some group offsets are unavailable: {error}."));
        }
        self.positions = Some(positions);
        Some(())
    }
}

/// Returns the groups that the visitor may list and that `is_wanted` accepts, sorted by id.
fn list_groups(session: &mut Session, is_wanted: impl Fn(&ListedGroup) -> bool) -> Vec<Group> {
    let brokers = session.brokers();
    let responses = session.call_all(brokers.iter().map(|id| groups::list_groups(*id, Vec::new())), |response| {
        groups::decode_list_groups(response)
            .map(|(error, all)| (error, Vec::from_iter(all.into_iter().filter(&is_wanted))))
    });
    let mut found = Vec::new();
    for (coordinator, (error, listed)) in brokers.into_iter().zip(responses).filter_map(|(id, it)| Some((id, it?))) {
        if !error.is_none() {
            session.warn(format!("Broker {coordinator} cannot list all of its groups: {error}."));
        }
        found.extend(listed.into_iter().map(|listed| Group { listed, coordinator, positions: None }));
    }
    found.sort_by(|a, b| a.listed.id.cmp(&b.listed.id));
    found.dedup_by(|a, b| a.listed.id == b.listed.id);
    found
}

/// Adds the high watermarks, the lag that follows from them, and the time lag.
fn load_lag(session: &mut Session, groups: &mut [Group]) {
    let wanted: BTreeSet<_> =
        groups.iter().flat_map(Group::partitions).map(|(topic, index, _)| (topic, index)).collect();
    let names: BTreeSet<_> = wanted.iter().take(POSITIONS_MAX).map(|(topic, _)| *topic).collect();
    let topics = session.topics(Some(names.into_iter().map(str::to_owned).collect())).unwrap_or_default();
    let partitions =
        topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| (&*topic.name, it.index, it.leader)));
    let partitions = partitions.filter(|(topic, index, _)| wanted.contains(&(*topic, *index)));
    let leaders = partitions.clone().filter_map(|(topic, index, leader)| Some(((topic, index), leader?))).collect();
    let ends = session.offsets(partitions, LATEST_TIMESTAMP);
    for group in groups {
        let is_share = group.kind() == "share";
        for (topic, positions) in group.positions.iter_mut().flatten() {
            for (index, position) in positions {
                position.end = lookup(&ends, topic, *index);
                if !is_share {
                    // Clients can commit arbitrary offsets.
                    position.lag = position.end.zip(position.offset).map(|(end, at)| end.saturating_sub(at).max(0));
                }
            }
        }
        group.load_time_lags(session, &leaders);
    }
}

pub(crate) fn list(session: &mut Session, query: &Query) -> PageResult {
    let topic = if query.has("topic") { Some(session.topic(query.text("topic"))?.name) } else { None };
    let mut groups = list_groups(session, |group| query.matches(&group.id) && query.selects("type", &group.kind));

    // Kafka has no request for the groups of a topic.
    let needed = if topic.is_some() { 0..groups.len() } else { needed_rows(query, groups.len())? };
    let mut positions = 0;
    for (loaded, group) in groups[needed].iter_mut().enumerate() {
        if loaded == LOADED_MAX || positions >= POSITIONS_MAX {
            session.warn(
                "The offsets of some groups are missing, because there are too many for one page. Use the filter.",
            );
            break;
        }
        group.load_positions(session);
        if let Some(topic) = &topic {
            group.restrict_to(session, topic);
        }
        positions += group.partitions().count();
    }
    if topic.is_some() {
        groups.retain(|group| group.partitions().next().is_some());
    }
    load_lag(session, &mut groups);

    let table = Table::new("groups", query, "No groups found.")
        .name("Group", |it: &Group| Cell::text(&it.listed.id).linked("group", "id", &it.listed.id))
        .text("Type", |it| Cell::text(it.kind()))
        .text("State", |it| Cell::badge(it.state()))
        .text("Coordinator", |it| Cell::id(it.coordinator));
    let (table, heading) = match &topic {
        Some(name) => {
            (table.number("Partitions", |it| Cell::count(it.partitions().count())), topics::heading(name, "Consumers"))
        }
        None => (table.name("Topics", |it| Cell::text(it.topics())), Heading::new("Groups")),
    };
    let table = table.number("Lag", Group::lag).number("Time lag", Group::time_lag).render(&groups)?;
    let choice =
        Some(Choice { parameter: "type", all: "All types", options: &["classic", "consumer", "share", "streams"] });
    let remark =
        if topic.is_some() { "Groups with offsets or assignments in this topic, and their lag in it." } else { "" };
    Ok(Markup::of(&Listing { query, heading, filtered_by: "id", choice, remark, table }))
}

fn partition_table(query: &Query, group: &Group, members: &[MemberDescription]) -> PageResult {
    // One of the members to which a partition is assigned, and their number.
    let mut owners = BTreeMap::new();
    for member in members {
        for (topic, index) in member.assigned.iter().flatten() {
            owners.entry((&**topic, *index)).or_insert((member, 0)).1 += 1;
        }
    }

    let rows: Vec<_> = group.partitions().collect();
    let offset_label = if group.kind() == "share" { "Start offset" } else { "Committed offset" };
    Table::new("partitions", query, "No committed offsets or assigned partitions.")
        .name("Topic", |(topic, ..): &(&str, i32, Position)| Cell::topic(topic))
        .text("Partition", |(_, index, _)| Cell::id(*index))
        .name("Assigned to", |(topic, index, _)| match owners.get(&(*topic, *index)) {
            None => Cell::text(format::NONE),
            Some((member, 1)) => Cell::client_text(&format!("{:.200} ({})", member.client_id, member.host)),
            Some((_, count)) => Cell::text(format!("{count} members")),
        })
        .number(offset_label, |(.., it)| Cell::optional(it.offset))
        .number("End offset", |(.., it)| Cell::optional(it.end))
        .number("Lag", |(.., it)| Cell::optional(it.lag))
        .number("Time lag", |(.., it)| Cell::formatted(it.lag_ms, format::age))
        .render(&rows)
}

fn member_table(query: &Query, members: &[MemberDescription]) -> PageResult {
    Table::new("members", query, "No members.")
        .secondary()
        .name("Member id", |it: &MemberDescription| Cell::client_text(&it.id))
        .name("Instance id", |it| Cell::client_text(it.instance_id.as_deref().unwrap_or_default()))
        .name("Client id", |it| Cell::client_text(&it.client_id))
        .text("Host", |it| Cell::text(&it.host))
        .number("Partitions", |it| Cell::optional(it.assigned.as_ref().map(|all| all.len() as i64)))
        .render(members)
}

#[derive(Template)]
#[template(path = "group.html")]
struct GroupPage<'a> {
    group: &'a Group,
    description: &'a GroupDescription,
    order: Option<&'static str>,
    partitions: Markup,
    members: Markup,
}

pub(crate) fn describe(session: &mut Session, query: &Query) -> PageResult {
    let id = query.text("id");
    let resource = format!("group {id}");
    let Some(mut group) = list_groups(session, |group| group.id == id).pop() else {
        return Err(PageError::new(http::StatusCode::NOT_FOUND, format!("No broker lists {resource} for this user.")));
    };
    let description = group.describe(session).ok_or_else(PageError::no_response)?;
    PageError::check(description.error, &resource)?;

    group.load_positions(session);
    group.add_assignments(&description);
    load_lag(session, std::slice::from_mut(&mut group));
    Ok(Markup::of(&GroupPage {
        group: &group,
        description: &description,
        order: group.order(session),
        partitions: partition_table(query, &group, &description.members)?,
        members: member_table(query, &description.members)?,
    }))
}
