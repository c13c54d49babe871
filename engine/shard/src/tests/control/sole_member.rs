//! The shortcuts of a quorum of one, with and without a peer listener.

use super::*;

/// Returns a node of each kind with the topic `t`.
fn sole_members() -> [TestCluster; 2] {
    [false, true].map(|has_peers| {
        let mut cluster = TestCluster::default();
        cluster.host(1).has_peers = has_peers;
        start_at_once(&mut cluster);
        assert_eq!(cluster.create_topic(1, "t", 1), ErrorCode::NONE);
        cluster
    })
}

fn start_at_once(cluster: &mut TestCluster) {
    cluster.start(1).unwrap();
    cluster.tick_control(1);
    assert!(cluster.is_ready(1));
}

fn leader_epoch(cluster: &TestCluster) -> i32 {
    cluster.image(1).topic_by_name("t").unwrap().partitions()[0].leader_epoch.0
}

#[test]
fn waits_for_no_timer_and_changes_epochs_only_after_a_crash() {
    for mut cluster in sole_members() {
        cluster.stop(1);
        start_at_once(&mut cluster);
        assert_eq!(leader_epoch(&cluster), 0);

        cluster.kill(1);
        start_at_once(&mut cluster);
        assert_eq!(leader_epoch(&cluster), 1);
        assert_eq!(cluster.now, TestCluster::default().now);
    }
}

#[test]
fn idle_control_plane_has_no_timer_and_responds_at_once() {
    for mut cluster in sole_members() {
        cluster.run_for(Micros::from_secs(30));
        assert_eq!(cluster.control(1).next_deadline(), None);

        let before = cluster.now;
        assert_eq!(cluster.create_topic(1, "later", 1), ErrorCode::NONE);
        assert_eq!(cluster.now, before);
        assert_eq!(cluster.count_lines("no active controller"), 0);
    }
}

#[test]
fn is_not_fenced_after_a_stall_or_a_pause() {
    for mut cluster in sole_members() {
        cluster.stalled.insert(1);
        cluster.run_for(Micros::from_secs(30));
        cluster.stalled.clear();
        cluster.paused.insert(1);
        cluster.run_for(Micros::from_secs(30));
        cluster.paused.clear();

        assert_eq!(cluster.create_topic(1, "later", 1), ErrorCode::NONE);
        assert_eq!((cluster.count_lines("fencing"), leader_epoch(&cluster)), (0, 0));
    }
}

#[test]
fn is_not_fenced_when_another_node_ends_its_sleep() {
    let [_, mut cluster] = sole_members();
    cluster.run_for(Micros::from_secs(30));
    cluster.join(2);
    cluster.run_for(Micros::from_secs(15));
    assert_eq!((cluster.count_lines("fencing"), leader_epoch(&cluster)), (0, 0));
    assert!(cluster.control(1).next_deadline().is_some());
}

#[test]
fn default_min_isr_is_that_of_the_first_start_with_peers() {
    let [mut cluster, _] = sole_members();
    cluster.stop(1);
    cluster.host(1).has_peers = true;
    cluster.host(1).settings.push(("min.insync.replicas", "2"));
    cluster.join(1);
    assert_eq!(cluster.image(1).default_min_isr(), Some(2));
}

#[test]
fn cannot_unregister_itself() {
    for mut cluster in sole_members() {
        let reply = cluster.request(1, 0, &UnregisterBrokerRequest { broker_id: 1 });
        let response: UnregisterBrokerResponse<'_> = decode(ApiKey::UnregisterBroker, 0, &reply);
        assert_eq!(response.error_code, ErrorCode::INVALID_REQUEST);
        assert!(response.error_message.unwrap().contains("the only active broker"));
        assert!(!cluster.is_fenced(1, 1));
    }
}
