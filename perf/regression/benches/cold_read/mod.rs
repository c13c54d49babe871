//! A read that misses the tail cache. A twin of the log store runs it first, so that the disk's work is not counted.

use corelog_base::config::{BrokerConfig, MemoryBudget, TopicConfig, WriteBackPolicy};
use corelog_base::io::{Action, IoResult, OpId};
use corelog_base::types::Offset;
use corelog_metadata::ids::LeaderEpoch;
use corelog_regression::broker::{START, logs_on};
use corelog_storage::{LogStore, PartitionId, Read, ReadOwner, ReadRequest, Reserve};
use corelog_test_disk::{Advance, FaultDisk};
use corelog_wire::record_batch::validate;

use super::{TOPIC, batch, rules};

const BLOCK_BYTES: usize = 4096;
const MEMORY_BYTES: u64 = 16 << 20;

/// Records per batch, for about 16 KiB.
const RECORDS: usize = 78;
/// Appends alternate between the partitions, so that the batches of one are not adjacent in the journal.
const PARTITIONS: i32 = 2;
/// In total more than the memory budget.
const COMMITS: usize = 160;
const BATCHES_PER_COMMIT: usize = 8;
const READ_BATCHES: usize = 16;

/// A log store, and the completions that its next read will get.
pub(crate) struct ColdRead {
    logs: LogStore,
    id: PartitionId,
    request: ReadRequest,
    completions: Vec<(OpId, IoResult)>,
    actions: Vec<Action>,
    is_backlog: bool,
}

impl ColdRead {
    /// Prepares a read of the first batches of a log, from the backlog or from a segment file.
    pub(crate) fn new(is_backlog: bool) -> Self {
        let (mut twin, mut disk) = Self::filled(is_backlog);
        twin.begin();
        let completions = twin.run_until_idle(&mut disk);
        Self { completions, ..Self::filled(is_backlog).0 }
    }

    fn filled(is_backlog: bool) -> (Self, FaultDisk) {
        let mut config = BrokerConfig::default();
        config.memory = MemoryBudget::from_total(MEMORY_BYTES);
        config.journal.file_bytes = 2 << 20;
        config.journal.files_max = 4;
        config.write_back = WriteBackPolicy::Required;
        if !is_backlog {
            config.journal.backlog_bytes_max = 0;
        }

        let mut disk = FaultDisk::new(BLOCK_BYTES, 0);
        let mut logs = logs_on(&mut disk, config);
        let create = |index| logs.create(TOPIC, "cold", index, LeaderEpoch(0), TopicConfig::default());
        let ids: Vec<_> = (0..PARTITIONS).map(create).collect();

        let records = batch(RECORDS);
        let request = ReadRequest {
            from: Offset(0),
            end: Offset((READ_BATCHES * RECORDS) as i64),
            max_bytes: READ_BATCHES * records.len(),
            min_one_batch: true,
            zero_copy: false,
            owner: ReadOwner::Request,
            pool: None,
        };
        let mut this = Self { logs, id: ids[0], request, completions: Vec::new(), actions: Vec::new(), is_backlog };

        let (batch, validated) = validate(&records, &rules()).expect("valid batch");
        for _ in 0..COMMITS {
            for id in ids.iter().cycle().take(BATCHES_PER_COMMIT) {
                this.logs.append(START, *id, &batch, &validated, Reserve::Denied).expect("append succeeds");
            }
            this.run_until_idle(&mut disk);
        }
        (this, disk)
    }

    /// Returns the completions in their order.
    fn run_until_idle(&mut self, disk: &mut FaultDisk) -> Vec<(OpId, IoResult)> {
        let mut completions = Vec::new();
        loop {
            self.poll();
            for action in self.actions.drain(..) {
                if let Action::Io { op, steps } = action {
                    disk.submit(op, steps);
                }
            }

            let (op, result) = loop {
                match disk.advance() {
                    Advance::Idle | Advance::PowerOff => return completions,
                    Advance::Stepped => {}
                    Advance::Done(op, result) => break (op, result),
                }
            };
            completions.push((op, result.clone()));
            self.logs.handle_completion(START, op, result, &mut self.actions).expect("the disk has no faults");
        }
    }

    fn poll(&mut self) {
        self.logs.advance_watermarks(START, &mut self.actions);
        self.logs.poll(START, &mut self.actions);
    }

    fn begin(&mut self) {
        let read = self.logs.read(self.id, self.request, &mut self.actions);
        assert!(matches!(read, Read::Pending(_)), "the batches were evicted");
    }

    /// Runs the read.
    pub(crate) fn run(&mut self) {
        self.begin();
        for (op, result) in std::mem::take(&mut self.completions) {
            self.poll();
            self.logs.handle_completion(START, op, result, &mut self.actions).expect("the disk has no faults");
        }
        self.poll();
    }

    /// Asserts that the read has returned all batches, from the intended files.
    pub(crate) fn check(mut self) {
        let (_, result) = self.logs.take_events().reads.pop().expect("the read is complete");
        assert_eq!(result.expect("the read succeeds").slices().concat().len(), self.request.max_bytes);
        assert_eq!(self.logs.stats().backlog_read_bytes > 0, self.is_backlog);
    }
}
