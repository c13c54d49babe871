//! Compaction on a full disk.

use corelog_wire::record_batch::{BatchBuilder, NewRecord};

use crate::server::testing::TestBroker;

#[test]
fn retry_after_full_disk_waits_for_space() {
    let mut host = TestBroker::with(|config| {
        config.set("corelog.segment.bytes.min", "4096").unwrap();
    });
    host.create_topic("t", 1, &[("cleanup.policy", "compact"), ("segment.bytes", "16384")]);
    for key in 1..30 {
        let mut builder = BatchBuilder::new();
        // Most of the data survives compaction.
        for (key, value) in [(0, &[0][..]), (key, &[0; 3_000])] {
            builder.append(&NewRecord { timestamp: 1, key: Some(&[key]), value: Some(value), headers: &[] });
        }
        host.produce("t", 1, &builder.build());
    }
    let mut postponed_and_cleaned = |available| {
        host.leave_disk_space(available);
        for _ in 0..20 {
            host.advance_ms(16_000);
            host.commit();
        }
        let postponed = host.messages.iter().filter(|(_, text)| text.contains("postponed")).count();
        (postponed, host.logs().cleaner_stats().cleanings > 0)
    };
    assert_eq!(postponed_and_cleaned(16_000), (1, false));
    assert_eq!(postponed_and_cleaned(1 << 30), (1, true));
}
