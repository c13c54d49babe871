//! The options of the REST services. Each service is a Cargo feature.

use std::sync::Arc;

use clap::Args;
use corelog_base::config::{Endpoint, ServicesConfig};
use corelog_console::SchemaSource;
use corelog_http::Service;

use super::Failure;
#[cfg(feature = "registry")]
use crate::schemas::console::Registry;

#[derive(Debug, Args)]
pub(super) struct ServiceOptions {
    /// Address of the schema registry, usually with port 8081 [default: off]
    #[cfg(feature = "registry")]
    #[arg(long, value_name = "HOST:PORT", value_parser = Endpoint::parse)]
    schema_registry: Option<Endpoint>,
    /// Client properties of an external schema registry for the web console: schema.registry.url, basic.auth.user.info and
    /// schema.registry.ssl.* [default: the registry of this node]
    #[cfg(feature = "registry")]
    #[arg(long, value_name = "FILE", value_parser = Registry::load)]
    console_schema_registry: Option<Registry>,
    /// Address for producing and reading records over HTTP, usually with port 8082 [default: off]
    #[cfg(feature = "gateway")]
    #[arg(long, value_name = "HOST:PORT", value_parser = Endpoint::parse)]
    http_gateway: Option<Endpoint>,
}

#[derive(Default)]
pub(super) struct Services {
    /// The services that have an address.
    pub(super) servers: Vec<(Endpoint, Arc<dyn Service>)>,
    pub(super) console_schemas: Option<Arc<dyn SchemaSource>>,
}

impl ServiceOptions {
    /// Returns the broker settings that the options stand for.
    pub(super) fn settings(&self) -> impl Iterator<Item = (&'static str, String)> {
        let addresses: [(_, &Option<Endpoint>); _] = [
            #[cfg(feature = "registry")]
            (ServicesConfig::REGISTRY_KEY, &self.schema_registry),
            #[cfg(feature = "gateway")]
            (ServicesConfig::GATEWAY_KEY, &self.http_gateway),
        ];
        addresses.into_iter().filter_map(|(key, address)| Some((key, address.as_ref()?.to_string())))
    }

    pub(super) fn create(&self, config: &ServicesConfig) -> Result<Services, Failure> {
        for (key, is_set, is_built) in [
            (ServicesConfig::REGISTRY_KEY, config.registry.is_some(), cfg!(feature = "registry")),
            (ServicesConfig::GATEWAY_KEY, config.gateway.is_some(), cfg!(feature = "gateway")),
        ] {
            if is_set && !is_built {
                return Err(Failure::new(format!("{key}: this build does not have the service")));
            }
        }

        #[allow(unused_mut, reason = "a build may have no service")]
        let mut services = Services::default();

        #[cfg(feature = "registry")]
        if let Some(address) = &config.registry {
            let registry: Arc<dyn Service> = Arc::new(corelog_registry::Registry::default());
            services.console_schemas = Some(Arc::new(Registry::Own(Arc::clone(&registry))));
            services.servers.push((address.clone(), registry));
        }
        #[cfg(feature = "registry")]
        if let Some(external) = &self.console_schema_registry {
            services.console_schemas = Some(Arc::new(external.clone()));
        }

        #[cfg(feature = "gateway")]
        if let Some(address) = &config.gateway {
            let registry = services.servers.first().map(|(_, registry)| Arc::clone(registry));
            services.servers.push((address.clone(), Arc::new(corelog_gateway::Gateway::new(registry))));
        }
        Ok(services)
    }
}
