//! Sessions keep waiting for their idle partitions between fetches.

use super::*;

/// Returns members that wait for all 64 partitions, in this order, and have no fetch in progress.
fn idle_members<const N: usize>(shards: u32, ids: [&'static str; N]) -> (Fixture, [Member; N]) {
    let mut f = Fixture::without_state(shards, 64, &[], &[]);
    assert_eq!(f.alter(&(0..64).map(|partition| (partition, 0)).collect::<Vec<_>>()), ErrorCode::NONE);
    let mut members = ids.map(|id| f.member(id));
    for member in &mut members {
        assert_eq!(f.fetch(member, &[]), []);
    }

    // From here on, requests name no partition.
    f.partitions = 0;
    (f, members)
}

/// Appends a record to the first partitions.
fn produce(f: &mut Fixture, partitions: i32) {
    f.host.produce("t", partitions, &batch(&["v"]));
}

#[test]
fn cost_of_a_record_depends_on_neither_shards_nor_idle_partitions() {
    for shards in [1, 8, 32] {
        let (mut f, [mut member]) = idle_members(shards, ["a"]);
        f.host.take_work();
        for offset in 0..3 {
            f.send_fetch(&mut member, &[]);
            produce(&mut f, 1);
            assert!(f.host.has_reply(member.connection));
            assert_eq!(f.receive(&member).ranges, [(0, (offset, offset, 1))]);

            // Two each for the Produce request and for the visits before and after it, and the wake-up.
            let work = f.host.take_work();
            assert!(work.shard_messages <= 7 && work.examined_partitions <= 1, "{shards} shards: {work:?}");
        }
    }
}

#[test]
fn member_that_is_not_fetching_passes_its_turn_on() {
    for shards in [1, 3] {
        let (mut f, [mut busy, gone, mut waiting]) = idle_members(shards, ["a", "b", "c"]);
        f.host.disconnect(gone.connection);
        f.send_fetch(&mut waiting, &[]);
        produce(&mut f, 1);
        assert!(f.host.has_reply(waiting.connection));
        assert_eq!(f.receive(&waiting).ranges, [(0, (0, 0, 1))]);

        // The busy member no longer waits for the partition, so it must visit it.
        produce(&mut f, 1);
        assert_eq!(f.fetch(&mut busy, &[]), [(1, 1, 1)]);
    }
}

#[test]
fn member_that_has_enough_passes_its_other_turns_on() {
    for shards in [1, 3] {
        let (mut f, mut members) = idle_members(shards, ["a", "b", "c"]);
        for member in &mut members {
            member.request.max_records = 1;
            f.send_fetch(member, &[]);
        }
        produce(&mut f, 3);
        for member in &members {
            assert!(f.host.has_reply(member.connection));
            assert_eq!(f.receive(member).ranges.len(), 1);
        }
    }
}
