//! Crash invariants for topic creation and deletion, committed offsets, DeleteRecords and compaction.
//!
//! Requests are sent one at a time, so only the last can be in doubt after a crash. It must have taken effect fully or
//! not at all.

use std::collections::BTreeMap;
use std::io::{Error, Result};
use std::time::Instant;

use corelog_wire::api::delete_records::HIGH_WATERMARK;
use corelog_wire::api::delete_topics::DeleteTopicsRequest;
use corelog_wire::api::list_offsets::{EARLIEST_TIMESTAMP, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use corelog_wire::api::metadata::MetadataRequest;
use corelog_wire::api::offset_commit::{OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, batches};

use crate::harness::client::{Client, WAIT_MAX, decode};
use crate::sim::random::Random;

/// The compacted topic.
const COMPACTED: &str = "latest";
/// The DeleteRecords target.
const TRIMMED: &str = "trimmed";
const GROUP: &str = "committers";
/// Name prefix of short-lived topics.
const CHURN_PREFIX: &str = "coming-";
/// Maximum number of short-lived topics at a time.
const CHURN_TOPICS_MAX: usize = 4;
const KEYS: u32 = 12;
/// Large enough to roll segments quickly.
const VALUE_BYTES: usize = 600;

/// Lower and upper bounds of a value that never decreases.
#[derive(Clone, Copy, Default)]
struct Monotonic {
    acknowledged: i64,
    attempted: i64,
}

impl Monotonic {
    fn check(&mut self, label: &str, found: i64) {
        let Self { acknowledged, attempted } = *self;
        assert!(found >= acknowledged, "{label} regressed from {acknowledged} to {found}");
        assert!(found <= attempted, "{label} is {found}, beyond {attempted}");
        self.acknowledged = found;
    }
}

/// The state that the broker has acknowledged.
#[derive(Default)]
pub(super) struct Invariants {
    next_topic: u32,
    /// Whether each short-lived topic exists; `None` if in doubt.
    topics: BTreeMap<String, Option<bool>>,
    committed: Monotonic,
    log_start: Monotonic,
    values: BTreeMap<u32, Monotonic>,
}

impl Invariants {
    /// Creates the fixed topics and waits for the group coordinator.
    pub(super) fn new(client: &mut Client) -> Self {
        let settings = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.01")];
        assert!(client.create_topic_with(COMPACTED, 1, &settings).expect("response").is_none());
        assert!(client.create_topic(TRIMMED, 1).expect("response").is_none());
        client.await_coordinator(GROUP).expect("a coordinator");
        Self::default()
    }

    /// Runs one random operation. Fails if the connection does.
    pub(super) fn run_random_operation(&mut self, client: &mut Client, random: &mut Random) -> Result<()> {
        match random.below(6) {
            0 => self.create(client),
            1 => self.delete(client, random),
            2 => self.commit(client),
            3 => self.trim(client),
            _ => self.write_values(client, random),
        }
    }

    /// Checks the recovered state against the acknowledged state.
    pub(super) fn check(&mut self, client: &mut Client) {
        let names = topics(client);
        self.topics.retain(|name, exists| {
            let found = names.contains(name);
            assert!(
                exists.is_none_or(|expected| expected == found),
                "topic {name}: exists is {found}, expected {exists:?}"
            );
            *exists = Some(found);
            found
        });
        self.committed.check("the group's offset", committed(client));
        self.log_start.check("the log start", log_start(client));
        let values = newest_values(client);
        for (key, bounds) in &mut self.values {
            bounds.check(&format!("key {key}"), values.get(key).copied().unwrap_or_default());
        }
    }

    fn create(&mut self, client: &mut Client) -> Result<()> {
        if self.topics.values().filter(|exists| **exists != Some(false)).count() == CHURN_TOPICS_MAX {
            return Ok(());
        }
        self.next_topic += 1;
        let name = format!("{CHURN_PREFIX}{}", self.next_topic);
        self.topics.insert(name.clone(), None);
        assert_eq!(client.create_topic(&name, 1)?, ErrorCode::NONE);
        self.topics.insert(name.clone(), Some(true));
        let produced = client.produce(&name, 0, Some(&batch([(0, 0)])))?;
        assert_eq!((produced.error, produced.base_offset), (ErrorCode::NONE, 0), "{name}");
        Ok(())
    }

    fn delete(&mut self, client: &mut Client, random: &mut Random) -> Result<()> {
        let existing: Vec<_> = self.topics.iter().filter(|(_, exists)| **exists == Some(true)).collect();
        if existing.is_empty() {
            return Ok(());
        }
        let name = existing[random.below(existing.len())].0.clone();
        self.topics.insert(name.clone(), None);
        const VERSION: i16 = 4;
        let names = [&*name];
        let request = DeleteTopicsRequest { topic_names: (&names).into(), timeout_ms: 30_000, ..Default::default() };
        client.send(VERSION, &request)?;
        let frame = client.receive()?;
        let (_, response) = decode::<DeleteTopicsRequest<'_>>(&frame, VERSION)?;
        assert_eq!(response.responses.first().expect("one result").error_code, ErrorCode::NONE, "{name}");
        self.topics.insert(name, Some(false));
        Ok(())
    }

    fn commit(&mut self, client: &mut Client) -> Result<()> {
        const VERSION: i16 = 7;
        let offset = self.committed.attempted + 1;
        let partitions = [OffsetCommitRequestPartition { committed_offset: offset, ..Default::default() }];
        let topics =
            [OffsetCommitRequestTopic { name: TRIMMED, partitions: (&partitions).into(), ..Default::default() }];
        let request = OffsetCommitRequest { group_id: GROUP, topics: (&topics).into(), ..Default::default() };
        self.committed.attempted = offset;
        await_ready(|| {
            client.send(VERSION, &request)?;
            let frame = client.receive()?;
            let (_, response) = decode::<OffsetCommitRequest<'_>>(&frame, VERSION)?;
            let error = response.topics.first().and_then(|topic| topic.partitions.first()).map(|p| p.error_code);
            Ok((error.expect("one result"), ()))
        })?;
        self.committed.acknowledged = offset;
        Ok(())
    }

    /// Produces a record, then deletes up to the high watermark.
    fn trim(&mut self, client: &mut Client) -> Result<()> {
        self.log_start.attempted += 1;
        let produced = client.produce(TRIMMED, 0, Some(&batch([(0, 0)])))?;
        assert_eq!(produced.error, ErrorCode::NONE);
        let log_start = client.delete_records(TRIMMED, 0, HIGH_WATERMARK)?;
        assert_eq!(log_start, produced.base_offset + 1);
        self.log_start.acknowledged = log_start;
        Ok(())
    }

    fn write_values(&mut self, client: &mut Client, random: &mut Random) -> Result<()> {
        let records: Vec<_> = (0..1 + random.below(15))
            .map(|_| {
                let key = random.below(KEYS as usize) as u32;
                let value = self.values.entry(key).or_default();
                value.attempted += 1;
                (key, value.attempted)
            })
            .collect();
        let produced = client.produce(COMPACTED, 0, Some(&batch(records.iter().copied())))?;
        assert_eq!(produced.error, ErrorCode::NONE);
        for (key, value) in records {
            self.values.entry(key).or_default().acknowledged = value;
        }
        Ok(())
    }
}

fn batch(records: impl IntoIterator<Item = (u32, i64)>) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for (key, value) in records {
        let value = format!("{value:0VALUE_BYTES$}");
        let key = key.to_string();
        builder.append(&NewRecord {
            timestamp: 1,
            key: Some(key.as_bytes()),
            value: Some(value.as_bytes()),
            ..Default::default()
        });
    }
    builder.build()
}

/// Retries a request while the group coordinator is loading.
fn await_ready<T>(mut request: impl FnMut() -> Result<(ErrorCode, T)>) -> Result<T> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        match request()? {
            (ErrorCode::NONE, response) => return Ok(response),
            (error, _) if Instant::now() > deadline || !error.is_retriable() => {
                return Err(Error::other(format!("coordinator request failed: {error}")));
            }
            _ => {}
        }
    }
}

fn topics(client: &mut Client) -> Vec<String> {
    const VERSION: i16 = 5;
    client.send(VERSION, &MetadataRequest { topics: None, ..Default::default() }).expect("sent");
    let frame = client.receive().expect("response");
    let (_, response) = decode::<MetadataRequest<'_>>(&frame, VERSION).expect("well-formed");
    response.topics.iter().filter_map(|topic| topic.name.map(str::to_owned)).collect()
}

/// Returns the group's committed offset, or 0 if there is none.
fn committed(client: &mut Client) -> i64 {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        assert!(Instant::now() < deadline, "timed out fetching committed offsets");
        if let Some(offsets) = client.committed_offsets(GROUP, TRIMMED, 1).expect("response") {
            return offsets[0].max(0);
        }
    }
}

fn log_start(client: &mut Client) -> i64 {
    const VERSION: i16 = 5;
    let partitions = [ListOffsetsPartition { timestamp: EARLIEST_TIMESTAMP, ..Default::default() }];
    let topics = [ListOffsetsTopic { name: TRIMMED, partitions: (&partitions).into() }];
    let request = ListOffsetsRequest { replica_id: -1, topics: (&topics).into(), ..Default::default() };
    client.send(VERSION, &request).expect("sent");
    let frame = client.receive().expect("response");
    let (_, response) = decode::<ListOffsetsRequest<'_>>(&frame, VERSION).expect("well-formed");
    let found = response.topics.first().and_then(|topic| topic.partitions.first()).expect("one result");
    assert_eq!(found.error_code, ErrorCode::NONE);
    found.offset
}

/// The newest value of each key in the compacted topic.
fn newest_values(client: &mut Client) -> BTreeMap<u32, i64> {
    let mut values = BTreeMap::new();
    let mut next = 0;
    loop {
        let fetched = client.fetch(COMPACTED, 0, next, 1 << 20).expect("response");
        assert_eq!(fetched.error, ErrorCode::NONE, "{COMPACTED} from {next}");
        if fetched.records.is_empty() {
            assert_eq!(next, fetched.high_watermark, "{COMPACTED}: empty fetch below the high watermark");
            return values;
        }
        for batch in batches(&fetched.records) {
            let batch = batch.expect("valid batch");
            let payload = batch.decompressed_payload(1 << 20).expect("valid records");
            for record in batch.records(&payload) {
                let record = record.expect("valid record");
                let number = |bytes: Option<&[u8]>| std::str::from_utf8(bytes?).ok()?.parse::<i64>().ok();
                let key = number(record.key);
                let value = number(record.value);
                values.insert(key.expect("a number") as u32, value.expect("a number"));
            }
            next = batch.last_offset() + 1;
        }
    }
}
