//! 16-byte UUIDs, displayed as unpadded URL-safe base64 like Kafka's `Uuid`.

use core::fmt;
use core::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

const TEXT_LENGTH: usize = 22;

/// An error parsing an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid id: expected {TEXT_LENGTH} URL-safe base64 characters")]
pub struct ParseIdError;

macro_rules! ids {
    ($($(#[$meta:meta])* $name:ident;)*) => {$(
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub [u8; 16]);

        impl $name {
            /// The zero id, which means "unset".
            pub const ZERO: Self = Self([0; 16]);

            /// Returns whether this is [`Self::ZERO`].
            pub fn is_zero(&self) -> bool {
                *self == Self::ZERO
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(core::str::from_utf8(&to_text(&self.0)).expect("the alphabet is ASCII"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                from_text(text.as_bytes()).map(Self).ok_or(ParseIdError)
            }
        }
    )*};
}

ids! {
    /// A topic id. A topic recreated under the same name gets a new id (KIP-516).
    TopicId;
    /// Identifies a cluster (KIP-78).
    ClusterId;
    /// Identifies a log directory of a broker (KIP-858).
    DirectoryId;
    /// Identifies a client that pushes metrics (KIP-714).
    ClientInstanceId;
}

fn to_text(bytes: &[u8; 16]) -> [u8; TEXT_LENGTH] {
    let mut text = [0; TEXT_LENGTH];
    URL_SAFE_NO_PAD.encode_slice(bytes, &mut text).expect("16 bytes encode to 22 characters");
    text
}

fn from_text(text: &[u8]) -> Option<[u8; 16]> {
    URL_SAFE_NO_PAD.decode(text).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn text_format_matches_kafka() {
        assert_eq!(TopicId::ZERO.to_string(), "AAAAAAAAAAAAAAAAAAAAAA");
        // The expected text comes from Kafka's `Uuid` class.
        let id = TopicId(0x0123_4567_89ab_cdef_fedc_ba98_7654_3210_u128.to_be_bytes());
        assert_eq!(id.to_string(), "ASNFZ4mrze_-3LqYdlQyEA");
        assert_eq!("ASNFZ4mrze_-3LqYdlQyEA".parse(), Ok(id));
    }

    #[test]
    fn rejects_invalid_text() {
        for text in
            ["", "AAAAAAAAAAAAAAAAAAAAA", "AAAAAAAAAAAAAAAAAAAAAAA", "AAAAAAAAAAAAAAAAAAAAAB", "AAAA+AAAAAAAAAAAAAAAAA"]
        {
            assert_eq!(text.parse::<TopicId>(), Err(ParseIdError), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn text_round_trips(bytes: [u8; 16]) {
            proptest::prop_assert_eq!(TopicId(bytes).to_string().parse(), Ok(TopicId(bytes)));
        }
    }
}
