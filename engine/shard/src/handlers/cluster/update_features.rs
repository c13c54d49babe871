//! UpdateFeatures handler (KIP-584, KIP-778, KIP-1022).
//!
//! Every feature is finalized at its highest level. Setting that level is a no-op; all other updates are rejected.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_wire::api::update_features::{
    FeatureUpdateKey, SAFE_DOWNGRADE, UNSAFE_DOWNGRADE, UPGRADE, UpdatableFeatureResult, UpdateFeaturesRequest,
    UpdateFeaturesResponse,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::access::deny_with;
use crate::handlers::cluster::api_versions::FEATURES;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};

deny_with!(UpdateFeaturesResponse, error_message);

pub(crate) fn handle(
    _: &mut Services,
    _: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: UpdateFeaturesRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.feature_updates.len())?;

    let mut names = BTreeSet::new();
    let duplicate = request.feature_updates.iter().find(|update| !names.insert(update.feature));
    let rejected = match duplicate {
        Some(update) => {
            let message = format!("Duplicate feature '{}' in request", update.feature);
            Some((ErrorCode::INVALID_REQUEST, message))
        }
        // One invalid update fails the whole request.
        None => {
            let mut rejections = request.feature_updates.iter().filter_map(|update| validation_error(&update));
            rejections.next().map(|message| (ErrorCode::INVALID_UPDATE_VERSION, message))
        }
    };

    // Per-feature results (versions 0 and 1) are sent only on success.
    let mut results = Vec::new();
    if rejected.is_none() {
        for update in request.feature_updates {
            results.push(UpdatableFeatureResult { feature: update.feature, ..Default::default() });
        }
    }

    Ok(request_cx.to.respond(&UpdateFeaturesResponse {
        error_code: rejected.as_ref().map_or(ErrorCode::NONE, |(code, _)| *code),
        error_message: rejected.as_ref().map(|(_, message)| message.as_str()),
        results: (&results).into(),
        ..Default::default()
    }))
}

/// Returns the error message if the update is invalid.
fn validation_error(update: &FeatureUpdateKey<'_>) -> Option<String> {
    let FeatureUpdateKey { feature, max_version_level: level, upgrade_type, .. } = *update;
    let levels = FEATURES.into_iter().find(|(name, _)| *name == feature).map(|(_, levels)| levels.into_inner());
    let (lowest, highest) = levels.unwrap_or_default();
    let reason = if !matches!(upgrade_type, UPGRADE | SAFE_DOWNGRADE | UNSAFE_DOWNGRADE) {
        format!("The controller does not support the given upgrade type {upgrade_type}")
    } else if level < 0 {
        "The version cannot be less than 0".into()
    } else if levels.is_none() {
        "The controller does not support this feature".into()
    } else if !(lowest..=highest).contains(&level) {
        format!("The controller only supports versions {lowest}-{highest}")
    } else if level == highest {
        return None;
    } else if upgrade_type == UPGRADE {
        format!("Can't downgrade from {highest} unless the upgrade type is safe or unsafe downgrade")
    } else {
        format!(
            "Unsupported {feature} downgrade from {highest} to {level}: it might delete metadata \
         information"
        )
    };
    Some(format!("Invalid update version {level} for feature {feature}. {reason}"))
}

#[cfg(test)]
mod tests {
    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{TestBroker, decode};

    fn update(feature: &str, max_version_level: i16, upgrade_type: i8) -> FeatureUpdateKey<'_> {
        FeatureUpdateKey { feature, max_version_level, upgrade_type, ..Default::default() }
    }

    #[test]
    fn all_versions_accept_only_current_level() {
        let mut host = TestBroker::new();
        let id = host.open(1);
        let same = update("metadata.version", 30, UPGRADE);
        let cases = [
            (&[][..], ErrorCode::NONE),
            (&[same, update("transaction.version", 2, UPGRADE)], ErrorCode::NONE),
            (&[update("transaction.version", 1, UPGRADE)], ErrorCode::INVALID_UPDATE_VERSION),
            (&[update("metadata.version", 31, UPGRADE)], ErrorCode::INVALID_UPDATE_VERSION),
            (&[update("metadata.version", 29, UPGRADE)], ErrorCode::INVALID_UPDATE_VERSION),
            (&[update("metadata.version", 0, UPGRADE)], ErrorCode::INVALID_UPDATE_VERSION),
            (&[update("group.version", 0, UPGRADE)], ErrorCode::INVALID_UPDATE_VERSION),
            (&[update("group.version", -1, UPGRADE)], ErrorCode::INVALID_UPDATE_VERSION),
            (&[same, update("group.version", 1, UPGRADE)], ErrorCode::NONE),
            (&[same, update("unknown.version", 1, UPGRADE)], ErrorCode::INVALID_UPDATE_VERSION),
            (&[same, same], ErrorCode::INVALID_REQUEST),
        ];
        for version in 0..=2 {
            for (updates, expected) in cases {
                let request = UpdateFeaturesRequest { feature_updates: updates.into(), ..Default::default() };
                let reply = host.round_trip(id, version, &request);
                let response: UpdateFeaturesResponse<'_> = decode(ApiKey::UpdateFeatures, version, &reply);
                assert_eq!(response.error_code, expected, "version {version}: {updates:?}");
                assert_eq!(response.error_message.is_some(), !expected.is_none());
                let has_results = expected.is_none() && version < 2;
                assert_eq!(response.results.len(), if has_results { updates.len() } else { 0 });
                assert!(response.results.iter().all(|result| result.error_code.is_none()));
            }
        }
    }

    #[test]
    fn error_messages_state_reason() {
        let reason = |feature, level, kind| validation_error(&update(feature, level, kind));
        for kind in [UPGRADE, SAFE_DOWNGRADE, UNSAFE_DOWNGRADE] {
            assert_eq!(reason("metadata.version", 30, kind), None);
            assert!(reason("metadata.version", 6, kind).unwrap().ends_with("only supports versions 7-30"));
            assert!(reason("unknown.version", 1, kind).unwrap().ends_with("does not support this feature"));
        }
        assert!(reason("metadata.version", 29, UPGRADE).unwrap().contains("Can't downgrade"));
        assert!(reason("metadata.version", 29, SAFE_DOWNGRADE).unwrap().contains("might delete metadata"));
        assert!(reason("metadata.version", 29, UNSAFE_DOWNGRADE).unwrap().contains("might delete metadata"));
        assert!(reason("metadata.version", 30, 9).unwrap().contains("type 9"));
    }
}
