//! The rate limits apply to the broker as a whole, however many of its shards are busy.

use alloc::format;

use corelog_metadata::MetadataRecord;

use super::*;

fn set_limit(it: &mut Fixture, direction: &str, value: Option<&str>) {
    let key = format!("remote.log.manager.{direction}.max.bytes.per.second");
    it.host.propose(&[MetadataRecord::BrokerConfig { key, value: value.map(Into::into) }]);
    it.host.apply_metadata();
}

#[test]
fn uploads_share_the_limit_until_it_is_lifted() {
    for partitions in [1, 4] {
        let mut it = Fixture::new(2, partitions, &[("segment.bytes", "60000"), ("local.retention.bytes", "0")]);
        set_limit(&mut it, "copy", Some("100000"));
        for _ in 0..80 / partitions {
            it.append(it.host.now.wall_ms, 50_000);
        }

        it.run_ms(20_000);
        assert!((1_850_000..2_200_000).contains(&it.store.uploaded), "{}", it.store.uploaded);
        for partition in 0..partitions {
            assert!(it.offset(partition, EARLIEST_LOCAL_TIMESTAMP) >= 5, "no partition starves");
        }

        set_limit(&mut it, "copy", Some("1"));
        it.run_ms(2_000);
        let uploaded = it.store.uploaded;
        it.run_ms(5_000);
        assert_eq!(it.store.uploaded, uploaded);

        set_limit(&mut it, "copy", None);
        it.run_ms(10_000);
        assert_eq!(it.offset(0, EARLIEST_LOCAL_TIMESTAMP), it.batches.len() as i64 - 1);
    }
}

#[test]
fn fetches_share_the_limit_until_it_is_lifted() {
    for partitions in [1, 4] {
        let mut it = Fixture::with_remote(2, partitions, "1000000", (0..100 / partitions).map(|_| 20_000));
        set_limit(&mut it, "fetch", Some("100000"));
        let start_ms = it.host.now.wall_ms;
        it.replay(it.consumers(1, 0), 0);
        let elapsed_ms = it.host.now.wall_ms - start_ms;
        assert!((17_000..22_000).contains(&elapsed_ms), "2 MB in {elapsed_ms} ms");

        // Of a long pause, only the quota windows earn a burst.
        it.empty_cache();
        let start_ms = it.host.now.wall_ms;
        it.replay(it.consumers(1, 0), 200);
        assert!(it.host.now.wall_ms - start_ms > 4_000);

        // Lookups are not throttled.
        set_limit(&mut it, "fetch", Some("1"));
        it.empty_cache();
        let mut consumers = it.consumers(1, 10);
        for _ in 0..40 {
            it.fetch(&mut consumers);
        }
        assert_eq!(consumers[0].len(), partitions as usize);
        assert_eq!(it.offset(0, 0), 0);

        set_limit(&mut it, "fetch", None);
        assert!(it.replay(consumers, 0) <= 31);
    }
}
