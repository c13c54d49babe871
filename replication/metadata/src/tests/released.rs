//! The released encodings of the records and the snapshot format that `fixtures/` lacks. Add new ones here.

use corelog_wire::acl::{AclBinding, AclOperation, PatternType, Permission, ResourceType};
use corelog_wire::sasl::SecretBytes;
use corelog_wire::sasl::scram::{ScramCredential, ScramHash};

use super::*;
use crate::remote::{RemoteChange, RemoteLog, RemoteRecord, RemoteSegment, RemoteState};
use crate::testing::{Cluster, TOPIC};

#[test]
fn released_encodings_are_unchanged() {
    use CredentialRecord::*;
    use MetadataRecord::{Acl, Credential, RemoveAcl, ReplicasLost};
    let acl = |name: &str| {
        Arc::new(AclBinding {
            resource_type: ResourceType::Group,
            pattern_type: PatternType::Prefixed,
            name: name.into(),
            principal: "User:a".into(),
            host: "10.0.0.0/8".into(),
            operation: AclOperation::Describe,
            permission: Permission::Deny,
        })
    };
    let scram = |hash| ScramCredential::new(hash, b"password", b"salt", 4096);
    let id = "id".into();
    let owner = "a".into();
    let requester = "b".into();
    let renewers = vec!["c".into()];
    let token = DelegationToken { id, owner, requester, renewers, issued_ms: 1, expiry_ms: 2, max_ms: 4 };
    let records = [
        ("replicas lost", ReplicasLost { broker_id: BrokerId(2), partitions: vec![(TOPIC, PartitionIndex(0))] }),
        ("ACL", Acl(acl("kept"))),
        ("remove ACL", RemoveAcl(acl("other"))),
        ("initial user", Credential(InitialUser("a".into(), vec![scram(ScramHash::Sha256)]))),
        ("set SCRAM", Credential(SetScram("b".into(), scram(ScramHash::Sha512)))),
        ("remove SCRAM", Credential(RemoveScram("a".into(), ScramHash::Sha256))),
        ("decoy key", Credential(DecoyKey(SecretBytes::new("key")))),
        ("create token", Credential(CreateToken(token))),
        ("set token expiry", Credential(SetTokenExpiry("id".into(), 3))),
        ("remove token", Credential(RemoveToken("other".into()))),
    ];
    let mut cluster = Cluster::new(2);
    cluster.create("t", &[&[1, 2]]);
    let mut samples = Vec::new();
    for (label, record) in records {
        let batch = vec![record];
        let bytes = encoding::encode(&batch).unwrap();
        cluster.apply(&batch);
        assert_eq!(encoding::decode(&bytes), Ok(batch));
        samples.push((label, bytes));
    }
    for (label, bytes) in
        [("snapshot", v0_4::snapshot::write(&cluster.image)), ("snapshot 7", snapshot::to_bytes(&cluster.image))]
    {
        assert_eq!(snapshot::from_bytes(&bytes).as_ref(), Ok(&cluster.image));
        samples.push((label, bytes));
    }

    // Added after the snapshot, whose sample must stay as it was released.
    let transfer = LeaderTransfer {
        topic_id: TOPIC,
        partition: PartitionIndex(1),
        leader_epoch: LeaderEpoch(2),
        successor: BrokerId(3),
    };
    let transfer = MetadataRecord::TransferLeaders { leader: BrokerId(4), transfers: vec![transfer] };
    let replacement = MetadataRecord::ReplaceTopicConfig {
        topic_id: TOPIC,
        key: "key".into(),
        expected: Some("old".into()),
        value: "new".into(),
    };
    let later = [("transfer leaders", transfer), ("replace topic config", replacement)];
    for (label, record) in later.into_iter().chain(remote_records()).chain(shard_records()).chain(recovery_records()) {
        let batch = vec![record];
        let bytes = encoding::encode(&batch).unwrap();
        assert_eq!(encoding::decode(&bytes), Ok(batch));
        samples.push((label, bytes));
    }
    samples.push(("facts", encoding::encode(&super::facts::every_fact()).unwrap()));
    corelog_harness::formats::assert_encodings_unchanged("metadata", samples);
}

fn recovery_records() -> [(&'static str, MetadataRecord); 4] {
    let partition = PartitionIndex(1);
    let broker_id = BrokerId(2);
    let log = LogRange {
        start: 3,
        end: 4,
        last_epoch: LeaderEpoch(5),
        previous_epoch: (LeaderEpoch(2), 1),
        has_gaps: true,
        is_repairing: false,
        former_end: 7,
    };
    let reports = vec![LogReport { topic_id: TOPIC, partition, leader_epoch: LeaderEpoch(6), log, has_waited: true }];
    let epoch = BrokerEpoch(11);
    let ranges = vec![crate::UnrepairedRange { start: 3, end: 4, is_lost: true }];
    [
        ("truncate logs", MetadataRecord::TruncateLogs { topic_id: TOPIC, ends: vec![3, 4] }),
        ("report logs", MetadataRecord::ReportLogs { broker_id, epoch, reports }),
        ("replica repaired", MetadataRecord::ReplicaRepaired { broker_id, epoch, topic_id: TOPIC, partition }),
        ("unrepaired", MetadataRecord::Fact(crate::Fact::Unrepaired((broker_id, (TOPIC, partition)), Some(ranges)))),
    ]
}

fn shard_records() -> [(&'static str, MetadataRecord); 2] {
    let partition = PartitionIndex(1);
    let moves = vec![crate::ShardMove { topic_id: TOPIC, partition, leader_epoch: LeaderEpoch(2), shard: 3 }];
    let shards = vec![crate::ShardAssignment { broker: BrokerId(4), shard: 3, since: 5 }];
    [
        ("move to shards", MetadataRecord::MoveToShards { broker_id: BrokerId(4), moves }),
        ("load shards", MetadataRecord::LoadShards { topic_id: TOPIC, partition, shards }),
    ]
}

fn remote_records() -> [(&'static str, MetadataRecord); 7] {
    let segments = vec![RemoteSegment {
        base_offset: 4,
        end_offset: 5,
        bytes: 6,
        max_timestamp_ms: 7,
        uploaded_ms: 8,
        topic_id: *b"0123456789abcdef",
        version: 9,
        attempt: 10,
        index_bytes: 11,
        index_crc: 12,
    }];
    let epochs = vec![(2, 4)];
    let append = RemoteChange::Append { segments: segments.clone(), epochs: epochs.clone() };
    let log = RemoteLog { state: RemoteState::Restoring, version: 13, start: 4, last_uploaded: 14, segments, epochs };

    let changes = [
        ("begin remote log", RemoteChange::Begin { start: 4, is_restore: true }),
        ("append to remote log", append),
        ("trim remote log", RemoteChange::Trim(4)),
        ("finish restore", RemoteChange::FinishRestore(ProducerId(4))),
        ("close remote log", RemoteChange::Close),
        ("forget remote log", RemoteChange::Forget),
        ("load remote log", RemoteChange::Load(log)),
    ];
    changes.map(|(label, change)| {
        let record = RemoteRecord {
            topic_id: TOPIC,
            partition: PartitionIndex(1),
            leader_epoch: LeaderEpoch(2),
            version: 3,
            change,
        };
        (label, MetadataRecord::Remote(Arc::new(record)))
    })
}
