//! Compaction concurrent with config changes, DeleteRecords, shutdown and resource shortages.

use corelog_shard::shard::Event;
use corelog_tests::sim::disk::Advance;
use corelog_wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};

use super::*;

const DELETE_RECORDS_VERSION: i16 = 2;

fn set(key: &str, value: &str) -> MetadataRecord {
    MetadataRecord::TopicConfig { topic_id: TOPIC, key: key.to_owned(), value: Some(value.to_owned()) }
}

/// As [`Broker::check_partition`], for a log that begins at `log_start`.
fn check_from(broker: &mut Broker, log_start: i64) {
    let found: BTreeMap<i64, ModelRecord> = broker.read_all(0).into_iter().flat_map(|b| b.records).collect();
    let sent = &broker.model.partitions[0].records;
    assert!(found.iter().all(|(offset, record)| sent.get(offset) == Some(record)));
    let retained =
        |records: &BTreeMap<i64, ModelRecord>| records.range(log_start..).map(|(_, r)| r.clone()).collect::<Vec<_>>();
    assert_eq!(latest_values(retained(&found).iter()), latest_values(retained(sent).iter()), "from {log_start} on");
}

#[test]
fn cleanup_policy_change_during_compaction() {
    for steps in (0..40).step_by(by_tier(11, 3, 1)) {
        let mut broker = dirty(40, COMPACT, |_| ());
        run_until_cleaned_file(&mut broker);
        for _ in 0..steps {
            broker.advance(&mut |_, _| {});
        }
        broker.node.propose(&[set("cleanup.policy", "delete")]);
        broker.clean(&mut |_, _| {});
        assert!(!has_cleaned_file(&broker), "after {steps} steps: {:?}", broker.node.disk.paths());
        let cleanings = broker.node.shard().logs().cleaner_stats().cleanings;
        broker.check();
        broker.run(30, 12, &mut |_, _| {});
        broker.clean(&mut |_, _| {});
        assert_eq!(broker.node.shard().logs().cleaner_stats().cleanings, cleanings);
        let disk = broker.node.disk.restart(steps);
        let mut broker = broker.restart(disk);
        broker.check();
        broker.node.propose(&[set("cleanup.policy", "compact")]);
        broker.clean(&mut |_, _| {});
        assert!(broker.node.shard().logs().cleaner_stats().cleanings > 0);
        broker.check();
        broker.check_every_offset();
    }
}

#[test]
fn shutdown_waits_for_cleaner_read() {
    let mut broker = dirty(50, COMPACT, |_| ());
    let node = &mut broker.node;
    for _ in 0..2_000 {
        if node.disk.kinds_in_flight().contains(&StepKind::Read) {
            break;
        }
        if !node.advance() {
            node.advance_time_us(100_000);
        }
    }
    // Stall the first segment, which the cleaner reads and shutdown does not touch.
    node.disk.stall("00000000000000000000.log", node.disk.now_us() + 10_000_000);
    assert_eq!(node.disk.kinds_in_flight(), [StepKind::Read], "the cleaner must be reading");
    node.stop();
    while !node.has_stopped() {
        node.deliver_messages();
        let at_us = node.disk.next_completion_us().expect("shutdown must complete");
        if let Advance::Done(op, result) = node.disk.advance_to(at_us) {
            node.event(Event::Completed { op, result });
        }
    }
    assert_eq!(node.disk.kinds_in_flight(), [], "I/O in flight after shutdown");
}

#[test]
fn delete_records_during_compaction() {
    // DeleteRecords requires the `delete` policy.
    let both: Settings<'_> = &[("cleanup.policy", "compact,delete")];
    let settings = [&COMPACT[1..], both].concat();
    for steps in (0..60).step_by(by_tier(11, 3, 1)) {
        let mut broker = dirty(41, &settings, |_| ());
        run_until_cleaned_file(&mut broker);
        for _ in 0..steps {
            broker.advance(&mut |_, _| {});
        }
        let end = broker.model.partitions[0].end;
        let offset = 1 + broker.random.below(end as usize) as i64;
        let partitions = [DeleteRecordsPartition { partition_index: 0, offset }];
        let topics = [DeleteRecordsTopic { name: "compacted", partitions: (&partitions).into() }];
        let request = DeleteRecordsRequest { topics: (&topics).into(), timeout_ms: 60_000 };
        broker.node.send(broker.connection, DELETE_RECORDS_VERSION, &request);
        let reply = loop {
            if let Some(reply) = broker.node.reply(broker.connection) {
                break reply;
            }
            assert!(broker.advance(&mut |_, _| {}), "no response: {:?}", broker.node.messages);
        };
        let response: DeleteRecordsResponse<'_> = decode(ApiKey::DeleteRecords, DELETE_RECORDS_VERSION, &reply);
        let low = response.topics.first().unwrap().partitions.first().unwrap().low_watermark;
        assert_eq!(low, offset);
        let cut = broker.node.disk.restart(steps);
        let model = broker.model.clone();
        check_from(&mut Broker::start(cut, model, steps), offset);
        broker.clean(&mut |_, _| {});
        check_from(&mut broker, offset);
        broker.run(40, 12, &mut |_, _| {});
        broker.clean(&mut |_, _| {});
        check_from(&mut broker, offset);
        assert!(!has_cleaned_file(&broker), "after {steps} steps: {:?}", broker.node.disk.paths());
        let disk = broker.stop(&mut |_, _| {});
        check_from(&mut broker.restart(disk), offset);
    }
}

#[test]
fn small_offset_map_does_not_resurrect_keys() {
    let at_once: Settings<'_> = &[("delete.retention.ms", "0"), ("min.cleanable.dirty.ratio", "0.0")];
    let others = COMPACT.iter().copied().filter(|(key, _)| at_once.iter().all(|(other, _)| other != key));
    let settings: Vec<_> = others.chain(at_once.iter().copied()).collect();
    for seed in 42..46 {
        let small_offset_map = |config: &mut BrokerConfig| config.cleaner.offset_map_bytes = 240;
        let mut broker = dirty(seed, &settings, small_offset_map);
        for _ in 0..20 {
            broker.clean(&mut |_, _| {});
            broker.check();
        }
        assert!(broker.node.shard().logs().cleaner_stats().cleanings > 20);
    }
}

#[test]
fn cleaner_backs_off_after_failure() {
    let slow = |config: &mut BrokerConfig| {
        config.set("log.cleaner.io.max.bytes.per.second", "50000").unwrap();
        config.set("log.cleaner.backoff.ms", "1000").unwrap();
    };
    let mut broker = dirty(47, COMPACT, slow);
    let full = Fault { on: StepKind::Write, path: ".cleaned".to_owned(), skip: 0, times: u32::MAX, errno: ENOSPC };
    broker.node.disk.inject(full);
    for _ in 0..2 {
        broker.node.messages.clear();
        let mut rounds = 0;
        while !broker.node.messages.iter().any(|(_, text)| text.contains("postponed")) {
            rounds += 1;
            assert!(rounds < 1_000, "{:?}", broker.node.messages);
            broker.advance_time_ms(100);
            while broker.advance(&mut |_, _| {}) {}
        }
        assert!(rounds > 10, "a pass must outlast the backoff");
        let read = broker.node.shard().logs().cleaner_stats().bytes_read;
        for _ in 0..9 {
            broker.advance_time_ms(100);
            while broker.advance(&mut |_, _| {}) {}
            assert_eq!(broker.node.shard().logs().cleaner_stats().bytes_read, read, "read during the backoff");
        }
    }
    broker.check();
}

#[test]
fn throttle_change_applies_immediately() {
    let rate = |value: &str| MetadataRecord::BrokerConfig {
        key: "log.cleaner.io.max.bytes.per.second".to_owned(),
        value: Some(value.to_owned()),
    };
    let mut broker = dirty(48, COMPACT, |_| ());
    broker.node.propose(&[rate("1")]);
    broker.clean(&mut |_, _| {});
    let before = broker.node.shard().logs().cleaner_stats();
    assert!(before.bytes_read > 0 && before.cleanings == 0, "{before:?}");
    // Effectively unlimited, because the clock advances only a few times here.
    broker.node.propose(&[rate("1000000000000")]);
    broker.clean(&mut |_, _| {});
    let after = broker.node.shard().logs().cleaner_stats();
    assert!(after.cleanings > 0, "{after:?}");
    broker.check();
}

#[test]
fn block_size_exceeds_cleaner_buffer() {
    let mut model = Model::new(49);
    model.config = crate::power_loss::model::config(1 << 20, 16 << 20);
    model.config.set("corelog.metadata.journal.file.bytes", "65536").unwrap();
    model.config.set("log.cleaner.backoff.ms", "300").unwrap();
    model.config.set("log.cleaner.io.buffer.size", "0").unwrap();
    let mut broker = Broker::start(FaultDisk::new(4 * BLOCK, 49), model, 49);
    let longer: Settings<'_> = &[("segment.bytes", "60000")];
    broker.create(&[COMPACT, longer].concat());
    broker.run(400, 12, &mut |_, _| {});
    broker.clean(&mut |_, _| {});
    assert!(broker.node.shard().logs().cleaner_stats().cleanings > 0);
    broker.check();
}
