//! Connects the web console to the admin server's routes.
//!
//! Pages are built on blocking threads. Their number is bounded, so that health checks and scrapes still get through.

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use corelog_http::WebConsole;
use tokio::sync::Semaphore;

use super::connections::Client;
use crate::metrics::{MetricsCollector, Phase};

/// Pages that are built at the same time.
pub(super) const THREADS_MAX: usize = 4;
/// Pages that are being built or wait for a thread.
const PAGES_MAX: usize = 16;

#[derive(Clone)]
struct Pages {
    console: Arc<dyn WebConsole>,
    collector: MetricsCollector,
    permits: Arc<Semaphore>,
}

pub(super) fn router(console: Arc<dyn WebConsole>, collector: MetricsCollector) -> Router {
    let (style_path, style) = console.style_sheet();
    let style_sheet = get(([(header::CONTENT_TYPE, "text/css; charset=utf-8")], style));
    let routes = console.pages().iter().fold(Router::new(), |routes, path| routes.route(path, get(page)));
    let permits = Arc::new(Semaphore::new(PAGES_MAX));
    routes.route(style_path, style_sheet).with_state(Pages { console, collector, permits })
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
