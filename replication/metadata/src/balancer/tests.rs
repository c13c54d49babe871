use super::*;
use crate::testing::{Cluster, TOPIC, ids};
use crate::{CORDONED_LOG_DIRS, IsrChange, PreviousShutdown};

const GB: u64 = 1 << 30;

/// A cluster whose topic has 1 GB in each partition, on disks of 100 GB.
struct World {
    cluster: Cluster,
    observed: Observations,
    /// The space that other files take.
    ballast: BTreeMap<BrokerId, u64>,
}

impl World {
    /// Places three replicas of each partition on brokers 1 to 3.
    fn new(brokers: i32, partitions: usize) -> Self {
        Self::with_racks(&vec!["rack"; brokers as usize], partitions)
    }

    fn with_racks(racks: &[&str], partitions: usize) -> Self {
        let mut cluster = Cluster::with_racks(racks, 1);
        let rotations: [&[i32]; 3] = [&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];
        cluster.create("t", &(0..partitions).map(|index| rotations[index % 3]).collect::<Vec<_>>());

        let sizes = (0..partitions as i32).map(|index| ((TOPIC, PartitionIndex(index)), GB)).collect();
        Self { cluster, observed: Observations { sizes, ..Observations::default() }, ballast: BTreeMap::new() }
    }

    fn partitions(&self) -> &[PartitionAssignment] {
        self.cluster.image.topic_by_id(TOPIC).unwrap().partitions()
    }

    fn replicas(&self, id: i32) -> u64 {
        self.partitions().iter().filter(|partition| partition.replicas.contains(&BrokerId(id))).count() as u64
    }

    fn fence(&mut self, id: i32) {
        let broker = &self.cluster.image.brokers()[&BrokerId(id)];
        self.cluster.apply(&[MetadataRecord::FenceBrokers { brokers: vec![(broker.id, broker.epoch)] }]);
    }

    fn lose(&mut self, id: i32) {
        self.fence(id);
        self.observed.lost.insert(BrokerId(id));
    }

    /// Starts a reassignment as an operator.
    fn reassign(&mut self, index: i32, target: &[i32]) {
        let partition = PartitionIndex(index);
        let pin = pin(&self.cluster.image, (TOPIC, partition), Some(&ids(target)));
        self.cluster.apply(&[MetadataRecord::Reassign { topic_id: TOPIC, partition, target: Some(ids(target)) }, pin]);
    }

    /// Moves the replicas of a broker away as an operator, and lets the balancer run after each.
    fn empty(&mut self, id: i32) {
        for _ in 0..self.replicas(id) {
            let index = self.partitions().iter().find(|it| it.replicas.contains(&BrokerId(id))).unwrap().index;
            self.reassign(index.0, &[1, 2, 3]);
            self.catch_up(index);
            self.settle();
        }
    }

    /// Completes the planned moves until there are none, and returns their reasons.
    fn settle(&mut self) -> Vec<Reason> {
        let mut reasons = Vec::new();
        loop {
            let running = self.cluster.image.brokers().values().filter(|broker| !broker.is_fenced);
            let used = |id: BrokerId| self.replicas(id.0) * GB + self.ballast.get(&id).unwrap_or(&0);
            self.observed.disks = running.map(|it| (it.id, DiskUse { used: used(it.id), total: 100 * GB })).collect();

            let moves = plan(&self.cluster.image, &self.observed, 4);
            if moves.is_empty() {
                return reasons;
            }
            for Move { key: (topic_id, partition), to, reason, .. } in moves {
                self.cluster.apply(&[MetadataRecord::Reassign { topic_id, partition, target: Some(to) }]);
                self.catch_up(partition);
                if let Reason::FillingDisk(id, _) = reason {
                    self.observed.relieved.insert(id);
                }
                reasons.push(reason);
            }
            assert!(reasons.len() < 500, "the balancer does not come to rest");
        }
    }

    fn catch_up(&mut self, partition: PartitionIndex) {
        let state = &self.partitions()[partition.0 as usize];
        let add = state.adding.iter().map(|id| (*id, self.cluster.image.brokers()[id].epoch)).collect();
        let change =
            IsrChange { topic_id: TOPIC, partition, partition_epoch: state.partition_epoch, add, remove: vec![] };
        self.cluster.apply(&[MetadataRecord::AlterIsr { leader: state.leader.unwrap(), changes: vec![change] }]);
    }
}

#[test]
fn new_broker_is_filled_with_the_fewest_copies() {
    let mut world = World::new(4, 48);
    let reasons = world.settle();
    assert_eq!([1, 2, 3, 4].map(|id| world.replicas(id)), [36; 4]);
    assert_eq!(reasons.iter().filter(|reason| **reason == Reason::ReplicaCounts).count(), 36);

    let leaders = |id| world.partitions().iter().filter(|partition| partition.replicas[0] == BrokerId(id)).count();
    assert_eq!([1, 2, 3, 4].map(leaders), [12; 4]);
}

#[test]
fn fenced_broker_stops_all_moves_until_it_is_lost() {
    let mut world = World::new(4, 12);
    world.fence(2);
    assert_eq!(world.settle(), []);

    world.observed.lost.insert(BrokerId(2));
    assert_eq!(world.settle()[..12], [Reason::Lost(BrokerId(2)); 12]);
    assert_eq!([1, 2, 3, 4].map(|id| world.replicas(id)), [12, 0, 12, 12]);
}

#[test]
fn lost_broker_keeps_its_replicas_if_no_other_can_take_them() {
    let mut world = World::new(3, 6);
    world.fence(2);
    world.observed.lost.insert(BrokerId(2));
    assert_eq!(world.settle(), []);
}

#[test]
fn filling_disk_is_relieved_and_not_filled_again() {
    let mut world = World::new(4, 48);
    world.settle();
    world.ballast.insert(BrokerId(1), 48 * GB);
    let reasons = world.settle();
    assert_eq!(reasons[0], Reason::FillingDisk(BrokerId(1), 84));
    assert!((27..=32).contains(&world.replicas(1)), "{}", world.replicas(1));
}

#[test]
fn equally_full_disks_still_fill_a_new_broker_but_a_fuller_one_does_not() {
    let mut world = World::new(4, 12);
    world.ballast = [1, 2, 3, 4].map(|id| (BrokerId(id), 72 * GB)).into();
    world.settle();
    assert_eq!(world.replicas(4), 9);

    let mut world = World::new(4, 12);
    world.ballast.insert(BrokerId(4), 79 * GB);
    assert_eq!(world.settle(), []);
}

#[test]
fn cordons_and_pins_are_respected() {
    let mut world = World::new(5, 12);
    let key = CORDONED_LOG_DIRS.into();
    world.cluster.apply(&[MetadataRecord::PerBrokerConfig { broker_id: BrokerId(5), key, value: Some("*".into()) }]);
    let pins: Vec<_> = (0..6).map(|index| pin(&world.cluster.image, (TOPIC, PartitionIndex(index)), None)).collect();
    world.cluster.apply(&pins);

    let before = world.partitions()[..6].to_vec();
    world.settle();
    assert_eq!(world.partitions()[..6], before);
    assert_eq!((world.replicas(4), world.replicas(5)), (6, 0));

    assert_eq!(remove_pins(&world.cluster.image, false), []);
    world.cluster.apply(&[MetadataRecord::RemoveTopic { topic_id: TOPIC }]);
    world.cluster.apply(&remove_pins(&world.cluster.image, false));
    assert!(pinned(&world.cluster.image).is_empty());
}

#[test]
fn replicas_that_share_a_rack_are_spread() {
    let mut world = World::new(4, 3);
    for (id, rack) in [(1, "a"), (2, "a"), (3, "b"), (4, "c")] {
        world.cluster.image.brokers.get_mut(&BrokerId(id)).unwrap().rack = Some(rack.into());
    }
    assert_eq!(world.settle()[..3], [Reason::SharedRack; 3]);
    assert_eq!((world.replicas(1) + world.replicas(2), world.replicas(3), world.replicas(4)), (3, 3, 3));
}

#[test]
fn disk_with_few_large_replicas_is_relieved() {
    let mut world = World::new(4, 2);
    world.observed.sizes.values_mut().for_each(|size| *size = 37 * GB);
    let disks = [(1, 85), (2, 75), (3, 75), (4, 11)];
    world.observed.disks = disks.map(|(id, used)| (BrokerId(id), DiskUse { used: used * GB, total: 100 * GB })).into();

    let moves = plan(&world.cluster.image, &world.observed, 4);
    assert_eq!(moves.iter().map(|it| it.reason).collect::<Vec<_>>(), [Reason::FillingDisk(BrokerId(1), 85)]);
}

#[test]
fn move_that_has_lost_its_only_source_stops_no_others() {
    let mut world = World::new(5, 13);
    let partition = PartitionIndex(0);
    let reassign = |id| MetadataRecord::Reassign { topic_id: TOPIC, partition, target: Some(vec![BrokerId(id)]) };
    world.cluster.apply(&[reassign(5)]);
    world.catch_up(partition);
    world.cluster.apply(&[reassign(1)]);
    world.fence(5);
    assert!(world.partitions()[0].is_reassigning() && world.partitions()[0].leader.is_none());

    world.observed.lost.insert(BrokerId(5));
    world.settle();
    assert_eq!(world.replicas(4), 9);
}

#[test]
fn lost_replicas_stay_in_their_rack_while_it_has_a_registered_broker() {
    let mut world = World::with_racks(&["a", "b", "c", "a", "b", "c"], 6);
    world.lose(3);
    world.settle();
    assert_eq!(world.replicas(6), 6);

    world.lose(6);
    assert_eq!(world.settle(), []);
    world.cluster.apply(&[MetadataRecord::UnregisterBroker { broker_id: BrokerId(6) }]);
    assert_eq!(world.settle(), []);

    world.cluster.apply(&[MetadataRecord::UnregisterBroker { broker_id: BrokerId(3) }]);
    world.settle();
    assert_eq!(world.replicas(6), 0);
}

#[test]
fn lost_rack_keeps_one_of_its_two_replicas() {
    let mut world = World::with_racks(&["a", "a", "b", "b", "b"], 6);
    world.lose(1);
    world.lose(2);
    world.settle();
    assert_eq!(world.replicas(1) + world.replicas(2), 6);
    assert!(world.partitions().iter().all(|partition| partition.isr.len() == 2));
}

#[test]
fn partition_that_was_pinned_during_an_outage_returns_to_the_rack() {
    let mut world = World::with_racks(&["a", "b", "c", "a"], 1);
    world.fence(3);
    world.reassign(0, &[1, 2, 4]);
    world.catch_up(PartitionIndex(0));

    world.cluster.unfence(3);
    assert_eq!(world.settle(), [Reason::SharedRack]);
    assert_eq!(world.replicas(3), 1);
}

#[test]
fn emptied_broker_stays_empty_until_it_restarts() {
    let mut world = World::new(6, 24);
    world.settle();
    world.empty(6);
    assert_eq!(world.replicas(6), 0);

    world.lose(5);
    world.ballast.insert(BrokerId(4), 75 * GB);
    world.settle();
    assert_eq!((world.replicas(5), world.replicas(6)), (0, 0));

    world.cluster.restart(6, PreviousShutdown::Clean);
    world.settle();
    assert!(world.replicas(6) > 0);
}

#[test]
fn emptied_broker_replaces_a_lost_one_if_no_other_can() {
    let mut world = World::new(4, 12);
    world.settle();
    world.empty(4);
    world.lose(3);
    world.settle();
    assert_eq!(world.replicas(4), 12);
}

#[test]
fn drains_and_cancelled_moves_vacate_no_broker() {
    let mut world = World::new(4, 2);
    world.cluster.cordon(3);
    world.reassign(0, &[1, 2, 4]);
    world.reassign(1, &[4, 3, 1]);
    assert_eq!(vacated(&world.cluster.image), [BrokerId(2)].into());

    world.cluster.apply(&[pin(&world.cluster.image, (TOPIC, PartitionIndex(1)), None)]);
    assert!(vacated(&world.cluster.image).is_empty());
}

#[test]
fn unfinished_moves_stop_the_others_only_if_there_are_many() {
    for (unfinished, expected) in [(1, 18), (7, 18), (8, 8)] {
        let mut world = World::new(4, 24);
        for index in 0..unfinished {
            world.reassign(index, &[1 + index % 3, 1 + (index + 1) % 3, 4]);
        }
        world.settle();
        assert_eq!(world.replicas(4), expected, "{unfinished} unfinished moves");
    }
}

#[test]
fn unfinished_move_does_not_keep_a_lost_broker_in_its_target() {
    for lost in [2, 4] {
        let mut world = World::new(5, 1);
        world.reassign(0, &[1, 2, 4]);
        world.lose(lost);
        assert_eq!(world.settle(), [Reason::Lost(BrokerId(lost))]);
        assert_eq!([lost, 3, 5].map(|id| world.replicas(id)), [0, 0, 1]);
    }
}
