//! The APIs this broker has: key, name, versions.
//!
//! Generated from [`crate::api_table`]. The ranges are those of Kafka 4.4. An API is an [`ApiKey`] once every one of its
//! versions is served; until then, if its messages are here already, it is an [`UnservedApi`], which no header and no
//! answer to ApiVersions can name.

use core::fmt;

use crate::message::VersionRange;

macro_rules! api_keys {
    ($(
        $(#[$meta:meta])*
        $name:ident = $key:literal, versions $min:literal - $max:literal, advertised from $advertised:literal,
            flexible $($flexible:literal)? $(+)? $($none:ident)?; $module:ident $request:ident $response:ident;
    )*) => {
        /// An API of the protocol.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr(i16)]
        pub enum ApiKey {
            $(
                $(#[$meta])*
                #[doc = concat!("Versions ", $min, " to ", $max, ".")]
                $name = $key,
            )*
        }

        impl ApiKey {
            /// Every API, ordered by key.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// The API with this number, if we have it.
            pub const fn from_key(key: i16) -> Option<Self> {
                match key {
                    $($key => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// Kafka's name of the API.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }

            /// The versions that are served.
            pub const fn versions(self) -> VersionRange {
                match self {
                    $(Self::$name => VersionRange { min: $min, max: $max },)*
                }
            }

            /// The lowest version that ApiVersions names. It can be lower than what is served: librdkafka before 2.11.1
            /// compresses with gzip, snappy and lz4 only if Produce is offered from version 0 (KAFKA-18659).
            pub const fn advertised_min(self) -> i16 {
                match self {
                    $(Self::$name => $advertised,)*
                }
            }

            /// The first version with compact lengths and tagged fields (KIP-482); `i16::MAX` if there is none.
            pub const fn flexible_from(self) -> i16 {
                match self {
                    $(Self::$name => api_keys!(@flexible $($flexible)? $($none)?),)*
                }
            }
        }
    };
    (@flexible $from:literal) => { $from };
    (@flexible none) => { i16::MAX };
}

/// An API whose messages this crate has, but which has no handler: for all who talk to the broker it does not exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnservedApi {
    key: i16,
    name: &'static str,
    versions: VersionRange,
    flexible_from: i16,
}

// Lines of the same form as those of `api_keys`, so that one can be moved there as it is.
macro_rules! unserved_apis {
    ($(
        $(#[$meta:meta])*
        $name:ident = $key:literal, versions $min:literal - $max:literal, advertised from $advertised:literal,
            flexible $($flexible:literal)? $(+)? $($none:ident)?; $module:ident $request:ident $response:ident;
    )*) => {
        // Each API is a constant with Kafka's name.
        #[allow(non_upper_case_globals)]
        impl UnservedApi {
            $(
                $(#[$meta])*
                #[doc = concat!("Versions ", $min, " to ", $max, ".")]
                pub const $name: Self = {
                    assert!($advertised <= $min && $min <= $max);
                    Self {
                        key: $key,
                        name: stringify!($name),
                        versions: VersionRange { min: $min, max: $max },
                        flexible_from: api_keys!(@flexible $($flexible)? $($none)?),
                    }
                };
            )*

            /// Every such API, ordered by key.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];
        }
    };
}

impl UnservedApi {
    /// The number on the wire.
    pub const fn key(self) -> i16 {
        self.key
    }

    /// Kafka's name of the API.
    pub const fn name(self) -> &'static str {
        self.name
    }

    /// The versions that its messages have, all of which are to be served.
    pub const fn versions(self) -> VersionRange {
        self.versions
    }

    /// The first version with compact lengths and tagged fields (KIP-482); `i16::MAX` if there is none.
    pub const fn flexible_from(self) -> i16 {
        self.flexible_from
    }
}

impl ApiKey {
    /// The number on the wire.
    pub const fn key(self) -> i16 {
        self as i16
    }

    /// The lowest version that is served.
    pub const fn min_version(self) -> i16 {
        self.versions().min
    }

    /// The highest version that is served.
    pub const fn max_version(self) -> i16 {
        self.versions().max
    }

    /// Whether this version is served.
    pub const fn serves(self, version: i16) -> bool {
        self.versions().contains(version)
    }

    /// Whether messages of this version have compact lengths and tagged fields.
    pub const fn is_flexible(self, version: i16) -> bool {
        version >= self.flexible_from()
    }

    /// The version of the header in front of requests of this version, also for versions that are not served.
    pub const fn request_header_version(self, version: i16) -> i16 {
        if self.is_flexible(version) { 2 } else { 1 }
    }

    /// The version of the header in front of responses of this version. That of ApiVersions is never flexible: its
    /// reader cannot know yet what the broker speaks (KIP-511).
    pub const fn response_header_version(self, version: i16) -> i16 {
        if self.is_flexible(version) && !matches!(self, Self::ApiVersions) { 1 } else { 0 }
    }
}

impl fmt::Display for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

macro_rules! define_apis {
    (ApiKey $served:tt UnservedApi $unserved:tt) => {
        api_keys! $served
        unserved_apis! $unserved
    };
}

crate::api_table!(define_apis);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_ascend_and_round_trip() {
        assert!(ApiKey::ALL.is_sorted_by(|a, b| a.key() < b.key()));
        for api in ApiKey::ALL {
            assert_eq!(ApiKey::from_key(api.key()), Some(*api));
            assert!(api.advertised_min() <= api.min_version() && api.min_version() <= api.max_version());
        }
        assert_eq!(ApiKey::from_key(4), None);
        assert_eq!(ApiKey::from_key(-1), None);
    }

    #[test]
    fn an_api_without_a_handler_does_not_exist() {
        assert!(UnservedApi::ALL.is_sorted_by(|a, b| a.key() < b.key()));
        for api in UnservedApi::ALL {
            assert_eq!(ApiKey::from_key(api.key()), None, "{api:?}");
            assert!(ApiKey::ALL.iter().all(|served| served.name() != api.name()), "{api:?}");
        }
    }

    #[test]
    fn header_versions() {
        assert_eq!(ApiKey::Produce.request_header_version(8), 1);
        assert_eq!(ApiKey::Produce.request_header_version(9), 2);
        assert_eq!(ApiKey::Produce.response_header_version(8), 0);
        assert_eq!(ApiKey::Produce.response_header_version(9), 1);
        assert_eq!(ApiKey::ApiVersions.request_header_version(3), 2);
        assert_eq!(ApiKey::ApiVersions.request_header_version(99), 2);
        assert_eq!(ApiKey::ApiVersions.response_header_version(5), 0);
    }
}
