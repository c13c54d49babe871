//! The interface of the web console.

use std::time::{Duration, Instant};

use http::{Request, Response};

use crate::access::Transport;

/// Interval between the load samples that a node takes for the console's charts.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The samples that a node must keep for the longest time range.
pub const SAMPLES_MAX: usize = 3_600 / SAMPLE_INTERVAL.as_secs() as usize;

/// An extension of a response, which tells that the credentials of the request were accepted.
#[derive(Clone, Copy, Debug)]
pub struct LoggedIn;

/// The HTML pages that a node serves at its metrics address.
pub trait WebConsole: Send + Sync {
    /// Returns the paths of the pages.
    fn pages(&self) -> &'static [&'static str];

    /// Returns the path and text of the style sheet, which needs no login.
    fn style_sheet(&self) -> (&'static str, &'static str);

    /// Builds the response to a GET request for one of the pages. Blocks until at most 10 s after `received`, plus the time
    /// of DNS lookups.
    fn respond(&self, request: &Request<()>, transport: Transport, received: Instant) -> Response<String>;

    /// Builds a page with status 503 that gives `reason`.
    fn unavailable(&self, request: &Request<()>, reason: &str) -> Response<String>;
}
