//! The cost and the verification of remote reads.

use super::*;

const ONE_SEGMENT: &str = "100000000";

/// Returns the fetches that a partition needs if each is as full as its limit allows.
fn fewest_rounds(it: &Fixture) -> usize {
    let mut rounds = 0;
    let mut room = 0;
    for batch in &it.batches {
        if batch.len() > room {
            rounds += 1;
            room = FETCH_BYTES;
        }
        room -= batch.len();
    }
    rounds
}

/// Four consumers replay 48 partitions of 6 MB from a shard with 1 GiB, scaled down by 16.
#[test]
#[ignore = "full tier"]
fn slow_consumers_get_full_fetches_and_download_once() {
    let mut random = fastrand::Rng::with_seed(1);
    let varied: Vec<_> = (0..12).map(|_| random.usize(100..60_000)).collect();
    for (segment_bytes, sizes) in [
        (ONE_SEGMENT, &[6_250; 60][..]),
        (ONE_SEGMENT, &[37_500; 10]),
        (ONE_SEGMENT, &varied),
        ("50000", &[15_000; 24]),
    ] {
        let mut it = Fixture::with_remote(1, 48, segment_bytes, sizes.iter().copied());
        for work_ms in [0, 3_000, 45_000] {
            it.empty_cache();
            let rounds = it.replay(it.consumers(4, 0), work_ms);
            let percent = 100 * it.store.downloaded / it.total_bytes();
            assert!(
                rounds == fewest_rounds(&it) && percent < 110,
                "{rounds} rounds, {percent}%, {work_ms} ms, {sizes:?}"
            );
        }
    }
}

#[test]
fn consumers_may_start_within_a_chunk_repeat_fetches_and_share_partitions() {
    let mut it = Fixture::with_remote(1, 40, ONE_SEGMENT, [10_000; 36]);
    assert_eq!(it.replay(it.consumers(4, 1), 3_000), 6);
    assert!(it.store.downloaded < it.total_bytes() * 3 / 2, "only the first chunk is downloaded twice");

    it.empty_cache();
    let mut consumers = it.consumers(2, 0);
    it.fetch(&mut consumers);
    it.fetch(&mut consumers.clone());
    consumers.extend(it.consumers(3, 0));
    assert_eq!(it.replay(consumers, 3_000), 6);
    assert!(it.store.downloaded < it.total_bytes() * 22 / 10, "no more is downloaded than was returned");
}

#[test]
fn oversized_batches_are_downloaded_once() {
    let mut it = Fixture::with_remote(1, 20, ONE_SEGMENT, [100_000, 300_000, 70_000]);
    assert_eq!(it.replay(it.consumers(4, 0), 1_000), 15, "only the first partition of a fetch gets one");
    assert!(it.store.downloaded < it.total_bytes() * 11 / 10);
}

#[test]
fn one_consumer_gets_whole_chunks_ahead_of_time() {
    let mut it = Fixture::with_remote(1, 1, ONE_SEGMENT, [60_000; 128]);
    let start_ms = it.host.now.wall_ms;
    it.replay(it.consumers(1, 0), 0);
    let waits = (it.host.now.wall_ms - start_ms) / STEP_MS as i64;
    assert!(waits <= 8, "{waits} waits for 32 chunks");
    assert_eq!((it.store.range_requests, 100 * it.store.downloaded / it.total_bytes()), (0, 100));
}

#[test]
fn whole_chunks_replace_unusable_ranges() {
    let mut it = Fixture::with_remote(1, 12, ONE_SEGMENT, [20_000; 12]);

    // The CRC of a batch covers none of its first 21 bytes.
    for corrupt_at in (0..22).chain([1_000, 30_000]).map(Some).chain([None]) {
        it.empty_cache();
        it.store.corrupt_at = corrupt_at;
        it.store.lacks_ranges = corrupt_at.is_none();
        it.replay(it.consumers(1, 0), 0);
        assert!(it.store.range_requests > 0);
    }
}
