//! The error for metadata that cannot be applied.

use alloc::string::String;
use core::num::TryFromIntError;

use crate::ids::{BrokerId, PartitionIndex, TopicId};

/// The reason an entry was rejected. The image is unchanged except for its offset and term.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ApplyError {
    #[error("Topic '{0}' already exists.")]
    TopicExists(String),
    #[error("Topic '{0}' collides with existing topic: {1}")]
    TopicNameCollision(String, String),
    #[error("Topic ID {0} already exists.")]
    TopicIdExists(TopicId),
    #[error("This server does not host this topic ID: {0}")]
    UnknownTopicId(TopicId),
    #[error("Partition {1} is not the next partition of topic ID {0}.")]
    UnexpectedPartitionIndex(TopicId, PartitionIndex),
    #[error("Broker ID {0} is not registered.")]
    UnknownBroker(BrokerId),
    #[error("A newer incarnation of broker {0} is registered.")]
    StaleIncarnation(BrokerId),
    #[error("The producer ID block is empty or does not start at the next free ID.")]
    ProducerIdConflict,
    #[error("Epoch overflow in partition {1} of topic ID {0}.")]
    EpochExhausted(TopicId, PartitionIndex),
    #[error("Cannot change the assignment of partition {0}: {1}.")]
    InvalidReassignment(PartitionIndex, &'static str),
    #[error("The mirror epoch must be above {0}.")]
    StaleMirrorEpoch(u32),
    #[error(
        "Cannot truncate partition {0}, because the object store has its later records; delete the topic to copy it anew."
    )]
    TruncatesRemoteLog(PartitionIndex),
    #[error(
        "Cannot truncate partition {0}, because a replica has records that its leader lacks; see `corelog cluster health`."
    )]
    TruncatesReplicaAhead(PartitionIndex),
    #[error("Malformed metadata: {0}")]
    Malformed(&'static str),
}

impl From<TryFromIntError> for ApplyError {
    fn from(_: TryFromIntError) -> Self {
        Self::Malformed("a number is out of range")
    }
}

/// Rejects an empty name or key.
pub(crate) fn check_key(key: &str) -> Result<(), ApplyError> {
    if key.is_empty() {
        return Err(ApplyError::Malformed("a name or key is empty"));
    }
    Ok(())
}
