//! API keys and their supported version ranges, which match Kafka 4.4.
//!
//! An [`ApiKey`] has a handler for all of its versions. The type is generated from [`crate::api_table`].

use core::fmt;

use crate::version::VersionRange;

macro_rules! api_keys {
    ($(
        $(#[$meta:meta])*
        $name:ident = $key:literal, versions $min:literal - $max:literal, advertised from $advertised:literal,
            flexible $($flexible:literal)? $(+)? $($none:ident)?; $module:ident $request:ident $response:ident;
    )*) => {
        /// A supported Kafka API.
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

            /// Returns the API with this key, if supported.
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

            /// The lowest version advertised in ApiVersions. It can be below the supported range: librdkafka before
            /// 2.11.1 enables gzip, snappy and lz4 only if Produce v0 is advertised (KAFKA-18659).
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

crate::api_table!(api_keys);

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

    /// The request header version. Also valid for unsupported API versions.
    pub const fn request_header_version(self, version: i16) -> i16 {
        if self.is_flexible(version) { 2 } else { 1 }
    }

    /// The response header version. Always 0 for ApiVersions, because the client does not know the broker's versions
    /// yet (KIP-511).
    pub const fn response_header_version(self, version: i16) -> i16 {
        if self.is_flexible(version) && !matches!(self, Self::ApiVersions) { 1 } else { 0 }
    }
}

impl fmt::Display for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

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
