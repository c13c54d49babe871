//! Reports how the controller's work grows with the cluster. Run with `--nocapture`; times are informational.

extern crate std;

use std::println;
use std::time::Instant;

use super::*;
use crate::controller;
use crate::placement::Placement;
use crate::testing::{Cluster, TOPIC};

const LEADERS_PER_BROKER: usize = 100;
const FACTOR: usize = 3;

/// Applies an entry, prints its cost, and returns its size and the number of partitions that it changed.
fn measure(cluster: &mut Cluster, name: &str, records: &[MetadataRecord]) -> (usize, usize) {
    let bytes = encoding::encode(records).unwrap().len();
    let start = Instant::now();
    let changes = cluster.apply(records);
    let micros = start.elapsed().as_micros();
    let changed = changes.iter().map(|change| match change {
        MetadataChange::PartitionsChanged { partitions, .. } => partitions.len(),
        _ => 0,
    });
    let changed = changed.sum();
    println!("  {name:<16}{bytes:>8} bytes{changed:>7} partitions{micros:>7} us");
    (bytes, changed)
}

#[test]
fn work_per_fail_over_does_not_grow_with_the_cluster() {
    for (brokers, leaders) in
        [3, 10, 30, 100].map(|brokers| (brokers, LEADERS_PER_BROKER)).into_iter().chain([(3, 3333)])
    {
        let mut cluster = Cluster::with_racks(&vec!["rack"; brokers], 4);
        let count = brokers * leaders;
        let replicas = leaders * FACTOR;
        let placement = Placement::new(&cluster.image);
        let place =
            |at: usize| PartitionAssignment::new(PartitionIndex(at as i32), &placement.place(TOPIC, at, FACTOR));
        println!("{brokers} brokers, {count} partitions");
        let topic =
            MetadataRecord::Topic { name: "t".into(), topic_id: TOPIC, partitions: (0..count).map(place).collect() };
        measure(&mut cluster, "create", &[topic]);

        let fencing = [cluster.fencing(&[1])];
        assert_eq!(measure(&mut cluster, "fail-over", &fencing), (27, replicas));
        let broker = BrokerImage { incarnation: Incarnation(2), ..cluster.broker(1) };
        assert_eq!(measure(&mut cluster, "register", &[broker.registration(PreviousShutdown::Clean)]).1, 0);

        let mut by_leader: BTreeMap<BrokerId, Vec<IsrChange>> = BTreeMap::new();
        for (at, partition) in cluster.partitions().iter().enumerate().filter(|(_, it)| it.isr.len() < FACTOR) {
            by_leader.entry(partition.leader.unwrap()).or_default().push(cluster.isr_change(at, &[1], &[]));
        }
        let records: Vec<_> =
            by_leader.into_iter().map(|(leader, changes)| MetadataRecord::AlterIsr { leader, changes }).collect();
        assert_eq!(measure(&mut cluster, "rejoin ISRs", &records).1, replicas);
        let records = controller::balance_leaders(&cluster.image, &[]);
        assert_eq!(
            measure(&mut cluster, "balance leaders", &records).1,
            leaders.min(limits::PARTITION_CHANGES_PER_ENTRY_MAX)
        );

        let leader = cluster.partitions()[0].leader.unwrap();
        let follower = cluster.partitions()[0].replicas[2];
        let changes = vec![cluster.isr_change(0, &[], &[follower.0])];
        assert_eq!(measure(&mut cluster, "shrink one ISR", &[MetadataRecord::AlterIsr { leader, changes }]).1, 1);
        println!("  {:<16}{:>8} bytes", "snapshot", snapshot::to_bytes(&cluster.image).len());
    }
}
