//! Consumer group requests of the raw client.
//!
//! Queries return `None` if the response has an error code, for example while the coordinator is loading.

use std::io::{Error, Result};
use std::time::Instant;

use corelog_wire::api::describe_groups::DescribeGroupsRequest;
use corelog_wire::api::find_coordinator::FindCoordinatorRequest;
use corelog_wire::api::leave_group::{LeaveGroupRequest, MemberIdentity};
use corelog_wire::api::offset_commit::{OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use corelog_wire::api::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use corelog_wire::error_code::ErrorCode;

use crate::harness::client::{Client, WAIT_MAX, decode};
use crate::harness::wait_until;

const FIND_COORDINATOR_VERSION: i16 = 3;
const DESCRIBE_GROUPS_VERSION: i16 = 5;
const LEAVE_GROUP_VERSION: i16 = 5;
const OFFSET_COMMIT_VERSION: i16 = 8;
const OFFSET_FETCH_VERSION: i16 = 7;

/// A summary of a DescribeGroups response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The group state, such as `Stable`.
    pub state: String,
    /// The client ids of its members, sorted.
    pub clients: Vec<String>,
}

impl Client {
    /// Retries FindCoordinator until it succeeds. The first such request creates `__consumer_offsets`.
    pub fn await_coordinator(&mut self, group: &str) -> Result<()> {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            self.send(FIND_COORDINATOR_VERSION, &FindCoordinatorRequest { key: group, ..Default::default() })?;
            let frame = self.receive()?;
            let (_, response) = decode::<FindCoordinatorRequest<'_>>(&frame, FIND_COORDINATOR_VERSION)?;
            let is_late = Instant::now() > deadline;
            match response.error_code {
                ErrorCode::NONE => return Ok(()),
                error if is_late || !error.is_retriable() => {
                    return Err(Error::other(format!("no coordinator: {error}")));
                }
                _ => std::thread::sleep(std::time::Duration::from_millis(5)),
            }
        }
    }

    /// Commits an offset without joining the group, retrying while the coordinator loads. Panics on failure.
    pub fn commit_offset(&mut self, group_id: &str, name: &str, partition_index: i32, committed_offset: i64) {
        let partitions = [OffsetCommitRequestPartition { partition_index, committed_offset, ..Default::default() }];
        let topics = [OffsetCommitRequestTopic { name, partitions: (&partitions).into(), ..Default::default() }];
        let request = OffsetCommitRequest { group_id, topics: (&topics).into(), ..Default::default() };
        wait_until("the offset is committed", || {
            self.send(OFFSET_COMMIT_VERSION, &request).expect("send OffsetCommit");
            let frame = self.receive().expect("receive the response");
            let (_, response) = decode::<OffsetCommitRequest<'_>>(&frame, OFFSET_COMMIT_VERSION).expect("decode");
            let error =
                response.topics.first().and_then(|topic| topic.partitions.first()).expect("one partition").error_code;
            assert!(error.is_none() || error.is_retriable(), "commit failed: {error}");
            error.is_none()
        });
    }

    /// Describes a group.
    pub fn describe_group(&mut self, group: &str) -> Result<Option<Group>> {
        let groups = [group];
        self.send(DESCRIBE_GROUPS_VERSION, &DescribeGroupsRequest { groups: (&groups).into(), ..Default::default() })?;
        let frame = self.receive()?;
        let (_, response) = decode::<DescribeGroupsRequest<'_>>(&frame, DESCRIBE_GROUPS_VERSION)?;
        let group = response.groups.first().filter(|group| group.error_code.is_none());
        Ok(group.map(|group| {
            let mut clients: Vec<_> = group.members.iter().map(|member| member.client_id.to_owned()).collect();
            clients.sort_unstable();
            Group { state: group.group_state.to_owned(), clients }
        }))
    }

    /// Returns the committed offsets of partitions `0..partitions`, with -1 for no offset.
    pub fn committed_offsets(&mut self, group: &str, topic: &str, partitions: i32) -> Result<Option<Vec<i64>>> {
        let indexes: Vec<i32> = (0..partitions).collect();
        let topics = [OffsetFetchRequestTopic { name: topic, partition_indexes: (&indexes).into() }];
        let request = OffsetFetchRequest { group_id: group, topics: Some((&topics).into()), ..Default::default() };
        self.send(OFFSET_FETCH_VERSION, &request)?;
        let frame = self.receive()?;
        let (_, response) = decode::<OffsetFetchRequest<'_>>(&frame, OFFSET_FETCH_VERSION)?;
        if !response.error_code.is_none() {
            return Ok(None);
        }
        let mut offsets = vec![-1; indexes.len()];
        for partition in response.topics.iter().flat_map(|topic| topic.partitions.iter()) {
            if !partition.error_code.is_none() {
                return Ok(None);
            }
            let index = usize::try_from(partition.partition_index).map_err(Error::other)?;
            *offsets.get_mut(index).ok_or_else(|| Error::other("unexpected partition in response"))? =
                partition.committed_offset;
        }
        Ok(Some(offsets))
    }

    /// Removes members from a group and returns the first error code.
    pub fn leave_group(&mut self, group: &str, members: &[&str]) -> Result<ErrorCode> {
        let members: Vec<_> =
            members.iter().map(|member_id| MemberIdentity { member_id, ..Default::default() }).collect();
        let request = LeaveGroupRequest { group_id: group, members: (&members).into(), ..Default::default() };
        self.send(LEAVE_GROUP_VERSION, &request)?;
        let frame = self.receive()?;
        let (_, response) = decode::<LeaveGroupRequest<'_>>(&frame, LEAVE_GROUP_VERSION)?;
        let mut codes = response.members.iter().map(|member| member.error_code);
        Ok(Some(response.error_code)
            .filter(|code| !code.is_none())
            .or(codes.find(|code| !code.is_none()))
            .unwrap_or_default())
    }
}
