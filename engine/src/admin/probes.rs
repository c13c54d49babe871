//! The probes `/readyz`, `/in-sync` and `/safe-to-stop`. The last two pass only on a node that is ready.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{MethodRouter, get};
use corelog_base::metrics::RestartStats;
use tokio::sync::Mutex;

use super::scrape;
use crate::metrics::{Phase, Scope, Scraper};

/// The text of a passed probe, or the reason for its failure.
type Verdict = Result<String, String>;

pub(super) fn router() -> Router<Arc<Mutex<Scraper>>> {
    Router::new()
        .route("/readyz", probe("ready", |scraper| check_ready(scraper).map(|()| String::new())))
        .route("/in-sync", probe("in sync", check_in_sync))
        .route("/safe-to-stop", probe("safe to stop", check_safe_to_stop))
}

/// Responds with `state` and the remarks of `check`, or with `not`, `state` and its reason.
fn probe(state: &'static str, check: fn(&Scraper) -> Verdict) -> MethodRouter<Arc<Mutex<Scraper>>> {
    get(move |State(scraper): State<Arc<Mutex<Scraper>>>| async move {
        match check(&*scrape(&scraper, Scope::Local).await) {
            Ok(remarks) => (StatusCode::OK, format!("{state}{remarks}\n")),
            Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("not {state}: {reason}\n")),
        }
    })
}

fn check_ready(scraper: &Scraper) -> Result<(), String> {
    let unresponsive: Vec<_> = scraper.unresponsive_shards().map(|shard| shard.to_string()).collect();
    let is_isolated = scraper.snapshots().any(|(reactor, _)| reactor.shard.control.is_some_and(|it| it.is_isolated));
    let without_keys = scraper.listener_without_keys().map(|name| format!("listener {name} has no keys from its JWKS"));
    let reason = match scraper.phase() {
        Phase::Recovering => "the data directory is being recovered",
        Phase::Discovering => "waiting for the seeds to respond",
        Phase::Joining => "waiting to register with the active controller",
        Phase::Stopping => "the broker is stopping",
        Phase::Serving if is_isolated => "this node is cut off from the cluster, or the metadata quorum is lost",
        Phase::Serving if let Some(reason) = &without_keys => reason,
        Phase::Serving if unresponsive.is_empty() => return Ok(()),
        Phase::Serving => &format!("no response from shard {}", unresponsive.join(", ")),
    };
    Err(reason.to_owned())
}

/// Returns the statistics of a ready node whose metadata is current.
fn restart_stats(scraper: &Scraper) -> Result<RestartStats, String> {
    check_ready(scraper)?;
    match scraper.snapshots().find_map(|(reactor, _)| reactor.shard.control) {
        Some(control) if control.controller_id.is_some() => Ok(control.restart),
        _ => Err("there is no active controller".to_owned()),
    }
}

fn check_in_sync(scraper: &Scraper) -> Verdict {
    match restart_stats(scraper)? {
        RestartStats { is_fenced: true, .. } => Err("the broker is fenced".to_owned()),
        RestartStats { lagging_replicas: count @ 1.., .. } => Err(format!("replicas outside their ISR: {count}")),
        RestartStats { .. } => Ok(String::new()),
    }
}

fn check_safe_to_stop(scraper: &Scraper) -> Verdict {
    let stats = restart_stats(scraper)?;
    if stats.is_quorum_dependent {
        return Err("the metadata quorum would lose its majority".to_owned());
    }
    if stats.dependent_partitions > 0 {
        return Err(format!("partitions that would be offline or under min ISR: {}", stats.dependent_partitions));
    }

    let mut remarks = String::new();
    if stats.partitions_without_spare > 0 {
        remarks += &format!(
            "; partitions without a spare replica, which will refuse writes: {}",
            stats.partitions_without_spare
        );
    }
    if stats.is_quorum_without_spare {
        remarks += "; the metadata quorum has no spare voter, and will be unavailable";
    }
    Ok(remarks)
}
