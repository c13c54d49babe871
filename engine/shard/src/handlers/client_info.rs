//! The attributes that a client reports about itself on a connection.

use alloc::string::String;

use corelog_base::limits;
use corelog_wire::ids::ClientInstanceId;

use super::RequestContext;
use crate::telemetry::Source;

/// Client attributes of a connection, used to match metrics subscriptions (KIP-714).
#[derive(Debug, Default)]
pub(crate) struct ClientInfo {
    /// Name and version from ApiVersions (KIP-511).
    software: (String, String),
    pub(super) instance: Option<ClientInstanceId>,
}

impl ClientInfo {
    /// Records the client software, unless its name and version are too long.
    pub(super) fn set_software(&mut self, name: &str, version: &str) {
        if name.len() + version.len() <= limits::SOFTWARE_NAME_BYTES_MAX {
            self.software = (name.into(), version.into());
        }
    }

    pub(super) fn source<'a>(&'a self, request_cx: &RequestContext<'a>) -> Source<'a> {
        let software = (self.software.0.as_str(), self.software.1.as_str());
        Source { client_id: request_cx.client_id.unwrap_or_default(), software, address: request_cx.session().address }
    }
}
