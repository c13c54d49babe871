//! Connects the web console to the node: its metrics and the admin server's routes.
//!
//! Pages are built on blocking threads. Their number is bounded, so that health checks and scrapes still get through.

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use corelog_base::metrics::Histogram;
use corelog_console::{Console, Core, PAGES, SAMPLE_INTERVAL, STYLE_SHEET, Sample};
use corelog_wire::api_key::ApiKey;
use tokio::sync::{Mutex, Semaphore};

use super::connections::Client;
use crate::metrics::{MetricsCollector, Phase, ReactorSnapshot, Scraper};

/// Pages that are built at the same time.
pub(super) const THREADS_MAX: usize = 4;
/// Pages that are being built or wait for a thread.
const PAGES_MAX: usize = 16;

#[derive(Clone)]
struct Pages {
    console: Arc<Console>,
    collector: MetricsCollector,
    permits: Arc<Semaphore>,
}

/// Returns the console's routes, and starts sampling for its charts. Must be called within a Tokio runtime.
pub(super) fn start(console: Console, collector: MetricsCollector, scraper: Arc<Mutex<Scraper>>) -> Router {
    let console = Arc::new(console);
    tokio::spawn(sample_loop(Arc::clone(&console), scraper));
    let style_sheet = get(([(header::CONTENT_TYPE, "text/css; charset=utf-8")], STYLE_SHEET.1));
    let routes = PAGES.into_iter().fold(Router::new(), |routes, path| routes.route(path, get(page)));
    let permits = Arc::new(Semaphore::new(PAGES_MAX));
    routes.route(STYLE_SHEET.0, style_sheet).with_state(Pages { console, collector, permits })
}

async fn page(State(pages): State<Pages>, Extension(client): Extension<Client>, request: Request) -> Response {
    let Pages { console, collector, permits } = pages;
    let request = request.map(drop);
    let received = Instant::now();

    if collector.phase() != Phase::Serving {
        return console.unavailable(&request, "The node is starting or stopping.").into_response();
    }
    let Ok(permit) = permits.try_acquire_owned() else {
        return console.unavailable(&request, "The console is busy. Try again shortly.").into_response();
    };

    let response = tokio::task::spawn_blocking(move || {
        let response = console.respond(&request, client.transport, received);
        // The audit log has the address of the node instead.
        if response.status() == StatusCode::UNAUTHORIZED && request.headers().contains_key(header::AUTHORIZATION) {
            tracing::debug!("console login from {} failed", client.address);
        }
        drop(permit);
        response
    });
    response.await.map_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response(), IntoResponse::into_response)
}

/// The counters of one shard that the charts need.
#[derive(Clone)]
struct Counters {
    cpu_us: u64,
    requests: u64,
    records: u64,
    bytes: [u64; 2],
    produce_latency: Histogram,
    /// The gauges. `busy` is `None` if the counters are stale.
    core: Core,
}

impl Counters {
    fn new(reactor: &ReactorSnapshot, is_current: bool) -> Self {
        let shard = &reactor.shard;
        let busy = is_current.then_some(0.0);
        Self {
            cpu_us: reactor.cpu_us,
            requests: shard.requests.iter().map(|(_, api)| api.latency.count()).sum(),
            records: shard.total.records_in,
            bytes: [shard.total.bytes_in, shard.total.bytes_out],
            produce_latency: shard.requests.get(ApiKey::Produce).latency.clone(),
            core: Core { busy, requests: 0.0, replicas: shard.partition_count, connections: reactor.connections },
        }
    }
}

async fn sample_loop(console: Arc<Console>, scraper: Arc<Mutex<Scraper>>) {
    let mut previous: Option<(Instant, Vec<Counters>)> = None;
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let scraper = super::scrape(&scraper).await;
        let shards = scraper.snapshots().filter(|(reactor, _)| reactor.shard.control.is_none());
        let now = Instant::now();
        let current: Vec<_> = shards.map(|(it, is_current)| Counters::new(it, is_current)).collect();

        if let Some((then, before)) = previous.filter(|(_, before)| before.len() == current.len()) {
            console.record(sample(&before, &current, (now - then).as_secs_f64()));
        }
        previous = Some((now, current));
    }
}

fn sample(before: &[Counters], after: &[Counters], seconds: f64) -> Sample {
    let mut sample = Sample::default();
    let mut latency = Histogram::default();
    let rate = |before: u64, after: u64| after.saturating_sub(before) as f64 / seconds;
    for (before, after) in before.iter().zip(after) {
        let requests = rate(before.requests, after.requests);
        let busy = after.core.busy.map(|_| (rate(before.cpu_us, after.cpu_us) / 1e6).min(1.0));
        sample.cores.push(Core { busy, requests, ..after.core });
        sample.requests += requests;
        sample.records += rate(before.records, after.records);
        sample.bytes = [0, 1].map(|way| sample.bytes[way] + rate(before.bytes[way], after.bytes[way]));
        latency.add(&after.produce_latency.since(&before.produce_latency));
    }
    Sample { produce_latency: [0.5, 0.99].map(|part| latency.quantile_us(part).map(|us| us as f64 / 1e6)), ..sample }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_rates_over_the_interval() {
        let mut before = Counters::new(&ReactorSnapshot { cpu_us: 7_000_000, ..Default::default() }, true);
        before.produce_latency.record(1_000_000);
        let mut after = Counters { cpu_us: 8_000_000, requests: 40, records: 400, bytes: [4_000, 8], ..before.clone() };
        after.produce_latency.record(2);
        let stalled = Counters::new(&ReactorSnapshot::default(), false);
        let sample = sample(&[before.clone(), before, stalled.clone()], &[after.clone(), after, stalled], 4.0);
        assert_eq!((sample.bytes, sample.records, sample.requests), ([2_000.0, 4.0], 200.0, 20.0));
        assert_eq!(sample.produce_latency, [Some(2e-6); 2]);
        assert_eq!(Vec::from_iter(sample.cores.iter().map(|core| core.busy)), [Some(0.25), Some(0.25), None]);
    }
}
