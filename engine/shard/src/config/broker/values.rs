//! Parsers for structured broker configuration values.

use super::{Endpoint, Listener};
use crate::config::ConfigErrorKind;
use crate::config::key::Value;
use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::vec::Vec;

/// Parses `listeners` or `advertised.listeners`.
pub(super) fn listeners(value: &Value) -> Result<Vec<Listener>, ConfigErrorKind> {
    if value.list().is_empty() {
        return Err("must not be empty; for example, use PLAINTEXT://127.0.0.1:9092".into());
    }
    let parse = |text: &String| {
        let malformed =
            || ConfigErrorKind::Malformed(text.into(), "NAME://HOST:PORT, such as PLAINTEXT://127.0.0.1:9092");
        let (name, endpoint) = text.split_once("://").ok_or_else(malformed)?;
        let endpoint = Endpoint::parse(endpoint).map_err(|_| malformed())?;
        Ok(Listener { name: name.to_ascii_uppercase(), endpoint })
    };
    value.list().iter().map(parse).collect()
}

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

/// Requires the list to contain exactly one directory.
pub(super) fn only_directory(value: &Value) -> Result<String, ConfigErrorKind> {
    match value.list() {
        [one] => Ok(one.clone()),
        [] => Err("must not be empty".into()),
        [_, ..] => Err("names several directories, but only one is supported".into()),
    }
}
