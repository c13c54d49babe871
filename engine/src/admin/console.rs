//! Connects the web console to the node: its listeners, its metrics and the admin server's routes.
//!
//! Pages are built on blocking threads. Their number is bounded, so that health checks and scrapes still get through.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use corelog_base::config::{BrokerConfig, TlsRole};
use corelog_base::metrics::Histogram;
use corelog_base::types::ListenerId;
use corelog_console::{Access, Console, Core, Listener, PAGES, SAMPLE_INTERVAL, STYLE_SHEET, Sample, TlsSource};
use corelog_wire::api_key::ApiKey;
use tokio::sync::{Mutex, Semaphore};

use super::connections::Client;
use crate::metrics::{MetricsCollector, Phase, ReactorSnapshot, Scraper};
use crate::tls::TlsService;

/// Pages that are built at the same time.
pub(super) const THREADS_MAX: usize = 4;
/// Pages that are being built or wait for a thread.
const PAGES_MAX: usize = 16;

/// Creates the console of a node. `bound` and `advertised` have an entry for each client listener that it serves.
///
/// If any listener authenticates clients, visitors must log in, even if another listener is open.
pub(crate) fn configure(
    config: &BrokerConfig,
    bound: &[SocketAddr],
    advertised: &[(String, u16)],
    tls: &TlsService,
) -> Console {
    let tls_settings = config.tls_listeners();
    let sasl = config.sasl_listeners().expect("the configuration is valid");
    let client_auth = |index: usize| {
        let settings = tls_settings.iter().find(|it| it.role == TlsRole::Client(ListenerId(index as u8)));
        settings.and_then(|it| it.values.get("ssl.client.auth")).map_or("none", String::as_str)
    };
    let listener = |index: usize| {
        let mut socket = bound[index];
        if socket.ip().is_unspecified() {
            socket.set_ip(if socket.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
        }
        let tls = tls.find(|role| *role == TlsRole::Client(ListenerId(index as u8))).cloned();
        let tls = tls.map(|tls| Box::new(move || tls.current().anonymous_client()) as TlsSource);
        Listener { advertised: advertised[index].clone(), socket, tls }
    };
    // The other nodes are most likely to be reachable on the inter-broker listener.
    let inter_broker =
        config.explicit("inter.broker.listener.name").or(config.explicit("security.inter.broker.protocol"));
    let inter_broker = inter_broker.unwrap_or("PLAINTEXT".into());
    let mut order: Vec<_> = (0..bound.len()).collect();
    order.sort_by_key(|index| !config.listeners.get(ListenerId(*index as u8)).name.eq_ignore_ascii_case(&inter_broker));
    let logins = order.iter().filter(|index| client_auth(**index) != "required").filter_map(|index| {
        Some((listener(*index), sasl[*index].as_ref()?.mechanisms.iter().map(|(mechanism, _)| *mechanism).collect()))
    });
    let logins: Vec<_> = logins.collect();
    let access = match order.first() {
        None => Access::Refused("This node is a dedicated controller. Open the console of a broker."),
        Some(_) if !logins.is_empty() => Access::Sasl(logins),
        Some(_) if order.iter().any(|index| client_auth(*index) != "none") => Access::Refused(
            "The broker authenticates clients with certificates, which the console cannot present on your behalf. \
             Add a SASL listener to use the console.",
        ),
        Some(first) => Access::Anonymous { listener: listener(*first), has_acls: config.authorizer.is_enabled },
    };
    Console::new(config.node_id, access)
}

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
