//! `corelog produce`: produces one record per input line.
//!
//! Exit status 0 means that every line was acknowledged according to `--acks`. On the first failure the command stops
//! reading, waits for in-flight records and reports how many were written, failed or have an unknown outcome.

mod conditional;
mod monitor;
mod schedule;

use crate::connect::{self, Connect};
use crate::exit::{CLIENT_HELP, Failure};
use crate::interrupt::on_interrupt;
use crate::offset_spec::now_ms;
use crate::output::{Progress, count, notice, show};
use crate::schemas::EncodeOptions;
use crate::size;
use clap::Args;
use corelog_client::driver::{Driver, Waker};
use corelog_client::producer::{Acks, Delivery, EnqueueError};
use corelog_wire::compression::Compression;
use corelog_wire::partitioner::Partitioner;
use corelog_wire::record_batch::NewRecord;
use corelog_wire::schedule::ID_HEADER;
use monitor::DeliveryMonitor;
use schedule::ScheduleOptions;
use serde_json::json;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::time::{Duration, Instant};

/// Size of one read from the input.
const BLOCK_BYTES: usize = 256 << 10;

/// Capacity of the input queue, in blocks.
const BLOCKS_WAITING_MAX: usize = 8;

/// Maximum poll duration between stall checks while records are pending.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum line length, well above any broker's record size limit.
const LINE_BYTES_MAX: usize = 128 << 20;

#[derive(Debug, Args)]
#[command(after_help = format!(
    "Each line becomes a record. Batches of keyless records rotate over the partitions. Keyed records are\n\
     partitioned as by the Java client (librdkafka: partitioner=murmur2_random), and those with a\n\
     schedule id as the topic's corelog.key.partitioner says.\n\n\
     Examples:\n  \
       echo hello | corelog produce greetings\n  \
       corelog produce orders --file orders.txt --key-separator : --compression zstd\n  \
       echo call | corelog produce reminders --delay 15m --schedule-id call-7\n  \
       corelog produce orders --file orders.jsonl --value-schema orders-value\n  \
       corelog produce orders --header source=shop --header version=2 --partition 0\n\n{CLIENT_HELP}"
))]
pub(crate) struct Produce {
    /// Topic to produce to
    #[arg(value_name = "TOPIC")]
    topic: String,
    /// Read from this file instead of standard input
    #[arg(long, short = 'f', value_name = "FILE")]
    file: Option<PathBuf>,
    /// Separator between key and value, such as : or \t
    #[arg(long, short = 'k', value_name = "TEXT", value_parser = separator, allow_hyphen_values = true)]
    key_separator: Option<Separator>,
    /// Header to add to every record; may be repeated
    #[arg(long, short = 'H', value_name = "KEY=VALUE", value_parser = header)]
    header: Vec<(String, String)>,
    /// Send all records to this partition, regardless of key
    #[arg(long, short = 'p', value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Write the first line only at this offset, and each further line only directly after the previous one. The topic
    /// needs corelog.conditional.produce=true
    #[arg(long, value_name = "OFFSET", conflicts_with = "acks", value_parser = clap::value_parser!(i64).range(0..))]
    expected_offset: Option<i64>,
    /// Required acknowledgements: 0 (none), 1 (leader) or all (in-sync replicas)
    #[arg(long, value_name = "ACKS", default_value = "all", value_parser = acks)]
    acks: Acks,
    /// Compression codec: none, gzip, snappy, lz4 or zstd
    #[arg(long, short = 'z', value_name = "CODEC", default_value = "none", value_parser = compression)]
    compression: Compression,
    /// Send empty values as null (tombstones), which delete their key from a compacted topic
    #[arg(long)]
    tombstones: bool,
    /// Print a summary as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    schedule: ScheduleOptions,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    schemas: EncodeOptions,
}

/// A non-empty key separator.
#[derive(Clone, Debug)]
struct Separator(Vec<u8>);

fn separator(text: &str) -> Result<Separator, String> {
    let bytes = crate::format::unescape(text).map_err(|error| error.to_string())?;
    if bytes.is_empty() { Err("the separator must not be empty".to_owned()) } else { Ok(Separator(bytes)) }
}

fn header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE, such as source=shop".to_owned()),
    }
}

fn acks(text: &str) -> Result<Acks, String> {
    match text {
        "0" => Ok(Acks::None),
        "1" => Ok(Acks::Leader),
        "all" | "-1" => Ok(Acks::All),
        _ => Err("expected 0, 1 or all".to_owned()),
    }
}

fn compression(text: &str) -> Result<Compression, String> {
    Compression::from_name(text).ok_or_else(|| "expected none, gzip, snappy, lz4 or zstd".to_owned())
}

type KeyAndValue<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

/// A message from the input thread.
enum Input {
    /// Complete lines. Only the last line of the input may lack its newline.
    Lines(Vec<u8>),
    End,
    Failed(InputError),
}

/// The reason that the input was not read to its end.
#[derive(Debug, thiserror::Error)]
enum InputError {
    #[error("{0} cannot be read: {1}")]
    Read(String, std::io::Error),
    #[error("{0} has a line longer than {limit}", limit = size::show(LINE_BYTES_MAX as u64))]
    LineTooLong(String),
    #[error("line {line} does not contain the key separator {separator:?}")]
    MissingSeparator { line: u64, separator: String },
    #[error("line {line}: {reason}")]
    Schema { line: u64, reason: String },
    #[error("interrupted before the end of {0}")]
    Interrupted(PathBuf),
}

/// Delivery results so far.
#[derive(Debug, Default)]
struct DeliveryStats {
    records: u64,
    bytes: u64,
    partitions: BTreeMap<i32, Range>,
    /// Highest acknowledged line number.
    last: u64,
    failed: u64,
    /// Records that were not acknowledged but may have been written.
    unknown: u64,
    /// Number and error message of the first unacknowledged line.
    failure: Option<(u64, String)>,
    /// Records passed to the client.
    submitted: u64,
    /// Records with a delivery report, successful or not.
    completed: u64,
}

#[derive(Clone, Copy, Debug)]
struct Range {
    records: u64,
    first: i64,
    last: i64,
}

impl DeliveryStats {
    fn record(&mut self, delivery: Delivery) {
        let records = delivery.tokens.len() as u64;
        self.completed += records;
        match delivery.result {
            Ok(base) => {
                self.records += records;
                self.last = delivery.tokens.last().copied().unwrap_or(0).max(self.last);
                let last = if base < 0 { base } else { base + records as i64 - 1 };
                let range = self.partitions.entry(delivery.partition);
                let range = range.or_insert(Range { records: 0, first: base, last });
                range.records += records;
                range.first = range.first.min(base);
                range.last = range.last.max(last);
            }
            Err(error) => {
                let (number, verb) = match delivery.may_be_written {
                    true => (&mut self.unknown, "may or may not have been written"),
                    false => (&mut self.failed, "could not be written"),
                };
                *number += records;
                let first = delivery.tokens.first().copied().unwrap_or(0);
                let location = format!("{}, partition {}", delivery.topic, delivery.partition);
                self.fail(first, || format!("line {first} {verb} to {location}: {error}"));
            }
        }
    }

    /// Records a failure, keeping the one with the lowest line number.
    fn fail(&mut self, line: u64, reason: impl FnOnce() -> String) {
        if self.failure.as_ref().is_none_or(|(first, _)| line < *first) {
            self.failure = Some((line, reason()));
        }
    }

    /// Formats the totals that follow the first error message.
    fn summary(&self) -> String {
        let verb = if self.records == 1 { "was" } else { "were" };
        let is_after = self.failure.as_ref().is_some_and(|(first, _)| self.last > *first);
        let location = if is_after { ", some of them after it" } else { " before it" };
        let mut message = format!("{} {verb} written{location}", count(self.records, "record"));
        // A single failure is already covered by the error message.
        if self.failed + self.unknown > 1 {
            for (number, outcome) in [(self.failed, "failed"), (self.unknown, "unconfirmed")] {
                if number > 0 {
                    message += &format!(", {number} {outcome}");
                }
            }
        }
        message
    }
}

/// Reads blocks of lines until end of input or Ctrl-C. Runs on its own thread so that slow input does not block the
/// client.
fn read_lines(
    mut source: impl Read,
    name: &str,
    lines: &SyncSender<Input>,
    waker: &Waker,
    is_interrupted: &AtomicBool,
) {
    let mut buffer = Vec::new();
    while !is_interrupted.load(Ordering::Acquire) {
        let begin = buffer.len();
        buffer.resize(begin + BLOCK_BYTES, 0);
        let read = match source.read(&mut buffer[begin..]) {
            Ok(read) => read,
            Err(error) if error.kind() == ErrorKind::Interrupted => {
                buffer.truncate(begin);
                continue;
            }
            Err(error) => {
                let _ = lines.send(Input::Failed(InputError::Read(name.to_owned(), error)));
                return waker.wake();
            }
        };
        buffer.truncate(begin + read);
        let complete_len = match buffer[begin..].iter().rposition(|byte| *byte == b'\n') {
            Some(end) => begin + end + 1,
            None if read == 0 => buffer.len(),
            None if buffer.len() > LINE_BYTES_MAX => {
                let _ = lines.send(Input::Failed(InputError::LineTooLong(name.to_owned())));
                return waker.wake();
            }
            None => 0,
        };
        let rest = buffer.split_off(complete_len);
        let block = std::mem::replace(&mut buffer, rest);
        if !block.is_empty() && lines.send(Input::Lines(block)).is_err() {
            return;
        }
        if read == 0 {
            let _ = lines.send(Input::End);
        }
        waker.wake();
        if read == 0 {
            return;
        }
    }
}

impl Produce {
    pub(crate) fn run(mut self) -> Result<(), Failure> {
        self.schemas.prepare(&self.connect)?;
        let source: (Box<dyn Read + Send>, String) = match &self.file {
            Some(path) if path != Path::new("-") => {
                let file = File::open(path);
                let file = file.map_err(|error| Failure::new(format!("{} cannot be read: {error}", path.display())))?;
                (Box::new(file), path.display().to_string())
            }
            _ => (Box::new(std::io::stdin()), "standard input".to_owned()),
        };
        let mut config = self.connect.config();
        config.may_create_topics = true;
        config.producer.acks = self.acks;
        config.producer.idempotent = self.acks == Acks::All;
        config.producer.compression = self.compression;
        let mut driver = self.connect.connect_with(config)?;
        let partitions = connect::partitions(&mut driver, &self.topic, true, self.connect.timeout())?;
        if let Some(partition) = self.partition.filter(|partition| *partition as usize >= partitions) {
            return Err(connect::no_such_partition(&self.topic, partition, partitions));
        }
        if self.expected_offset.is_some() {
            self.check_conditional(&mut driver, partitions)?;
        }

        // If the fallback is the wrong partitioner, the broker refuses the records.
        let has_id = self.schedule.schedule_id.is_some() || self.header.iter().any(|(name, _)| name == ID_HEADER);
        let partitioner =
            has_id.then(|| schedule::configured_partitioner(&mut driver, &self.topic).unwrap_or(Partitioner::Murmur2));

        let waker = driver.waker().map_err(|error| Failure::new(format!("cannot wait for input: {error}")))?;
        let (sender, lines) = sync_channel(BLOCKS_WAITING_MAX);
        let is_interrupted = Arc::new(AtomicBool::new(false));
        let interrupted = is_interrupted.clone();
        let signal_waker = waker.clone();
        on_interrupt(move || {
            interrupted.store(true, Ordering::Release);
            signal_waker.wake();
        })?;
        let stop_reading = is_interrupted.clone();
        std::thread::spawn(move || read_lines(source.0, &source.1, &sender, &waker, &stop_reading));
        let mut session = Session {
            driver,
            partitioner,
            partitions,
            stats: DeliveryStats::default(),
            monitor: DeliveryMonitor::new(),
            checked_at: Instant::now(),
            is_interrupted,
        };
        let sent = self.send(&mut session, &lines);
        session.drain();
        self.report(sent, &session.stats)
    }

    /// Submits lines until the input ends or a delivery fails.
    fn send(&self, session: &mut Session, lines: &Receiver<Input>) -> Result<(), InputError> {
        let is_piped = self.file.is_some() || !std::io::stdin().is_terminal();
        let mut progress = Progress::new(is_piped);
        let mut number = 0;
        while session.stats.failure.is_none() {
            match lines.try_recv() {
                Ok(Input::Lines(block)) => {
                    let timestamp = now_ms();
                    let scheduling = self.schedule.headers(timestamp);
                    let headers = self.header.iter().chain(&scheduling);
                    let headers: Vec<_> =
                        headers.map(|(key, value)| (key.as_bytes(), Some(value.as_bytes()))).collect();
                    for line in block.strip_suffix(b"\n").unwrap_or(&block).split(|byte| *byte == b'\n') {
                        number += 1;
                        let (key, value) = self.split(line, number)?;
                        let encoded = self.schemas.encode([key, value]);
                        let [key, value] = encoded.map_err(|reason| InputError::Schema { line: number, reason })?;
                        let record =
                            NewRecord { timestamp, key: key.as_deref(), value: value.as_deref(), headers: &headers };
                        match self.expected_offset {
                            Some(first) => self.submit_conditional(session, &record, number, first),
                            None => self.submit(session, &record, number),
                        }
                        if session.stats.failure.is_some() {
                            return Ok(());
                        }
                        session.stats.bytes += line.len() as u64 + 1;
                    }
                    session.poll(Duration::ZERO);
                }
                Ok(Input::End) => return Ok(()),
                Ok(Input::Failed(reason)) => return Err(reason),
                // Lines read before Ctrl-C are still produced.
                Err(TryRecvError::Empty) if session.is_interrupted.load(Ordering::Acquire) => {
                    return self.interrupted();
                }
                Err(TryRecvError::Empty) => session.poll(Duration::from_secs(60)),
                Err(TryRecvError::Disconnected) => return self.interrupted(),
            }
            let stats = &session.stats;
            progress.show(|elapsed| {
                let rate = stats.bytes as f64 / elapsed.as_secs_f64();
                format!("{}, {} ({}/s)", count(number, "line"), size::show(stats.bytes), size::show(rate as u64))
            });
        }
        Ok(())
    }

    /// Ctrl-C is a normal end for stdin, but an error for a partly read file.
    fn interrupted(&self) -> Result<(), InputError> {
        let file = self.file.as_ref().filter(|file| file.as_path() != Path::new("-"));
        file.map_or(Ok(()), |file| Err(InputError::Interrupted(file.clone())))
    }

    /// Splits a line into key and value.
    fn split<'a>(&self, line: &'a [u8], number: u64) -> Result<KeyAndValue<'a>, InputError> {
        let (key, value) = match &self.key_separator {
            None => (None, line),
            Some(Separator(separator)) => {
                let at = line.windows(separator.len()).position(|window| window == separator);
                let at = at.ok_or_else(|| InputError::MissingSeparator {
                    line: number,
                    separator: String::from_utf8_lossy(separator).into_owned(),
                })?;
                (Some(&line[..at]), &line[at + separator.len()..])
            }
        };
        Ok((key, if self.tombstones && value.is_empty() { None } else { Some(value) }))
    }

    /// Submits a record, polling while the client applies backpressure. Does nothing after a failed delivery.
    fn submit(&self, session: &mut Session, record: &NewRecord<'_>, number: u64) {
        let partition =
            self.partition.or_else(|| Some(session.partitioner?.partition_of(record.key, session.partitions)));
        while session.stats.failure.is_none() {
            let (client, now) = session.driver.client_mut();
            let result = client.produce(now, &self.topic, partition, record, number);
            let stats = &mut session.stats;
            match result {
                Ok(()) => {
                    stats.submitted += 1;
                    return;
                }
                Err(EnqueueError::Full | EnqueueError::MetadataUnavailable) => session.poll(Duration::from_millis(100)),
                Err(EnqueueError::UnknownPartition) => {
                    stats.failed += 1;
                    stats.fail(number, || format!("line {number} could not be written: unknown partition"));
                }
            }
        }
    }

    /// Prints the summary and returns the first failure, if any.
    fn report(&self, sent: Result<(), InputError>, stats: &DeliveryStats) -> Result<(), Failure> {
        if self.json {
            let partitions: Vec<_> = stats
                .partitions
                .iter()
                .map(|(partition, range)| {
                    let offsets = (range.first >= 0).then_some((range.first, range.last));
                    json!({
                        "partition": partition,
                        "records": range.records,
                        "firstOffset": offsets.map(|(first, _)| first),
                        "lastOffset": offsets.map(|(_, last)| last),
                    })
                })
                .collect();
            let value = json!({
                "topic": self.topic,
                "records": stats.records,
                "failed": stats.failed,
                "unknown": stats.unknown,
                "partitions": partitions,
            });
            show(|out| out.json(&value))?;
        } else if std::io::stderr().is_terminal() {
            let location = |(partition, range): (&i32, &Range)| match (range.first, range.last) {
                (first, _) if first < 0 => format!("partition {partition}"),
                (first, last) if first == last => format!("partition {partition} offset {first}"),
                (first, last) => format!("partition {partition} offsets {first} to {last}"),
            };
            let locations: Vec<_> = stats.partitions.iter().take(4).map(location).collect();
            let more = if stats.partitions.len() > 4 { ", ..." } else { "" };
            let colon = if locations.is_empty() { "" } else { ": " };
            let records = count(stats.records, "record");
            let locations = locations.join(", ");
            let _ = writeln!(std::io::stderr(), "{records} written to {}{colon}{locations}{more}", self.topic);
        }
        let reason = match (sent, &stats.failure) {
            (_, Some((_, reason))) => reason.clone(),
            (Err(error), None) => error.to_string(),
            (Ok(()), None) => return Ok(()),
        };
        Err(Failure::new(format!("{reason}; {}", stats.summary())))
    }
}

/// State of a running `produce` command.
struct Session {
    driver: Driver,
    /// Replaces the client's choice among the topic's `partitions`.
    partitioner: Option<Partitioner>,
    partitions: usize,
    stats: DeliveryStats,
    monitor: DeliveryMonitor,
    checked_at: Instant,
    is_interrupted: Arc<AtomicBool>,
}

impl Session {
    /// Polls the client, collects delivery reports and warns about stalls.
    fn poll(&mut self, wait_max: Duration) {
        let is_waiting = self.stats.submitted > self.stats.completed;
        self.driver.poll(if is_waiting { wait_max.min(POLL_TIMEOUT) } else { wait_max });
        self.take_deliveries();
        let elapsed = self.checked_at.elapsed();
        self.checked_at += elapsed;
        let completed = self.stats.completed;
        let client = self.driver.client();
        let lines = (self.stats.submitted - completed, completed);
        let is_interrupted = self.is_interrupted.load(Ordering::Acquire);
        if let Some(message) = self.monitor.check(elapsed, lines, is_interrupted, || client.write_stall_reason()) {
            notice(message);
        }
    }

    /// Waits until every submitted record has a delivery report.
    fn drain(&mut self) {
        self.driver.client_mut().0.set_flushing(true);
        self.take_deliveries();
        while !self.driver.client().is_drained() {
            self.poll(POLL_TIMEOUT);
        }
    }

    fn take_deliveries(&mut self) {
        while let Some(delivery) = self.driver.client_mut().0.take_delivery() {
            self.stats.record(delivery);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corelog_client::producer::DeliveryError;

    #[test]
    fn summary_reports_records_written_after_failure() {
        let deliver = |stats: &mut DeliveryStats, lines: std::ops::Range<u64>, is_written: bool| {
            let result = if is_written { Ok(0) } else { Err(DeliveryError::TimedOut(None)) };
            let topic = "t".into();
            let tokens = lines.collect();
            stats.record(Delivery { topic, partition: 0, result, may_be_written: false, tokens });
        };
        let mut stats = DeliveryStats::default();
        deliver(&mut stats, 1..3, true);
        assert_eq!(stats.summary(), "2 records were written before it");
        deliver(&mut stats, 7..8, false);
        assert_eq!(stats.summary(), "2 records were written before it");
        deliver(&mut stats, 8..9, true);
        assert_eq!(stats.summary(), "3 records were written, some of them after it");
        deliver(&mut stats, 3..5, false);
        assert_eq!(stats.summary(), "3 records were written, some of them after it, 3 failed");
        let (line, reason) = stats.failure.unwrap();
        assert_eq!((line, reason.starts_with("line 3 could not be written to t, partition 0: ")), (3, true));
    }

    #[test]
    fn unknown_outcome_is_not_counted_as_failed() {
        let mut stats = DeliveryStats::default();
        for (may_be_written, line) in [(true, 2), (false, 5), (true, 7)] {
            let result = Err(DeliveryError::TimedOut(Some("broker unavailable".to_owned())));
            stats.record(Delivery { topic: "t".into(), partition: 0, result, may_be_written, tokens: vec![line] });
        }
        assert_eq!((stats.failed, stats.unknown), (1, 2));
        assert_eq!(stats.summary(), "0 records were written before it, 1 failed, 2 unconfirmed");
        let reason =
            "line 2 may or may not have been written to t, partition 0: delivery timed out: broker unavailable";
        assert_eq!(stats.failure, Some((2, reason.to_owned())));
    }
}
