//! Parsing of a request's method, path, query and body.

use corelog_schema::framing::Guid;
use http::header::CONTENT_TYPE;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;

use crate::definition::{Document, Object};
use crate::error::{Code, Result};
use crate::footprint::structure_bytes;
use crate::subject::{DEFAULT_CONTEXT, Subject};

/// Limit on the body of a config or mode.
const SETTINGS_BYTES_MAX: usize = 64 << 10;
/// Limit on the [`structure_bytes`] of a body. The most references that a schema may have take about a third.
const STRUCTURE_BYTES_MAX: usize = 4 << 20;

/// A version in a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Selector {
    Latest,
    Number(i32),
}

impl Selector {
    fn parse(text: &str) -> Result<Self> {
        match text.trim().parse() {
            Ok(-1) => Ok(Self::Latest),
            Ok(number) if number > 0 => Ok(Self::Number(number)),
            _ if text.trim().eq_ignore_ascii_case("latest") => Ok(Self::Latest),
            _ => Err(Code::InvalidVersion.with("A version is a number from 1 to 2^31-1, or \"latest\".")),
        }
    }
}

/// An endpoint, with the parameters from its path and body.
#[derive(Debug)]
pub(crate) enum Route {
    Root,
    ServerVersion,
    Deployment,
    Associations,
    Types,
    Contexts,
    Schemas,
    ById(i32),
    TextById(i32),
    SubjectsById(i32),
    VersionsById(i32),
    ByGuid(Guid),
    IdsByGuid(Guid),
    Subjects,
    Versions(Subject),
    Version(Subject, Selector),
    VersionText(Subject, Selector),
    ReferencedBy(Subject, Selector),
    LatestWithMetadata(Subject),
    LookUp(Subject, Document),
    Register(Subject, Document),
    /// Without a version, against those that a registration would be checked against.
    Compatibility(Subject, Option<Selector>, Document),
    DeleteSubject(Subject),
    DeleteVersion(Subject, Selector),
    Config(Subject),
    SetConfig(Subject, Object),
    DeleteConfig(Subject),
    Mode(Subject),
    SetMode(Subject, Object),
    DeleteMode(Subject),
}

/// The query of a request.
#[derive(Debug)]
pub(crate) struct Query {
    /// The context of unqualified subjects. A path that starts with `/contexts/NAME` sets it.
    pub(crate) context: String,
    /// The parameter `subject`, or without it the context.
    pub(crate) subject: Subject,
    pairs: Vec<(String, String)>,
}

impl Query {
    fn parse(text: &str, context: String) -> Self {
        let pairs: Vec<_> = form_urlencoded::parse(text.as_bytes()).into_owned().collect();
        let subject = pairs.iter().find(|(key, _)| key == "subject").map_or("", |(_, value)| value);
        Self { subject: Subject::parse(subject, &context), context, pairs }
    }

    pub(crate) fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.pairs.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn get(&self, name: &'static str) -> Option<&str> {
        self.all(name).next()
    }

    /// Python's client writes `True`.
    pub(crate) fn flag(&self, name: &'static str) -> bool {
        self.get(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Applies `offset` and `limit`. A negative limit is none.
    pub(crate) fn page<I: Iterator>(&self, items: I) -> impl Iterator<Item = I::Item> + use<I> {
        let number = |name| self.get(name).and_then(|value| value.parse().ok());
        items.skip(number("offset").unwrap_or(0)).take(number("limit").unwrap_or(usize::MAX))
    }
}

#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) route: Route,
    pub(crate) query: Query,
}

impl Request {
    pub(crate) fn parse<B: AsRef<[u8]>>(request: &http::Request<B>) -> Result<Self> {
        // The path is split first, because a subject may contain an escaped slash.
        let mut segments = Vec::new();
        for segment in request.uri().path().split('/').filter(|segment| !segment.is_empty()) {
            let decoded = percent_decode_str(segment).decode_utf8();
            segments.push(decoded.map_err(|_| Code::BadRequest.with("The path is not UTF-8."))?);
        }
        let segments: Vec<&str> = segments.iter().map(|segment| &**segment).collect();

        let (context, path) = match &segments[..] {
            ["contexts", name, path @ ..] => (context_name(name)?, path),
            path => (DEFAULT_CONTEXT.to_owned(), path),
        };
        let query = Query::parse(request.uri().query().unwrap_or_default(), context);

        let route_for = |method: &str| route(method, path, &query.context, request);
        if let Some(route) = route_for(request.method().as_str())? {
            return Ok(Self { route, query });
        }
        if ["GET", "POST"].into_iter().all(|method| matches!(route_for(method), Ok(None))) {
            return Err(Code::UnknownPath.with("The registry has no such path."));
        }
        Err(Code::MethodNotAllowed.with("The path does not allow this method."))
    }
}

/// Accepts `NAME`, `.NAME` and `:.NAME:`.
fn context_name(text: &str) -> Result<String> {
    let name = text.trim_matches(':');
    if name.contains(':') {
        return Err(Code::InvalidSubject.with("The name of a context has no colon."));
    }
    Ok(format!(".{}", name.strip_prefix('.').unwrap_or(name)))
}

fn route<B: AsRef<[u8]>>(
    method: &str,
    path: &[&str],
    context: &str,
    request: &http::Request<B>,
) -> Result<Option<Route>> {
    let subject = |text: &str| Subject::parse(text, context);
    let scope = |rest: &[&str]| subject(rest.first().unwrap_or(&""));
    let version = Selector::parse;
    let id = |text: &str| text.parse().map_err(|_| Code::SchemaNotFound.with("A schema id is a number."));
    let guid = |text: &str| Guid::parse(text).ok_or_else(|| Code::SchemaNotFound.with("A GUID is a UUID."));
    let document = || body(request, usize::MAX);
    let settings = || body(request, SETTINGS_BYTES_MAX);

    Ok(Some(match (method, path) {
        ("GET", []) => Route::Root,
        ("GET", ["v1", "metadata", "version"]) => Route::ServerVersion,
        ("GET", ["v1", "metadata", "deployment"]) => Route::Deployment,
        ("GET", ["associations", "resources" | "subjects", ..]) => Route::Associations,
        ("GET", ["contexts"]) => Route::Contexts,

        ("GET", ["schemas"]) => Route::Schemas,
        ("GET", ["schemas", "types"]) => Route::Types,
        ("GET", ["schemas", "ids", i]) => Route::ById(id(i)?),
        ("GET", ["schemas", "ids", i, "schema"]) => Route::TextById(id(i)?),
        ("GET", ["schemas", "ids", i, "subjects"]) => Route::SubjectsById(id(i)?),
        ("GET", ["schemas", "ids", i, "versions"]) => Route::VersionsById(id(i)?),
        ("GET", ["schemas", "guids", g]) => Route::ByGuid(guid(g)?),
        ("GET", ["schemas", "guids", g, "ids"]) => Route::IdsByGuid(guid(g)?),

        ("GET", ["subjects"]) => Route::Subjects,
        ("POST", ["subjects", s]) => Route::LookUp(subject(s), document()?),
        ("DELETE", ["subjects", s]) => Route::DeleteSubject(subject(s)),
        ("GET", ["subjects", s, "metadata"]) => Route::LatestWithMetadata(subject(s)),
        ("GET", ["subjects", s, "versions"]) => Route::Versions(subject(s)),
        ("POST", ["subjects", s, "versions"]) => Route::Register(subject(s), document()?),
        ("GET", ["subjects", s, "versions", v]) => Route::Version(subject(s), version(v)?),
        ("DELETE", ["subjects", s, "versions", v]) => Route::DeleteVersion(subject(s), version(v)?),
        ("GET", ["subjects", s, "versions", v, "schema"]) => Route::VersionText(subject(s), version(v)?),
        ("GET", ["subjects", s, "versions", v, "referencedby"]) => Route::ReferencedBy(subject(s), version(v)?),

        ("POST", ["compatibility", "subjects", s, "versions"]) => Route::Compatibility(subject(s), None, document()?),
        ("POST", ["compatibility", "subjects", s, "versions", v]) => {
            Route::Compatibility(subject(s), Some(version(v)?), document()?)
        }

        ("GET", ["config", rest @ ..]) if rest.len() < 2 => Route::Config(scope(rest)),
        ("PUT", ["config", rest @ ..]) if rest.len() < 2 => Route::SetConfig(scope(rest), settings()?),
        ("DELETE", ["config", rest @ ..]) if rest.len() < 2 => Route::DeleteConfig(scope(rest)),
        ("GET", ["mode", rest @ ..]) if rest.len() < 2 => Route::Mode(scope(rest)),
        ("PUT", ["mode", rest @ ..]) if rest.len() < 2 => Route::SetMode(scope(rest), settings()?),
        ("DELETE", ["mode", rest @ ..]) if rest.len() < 2 => Route::DeleteMode(scope(rest)),
        _ => return Ok(None),
    }))
}

fn body<T: DeserializeOwned, B: AsRef<[u8]>>(request: &http::Request<B>, bytes_max: usize) -> Result<T> {
    // A web page can post forms and plain text to any address, but not these types.
    let content_type = request.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let media_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    if !matches!(media_type.strip_prefix("application/"), Some(it) if it.ends_with("json") || it == "octet-stream") {
        return Err(Code::UnsupportedMediaType.with("The Content-Type must be application/vnd.schemaregistry.v1+json."));
    }

    let body = request.body().as_ref();
    if body.len() > bytes_max {
        return Err(Code::TooLarge.with(format_args!("The body may have at most {bytes_max} bytes.")));
    }
    if structure_bytes(body) > STRUCTURE_BYTES_MAX {
        return Err(Code::TooLarge.with("The body has too many objects, members and items."));
    }
    serde_json::from_slice(body).map_err(|error| Code::BadRequest.with(format_args!("Invalid body: {error}")))
}
