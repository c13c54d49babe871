//! The endpoints. Each is a function from the store and a request to a [`Plan`], and changes nothing itself.

mod candidate;
mod compatibility;
mod delete;
mod describe;
mod level;
mod parse;
mod register;
mod schemas;
mod settings;
mod subjects;

use corelog_schema::Format;
use serde_json::{Value, json};

use crate::error::Result;
use crate::record::Record;
use crate::request::{Request, Route};
use crate::store::{Store, Stored};

const AT_HAND_BYTES_MAX: usize = 64 << 10;
const TYPICAL_BODY_BYTES: usize = 1 << 10;

/// The result of a request.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The records that must directly follow those in the store for the response to be true.
    pub(crate) records: Vec<Record>,
    pub(crate) body: String,
}

impl Plan {
    fn write(records: Vec<Record>, body: &Value) -> Self {
        // `to_string` would reallocate about seven times for a typical schema.
        let mut bytes = Vec::with_capacity(TYPICAL_BODY_BYTES);
        serde_json::to_writer(&mut bytes, body).expect("a value is serializable");
        Self { records, body: String::from_utf8(bytes).expect("JSON is UTF-8") }
    }

    fn read(body: &Value) -> Self {
        Self::write(Vec::new(), body)
    }

    fn text(body: String) -> Self {
        Self { records: Vec::new(), body }
    }
}

/// Returns whether the response is the same for every store and every user.
pub(crate) fn is_constant(route: &Route) -> bool {
    matches!(route, Route::Root | Route::ServerVersion | Route::Deployment | Route::Associations | Route::Types)
}

/// Returns whether planning parses a schema, and does not cache the result.
pub(crate) fn is_expensive(Request { route, query }: &Request) -> bool {
    matches!(route, Route::LookUp(..) | Route::Register(..) | Route::Compatibility(..))
        || query.get("format") == Some("resolved")
}

/// Returns whether the request can only make the store smaller.
pub(crate) fn is_delete(route: &Route) -> bool {
    matches!(route, Route::DeleteSubject(_) | Route::DeleteVersion(..) | Route::DeleteConfig(_) | Route::DeleteMode(_))
}

/// Returns the schema of a look-up whose response only a permanent delete can change.
pub(crate) fn settled<'a>(store: &'a Store, Request { route, query }: &Request) -> Option<&'a Stored> {
    match route {
        Route::ById(id) | Route::TextById(id) => schemas::exact(store, &query.subject, *id).map(|uses| &*uses.schema),
        Route::ByGuid(guid) => store.by_guid(*guid).next().map(|(_, schema)| schema),
        _ => None,
    }
}

/// Returns whether the response to a look-up of `schema` takes only a few microseconds.
pub(crate) fn is_at_hand(schema: &Stored, Request { query, .. }: &Request) -> bool {
    let needs_descriptor = query.get("format") == Some("serialized") && schema.definition.format == Format::Protobuf;
    schema.definition.text.len() <= AT_HAND_BYTES_MAX && (!needs_descriptor || schema.descriptor.get().is_some())
}

pub(crate) fn plan(store: &Store, Request { route, query }: &Request) -> Result<Plan> {
    let target = |subject| settings::resolve_alias(store, subject);
    match route {
        Route::Root => Ok(Plan::read(&json!({}))),
        Route::ServerVersion => Ok(Plan::read(&json!({"version": env!("CARGO_PKG_VERSION"), "commitId": "corelog"}))),
        Route::Deployment => Ok(Plan::read(&json!({"attributes": []}))),
        // Serializers then derive the subject from the topic.
        Route::Associations => Ok(Plan::read(&json!([]))),
        Route::Types => Ok(Plan::read(&json!(Format::ALL.map(Format::name)))),

        Route::Contexts => Ok(subjects::contexts(store, query)),
        Route::Schemas => schemas::list(store, query),
        Route::ById(id) => schemas::by_id(store, query, *id),
        Route::TextById(id) => schemas::text_by_id(store, query, *id),
        Route::SubjectsById(id) => schemas::subjects_by_id(store, query, *id),
        Route::VersionsById(id) => schemas::versions_by_id(store, query, *id),
        Route::ByGuid(guid) => schemas::by_guid(store, query, *guid),
        Route::IdsByGuid(guid) => schemas::ids_by_guid(store, *guid),

        Route::Subjects => Ok(subjects::list(store, query)),
        Route::Versions(subject) => subjects::versions(store, query, &target(subject)),
        Route::Version(subject, selector) => subjects::version(store, query, &target(subject), *selector),
        Route::VersionText(subject, selector) => subjects::text(store, query, &target(subject), *selector),
        Route::ReferencedBy(subject, selector) => subjects::referenced_by(store, query, &target(subject), *selector),
        Route::LatestWithMetadata(subject) => subjects::latest_with_metadata(store, query, &target(subject)),

        Route::LookUp(subject, document) => register::look_up(store, query, &target(subject), document),
        Route::Register(subject, document) => register::register(store, query, &target(subject), document),
        Route::Compatibility(subject, selector, document) => {
            compatibility::test(store, query, &target(subject), *selector, document)
        }

        Route::DeleteSubject(subject) => delete::subject(store, query, &target(subject)),
        Route::DeleteVersion(subject, selector) => delete::version(store, query, &target(subject), *selector),

        Route::Config(scope) => settings::config(store, query, scope),
        Route::SetConfig(scope, changes) => settings::set_config(store, scope, changes),
        Route::DeleteConfig(scope) => settings::delete_config(store, scope),
        Route::Mode(scope) => settings::mode(store, query, scope),
        Route::SetMode(scope, body) => settings::set_mode(store, query, scope, body),
        Route::DeleteMode(scope) => settings::delete_mode(store, scope),
    }
}
