//! Errors, with the codes of REST Proxy v2.

use std::fmt::Display;

use corelog_wire::error_code::ErrorCode;
use http::StatusCode;

/// The failure of a request, or of one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Error {
    pub(crate) status: StatusCode,
    pub(crate) code: u32,
    pub(crate) message: String,
}

impl Error {
    pub(crate) fn new(status: StatusCode, code: u32, message: impl Display) -> Self {
        Self { status, code, message: message.to_string() }
    }

    /// An error whose code is its status.
    pub(crate) fn plain(status: StatusCode, message: impl Display) -> Self {
        Self::new(status, status.as_u16().into(), message)
    }

    pub(crate) fn invalid(message: impl Display) -> Self {
        Self::plain(StatusCode::UNPROCESSABLE_ENTITY, message)
    }

    pub(crate) fn unknown_partition(partition: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, 40402, format!("The topic has no partition {partition}."))
    }

    /// A Kafka error that would occur again.
    pub(crate) fn permanent(message: impl Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, 50002, message)
    }

    /// A Kafka error after which the request may succeed.
    pub(crate) fn retriable(message: impl Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, 50003, message)
    }

    /// Converts a broker's error about a topic.
    pub(crate) fn of_topic(error: ErrorCode, topic: &str) -> Self {
        match error {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::INVALID_TOPIC_EXCEPTION => {
                Self::new(StatusCode::NOT_FOUND, 40401, format!("There is no topic {topic}."))
            }
            ErrorCode::TOPIC_AUTHORIZATION_FAILED | ErrorCode::CLUSTER_AUTHORIZATION_FAILED => {
                Self::new(StatusCode::FORBIDDEN, 40301, format!("The ACLs deny this access to topic {topic}."))
            }
            error if error.is_retriable() => Self::retriable(error),
            error => Self::permanent(error),
        }
    }
}
