//! Test helpers: members of the consumer group `g`.

use corelog_metadata::ConfigResource;
use corelog_wire::api::consumer_group_describe::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};
pub(super) use corelog_wire::api::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest as Request;
use corelog_wire::api::consumer_group_heartbeat::{ConsumerGroupHeartbeatResponse, TopicPartitions};
use corelog_wire::array::Array;

use super::*;

/// The member epoch and, if sent, the assigned partition indexes.
pub(super) type Outcome = Result<(i32, Option<Vec<i32>>), ErrorCode>;

pub(super) fn assigned(epoch: i32, partitions: &[i32]) -> Outcome {
    Ok((epoch, Some(partitions.into())))
}

pub(super) fn beat(member_id: &str, member_epoch: i32) -> Request<'_> {
    Request { group_id: "g", member_id, member_epoch, ..Default::default() }
}

/// Joins with a subscription to `t`.
pub(super) fn join(member_id: &str) -> Request<'_> {
    let subscribed_topic_names = Some((&["t"]).into());
    let topic_partitions = Some(Array::EMPTY);
    Request { rebalance_timeout_ms: 10_000, subscribed_topic_names, topic_partitions, ..beat(member_id, 0) }
}

/// Decodes the response to either heartbeat, which have the same layout. Also returns the heartbeat interval.
pub(super) fn outcome(reply: &[u8]) -> (Outcome, i32) {
    let it: ConsumerGroupHeartbeatResponse<'_> = decode(ApiKey::ConsumerGroupHeartbeat, 1, reply);
    let assignment = it.assignment.map(|it| it.topic_partitions.iter().flat_map(|topic| topic.partitions).collect());
    (
        if it.error_code.is_none() { Ok((it.member_epoch, assignment)) } else { Err(it.error_code) },
        it.heartbeat_interval_ms,
    )
}

/// A broker with one client.
pub(super) struct Fixture {
    pub(super) host: TestBroker,
    pub(super) id: ConnectionId,
    /// The heartbeat interval of the last response.
    pub(super) interval_ms: i32,
}

impl Fixture {
    pub(super) fn new() -> Self {
        Self::with(1, &[])
    }

    pub(super) fn with(shards: u32, settings: &[(&str, &str)]) -> Self {
        let settings = [&[("offsets.topic.num.partitions", "3")], settings].concat();
        let mut host =
            host_with(shards, |config| settings.iter().for_each(|(key, value)| config.set(key, value).unwrap()));
        Self { id: open(&mut host, shards), host, interval_ms: 0 }
    }

    pub(super) fn restart(&mut self) {
        self.host.restart();
        self.id = self.host.open(1);
        self.host.commit();
    }

    pub(super) fn advance_ms(&mut self, ms: u64) {
        self.host.advance_ms(ms);
        self.host.commit();
    }

    pub(super) fn call<'a>(&mut self, version: i16, request: &impl corelog_wire::message::Request<'a>) -> Vec<u8> {
        self.host.send(self.id, version, request);
        self.host.commit();
        self.host.reply(self.id)
    }

    /// Sends a heartbeat of either protocol.
    pub(super) fn send<'a>(&mut self, request: &impl corelog_wire::message::Request<'a>) -> Outcome {
        let result;
        (result, self.interval_ms) = outcome(&self.call(1, request));
        result
    }

    pub(super) fn topic_id(&mut self) -> TopicId {
        self.host.image().topic_by_name("t").unwrap().id()
    }

    /// Reports that a member owns these partitions of `t`.
    pub(super) fn confirm(&mut self, member_id: &str, epoch: i32, partitions: &[i32]) -> Outcome {
        let owned = [TopicPartitions { topic_id: self.topic_id(), partitions: partitions.into() }];
        self.send(&Request { topic_partitions: Some((&owned).into()), ..beat(member_id, epoch) })
    }

    /// Lets `a` and `b` join, until `a` has been told to give up partitions 2 and 3.
    pub(super) fn start_handover(&mut self) {
        assert_eq!(self.send(&join("a")), assigned(2, &[0, 1, 2, 3]));
        self.advance_ms(1_000);
        assert_eq!(self.send(&join("b")), assigned(3, &[]));
        assert_eq!(self.send(&beat("a", 2)), assigned(2, &[0, 1]));
    }

    /// Returns the state, group epoch, assignment epoch and member ids.
    pub(super) fn describe(&mut self) -> Result<(String, i32, i32, Vec<String>), ErrorCode> {
        let reply = self.describe_raw();
        let response: ConsumerGroupDescribeResponse<'_> = decode(ApiKey::ConsumerGroupDescribe, 1, &reply);
        let it = response.groups.first().unwrap();
        let members = it.members.iter().map(|member| member.member_id.to_string()).collect();
        if it.error_code.is_none() {
            Ok((it.group_state.into(), it.group_epoch, it.assignment_epoch, members))
        } else {
            Err(it.error_code)
        }
    }

    /// Returns the ConsumerGroupDescribe response without its correlation id.
    pub(super) fn describe_raw(&mut self) -> Vec<u8> {
        let request = ConsumerGroupDescribeRequest { group_ids: (&["g"]).into(), include_authorized_operations: false };
        [&[0; 4], &self.call(1, &request)[4..]].concat()
    }

    #[track_caller]
    pub(super) fn assert_state(&mut self, state: &str, epoch: i32, assignment_epoch: i32) {
        let it = self.describe().unwrap();
        assert_eq!((&*it.0, it.1, it.2), (state, epoch, assignment_epoch));
    }

    /// Commits offsets of `t`, and returns the error that all partitions have.
    pub(super) fn commit(&mut self, version: i16, member_id: &str, epoch: i32, indexes: &[i32]) -> ErrorCode {
        let partitions: Vec<_> = indexes.iter().map(|index| partition(*index, 7, None)).collect();
        let topics = [OffsetCommitRequestTopic { name: "t", partitions: (&partitions).into(), ..Default::default() }];
        let group_id = "g";
        let topics = (&topics).into();
        let request = OffsetCommitRequest {
            group_id,
            member_id,
            generation_id_or_member_epoch: epoch,
            topics,
            ..Default::default()
        };
        let errors = commit_errors(version, &self.call(version, &request));
        assert!(errors.iter().all(|error| *error == errors[0]));
        errors[0]
    }

    pub(super) fn delete(&mut self) -> ErrorCode {
        let reply = self.call(2, &DeleteGroupsRequest { groups_names: (&["g"]).into() });
        decode::<DeleteGroupsResponse<'_>>(ApiKey::DeleteGroups, 2, &reply).results.first().unwrap().error_code
    }

    pub(super) fn delete_offset(&mut self) -> ErrorCode {
        let partitions = [OffsetDeleteRequestPartition { partition_index: 0 }];
        let topics = [OffsetDeleteRequestTopic { name: "t", partitions: (&partitions).into() }];
        let reply = self.call(0, &OffsetDeleteRequest { group_id: "g", topics: (&topics).into() });
        let response: OffsetDeleteResponse<'_> = decode(ApiKey::OffsetDelete, 0, &reply);
        response.topics.first().map_or(response.error_code, |it| it.partitions.first().unwrap().error_code)
    }

    /// Returns the states of the groups of one type.
    pub(super) fn states(&mut self, group_type: &str) -> Vec<String> {
        list(&mut self.host, self.id, &[], &[group_type]).unwrap().into_iter().map(|(_, state)| state).collect()
    }

    pub(super) fn set_group_config(&mut self, key: &str, value: &str) {
        let resource = ConfigResource::Group("g".into());
        self.host.propose(&[MetadataRecord::ResourceConfig { resource, key: key.into(), value: Some(value.into()) }]);
        self.host.commit();
    }
}
