//! Changes of a topic's [mirror state](corelog_wire::mirror).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::{LOST_OFFSETS_CONFIG, TopicConfig};
use corelog_metadata::controller::{AlteredConfigs, Rejection};
use corelog_metadata::{ApplyError, Feature, MetadataRecord};
use corelog_wire::acl::AclOperation;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::mirror::{MirrorState, Phase, STATE_CONFIG};

use crate::context::Context;
use crate::handlers::RequestContext;
use crate::handlers::access::denial;
use crate::handlers::topics::metadata::is_internal;
use crate::security::Resource;

/// Checks a new state, if `altered` has one. Returns the records of a truncation, for the same metadata entry.
pub(super) fn check_change(
    cx: &Context<'_>,
    request_cx: &RequestContext<'_>,
    altered: &AlteredConfigs,
) -> Result<Vec<MetadataRecord>, Rejection> {
    let image = cx.metadata.image();
    let topic = image.topic_by_id(altered.topic_id).expect("the change was validated");
    let [previous, state] = [topic.configs(), &altered.configs]
        .map(|configs| MirrorState::from_configs(|name| configs.get(name).map(String::as_str)));
    if state == previous || state == MirrorState::default() {
        return Ok(Vec::new());
    }
    // The replay compares the epochs only if this config changes.
    if altered.configs.get(STATE_CONFIG) == topic.configs().get(STATE_CONFIG) {
        return Err(Rejection::from(&ApplyError::StaleMirrorEpoch(previous.epoch)));
    }

    let refusal = |message: &str| Err(Rejection { code: ErrorCode::INVALID_CONFIG, message: message.into() });
    if !image.supports(Feature::MirrorEpochs) {
        return refusal("The mirror state cannot change until all nodes run version 0.5 or later.");
    }
    if state.phase != Phase::Truncating {
        return Ok(Vec::new());
    }

    // Like an import, a truncation gives committed offsets to other records.
    request_cx.authorize(cx, AclOperation::ClusterAction, Resource::Cluster).map_err(denial)?;
    let [before, after] = [topic.configs(), &altered.configs].map(|it| cx.config.topic_defaults.with_stored(it).0);
    if !before.is_failing_back() || !after.is_failing_back() || is_internal(topic.name()) {
        return refusal("Only a topic that is failing back can be truncated.");
    }
    if state.forks.len() != topic.partitions().len() {
        return refusal("A truncation needs one offset for each partition.");
    }

    let topic_id = altered.topic_id;
    let ends: Vec<_> = state.forks.iter().map(|fork| fork.end).collect();
    let mut records = Vec::new();
    let value = lost_offsets_below(&after, &ends);
    if value.as_ref() != altered.configs.get(LOST_OFFSETS_CONFIG) {
        records.push(MetadataRecord::TopicConfig { topic_id, key: LOST_OFFSETS_CONFIG.into(), value });
    }
    records.push(MetadataRecord::TruncateLogs { topic_id, ends });
    Ok(records)
}

/// Returns [`LOST_OFFSETS_CONFIG`] without the offsets from `ends` on, whose next records the operator has not given up.
fn lost_offsets_below(config: &TopicConfig, ends: &[i64]) -> Option<String> {
    let mut items = Vec::new();
    for (index, offsets) in &config.lost_offsets {
        let end = ends.get(*index as usize).map_or(0, |end| offsets.end.min(*end));
        if offsets.start < end {
            items.push(format!("{index}:{}-{}", offsets.start, end - 1));
        }
    }
    (!items.is_empty()).then(|| items.join(","))
}
