//! Mock group coordinator.

use super::*;

pub(super) const GROUP: &str = "g";
pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) fn topic_partitions(partitions: &[i32]) -> Vec<(Arc<str>, i32)> {
    partitions.iter().map(|partition| (Arc::from(TOPIC), *partition)).collect()
}

pub(super) fn set(partitions: &[i32]) -> Partitions {
    topic_partitions(partitions).into_iter().collect()
}

impl MockCluster {
    /// Creates a client that is starting to join. Broker 3 leads all partitions, so pending fetches block no other
    /// request.
    pub(super) fn joining(partitions: usize, configure: impl FnOnce(&mut GroupConfig)) -> Self {
        let mut mock = Self::ready(&vec![3; partitions], |_| {});
        let mut config = GroupConfig::new(GROUP, vec![TOPIC.to_owned()]);
        config.assignors = vec![Assignor::Range];
        configure(&mut config);
        mock.client.join_group(config);
        mock.run();
        mock
    }

    /// Responds to FindCoordinator with `broker`.
    pub(super) fn discover_coordinator(&mut self, broker: i32) {
        self.respond_coordinator(ErrorCode::NONE, broker);
    }

    pub(super) fn respond_coordinator(&mut self, error_code: ErrorCode, node_id: i32) {
        let sent = self.next(ApiKey::FindCoordinator);
        self.send_coordinator_response(&sent, error_code, node_id);
        self.run();
    }

    pub(super) fn send_coordinator_response(&mut self, sent: &SentRequest, error_code: ErrorCode, node_id: i32) {
        let request: FindCoordinatorRequest<'_> = sent.decode();
        let is_batched = sent.version >= 4;
        let key = if is_batched { request.coordinator_keys.first().unwrap() } else { request.key };
        assert_eq!((key, request.key_type), (GROUP, 0));
        let port = 9000 + node_id;
        let coordinators = [Coordinator { key: GROUP, node_id, host: "b", port, error_code, error_message: None }];
        let response = match is_batched {
            true => FindCoordinatorResponse { coordinators: (&coordinators).into(), ..Default::default() },
            false => FindCoordinatorResponse { error_code, node_id, host: "b", port, ..Default::default() },
        };
        self.respond(sent, &response);
    }

    /// Pops the next JoinGroup request, with its member id and subscription.
    pub(super) fn join(&mut self) -> (SentRequest, String, Subscription) {
        let sent = self.next(ApiKey::JoinGroup);
        let request: JoinGroupRequest<'_> = sent.decode();
        assert_eq!((request.group_id, request.protocol_type), (GROUP, "consumer"));
        let subscription = Subscription::decode(request.protocols.first().unwrap().metadata).unwrap();
        let member_id = request.member_id.to_owned();
        (sent, member_id, subscription)
    }

    pub(super) fn respond_join(&mut self, sent: &SentRequest, response: &JoinGroupResponse<'_>) {
        self.respond(sent, response);
        self.run();
    }

    pub(super) fn reject_join(&mut self, sent: &SentRequest, error_code: ErrorCode) {
        self.respond_join(sent, &JoinGroupResponse { error_code, protocol_name: Some(""), ..Default::default() });
    }

    /// Makes the member a follower in a generation, with these partitions.
    pub(super) fn join_as_follower(
        &mut self,
        sent: &SentRequest,
        generation_id: i32,
        protocol: &str,
        partitions: &[i32],
    ) {
        let response = JoinGroupResponse {
            generation_id,
            protocol_name: Some(protocol),
            leader: "other",
            member_id: "me",
            ..Default::default()
        };
        self.respond_join(sent, &response);
        self.assign(partitions);
    }

    /// Responds to SyncGroup with these partitions.
    pub(super) fn assign(&mut self, partitions: &[i32]) {
        let sent = self.next(ApiKey::SyncGroup);
        let request: SyncGroupRequest<'_> = sent.decode();
        assert!(request.assignments.is_empty());
        self.respond_sync(&sent, &encode_assignment(&set(partitions)));
    }

    pub(super) fn respond_sync(&mut self, sent: &SentRequest, assignment: &[u8]) {
        self.respond(sent, &SyncGroupResponse { assignment, ..Default::default() });
        self.run();
    }

    /// Responds to OffsetFetch, asserting that it requested exactly these partitions. -1 means no committed offset.
    pub(super) fn respond_offsets(&mut self, offsets: &[(i32, i64)]) {
        let sent = self.next(ApiKey::OffsetFetch);
        let request: OffsetFetchRequest<'_> = sent.decode();
        let mut requested: Vec<i32> = match request.groups.first() {
            Some(group) => group.topics.unwrap().iter().flat_map(|topic| topic.partition_indexes).collect(),
            None => request.topics.unwrap().iter().flat_map(|topic| topic.partition_indexes).collect(),
        };
        requested.sort_unstable();
        assert!(offsets.iter().map(|(partition, _)| *partition).eq(requested));
        let batched: Vec<_> = offsets
            .iter()
            .map(|(partition_index, committed_offset)| OffsetFetchResponsePartitions {
                partition_index: *partition_index,
                committed_offset: *committed_offset,
                committed_leader_epoch: self.committed_leader_epoch,
                metadata: Some(""),
                ..Default::default()
            })
            .collect();
        let legacy: Vec<_> = offsets
            .iter()
            .map(|(partition_index, committed_offset)| OffsetFetchResponsePartition {
                partition_index: *partition_index,
                committed_offset: *committed_offset,
                committed_leader_epoch: self.committed_leader_epoch,
                metadata: Some(""),
                ..Default::default()
            })
            .collect();
        if sent.version < 8 {
            let topics = [OffsetFetchResponseTopic { name: TOPIC, partitions: (&legacy).into() }];
            self.respond(&sent, &OffsetFetchResponse { topics: (&topics).into(), ..Default::default() });
        } else {
            let (name, topic_id) = if sent.version > 9 { ("", TOPIC_ID) } else { (TOPIC, TopicId::ZERO) };
            let topics = [OffsetFetchResponseTopics { name, topic_id, partitions: (&batched).into() }];
            let groups =
                [OffsetFetchResponseGroup { group_id: GROUP, topics: (&topics).into(), error_code: ErrorCode::NONE }];
            self.respond(&sent, &OffsetFetchResponse { groups: (&groups).into(), ..Default::default() });
        }
        self.run();
    }

    /// Pops the next OffsetCommit request and its `(partition, offset)` pairs.
    pub(super) fn commit(&mut self) -> (SentRequest, Vec<(i32, i64)>) {
        let sent = self.next(ApiKey::OffsetCommit);
        let request: OffsetCommitRequest<'_> = sent.decode();
        assert_eq!((request.group_id, request.member_id), (GROUP, "me"));
        let entries = request.topics.iter().flat_map(|topic| topic.partitions);
        let offsets = entries.map(|entry| (entry.partition_index, entry.committed_offset)).collect();
        (sent, offsets)
    }

    pub(super) fn respond_commit(&mut self, sent: &SentRequest, error_code: ErrorCode) {
        let request: OffsetCommitRequest<'_> = sent.decode();
        let topic = request.topics.first().unwrap();
        let entries = topic.partitions.iter();
        let entries: Vec<_> = entries
            .map(|entry| OffsetCommitResponsePartition { partition_index: entry.partition_index, error_code })
            .collect();
        let topics =
            [OffsetCommitResponseTopic { name: topic.name, topic_id: topic.topic_id, partitions: (&entries).into() }];
        self.respond(sent, &OffsetCommitResponse { topics: (&topics).into(), ..Default::default() });
        self.run();
    }

    pub(super) fn respond_heartbeat(&mut self, error_code: ErrorCode) {
        let sent = self.next(ApiKey::Heartbeat);
        let request: HeartbeatRequest<'_> = sent.decode();
        assert_eq!((request.group_id, request.member_id), (GROUP, "me"));
        self.respond(&sent, &HeartbeatResponse { error_code, ..Default::default() });
        self.run();
    }

    /// Drops pending Fetch and ListOffsets requests.
    pub(super) fn discard_reads(&mut self) {
        self.sent.retain(|sent| !matches!(sent.api, ApiKey::Fetch | ApiKey::ListOffsets));
    }

    /// Advances to the next heartbeat and responds to it.
    pub(super) fn heartbeat(&mut self, error_code: ErrorCode) {
        self.advance(3 * SECOND);
        self.discard_reads();
        self.respond_heartbeat(error_code);
        self.discard_reads();
    }

    pub(super) fn events(&mut self) -> Vec<GroupEvent> {
        std::iter::from_fn(|| self.client.take_group_event()).collect()
    }

    /// Creates a stable follower that owns `partitions`, each committed at offset 10.
    pub(super) fn member(partitions: &[i32], configure: impl FnOnce(&mut GroupConfig)) -> Self {
        let mut protocol = "";
        let mut mock = Self::joining(4, |config| {
            configure(config);
            protocol = config.assignors[0].name();
        });
        mock.discover_coordinator(1);
        let (sent, ..) = mock.join();
        mock.join_as_follower(&sent, 5, protocol, partitions);
        let offsets: Vec<_> = partitions.iter().map(|partition| (*partition, 10)).collect();
        mock.respond_offsets(&offsets);
        assert_eq!(mock.events(), [GroupEvent::Assigned(topic_partitions(partitions))]);
        assert!(mock.client.is_group_stable());
        mock.discard_reads();
        mock
    }

    pub(super) fn owned(&self) -> Vec<i32> {
        self.client.group_partitions().map(|(_, partition)| *partition).collect()
    }
}
