//! Partitions without another replica.

use super::*;

/// Found by the simulator, with seed 5084.
#[test]
fn fenced_sole_replica_does_not_acknowledge_above_its_high_watermark() {
    for acks in [1, ACKS_ALL] {
        let mut host = TestBroker::new();
        let topic_id = host.create_topic("t", 1, &[]);
        let id = host.open(1);
        let records = batch(&["a"]);
        let request = Request { acks, records: Some(&records), ..Default::default() };
        send(&mut host, id, &request);

        // The broker is fenced while the journal is synced.
        let node = BrokerId(NODE_ID);
        let epoch = host.image().brokers()[&node].epoch;
        host.propose(&[MetadataRecord::FenceBrokers { brokers: vec![(node, epoch)] }]);
        for _ in 0..100 {
            if host.image().is_unfenced(node) {
                host.step_control_plane();
            }
        }
        assert!(!host.image().is_unfenced(node));
        assert_eq!(host.try_reply(id), None);

        // The control plane unfences it at once, which the shard must not learn yet.
        host.delay_metadata_to(ShardId(0));
        host.commit();
        let partition = host.partition(topic_id, 0);
        assert_eq!(corelog_partition::high_watermark(host.logs().partition(partition)), Offset(0));
        assert_eq!(response(request.version, &host.reply(id)).error, ErrorCode::NOT_LEADER_OR_FOLLOWER, "acks={acks}");
    }
}
