//! ApiVersions handler.
//!
//! Only implemented APIs and features are advertised. `metadata.version` is at Kafka 4.4's level: it does not affect
//! clients, but tools display it as the cluster version. `transaction.version` 2 makes Java producers use KIP-890.
//!
//! The telemetry APIs are advertised only while a client metrics subscription exists. Otherwise librdkafka would
//! request subscriptions, and log that, on every connection.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use corelog_metadata::{ConfigResource, MetadataImage};
use corelog_wire::api::api_versions::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;

use super::controller_listener;
use crate::context::Context;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};

/// Node ID sent by a client that does not expect a particular broker.
const NO_NODE: i32 = -1;

/// Can be turned off and on.
pub(super) const ELR_FEATURE: &str = "eligible.leader.replicas.version";
/// Starts at 0, as with Kafka's static quorum. Tools can raise it, although the voters can change at either level.
pub(super) const KRAFT_FEATURE: &str = "kraft.version";
/// The features and their supported levels.
pub(super) const FEATURES: [(&str, RangeInclusive<i16>); 7] = [
    ("metadata.version", 7..=33),
    (ELR_FEATURE, 0..=1),
    (KRAFT_FEATURE, 0..=1),
    ("transaction.version", 0..=2),
    ("group.version", 0..=1),
    ("share.version", 0..=2),
    ("streams.version", 0..=1),
];
/// Added to the metadata offset to give the epoch of the finalized features. It must be incremented whenever a release
/// changes them, because clients keep those with the highest epoch.
const FEATURES_EPOCH: i64 = 5;

/// Returns the finalized level of a feature whose supported levels end at `highest`.
pub(super) fn finalized_level(image: &MetadataImage, feature: &str, highest: i16) -> i16 {
    match feature {
        ELR_FEATURE => image.is_elr_enabled().into(),
        KRAFT_FEATURE => image.features().get(feature).copied().unwrap_or(0),
        _ => highest,
    }
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let image = cx.metadata.image();
    let identity = &services.identity;
    let is_controller = cx.config.controller_listener() == Some(request_cx.to.listener);
    if !ApiKey::ApiVersions.serves(request_cx.to.version) {
        // List the supported versions so that a newer client can retry with one of them (KIP-511).
        return Ok(error_response(
            &ReplyTo { version: 0, ..request_cx.to },
            ErrorCode::UNSUPPORTED_VERSION,
            &version_ranges(image, is_controller),
        ));
    }

    let request: ApiVersionsRequest<'_> = request_cx.decode()?;
    let client = cx.clients.of(request_cx.request.id.connection);
    client.set_client_id(request_cx.client_id);
    client.set_software(request.client_software_name, request.client_software_version);
    let version = request_cx.to.version;
    let has_valid_software =
        is_software_name(request.client_software_name) && is_software_name(request.client_software_version);
    if version >= 3 && !has_valid_software {
        return Ok(error_response(&request_cx.to, ErrorCode::INVALID_REQUEST, &[]));
    }

    match (request.cluster_id, request.node_id) {
        (None, NO_NODE) => {}
        // A mismatch means that the client's metadata is stale (KIP-1242).
        (Some(cluster_id), node_id) if node_id != NO_NODE => {
            if cluster_id != identity.cluster_id || node_id != identity.node_id {
                return Ok(error_response(&request_cx.to, ErrorCode::REBOOTSTRAP_REQUIRED, &[]));
            }
        }
        // Cluster ID and node ID must be set together.
        _ => return Ok(error_response(&request_cx.to, ErrorCode::INVALID_REQUEST, &[])),
    }

    let supported = FEATURES.map(|(name, levels)| SupportedFeatureKey {
        name,
        min_version: *levels.start(),
        max_version: *levels.end(),
    });

    // Before version 4, Java clients reject a minimum of 0.
    let supported: Vec<_> = supported.into_iter().filter(|feature| version >= 4 || feature.min_version > 0).collect();

    let mut finalized = Vec::new();
    for (name, levels) in FEATURES {
        let level = finalized_level(image, name, *levels.end());
        if level > 0 {
            finalized.push(FinalizedFeatureKey { name, max_version_level: level, min_version_level: level });
        }
    }
    Ok(request_cx.to.respond(&ApiVersionsResponse {
        api_keys: (&version_ranges(image, is_controller)).into(),
        supported_features: (&supported).into(),
        finalized_features_epoch: FEATURES_EPOCH + image.offset().0.cast_signed(),
        finalized_features: (&finalized).into(),
        ..Default::default()
    }))
}

fn error_response(to: &ReplyTo, error_code: ErrorCode, version_ranges: &[ApiVersion]) -> HandlerResult {
    to.respond(&ApiVersionsResponse { error_code, api_keys: version_ranges.into(), ..Default::default() })
}

fn version_ranges(image: &MetadataImage, is_controller: bool) -> Vec<ApiVersion> {
    let has_subscriptions =
        image.resource_configs().keys().any(|resource| matches!(resource, ConfigResource::ClientMetrics(_)));
    let is_telemetry = |api: &&ApiKey| matches!(api, ApiKey::GetTelemetrySubscriptions | ApiKey::PushTelemetry);
    let range = |api: &ApiKey| ApiVersion {
        api_key: api.key(),
        min_version: api.advertised_min(),
        max_version: api.max_version(),
    };
    let on_listener = ApiKey::ALL.iter().filter(|api| !is_controller || controller_listener::has_api(**api));
    on_listener.filter(|api| has_subscriptions || !is_telemetry(api)).map(range).collect()
}

/// Letters, digits, `-` and `.`, with a letter or digit at both ends (KIP-511).
fn is_software_name(text: &str) -> bool {
    let bytes = text.as_bytes();
    bytes.first().is_some_and(u8::is_ascii_alphanumeric)
        && bytes.last().is_some_and(u8::is_ascii_alphanumeric)
        && bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_software_names() {
        for good in ["a", "apache-kafka-java", "librdkafka", "2.11.0", "confluent-kafka-python.x-1"] {
            assert!(is_software_name(good), "{good}");
        }
        for bad in ["", "-a", "a-", ".", "a b", "a/b", "ä", "a\0"] {
            assert!(!is_software_name(bad), "{bad:?}");
        }
    }
}
