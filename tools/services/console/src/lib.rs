//! The read-only web console: server-rendered pages, built from Kafka requests.
//!
//! Invariants:
//! - Requests are sent with the visitor's credentials, so the broker's authorizer decides about every page.
//! - No request changes the cluster. This excludes FindCoordinator, which can create an internal topic.
//! - Text from the cluster or the URL reaches a page only through an escaping template.
//! - The console keeps no state of a visitor. The position of a search or a live tail is in its URL.
//! - The rows, bytes and time of a page are bounded. A broker that does not respond causes a warning, not an error.

mod charts;
mod clients;
mod configs;
mod format;
mod groups;
mod migration;
mod node;
mod overview;
mod page;
mod records;
mod schemas;
mod security;
mod session;
mod table;
mod topics;
mod transactions;

use std::sync::Arc;
use std::time::Instant;

use corelog_http::{Access, CHALLENGE, Gate, LoggedIn, Transport, WebConsole};
use http::{HeaderValue, Request, Response, StatusCode, header};

pub use schemas::{DecodedField, RecordDecoder, SchemaError, SchemaSource, SchemaVersion};

use page::{Layout, PageError, Query};
use records::ScanLimiter;
use session::{PAGE_TIMEOUT, Session};

/// The paths of the pages. All are in one directory and link to each other relatively, so a proxy may add a prefix.
pub const PAGES: [&str; 18] = [
    "/",
    "/node",
    "/configs",
    "/topics",
    "/topic",
    "/records",
    "/search",
    "/tail",
    "/groups",
    "/group",
    "/clients",
    "/subjects",
    "/subject",
    "/transactions",
    "/acls",
    "/users",
    "/quotas",
    "/migration",
];

/// The path and text of the style sheet, which needs no login.
pub const STYLE_SHEET: (&str, &str) = ("/console.css", include_str!("../templates/console.css"));

const CONTENT_SECURITY_POLICY: &str =
    "default-src 'none'; style-src 'self'; img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// The console of one node.
#[derive(Debug)]
pub struct Console {
    node_id: i32,
    gate: Gate,
    scans: ScanLimiter,
    schemas: Option<Arc<dyn SchemaSource>>,
}

impl Console {
    /// Creates the console of the node `node_id`. With `schemas`, it shows subjects and decodes records.
    pub fn new(node_id: i32, access: Access, schemas: Option<Arc<dyn SchemaSource>>) -> Self {
        Self { node_id, gate: Gate::new(access, Session::client_config()), scans: ScanLimiter::default(), schemas }
    }
}

impl WebConsole for Console {
    fn pages(&self) -> &'static [&'static str] {
        &PAGES
    }

    fn style_sheet(&self) -> (&'static str, &'static str) {
        STYLE_SHEET
    }

    fn respond(&self, request: &Request<()>, transport: Transport, received: Instant) -> Response<String> {
        let query = Query::parse(request.uri());
        let schemas = self.schemas.as_deref();
        let mut layout = Layout::new(self.node_id, &query);
        layout.has_schemas = schemas.is_some();
        let admitted = self.gate.admit(request.headers(), transport, received + PAGE_TIMEOUT);
        let body = admitted.map_err(|denial| PageError::new(denial.status, denial.message)).and_then(|kafka| {
            let mut session = Session::new(kafka);
            let body = match query.path() {
                "/node" => node::describe(&mut session, &query),
                "/configs" => configs::list(&mut session, &query),
                "/topics" => topics::list(&mut session, &query),
                "/topic" => topics::describe(&mut session, &query),
                "/records" => records::browse(&mut session, &query, schemas),
                "/search" => records::search::show(&mut session, &query, schemas, &self.scans),
                "/tail" => records::tail::show(&mut session, &query, schemas, &self.scans),
                "/groups" => groups::list(&mut session, &query),
                "/group" => groups::describe(&mut session, &query),
                "/clients" => clients::list(&mut session, &query),
                "/subjects" => schemas::list(&mut session, &query, schemas),
                "/subject" => schemas::describe(&mut session, &query, schemas),
                "/transactions" => transactions::list(&mut session, &query),
                "/acls" => security::acls(&mut session, &query),
                "/users" => security::users(&mut session, &query),
                "/quotas" => security::quotas(&mut session, &query),
                "/migration" => migration::show(&mut session, &query),
                _ => overview::show(&mut session, &query),
            };
            layout.user = session.kafka.user;
            layout.warnings = session.warnings;
            layout.next_step = session.next_step;
            body
        });

        let has_logged_in = layout.user.is_some();
        let mut response = html(layout.finish(body));
        if has_logged_in {
            response.extensions_mut().insert(LoggedIn);
        }
        response
    }

    fn unavailable(&self, request: &Request<()>, reason: &str) -> Response<String> {
        html(Layout::new(self.node_id, &Query::parse(request.uri())).finish(Err(PageError::unavailable(reason))))
    }
}

fn html((status, body): (StatusCode, String)) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let challenge = (header::WWW_AUTHENTICATE, CHALLENGE);
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    ];
    for (name, value) in headers.into_iter().chain((status == StatusCode::UNAUTHORIZED).then_some(challenge)) {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
