//! Authorization of a fetch, on its origin shard.
//!
//! Invariants:
//! - Every partition is authorized whenever it is resolved, including those that a fetch session remembers. Sub-fetches
//!   contain only authorized partitions.
//! - If the ACLs changed while the fetch waited or read, all partitions are authorized again before the response is
//!   encoded. No response built after a revocation contains the topic's records, whichever shard read them.

use corelog_base::types::Session;
use corelog_wire::acl::AclOperation;
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;

use super::{DelayedFetch, PartitionState, find_topic};
use crate::context::Context;
use crate::fetch_session::TopicKey;
use crate::security::{Authorizer, Resource};

/// The client of a fetch.
#[derive(Debug)]
pub(super) struct Reader {
    session: Session,
    /// The version of the ACLs when the fetch began.
    acl_version: u64,
}

impl Reader {
    /// Returns `None` if there is no authorizer.
    #[inline]
    pub(super) fn new(cx: &Context<'_>, session: &Session) -> Option<Self> {
        cx.authorizer.map(|authorizer| Self { session: session.clone(), acl_version: authorizer.version() })
    }

    /// Checks that the client may read a topic. An unknown id has no name to authorize, and fails as unknown.
    pub(super) fn authorize(&self, cx: &Context<'_>, topic: &TopicKey) -> Result<(), ErrorCode> {
        let name = match topic {
            TopicKey::Name(name) => name,
            TopicKey::Id(_) => find_topic(cx.metadata.image(), topic)?.name(),
        };
        cx.authorize(&self.session, ApiKey::Fetch, AclOperation::Read, Resource::Topic(name))
    }
}

impl DelayedFetch {
    /// Drops the results of the partitions that the client may no longer read.
    #[inline]
    pub(super) fn enforce_revocations(&mut self, cx: &Context<'_>) {
        let Some(reader) = &self.reader else { return };
        if cx.authorizer.map(Authorizer::version) == Some(reader.acl_version) {
            return;
        }

        for (requested, state) in self.partitions.iter().zip(&mut self.state) {
            if let Err(error) = reader.authorize(cx, &requested.topic) {
                *state = PartitionState::with_error(error);
            }
        }
    }
}
