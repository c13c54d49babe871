//! The list of groups of all types, and the page of one group with its members and lag.
//!
//! A group's coordinator is the broker that lists it.

use std::collections::BTreeSet;

use askama::Template;
use corelog_client::admin::{self, Resource};
use corelog_client::groups::{self, GroupDescription, ListedGroup, MemberDescription, TopicRef};
use corelog_client::share;
use corelog_wire::api::describe_configs::GROUP_RESOURCE;
use corelog_wire::api::list_offsets::LATEST_TIMESTAMP;
use corelog_wire::error_code::ErrorCode;

use crate::format;
use crate::page::{Markup, PageError, PageResult, Query, ROWS};
use crate::session::{ByPartition, Session, lookup};
use crate::topics::Badge;

/// Limit on the partitions whose lag one page computes. A request may name 110,000 topics and partitions.
const POSITIONS_MAX: usize = 50_000;

/// The progress of a group in one partition.
#[derive(Clone, Copy, Default)]
struct Position {
    /// The committed offset, or the start offset of a share group.
    offset: Option<i64>,
    end: Option<i64>,
    lag: Option<i64>,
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
    fn lag(&self) -> String {
        let lags = self.partitions().filter(|(.., it)| it.offset.is_some()).map(|(.., it)| it.lag);
        match lags.clone().flatten().reduce(i64::saturating_add) {
            Some(total) if lags.clone().any(|lag| lag.is_none()) => format!("≥ {}", format::count(total)),
            total => format::optional(total),
        }
    }

    fn topics(&self) -> String {
        let mut names = self.positions.iter().flatten().map(|(name, _)| &**name);
        let listed = names.by_ref().take(3).collect::<Vec<_>>().join(", ");
        match names.count() {
            0 => listed,
            more => format!("{listed} and {more} more"),
        }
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
            let position = Position { offset: Some(offset), end: None, lag: (lag >= 0).then_some(lag) };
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

/// Adds the high watermarks, and the lag that follows from them.
fn load_lag(session: &mut Session, groups: &mut [Group]) {
    let wanted: BTreeSet<_> =
        groups.iter().flat_map(Group::partitions).map(|(topic, index, _)| (topic, index)).collect();
    let names: BTreeSet<_> = wanted.iter().take(POSITIONS_MAX).map(|(topic, _)| *topic).collect();
    let topics = session.topics(Some(names.into_iter().map(str::to_owned).collect())).unwrap_or_default();
    let partitions =
        topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| (&*topic.name, it.index, it.leader)));
    let partitions = partitions.filter(|(topic, index, _)| wanted.contains(&(*topic, *index))).take(POSITIONS_MAX);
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
    }
}

#[derive(Template)]
#[template(path = "groups.html")]
struct GroupList<'a> {
    query: &'a Query,
    groups: &'a [Group],
    pager: Markup,
}

pub(crate) fn list(session: &mut Session, query: &Query) -> PageResult {
    let has_type = |group: &ListedGroup| !query.has("type") || group.kind.eq_ignore_ascii_case(query.text("type"));
    let mut all = list_groups(session, |group| query.matches(&group.id) && has_type(group));
    let (shown, pager) = query.paginate("page", ROWS, 0..all.len())?;
    let groups = &mut all[shown.first().copied().unwrap_or(0)..][..shown.len()];
    let mut loaded = 0;
    for group in &mut *groups {
        if loaded >= POSITIONS_MAX {
            session.warn("These groups have too many offsets for one page. Open a group to see its lag.");
            break;
        }
        group.load_positions(session);
        loaded += group.partitions().count();
    }
    load_lag(session, groups);
    Ok(Markup::of(&GroupList { query, groups, pager }))
}

struct PartitionRow<'a> {
    topic: &'a str,
    index: i32,
    offset: String,
    end: String,
    lag: String,
    /// The client id of the assigned member, or the number of members if there are several.
    owner: String,
}

#[derive(Template)]
#[template(path = "group.html")]
struct GroupPage<'a> {
    query: &'a Query,
    group: &'a Group,
    description: &'a GroupDescription,
    order: Option<&'static str>,
    rows: Vec<PartitionRow<'a>>,
    pager: Markup,
    members: Vec<&'a MemberDescription>,
    member_pager: Markup,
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
    let positions = group.positions.get_or_insert_default();
    for (topic, index) in description.members.iter().flat_map(|it| it.assigned.iter().flatten()).take(POSITIONS_MAX) {
        positions.entry(topic.to_string()).or_default().entry(*index).or_default();
    }
    load_lag(session, std::slice::from_mut(&mut group));
    let mut partitions: Vec<_> = group.partitions().collect();
    if query.has("by-lag") {
        partitions.sort_by_key(|(.., position)| std::cmp::Reverse(position.lag));
    }
    let (shown, pager) = query.paginate("page", ROWS, partitions.iter())?;
    let rows = shown.into_iter().map(|&(topic, index, position)| {
        let key = (topic.into(), index);
        let owners = description.members.iter().filter(|it| it.assigned.as_ref().is_some_and(|all| all.contains(&key)));
        let owner = match owners.collect::<Vec<_>>()[..] {
            [] => format::NONE.to_owned(),
            [member] => format!("{} ({})", member.client_id, member.host),
            ref several => format!("{} members", several.len()),
        };
        let [offset, end, lag] = [position.offset, position.end, position.lag].map(format::optional);
        PartitionRow { topic, index, offset, end, lag, owner }
    });
    let (members, member_pager) = query.paginate("members", ROWS, description.members.iter())?;
    let order = group.order(session);
    let group = &group;
    let description = &description;
    let rows = rows.collect();
    Ok(Markup::of(&GroupPage { query, group, description, order, rows, pager, members, member_pager }))
}
