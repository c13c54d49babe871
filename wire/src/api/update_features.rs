//! UpdateFeatures: changes the finalized levels of features (KIP-584).
//!
//! - v1: upgrade types and `validate_only` (KIP-778).
//! - v2: per-feature results removed (KIP-1022).

use crate::array::Array;
use crate::error_code::ErrorCode;

/// Allows only upgrades.
pub const UPGRADE: i8 = 1;
/// Allows lossless downgrades.
pub const SAFE_DOWNGRADE: i8 = 2;
/// Allows downgrades that may lose metadata.
pub const UNSAFE_DOWNGRADE: i8 = 3;

request!(UpdateFeatures: UpdateFeaturesRequest<'a> => UpdateFeaturesResponse<'r>);

message! {
    versions 0-2, flexible 0+;

    /// The UpdateFeatures request body.
    pub struct UpdateFeaturesRequest<'a> {
        /// The request timeout in milliseconds.
        timeout_ms: i32 [0+],
        /// The features.
        feature_updates: Array<'a, FeatureUpdateKey<'a>> [0+],
        /// Whether to validate the request without applying it.
        validate_only: bool [1+],
    }

    /// A feature and its new level.
    pub struct FeatureUpdateKey<'a> {
        /// The feature name.
        feature: &'a str [0+],
        /// The new level. A value below 1 disables the feature.
        max_version_level: i16 [0+],
        /// Whether a downgrade is allowed.
        allow_downgrade: bool [0],
        /// [`UPGRADE`], [`SAFE_DOWNGRADE`] or [`UNSAFE_DOWNGRADE`].
        upgrade_type: i8 [1+, default 1],
    }
}

message! {
    versions 0-2, flexible 0+;

    /// The UpdateFeatures response body.
    pub struct UpdateFeaturesResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The features.
        results: Array<'a, UpdatableFeatureResult<'a>> [0-1, ignorable],
    }

    /// The result for one feature.
    pub struct UpdatableFeatureResult<'a> {
        /// The feature name.
        feature: &'a str [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
    }
}
