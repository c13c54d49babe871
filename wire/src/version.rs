//! API versions and ranges of them.

/// An inclusive version range. Empty if `min > max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRange {
    /// The lowest version.
    pub min: i16,
    /// The highest version, or `i16::MAX` for an open-ended range.
    pub max: i16,
}

impl VersionRange {
    /// No version.
    pub const NONE: Self = Self { min: 0, max: -1 };

    /// Whether `version` is in the range.
    pub const fn contains(self, version: i16) -> bool {
        self.min <= version && version <= self.max
    }
}

/// The version in which a message is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageVersion {
    /// The version of the API.
    pub number: i16,
    /// Whether lengths are compact and structs end in tagged fields (KIP-482).
    pub flexible: bool,
}
