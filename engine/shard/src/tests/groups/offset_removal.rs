//! Tests of offset removal by OffsetDelete, retention and topic deletion.

use super::*;

#[test]
fn offsets_can_be_deleted() {
    let mut host = host(3);
    let id = open(&mut host, 3);
    for index in 0..3 {
        assert_eq!(commit(&mut host, id, "g", index, 8), ErrorCode::NONE);
    }
    let mut delete = |group: &str, indexes: &[i32]| {
        let partitions: Vec<_> =
            indexes.iter().map(|index| OffsetDeleteRequestPartition { partition_index: *index }).collect();
        let topics = [OffsetDeleteRequestTopic { name: "t", partitions: (&partitions).into() }];
        host.send(id, 0, &OffsetDeleteRequest { group_id: group, topics: (&topics).into() });
        host.commit();
        let reply = host.reply(id);
        let response: OffsetDeleteResponse<'_> = decode(ApiKey::OffsetDelete, 0, &reply);
        let errors = response.topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| it.error_code));
        (response.error_code, errors.collect::<Vec<_>>())
    };
    let none = ErrorCode::NONE;
    assert_eq!(delete("nobody", &[0]), (ErrorCode::GROUP_ID_NOT_FOUND, vec![]));
    assert_eq!(delete("", &[0]), (ErrorCode::INVALID_GROUP_ID, vec![]));
    assert_eq!(delete("g", &[0, 3, 9]), (none, vec![none, none, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]));
    assert_eq!(delete("g", &[3]), (none, vec![none]), "responds without a write");
    assert_eq!(offsets(&mut host, id, "g"), [(1, 8), (2, 8)]);
}

#[test]
fn retention_expires_offsets_and_empty_groups() {
    for shards in [1, 3] {
        let mut host = host_with(shards, |config| {
            config.set("offsets.retention.minutes", "10").unwrap();
            config.set("offsets.retention.check.interval.ms", "60000").unwrap();
        });
        let id = open(&mut host, shards);
        let mut member = Member::new(&mut host, 10);
        member.join_alone(&mut host, "members");
        assert_eq!(member.commit(&mut host, "members", 5), ErrorCode::NONE);
        assert_eq!(commit(&mut host, id, "simple", 0, 1), ErrorCode::NONE);
        // Per-commit retention, available up to version 4.
        let partitions = [partition(1, 2, None)];
        let topics = [OffsetCommitRequestTopic { name: "t", partitions: (&partitions).into(), ..Default::default() }];
        let request = OffsetCommitRequest {
            group_id: "short",
            generation_id_or_member_epoch: -1,
            retention_time_ms: 1_000,
            topics: (&topics).into(),
            ..Default::default()
        };
        host.send(id, 4, &request);
        host.commit();
        host.reply(id);
        for minute in 0..9 {
            for _ in 0..10 {
                host.advance_ms(MINUTE_MS / 10);
                assert_eq!(member.heartbeat(&mut host, "members"), ErrorCode::NONE);
            }
            host.commit();
            assert_eq!(offsets(&mut host, id, "simple"), [(0, 1)], "minute {minute}");
        }
        assert_eq!(offsets(&mut host, id, "short"), [], "per-commit retention applies");
        assert_eq!(member.leave(&mut host, "members"), [ErrorCode::NONE]);
        for _ in 0..3 {
            host.advance_ms(MINUTE_MS);
            host.commit();
        }
        assert_eq!(offsets(&mut host, id, "simple"), []);
        assert_eq!(offsets(&mut host, id, "members"), [(0, 5)], "retention starts when the group empties");
        assert_eq!(list(&mut host, id, &[], &[]).unwrap().len(), 1, "groups without offsets are removed");
        for _ in 0..9 {
            host.advance_ms(MINUTE_MS);
            host.commit();
        }
        assert_eq!(offsets(&mut host, id, "members"), []);
        assert_eq!(list(&mut host, id, &[], &[]), Ok(vec![]));
        host.restart();
        host.commit();
        let id = open(&mut host, shards);
        assert_eq!(list(&mut host, id, &[], &[]), Ok(vec![]), "the removal is durable");
    }
}

#[test]
fn topic_deletion_removes_offsets() {
    for shards in [1, 3] {
        let mut host = host(shards);
        let id = open(&mut host, shards);
        host.create_topic("u", 1, &[]);
        for group in ["a", "b"] {
            assert_eq!(commit(&mut host, id, group, 0, 5), ErrorCode::NONE);
            SimpleCommit { group, partitions: &[partition(0, 6, None)] }.send(&mut host, id, 8, "u");
            host.commit();
            host.reply(id);
        }
        host.delete_topic("t");
        host.commit();
        let topics = [CreatableTopic { name: "t", num_partitions: 4, replication_factor: 1, ..Default::default() }];
        host.send(id, 5, &CreateTopicsRequest { topics: (&topics).into(), timeout_ms: 5_000, validate_only: false });
        host.commit();
        host.reply(id);
        for group in ["a", "b"] {
            let returned: Vec<_> =
                fetch_all(&mut host, id, group).unwrap().into_iter().map(|it| (it.0, it.2)).collect();
            assert_eq!(returned, [("u".to_string(), 6)]);
        }
        host.restart();
        host.commit();
        let id = open(&mut host, shards);
        assert_eq!(fetch_all(&mut host, id, "a").unwrap().len(), 1);
    }
}

#[test]
fn topic_deletion_removes_pending_commits() {
    let mut host = host(1);
    let id = host.open(1);
    assert_eq!(commit(&mut host, id, "g", 0, 5), ErrorCode::NONE);
    let deletion = controller::delete_topic(host.image(), controller::TopicRef::Name("t")).unwrap();
    host.propose(&deletion);
    let partitions = [partition(0, 6, None), partition(1, 6, None)];
    let frame = SimpleCommit { group: "g", partitions: &partitions }.frame(&host, 8, "t");
    host.commit_with(Event::Frame { connection: id, frame: frame.into() });
    host.commit();
    let reply = host.reply(id);
    assert_eq!(commit_errors(8, &reply), [ErrorCode::NONE; 2], "the topic still existed");
    assert_eq!(fetch_all(&mut host, id, "g"), Ok(vec![]));
}

#[test]
fn expiration_keeps_commits_for_recreated_topic() {
    let mut host = host_with(1, |config| config.set("offsets.topic.num.partitions", "1").unwrap());
    host.create_topic("wide", 4_000, &[]);
    let id = host.open(1);
    assert_eq!(commit(&mut host, id, "z", 0, 5), ErrorCode::NONE);
    // Enough offsets for the scan to take several iterations.
    let partitions: Vec<_> = (0..4_000).map(|index| partition(index, 1, None)).collect();
    for group in ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"] {
        SimpleCommit { group, partitions: &partitions }.send(&mut host, id, 8, "wide");
        host.commit();
        host.reply(id);
    }
    let old = host.image().topic_by_name("t").unwrap().clone();
    let topic_id = TopicId([0x77; 16]);
    host.propose(&[
        MetadataRecord::RemoveTopic { topic_id: old.id() },
        MetadataRecord::Topic { name: "t".to_string(), topic_id, partitions: old.partitions().to_vec() },
    ]);
    while host.image().topic_by_id(topic_id).is_none() {
        assert!(host.step());
    }
    SimpleCommit { group: "z", partitions: &[partition(0, 77, None)] }.send(&mut host, id, 8, "t");
    host.commit();
    let reply = host.reply(id);
    assert_eq!(commit_errors(8, &reply), [ErrorCode::NONE]);
    assert_eq!(offsets(&mut host, id, "z"), [(0, 77)]);
}

#[test]
fn retention_scan_catches_deletion_missed_at_shutdown() {
    for shards in [1, 3] {
        let mut host = host(shards);
        let mut member = Member::new(&mut host, 10);
        member.join_alone(&mut host, "g");
        assert_eq!(member.commit(&mut host, "g", 5), ErrorCode::NONE);
        let deletion = controller::delete_topic(host.image(), controller::TopicRef::Name("t")).unwrap();
        host.propose(&deletion);
        host.stop_all();
        host.restart();
        assert!(host.image().topic_by_name("t").is_none());
        host.commit();
        let id = open(&mut host, shards);
        assert_eq!(offsets(&mut host, id, "g"), [(0, 5)], "no scan has run yet");
        // The session expires first, then the scan runs.
        for ms in [100_000, 500_001] {
            host.advance_ms(ms);
            host.commit();
        }
        // The first connection was closed as idle.
        let id = host.open(on_shard((shards - 1) as u16, 2));
        assert_eq!(offsets(&mut host, id, "g"), []);
    }
}
