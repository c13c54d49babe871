//! What must be in the partitions of [`TOPIC`]: every acknowledged record once, in order, at its offset, with its value.
//!
//! Owns the values of records, which say what they are, and the comparison. What has once been read stays: the end of a
//! partition is compared after each crash, all of it now and then.

use std::collections::BTreeMap;

use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{RecordBatch, batches};

use crate::harness::client::Client;
use crate::sim::random::Random;

/// The topic that the producers write to.
pub(super) const TOPIC: &str = "crash";
/// Its partitions.
pub(super) const PARTITIONS: usize = 3;
const FETCH_BYTES: i32 = 1 << 20;

/// The producer that sends nothing twice.
pub(super) const PLAIN: usize = 0;
/// The idempotent one.
pub(super) const IDEMPOTENT: usize = 1;

/// A record: which of the producers wrote it, and its number in its partition.
pub(super) type Tag = (usize, u32);

/// The value of a record: no two are alike, and a length of its own.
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

/// A partition's number as requests have it.
pub(super) fn index(partition: usize) -> i32 {
    i32::try_from(partition).expect("few partitions")
}

/// What must be in a partition.
#[derive(Default)]
pub(super) struct Log {
    /// What was read, from offset 0 on.
    known: Vec<Tag>,
    /// What was acknowledged and not read yet.
    acknowledged: BTreeMap<i64, Tag>,
    /// By producer: the number of the last record that was read.
    last: [Option<u32>; 2],
}

impl Log {
    /// Notes that `count` records from the number `first` on have these offsets.
    pub(super) fn acknowledge(&mut self, partition: usize, (producer, first): Tag, count: u32, offset: i64) {
        for i in 0..count {
            let (offset, tag) = (offset + i64::from(i), (producer, first + i));
            match usize::try_from(offset).ok().and_then(|at| self.known.get(at)) {
                Some(known) => assert_eq!(*known, tag, "partition {partition}, offset {offset}: acknowledged twice"),
                None => {
                    let before = self.acknowledged.insert(offset, tag);
                    assert!(before.is_none_or(|before| before == tag), "partition {partition}, offset {offset}");
                }
            }
        }
    }

    /// Reads what is new and compares it with what must be there; `sent` is by producer how many records were sent.
    pub(super) fn check_tail(&mut self, client: &mut Client, partition: usize, sent: [u32; 2]) {
        let from = i64::try_from(self.known.len()).expect("few records");
        let tags = read_from(client, partition, from).expect("records or nothing");
        for (offset, tag) in (from..).zip(tags) {
            self.read(partition, offset, tag, sent[tag.0]);
        }
        let lost = self.acknowledged.iter().next();
        assert!(lost.is_none(), "partition {partition} ends at {}, acknowledged was {lost:?}", self.known.len());
    }

    /// Reads everything again and returns how much there is.
    pub(super) fn check_all(&self, client: &mut Client, partition: usize) -> usize {
        assert!(read_from(client, partition, 0).expect("records") == self.known, "partition {partition} changed");
        self.known.len()
    }

    /// Takes the next record that was read.
    fn read(&mut self, partition: usize, offset: i64, read: Tag, sent: u32) {
        let whence = format!("partition {partition}, offset {offset}");
        let (producer, number) = read;
        assert!(number < sent, "{whence}: {read:?} was never sent");
        if let Some(expected) = self.acknowledged.remove(&offset) {
            assert_eq!(read, expected, "{whence}: another record was acknowledged there");
        }
        let last = self.last[producer].replace(number);
        match producer {
            PLAIN => assert!(last.is_none_or(|last| last < number), "{whence}: {read:?} after {last:?}"),
            _ => assert_eq!(number, last.map_or(0, |last| last + 1), "{whence}: {read:?} after {last:?}"),
        }
        self.known.push(read);
    }
}

/// Reads a partition from an offset to its end. The error is what the broker says instead of records.
fn read_from(client: &mut Client, partition: usize, from: i64) -> Result<Vec<Tag>, ErrorCode> {
    let mut tags = Vec::new();
    let mut next = from;
    loop {
        let fetched = client.fetch(TOPIC, index(partition), next, FETCH_BYTES).expect("an answer");
        if !fetched.error.is_none() {
            println!(
                "partition {partition}, from {from}, at {next}: {}, end {}",
                fetched.error, fetched.high_watermark
            );
            return Err(fetched.error);
        }
        if fetched.records.is_empty() {
            assert_eq!(next, fetched.high_watermark, "partition {partition}: nothing to read before the end");
            return Ok(tags);
        }
        let before = next;
        for batch in batches(&fetched.records) {
            next = read_batch(&batch.expect("a sound batch"), partition, next, &mut tags);
        }
        assert!(next > before, "partition {partition}: nothing new at offset {next}");
    }
}

fn read_batch(batch: &RecordBatch<'_>, partition: usize, mut next: i64, tags: &mut Vec<Tag>) -> i64 {
    assert!(batch.has_valid_crc(), "partition {partition}: a wrong CRC in what is served, at {next}");
    let payload = batch.decompressed_payload(1 << 20).expect("sound records");
    for record in batch.records(&payload) {
        let record = record.expect("a sound record");
        if record.offset < next {
            continue;
        }
        assert_eq!(record.offset, next, "partition {partition}: a gap");
        let bytes = record.value.expect("every record has a value");
        let tag = tag(bytes).expect("a value of ours");
        assert!(bytes == value(partition, tag), "partition {partition}, offset {next}: a changed value of {tag:?}");
        tags.push(tag);
        next += 1;
    }
    next
}
