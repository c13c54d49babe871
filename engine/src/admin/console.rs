//! Connects the web console to the admin server's routes.
//!
//! Pages are built on blocking threads. Their number is bounded, so that health checks and scrapes still get through.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use corelog_http::{LoggedIn, WebConsole};
use tokio::time::timeout;

use super::connections::Client;
use super::logins::{FairSemaphore, audit_login};
use crate::audit::Audit;
use crate::metrics::{MetricsCollector, Phase};
use crate::panics::contain_blocking;

/// Pages that are built at the same time.
pub(super) const THREADS_MAX: usize = 4;
/// Limit on the wait for a thread.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
struct Pages {
    console: Arc<dyn WebConsole>,
    collector: MetricsCollector,
    permits: Arc<FairSemaphore>,
    audit: Audit,
}

pub(super) fn router(console: Arc<dyn WebConsole>, collector: MetricsCollector) -> Router {
    let (style_path, style) = console.style_sheet();
    let style_sheet = get(([(header::CONTENT_TYPE, "text/css; charset=utf-8")], style));
    let routes = console.pages().iter().fold(Router::new(), |routes, path| routes.route(path, get(page)));
    let permits = Arc::new(FairSemaphore::new(THREADS_MAX, THREADS_MAX));
    routes.route(style_path, style_sheet).with_state(Pages {
        console,
        collector,
        permits,
        audit: Audit::new("console"),
    })
}

async fn page(State(pages): State<Pages>, Extension(client): Extension<Client>, request: Request) -> Response {
    let Pages { console, collector, permits, audit } = pages;
    let request = request.map(drop);
    let received = Instant::now();

    if collector.phase() != Phase::Serving {
        return console.unavailable(&request, "The node is starting or stopping.").into_response();
    }
    let Ok(permit) = client.while_waiting(timeout(QUEUE_TIMEOUT, permits.acquire(client.address.ip()))).await else {
        return console.unavailable(&request, "The console is busy. Try again shortly.").into_response();
    };

    let response = contain_blocking(move || {
        let response = console.respond(&request, client.transport, received);
        let has_logged_in = response.extensions().get::<LoggedIn>().is_some();
        if has_logged_in || response.status() == StatusCode::UNAUTHORIZED {
            audit_login(&audit, &client, request.headers(), has_logged_in);
        }
        drop(permit);
        response
    });
    response.await.map_or_else(|| StatusCode::INTERNAL_SERVER_ERROR.into_response(), IntoResponse::into_response)
}
