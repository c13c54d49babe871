//! Bit flips, truncation and removal of every kind of data file, after a clean shutdown and after `kill -9`.
//!
//! Three outcomes are allowed, and each must persist across another restart unless the file was repaired:
//! - All acknowledged records are served.
//! - Startup fails, naming the file and a remediation.
//! - Fetches of the corrupt range fail, the file is logged, and everything else is served.
//!
//! The journals are idle before the broker stops, so closing commits mark all acknowledged data as durable. Without
//! them a corrupt last commit is indistinguishable from a torn write; `corrupt_journal_tail` covers that case.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use corelog_base::types::Offset;
use corelog_storage::journal::EntryKind;
use corelog_storage::journal::format::FLAG_CLOSING;
use corelog_storage::journal::inspect::{Part, inspect};
use corelog_tests::harness::broker::{ANY_PORT, Broker, Options, StartFailure, binary, copy_dir, new_work_dir};
use corelog_tests::harness::by_tier;
use corelog_tests::harness::client::{Client, Fetched, WAIT_MAX};
use corelog_tests::sim::random::Random;
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, batches};
use tempfile::TempDir;

const BLOCK: usize = 4096;
/// Written to all the time; its segments roll.
const BUSY: &str = "busy";
/// Written once, so no later write can reveal that its records were lost.
const QUIET: &str = "quiet";
/// Created late, so it appears only in the newest metadata.
const LATE: &str = "late";
/// Written after each recovery, so that the next one sees a modified journal.
const SCRATCH: &str = "scratch";
const FETCH_BYTES: i32 = 1 << 20;
/// Exit codes of a failed startup: general failure and data corruption.
const FAILURE_EXIT_CODES: [i32; 2] = [1, 65];

type Partition = (&'static str, i32);

fn options() -> Options {
    Options::new()
        .argument("--memory")
        .argument("64M")
        .set("corelog.journal.file.bytes", "65536")
        .set("corelog.journal.files.max", "4")
        // The cases need the segment files, whose write-back a slow disk would otherwise defer.
        .set("corelog.journal.backlog.max.bytes", "0")
        .set("corelog.metadata.journal.file.bytes", "65536")
        .set("log.retention.ms", "-1")
        .set("corelog.segment.bytes.min", "4096")
        .set("message.max.bytes", "16384")
        .set("log.segment.bytes", "16384")
}

/// A data directory and its acknowledged records.
struct Fixture {
    dir: TempDir,
    /// By partition: the value of the record at each offset.
    values: BTreeMap<Partition, Vec<Vec<u8>>>,
    /// Idempotent producer ID. Its sequence numbers equal the offsets.
    producer: Option<i64>,
    random: Random,
}

impl Fixture {
    fn new(seed: u64) -> Self {
        Self { dir: new_work_dir(), values: BTreeMap::new(), producer: None, random: Random::new(seed) }
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn start(&self) -> (Broker, Client) {
        start(&self.data()).expect("the broker starts")
    }

    fn create(&mut self, client: &mut Client, topic: &'static str, partitions: i32) {
        assert!(client.create_topic(topic, partitions).expect("response").is_none());
        for index in 0..partitions {
            self.values.insert((topic, index), Vec::new());
        }
    }

    /// A batch of `count` records for the end of a partition.
    fn batch(&mut self, partition: Partition, count: usize) -> (Vec<Vec<u8>>, Vec<u8>) {
        let first = self.values[&partition].len();
        let mut builder = BatchBuilder::new().compression(Compression::None, None);
        if let Some(id) = self.producer {
            builder = builder.producer(id, 0, i32::try_from(first).expect("in range"));
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970").as_millis() as i64;
        let mut values = Vec::new();
        for offset in first..first + count {
            let mut value = format!("{}-{}/{offset}/", partition.0, partition.1).into_bytes();
            value.extend((0..self.random.below(900)).map(|at| (at * 7 + offset) as u8));
            builder.append(&NewRecord { timestamp: now, value: Some(&value), ..Default::default() });
            values.push(value);
        }
        (values, builder.build())
    }

    fn produce(&mut self, client: &mut Client, partition: Partition, count: usize) {
        let (values, batch) = self.batch(partition, count);
        let known = self.values.get_mut(&partition).expect("known partition");
        let produced = client.produce(partition.0, partition.1, Some(&batch)).expect("response");
        assert_eq!((produced.error, produced.base_offset), (ErrorCode::NONE, known.len() as i64));
        known.extend(values);
    }

    /// Produces across several crashes until every kind of file exists. Leaves the journals idle.
    fn populate(&mut self) -> Broker {
        let mut runs = 0;
        loop {
            let (mut broker, mut client) = self.start();
            match runs {
                0 => {
                    assert!(client.create_topic(SCRATCH, 1).expect("response").is_none());
                    self.create(&mut client, BUSY, 2);
                    self.create(&mut client, QUIET, 1);
                    self.producer = Some(client.producer_id().expect("a producer id"));
                    self.produce(&mut client, (QUIET, 0), 5);
                }
                4 => {
                    self.create(&mut client, LATE, 1);
                    self.produce(&mut client, (LATE, 0), 5);
                }
                _ => {}
            }
            for number in 0..16 {
                let count = 2 + self.random.below(4);
                self.produce(&mut client, (BUSY, number % 2), count);
            }
            runs += 1;
            if runs == 6 {
                wait_until_closed(&self.data(), &mut client);
                return broker;
            }
            broker.kill();
        }
    }

    /// Returns the end offset of the partition's segment files, ignoring the checkpoint.
    fn end_in_segments(&self, (topic, index): Partition) -> i64 {
        let files = self.files(&format!("topics/{topic}-{index}"));
        let last_offset = |file: &String| {
            let bytes = self.bytes(file);
            batches(&bytes).map_while(|batch| batch.ok()).map(|batch| batch.last_offset()).last()
        };
        files.iter().filter(|file| file.ends_with(".log")).filter_map(last_offset).max().map_or(0, |last| last + 1)
    }

    fn copy(&self) -> TempDir {
        let dir = new_work_dir();
        copy_dir(&self.data(), &dir.path().join("data")).expect("a copy of the data");
        dir
    }

    fn bytes(&self, file: &str) -> Vec<u8> {
        std::fs::read(self.data().join(file)).expect("a file of the data directory")
    }

    /// Recursively lists a subdirectory of the data directory.
    fn files(&self, dir: &str) -> Vec<String> {
        let mut files = Vec::new();
        for entry in std::fs::read_dir(self.data().join(dir)).expect("a directory") {
            let entry = entry.expect("an entry");
            let name = format!("{dir}/{}", entry.file_name().to_string_lossy());
            if entry.path().is_dir() { files.extend(self.files(&name)) } else { files.push(name) }
        }
        files.sort();
        files
    }
}

fn start(data: &Path) -> Result<(Broker, Client), StartFailure> {
    start_with(options(), data)
}

fn start_with(options: Options, data: &Path) -> Result<(Broker, Client), StartFailure> {
    let broker = options.data_dir(data).try_start(new_work_dir(), ANY_PORT)?;
    let client = Client::connect(broker.address()).expect("connect");
    Ok((broker, client))
}

/// Whether the journal's last commit is a closing commit.
fn is_closed(dir: &Path) -> bool {
    let mut last = (0, false);
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if !path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("journal-")) {
            continue;
        }
        for part in inspect(&std::fs::read(path).expect("a journal file"), BLOCK) {
            if let Part::Commit(_, header) | Part::Unchained(_, header) = part {
                last = last.max((header.sequence, header.flags & FLAG_CLOSING != 0));
            }
        }
    }
    last.1
}

/// Waits for a closing commit in both journals, paced by empty long polls.
fn wait_until_closed(data: &Path, client: &mut Client) {
    let deadline = Instant::now() + WAIT_MAX;
    while !(is_closed(&data.join("shard-0")) && is_closed(&data.join("metadata"))) {
        assert!(Instant::now() < deadline, "timed out waiting for a closing commit");
        let end = client.fetch(BUSY, 0, 0, 1).expect("response").high_watermark;
        client.send_fetch(BUSY, 0, end, 1, 20).expect("send request");
        client.receive_fetched().expect("response");
    }
}

#[derive(Clone, Copy, Debug)]
enum Mutation {
    /// Flips one bit at this byte position.
    Flip(usize),
    Truncate(usize),
    Remove,
}

/// Mutations applied together to one copy of the data directory.
#[derive(Clone, Debug)]
struct Case {
    corruption: Vec<(String, Mutation)>,
    /// Expected verdict of `corelog dump`.
    dump: Dump,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dump {
    /// Must report the corruption and its position.
    Corrupt,
    /// The corruption may be undetectable from this file alone.
    Anything,
}

impl Case {
    fn one(file: &str, mutation: Mutation, dump: Dump) -> Self {
        Self { corruption: vec![(file.to_owned(), mutation)], dump }
    }

    fn apply(&self, data: &Path) {
        for (file, mutation) in &self.corruption {
            let path = data.join(file);
            let mut bytes = std::fs::read(&path).expect("read file");
            match *mutation {
                Mutation::Flip(at) => bytes[at] ^= 0x10,
                Mutation::Truncate(at) => bytes.truncate(at),
                Mutation::Remove => {
                    std::fs::remove_file(&path).expect("removed");
                    continue;
                }
            }
            std::fs::write(&path, bytes).expect("written");
        }
    }

    fn is_mentioned_in(&self, text: &str) -> bool {
        self.corruption.iter().any(|(file, _)| text.contains(file.as_str()))
    }

    /// Runs `corelog dump` on the mutated files and returns whether it detected all mutations.
    fn check_dump(&self, data: &Path) -> bool {
        let mut all = true;
        for (file, mutation) in &self.corruption {
            if matches!(mutation, Mutation::Remove) {
                continue;
            }
            let output = Command::new(binary()).arg("dump").arg(data.join(file)).output().expect("dump runs");
            let text = String::from_utf8_lossy(&output.stdout);
            assert!(matches!(output.status.code(), Some(0 | 65)), "{self:?}: dump ends with {output:?}");
            let found = output.status.code() == Some(65);
            assert_eq!(found, text.contains("CORRUPT at byte "), "{self:?}: {text}");
            assert!(found || self.dump == Dump::Anything, "{self:?}: dump finds nothing wrong: {text}");
            all &= found || matches!(mutation, Mutation::Truncate(0));
        }
        all
    }
}

/// Parses a segment path into its partition and base offset.
fn segment_of(file: &str) -> Option<(Partition, i64)> {
    let (dir, name) = file.strip_prefix("topics/")?.split_once('/')?;
    let (topic, index) = dir.rsplit_once('-')?;
    let topic = [BUSY, QUIET, LATE].into_iter().find(|known| *known == topic)?;
    Some(((topic, index.parse().ok()?), name.strip_suffix(".log")?.parse().ok()?))
}

impl Fixture {
    /// Returns the offset range of the corrupt segment, the only range in which fetches may fail.
    fn corrupt_offsets(&self, case: &Case) -> Option<(Partition, Range<i64>)> {
        let (partition, base) = segment_of(&case.corruption[0].0)?;
        let bases = self.files("topics").into_iter().filter_map(|file| segment_of(&file));
        let next = bases.filter(|(other, next)| *other == partition && *next > base).map(|(_, next)| next).min();
        Some((partition, base..next.unwrap_or(self.values[&partition].len() as i64)))
    }

    /// Runs a case and returns its outcome.
    fn check(&self, case: &Case) -> &'static str {
        let dir = self.copy();
        let data = dir.path().join("data");
        case.apply(&data);
        let found = case.check_dump(&data);
        let first = self.start_and_read(case, &data);
        assert!(found || first == "served", "{case:?}: {first}, but dump finds nothing wrong");
        // The outcome may change only because the first startup repaired the file.
        let second = self.start_and_read(case, &data);
        assert!(second == first || (first == "error" && second == "served"), "{case:?}: {first}, then {second}");
        first
    }

    fn start_and_read(&self, case: &Case, data: &Path) -> &'static str {
        let (mut broker, mut client) = match start(data) {
            Ok(started) => started,
            Err(failure) => {
                let code = failure.status.and_then(|status| status.code());
                assert!(code.is_some_and(|code| FAILURE_EXIT_CODES.contains(&code)), "{case:?}: {failure:?}");
                assert!(case.is_mentioned_in(&failure.stderr), "{case:?} is not named: {}", failure.stderr);
                let remediations = ["restore", "put ", "--accept-loss"];
                assert!(
                    remediations.iter().any(|remediation| failure.stderr.contains(remediation)),
                    "{case:?}: no remediation: {failure:?}"
                );
                assert!(!failure.stderr.contains("panicked"), "{case:?}: {}", failure.stderr);
                return "rejected";
            }
        };
        let corrupt = self.corrupt_offsets(case);
        let mut errors = Vec::new();
        for (partition, values) in &self.values {
            let may_fail = corrupt.as_ref().filter(|(of, _)| of == partition).map(|(_, range)| range.clone());
            self.read(case, &mut client, *partition, values, may_fail, &mut errors);
        }
        let stderr = broker.stderr_when(|stderr| errors.is_empty() || case.is_mentioned_in(stderr));
        assert!(errors.is_empty() || case.is_mentioned_in(&stderr), "{case:?}: {errors:?}, and not named: {stderr}");
        assert!(!stderr.contains("panicked"), "{case:?}: {stderr}");
        let mut scratch = BatchBuilder::new();
        scratch.append(&NewRecord { timestamp: 1, value: Some(b"scratch"), ..Default::default() });
        let produced = client.produce(SCRATCH, 0, Some(&scratch.build())).expect("response");
        assert!(produced.error.is_none(), "{case:?}: {produced:?}");
        // Cover both clean and unclean shutdowns.
        match case.corruption[0].1 {
            Mutation::Truncate(_) => assert!(broker.stop().success(), "{case:?}: {}", broker.stderr()),
            Mutation::Flip(_) | Mutation::Remove => broker.kill(),
        }
        if errors.is_empty() { "served" } else { "error" }
    }

    /// Verifies a whole partition, skipping unreadable offsets within `may_fail`.
    fn read(
        &self,
        case: &Case,
        client: &mut Client,
        partition: Partition,
        values: &[Vec<u8>],
        may_fail: Option<Range<i64>>,
        errors: &mut Vec<String>,
    ) {
        let (topic, index) = partition;
        let end = values.len() as i64;
        let mut next = 0;
        while next < end {
            let context = format!("{case:?}: {topic}-{index} offset {next}");
            let Fetched { error, high_watermark, records } =
                client.fetch(topic, index, next, FETCH_BYTES).unwrap_or_else(|error| panic!("{context}: {error}"));
            if !error.is_none() {
                let known = [ErrorCode::KAFKA_STORAGE_ERROR, ErrorCode::CORRUPT_MESSAGE].contains(&error);
                assert!(known, "{context}: {error}");
                assert!(may_fail.as_ref().is_some_and(|range| range.contains(&next)), "{context}: {error}");
                errors.push(format!("{topic}-{index} offset {next}: {error}"));
                next += 1;
                continue;
            }
            assert_eq!(high_watermark, end, "{context}: high watermark");
            assert!(!records.is_empty(), "{context}: nothing is served");
            for batch in batches(&records) {
                let batch = batch.unwrap_or_else(|error| panic!("{context}: {error}"));
                assert!(batch.has_valid_crc(), "{context}: a wrong CRC is served");
                let payload = batch.decompressed_payload(1 << 20).expect("valid records");
                for record in batch.records(&payload) {
                    let record = record.expect("valid records");
                    if record.offset >= next {
                        assert_eq!(record.offset, next, "{context}: a gap");
                        assert!(record.value == Some(values[next as usize].as_slice()), "{context}: wrong value");
                        next += 1;
                    }
                }
            }
        }
    }

    /// Runs a tier-dependent sample of `cases` concurrently; they are I/O-bound.
    fn check_all(&self, state: &str, cases: &[Case]) {
        let start = Instant::now();
        let step = by_tier(13, 3, 1).min(cases.len().div_ceil(4));
        let cases: Vec<_> = cases.iter().step_by(step).collect();
        let left = Mutex::new(cases.iter());
        let outcomes: Mutex<BTreeMap<String, usize>> = Mutex::default();
        let failures = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for _ in 0..6 {
                scope.spawn(|| {
                    loop {
                        let Some(case) = left.lock().expect("not poisoned").next() else { return };
                        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.check(case)));
                        match outcome {
                            Ok(outcome) => {
                                let kind = kind_of(&case.corruption[0].0);
                                let mutation = match case.corruption[0].1 {
                                    Mutation::Flip(_) => "flipped",
                                    Mutation::Truncate(_) => "cut",
                                    Mutation::Remove => "removed",
                                };
                                let both = if case.corruption.len() > 1 { "both " } else { "" };
                                let line = format!("{both}{kind} {mutation}: {outcome}");
                                *outcomes.lock().expect("not poisoned").entry(line).or_default() += 1;
                            }
                            Err(panic) => {
                                let message = panic.downcast_ref::<String>().cloned();
                                failures
                                    .lock()
                                    .expect("not poisoned")
                                    .push(message.unwrap_or_else(|| format!("{case:?}")));
                            }
                        }
                    }
                });
            }
        });
        println!("{state}: {} cases in {:.1} s", cases.len(), start.elapsed().as_secs_f64());
        for (outcome, count) in outcomes.into_inner().expect("not poisoned") {
            println!("  {count:3} {outcome}");
        }
        let failures = failures.into_inner().expect("not poisoned");
        assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n\n"));
    }
}

fn kind_of(file: &str) -> String {
    let (dir, name) = file.rsplit_once('/').unwrap_or(("", file));
    match (dir, name.rsplit_once('.')) {
        (dir, Some((_, extension))) if dir.starts_with("topics") => format!(".{extension}"),
        (dir, None) if dir.starts_with("topics") => name.to_owned(),
        _ => format!("{dir} {}", name.trim_end_matches(|letter: char| "ab-0123456789".contains(letter))),
    }
}

/// Adds cases for each slot of an A/B file, and for both together.
fn ab_file_cases(fixture: &Fixture, stem: &str, cases: &mut Vec<Case>) {
    let files = [format!("{stem}-a"), format!("{stem}-b")];
    for file in &files {
        assert!(fixture.data().join(file).is_file(), "{file} is there");
        let len = fixture.bytes(file).len();
        cases.push(Case::one(file, Mutation::Flip(20), Dump::Corrupt));
        cases.push(Case::one(file, Mutation::Truncate(len.min(100)), Dump::Corrupt));
        cases.push(Case::one(file, Mutation::Truncate(0), Dump::Anything));
        cases.push(Case::one(file, Mutation::Remove, Dump::Anything));
    }
    for (mutation, dump) in [
        (Mutation::Flip(50), Dump::Corrupt),
        (Mutation::Truncate(60), Dump::Corrupt),
        (Mutation::Truncate(0), Dump::Anything),
        (Mutation::Remove, Dump::Anything),
    ] {
        cases.push(Case { corruption: files.iter().map(|file| (file.clone(), mutation)).collect(), dump });
    }
}

/// Adds cases for a journal file's header, commit headers, payloads, unused space and length.
fn journal_cases(fixture: &Fixture, file: &str, cases: &mut Vec<Case>) {
    let bytes = fixture.bytes(file);
    let parts = inspect(&bytes, BLOCK);
    let is_used = parts.iter().any(|part| matches!(part, Part::File(_)));
    let commits: Vec<usize> = parts
        .iter()
        .filter_map(|part| if let Part::Commit(at, _) = part { Some(*at as usize) } else { None })
        .collect();
    let payloads: Vec<usize> =
        parts.iter().filter_map(|part| if let Part::Entry(at, _) = part { Some(*at as usize) } else { None }).collect();
    if is_used {
        cases.push(Case::one(file, Mutation::Flip(20), Dump::Anything));
        cases.push(Case::one(file, Mutation::Flip(commits[0] + 30), Dump::Anything));
        cases.push(Case::one(file, Mutation::Flip(commits[commits.len() - 1] + 30), Dump::Anything));
        if let Some(payload) = payloads.get(payloads.len() / 2) {
            cases.push(Case::one(file, Mutation::Flip(payload - 4), Dump::Anything));
            cases.push(Case::one(file, Mutation::Flip(payload + 30), Dump::Anything));
        }
    }
    cases.push(Case::one(file, Mutation::Flip(bytes.len() - 10), Dump::Anything));
    cases.push(Case::one(file, Mutation::Truncate(bytes.len() / 2 + 1000), Dump::Anything));
    cases.push(Case::one(file, Mutation::Truncate(0), Dump::Anything));
    cases.push(Case::one(file, Mutation::Remove, Dump::Anything));
}

/// Adds cases that do not depend on the file format.
fn plain_file_cases(fixture: &Fixture, file: &str, cases: &mut Vec<Case>) {
    let len = fixture.bytes(file).len();
    // Only the checkpoint knows a segment's valid length, so `dump` may not detect these.
    cases.push(Case::one(file, Mutation::Remove, Dump::Anything));
    if len > 0 {
        cases.push(Case::one(file, Mutation::Truncate(0), Dump::Anything));
        cases.push(Case::one(file, Mutation::Truncate(len / 2), Dump::Anything));
        cases.push(Case::one(file, Mutation::Flip(len / 2), Dump::Anything));
        // Stay within the CRC-covered part of the batch header, which excludes the leader epoch.
        cases.push(Case::one(file, Mutation::Flip(len.min(60) / 2), Dump::Anything));
    }
}

fn all_cases(fixture: &Fixture) -> Vec<Case> {
    let mut cases = Vec::new();
    for stem in ["superblock", "shard-0/checkpoint", "metadata/snapshot"] {
        ab_file_cases(fixture, stem, &mut cases);
    }
    for dir in ["shard-0", "metadata"] {
        for file in fixture.files(dir).iter().filter(|file| file.contains("/journal-")) {
            journal_cases(fixture, file, &mut cases);
        }
    }
    let files = fixture.files("topics");
    for extension in [".log", ".index", ".timeindex", ".snapshot"] {
        let of_kind: Vec<&String> = files.iter().filter(|file| file.ends_with(extension)).collect();
        let busy: Vec<&&String> = of_kind.iter().filter(|file| file.starts_with("topics/busy-0/")).collect();
        assert!(busy.len() >= 3, "{} files {extension} of one partition: {files:?}", busy.len());
        // A sealed one and the active one.
        for file in [busy[1], busy[busy.len() - 1]] {
            plain_file_cases(fixture, file, &mut cases);
        }
    }
    for name in ["leader-epoch-checkpoint", "partition.metadata"] {
        let file = format!("topics/busy-1/{name}");
        assert!(files.contains(&file), "{file}: {files:?}");
        plain_file_cases(fixture, &file, &mut cases);
    }
    cases
}

#[test]
fn corruption_after_clean_shutdown() {
    let mut fixture = Fixture::new(1);
    let mut broker = fixture.populate();
    assert!(broker.stop().success());
    fixture.check_all("clean stop", &all_cases(&fixture));
}

#[test]
fn corruption_after_kill() {
    let mut fixture = Fixture::new(2);
    let mut broker = fixture.populate();
    broker.kill();
    fixture.check_all("kill", &all_cases(&fixture));
}

/// After a single run, no later journal file exists to reveal that the first is missing.
#[test]
fn corruption_after_first_run() {
    for is_clean in [true, false] {
        let mut fixture = Fixture::new(3);
        let (mut broker, mut client) = fixture.start();
        assert!(client.create_topic(SCRATCH, 1).expect("response").is_none());
        fixture.create(&mut client, BUSY, 2);
        fixture.create(&mut client, QUIET, 1);
        fixture.produce(&mut client, (BUSY, 0), 3);
        fixture.produce(&mut client, (QUIET, 0), 3);
        wait_until_closed(&fixture.data(), &mut client);
        match is_clean {
            true => assert!(broker.stop().success()),
            false => broker.kill(),
        }
        let mut cases = Vec::new();
        for dir in ["shard-0", "metadata"] {
            for file in fixture.files(dir) {
                match file.contains("/journal-") {
                    true => journal_cases(&fixture, &file, &mut cases),
                    false => plain_file_cases(&fixture, &file, &mut cases),
                }
            }
            let all = fixture.files(dir).into_iter().map(|file| (file, Mutation::Remove)).collect();
            cases.push(Case { corruption: all, dump: Dump::Anything });
        }
        fixture.check_all(if is_clean { "first run, clean stop" } else { "first run, kill" }, &cases);
    }
}

/// A commit with new records.
#[derive(Debug)]
struct NewCommit {
    sequence: u64,
    file: String,
    at: usize,
    /// Offset of the commit's first record.
    offset: i64,
    /// File position of the batch. Large batches are stored in separate blocks.
    batch: usize,
}

/// Returns the commits with [`BUSY`] records from `first`, their end offset, and the highest durable sequence.
fn new_commits(fixture: &Fixture, first: i64) -> (Vec<NewCommit>, i64, u64) {
    let mut commits = Vec::new();
    let mut end = first;
    let mut durable_sequence = 0;
    for file in fixture.files("shard-0").into_iter().filter(|file| file.contains("/journal-")) {
        let mut current_commit = (0, 0);
        let bytes = fixture.bytes(&file);
        for part in inspect(&bytes, BLOCK) {
            match part {
                Part::File(header) => durable_sequence = durable_sequence.max(header.durable_sequence),
                Part::Commit(at, header) => {
                    durable_sequence = durable_sequence.max(header.durable_sequence);
                    current_commit = (header.sequence, at as usize);
                }
                Part::Entry(_, entry) if entry.kind == EntryKind::Records && entry.last_offset >= Offset(first) => {
                    let (sequence, at) = current_commit;
                    let offset = entry.base_offset;
                    let batch = bytes[at..].windows(8).position(|field| field == offset.0.to_be_bytes());
                    let batch = at + batch.expect("a batch begins with its offset");
                    commits.push(NewCommit { sequence, file: file.clone(), at, offset: offset.0, batch });
                    end = end.max(entry.last_offset.0 + 1);
                }
                _ => {}
            }
        }
    }
    commits.sort_by_key(|commit| (commit.sequence, commit.offset));
    commits.dedup_by_key(|commit| commit.sequence);
    (commits, end, durable_sequence)
}

/// Kills the broker immediately after a write. Corruption up to the durable sequence fails startup. Corruption after it
/// counts as a torn write and truncates the log. Records already in segments survive either way.
#[test]
fn corrupt_journal_tail() {
    let mut fixture = Fixture::new(4);
    let mut broker = fixture.populate();
    let mut tries = 0;
    let (commits, durable_sequence, in_segments) = loop {
        let mut client = Client::connect(broker.address()).expect("connect");
        // Make this the longest partition, so that offsets identify its entries.
        let first = fixture.values[&(BUSY, 0)].len().max(fixture.values[&(BUSY, 1)].len()) as i64;
        while (fixture.values[&(BUSY, 0)].len() as i64) < first {
            fixture.produce(&mut client, (BUSY, 0), 1);
        }
        for _ in 0..4 {
            fixture.produce(&mut client, (BUSY, 0), 2);
        }
        // Leave one batch unacknowledged.
        let (values, batch) = fixture.batch((BUSY, 0), 2);
        client.send_produce(BUSY, 0, Some(&batch)).expect("send request");
        broker.kill();

        let (commits, end, durable_sequence) = new_commits(&fixture, first);
        let known = fixture.values.get_mut(&(BUSY, 0)).expect("known partition");
        assert!(end >= known.len() as i64, "acknowledged records are missing");
        known.extend(values);
        known.truncate(end as usize);
        assert!(commits.len() >= 4, "a commit for each response: {commits:?}");
        let in_segments = fixture.end_in_segments((BUSY, 0));
        if commits.last().is_some_and(|commit| commit.sequence > durable_sequence && commit.offset >= in_segments) {
            break (commits, durable_sequence, in_segments);
        }
        // The journal became idle before the kill, or was written back.
        tries += 1;
        assert!(tries < 20, "the journal always went idle before the kill: {commits:?}");
        broker = fixture.start().0;
    };
    let mut torn = 0;
    let mut rejected = 0;
    for NewCommit { sequence, file, at, offset, batch } in &commits {
        // In the commit's header, and in the payload of its entry.
        for byte in [at + 30, batch + 70] {
            let case = Case::one(file, Mutation::Flip(byte), Dump::Anything);
            if *sequence <= durable_sequence {
                let outcome = fixture.check(&case);
                assert!(
                    ["rejected", "served"].contains(&outcome),
                    "{case:?}: commit {sequence}, mark {durable_sequence}: {outcome}"
                );
                rejected += 1;
                continue;
            }
            let dir = fixture.copy();
            let data = dir.path().join("data");
            case.apply(&data);
            let (_broker, mut client) = start(&data).unwrap_or_else(|failure| panic!("{case:?}: {failure:?}"));
            let served = client.fetch(BUSY, 0, 0, 1).expect("response").high_watermark;
            let may_be_served = *offset..=in_segments.max(*offset);
            assert!(may_be_served.contains(&served), "{case:?}: {served} of {may_be_served:?}");
            let mut errors = Vec::new();
            for (partition, values) in &fixture.values {
                let end = if *partition == (BUSY, 0) { served as usize } else { values.len() };
                fixture.read(&case, &mut client, *partition, &values[..end], None, &mut errors);
            }
            assert_eq!(errors, Vec::<String>::new());
            torn += usize::from(served == *offset);
        }
    }
    assert!(
        torn >= 2 && rejected >= 2,
        "{torn} torn, {rejected} rejected; marked up to {durable_sequence}: {commits:?}"
    );
}

/// `--accept-loss` logs the lost file and is not needed again at the next startup.
#[test]
fn accept_loss_persists() {
    let mut fixture = Fixture::new(5);
    let mut broker = fixture.populate();
    broker.kill();
    for file in fixture.files("shard-0").into_iter().filter(|file| file.contains("/journal-")) {
        let case = Case::one(&file, Mutation::Remove, Dump::Anything);
        let dir = fixture.copy();
        let data = dir.path().join("data");
        case.apply(&data);
        assert_eq!(fixture.start_and_read(&case, &data), "rejected");
        let accepting = options().argument("--accept-loss");
        let (mut broker, _) = start_with(accepting, &data).unwrap_or_else(|failure| panic!("{case:?}: {failure:?}"));
        let stderr = broker.stderr_when(|stderr| case.is_mentioned_in(stderr));
        assert!(case.is_mentioned_in(&stderr), "{case:?}: {stderr}");
        // A clean shutdown writes the checkpoint that makes the decision durable.
        assert!(broker.stop().success());
        let (_broker, mut client) = start(&data).unwrap_or_else(|failure| panic!("{case:?}: {failure:?}"));
        for ((topic, index), values) in &fixture.values {
            let fetched = client.fetch(topic, *index, 0, FETCH_BYTES).expect("response");
            assert!(fetched.error.is_none() && fetched.high_watermark <= values.len() as i64, "{case:?}: {fetched:?}");
            for batch in batches(&fetched.records) {
                let batch = batch.expect("valid batch");
                let payload = batch.decompressed_payload(1 << 20).expect("valid records");
                for record in batch.records(&payload).map(|record| record.expect("valid records")) {
                    assert!(record.value == Some(values[record.offset as usize].as_slice()), "{case:?}: wrong value");
                }
            }
        }
    }
}
