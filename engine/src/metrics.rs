//! Collects metrics from the shards and encodes them for Prometheus. [`crate::admin`] serves the result.
//!
//! Reactors and shards keep plain thread-local counters and copy them only when scraped.
//!
//! Invariants:
//! - A reactor never waits for the scraper, and the scraper waits for a reactor for at most a second.
//! - The number of time series is bounded.

mod aggregator;
mod collector;
mod families;
mod process;
mod scraper;

pub(crate) use collector::Scrape;
pub use collector::{MetricsCollector, Phase, ReactorSnapshot};
pub(crate) use scraper::{Scope, Scraper};
