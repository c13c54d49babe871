//! Replication of a log that has no batch at its end, as after an adoption by release 0.4.0.

use corelog_base::types::Offset;
use corelog_storage::checkpoint::{Checkpoint, KIND as CHECKPOINT, SealedSegment};
use corelog_storage::log::segment::Segment;
use corelog_wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};

use super::*;
use crate::server::testing::batch;

const END: Offset = Offset(10);

/// Returns a batch that is large enough to be flushed, so that its log is in the checkpoint.
fn records() -> Vec<u8> {
    batch(&[&"v".repeat(300_000)])
}

/// Appends a record to partition 0, and returns its offset.
fn produce(cluster: &mut TestCluster, host: u16) -> i64 {
    let records = records();
    let partitions = [PartitionProduceData { index: 0, records: Some(&records) }];
    let topics = [TopicProduceData { name: "t", partition_data: (&partitions).into(), ..Default::default() }];
    let reply =
        cluster.request(host, 12, &ProduceRequest { acks: -1, topic_data: (&topics).into(), ..Default::default() });
    let response: ProduceResponse<'_> = decode(ApiKey::Produce, 12, &reply);
    response.responses.first().unwrap().partition_responses.first().unwrap().base_offset
}

/// Changes a checkpoint so that its log ends at [`END`], with or without the records that it had.
fn extend_log(file: &mut Vec<u8>, has_records: bool) {
    let Some(mut slot) = CHECKPOINT.decode(&file.clone().into()).unwrap() else { return };
    let mut checkpoint = Checkpoint::from_slot(&slot).unwrap();
    for log in checkpoint.partitions.iter_mut().filter(|log| log.index == 0) {
        let len = records().len() as u64;
        log.sealed.clear();
        if has_records {
            let empty = SealedSegment::of(&Segment::new(Offset(0), log.created_ms));
            log.sealed.push(SealedSegment { len, next_offset: END, has_gaps: true, ..empty });
            log.epochs = [(0, Offset(0))].into();
        } else {
            log.epochs.clear();
        }
        log.flushed_segment = END;
        log.flushed_offset = END;
        log.flushed_position = 0;
        log.flushed_offset_position = 0;
        log.transactions.end = END;
    }
    slot.content = checkpoint.to_bytes();
    *file = CHECKPOINT.encode(&slot, 4_096).freeze().to_vec();
}

#[test]
fn new_replica_gets_in_sync_without_a_write() {
    for has_records in [true, false] {
        let mut cluster = TestCluster::new(1);
        assert_eq!(cluster.create_topic(1, "t", 1), ErrorCode::NONE);
        assert_eq!(produce(&mut cluster, 1), 0);
        cluster.stop(1);
        let disk = &mut cluster.host(1).disk;
        for path in disk.paths().iter().filter(|path| path.contains("/checkpoint-")) {
            disk.corrupt(path, |file| extend_log(file, has_records));
        }
        cluster.join(1);
        cluster.join(2);

        let partitions = [ReassignablePartition { partition_index: 0, replicas: Some((&[2]).into()) }];
        let topics = [ReassignableTopic { name: "t", partitions: (&partitions).into() }];
        cluster.request(1, 0, &AlterPartitionReassignmentsRequest { topics: (&topics).into(), ..Default::default() });
        cluster.wait(|it| it.image(2).topic_by_name("t").unwrap().partitions()[0].leader == Some(BrokerId(2)));
        assert_eq!(produce(&mut cluster, 2), END.0);
    }
}
