//! Membership, fencing and refusals. All times are simulated.

mod final_gap;
mod metrics;
mod sole_member;

use alloc::format;
use alloc::vec::Vec;

use corelog_base::types::Micros;
use corelog_metadata::ids::{BrokerId, DirectoryId};
use corelog_metadata::quorum::Role::{Learner, Voter};
use corelog_wire::api::add_raft_voter::{AddRaftVoterRequest, AddRaftVoterResponse};
use corelog_wire::api::create_topics::{CreatableTopic, CreateTopicsRequest, CreateTopicsResponse};
use corelog_wire::api::delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
use corelog_wire::api::describe_quorum::{DescribeQuorumRequest, DescribeQuorumResponse, PartitionData, TopicData};
use corelog_wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use corelog_wire::api::remove_raft_voter::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};
use corelog_wire::api::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use corelog_wire::api::unregister_controller::{UnregisterControllerRequest, UnregisterControllerResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;

use super::cluster::{Host, TestCluster};
use crate::server::testing::decode;

const SECOND: Micros = Micros::from_secs(1);

impl TestCluster {
    fn create_topic(&mut self, host: u16, name: &str, replication_factor: i16) -> ErrorCode {
        let topics = [CreatableTopic { name, num_partitions: 3, replication_factor, ..Default::default() }];
        let request = CreateTopicsRequest { topics: (&topics).into(), timeout_ms: 30_000, validate_only: false };
        let reply = self.request(host, 7, &request);
        decode::<CreateTopicsResponse<'_>>(ApiKey::CreateTopics, 7, &reply).topics.first().unwrap().error_code
    }

    fn add_voter(&mut self, host: u16, voter: u16, voter_directory_id: DirectoryId) -> ErrorCode {
        let request =
            AddRaftVoterRequest { cluster_id: None, voter_id: voter.into(), voter_directory_id, ..Default::default() };
        decode::<AddRaftVoterResponse<'_>>(ApiKey::AddRaftVoter, 1, &self.request(host, 1, &request)).error_code
    }

    fn remove_voter(&mut self, host: u16, voter: u16, voter_directory_id: DirectoryId) -> ErrorCode {
        let request = RemoveRaftVoterRequest { cluster_id: None, voter_id: voter.into(), voter_directory_id };
        decode::<RemoveRaftVoterResponse<'_>>(ApiKey::RemoveRaftVoter, 0, &self.request(host, 0, &request)).error_code
    }

    fn unregister_broker(&mut self, host: u16, broker_id: i32) {
        let reply = self.request(host, 0, &UnregisterBrokerRequest { broker_id });
        assert_eq!(
            decode::<UnregisterBrokerResponse<'_>>(ApiKey::UnregisterBroker, 0, &reply).error_code,
            ErrorCode::NONE
        );
    }

    fn is_fenced(&self, host: u16, broker: u16) -> bool {
        self.image(host).brokers()[&BrokerId(broker.into())].is_fenced
    }

    fn count_lines(&self, text: &str) -> usize {
        self.log.iter().filter(|line| line.contains(text)).count()
    }

    /// Waits until the node exits with an error that contains `text`.
    #[track_caller]
    fn expect_fatal(&mut self, host: u16, text: &str) {
        self.wait(|cluster| cluster.fatal.contains_key(&host));
        assert!(self.fatal[&host].contains(text), "{}", self.fatal[&host]);
    }
}

#[test]
fn voters_grow_to_odd_numbers_up_to_five() {
    let mut cluster = TestCluster::default();
    for (host, voters) in [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (6, 5), (7, 5)] {
        cluster.join(host);
        assert_eq!(cluster.members(host, Voter).len(), voters, "when node {host} is ready");
    }
}

#[test]
fn initial_voter_counts_before_it_has_registered() {
    let mut cluster = TestCluster::default();
    for host in 1..=3 {
        cluster.host(host).initial_voters = [1, 2, 3].map(BrokerId).into();
    }
    cluster.start(1).unwrap();
    cluster.join(2);

    for (host, voters) in [(4, 3), (5, 5), (3, 5)] {
        cluster.join(host);
        assert_eq!(cluster.members(host, Voter).len(), voters, "when node {host} is ready");
    }
}

#[test]
fn roles_and_static_voters_decide_who_votes() {
    let mut cluster = TestCluster::default();
    for (host, roles) in [(1, "controller"), (2, "broker,controller"), (3, "broker")] {
        cluster.host(host).settings =
            [("process.roles", roles), ("controller.quorum.voters", "1@127.0.0.1:1,2@127.0.0.1:2")].into();
        cluster.join(host);
    }
    assert_eq!((cluster.members(3, Voter), cluster.members(3, Learner)), ([1, 2].into(), [3].into()));
    assert!(cluster.image(3).brokers().keys().map(|id| id.0).eq([2, 3]));
}

#[test]
fn configs_of_a_controller_are_altered_through_another_node() {
    let mut cluster = TestCluster::default();
    cluster.join(1);
    cluster.host(2).settings = [("process.roles", "controller")].into();
    cluster.join(2);

    let configs = [AlterableConfig { name: "max.connections", config_operation: 0, value: Some("77") }];
    for (resource_name, expected) in [("2", ErrorCode::NONE), ("3", ErrorCode::INVALID_REQUEST)] {
        let resources = [AlterConfigsResource { resource_type: 4, resource_name, configs: (&configs).into() }];
        let request = IncrementalAlterConfigsRequest { resources: (&resources).into(), validate_only: false };
        let reply = cluster.request(1, 1, &request);
        let response: IncrementalAlterConfigsResponse<'_> = decode(ApiKey::IncrementalAlterConfigs, 1, &reply);
        assert_eq!(response.responses.first().unwrap().error_code, expected);
    }
    assert_eq!(cluster.image(2).configs_of_broker(BrokerId(2))["max.connections"], "77");
}

#[test]
fn writes_through_any_broker_see_earlier_ones() {
    let mut cluster = TestCluster::new(3);
    assert_eq!(cluster.create_topic(2, "everywhere", 3), ErrorCode::NONE);
    assert!((1..=3).all(|host| cluster.image(host).topic_by_name("everywhere").is_some()));

    // Node 3 receives the request before the topic. Its response does not wait for the paused node for long.
    cluster.paused.insert(3);
    let before = cluster.now;
    assert_eq!(cluster.create_topic(2, "late", 3), ErrorCode::NONE);
    assert!(cluster.now < before + SECOND && cluster.image(3).topic_by_name("late").is_none());
    cluster.paused.clear();
    let request = DeleteTopicsRequest { topic_names: (&["late"]).into(), timeout_ms: 30_000, ..Default::default() };
    let reply = cluster.request(3, 5, &request);
    let response: DeleteTopicsResponse<'_> = decode(ApiKey::DeleteTopics, 5, &reply);
    assert_eq!(response.responses.first().unwrap().error_code, ErrorCode::NONE);
}

#[test]
fn killed_broker_is_fenced_at_once_even_if_it_is_the_controller() {
    let mut cluster = TestCluster::new(3);
    cluster.create_topic(1, "t", 3);
    for victim in [2, 1] {
        assert_eq!(cluster.controller(), Some(1));
        cluster.run_for(SECOND);
        cluster.kill(victim);
        assert!(cluster.wait(|cluster| cluster.is_fenced(3, victim)) <= Micros::from_millis(200));
        let leaders = cluster.image(3).topic_by_name("t").unwrap().partitions().iter().map(|it| it.leader);
        assert!(leaders.map(|leader| leader.unwrap().0).all(|leader| leader != i32::from(victim)));
        cluster.join(victim);
        assert!(!cluster.is_fenced(3, victim));
    }
}

#[test]
fn paused_or_stalled_broker_is_fenced_until_it_recovers() {
    let mut cluster = TestCluster::new(3);
    cluster.paused.insert(3);
    let waited = cluster.wait(|cluster| cluster.is_fenced(1, 3));
    assert!((2_500..3_500).contains(&waited.as_millis()), "{waited:?}");
    cluster.paused.clear();
    cluster.wait(|cluster| !cluster.is_fenced(1, 3));

    let is_isolated = |cluster: &TestCluster| cluster.control(2).metrics().control.unwrap().is_isolated;
    cluster.stalled.insert(2);
    assert!(cluster.wait(|cluster| cluster.is_fenced(1, 2)) > Micros::from_secs(10));
    assert!(is_isolated(&cluster), "the other shards send their clients away");
    cluster.stalled.clear();
    cluster.wait(|cluster| !cluster.is_fenced(1, 2));
    cluster.wait(|cluster| !is_isolated(cluster));
    assert_eq!(cluster.count_lines(": fencing broker"), 2);
}

#[test]
fn heartbeats_fit_the_session_of_any_controller() {
    let interval = "broker.heartbeat.interval.ms";
    let session = "broker.session.timeout.ms";
    let kafka_broker = Vec::from([(interval, "4000"), (session, "18000")]);
    let only_interval = Vec::from([(interval, "4000")]);
    for (controller, others) in [(only_interval.clone(), only_interval), (Vec::from([(session, "100")]), kafka_broker)]
    {
        let mut cluster = TestCluster::default();
        for (host, settings) in [(1, &controller), (2, &others), (3, &others)] {
            cluster.host(host).settings.clone_from(settings);
            cluster.join(host);
        }
        cluster.run_for(Micros::from_secs(30));
        assert_eq!((cluster.controller(), cluster.count_lines("fencing broker")), (Some(1), 0), "{controller:?}");
    }
}

#[test]
fn quorum_waits_for_its_configured_fetch_timeout() {
    let mut cluster = TestCluster::default();
    for host in 1..=3 {
        cluster.host(host).settings = [("controller.quorum.fetch.timeout.ms", "6000")].into();
        cluster.join(host);
    }
    cluster.paused.insert(1);
    cluster.run_for(Micros::from_secs(5));
    cluster.paused.clear();
    cluster.run_for(SECOND);
    assert_eq!(cluster.controller(), Some(1));

    // A request outlasts the election. A closed port still ends the wait at once.
    cluster.paused.insert(1);
    cluster.run_for(Micros::from_secs(2));
    assert_eq!(cluster.create_topic(2, "t", 1), ErrorCode::NONE);
    cluster.paused.clear();
    cluster.run_for(Micros::from_secs(5));
    cluster.kill(cluster.controller().unwrap());
    assert!(cluster.wait(|cluster| cluster.controller().is_some()) < SECOND);
}

#[test]
fn paused_controller_fences_nobody() {
    // With a single voter, the same controller resumes.
    let mut cluster = TestCluster::new(2);
    cluster.paused.insert(1);
    cluster.run_for(Micros::from_secs(20));
    cluster.paused.clear();
    cluster.run_for(Micros::from_secs(5));
    assert_eq!((cluster.controller(), cluster.count_lines("fencing broker")), (Some(1), 0));
}

#[test]
fn controlled_shutdown_hands_over_and_needs_no_quorum() {
    let mut cluster = TestCluster::new(3);
    cluster.create_topic(1, "t", 3);
    let before = cluster.now;
    cluster.stop(1);
    assert!(cluster.controller().is_some() && cluster.is_fenced(2, 1));
    assert_eq!(cluster.count_lines("fencing broker 1: controlled shutdown"), 1);
    cluster.kill(2);
    cluster.stop(3);
    assert!(cluster.now < before + SECOND);
}

#[test]
fn writes_time_out_without_a_quorum() {
    let mut cluster = TestCluster::new(3);
    cluster.kill(2);
    cluster.kill(3);
    // The first request reaches the controller before it steps down.
    for name in ["first", "second"] {
        assert_eq!(cluster.create_topic(1, name, 1), ErrorCode::REQUEST_TIMED_OUT);
    }
    // The first topic is in the log but not committed, so recovery must not apply it.
    cluster.kill(1);
    cluster.start(1).unwrap();
    assert_eq!(cluster.image(1).topics().len(), 0);
    cluster.join(2);
    cluster.wait(|cluster| cluster.is_ready(1) && cluster.image(1).topic_by_name("first").is_some());
}

#[test]
fn lagging_node_installs_a_snapshot_and_all_recover_from_theirs() {
    let mut cluster = TestCluster::new(3);
    cluster.kill(3);
    for index in 0..40 {
        assert_eq!(cluster.create_topic(2, &format!("t{index}"), 1), ErrorCode::NONE);
    }
    cluster.join(3);
    assert_eq!((cluster.count_lines("host 3: loaded a metadata snapshot"), cluster.image(3).topics().len()), (1, 40));
    cluster.join(4);
    for host in 1..=4 {
        let before = cluster.image(host).clone();
        cluster.kill(host);
        cluster.start(host).unwrap();
        assert_eq!((cluster.image(host), cluster.members(host, Voter)), (&before, [1, 2, 3].into()));
    }
    cluster.wait(|cluster| (1..=4).all(|host| cluster.is_ready(host)));
}

#[test]
fn duplicate_node_id_is_refused() {
    let mut cluster = TestCluster::new(3);
    for id in ["1", "3"] {
        *cluster.host(9) = Host::default();
        cluster.host(9).settings = [("node.id", id)].into();
        cluster.start(9).unwrap();
        cluster.expect_fatal(9, &format!("duplicate node id: node {id} is already running at 127.0.0.1:{id}"));
    }
    assert_eq!((cluster.members(1, Voter), cluster.count_lines("fencing broker")), ([1, 2, 3].into(), 0));
}

#[test]
fn empty_disk_rejoins_and_so_does_the_replaced_directory() {
    // The founder replays memberships in which its id was the only voter.
    for host in [1, 3] {
        let mut cluster = TestCluster::new(3);
        cluster.create_topic(2, "t", 3);
        cluster.kill(host);
        let old = core::mem::take(cluster.host(host));
        cluster.join(host);
        let id = BrokerId(host.into());
        assert_eq!(cluster.image(2).nodes()[&id].directory_id, cluster.directory_id(host));
        assert_eq!(cluster.members(2, Voter), [1, 2, 3]);
        assert_eq!(cluster.count_lines(&format!("removing node {host} from the quorum")), 1);
        assert_ne!(cluster.controller(), Some(host));
        let is_in_sync =
            |it: &TestCluster| it.image(2).topics().flat_map(|t| t.partitions()).all(|p| p.isr.contains(&id));
        cluster.wait(is_in_sync);

        cluster.kill(host);
        *cluster.host(host) = old;
        cluster.join(host);
        assert_eq!(cluster.image(2).nodes()[&id].directory_id, cluster.directory_id(host));
        assert_eq!(cluster.count_lines(&format!("removing node {host} from the quorum")), 2);
        cluster.wait(|it| is_in_sync(it) && it.members(2, Voter) == [1, 2, 3]);
    }
}

#[test]
fn empty_disk_does_not_vote() {
    let mut cluster = TestCluster::new(3);
    cluster.kill(3);
    cluster.wait(|cluster| cluster.is_fenced(1, 3));
    assert_eq!(cluster.create_topic(1, "committed", 1), ErrorCode::NONE);
    // Only node 1 still has the topic. Node 3 and the new node 2 would be a majority without it.
    cluster.kill(1);
    cluster.kill(2);
    *cluster.host(2) = Host::default();
    cluster.start(2).unwrap();
    cluster.start(3).unwrap();
    cluster.run_for(Micros::from_secs(10));
    assert_eq!(cluster.controller(), None);
    cluster.start(1).unwrap();
    cluster.wait(|cluster| (1..=3).all(|host| cluster.is_ready(host)));
    assert!((1..=3).all(|host| cluster.image(host).topic_by_name("committed").is_some()));
}

#[test]
fn restored_copy_is_refused_at_every_start() {
    let mut cluster = TestCluster::new(3);
    cluster.stop(3);
    let backup = cluster.host(3).clone();
    cluster.join(3);
    cluster.stop(3);
    *cluster.host(3) = backup;
    cluster.start(3).unwrap();
    cluster.expect_fatal(3, "restored from a backup");
    assert!(cluster.start(3).unwrap_err().message.contains("restored from a backup"));
}

#[test]
fn unregistered_nodes_leave_the_quorum() {
    let mut cluster = TestCluster::new(3);
    cluster.create_topic(1, "t", 3);
    cluster.join(4);
    cluster.unregister_broker(2, 4);
    cluster.expect_fatal(4, "was unregistered from the cluster");
    cluster.start(4).unwrap();
    cluster.expect_fatal(4, "was unregistered from the cluster");

    // A controller that still has replicas must be unregistered in both roles.
    cluster.kill(3);
    cluster.unregister_broker(2, 3);
    cluster.run_for(SECOND);
    assert_eq!((cluster.members(1, Voter), cluster.members(1, Learner)), ([1, 2, 3].into(), Vec::new()));
    for (controller_id, expected) in
        [(1, ErrorCode::INVALID_REQUEST), (4, ErrorCode::CONTROLLER_ID_NOT_REGISTERED), (3, ErrorCode::NONE)]
    {
        let reply = cluster.request(2, 0, &UnregisterControllerRequest { controller_id });
        assert_eq!(
            decode::<UnregisterControllerResponse<'_>>(ApiKey::UnregisterController, 0, &reply).error_code,
            expected
        );
    }
    cluster.wait(|cluster| cluster.image(2).nodes().len() == 2);
    assert_eq!(cluster.members(2, Voter), [1, 2]);
}

#[test]
fn operator_removes_and_adds_voters() {
    let mut cluster = TestCluster::new(3);
    let directory = cluster.directory_id(1);
    let other = cluster.directory_id(2);
    assert_eq!(cluster.add_voter(2, 1, directory), ErrorCode::DUPLICATE_VOTER);
    assert_eq!(cluster.remove_voter(2, 1, other), ErrorCode::VOTER_NOT_FOUND);
    // Node 1 is the active controller.
    assert_eq!(cluster.remove_voter(2, 1, directory), ErrorCode::NONE);
    cluster.run_for(SECOND);

    let partitions = [PartitionData { partition_index: 0 }];
    let topics = [TopicData { topic_name: "__cluster_metadata", partitions: (&partitions).into() }];
    let reply = cluster.request(1, 2, &DescribeQuorumRequest { topics: (&topics).into() });
    let response: DescribeQuorumResponse<'_> = decode(ApiKey::DescribeQuorum, 2, &reply);
    let quorum = response.topics.first().unwrap().partitions.first().unwrap();
    assert_eq!(Some(quorum.leader_id), cluster.controller().map(i32::from));
    assert!(quorum.current_voters.iter().map(|voter| voter.replica_id).eq([2, 3]));
    assert!(response.nodes.iter().map(|node| node.listeners.first().unwrap().port).eq([2, 3]));
    let observers: Vec<_> = quorum.observers.iter().map(|it| (it.replica_directory_id, it.log_end_offset)).collect();
    assert_eq!(observers, [(directory, quorum.high_watermark)]);

    assert_eq!(cluster.add_voter(3, 1, other), ErrorCode::INVALID_REQUEST);
    assert_eq!(cluster.add_voter(3, 1, directory), ErrorCode::NONE);
    assert_eq!(cluster.members(3, Voter), [1, 2, 3]);
}

#[test]
fn single_node_grows_into_a_cluster_and_cannot_return() {
    let mut cluster = TestCluster::default();
    cluster.host(1).has_peers = false;
    cluster.join(1);
    cluster.create_topic(1, "old", 1);
    cluster.kill(1);
    cluster.host(1).has_peers = true;
    cluster.start(1).unwrap();
    assert!(cluster.image(1).topic_by_name("old").is_some());
    cluster.join(2);
    assert!(
        cluster.image(2).topic_by_name("old").unwrap().partitions().iter().all(|it| it.leader == Some(BrokerId(1)))
    );
    for host in [2, 1] {
        cluster.stop(host);
        cluster.host(host).has_peers = false;
        assert!(cluster.start(host).unwrap_err().message.contains("cannot run alone"));
    }
}

#[test]
fn forced_quorum_skips_lost_epochs_and_keeps_other_survivors() {
    let mut cluster = TestCluster::new(4);
    cluster.create_topic(1, "t", 4);
    // Node 4 misses the fail-overs that node 3 sees.
    cluster.kill(4);
    for _ in 0..3 {
        cluster.kill(2);
        cluster.run_for(SECOND);
        cluster.join(2);
    }
    let epochs = |it: &TestCluster, host| -> Vec<_> {
        it.image(host).topic_by_name("t").unwrap().partitions().iter().map(|p| p.leader_epoch).collect()
    };
    let highest = epochs(&cluster, 3).into_iter().max().unwrap();
    (1..=3).for_each(|host| cluster.kill(host));

    cluster.host(4).force_new_quorum = true;
    cluster.start(4).unwrap();
    // The new quorum is durable before the node serves.
    cluster.kill(4);
    cluster.join(4);
    cluster.start(3).unwrap();
    cluster.expect_fatal(3, "lacks metadata that this node has applied");
    cluster.host(3).accept_loss = true;
    cluster.join(3);
    assert_eq!((cluster.controller(), cluster.members(3, Voter)), (Some(4), [4].into()));
    assert!(epochs(&cluster, 3).into_iter().all(|epoch| epoch > highest));
    *cluster.host(1) = Host::default();
    cluster.join(1);
    assert_eq!(cluster.members(1, Voter), [1, 3, 4]);
}

#[test]
fn running_broker_refuses_restored_controllers() {
    // The terms of the two histories are equal, or either is higher.
    for (voters, restarts) in [(1, 0), (1, 1), (1, 3), (3, 0), (3, 1), (3, 3)] {
        let mut cluster = TestCluster::default();
        for host in (1..=voters).chain([4]) {
            cluster.host(host).settings = [("process.roles", if host == 4 { "broker" } else { "controller" })].into();
            cluster.join(host);
        }
        let backup = cluster.hosts.clone();
        for _ in 0..restarts {
            (1..=voters).for_each(|host| cluster.kill(host));
            (1..=voters).for_each(|host| cluster.start(host).unwrap());
            cluster.wait(|cluster| (1..=voters).all(|host| cluster.is_ready(host)));
        }
        assert_eq!(cluster.create_topic(4, "t", 1), ErrorCode::NONE);

        for host in 1..=voters {
            cluster.kill(host);
            *cluster.host(host) = backup[&host].clone();
            cluster.start(host).unwrap();
        }
        cluster.expect_fatal(4, "lacks metadata that this node has applied");

        // Consent is not enough, since these controllers would assign the same leader epochs again.
        cluster.host(4).accept_loss = true;
        cluster.start(4).unwrap();
        assert!(cluster.image(4).topic_by_name("t").is_some());
        cluster.expect_fatal(4, "lacks metadata that this node has applied");
    }
}

#[test]
fn brokers_that_fail_together_stay_eligible() {
    // Node 5 falls silent at the moment in which the other replicas are killed.
    let mut cluster = TestCluster::default();
    for (host, roles) in [(1, "controller"), (3, "broker"), (4, "broker"), (5, "broker")] {
        cluster.host(host).settings = [("process.roles", roles)].into();
        cluster.join(host);
    }
    assert_eq!(cluster.create_topic(3, "t", 3), ErrorCode::NONE);
    cluster.paused.insert(5);
    cluster.kill(3);
    cluster.kill(4);
    cluster.wait(|cluster| cluster.is_fenced(1, 5));

    cluster.join(3);
    let waited = cluster.wait(|it| {
        let partitions = it.image(1).topic_by_name("t").unwrap().partitions();
        partitions.iter().all(|partition| partition.leader == Some(BrokerId(3)))
    });
    assert!((2_500..4_000).contains(&waited.as_millis()), "the others have one session timeout to start: {waited:?}");
}

#[test]
fn lost_quorum_isolates_only_if_a_broker_is_unreachable() {
    let mut cluster = TestCluster::default();
    for (host, roles) in [(1, "controller"), (2, "broker"), (3, "broker")] {
        cluster.host(host).settings = [("process.roles", roles)].into();
        cluster.join(host);
    }
    let is_isolated = |cluster: &TestCluster| cluster.control(2).metrics().control.unwrap().is_isolated;

    cluster.kill(1);
    cluster.wait(|cluster| cluster.count_lines("nothing fails over") == 2);
    assert_eq!(cluster.count_lines("disconnecting clients"), 0);

    cluster.kill(3);
    cluster.wait(is_isolated);
    cluster.join(1);
    cluster.wait(|cluster| !is_isolated(cluster));
}

#[test]
fn full_disks_never_take_an_isr_below_its_minimum() {
    let mut cluster = TestCluster::default();
    for host in 1..=3 {
        cluster.host(host).settings = [("min.insync.replicas", "2")].into();
        cluster.join(host);
    }
    cluster.create_topic(1, "t", 3);
    let all = |cluster: &TestCluster, holds: &dyn Fn(Option<BrokerId>, &[BrokerId]) -> bool| {
        cluster.image(1).topic_by_name("t").unwrap().partitions().iter().all(|it| holds(it.leader, &it.isr))
    };

    cluster.set_free_space(1, 0);
    assert!(cluster.wait(|cluster| all(cluster, &|_, isr| !isr.contains(&BrokerId(1)))) < SECOND);

    cluster.set_free_space(2, 0);
    cluster.wait(|cluster| all(cluster, &|leader, _| leader == Some(BrokerId(3))));
    cluster.set_free_space(3, 0);
    cluster.run_for(Micros::from_secs(3));
    assert!(all(&cluster, &|leader, isr| leader == Some(BrokerId(3)) && isr.len() == 2));

    (1..=3).for_each(|host| cluster.set_free_space(host, 1 << 39));
    assert!(cluster.wait(|cluster| all(cluster, &|_, isr| isr.len() == 3)) < SECOND);
}
