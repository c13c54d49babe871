//! Broker addresses.

use std::fmt;
use std::str::FromStr;

/// The port used when an address has none.
pub const DEFAULT_PORT: u16 = 9092;

/// A host name or IP address, and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    /// Host name or IP address. IPv6 addresses have no brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl Address {
    /// Creates an address.
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        Self { host: host.into(), port }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// The error returned when parsing an [`Address`] fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" is not HOST:PORT, such as 127.0.0.1:{DEFAULT_PORT}")]
pub struct ParseAddressError(String);

/// Parses `HOST:PORT` or `[IPV6]:PORT`. The port defaults to [`DEFAULT_PORT`].
impl FromStr for Address {
    type Err = ParseAddressError;

    fn from_str(text: &str) -> Result<Self, ParseAddressError> {
        let invalid = || ParseAddressError(text.to_owned());
        let trimmed = text.trim();
        let (host, port) = match trimmed.strip_prefix('[') {
            Some(rest) => {
                let (host, suffix) = rest.split_once(']').ok_or_else(invalid)?;
                (host, if suffix.is_empty() { None } else { Some(suffix.strip_prefix(':').ok_or_else(invalid)?) })
            }
            None => match trimmed.split_once(':') {
                Some((host, port)) => (host, Some(port)),
                None => (trimmed, None),
            },
        };

        let port = port.map_or(Ok(DEFAULT_PORT), str::parse).map_err(|_| invalid())?;

        // A number is a port without a host. An empty host is rejected here too.
        let is_number = host.bytes().all(|byte| byte.is_ascii_digit());
        if is_number || port == 0 || host.contains(|letter: char| letter.is_whitespace() || "/@".contains(letter)) {
            return Err(invalid());
        }
        Ok(Self::new(host, port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_addresses() {
        for (text, host, port) in [
            ("127.0.0.1:9092", "127.0.0.1", 9092),
            (" broker.example:19092 ", "broker.example", 19092),
            ("broker-1", "broker-1", DEFAULT_PORT),
            ("[::1]:9093", "::1", 9093),
            ("[::1]", "::1", DEFAULT_PORT),
        ] {
            assert_eq!(text.parse(), Ok(Address::new(host, port)), "{text}");
        }
        assert_eq!(Address::new("::1", 1).to_string(), "[::1]:1");
        assert_eq!(Address::new("a", 1).to_string(), "a:1");
    }

    #[test]
    fn rejects_invalid_addresses() {
        for text in ["", "9092", ":9092", "a:", "a:b", "a:0", "a:99999", "a b:1", "http://a:1", "::1", "[::1", "[::1]9"]
        {
            let error = text.parse::<Address>().expect_err(text);
            assert!(error.to_string().contains("such as 127.0.0.1:9092"), "{text}");
        }
    }
}
