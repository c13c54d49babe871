//! The offsets of share groups (KIP-932). A start offset takes the place of the committed offset.

use std::collections::BTreeMap;
use std::sync::Arc;

use corelog_client::groups::{GroupDescription, TopicEntries};
use corelog_client::offsets::Offsets;
use corelog_client::share::offsets;
use corelog_wire::error_code::ErrorCode;

use super::{GroupAdmin, TopicAndPartitions};
use crate::exit::Failure;

/// A value per partition, by topic.
pub(super) type ByTopic = BTreeMap<String, Offsets>;

pub(super) fn is_share_group(group: &GroupDescription) -> bool {
    group.protocol_type == "share"
}

impl GroupAdmin {
    /// Fetches a group's offsets and, for a share group, its lag, which excludes finished records above the start offset.
    pub(super) fn positions(&mut self, described: &GroupDescription) -> Result<(ByTopic, Option<ByTopic>), Failure> {
        let group: Arc<str> = described.id.as_str().into();
        if !is_share_group(described) {
            return Ok((self.committed(&group)?, None));
        }

        let call = |broker| offsets::describe(broker, group.clone());
        let (error, partitions) =
            self.request_coordinator(&group, call, offsets::decode_describe, |(error, _)| *error)?;
        check("fetch", &group, error)?;

        let mut starts = ByTopic::new();
        let mut lags = ByTopic::new();
        for offset in partitions.into_iter().filter(|offset| offset.start_offset >= 0) {
            starts.entry(offset.topic.clone()).or_default().insert(offset.partition, offset.start_offset);
            if offset.lag != -1 {
                lags.entry(offset.topic).or_default().insert(offset.partition, offset.lag.max(0));
            }
        }
        Ok((starts, Some(lags)))
    }

    pub(super) fn reset_share_offsets(
        &mut self,
        group: &Arc<str>,
        topics: &[TopicEntries<(i32, i64)>],
    ) -> Result<(), Failure> {
        let call = |broker| offsets::alter(broker, group.clone(), topics.to_vec());
        check("reset", group, self.request_coordinator(group, call, offsets::decode_alter, |error| *error)?)
    }

    pub(super) fn delete_share_offsets(
        &mut self,
        group: &Arc<str>,
        topics: &[TopicAndPartitions],
    ) -> Result<(), Failure> {
        if topics.iter().any(|topic| topic.partitions.is_some()) {
            return Err(Failure::usage("the offsets of a share group can only be deleted for whole topics"));
        }

        let call = |broker| offsets::delete(broker, group.clone(), topics.iter().map(|it| it.topic.clone()).collect());
        check("delete", group, self.request_coordinator(group, call, offsets::decode_delete, |error| *error)?)
    }
}

fn check(verb: &str, group: &str, error: ErrorCode) -> Result<(), Failure> {
    let reason = match error {
        ErrorCode::NONE => return Ok(()),
        ErrorCode::NON_EMPTY_GROUP => "it is not empty; stop its members first".to_owned(),
        ErrorCode::GROUP_ID_NOT_FOUND => "it is not a share group".to_owned(),
        error => error.to_string(),
    };
    Err(Failure::new(format!("cannot {verb} offsets of group {group}: {reason}")))
}
