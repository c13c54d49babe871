//! Reads the counters of Corelog's metrics endpoint.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::error::{Error, Result};

/// Returns the metrics of all shards. On a busy machine, some may miss the deadline of a scrape.
pub(super) fn scrape(port: u16) -> Result<String> {
    for _ in 0..20 {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;

        if values(&response, "corelog_shard_responding").reduce(f64::min) == Some(1.0) {
            return Ok(response);
        }
    }
    Err(Error::Message("not all shards report their metrics".to_owned()))
}

/// Returns the numbers that end the lines with `prefix`.
fn values(text: &str, prefix: &str) -> impl Iterator<Item = f64> {
    text.lines().filter_map(move |line| line.strip_prefix(prefix)?.rsplit(' ').next()?.parse().ok())
}

/// Adds the numbers that end the lines with `prefix`. Fails if there is none.
pub(super) fn sum(text: &str, prefix: &str) -> Result<f64> {
    values(text, prefix).reduce(|sum, value| sum + value).ok_or_else(|| Error::Message(format!("{prefix} is missing")))
}
