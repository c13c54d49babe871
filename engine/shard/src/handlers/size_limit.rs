//! The limits on the size of a request. Most handlers do all their work in one iteration, so these bound the time for which a
//! client can hold a shard. They grow with the cluster, so that a request can always name every topic and partition.

use corelog_base::limits::REQUEST_ENTRIES_MAX;
use corelog_base::types::Session;
use corelog_wire::acl::AclOperation;

use crate::context::Context;
use crate::security::Resource;

/// The entries that a request may have besides one for each topic and partition. Kafka's controller has the same limit on the
/// records of one operation.
pub(crate) const SPARE_ENTRIES: usize = 10_000;

/// A topic has a partition, so this leaves room for the longest name.
const BYTES_PER_ENTRY: usize = 128;

/// The contents that make a legitimate request of an API large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contents {
    /// Topics and partitions.
    Partitions,
    /// Partitions, each with the metadata of an offset.
    Offsets,
    /// Bytes that are cheap to handle, and have a limit of their own.
    Payload,
    /// Groups, configs or other things that a shard cannot count. An [operator](is_operator) may name very many.
    Bulk,
}

/// Returns whether the client may describe the cluster, as the tools do that work on all of its groups or topics.
pub(super) fn is_operator(cx: &Context<'_>, session: &Session) -> bool {
    cx.is_allowed(session, AclOperation::Describe, Resource::Cluster)
}

/// The largest request that is served.
#[derive(Clone, Copy, Debug)]
pub(super) struct SizeLimit {
    pub(super) entries: usize,
    pub(super) bytes: usize,
}

impl SizeLimit {
    pub(super) fn of(cx: &Context<'_>, session: &Session, contents: Contents) -> Self {
        let image = cx.metadata.image();
        let entries = if contents == Contents::Bulk && is_operator(cx, session) {
            REQUEST_ENTRIES_MAX
        } else {
            (SPARE_ENTRIES + image.topics().len() + image.partition_count()).min(REQUEST_ENTRIES_MAX)
        };

        let further_bytes = match contents {
            Contents::Partitions | Contents::Bulk => 0,
            Contents::Offsets => image.partition_count().saturating_mul(cx.config.groups.offset_metadata_max),
            Contents::Payload => usize::MAX,
        };
        Self { entries, bytes: further_bytes.saturating_add(entries * BYTES_PER_ENTRY) }
    }
}
