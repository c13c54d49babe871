//! The use of a schema registry by `corelog schema`, `produce`, `consume` and the web console.
//!
//! `no_schemas.rs` replaces this module in a build without the feature `registry`.

pub(crate) mod console;

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::OnceLock;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use corelog_schema_client::{Client, Decoder, Encoder, Error, JsonStyle, Part, Remote, URL_KEY};
use corelog_wire::record_batch::Record;

use crate::connect::Connect;
use crate::denial::token_principal;
use crate::exit::Failure;

const DEFAULT_URL: &str = "http://127.0.0.1:8081";
const CACHED_SCHEMAS_MAX: usize = 1_000;

/// The principal with which this command uses the registry.
static PRINCIPAL: OnceLock<String> = OnceLock::new();

/// The address of a registry.
#[derive(Debug, Args)]
pub(crate) struct RegistryUrl {
    /// Comma-separated URLs of the schema registry. Its credentials and TLS settings are in --command-config [default:
    /// schema.registry.url there, or http://127.0.0.1:8081]
    #[arg(long, value_name = "URL", env = "CORELOG_SCHEMA_REGISTRY", hide_env_values = true, global = true)]
    #[allow(rustdoc::bare_urls, reason = "this is help text")]
    schema_registry: Option<String>,
}

impl RegistryUrl {
    pub(crate) fn remote(&self, connect: &Connect) -> Result<Remote, Failure> {
        let properties = connect.properties();
        let urls = self.schema_registry.as_ref().or(properties.get(URL_KEY)).map_or(DEFAULT_URL, String::as_str);
        let mut remote = Remote::new(urls, &properties).map_err(Failure::new)?;
        remote.timeout = connect.timeout();

        PRINCIPAL.get_or_init(|| match (remote.user(), remote.bearer_token()) {
            (Some(user), _) => format!("User:{user}"),
            (None, Some(token)) => token_principal(token),
            (None, None) => "a request without basic.auth.user.info in --command-config".to_owned(),
        });
        Ok(remote)
    }
}

/// Describes an error, with the option that may fix it.
pub(crate) fn explain(error: &Error) -> String {
    match error {
        Error::Unreachable(_) => format!("{error}; see --schema-registry"),
        Error::Rejected { status: 401, .. } => {
            "the schema registry needs a valid basic.auth.user.info=USER:PASSWORD in --command-config".to_owned()
        }
        // The registry's message names the operation.
        Error::Rejected { status: 403, .. } => match PRINCIPAL.get() {
            Some(principal) => format!("{error}; access was denied to {principal}"),
            None => error.to_string(),
        },
        Error::Rejected { .. } | Error::Protocol(_) | Error::Schema(_) => error.to_string(),
    }
}

/// `SUBJECT` or `SUBJECT@VERSION`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SubjectVersion {
    pub(crate) subject: String,
    pub(crate) version: Option<i32>,
}

impl SubjectVersion {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        // A subject may contain `@` too.
        let (subject, version) = match text.rsplit_once('@').map(|(subject, version)| (subject, version.parse())) {
            Some((_, Ok(..=0))) => return Err("versions start at 1".to_owned()),
            Some((subject, Ok(version))) => (subject, Some(version)),
            Some((_, Err(_))) | None => (text, None),
        };
        if subject.is_empty() {
            return Err("the subject is empty".to_owned());
        }
        Ok(Self { subject: subject.to_owned(), version })
    }
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Schema options")]
pub(crate) struct EncodeOptions {
    /// Read each value as JSON, and encode it with this Avro, Protobuf or JSON schema, by default its latest version
    #[arg(long, value_name = "SUBJECT[@VERSION]", value_parser = SubjectVersion::parse)]
    value_schema: Option<SubjectVersion>,
    /// The same for each key
    #[arg(long, value_name = "SUBJECT[@VERSION]", value_parser = SubjectVersion::parse, requires = "key_separator")]
    key_schema: Option<SubjectVersion>,
    /// The Protobuf message of the values [default: the first in the schema]
    #[arg(long, value_name = "NAME", requires = "value_schema")]
    value_message: Option<String>,
    /// The Protobuf message of the keys
    #[arg(long, value_name = "NAME", requires = "key_schema")]
    key_message: Option<String>,
    #[command(flatten)]
    url: RegistryUrl,
    #[arg(skip)]
    key_encoder: Option<Encoder>,
    #[arg(skip)]
    value_encoder: Option<Encoder>,
}

impl EncodeOptions {
    /// Loads the schemas. Must precede [`Self::encode`].
    pub(crate) fn prepare(&mut self, connect: &Connect) -> Result<(), Failure> {
        let load = |schema: &Option<SubjectVersion>, message: &Option<String>| {
            let Some(SubjectVersion { subject, version }) = schema else { return Ok(None) };
            let encoder = Encoder::new(&mut Client(&mut self.url.remote(connect)?), subject, *version, message.clone());
            encoder.map(Some).map_err(|error| Failure::new(format!("cannot load {subject}: {}", explain(&error))))
        };
        self.key_encoder = load(&self.key_schema, &self.key_message)?;
        self.value_encoder = load(&self.value_schema, &self.value_message)?;
        Ok(())
    }

    /// Encodes the key and value that have a schema. Nulls stay as they are.
    pub(crate) fn encode<'a>(&self, [key, value]: [Option<&'a [u8]>; 2]) -> Result<[Option<Cow<'a, [u8]>>; 2], String> {
        let encode = |part: Part, encoder: &Option<Encoder>, contents: Option<&'a [u8]>| match (encoder, contents) {
            (Some(encoder), Some(json)) => match encoder.encode(json) {
                Ok(encoded) => Ok(Some(Cow::Owned(encoded))),
                Err(error) => Err(format!("the {} does not match its schema: {error}", part.name())),
            },
            (None, _) | (_, None) => Ok(contents.map(Cow::Borrowed)),
        };
        Ok([encode(Part::Key, &self.key_encoder, key)?, encode(Part::Value, &self.value_encoder, value)?])
    }
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Schema options")]
pub(crate) struct DecodeOptions {
    /// Print Avro, Protobuf and JSON Schema values as JSON, or with --decode=key,value also keys. Those without a schema id
    /// are printed as they are
    #[arg(long, value_name = "PARTS", num_args = 0..=1, require_equals = true, default_missing_value = "value",
        value_delimiter = ',',
        value_parser = PossibleValuesParser::new(["key", "value"]).map(|it| if it == "key" { Part::Key } else { Part::Value }))]
    decode: Vec<Part>,
    #[command(flatten)]
    url: RegistryUrl,
    #[arg(skip)]
    decoder: Option<RefCell<(Decoder, Remote)>>,
}

impl DecodeOptions {
    /// Checks the registry's settings. Must precede [`Self::decode`].
    pub(crate) fn prepare(&mut self, connect: &Connect) -> Result<(), Failure> {
        if !self.decode.is_empty() {
            self.decoder =
                Some(RefCell::new((Decoder::new(CACHED_SCHEMAS_MAX, JsonStyle::Plain), self.url.remote(connect)?)));
        }
        Ok(())
    }

    /// Returns the JSON of the key and of the value, if they are to be decoded and have a schema id.
    pub(crate) fn decode(&self, topic: &str, record: &Record<'_>) -> Result<[Option<String>; 2], String> {
        let mut decoded = [None, None];
        let Some(decoder) = &self.decoder else { return Ok(decoded) };
        let (decoder, remote) = &mut *decoder.borrow_mut();

        for (part, json) in [Part::Key, Part::Value].into_iter().zip(&mut decoded) {
            if self.decode.contains(&part) {
                let result = decoder.decode(&mut Client(remote), topic, record, part);
                let result = result.map_err(|error| format!("cannot decode its {}: {}", part.name(), explain(&error)));
                *json = result?.map(|it| it.json);
            }
        }
        Ok(decoded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_final_number_is_a_version() {
        let parse = |text| SubjectVersion::parse(text).map(|it| (it.subject, it.version)).ok();
        assert_eq!(parse("a@b"), Some(("a@b".to_owned(), None)));
        assert_eq!(parse("a@1@2"), Some(("a@1".to_owned(), Some(2))));
        assert_eq!([parse(""), parse("@1"), parse("a@0"), parse("a@-1")], [None, None, None, None]);
    }
}
