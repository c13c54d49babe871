//! Controller logic: pure functions that validate a request against the metadata image and return records to propose.
//!
//! The image must reflect all committed entries ([`crate::quorum::Quorum::caught_up`]) and any proposals the request
//! depends on. Proposals validated against the same image can still conflict; replay then rejects the later one.
//!
//! Errors are mapped to Kafka error codes by the `From` impls of [`Rejection`]. Messages keep the key terms and
//! capitalisation of Kafka's, because scripts match on them.

mod acls;
mod alter_client_quotas;
mod alter_configs;
mod assignment;
mod create_partitions;
mod create_topics;
mod delete_topics;
mod initial_users;
mod partitions;
mod periodic;

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_wire::error_code::ErrorCode;

pub use self::acls::{AlteredAcls, create_acls, delete_acls, invalid_code as invalid_acl_code};
pub use self::alter_client_quotas::{
    AlteredQuotas, CONNECTION_CREATION_RATE, CONSUMER_BYTE_RATE, CONTROLLER_MUTATION_RATE, PRODUCER_BYTE_RATE,
    QuotaFilter, QuotaMatch, REQUEST_PERCENTAGE, alter_client_quotas, quota_entity, quota_entity_parts,
};
pub use self::alter_configs::{
    AlteredBrokerConfigs, AlteredConfigs, ConfigChange, ConfigOperation, ConfigRules, InvalidConfig,
    alter_broker_configs, alter_resource_configs, alter_topic_configs,
};
pub use self::create_partitions::{NewPartitions, PartitionsResult, create_partitions};
pub use self::create_topics::{
    CheckConfigs, CreatedTopic, NewAssignment, NewTopic, TopicDefaults, TopicResult, create_topics,
};
pub use self::delete_topics::{DeletionResult, TopicToDelete, delete_topics};
pub use self::initial_users::expand_initial_users;
pub use self::partitions::{elect_leader, reassign};
pub use self::periodic::{
    allows_unclean_election, balance_leaders, default_min_isr, elect_unclean_leaders, grow_internal_topic,
};
use crate::encoding::EncodeError;
use crate::ids::{BrokerId, ProducerId, TopicId};
use crate::quorum::ProposeError;
use crate::topic_name::TopicNameError;
use crate::{ApplyError, MetadataImage, MetadataRecord};

/// Number of producer ids allocated to a broker at a time, as in Kafka.
pub const PRODUCER_ID_BLOCK_LENGTH: u32 = 1000;

/// An error to return to the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Rejection {
    /// The Kafka error code.
    pub code: ErrorCode,
    /// The response's error message.
    pub message: String,
}

impl Rejection {
    fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    fn unknown_topic(name: &str) -> Self {
        Self::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, format!("The topic '{name}' does not exist."))
    }
}

impl From<&ApplyError> for Rejection {
    fn from(error: &ApplyError) -> Self {
        let code = match error {
            ApplyError::TopicExists(_) | ApplyError::TopicIdExists(_) => ErrorCode::TOPIC_ALREADY_EXISTS,
            ApplyError::TopicNameCollision(..) => ErrorCode::INVALID_TOPIC_EXCEPTION,
            ApplyError::UnexpectedPartitionIndex(..) => ErrorCode::INVALID_PARTITIONS,
            ApplyError::InvalidReassignment(..) => ErrorCode::INVALID_REPLICA_ASSIGNMENT,
            ApplyError::UnknownTopicId(_) => ErrorCode::UNKNOWN_TOPIC_ID,
            ApplyError::UnknownBroker(_) => ErrorCode::BROKER_ID_NOT_REGISTERED,
            ApplyError::StaleIncarnation(_) => ErrorCode::STALE_BROKER_EPOCH,
            ApplyError::StaleMirrorEpoch(_) => ErrorCode::INVALID_UPDATE_VERSION,
            ApplyError::TruncatesRemoteLog(_) | ApplyError::TruncatesReplicaAhead(_) => ErrorCode::POLICY_VIOLATION,
            // Retriable: the retry allocates the next block.
            ApplyError::ProducerIdConflict => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
            ApplyError::EpochExhausted(..) | ApplyError::Malformed(_) => ErrorCode::UNKNOWN_SERVER_ERROR,
        };
        Self::new(code, error.to_string())
    }
}

impl From<ProposeError> for Rejection {
    fn from(error: ProposeError) -> Self {
        let code = match error {
            ProposeError::NotLeader => ErrorCode::NOT_CONTROLLER,
            ProposeError::Overloaded => ErrorCode::THROTTLING_QUOTA_EXCEEDED,
            ProposeError::Unencodable(_) => ErrorCode::INVALID_REQUEST,
        };
        Self::new(code, error.to_string())
    }
}

impl From<TopicNameError> for Rejection {
    fn from(error: TopicNameError) -> Self {
        Self::new(ErrorCode::INVALID_TOPIC_EXCEPTION, error.to_string())
    }
}

impl From<EncodeError> for Rejection {
    fn from(error: EncodeError) -> Self {
        Self::new(ErrorCode::INVALID_REQUEST, error.to_string())
    }
}

/// A topic name or id. DeleteTopics v6+ accepts either.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicRef<'a> {
    /// By name.
    Name(&'a str),
    /// By id.
    Id(TopicId),
}

/// Returns the records that delete a topic.
///
/// # Errors
/// UNKNOWN_TOPIC_OR_PARTITION for an unknown name, UNKNOWN_TOPIC_ID for an unknown id.
pub fn delete_topic(image: &MetadataImage, topic: TopicRef<'_>) -> Result<Vec<MetadataRecord>, Rejection> {
    let found = match topic {
        TopicRef::Name(name) => image.topic_by_name(name).ok_or_else(|| {
            Rejection::new(
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                format!("This server does not host this topic-partition: topic '{name}' does not exist."),
            )
        })?,
        TopicRef::Id(id) => image.topic_by_id(id).ok_or_else(|| Rejection::from(&ApplyError::UnknownTopicId(id)))?,
    };
    Ok(vec![MetadataRecord::RemoveTopic { topic_id: found.id() }])
}

/// A block of producer ids and the records that reserve it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerIdAllocation {
    /// The records to propose. The ids must not be used until these are committed and applied.
    pub records: Vec<MetadataRecord>,
    /// The first id.
    pub first: ProducerId,
    /// The number of ids.
    pub length: u32,
}

/// Allocates the next block of producer ids to a broker (KIP-730).
///
/// # Errors
/// BROKER_ID_NOT_REGISTERED, or UNKNOWN_SERVER_ERROR if the id space is exhausted.
///
/// # Panics
/// If `length` is 0.
pub fn allocate_producer_ids(
    image: &MetadataImage,
    broker_id: BrokerId,
    length: u32,
) -> Result<ProducerIdAllocation, Rejection> {
    assert!(length > 0, "empty producer id block");
    if !image.brokers().contains_key(&broker_id) {
        return Err(Rejection::from(&ApplyError::UnknownBroker(broker_id)));
    }
    let first = image.next_producer_id();
    let Some(next) = first.0.checked_add(i64::from(length)).map(ProducerId) else {
        return Err(Rejection::new(ErrorCode::UNKNOWN_SERVER_ERROR, "Exhausted all producerIds."));
    };
    let record = MetadataRecord::ProducerIdBlock { broker_id, first_producer_id: first, next_producer_id: next };
    Ok(ProducerIdAllocation { records: vec![record], first, length })
}

#[cfg(test)]
mod tests;
