//! Copies the committed offsets of groups and the start offsets of share groups.
//!
//! Invariants:
//! - The source gets no FindCoordinator request, which could make it create `__consumer_offsets`.
//! - Leader epochs are not copied. They are the source's, and a consumer would take them as a sign of truncation.
//! - Before a topic's cutover, the source's committed offsets overwrite the target's, including commits made on the
//!   target. After the cutover, they are not changed.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corelog_client::call::Call;
use corelog_client::connection::Response;
use corelog_client::groups::{self, CommittedOffsets, CoordinatorError, ListedGroup, TopicEntries, TopicRef};
use corelog_client::share;
use corelog_client::share::offsets::ShareOffset;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;

use super::remote::{Bounds, Remote, Result};
use super::topics::are_following;
use crate::output::notice;
use crate::requests::first_partition_error;

/// A topic name and partition index.
pub(super) type Key = (Arc<str>, i32);

/// A group of the source that has offsets in the copied topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) id: Arc<str>,
    pub(super) has_members: bool,
    pub(super) is_share: bool,
    offsets: Offsets,
}

/// Each offset with its metadata.
type Offsets = BTreeMap<Key, (i64, String)>;

fn is_share(group: &ListedGroup) -> bool {
    group.protocol_type == "share"
}

fn has_members(group: &ListedGroup) -> bool {
    !["Empty", "Dead"].iter().any(|state| group.state.eq_ignore_ascii_case(state))
}

/// Returns all groups with their coordinators.
fn list(remote: &mut Remote) -> Result<BTreeMap<String, (i32, ListedGroup)>> {
    let mut all = BTreeMap::new();
    for broker in remote.describe()?.brokers {
        let (error, listed) = remote.call(groups::list_groups(broker.id, Vec::new()), groups::decode_list_groups)?;
        remote.check("ListGroups", error)?;
        all.extend(listed.into_iter().map(|group| (group.id.clone(), (broker.id, group))));
    }
    Ok(all)
}

fn first_error(committed: &CommittedOffsets) -> ErrorCode {
    let mut errors = [committed.error].into_iter().chain(committed.partitions.iter().map(|it| it.error));
    errors.find(|error| !error.is_none()).unwrap_or(ErrorCode::NONE)
}

/// A group that does not exist has no offsets.
fn unless_missing(error: ErrorCode) -> ErrorCode {
    if error == ErrorCode::GROUP_ID_NOT_FOUND { ErrorCode::NONE } else { error }
}

fn from_committed(committed: CommittedOffsets) -> Offsets {
    let mut offsets = Offsets::new();
    for entry in committed.partitions {
        if let TopicRef::Name(topic) = entry.topic {
            offsets.insert((topic.into(), entry.partition), (entry.offset, entry.metadata));
        }
    }
    offsets
}

fn from_share_offsets(entries: Vec<ShareOffset>) -> Offsets {
    let mut offsets = Offsets::new();
    for entry in entries {
        offsets.insert((entry.topic.into(), entry.partition), (entry.start_offset, String::new()));
    }
    offsets
}

/// Reads the source's offsets in `topics`. With `require_stable`, an open transaction is a transient error.
pub(super) fn read(source: &mut Remote, topics: &BTreeSet<&str>, require_stable: bool) -> Result<Vec<Group>> {
    let mut all = Vec::new();
    for (coordinator, listed) in list(source)?.into_values() {
        let id: Arc<str> = listed.id.as_str().into();
        let is_share = is_share(&listed);
        let (error, mut offsets) = if is_share {
            let call = share::offsets::describe(coordinator, id.clone());
            let (error, offsets) = source.call(call, share::offsets::decode_describe)?;
            (error, from_share_offsets(offsets))
        } else {
            let call = groups::fetch_offsets(coordinator, id.clone(), require_stable);
            let committed = source.call(call, groups::decode_committed_offsets)?;
            (first_error(&committed), from_committed(committed))
        };
        source.check(format_args!("offsets of group {id}"), unless_missing(error))?;

        offsets.retain(|(topic, _), (offset, _)| *offset >= 0 && topics.contains(&**topic));
        if !offsets.is_empty() {
            all.push(Group { id, has_members: has_members(&listed), is_share, offsets });
        }
    }
    Ok(all)
}

/// Runs a call on the target's coordinator of a group.
fn call_coordinator<T>(
    target: &mut Remote,
    group: &Arc<str>,
    call: impl Fn(i32) -> Call,
    decode: impl Fn(&Response) -> std::result::Result<T, DecodeError>,
    error: impl Fn(&T) -> ErrorCode,
) -> Result<T> {
    let timeout = target.timeout();
    let value = match groups::call_coordinator(&mut target.driver, group, timeout, call, decode, &error) {
        Ok(value) => value,
        Err(failure @ CoordinatorError::NotFound(code, _)) if !code.is_retriable() => {
            return Err(target.fatal(format_args!("group {group}: {failure}")));
        }
        Err(failure) => return Err(target.transient(format_args!("group {group}: {failure}"))),
    };

    match unless_missing(error(&value)) {
        // The next listing will show the new member.
        ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::NON_EMPTY_GROUP | ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC => {
            Err(target.transient(format_args!("group {group} has members")))
        }
        error => target.check(format_args!("offsets of group {group}"), error).map(|()| value),
    }
}

fn by_topic<T>(entries: impl Iterator<Item = (Arc<str>, T)>) -> Vec<TopicEntries<T>> {
    let mut topics = BTreeMap::<_, Vec<T>>::new();
    for (topic, entry) in entries {
        topics.entry(topic).or_default().push(entry);
    }
    topics.into_iter().collect()
}

fn read_target(target: &mut Remote, id: &Arc<str>, is_share: bool) -> Result<Offsets> {
    if is_share {
        let call = |coordinator| share::offsets::describe(coordinator, id.clone());
        let (_, offsets) = call_coordinator(target, id, call, share::offsets::decode_describe, |(error, _)| *error)?;
        return Ok(from_share_offsets(offsets));
    }

    let call = |coordinator| groups::committed_offsets(coordinator, id.clone());
    let committed = call_coordinator(target, id, call, groups::decode_committed_offsets, first_error)?;
    Ok(from_committed(committed))
}

fn commit(target: &mut Remote, id: &Arc<str>, is_share: bool, offsets: Offsets) -> Result<()> {
    let offsets = offsets.into_iter();
    if is_share {
        let offsets = by_topic(offsets.map(|((topic, index), (offset, _))| (topic, (index, offset))));
        let call = |coordinator| share::offsets::alter(coordinator, id.clone(), offsets.clone());
        return call_coordinator(target, id, call, share::offsets::decode_alter, |error| *error).map(drop);
    }

    let offsets = by_topic(offsets.map(|((topic, index), (offset, metadata))| (topic, (index, offset, metadata))));
    let call = |coordinator| groups::commit_offsets_with_metadata(coordinator, id.clone(), offsets.clone());
    call_coordinator(target, id, call, groups::decode_commit_offsets, |results| first_partition_error(results))
        .map(drop)
}

/// A share group loses its offsets in all partitions of these topics.
fn delete(target: &mut Remote, id: &Arc<str>, is_share: bool, keys: &[Key]) -> Result<()> {
    let partitions = by_topic(keys.iter().cloned());
    if is_share {
        let topics: Vec<_> = partitions.iter().map(|(topic, _)| topic.to_string()).collect();
        let call = |coordinator| share::offsets::delete(coordinator, id.clone(), topics.clone());
        return call_coordinator(target, id, call, share::offsets::decode_delete, |error| *error).map(drop);
    }

    let call = |coordinator| groups::delete_offsets(coordinator, id.clone(), partitions.clone());
    let error =
        |(error, results): &(ErrorCode, Vec<_>)| if error.is_none() { first_partition_error(results) } else { *error };
    call_coordinator(target, id, call, groups::decode_delete_offsets, error).map(drop)
}

/// The outcome of [`write`].
#[derive(Debug, Default)]
pub(super) struct Written {
    /// Whether the offsets of any group differed.
    pub(super) has_differed: bool,
    /// A group whose offsets still differ, because it has members on the target.
    pub(super) in_use: Option<Arc<str>>,
}

/// Makes the target's offsets mirror those in `all`, with a notice for each that is lowered or deleted.
///
/// `copies` has the copied partitions with their offsets in the target. Unless `is_final`, group offsets are limited to
/// the end offsets, and none is deleted: a source with an offline coordinator does not list all groups.
pub(super) fn write(
    target: &mut Remote,
    all: &[Group],
    copies: &BTreeMap<Key, Bounds>,
    is_final: bool,
) -> Result<Written> {
    let listed = list(target)?;
    let mut groups = BTreeMap::new();
    for group in all {
        groups.insert(group.id.clone(), Cow::Borrowed(group));
    }
    if is_final {
        // A group that only the target has mirrors one without offsets.
        for (_, listed) in listed.values() {
            let id: Arc<str> = listed.id.as_str().into();
            let empty =
                Group { id: id.clone(), has_members: false, is_share: is_share(listed), offsets: Offsets::new() };
            groups.entry(id).or_insert(Cow::Owned(empty));
        }
    }

    let mut written = Written::default();
    for (id, group) in groups {
        let existing = listed.get(&*id).map(|(_, listed)| listed);
        if existing.is_some_and(|existing| is_share(existing) != group.is_share) {
            return Err(target.fatal(format_args!("group {id} has another type than in the source; delete it")));
        }

        let mut current = if existing.is_some() { read_target(target, &id, group.is_share)? } else { Offsets::new() };
        current.retain(|key, (offset, _)| *offset >= 0 && copies.contains_key(key));
        let mut changed = wanted_offsets(&group, copies, is_final);
        changed.retain(|key, value| current.get(key) != Some(value));
        let deleted: Vec<_> =
            current.keys().filter(|key| is_final && !group.offsets.contains_key(*key)).cloned().collect();
        let topics: BTreeSet<_> = changed.keys().chain(&deleted).map(|(topic, _)| &**topic).collect();
        if topics.is_empty() {
            continue;
        }

        written.has_differed = true;
        if existing.is_some_and(has_members) {
            written.in_use = Some(id);
            continue;
        }
        // Another process may have cut or failed over since the plan was made.
        if !are_following(target, &Vec::from_iter(topics))? {
            continue;
        }

        if !deleted.is_empty() {
            delete(target, &id, group.is_share, &deleted)?;
        }
        if !changed.is_empty() {
            commit(target, &id, group.is_share, changed.clone())?;
        }
        report_rewinds(&group, &current, &changed, is_final);
    }
    Ok(written)
}

/// Moves the target's group offsets into the bounds of these partitions, with a notice for each.
pub(super) fn limit(target: &mut Remote, logs: &BTreeMap<Key, Bounds>) -> Result<()> {
    let topics = logs.keys().map(|(topic, _)| &**topic).collect();
    for Group { id, has_members, is_share, offsets } in read(target, &topics, false)? {
        let mut changed = Offsets::new();
        for (key, (old, metadata)) in offsets {
            let new = logs.get(&key).map_or(old, |log| old.max(log.start).min(log.end));
            if new != old {
                let change = if has_members { "stays, as it has members".to_owned() } else { format!("becomes {new}") };
                notice(format_args!("offset {old} of group {id} is outside {}-{}, and {change}", key.0, key.1));
                changed.insert(key, (new, metadata));
            }
        }
        if !changed.is_empty() && !has_members {
            commit(target, &id, is_share, changed)?;
        }
    }
    Ok(())
}

/// Returns the offsets that a group of the source should have in the target.
fn wanted_offsets(group: &Group, copies: &BTreeMap<Key, Bounds>, is_final: bool) -> Offsets {
    let mut wanted = Offsets::new();
    for (key, (offset, metadata)) in &group.offsets {
        let Some(copy) = copies.get(key) else { continue };
        let mut offset = if is_final { *offset } else { copy.end.min(*offset) };
        if group.is_share {
            // The target never reports a share group's start offset below the log start offset.
            offset = offset.max(copy.start);
        }
        wanted.insert(key.clone(), (offset, metadata.clone()));
    }
    wanted
}

/// Prints a notice for each of the target's `previous` offsets that was lowered or deleted.
fn report_rewinds(group: &Group, previous: &Offsets, changed: &Offsets, is_final: bool) {
    let id = &group.id;
    for (key @ (topic, index), (old, _)) in previous {
        let change = match group.offsets.get(key) {
            None if is_final => "deleted, because the source has none".to_owned(),
            Some((new, _)) if new < old && changed.contains_key(key) => format!("lowered to the source's, {new}"),
            _ => continue,
        };
        notice(format_args!("offset {old} of group {id} in {topic}-{index} on the target is {change}"));
    }
}
