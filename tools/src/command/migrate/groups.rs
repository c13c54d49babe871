//! Copies the committed offsets of groups and the start offsets of share groups.
//!
//! Invariants:
//! - The source gets no FindCoordinator request, which could make it create `__consumer_offsets`.
//! - Leader epochs are not copied. They are the source's, and a consumer would take them as a sign of truncation.
//! - An offset that a consumer has committed on the target is never lowered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corelog_client::call::Call;
use corelog_client::connection::Response;
use corelog_client::groups::{
    self, CommittedOffset, CommittedOffsets, CoordinatorError, ListedGroup, TopicEntries, TopicRef,
};
use corelog_client::share;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;

use super::remote::{Remote, Result};

/// A topic name and partition index.
pub(super) type Key = (Arc<str>, i32);

/// A group of the source that has offsets in the copied topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) id: Arc<str>,
    pub(super) has_members: bool,
    pub(super) is_share: bool,
    /// Each offset with its metadata.
    offsets: BTreeMap<Key, (i64, String)>,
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

fn by_partition(committed: CommittedOffsets) -> impl Iterator<Item = (Key, CommittedOffset)> {
    committed.partitions.into_iter().filter_map(|it| match &it.topic {
        TopicRef::Name(name) => Some(((name.as_str().into(), it.partition), it)),
        TopicRef::Id(_) => None,
    })
}

/// Reads the source's offsets in `topics`. With `require_stable`, an open transaction is a transient error.
pub(super) fn read(source: &mut Remote, topics: &BTreeSet<&str>, require_stable: bool) -> Result<Vec<Group>> {
    let mut all = Vec::new();
    for (coordinator, listed) in list(source)?.into_values() {
        let (id, is_share): (Arc<str>, _) = (listed.id.as_str().into(), listed.protocol_type == "share");
        let (error, mut offsets): (_, BTreeMap<Key, _>) = if is_share {
            let call = share::offsets::describe(coordinator, id.clone());
            let (error, offsets) = source.call(call, share::offsets::decode_describe)?;
            (
                error,
                offsets
                    .into_iter()
                    .map(|it| ((it.topic.into(), it.partition), (it.start_offset, String::new())))
                    .collect(),
            )
        } else {
            let call = groups::fetch_offsets(coordinator, id.clone(), require_stable);
            let committed = source.call(call, groups::decode_committed_offsets)?;
            (
                first_error(&committed),
                by_partition(committed).map(|(key, it)| (key, (it.offset, it.metadata))).collect(),
            )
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
        ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::NON_EMPTY_GROUP => {
            Err(target.transient(format_args!("group {group} has members")))
        }
        error => target.check(format_args!("offsets of group {group}"), error).map(|()| value),
    }
}

fn by_topic<T>(entries: impl Iterator<Item = (Arc<str>, T)>) -> Vec<TopicEntries<T>> {
    let mut topics = BTreeMap::<_, Vec<T>>::new();
    entries.for_each(|(topic, entry)| topics.entry(topic).or_default().push(entry));
    topics.into_iter().collect()
}

/// Returns the target's offsets of a group, each with its metadata and whether a consumer has committed it.
fn read_target(target: &mut Remote, group: &Group, had_members: bool) -> Result<BTreeMap<Key, ((i64, String), bool)>> {
    let id = &group.id;
    if group.is_share {
        let call = |coordinator| share::offsets::describe(coordinator, id.clone());
        let (_, offsets) = call_coordinator(target, id, call, share::offsets::decode_describe, |(error, _)| *error)?;
        let offsets =
            offsets.into_iter().map(|it| ((it.topic.into(), it.partition), ((it.start_offset, String::new()), true)));
        return Ok(offsets.collect());
    }
    let call = |coordinator| groups::committed_offsets(coordinator, id.clone());
    let committed = call_coordinator(target, id, call, groups::decode_committed_offsets, first_error)?;
    Ok(by_partition(committed)
        .map(|(key, it)| (key, ((it.offset, it.metadata), had_members || it.leader_epoch >= 0)))
        .collect())
}

/// The outcome of [`write`].
#[derive(Debug, Default)]
pub(super) struct Written {
    /// The number of groups that had to be changed.
    pub(super) changed: usize,
    /// The groups whose offsets differ because they are in use on the target.
    pub(super) in_use: Vec<Arc<str>>,
}

/// Copies offsets to the target. `limit` gives the highest offset for a partition, or `None` to skip it.
pub(super) fn write(target: &mut Remote, all: &[Group], limit: impl Fn(&Key) -> Option<i64>) -> Result<Written> {
    let (listed, mut written) = (list(target)?, Written::default());
    for group in all {
        let (id, existing) = (&group.id, listed.get(&*group.id).map(|(_, listed)| listed));
        let current = match existing {
            Some(existing) => read_target(target, group, !existing.protocol_type.is_empty())?,
            None => BTreeMap::new(),
        };
        let (is_active, mut is_in_use, mut changes) = (existing.is_some_and(has_members), false, Vec::new());
        for (key, (offset, metadata)) in &group.offsets {
            let Some(wanted) = limit(key).map(|limit| (limit.min(*offset), metadata.clone())) else { continue };
            match current.get(key) {
                Some((value, _)) if *value == wanted => {}
                Some(((offset, _), true)) if *offset >= wanted.0 => is_in_use = true,
                _ if is_active => is_in_use = true,
                _ => changes.push((key.0.clone(), (key.1, wanted.0, wanted.1))),
            }
        }
        written.in_use.extend(is_in_use.then(|| id.clone()));
        if changes.is_empty() {
            continue;
        }
        written.changed += 1;
        if group.is_share {
            let offsets = by_topic(changes.into_iter().map(|(topic, (index, offset, _))| (topic, (index, offset))));
            let call = |coordinator| share::offsets::alter(coordinator, id.clone(), offsets.clone());
            call_coordinator(target, id, call, share::offsets::decode_alter, |error| *error)?;
        } else {
            let offsets = by_topic(changes.into_iter());
            let call = |coordinator| groups::commit_offsets_with_metadata(coordinator, id.clone(), offsets.clone());
            call_coordinator(target, id, call, groups::decode_commit_offsets, |results| {
                results.iter().find_map(|(.., result)| result.err()).unwrap_or(ErrorCode::NONE)
            })?;
        }
    }
    Ok(written)
}
