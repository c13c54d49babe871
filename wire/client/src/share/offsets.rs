//! Requests that describe, set and delete the offsets of a share group. Run them with
//! [`call_coordinator`](crate::groups::call_coordinator).

use std::sync::Arc;

use corelog_wire::api::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
    AlterShareGroupOffsetsResponse,
};
use corelog_wire::api::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic, DeleteShareGroupOffsetsResponse,
};
use corelog_wire::api::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsResponse,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use crate::call::{Call, Target};
use crate::connection::Response;
use crate::groups::TopicEntries;

/// The position of a share group in one partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareOffset {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The offset below which all records are finished, or -1 before the first fetch.
    pub start_offset: i64,
    /// The number of unfinished records, or -1 if it is unknown.
    pub lag: i64,
}

/// Builds a DescribeShareGroupOffsets request for all partitions of a group.
pub fn describe(coordinator: i32, group: Arc<str>) -> Call {
    let call = Call::new(ApiKey::DescribeShareGroupOffsets, move |header| {
        let groups = [DescribeShareGroupOffsetsRequestGroup { group_id: &group, topics: None }];
        encode_request(header, &DescribeShareGroupOffsetsRequest { groups: (&groups).into() })
    });
    call.to(Target::Broker(coordinator))
}

/// Decodes the response to [`describe`] into the first error and the sorted offsets.
pub fn decode_describe(response: &Response) -> Result<(ErrorCode, Vec<ShareOffset>), DecodeError> {
    let response: DescribeShareGroupOffsetsResponse<'_> = response.decode()?;
    let mut errors = Vec::new();
    let mut offsets = Vec::new();
    for group in response.groups {
        errors.push(group.error_code);
        for topic in group.topics {
            for partition in topic.partitions {
                errors.push(partition.error_code);
                offsets.push(ShareOffset {
                    topic: topic.topic_name.to_owned(),
                    partition: partition.partition_index,
                    start_offset: partition.start_offset,
                    lag: partition.lag,
                });
            }
        }
    }

    offsets.sort();
    Ok((first_error(errors), offsets))
}

/// Builds an AlterShareGroupOffsets request from `(partition, start offset)` pairs. The group must be empty.
pub fn alter(coordinator: i32, group: Arc<str>, offsets: Vec<TopicEntries<(i32, i64)>>) -> Call {
    let call = Call::new(ApiKey::AlterShareGroupOffsets, move |header| {
        let entry = |&(partition_index, start_offset): &_| AlterShareGroupOffsetsRequestPartition {
            partition_index,
            start_offset,
        };
        let entries: Vec<Vec<_>> = offsets.iter().map(|(_, all)| all.iter().map(entry).collect()).collect();
        let topics: Vec<_> = (offsets.iter().zip(&entries))
            .map(|((topic_name, _), entries)| AlterShareGroupOffsetsRequestTopic {
                topic_name,
                partitions: entries.into(),
            })
            .collect();
        encode_request(header, &AlterShareGroupOffsetsRequest { group_id: &group, topics: (&topics).into() })
    });
    call.to(Target::Broker(coordinator)).mutating()
}

/// Decodes the response to [`alter`] into its first error.
pub fn decode_alter(response: &Response) -> Result<ErrorCode, DecodeError> {
    let response: AlterShareGroupOffsetsResponse<'_> = response.decode()?;
    let partitions = response.responses.iter().flat_map(|topic| topic.partitions).map(|it| it.error_code);
    Ok(first_error([response.error_code].into_iter().chain(partitions)))
}

/// Builds a DeleteShareGroupOffsets request. The group must be empty.
pub fn delete(coordinator: i32, group: Arc<str>, topics: Vec<String>) -> Call {
    let call = Call::new(ApiKey::DeleteShareGroupOffsets, move |header| {
        let topics: Vec<_> =
            topics.iter().map(|topic_name| DeleteShareGroupOffsetsRequestTopic { topic_name }).collect();
        encode_request(header, &DeleteShareGroupOffsetsRequest { group_id: &group, topics: (&topics).into() })
    });
    call.to(Target::Broker(coordinator)).mutating()
}

/// Decodes the response to [`delete`] into its first error.
pub fn decode_delete(response: &Response) -> Result<ErrorCode, DecodeError> {
    let response: DeleteShareGroupOffsetsResponse<'_> = response.decode()?;
    Ok(first_error([response.error_code].into_iter().chain(response.responses.iter().map(|it| it.error_code))))
}

fn first_error(codes: impl IntoIterator<Item = ErrorCode>) -> ErrorCode {
    codes.into_iter().find(|code| !code.is_none()).unwrap_or(ErrorCode::NONE)
}
