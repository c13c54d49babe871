//! A metadata image with shorthands for the records of a cluster. Brokers are numbered from 1.

use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;

use crate::ids::{BrokerId, DirectoryId, Incarnation, PartitionIndex, TopicId};
use crate::*;

/// The id of the topic that [`Cluster::create`] creates.
pub(crate) const TOPIC: TopicId = TopicId([7; 16]);

pub(crate) fn ids(numbers: &[i32]) -> Vec<BrokerId> {
    numbers.iter().copied().map(BrokerId).collect()
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Cluster {
    pub(crate) image: MetadataImage,
}

impl Cluster {
    pub(crate) fn new(brokers: usize) -> Self {
        Self::with_racks(&vec!["rack"; brokers], 1)
    }

    /// Registers one broker per element of `racks`.
    pub(crate) fn with_racks(racks: &[&str], shard_count: u32) -> Self {
        let mut cluster = Self::default();
        for (id, rack) in (1..).zip(racks) {
            let broker = BrokerImage { rack: Some(rack.to_string()), shard_count, ..Self::new_broker(id) };
            cluster.apply(&[broker.registration(PreviousShutdown::Clean)]);
        }
        cluster
    }

    pub(crate) fn new_broker(id: i32) -> BrokerImage {
        BrokerImage {
            id: BrokerId(id),
            incarnation: Incarnation(1),
            endpoints: vec![BrokerEndpoint::plaintext("localhost", 9092)],
            directory_id: DirectoryId([1; 16]),
            ..BrokerImage::default()
        }
    }

    pub(crate) fn broker(&self, id: i32) -> BrokerImage {
        self.image.brokers()[&BrokerId(id)].clone()
    }

    pub(crate) fn try_apply(&mut self, records: &[MetadataRecord]) -> Result<MetadataDelta, ApplyError> {
        self.image.apply(self.image.offset().next(), 1, records)
    }

    pub(crate) fn apply(&mut self, records: &[MetadataRecord]) -> Vec<MetadataChange> {
        self.try_apply(records).expect("the records apply").changes
    }

    /// Creates [`TOPIC`] with these replicas for each partition.
    pub(crate) fn create(&mut self, name: &str, replicas: &[&[i32]]) {
        let partitions = (0..).zip(replicas).map(|(at, it)| PartitionAssignment::new(PartitionIndex(at), &ids(it)));
        self.apply(&[MetadataRecord::Topic { name: name.into(), topic_id: TOPIC, partitions: partitions.collect() }]);
    }

    pub(crate) fn configure(&mut self, key: &str, value: &str) {
        self.apply(&[MetadataRecord::TopicConfig { topic_id: TOPIC, key: key.into(), value: Some(value.into()) }]);
    }

    pub(crate) fn partitions(&self) -> &[PartitionAssignment] {
        self.image.topic_by_id(TOPIC).expect("the topic exists").partitions()
    }

    pub(crate) fn fencing(&self, brokers: &[i32]) -> MetadataRecord {
        MetadataRecord::FenceBrokers {
            brokers: brokers.iter().map(|id| (BrokerId(*id), self.broker(*id).epoch)).collect(),
        }
    }

    pub(crate) fn fence(&mut self, brokers: &[i32]) {
        self.apply(&[self.fencing(brokers)]);
    }

    pub(crate) fn unfence(&mut self, id: i32) {
        self.apply(&[MetadataRecord::UnfenceBroker { broker_id: BrokerId(id), epoch: self.broker(id).epoch }]);
    }

    pub(crate) fn restart(&mut self, id: i32, previous: PreviousShutdown) {
        let known = self.broker(id);
        self.apply(
            &[BrokerImage { incarnation: Incarnation(known.incarnation.0 + 1), ..known }.registration(previous)],
        );
    }

    /// Registers a node of release 0.5.0, so that the image [tracks recovery](MetadataImage::tracks_recovery).
    pub(crate) fn upgrade(&mut self) {
        self.apply(&[MetadataRecord::RegisterNode(NodeImage {
            id: BrokerId(1),
            directory_id: DirectoryId([1; 16]),
            peer_host: "localhost".into(),
            peer_port: 9093,
            is_controller: true,
            is_voter_excluded: false,
            peer_version: 5,
        })]);
    }

    pub(crate) fn cordon(&mut self, id: i32) {
        let key = CORDONED_LOG_DIRS.into();
        let value = Some("*".into());
        self.apply(&[MetadataRecord::PerBrokerConfig { broker_id: BrokerId(id), key, value }]);
    }

    /// Returns a change that is based on the current epochs.
    pub(crate) fn isr_change(&self, partition: usize, add: &[i32], remove: &[i32]) -> IsrChange {
        let PartitionAssignment { index, partition_epoch, .. } = self.partitions()[partition];
        let add = add.iter().map(|id| (BrokerId(*id), self.broker(*id).epoch)).collect();
        IsrChange { topic_id: TOPIC, partition: index, partition_epoch, add, remove: ids(remove) }
    }

    pub(crate) fn alter_isr(&mut self, partition: usize, add: &[i32], remove: &[i32]) {
        let leader = self.partitions()[partition].leader.expect("the partition has a leader");
        self.apply(&[MetadataRecord::AlterIsr { leader, changes: vec![self.isr_change(partition, add, remove)] }]);
    }
}
