//! Model of [`TOPIC`]: each acknowledged record must appear once, in order, with its offset and value.
//!
//! New records are checked after each crash, and the whole log periodically.

use std::collections::BTreeMap;

use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{RecordBatch, batches};

use crate::harness::client::Client;
use crate::sim::random::Random;

/// The topic that the producers write to.
pub(super) const TOPIC: &str = "crash";
/// Partition count.
pub(super) const PARTITIONS: usize = 3;
const FETCH_BYTES: i32 = 1 << 20;

/// Index of the producer that never retries.
pub(super) const PLAIN: usize = 0;
/// Index of the idempotent producer.
pub(super) const IDEMPOTENT: usize = 1;

/// Record identity: producer index and sequence number within the partition.
pub(super) type Tag = (usize, u32);

/// Generates the unique, self-describing value of a record.
pub(super) fn value(partition: usize, (producer, number): Tag) -> Vec<u8> {
    let mut value = format!("{partition}/{producer}/{number}/").into_bytes();
    let mut random = Random::new(u64::from(number) * 8 + (partition * 2 + producer) as u64);
    let length = random.below(700);
    while value.len() < length {
        value.extend_from_slice(&random.next_u64().to_le_bytes());
    }
    value
}

fn tag(value: &[u8]) -> Option<Tag> {
    let mut parts = value.split(|byte| *byte == b'/').skip(1).map(|part| std::str::from_utf8(part).ok()?.parse().ok());
    let producer: u32 = parts.next()??;
    Some((producer as usize, parts.next()??))
}

/// Converts a partition index to its wire type.
pub(super) fn index(partition: usize) -> i32 {
    i32::try_from(partition).expect("count is in range")
}

/// The expected contents of a partition.
#[derive(Default)]
pub(super) struct Log {
    /// Records read so far, by offset.
    known: Vec<Tag>,
    /// Records acknowledged but not yet read.
    acknowledged: BTreeMap<i64, Tag>,
    /// By producer: the number of the last record that was read.
    last: [Option<u32>; 2],
}

impl Log {
    /// Records an acknowledgement of `count` records, numbered from `first`, at base `offset`.
    pub(super) fn acknowledge(&mut self, partition: usize, (producer, first): Tag, count: u32, offset: i64) {
        for i in 0..count {
            let offset = offset + i64::from(i);
            let tag = (producer, first + i);
            match usize::try_from(offset).ok().and_then(|at| self.known.get(at)) {
                Some(known) => assert_eq!(*known, tag, "partition {partition}, offset {offset}: acknowledged twice"),
                None => {
                    let before = self.acknowledged.insert(offset, tag);
                    assert!(before.is_none_or(|before| before == tag), "partition {partition}, offset {offset}");
                }
            }
        }
    }

    /// Reads and checks new records. `sent` holds each producer's record count.
    pub(super) fn check_tail(&mut self, client: &mut Client, partition: usize, sent: [u32; 2]) {
        let from = i64::try_from(self.known.len()).expect("count is in range");
        let tags = read_from(client, partition, from).expect("records or nothing");
        for (offset, tag) in (from..).zip(tags) {
            self.read(partition, offset, tag, sent[tag.0]);
        }
        let lost = self.acknowledged.iter().next();
        assert!(
            lost.is_none(),
            "partition {partition} ends at {} and lost acknowledged record {lost:?}",
            self.known.len()
        );
    }

    /// Rereads the partition and returns its record count.
    pub(super) fn check_all(&self, client: &mut Client, partition: usize) -> usize {
        assert!(read_from(client, partition, 0).expect("records") == self.known, "partition {partition} changed");
        self.known.len()
    }

    /// Checks the next record and appends it to the model.
    fn read(&mut self, partition: usize, offset: i64, read: Tag, sent: u32) {
        let location = format!("partition {partition}, offset {offset}");
        let (producer, number) = read;
        assert!(number < sent, "{location}: {read:?} was never sent");
        if let Some(expected) = self.acknowledged.remove(&offset) {
            assert_eq!(read, expected, "{location}: another record was acknowledged there");
        }
        let last = self.last[producer].replace(number);
        match producer {
            PLAIN => assert!(last.is_none_or(|last| last < number), "{location}: {read:?} after {last:?}"),
            _ => assert_eq!(number, last.map_or(0, |last| last + 1), "{location}: {read:?} after {last:?}"),
        }
        self.known.push(read);
    }
}

/// Reads a partition from offset `from` to the high watermark.
fn read_from(client: &mut Client, partition: usize, from: i64) -> Result<Vec<Tag>, ErrorCode> {
    let mut tags = Vec::new();
    let mut next = from;
    loop {
        let fetched = client.fetch(TOPIC, index(partition), next, FETCH_BYTES).expect("response");
        if !fetched.error.is_none() {
            println!(
                "partition {partition}, from {from}, at {next}: {}, end {}",
                fetched.error, fetched.high_watermark
            );
            return Err(fetched.error);
        }
        if fetched.records.is_empty() {
            assert_eq!(next, fetched.high_watermark, "partition {partition}: empty fetch below the high watermark");
            return Ok(tags);
        }
        let before = next;
        for batch in batches(&fetched.records) {
            next = read_batch(&batch.expect("valid batch"), partition, next, &mut tags);
        }
        assert!(next > before, "partition {partition}: no progress at offset {next}");
    }
}

fn read_batch(batch: &RecordBatch<'_>, partition: usize, mut next: i64, tags: &mut Vec<Tag>) -> i64 {
    assert!(batch.has_valid_crc(), "partition {partition}: CRC mismatch at offset {next}");
    let payload = batch.decompressed_payload(1 << 20).expect("valid records");
    for record in batch.records(&payload) {
        let record = record.expect("valid record");
        if record.offset < next {
            continue;
        }
        assert_eq!(record.offset, next, "partition {partition}: offset gap");
        let bytes = record.value.expect("every record has a value");
        let tag = tag(bytes).expect("value starts with a tag");
        assert!(bytes == value(partition, tag), "partition {partition}, offset {next}: wrong value for {tag:?}");
        tags.push(tag);
        next += 1;
    }
    next
}
