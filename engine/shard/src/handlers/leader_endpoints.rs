//! The addresses with which a response redirects a client to the current leaders (KIP-951).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use corelog_base::config::BrokerConfig;
use corelog_metadata::MetadataImage;
use corelog_wire::api::fetch::NodeEndpoint;
use corelog_wire::array::Array;

use super::response::ReplyTo;

/// The endpoints of the leaders that a response names, by ascending broker id.
#[derive(Default)]
pub(crate) struct LeaderEndpoints<'c>(Vec<NodeEndpoint<'c>>);

impl<'c> LeaderEndpoints<'c> {
    /// Looks up the broker ids in `leaders` for the listener of the request. Unknown and fenced brokers are left out.
    #[inline(never)]
    pub(crate) fn of(
        leaders: impl Iterator<Item = i32>,
        to: &ReplyTo,
        image: &'c MetadataImage,
        config: &'c BrokerConfig,
    ) -> Self {
        let leaders: BTreeSet<i32> = leaders.collect();

        let mut endpoints = Vec::new();
        for (id, endpoint) in image.endpoints(to.listener_name(config)) {
            if leaders.contains(&id.0) {
                let rack = image.brokers()[&id].rack.as_deref();
                endpoints.push(NodeEndpoint { node_id: id.0, host: &endpoint.host, port: endpoint.port.into(), rack });
            }
        }
        Self(endpoints)
    }

    /// Returns the `node_endpoints` field of the response.
    #[inline]
    pub(crate) fn as_array(&self) -> Array<'_, NodeEndpoint<'_>> {
        (&self.0).into()
    }
}
