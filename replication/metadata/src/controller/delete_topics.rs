//! DeleteTopics validation (KIP-4, KIP-516).
//!
//! Topics succeed or fail independently. A topic listed twice, by both name and id, or by neither is not deleted.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_wire::error_code::ErrorCode;

use super::{Rejection, TopicRef, delete_topic};
use crate::ids::TopicId;
use crate::{MetadataImage, MetadataRecord};

/// One topic of a DeleteTopics request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicToDelete<'a> {
    /// The topic name, if deleting by name.
    pub name: Option<&'a str>,
    /// The topic id, or zero if deleting by name.
    pub topic_id: TopicId,
}

/// The DeleteTopics result for one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletionResult {
    /// The requested or resolved name.
    pub name: Option<String>,
    /// The requested or resolved id; zero for an unknown name.
    pub topic_id: TopicId,
    /// The records to propose as one log entry, or the error.
    pub outcome: Result<Vec<MetadataRecord>, Rejection>,
}

/// Validates a DeleteTopics request.
///
/// Returns one result per distinct name or id, in request order, plus one per entry that has both or neither. A topic
/// listed once by name and once by id gets a single result, under its name.
#[must_use]
pub fn delete_topics(image: &MetadataImage, topics: &[TopicToDelete<'_>]) -> Vec<DeletionResult> {
    let mut request = Request::default();
    for topic in topics {
        match topic.topic_ref() {
            Some(TopicRef::Name(name)) => *request.names.entry(name).or_insert(0) += 1,
            Some(TopicRef::Id(id)) => *request.ids.entry(id).or_insert(0) += 1,
            None => {}
        }
    }

    let mut names = BTreeSet::new();
    let mut ids = BTreeSet::new();
    let mut results = Vec::with_capacity(topics.len());
    for topic in topics {
        match topic.topic_ref() {
            Some(TopicRef::Name(name)) => {
                if names.insert(name) {
                    results.push(request.by_name(image, name));
                }
            }
            Some(TopicRef::Id(id)) => {
                if ids.insert(id) {
                    results.extend(request.by_id(image, id));
                }
            }
            None => {
                let message = match topic.name {
                    Some(_) => "Cannot specify both topic name and topic id.",
                    None => "Neither topic name nor id was specified.",
                };
                results.push(DeletionResult {
                    name: topic.name.map(ToString::to_string),
                    topic_id: topic.topic_id,
                    outcome: Err(Rejection::new(ErrorCode::INVALID_REQUEST, message)),
                });
            }
        }
    }
    results
}

/// Occurrences of each name and id in a request.
#[derive(Default)]
struct Request<'a> {
    names: BTreeMap<&'a str, usize>,
    ids: BTreeMap<TopicId, usize>,
}

impl Request<'_> {
    fn by_name(&self, image: &MetadataImage, name: &str) -> DeletionResult {
        let result = |topic_id, outcome| DeletionResult { name: Some(name.to_string()), topic_id, outcome };
        let rejected = |topic_id, message| result(topic_id, Err(Rejection::new(ErrorCode::INVALID_REQUEST, message)));
        if self.names[name] > 1 {
            return rejected(TopicId::ZERO, "Duplicate topic name.");
        }
        match image.topic_by_name(name) {
            Some(topic) if self.ids.contains_key(&topic.id()) => {
                rejected(topic.id(), "The topic name maps to an ID that was already supplied.")
            }
            found => result(found.map_or(TopicId::ZERO, |topic| topic.id()), delete_topic(image, TopicRef::Name(name))),
        }
    }

    /// Returns `None` if the result is reported under the topic's name.
    fn by_id(&self, image: &MetadataImage, id: TopicId) -> Option<DeletionResult> {
        let result = |name, outcome| Some(DeletionResult { name, topic_id: id, outcome });
        if self.ids[&id] > 1 {
            let message = "Duplicate topic id.";
            return result(None, Err(Rejection::new(ErrorCode::INVALID_REQUEST, message)));
        }
        let name = image.topic_by_id(id).map(|topic| topic.name());
        if name.is_some_and(|name| self.names.get(name) == Some(&1)) {
            return None;
        }
        result(name.map(ToString::to_string), delete_topic(image, TopicRef::Id(id)))
    }
}

impl<'a> TopicToDelete<'a> {
    /// Returns the name or id, if exactly one is set.
    fn topic_ref(&self) -> Option<TopicRef<'a>> {
        match self.name {
            Some(name) if self.topic_id.is_zero() => Some(TopicRef::Name(name)),
            None if !self.topic_id.is_zero() => Some(TopicRef::Id(self.topic_id)),
            _ => None,
        }
    }
}
