//! The options of the REST services. Each service is a Cargo feature.

use std::sync::Arc;

use clap::Args;
use corelog_base::config::Endpoint;
use corelog_http::Service;

#[derive(Debug, Args)]
pub(super) struct ServiceOptions {
    /// Address of the schema registry, usually with port 8081 [default: off]
    #[cfg(feature = "registry")]
    #[arg(long, value_name = "HOST:PORT", value_parser = Endpoint::parse)]
    schema_registry: Option<Endpoint>,
    /// Address for producing and reading records over HTTP, usually with port 8082 [default: off]
    #[cfg(feature = "gateway")]
    #[arg(long, value_name = "HOST:PORT", value_parser = Endpoint::parse)]
    http_gateway: Option<Endpoint>,
}

impl ServiceOptions {
    /// Creates the services that have an address.
    pub(super) fn create(&self) -> Vec<(Endpoint, Arc<dyn Service>)> {
        #[allow(unused_mut, reason = "a build may have no service")]
        let mut services: Vec<(Endpoint, Arc<dyn Service>)> = Vec::new();
        #[cfg(feature = "registry")]
        if let Some(address) = &self.schema_registry {
            services.push((address.clone(), Arc::new(corelog_registry::Registry::default())));
        }
        #[cfg(feature = "gateway")]
        if let Some(address) = &self.http_gateway {
            services.push((address.clone(), Arc::new(corelog_gateway::Gateway::default())));
        }
        services
    }
}
