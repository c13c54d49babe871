//! Tests of the replica rules. Expected values follow Kafka 4.4.0 unless noted.
//!
//! These images have no nodes, so restarts follow the rules of release 0.4.0. [`recovery`] tests the current ones.

mod recovery;

use super::*;
use crate::controller;
use crate::testing::{Cluster, TOPIC, ids};

const FIRST: PartitionIndex = PartitionIndex(0);
const DURABLE_CRASH: PreviousShutdown = PreviousShutdown::Crash { is_default_durable: true };
const LOSSY_CRASH: PreviousShutdown = PreviousShutdown::Crash { is_default_durable: false };

/// Four brokers and one partition.
fn cluster(replicas: &[i32], min_isr: usize) -> Cluster {
    let mut cluster = Cluster::new(4);
    cluster.create("t", &[replicas]);
    cluster.configure(MIN_INSYNC_REPLICAS, &min_isr.to_string());
    cluster
}

fn numbers(ids: &[BrokerId]) -> Vec<i32> {
    ids.iter().map(|id| id.0).collect()
}

impl Cluster {
    /// Checks the leader (-1 for none), leader epoch, ISR and ELR of the first partition.
    #[track_caller]
    fn expect(&self, leader: i32, epoch: i32, isr: &[i32], elr: &[i32]) {
        let it = &self.partitions()[0];
        let found = (it.leader.map_or(-1, |id| id.0), it.leader_epoch.0, numbers(&it.isr), numbers(&it.elr));
        assert_eq!(found, (leader, epoch, isr.to_vec(), elr.to_vec()));
    }

    #[track_caller]
    fn expect_replicas(&self, replicas: &[i32], adding: &[i32], removing: &[i32]) {
        let it = &self.partitions()[0];
        assert_eq!([&it.replicas, &it.adding, &it.removing].map(|it| numbers(it)), [replicas, adding, removing]);
    }

    fn reassign(&mut self, target: Option<&[i32]>) -> Result<MetadataDelta, ApplyError> {
        self.try_apply(&[MetadataRecord::Reassign { topic_id: TOPIC, partition: FIRST, target: target.map(ids) }])
    }

    fn elect(&mut self, is_unclean: bool) {
        self.apply(&[MetadataRecord::ElectLeaders { is_unclean, partitions: vec![(TOPIC, FIRST)] }]);
    }

    fn assigned_at(&self, id: i32) -> u64 {
        self.partitions()[0].assigned_at(BrokerId(id))
    }
}

#[test]
fn fencing_shrinks_the_isr_and_fills_the_elr_below_the_minimum() {
    let mut cluster = cluster(&[1, 2, 3], 2);
    cluster.fence(&[3]);
    cluster.expect(1, 0, &[1, 2], &[]);
    cluster.fence(&[1]);
    cluster.expect(2, 1, &[2], &[1]);
    cluster.fence(&[2]);
    cluster.expect(-1, 2, &[], &[1, 2]);
    assert_eq!(numbers(&cluster.partitions()[0].last_known_elr), [2]);
    cluster.unfence(3);
    cluster.expect(-1, 2, &[], &[1, 2]);
    cluster.restart(1, PreviousShutdown::Clean);
    cluster.expect(1, 3, &[1], &[2]);
    assert!(cluster.partitions()[0].last_known_elr.is_empty());
    cluster.alter_isr(0, &[3], &[]);
    cluster.expect(1, 3, &[1, 3], &[]);
}

#[test]
fn brokers_fenced_together_all_stay_eligible() {
    let mut cluster = cluster(&[1, 2, 3], 1);
    cluster.fence(&[1, 2, 3]);
    cluster.expect(-1, 1, &[], &[1, 2, 3]);
    cluster.unfence(2);
    cluster.expect(2, 2, &[2], &[]);
}

#[test]
fn records_with_stale_broker_epochs_are_skipped() {
    let mut cluster = cluster(&[1, 2], 1);
    let fencing = cluster.fencing(&[2]);
    let epoch = cluster.broker(2).epoch;
    cluster.alter_isr(0, &[], &[2]);
    let mut change = cluster.isr_change(0, &[2], &[]);
    cluster.restart(2, PreviousShutdown::Clean);
    assert_eq!(cluster.apply(&[fencing]), []);

    change.add.push((BrokerId(3), cluster.broker(3).epoch));
    let record = |leader| [MetadataRecord::AlterIsr { leader: BrokerId(leader), changes: vec![change.clone()] }];
    assert_eq!(cluster.apply(&record(2)), [], "only the leader changes the ISR");
    assert_eq!(cluster.apply(&record(1)).len(), 1, "the epoch is bumped although both additions are dropped");
    assert_eq!(cluster.apply(&record(1)), []);
    cluster.expect(1, 0, &[1], &[]);

    cluster.fence(&[2]);
    assert_eq!(cluster.apply(&[MetadataRecord::UnfenceBroker { broker_id: BrokerId(2), epoch }]), []);
}

#[test]
fn lossless_restart_keeps_the_place_and_bumps_the_leader_epoch() {
    for previous in [PreviousShutdown::Clean, DURABLE_CRASH] {
        let mut replicated = cluster(&[1, 2], 1);
        replicated.restart(2, previous);
        replicated.expect(1, 0, &[1, 2], &[]);
        replicated.restart(1, previous);
        replicated.expect(1, 1, &[1, 2], &[]);
        let mut sole = cluster(&[1], 1);
        sole.restart(1, previous);
        sole.expect(1, i32::from(previous == DURABLE_CRASH), &[1], &[]);
    }
}

#[test]
fn crash_at_a_weaker_durability_forfeits_unless_it_is_the_last_candidate() {
    for (level, previous) in [(None, LOSSY_CRASH), (Some("write"), DURABLE_CRASH)] {
        let mut cluster = cluster(&[1, 2], 2);
        level.into_iter().for_each(|level| cluster.configure("corelog.durability", level));
        cluster.fence(&[2]);
        cluster.restart(1, previous);
        cluster.expect(-1, 1, &[], &[2]);
        cluster.restart(2, previous);
        cluster.expect(2, 2, &[2], &[]);
        assert_eq!(cluster.assigned_at(1), 0, "its log is truncated, not emptied");
    }
    let mut cluster = cluster(&[1, 2], 2);
    cluster.configure("corelog.durability", "fsync");
    cluster.restart(1, LOSSY_CRASH);
    cluster.expect(1, 1, &[1, 2], &[]);
}

#[test]
fn only_the_listed_replicas_are_lost() {
    let mut cluster = cluster(&[1, 2], 1);
    let topic_id = cluster.image.topics().next().unwrap().id();
    let lost = |index| MetadataRecord::ReplicasLost {
        broker_id: BrokerId(2),
        partitions: [(topic_id, PartitionIndex(index))].into(),
    };
    cluster.apply(&[lost(99)]);
    cluster.expect(1, 0, &[1, 2], &[]);
    cluster.apply(&[lost(0)]);
    cluster.expect(1, 0, &[1], &[]);
    assert_eq!(cluster.assigned_at(2), cluster.image.offset().0);
}

#[test]
fn data_loss_resets_the_replica_or_takes_the_partition_offline() {
    let mut cluster = cluster(&[1, 2, 3], 1);
    let new_disk = BrokerImage { directory_id: DirectoryId([9; 16]), incarnation: Incarnation(0), ..cluster.broker(1) };
    cluster.apply(&[new_disk.registration(PreviousShutdown::Clean)]);
    cluster.expect(2, 1, &[2, 3], &[]);
    assert_eq!(cluster.assigned_at(1), cluster.image.offset().0);
    cluster.alter_isr(0, &[1], &[]);
    assert_eq!(cluster.apply(&[new_disk.registration(PreviousShutdown::DataLoss)]), [], "a retry has no effect");

    cluster.alter_isr(0, &[], &[1, 3]);
    cluster.fence(&[1]);
    cluster.restart(2, PreviousShutdown::DataLoss);
    cluster.expect(-1, 2, &[], &[]);
    assert_eq!(cluster.assigned_at(2), 0, "the remaining records are kept");
    cluster.elect(true);
    cluster.expect(3, 3, &[3], &[]);

    let mut sole = self::cluster(&[1], 1);
    sole.restart(1, PreviousShutdown::DataLoss);
    sole.expect(1, 1, &[1], &[]);
    assert_eq!(sole.assigned_at(1), 0);
}

#[test]
fn unregistered_broker_stays_eligible_only_with_its_directory() {
    for (directory, leader, epoch, isr) in [(1, 1, 2, &[1][..]), (9, -1, 1, &[])] {
        let mut cluster = cluster(&[1, 2], 1);
        let broker = BrokerImage { directory_id: DirectoryId([directory; 16]), ..cluster.broker(1) };
        let unregister = [MetadataRecord::UnregisterBroker { broker_id: BrokerId(1) }];
        cluster.fence(&[2]);
        assert!(cluster.apply(&unregister).contains(&MetadataChange::BrokerUnregistered(BrokerId(1))));
        assert_eq!(cluster.try_apply(&unregister), Err(ApplyError::UnknownBroker(BrokerId(1))));
        cluster.expect(-1, 1, &[], &[1]);
        cluster.expect_replicas(&[1, 2], &[], &[]);
        cluster.apply(&[broker.registration(PreviousShutdown::Clean)]);
        cluster.expect(leader, epoch, isr, &[]);
    }
}

#[test]
fn new_partitions_exclude_brokers_fenced_since_validation() {
    let mut cluster = Cluster::new(3);
    cluster.fence(&[1, 3]);
    cluster.create("t", &[&[1, 2, 3], &[3, 1]]);
    cluster.expect(2, 0, &[2], &[]);
    assert_eq!(cluster.partitions()[1].leader, None);
    cluster.unfence(1);
    assert_eq!(cluster.partitions()[1].leader, Some(BrokerId(1)));
}

#[test]
fn new_minimum_clears_the_elr_unless_the_partition_is_offline() {
    let mut cluster = cluster(&[1, 2, 3], 3);
    cluster.fence(&[2, 3]);
    for same in ["3", "7"] {
        cluster.configure(MIN_INSYNC_REPLICAS, same);
        cluster.expect(1, 0, &[1], &[2, 3]);
    }
    cluster.configure(MIN_INSYNC_REPLICAS, "2");
    cluster.expect(1, 0, &[1], &[]);
    cluster.fence(&[1]);
    cluster.configure(MIN_INSYNC_REPLICAS, "3");
    cluster.expect(-1, 1, &[], &[1]);
}

#[test]
fn first_default_minimum_becomes_the_cluster_default() {
    let mut cluster = Cluster::new(3);
    cluster.create("t", &[&[1, 2, 3]]);
    cluster.apply(&controller::default_min_isr(&cluster.image, 3));
    assert_eq!(controller::default_min_isr(&cluster.image, 1), []);
    assert_eq!(cluster.apply(&[MetadataRecord::DefaultMinIsr(1)]), []);
    cluster.fence(&[2, 3]);
    cluster.expect(1, 0, &[1], &[2, 3]);
    cluster.apply(&[MetadataRecord::BrokerConfig { key: MIN_INSYNC_REPLICAS.into(), value: Some("2".into()) }]);
    cluster.expect(1, 0, &[1], &[]);
}

#[test]
fn reassignment_completes_when_the_added_replicas_are_in_sync() {
    let mut cluster = cluster(&[2, 1], 1);
    cluster.reassign(Some(&[3, 4])).unwrap();
    cluster.expect_replicas(&[3, 4, 1, 2], &[3, 4], &[1, 2]);
    assert_eq!([3, 1].map(|id| cluster.assigned_at(id)), [cluster.image.offset().0, 0]);
    cluster.alter_isr(0, &[4], &[]);
    cluster.expect(2, 0, &[2, 1, 4], &[]);
    cluster.alter_isr(0, &[3], &[]);
    cluster.expect_replicas(&[3, 4], &[], &[]);
    cluster.expect(3, 1, &[4, 3], &[]);
}

#[test]
fn reordering_and_adding_replicas_keep_the_leader_epoch() {
    let mut cluster = cluster(&[1, 2], 3);
    cluster.reassign(Some(&[2, 1])).unwrap();
    cluster.expect_replicas(&[2, 1], &[], &[]);
    cluster.reassign(Some(&[2, 1, 3])).unwrap();
    let min_isr = |it: &Cluster| it.image.min_isr(it.image.topic_by_id(TOPIC).unwrap(), &it.partitions()[0]);
    assert_eq!(min_isr(&cluster), 2, "unlike in Kafka, acks=all keeps working while the new replica catches up");
    cluster.alter_isr(0, &[3], &[]);
    assert_eq!(min_isr(&cluster), 3);
    cluster.expect(1, 0, &[1, 2, 3], &[]);
    cluster.elect(false);
    cluster.expect(2, 1, &[1, 2, 3], &[]);
}

#[test]
fn lowering_the_replication_factor_waits_for_the_whole_target() {
    let mut cluster = cluster(&[1, 2, 3], 2);
    cluster.fence(&[3]);
    cluster.reassign(Some(&[1, 3])).unwrap();
    cluster.expect_replicas(&[1, 3, 2], &[], &[2]);
    cluster.unfence(3);
    cluster.alter_isr(0, &[3], &[]);
    cluster.expect(1, 1, &[1, 3], &[]);
    // Unlike in Kafka, a removed replica is not eligible: its log is deleted.
    cluster.reassign(Some(&[1])).unwrap();
    cluster.expect(1, 2, &[1], &[]);
}

#[test]
fn cancelling_restores_the_replicas_unless_that_needs_an_unclean_election() {
    let mut cluster = cluster(&[2, 1], 1);
    cluster.reassign(Some(&[3, 4])).unwrap();
    cluster.alter_isr(0, &[3], &[]);
    let mut stranded = cluster.clone();
    cluster.reassign(None).unwrap();
    cluster.expect_replicas(&[1, 2], &[], &[]);
    cluster.expect(2, 1, &[2, 1], &[]);
    assert_eq!(cluster.reassign(None).unwrap().changes, []);

    stranded.fence(&[1, 2]);
    assert!(matches!(stranded.reassign(None), Err(ApplyError::InvalidReassignment(..))));
    assert!(matches!(stranded.reassign(Some(&[9])), Err(ApplyError::InvalidReassignment(..))));
}

#[test]
fn new_target_drops_added_replicas_that_are_not_in_sync() {
    let mut cluster = cluster(&[1], 1);
    cluster.reassign(Some(&[2, 3])).unwrap();
    cluster.alter_isr(0, &[2], &[]);
    cluster.reassign(Some(&[4])).unwrap();
    cluster.expect_replicas(&[4, 1, 2], &[2, 4], &[1, 2]);
    cluster.alter_isr(0, &[4], &[]);
    cluster.expect(4, 2, &[4], &[]);
}

#[test]
fn reset_needs_the_current_assignment_and_another_in_sync_replica() {
    let mut cluster = cluster(&[1, 2], 2);
    let reset = |id| {
        [MetadataRecord::ResetReplica { broker_id: BrokerId(id), topic_id: TOPIC, partition: FIRST, assigned_at: 0 }]
    };
    cluster.apply(&reset(1));
    cluster.expect(2, 1, &[2], &[]);
    assert_eq!(cluster.assigned_at(1), cluster.image.offset().0);
    for id in [1, 2, 3] {
        assert_eq!(cluster.apply(&reset(id)), [], "broker {id}");
    }
}

#[test]
fn periodic_tasks_elect_preferred_and_unclean_leaders() {
    let mut cluster = cluster(&[1, 2], 1);
    cluster.fence(&[1]);
    cluster.unfence(1);
    assert_eq!(controller::balance_leaders(&cluster.image, &[]), []);
    cluster.alter_isr(0, &[1], &[]);
    cluster.apply(&controller::balance_leaders(&cluster.image, &[]));
    cluster.expect(1, 2, &[2, 1], &[]);
    assert_eq!(controller::balance_leaders(&cluster.image, &[]), []);

    cluster.alter_isr(0, &[], &[2]);
    cluster.fence(&[1]);
    let is_due = |it: &Cluster| {
        [false, true].map(|on| !controller::elect_unclean_leaders(&it.image, BrokerId(1), on).is_empty())
    };
    assert_eq!(is_due(&cluster), [false, true]);
    for is_enabled in [false, true] {
        cluster.configure("unclean.leader.election.enable", &is_enabled.to_string());
        assert_eq!(is_due(&cluster), [is_enabled; 2]);
    }
    cluster.apply(&controller::elect_unclean_leaders(&cluster.image, BrokerId(1), false));
    cluster.expect(2, 4, &[2], &[]);
    assert_eq!(is_due(&cluster), [false; 2]);
}

#[test]
fn offsets_topic_grows_onto_available_brokers() {
    let mut cluster = Cluster::new(4);
    cluster.create("__consumer_offsets", &[&[1][..]; 6]);
    cluster.fence(&[3]);
    cluster.cordon(4);
    for added in [2, 3] {
        cluster.apply(&controller::grow_internal_topic(&cluster.image, "__consumer_offsets", 3));
        cluster.unfence(3);
        assert_eq!(
            controller::grow_internal_topic(&cluster.image, "__consumer_offsets", 3),
            [],
            "a reassignment is in progress"
        );
        for partition in 0..6 {
            assert_eq!(numbers(&cluster.partitions()[partition].adding), [added]);
            cluster.alter_isr(partition, &[added], &[]);
        }
    }
    assert_eq!(controller::grow_internal_topic(&cluster.image, "__consumer_offsets", 4), []);
    cluster.apply(&controller::balance_leaders(&cluster.image, &[]));
    let leaders: Vec<_> = cluster.partitions().iter().filter_map(|partition| partition.leader).collect();
    assert_eq!(numbers(&leaders), [1, 2, 3, 1, 2, 3]);
}

#[test]
fn isr_change_does_not_copy_the_partitions() {
    let mut cluster = Cluster::new(2);
    cluster.create("t", &[&[1, 2][..]; 100]);
    let address = cluster.partitions().as_ptr();
    cluster.alter_isr(7, &[], &[2]);
    assert_eq!(cluster.partitions().as_ptr(), address);
}

#[test]
fn cluster_formats_are_stable() {
    let mut cluster = cluster(&[1, 2], 2);
    let node = |id| {
        MetadataRecord::RegisterNode(NodeImage {
            id: BrokerId(id),
            directory_id: DirectoryId([5; 16]),
            peer_host: "peer".into(),
            peer_port: 9093,
            is_controller: true,
            is_voter_excluded: false,
            peer_version: 1,
        })
    };
    let records = vec![
        node(1),
        node(2),
        MetadataRecord::UnregisterNode { node_id: BrokerId(2) },
        MetadataRecord::DefaultMinIsr(2),
        MetadataRecord::AlterIsr { leader: BrokerId(1), changes: vec![cluster.isr_change(0, &[3], &[2])] },
        MetadataRecord::Reassign { topic_id: TOPIC, partition: FIRST, target: None },
        MetadataRecord::Reassign { topic_id: TOPIC, partition: FIRST, target: Some(ids(&[3, 2])) },
        MetadataRecord::ResetReplica { broker_id: BrokerId(2), topic_id: TOPIC, partition: FIRST, assigned_at: 77 },
        MetadataRecord::ElectLeaders { is_unclean: true, partitions: vec![(TOPIC, FIRST)] },
        cluster.broker(4).registration(DURABLE_CRASH),
        cluster.fencing(&[1, 2, 4]),
        MetadataRecord::UnfenceBroker { broker_id: BrokerId(4), epoch: cluster.broker(4).epoch },
        MetadataRecord::UnregisterBroker { broker_id: BrokerId(2) },
    ];
    cluster.apply(&records);
    cluster.expect(-1, 1, &[], &[2, 1]);
    let fixture = &include_bytes!("../../fixtures/records-cluster")[..];
    assert_eq!(encoding::encode(&records).as_deref(), Ok(fixture));
    assert_eq!(encoding::decode(fixture), Ok(records));
    let fixture = include_bytes!("../../fixtures/snapshot-5");
    assert_eq!(snapshot::to_bytes(&cluster.image), fixture);
    assert_eq!(snapshot::from_bytes(fixture), Ok(cluster.image));
}

#[test]
fn replica_in_an_offline_directory_is_not_elected() {
    let restart = |cluster: &mut Cluster, id, offline: &[((TopicId, i32), u64)]| {
        let known = cluster.broker(id);
        let broker = BrokerImage { incarnation: Incarnation(known.incarnation.0 + 1), ..known };
        let fact = broker.offline_replicas_fact(&offline.iter().copied().collect());
        cluster.apply(&[MetadataRecord::Fact(fact), broker.registration(DURABLE_CRASH)]);
    };
    let mut cluster = cluster(&[1, 2], 1);
    cluster.fence(&[1, 2]);

    // The replica stays eligible, because the directory may come back.
    restart(&mut cluster, 1, &[((TOPIC, 0), 0)]);
    cluster.expect(-1, 1, &[], &[1, 2]);
    assert!(controller::elect_unclean_leaders(&cluster.image, BrokerId(1), true).is_empty());
    cluster.elect(true);
    cluster.expect(-1, 1, &[], &[1, 2]);

    let mut repaired = cluster.clone();
    restart(&mut repaired, 1, &[]);
    repaired.expect(1, 2, &[1], &[]);
    restart(&mut cluster, 2, &[]);
    cluster.expect(2, 2, &[2], &[]);
}
