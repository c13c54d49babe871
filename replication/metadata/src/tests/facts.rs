//! Facts, and their representation in release 0.4.0.

use super::*;
use crate::testing::{Cluster, TOPIC};

const ID: BrokerId = BrokerId(1);

/// Each kind of fact, with the `BROKER KEY VALUE` of its config in release 0.4.0.
fn samples() -> [(Fact, &'static str); 15] {
    let offline = Cluster::new_broker(1).offline_replicas_fact(&[((TOPIC, 2), 9)].into());
    let point = BranchPoint { offset: MetadataOffset(1), term: 2, wall_ms: 3, is_forced: true };
    [
        (Fact::CordonedLogDirs(ID, Some("/a,/b".into())), "1 #cordoned.log.dirs /a,/b"),
        (Fact::LogDirCount(ID, Some(3)), "1 #log.dirs 3"),
        (Fact::InterBrokerListener(ID, Some("B".into())), "1 #inter.broker.listener.name B"),
        (Fact::OffsetsFactor(ID, Some(4)), "1 #offsets.topic.replication.factor 4"),
        (Fact::TransactionStateFactor(ID, Some(5)), "1 #transaction.state.log.replication.factor 5"),
        (Fact::ShareStateFactor(ID, Some(6)), "1 #share.coordinator.state.topic.replication.factor 6"),
        (Fact::Demotion(ID, Some("slow disk".into())), "1 #demoted slow disk"),
        (offline, "1 #offline.replicas.0 01010101010101010101010101010101/1 BwcHBwcHBwcHBwcHBwcHBw:2:9"),
        (Fact::Pin((TOPIC, PartitionIndex(2)), Some(vec![])), "-1 #pinned.BwcHBwcHBwcHBwcHBwcHBw.2 "),
        (Fact::NumPartitions(Some(7)), "-1 #num.partitions 7"),
        (Fact::DefaultReplicationFactor(Some(2)), "-1 #default.replication.factor 2"),
        (Fact::DeleteTopics(Some(false)), "-1 #delete.topic.enable false"),
        (Fact::BranchPoints(Some(vec![point; 2])), "-1 #branch.points 1:2:3:true,1:2:3:true"),
        (Fact::KafkaFeatures(Some([("a".into(), 1), ("b".into(), 2)].into())), "-1 #kafka.features a=1,b=2"),
        (Fact::StoreIdentity(Some("key".into())), "-1 #remote.storage.identity key"),
    ]
}

pub(super) fn every_fact() -> [MetadataRecord; 15] {
    samples().map(|(fact, _)| MetadataRecord::Fact(fact))
}

fn config(text: &str) -> MetadataRecord {
    let words: Vec<_> = text.splitn(3, ' ').collect();
    let broker_id = BrokerId(words[0].parse().unwrap());
    MetadataRecord::PerBrokerConfig { broker_id, key: words[1].into(), value: Some(words[2].into()) }
}

fn reread(records: &[MetadataRecord]) -> Vec<MetadataRecord> {
    encoding::decode(&encoding::encode(records).unwrap()).unwrap()
}

#[test]
fn facts_are_the_configs_of_0_4() {
    for (fact, text) in samples() {
        let removal = Facts::default().replace(fact.clone());
        let records = [fact, removal].map(MetadataRecord::Fact);
        assert_eq!(v0_4::downgrade(&records)[0], config(text));
        assert_eq!(reread(&v0_4::downgrade(&records)), records);
        assert_eq!(reread(&records), records);
    }

    let others = ["1 #log.dirs many", "-1 #pinned.x ", "1 #num.partitions 2", "1 log.dirs 2"].map(config);
    assert_eq!(reread(&others), others);
}

#[test]
fn both_snapshot_formats_keep_all_facts() {
    let mut cluster = Cluster::new(2);
    let replicas = (0..20_000).map(|index| ((TOPIC, index), limits::LOG_NUMBER_MAX)).collect();
    let pin = Fact::Pin((TOPIC, PartitionIndex(0)), Some(vec![(ID, BrokerEpoch(5)), (BrokerId(2), BrokerEpoch(6))]));
    let lists = [cluster.broker(2).offline_replicas_fact(&replicas), pin].map(MetadataRecord::Fact);
    assert!(reread(&v0_4::downgrade(&lists)) == lists);

    cluster.apply(&every_fact());
    cluster.apply(&lists);
    for bytes in [snapshot::to_bytes(&cluster.image), v0_4::snapshot::write(&cluster.image)] {
        assert!(snapshot::from_bytes(&bytes).unwrap() == cluster.image);
    }
}

#[test]
fn offline_replicas_of_an_earlier_registration_are_dropped() {
    let current = config("1 #offline.replicas.0 01/2 BwcHBwcHBwcHBwcHBwcHBw:0:0");
    let earlier = config("1 #offline.replicas.1 01/1 BwcHBwcHBwcHBwcHBwcHBw:1:0");
    assert_eq!(reread(&[current.clone(), earlier]), reread(&[current]));
}

#[test]
fn facts_are_rolled_back_and_demotions_are_in_deltas() {
    let mut cluster = Cluster::new(1);
    let before = cluster.image.clone();
    let invalid = [MetadataRecord::RemoveTopic { topic_id: TOPIC }];
    assert!(cluster.try_apply(&[&every_fact()[..], &every_fact(), &invalid].concat()).is_err());
    assert_eq!(cluster.image.facts(), &Facts::default());

    assert_eq!(cluster.apply(&every_fact()), [MetadataChange::DemotionsChanged]);
    assert_eq!(cluster.apply(&every_fact()), []);
    assert_eq!(cluster.image.delta_since(&before).changes, [MetadataChange::DemotionsChanged]);
}
