//! ApiVersions: lists the supported APIs and versions. Clients send it first on a connection.
//!
//! A request with an unsupported version gets a v0 response with UNSUPPORTED_VERSION and the supported ranges
//! (KIP-511). The response header is always version 0.
//!
//! - v1: throttle time.
//! - v3: flexible; client software name and version (KIP-511); features (KIP-584).
//! - v4: supported features can have 0 as their lowest version.
//! - v5: expected cluster and node id; may return REBOOTSTRAP_REQUIRED (KIP-1242).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(ApiVersions: ApiVersionsRequest<'a> => ApiVersionsResponse<'r>);

message! {
    versions 0-5, flexible 3+;

    /// The ApiVersions request body.
    pub struct ApiVersionsRequest<'a> {
        /// The client library's name.
        client_software_name: &'a str [3+, ignorable],
        /// The client library's version.
        client_software_version: &'a str [3+, ignorable],
        /// The cluster id that the client expects, or null.
        cluster_id: Option<&'a str> [5+, nullable 5+, ignorable],
        /// The broker id that the client expects, or -1.
        node_id: i32 [5+, default -1, ignorable],
    }
}

message! {
    versions 0-5, flexible 3+;

    /// The ApiVersions response body.
    pub struct ApiVersionsResponse<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The APIs.
        api_keys: Array<'a, ApiVersion> [0+],
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [1+, ignorable],
        /// The supported features. Up to v3, omits those with a minimum version of 0.
        supported_features: Array<'a, SupportedFeatureKey<'a>> [3+, tag 0, ignorable],
        /// The epoch of the finalized features, or -1.
        finalized_features_epoch: i64 [3+, tag 1, default -1, ignorable],
        /// The cluster's finalized features.
        finalized_features: Array<'a, FinalizedFeatureKey<'a>> [3+, tag 2, ignorable],
        /// Whether a migration from ZooKeeper could begin; always false here.
        zk_migration_ready: bool [3+, tag 3, ignorable],
    }

    /// An API and its versions.
    pub struct ApiVersion {
        /// The API.
        api_key: i16 [0+],
        /// The lowest version.
        min_version: i16 [0+],
        /// The highest version.
        max_version: i16 [0+],
    }

    /// A feature's supported level range.
    pub struct SupportedFeatureKey<'a> {
        /// The feature name.
        name: &'a str [3+],
        /// The lowest level.
        min_version: i16 [3+],
        /// The highest level.
        max_version: i16 [3+],
    }

    /// A feature's finalized level range.
    pub struct FinalizedFeatureKey<'a> {
        /// The feature name.
        name: &'a str [3+],
        /// The highest level.
        max_version_level: i16 [3+],
        /// The lowest level.
        min_version_level: i16 [3+],
    }
}
