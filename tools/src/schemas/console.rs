//! Gives the web console the schemas of the node's own registry, or of an external one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use corelog_console::{DecodedField, RecordDecoder, SchemaError, SchemaSource, SchemaVersion};
use corelog_engine::config::read_properties;
use corelog_http::{Service, Session};
use corelog_schema_client::{Client, Decoder, Error, Format, JsonStyle, Local, Part, Remote, Transport, URL_KEY};
use corelog_wire::record_batch::Record;
use http::{Method, StatusCode};

/// The schemas that a page keeps in memory.
const CACHED_SCHEMAS_MAX: usize = 8;
/// Leaves a page the time to show its records without a registry.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
pub(crate) enum Registry {
    /// Called without HTTP, as the console's visitor.
    Own(Arc<dyn Service>),
    External(Remote),
}

impl Registry {
    /// Reads the client properties of an external registry.
    pub(crate) fn load(path: &str) -> Result<Self, String> {
        let properties = read_properties(path.as_ref()).map_err(|error| error.to_string())?;
        let urls = properties.get(URL_KEY).ok_or_else(|| format!("{URL_KEY} is missing"))?;
        Remote::new(urls, &properties).map(Self::External)
    }
}

/// The requests of one page.
struct Connection<'a> {
    registry: &'a Registry,
    session: &'a mut Session,
}

impl Transport for Connection<'_> {
    fn send(&mut self, method: Method, path: &str, body: &str) -> Result<(u16, Vec<u8>), Error> {
        assert_eq!(method, Method::GET, "the console changes nothing");
        let timeout = self.session.time_left().min(REQUEST_TIMEOUT);
        match self.registry {
            Registry::Own(service) => {
                let page_deadline = std::mem::replace(&mut self.session.deadline, Instant::now() + timeout);
                let response = Local { registry: &**service, session: self.session }.send(method, path, body);
                self.session.deadline = page_deadline;
                response
            }
            Registry::External(remote) => {
                let mut remote = remote.clone();
                remote.timeout = timeout;
                remote.send(method, path, body)
            }
        }
    }
}

fn convert(error: Error) -> SchemaError {
    let status = match error {
        Error::Rejected { status: 403, .. } => StatusCode::FORBIDDEN,
        Error::Rejected { status: 404 | 422, .. } => StatusCode::NOT_FOUND,
        Error::Schema(_) => StatusCode::UNPROCESSABLE_ENTITY,
        Error::Rejected { .. } | Error::Unreachable(_) | Error::Protocol(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    SchemaError { status, message: error.to_string() }
}

impl SchemaSource for Registry {
    fn applies_acls(&self) -> bool {
        matches!(self, Self::Own(_))
    }

    fn subjects(&self, session: &mut Session) -> Result<Vec<String>, SchemaError> {
        Client(&mut Connection { registry: self, session }).subjects().map_err(convert)
    }

    fn version(&self, session: &mut Session, subject: &str, number: Option<i32>) -> Result<SchemaVersion, SchemaError> {
        let mut connection = Connection { registry: self, session };
        let mut client = Client(&mut connection);
        let all = client.versions(subject).map_err(convert)?;
        let version = client.version(subject, number).map_err(convert)?;

        let definition = version.definition;
        let references = definition.references.into_iter().map(|it| (it.name, it.subject, it.version)).collect();
        Ok(SchemaVersion {
            all,
            number: version.number,
            id: version.id,
            format: definition.format.name(),
            is_json: definition.format != Format::Protobuf,
            text: definition.text,
            references,
        })
    }

    fn decoder(&self) -> Box<dyn RecordDecoder + '_> {
        Box::new(PageDecoder { registry: self, decoder: Decoder::new(CACHED_SCHEMAS_MAX, JsonStyle::Plain) })
    }
}

struct PageDecoder<'a> {
    registry: &'a Registry,
    decoder: Decoder,
}

impl RecordDecoder for PageDecoder<'_> {
    fn decode(
        &mut self,
        session: &mut Session,
        topic: &str,
        record: &Record<'_>,
        is_key: bool,
    ) -> Result<Option<DecodedField>, SchemaError> {
        let mut connection = Connection { registry: self.registry, session };
        let part = if is_key { Part::Key } else { Part::Value };
        let decoded = self.decoder.decode(&mut Client(&mut connection), topic, record, part);
        let Some(decoded) = decoded.map_err(convert)? else { return Ok(None) };

        let schema = format!("{} schema {}", decoded.format.name(), decoded.id);
        Ok(Some(DecodedField { schema, json: decoded.json }))
    }
}
