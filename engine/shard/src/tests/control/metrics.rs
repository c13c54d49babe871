//! Metrics of the controller, the quorum and replication.

use corelog_base::metrics::{BrokerState, ClusterStats, ControlStats};
use corelog_wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};

use super::*;
use crate::server::testing::batch;

impl TestCluster {
    fn stats(&self, host: u16) -> ControlStats {
        self.control(host).metrics().control.unwrap()
    }

    /// Creates the topic `t`. Returns the leader of its first partition and another node.
    fn create_led_topic(&mut self, replication_factor: i16) -> (u16, u16) {
        self.create_topic(1, "t", replication_factor);
        let leader = self.image(1).topic_by_name("t").unwrap().partitions()[0].leader.unwrap().0 as u16;
        (leader, leader % 3 + 1)
    }

    /// Appends a batch to the first partition of `t`, waits for its replication, and returns its size.
    fn produce(&mut self, leader: u16) -> u64 {
        let records = batch(&["v"]);
        let partitions = [PartitionProduceData { index: 0, records: Some(&records) }];
        let topics = [TopicProduceData { name: "t", partition_data: (&partitions).into(), ..Default::default() }];
        self.request(leader, 9, &ProduceRequest { acks: 1, topic_data: (&topics).into(), ..Default::default() });
        self.run_for(SECOND);
        records.len() as u64
    }
}

#[test]
fn registrations_follow_heartbeats_and_fencing() {
    let mut cluster = TestCluster::new(4);
    assert_eq!(cluster.stats(1).observers, 1);
    cluster.paused.insert(3);
    cluster.wait(|cluster| cluster.is_fenced(1, 3));
    for (id, state, silence) in cluster.control(1).metrics().cluster.unwrap().registrations {
        assert_eq!(state, if id == 3 { BrokerState::Fenced } else { BrokerState::Active });
        assert_eq!(silence.unwrap() > Micros::from_secs(2), id == 3, "{id}: {silence:?}");
    }
    let stopping = ClusterStats::of(cluster.image(1), |broker| Some((broker.id.0 > 1, SECOND))).registrations;
    assert!(stopping.iter().map(|(_, state, _)| *state as u8).eq([30, 20, 10, 20]));
}

#[test]
fn commits_and_elections_are_measured() {
    let mut cluster = TestCluster::new(3);
    cluster.run_for(Micros::from_secs(60));
    let before = [1, 2].map(|host| cluster.stats(host));
    assert_eq!((before[0].commit_latency.max, before[0].election_latency.max), (None, None));

    // The record that fences node 3 waits for node 2.
    cluster.paused.insert(2);
    cluster.kill(3);
    cluster.wait(|cluster| cluster.stats(1).last_offset > before[0].last_offset);
    cluster.run_for(Micros::from_millis(60));
    cluster.paused.clear();
    cluster.run_for(SECOND);
    let leader = cluster.stats(1);
    let follower = cluster.stats(2);
    assert_eq!((leader.commit_latency.max, follower.commit_latency.max), (Some(60_000.0), None));
    assert_eq!(leader.appended_records.total, before[0].appended_records.total + 1);
    assert_eq!(follower.fetched_records.total, before[1].fetched_records.total + 1);

    cluster.join(3);
    let before = [2, 3].map(|host| cluster.stats(host).new_controllers);
    cluster.kill(1);
    cluster.wait(|cluster| cluster.controller().is_some());
    assert_eq!([2, 3].map(|host| cluster.stats(host).new_controllers), before.map(|count| count + 1));
    let host = cluster.controller().unwrap();
    let stats = cluster.stats(host);
    assert_eq!((stats.vote, stats.last_term, stats.is_changing_membership), (Some(host.into()), stats.term, false));
    assert!(stats.election_latency.max.is_some());
}

#[test]
fn reassignment_bytes_end_with_the_reassignment() {
    let mut cluster = TestCluster::new(3);
    let (leader, other) = cluster.create_led_topic(1);
    let bytes = cluster.produce(leader);
    let replicas = [leader, other].map(i32::from);
    let partitions = [ReassignablePartition { partition_index: 0, replicas: Some((&replicas).into()) }];
    let topics = [ReassignableTopic { name: "t", partitions: (&partitions).into() }];
    let request =
        AlterPartitionReassignmentsRequest { timeout_ms: 30_000, topics: (&topics).into(), ..Default::default() };
    cluster.request(1, 1, &request);
    cluster.run_for(SECOND);
    cluster.produce(leader);
    let sent = cluster.replication(leader);
    let received = cluster.replication(other);
    assert_eq!((sent.reassignment_bytes_out, sent.bytes_out, sent.failed_isr_updates), (bytes, 2 * bytes, 0));
    assert_eq!((received.reassignment_bytes_in, received.bytes_in), (bytes, 2 * bytes));
}

#[test]
fn partition_is_failed_until_its_follower_can_append() {
    let mut cluster = TestCluster::new(3);
    let (leader, follower) = cluster.create_led_topic(3);
    cluster.set_free_space(follower, 0);
    cluster.produce(leader);
    assert_eq!([leader, follower].map(|host| cluster.replication(host).failed_partitions), [0, 1]);
    cluster.set_free_space(follower, 1 << 39);
    cluster.wait(|cluster| cluster.replication(follower).failed_partitions == 0);
}
