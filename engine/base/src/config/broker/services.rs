//! The settings of the REST services.

use alloc::string::String;
use alloc::vec::Vec;

use super::{BrokerConfig, Endpoint};
use crate::config::error::ConfigErrorKind;
use crate::config::key::{ConfigKey, Value, keys};

/// The settings of the schema registry and the HTTP gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServicesConfig {
    /// The address of the schema registry, if it is enabled.
    pub registry: Option<Endpoint>,
    /// The address of the HTTP gateway, if it is enabled.
    pub gateway: Option<Endpoint>,
    /// The web sites whose pages may use both, as `SCHEME://HOST[:PORT]`.
    pub allowed_origins: Vec<String>,
}

impl ServicesConfig {
    /// The key of [`Self::registry`].
    pub const REGISTRY_KEY: &str = "corelog.schema.registry.listener";
    /// The key of [`Self::gateway`].
    pub const GATEWAY_KEY: &str = "corelog.http.gateway.listener";
}

fn parse_listener(value: &Value) -> Result<Option<Endpoint>, ConfigErrorKind> {
    if value.text().is_empty() { Ok(None) } else { Endpoint::parse(value.text()).map(Some) }
}

fn parse_origin(text: &str) -> Result<String, ConfigErrorKind> {
    match text.split_once("://") {
        Some(("http" | "https", site)) if !site.is_empty() && !site.contains(['/', '*']) => Ok(text.into()),
        _ => Err(ConfigErrorKind::Malformed(text.into(), "SCHEME://HOST[:PORT], such as https://ui.example:8000")),
    }
}

/// The broker keys for the REST services.
pub(super) const SERVICE_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "corelog.http.allowed.origins", List(&[]) => Some(""),
        "Web sites whose pages may use the schema registry and the HTTP gateway (CORS), as SCHEME://HOST[:PORT].",
        |config, value| {
            let origins = value.list().iter().map(|text| parse_origin(text));
            config.services.allowed_origins = origins.collect::<Result<_, _>>()?;
        };
    ServicesConfig::GATEWAY_KEY, Text => Some(""),
        "Listen address of the HTTP gateway, as HOST:PORT (`--http-gateway`). Empty for none.",
        |config, value| config.services.gateway = parse_listener(value)?;
    ServicesConfig::REGISTRY_KEY, Text => Some(""),
        "Listen address of the schema registry, as HOST:PORT (`--schema-registry`). Empty for none.",
        |config, value| config.services.registry = parse_listener(value)?;
};
