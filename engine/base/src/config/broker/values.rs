//! Parsers for structured broker configuration values.

use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::vec::Vec;

use crate::config::ConfigErrorKind;

/// Parses `max.connections.per.ip.overrides`.
pub(super) fn per_ip_overrides(text: &str) -> Result<Vec<(String, usize)>, ConfigErrorKind> {
    let parse = |pair: &str| {
        let malformed = || ConfigErrorKind::Malformed(pair.into(), "ADDRESS:NUMBER, such as 127.0.0.1:100");
        let (host, number) = pair.rsplit_once(':').ok_or_else(malformed)?;
        let host = host.trim().trim_start_matches('[').trim_end_matches(']');
        let number: u32 = number.trim().parse().map_err(|_| malformed())?;
        match host {
            "" => Err(malformed()),
            host => Ok((host.to_owned(), number as usize)),
        }
    };
    text.split(',').map(str::trim).filter(|pair| !pair.is_empty()).map(parse).collect()
}
