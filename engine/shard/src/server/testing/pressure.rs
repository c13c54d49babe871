//! Shortages of memory and disk space, caused as in production: by slow write-back, and by a free space measurement.

use alloc::vec::Vec;

use corelog_base::config::BrokerConfig;
use corelog_storage::{Reserve, Volume};
use corelog_wire::record_batch::{BatchBuilder, NewRecord, RecordBatch};

use super::TestBroker;

/// The topic whose records fill the tail cache.
const BALLAST: &str = "ballast";

/// Makes the tail cache small enough for [`TestBroker::fill_tail_cache`].
pub(crate) fn small_tail_cache(config: &mut BrokerConfig) {
    config.memory.tail = 256 << 10;
}

impl TestBroker {
    /// Stalls write-back, and appends to another topic until `shard` accepts exactly `room` more bytes. With a negative
    /// `room`, the dirty limit is exceeded, so requests are not even dispatched.
    pub(crate) fn fill_tail_cache(&mut self, shard: u16, room: i64) {
        if self.image().topic_by_name(BALLAST).is_none() {
            self.create_topic(BALLAST, 4, &[]);
        }
        self.stalled_write_back.get_or_insert_default();

        let now = self.now;
        let logs = self.logs_of(shard);
        let stats = logs.stats();
        let dirty_bytes = (stats.tail_bytes_max / 4 * 3).saturating_add_signed(-room);
        let size = (dirty_bytes - stats.dirty_bytes) as usize;
        let log = logs.iter().find(|log| log.topic() == BALLAST).expect("each shard has a partition");
        let build = |value_len| {
            let mut builder = BatchBuilder::new().base_offset(log.log_end().0).leader_epoch(log.leader_epoch().0);
            let value = alloc::vec![0; value_len];
            builder.append(&NewRecord { timestamp: now.wall_ms, key: None, value: Some(&value), headers: &[] });
            builder.build()
        };
        let overhead = build(size).len() - size;
        let bytes = build(size - overhead);

        let (batch, _) = RecordBatch::split_from(&bytes).unwrap();
        logs.append_as_follower(now, log.id(), &batch, Reserve::Denied).unwrap();
        self.tick();
        self.commit();

        assert_eq!(self.logs_of(shard).stats().dirty_bytes, dirty_bytes, "nothing is written back");
    }

    /// Ends the stall of [`Self::fill_tail_cache`]. The next [`Self::commit`] frees the memory.
    pub(crate) fn resume_write_back(&mut self) {
        self.pending_io.extend(self.stalled_write_back.take().expect("write-back is stalled"));
    }

    /// Reports so much free space to shard 0 that `bytes` remain after its reserve and its dirty data.
    pub(crate) fn leave_disk_space(&mut self, bytes: u64) {
        let stats = self.logs().stats();
        let free_bytes = bytes + stats.dirty_bytes + 2 * stats.journal_file_bytes;

        let mut actions = Vec::new();
        self.logs().set_free_bytes(Volume { total_bytes: 1 << 40, free_bytes }, free_bytes, &mut actions);
        self.execute(actions);
    }
}
