//! UpdateFeatures handler (KIP-584, KIP-778, KIP-1022).
//!
//! Eligible leader replicas can be turned off and on, and `kraft.version` can be raised. Every other feature is
//! finalized at its highest level, and setting that level is a no-op.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_metadata::controller::Rejection;
use corelog_metadata::{ELR_DISABLED, MetadataImage, MetadataRecord};
use corelog_wire::api::update_features::{
    FeatureUpdateKey, SAFE_DOWNGRADE, UNSAFE_DOWNGRADE, UPGRADE, UpdatableFeatureResult, UpdateFeaturesRequest,
    UpdateFeaturesResponse,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::access::deny_with;
use crate::handlers::cluster::api_versions::{ELR_FEATURE, FEATURES, KRAFT_FEATURE, finalized_level};
use crate::handlers::proposals::{Proposals, error_of, single_outcome};
use crate::handlers::write_permit::{WritePermit, permit_timed_out};
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};

deny_with!(UpdateFeaturesResponse, error_message);

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: UpdateFeaturesRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.feature_updates.len())?;

    let to = request_cx.to;
    let features: Vec<_> = request.feature_updates.iter().map(|update| update.feature.to_string()).collect();
    let records = match validate(cx.metadata.image(), &request, to.version) {
        Ok(records) if !records.is_empty() && !request.validate_only => records,
        outcome => return Ok(respond(&to, &features, &outcome.map(|_| ()))),
    };

    let deadline = Some(request_cx.write_deadline(request.timeout_ms));
    let proposal = match request_cx.attempt.permit {
        WritePermit::Deferred => return Ok(request_cx.queue_for_metadata(deadline)),
        WritePermit::Granted => cx.metadata.propose(&records).map_err(Rejection::from),
        WritePermit::TimedOut => Err(permit_timed_out()),
    };
    Ok(match proposal {
        Ok(id) => Proposals::single(id)
            .with_timeout(deadline, "request timed out; the feature may still be updated")
            .respond_when_done(cx, 0, move |_, failures| respond(&to, &features, &single_outcome(failures))),
        Err(rejection) => respond(&to, &features, &Err(rejection)),
    })
}

fn respond(to: &ReplyTo, features: &[String], outcome: &Result<(), Rejection>) -> HandlerResult {
    // Per-feature results (versions 0 and 1) are sent only on success.
    let mut results = Vec::new();
    if outcome.is_ok() {
        results.extend(features.iter().map(|feature| UpdatableFeatureResult { feature, ..Default::default() }));
    }

    let (error_code, error_message) = error_of(outcome);
    to.respond(&UpdateFeaturesResponse { error_code, error_message, results: (&results).into(), ..Default::default() })
}

/// Returns a record for each level that the request changes. One invalid update fails the whole request.
fn validate(
    image: &MetadataImage,
    request: &UpdateFeaturesRequest<'_>,
    version: i16,
) -> Result<Vec<MetadataRecord>, Rejection> {
    let mut names = BTreeSet::new();
    if let Some(update) = request.feature_updates.iter().find(|update| !names.insert(update.feature)) {
        let message = format!("Duplicate feature '{}' in request", update.feature);
        return Err(Rejection { code: ErrorCode::INVALID_REQUEST, message });
    }

    let mut records = Vec::new();
    for mut update in request.feature_updates {
        if version == 0 && update.allow_downgrade {
            update.upgrade_type = SAFE_DOWNGRADE;
        }
        if let Some(reason) = validation_error(image, &update) {
            let message =
                format!("The update failed for all features since the following feature had an error: {reason}");
            return Err(Rejection { code: ErrorCode::INVALID_UPDATE_VERSION, message });
        }

        let level = update.max_version_level;
        let (name, stored) = match update.feature {
            KRAFT_FEATURE => (KRAFT_FEATURE, level),
            ELR_FEATURE => (ELR_DISABLED, (level == 0).into()),
            _ => continue,
        };
        if image.features().get(name).copied().unwrap_or(0) != stored {
            records.push(MetadataRecord::FeatureLevel { name: name.into(), level: stored });
        }
    }
    Ok(records)
}

/// Returns the error message if the update is invalid.
fn validation_error(image: &MetadataImage, update: &FeatureUpdateKey<'_>) -> Option<String> {
    let FeatureUpdateKey { feature, max_version_level: level, upgrade_type, .. } = *update;
    let levels = FEATURES.into_iter().find(|(name, _)| *name == feature).map(|(_, levels)| levels.into_inner());
    let (lowest, highest) = levels.unwrap_or_default();
    let current = finalized_level(image, feature, highest);

    let reason = if !matches!(upgrade_type, UPGRADE | SAFE_DOWNGRADE | UNSAFE_DOWNGRADE) {
        format!("The controller does not support the given upgrade type {upgrade_type}")
    } else if level < 0 {
        "A feature version cannot be less than 0.".into()
    } else if levels.is_none() {
        "The controller does not support this feature.".into()
    } else if !(lowest..=highest).contains(&level) {
        format!("The controller only supports versions {lowest}-{highest}")
    } else if level == current || (level > current && upgrade_type == UPGRADE) {
        return None;
    } else if level > current {
        "Can't downgrade to a newer version.".into()
    } else if upgrade_type == UPGRADE {
        "Can't downgrade the version of this feature without setting the upgrade type to either safe or unsafe downgrade."
            .into()
    } else if feature != ELR_FEATURE {
        format!("Unsupported {feature} downgrade from {current} to {level}: it might delete metadata information")
    } else {
        return None;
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
        let same = update("metadata.version", 33, UPGRADE);
        let cases = [
            (&[][..], ErrorCode::NONE),
            (&[same, update("transaction.version", 2, UPGRADE)], ErrorCode::NONE),
            (&[update("transaction.version", 1, UPGRADE)], ErrorCode::INVALID_UPDATE_VERSION),
            (&[update("metadata.version", 34, UPGRADE)], ErrorCode::INVALID_UPDATE_VERSION),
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
        let reason = |feature, level, kind| validation_error(&MetadataImage::default(), &update(feature, level, kind));
        for kind in [UPGRADE, SAFE_DOWNGRADE, UNSAFE_DOWNGRADE] {
            assert_eq!(reason("metadata.version", 33, kind), None);
            assert!(reason("metadata.version", 6, kind).unwrap().ends_with("only supports versions 7-33"));
            assert!(reason("unknown.version", 1, kind).unwrap().ends_with("does not support this feature."));
        }
        assert!(reason("metadata.version", 29, UPGRADE).unwrap().contains("Can't downgrade"));
        assert!(reason("metadata.version", 29, SAFE_DOWNGRADE).unwrap().contains("might delete metadata"));
        assert!(reason("metadata.version", 29, UNSAFE_DOWNGRADE).unwrap().contains("might delete metadata"));
        assert!(reason("metadata.version", 33, 9).unwrap().contains("type 9"));
    }
}
