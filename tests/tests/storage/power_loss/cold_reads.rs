//! The device's work for readers that are far behind small batches in the journal, in virtual time.

use std::collections::{BTreeMap, VecDeque};

use corelog_base::config::WriteBackPolicy;
use corelog_base::io::{Action, Disk, FileId, IoResult, OpId, Step};
use corelog_base::types::{LeaderEpoch, Offset};
use corelog_storage::{PartitionId, Read, ReadId, ReadOwner, ReadPool, ReadRequest, Reserve};
use corelog_tests::sim::random::Random;
use corelog_wire::record_batch::batches;

use super::model::{BLOCK, config};
use super::store::{PARTITIONS, Store, TOPIC, build, parse};

/// The device: 125 MB/s, and 3,000 operations per second of up to 256 KiB.
const BYTES_PER_US: usize = 125;
const OPERATION_US: usize = 333;
const OPERATION_BYTES_MAX: usize = 256 << 10;
const PAGE_CACHE_BYTES: usize = 24 << 20;
/// A consumer's limits, and its pause between two fetches.
const FETCH_BYTES: usize = 8 << 20;
const PARTITION_BYTES: usize = 1 << 20;
const PAUSE_US: usize = 5_000;
/// The bytes that all consumers together can read, and the further ones that push those out of the tail cache.
const COLD_BYTES: usize = 64 << 20;
const HOT_BYTES: usize = 80 << 20;
const COMMIT_BYTES: usize = 256 << 10;

/// A limited device behind a page cache that evicts in FIFO order and does not read ahead.
#[derive(Default)]
struct Device {
    /// The slot of each journal file, and whether it is read directly.
    files: BTreeMap<FileId, (u32, bool)>,
    /// The time at which each cached page is ready.
    pages: BTreeMap<(u32, usize), usize>,
    order: VecDeque<(u32, usize)>,
    bytes: usize,
    operations: usize,
    idle_at: usize,
    /// Whether the page cache returns zeros, as it can after a direct write.
    is_stale: bool,
}

impl Device {
    /// Returns the time at which a read ends that starts at `now`.
    fn read(&mut self, now: usize, file: FileId, offset: usize, len: usize) -> usize {
        let (slot, is_direct) = self.files[&file];
        let mut end = now;
        let mut missing = Vec::new();
        for page in offset / BLOCK..(offset + len).div_ceil(BLOCK) {
            match self.pages.get(&(slot, page)) {
                Some(ready_at) if !is_direct => end = end.max(*ready_at),
                _ => missing.push(page),
            }
        }

        for pages in missing.chunk_by(|a, b| a + 1 == *b).flat_map(|run| run.chunks(OPERATION_BYTES_MAX / BLOCK)) {
            self.bytes += pages.len() * BLOCK;
            self.operations += 1;
            self.idle_at = self.idle_at.max(now) + OPERATION_US.max(pages.len() * BLOCK / BYTES_PER_US);
            end = self.idle_at;
            if !is_direct {
                self.pages.extend(pages.iter().map(|page| ((slot, *page), end)));
                self.order.extend(pages.iter().map(|page| (slot, *page)));
            }
        }
        while self.order.len() > PAGE_CACHE_BYTES / BLOCK {
            self.pages.remove(&self.order.pop_front().unwrap());
        }
        end
    }

    /// Runs an operation. Returns its end and its result. Only reads of the journal take time.
    fn run(&mut self, mut now: usize, disk: &mut impl Disk, steps: Vec<Step>) -> (usize, IoResult) {
        let mut results = Vec::new();
        for step in steps {
            let mut is_stale = false;
            match &step {
                Step::Open { file, path, mode } if path.contains("journal") => {
                    self.files.insert(*file, (path[path.len() - 4..].parse().unwrap(), mode.direct));
                }
                Step::Read { file, offset, len } if self.files.contains_key(file) => {
                    now = self.read(now, *file, *offset as usize, *len);
                    is_stale = self.is_stale && !self.files[file].1;
                }
                _ => {}
            }
            let has_result = matches!(step, Step::Read { .. } | Step::Share { .. });
            match disk.run(step) {
                Ok(bytes) if is_stale => results.push(vec![0; bytes.len()].into()),
                Ok(bytes) => results.extend(has_result.then_some(bytes)),
                Err(error) => return (now, Err(error)),
            }
        }
        (now, Ok(results))
    }
}

#[derive(Default)]
struct Consumer {
    /// The next offset and the end of the cold part of each unfinished partition.
    positions: BTreeMap<PartitionId, (Offset, Offset)>,
    reads: BTreeMap<ReadId, PartitionId>,
    response_bytes: usize,
    fetch_at: usize,
}

impl Consumer {
    fn is_pausing(&self) -> bool {
        self.reads.is_empty() && !self.positions.is_empty()
    }

    fn fetch(&mut self, store: &mut Store) {
        let owner = ReadOwner::Request;
        let mut pool = ReadPool::new(store.logs.new_read_id(owner), FETCH_BYTES, self.positions.len());
        self.response_bytes = 0;
        for (&id, &(from, _)) in &self.positions {
            // As in a broker, the bound is the high watermark. The batches beyond a lower one would be read and dropped.
            let end = store.logs.log_end_offset(id);
            assert!(store.logs.partition(id).is_read_from_journal(from));
            let min_one_batch = self.reads.is_empty();
            let max_bytes = PARTITION_BYTES;
            let mut request = ReadRequest { from, end, max_bytes, min_one_batch, zero_copy: false, owner, pool: None };
            pool.add(&mut request);
            let Read::Pending(read) = store.logs.read(id, request, &mut store.actions) else { panic!("a cache hit") };
            self.reads.insert(read, id);
        }
    }

    fn handle_records(&mut self, now: usize, read: ReadId, records: &[u8]) {
        let Some(id) = self.reads.remove(&read) else { return };
        self.fetch_at = now + PAUSE_US;
        self.response_bytes += records.len();
        assert!(records.len() <= PARTITION_BYTES && self.response_bytes <= FETCH_BYTES);

        let (next, end) = self.positions.get_mut(&id).unwrap();
        for batch in batches(records).map(Result::unwrap) {
            assert_eq!((batch.base_offset(), batch.max_timestamp()), (next.0, timestamp_of(id)));
            *next = Offset(batch.next_offset());
        }
        if next >= end {
            self.positions.remove(&id);
        }
    }
}

/// Tells the batches of different partitions apart.
fn timestamp_of(id: PartitionId) -> i64 {
    1_700_000_000_000 + i64::from(id.0)
}

/// Returns a store with batches of 1 to 3 kB, and each partition with the end of its cold part. The first gets a tenth of them.
fn filled(partitions: usize) -> (Store, Vec<(PartitionId, Offset)>) {
    let mut config = config(8 << 20, 128 << 20);
    config.write_back = WriteBackPolicy::Required;
    let mut store = Store::with_config(config, 0, 1 << 30, false);
    let topic = store.logs.partition(store.id(0)).config().clone();
    let create = |index| store.logs.create(TOPIC, "t", (PARTITIONS + index) as i32, LeaderEpoch(0), topic.clone());
    let ids: Vec<_> = (0..partitions).map(create).collect();

    let mut uncommitted_bytes = 0;
    let mut append = |store: &mut Store, id, size| {
        let batch = build(store.logs.log_end_offset(id).0, LeaderEpoch(0), timestamp_of(id), size, None);
        uncommitted_bytes += size;
        if uncommitted_bytes > COMMIT_BYTES || !store.logs.has_capacity(batch.len()) {
            uncommitted_bytes = 0;
            store.run_until_idle();
        }
        store.logs.append_as_follower(store.now, id, &parse(&batch), Reserve::Denied).unwrap();
    };

    let mut random = Random::new(1);
    for _ in 0..COLD_BYTES / 2_000 {
        let id = if random.chance(10) { ids[0] } else { *random.one_of(&ids) };
        append(&mut store, id, random.within(&(1_000..3_000)));
    }
    let ends = ids.iter().map(|id| (*id, store.logs.log_end_offset(*id))).collect();
    for id in ids.iter().cycle().take(HOT_BYTES / 20_000) {
        append(&mut store, *id, 20_000);
    }
    store.run_until_idle();
    (store, ends)
}

/// The cost of one pass, relative to the delivered bytes. Its first quarter, in which a group finds its positions, counts apart.
#[derive(Debug)]
struct Cost {
    megabytes_per_second: usize,
    device_bytes_percent: usize,
    operations_per_megabyte: usize,
    start_ms: usize,
}

/// Has a group of `members` read `partitions`, with an empty page cache.
fn consume(store: &mut Store, partitions: &[(PartitionId, Offset)], members: usize, mut device: Device) -> Cost {
    let mut consumers: Vec<_> = (0..members).map(|_| Consumer::default()).collect();
    for (index, (id, end)) in partitions.iter().enumerate() {
        consumers[index % members].positions.insert(*id, (Offset(0), *end));
    }

    // The store forgets what the previous pass has read.
    store.now.monotonic.0 += 20_000_000;
    store.run_until_idle();

    let mut completions: BTreeMap<(usize, OpId), IoResult> = BTreeMap::new();
    let mut now = 0;
    let mut delivered = 0;
    let mut started_at = 0;
    loop {
        for consumer in consumers.iter_mut().filter(|it| it.is_pausing() && it.fetch_at <= now) {
            consumer.fetch(store);
        }
        store.logs.poll(store.now, &mut store.actions);
        for (read, result) in store.logs.take_events().reads {
            let records = result.unwrap().slices().concat();
            delivered += records.len();
            consumers.iter_mut().for_each(|consumer| consumer.handle_records(now, read, &records));
        }
        if started_at == 0 && delivered >= COLD_BYTES / 4 {
            started_at = now;
            delivered = 0;
            device.bytes = 0;
            device.operations = 0;
        }
        for action in store.actions.drain(..) {
            let Action::Io { op, steps } = action else { continue };
            let (end, result) = device.run(now, &mut store.disk, steps.into_vec());
            completions.insert((end, op), result);
        }

        if store.logs.next_deadline().is_none_or(|at| at > store.now.monotonic) {
            let fetches = consumers.iter().filter(|it| it.is_pausing()).map(|it| it.fetch_at);
            let Some(next) = fetches.chain(completions.keys().next().map(|(end, _)| *end)).min() else { break };
            now = next;
        }
        for ((_, op), result) in completions.extract_if(..(now + 1, OpId(0)), |_, _| true) {
            store.logs.handle_completion(store.now, op, result, &mut store.actions).unwrap();
        }
    }

    assert!(consumers.iter().all(|consumer| consumer.positions.is_empty()), "a read never ended");
    let cost = Cost {
        megabytes_per_second: delivered / (now - started_at),
        device_bytes_percent: device.bytes * 100 / delivered,
        operations_per_megabyte: device.operations * 1_000_000 / delivered,
        start_ms: started_at / 1_000,
    };
    println!("{members} consumers of {} partitions: {cost:?}", partitions.len());
    cost
}

fn check_costs(partitions: usize) {
    let (mut store, partitions) = filled(partitions);
    let groups = [1, 4, 50].map(|members| consume(&mut store, &partitions, members, Device::default()));
    let single = consume(&mut store, &partitions[1..2], 1, Device::default());
    let stale = consume(&mut store, &partitions[1..2], 1, Device { is_stale: true, ..Device::default() });
    assert!(stale.operations_per_megabyte > single.operations_per_megabyte, "the batches are read again");

    for cost in groups {
        assert!(cost.megabytes_per_second >= BYTES_PER_US * 70 / 100 && cost.start_ms <= 1_000, "{cost:?}");
        assert!(cost.device_bytes_percent <= 130 && cost.operations_per_megabyte <= 24, "{cost:?}");
    }
    // Its batches are read in whole blocks, but nothing is read ahead.
    assert!(single.device_bytes_percent <= 600, "{single:?}");
}

#[test]
fn group_of_100_partitions_reads_the_journal_once() {
    check_costs(100);
}

#[test]
#[ignore = "full tier"]
fn group_of_1000_partitions_reads_the_journal_once() {
    check_costs(1_000);
}
