//! Changes of a topic's [mirror state](corelog_wire::mirror).

use corelog_metadata::controller::{AlteredConfigs, Rejection};
use corelog_metadata::{Feature, MetadataRecord};
use corelog_wire::acl::AclOperation;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::mirror::{MirrorState, Phase, STATE_CONFIG};

use crate::context::Context;
use crate::handlers::RequestContext;
use crate::handlers::access::denial;
use crate::handlers::topics::metadata::is_internal;
use crate::security::Resource;

/// Checks a new state, if `altered` has one. Returns the truncation that must be part of the same metadata entry.
pub(super) fn check_change(
    cx: &Context<'_>,
    request_cx: &RequestContext<'_>,
    altered: &AlteredConfigs,
) -> Result<Option<MetadataRecord>, Rejection> {
    let image = cx.metadata.image();
    let topic = image.topic_by_id(altered.topic_id).expect("the change was validated");
    let text = altered.configs.get(STATE_CONFIG);
    let state = text.and_then(|text| MirrorState::parse(text)).unwrap_or_default();
    if text == topic.configs().get(STATE_CONFIG) || state == MirrorState::default() {
        return Ok(None);
    }

    let refusal = |message: &str| Err(Rejection { code: ErrorCode::INVALID_CONFIG, message: message.into() });
    if !image.supports(Feature::MirrorEpochs) {
        return refusal("The mirror state cannot change until all nodes run version 0.5 or later.");
    }
    if state.phase != Phase::Truncating {
        return Ok(None);
    }

    // Like an import, a truncation gives committed offsets to other records.
    request_cx.authorize(cx, AclOperation::ClusterAction, Resource::Cluster).map_err(denial)?;
    let is_frozen = |configs| cx.config.topic_defaults.with_stored(configs).0.is_failing_back();
    if !is_frozen(topic.configs()) || !is_frozen(&altered.configs) || is_internal(topic.name()) {
        return refusal("Only a topic that is failing back can be truncated.");
    }
    if state.forks.len() != topic.partitions().len() {
        return refusal("A truncation needs one offset for each partition.");
    }
    let ends = state.forks.iter().map(|fork| fork.end).collect();
    Ok(Some(MetadataRecord::TruncateLogs { topic_id: altered.topic_id, ends }))
}
