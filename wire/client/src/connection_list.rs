//! The client connections of a broker, through Corelog's extension of DescribeCluster.

use corelog_wire::api::describe_cluster::{ConnectionQuery, DescribeClusterRequest, DescribeClusterResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::connections::{ConnectionList, ListedConnection, Order};
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use crate::call::{Call, Target};
use crate::connection::Response;

/// The connections to list. See [`ConnectionQuery`].
#[derive(Clone, Debug)]
pub struct Selection {
    /// Text that one of the fields must contain.
    pub filter: String,
    /// Whether to list only throttled connections.
    pub only_throttled: bool,
    /// Decides which connections are within the limit.
    pub order: Order,
    /// From 1 to [`corelog_wire::connections::LISTED_MAX`].
    pub limit: usize,
}

/// The reason that a response has no list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ListError {
    /// The broker lacks the extension.
    #[error("this needs Corelog 0.5.0 or later")]
    Unsupported,
    /// The broker has refused the request.
    #[error("{0}")]
    Rejected(ErrorCode),
}

impl Selection {
    /// Builds the request to `broker`.
    pub fn call(&self, broker: i32) -> Call {
        let Self { filter, only_throttled, order, limit } = self.clone();
        let call = Call::new(ApiKey::DescribeCluster, move |header| {
            let connections = ConnectionQuery {
                limit: limit.try_into().unwrap_or(i32::MAX),
                filter: &filter,
                only_throttled,
                sort_key: order.key.name(),
                is_descending: order.is_descending,
            };
            encode_request(header, &DescribeClusterRequest { connections, ..Default::default() })
        });
        call.to(Target::Broker(broker))
    }
}

/// Decodes the response of `broker` to [`Selection::call`].
pub fn decode(broker: i32, response: &Response) -> Result<Result<ConnectionList, ListError>, DecodeError> {
    let response: DescribeClusterResponse<'_> = response.decode()?;
    if !response.error_code.is_none() {
        return Ok(Err(ListError::Rejected(response.error_code)));
    }

    let Ok(count) = response.connection_count.try_into() else { return Ok(Err(ListError::Unsupported)) };
    let connections = response.connections.iter().map(|it| ListedConnection::new(broker, &it)).collect();
    Ok(Ok(ConnectionList { count, connections }))
}
