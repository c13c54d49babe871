//! `corelog produce`: produces one record per input line.
//!
//! Exit status 0 means that every line was acknowledged according to `--acks`. On the first failure the command stops
//! reading, waits for in-flight records and reports how many were written, failed or have an unknown outcome.

mod conditional;
mod input;
mod monitor;
mod schedule;
mod stats;

use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, TryRecvError};
use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::driver::Driver;
use corelog_client::producer::{Acks, EnqueueError};
use corelog_wire::compression::Compression;
use corelog_wire::partitioner::Partitioner;
use corelog_wire::record_batch::NewRecord;
use corelog_wire::schedule::ID_HEADER;

use self::input::{Input, InputError, Source};
use self::monitor::DeliveryMonitor;
use self::schedule::ScheduleOptions;
use self::stats::DeliveryStats;
use crate::connect::{self, Connect};
use crate::exit::{CLIENT_HELP, Failure};
use crate::interrupt::Interrupt;
use crate::offset_spec::now_ms;
use crate::output::{Progress, count, notice, show};
use crate::schemas::EncodeOptions;
use crate::size;

/// Maximum poll duration between stall checks while records are pending.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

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

impl Produce {
    pub(crate) fn run(mut self) -> Result<(), Failure> {
        self.schemas.prepare(&self.connect)?;
        let source = Source::open(self.input_file())?;

        let mut config = self.connect.config();
        config.may_create_topics = true;
        config.producer.acks = self.acks;
        config.producer.idempotent = self.acks == Acks::All;
        config.producer.compression = self.compression;
        let mut driver = self.connect.connect_with(config)?;

        let partitions = connect::partitions(&mut driver, &self.topic, true, self.connect.timeout())?;
        if let Some(partition) = self.partition
            && partition as usize >= partitions
        {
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
        let interrupt = Interrupt::watch(Some(waker.clone()))?;
        let lines = source.start(waker, interrupt.clone());

        let mut session = Session {
            driver,
            partitioner,
            partitions,
            stats: DeliveryStats::default(),
            monitor: DeliveryMonitor::new(),
            checked_at: Instant::now(),
            interrupt,
        };
        let sent = self.send(&mut session, &lines);
        session.drain();
        self.report(sent, &session.stats)
    }

    /// Returns the path in `--file`, unless that stands for standard input.
    fn input_file(&self) -> Option<&Path> {
        self.file.as_deref().filter(|path| *path != Path::new("-"))
    }

    /// Submits lines until the input ends or a delivery fails.
    fn send(&self, session: &mut Session, lines: &Receiver<Input>) -> Result<(), InputError> {
        let is_piped = self.file.is_some() || !std::io::stdin().is_terminal();
        let mut progress = Progress::new(is_piped);
        let mut number = 0;
        while session.stats.failure.is_none() {
            match lines.try_recv() {
                Ok(Input::Lines(block)) => {
                    self.submit_block(session, &block, &mut number)?;
                    if session.stats.failure.is_some() {
                        return Ok(());
                    }
                    session.poll(Duration::ZERO);
                }
                Ok(Input::End) => return Ok(()),
                Ok(Input::Failed(reason)) => return Err(reason),
                // Lines read before Ctrl-C are still produced.
                Err(TryRecvError::Empty) if session.interrupt.is_set() => {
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

    /// Submits the lines of a block until a delivery fails. `lines_read` counts the lines of all blocks.
    fn submit_block(&self, session: &mut Session, block: &[u8], lines_read: &mut u64) -> Result<(), InputError> {
        let timestamp = now_ms();
        let scheduling = self.schedule.headers(timestamp);
        let headers = self.header.iter().chain(&scheduling);
        let headers: Vec<_> = headers.map(|(key, value)| (key.as_bytes(), Some(value.as_bytes()))).collect();

        for line in block.strip_suffix(b"\n").unwrap_or(block).split(|byte| *byte == b'\n') {
            *lines_read += 1;
            let number = *lines_read;
            let (key, value) = self.split(line, number)?;
            let encoded = self.schemas.encode([key, value]);
            let [key, value] = encoded.map_err(|reason| InputError::Schema { line: number, reason })?;

            let record = NewRecord { timestamp, key: key.as_deref(), value: value.as_deref(), headers: &headers };
            match self.expected_offset {
                Some(first) => self.submit_conditional(session, &record, number, first),
                None => self.submit(session, &record, number),
            }
            if session.stats.failure.is_some() {
                break;
            }
            session.stats.bytes += line.len() as u64 + 1;
        }
        Ok(())
    }

    /// Ctrl-C is a normal end for stdin, but an error for a partly read file.
    fn interrupted(&self) -> Result<(), InputError> {
        match self.input_file() {
            Some(path) => Err(InputError::Interrupted(path.to_owned())),
            None => Ok(()),
        }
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
        let partition = match (self.partition, session.partitioner) {
            (None, Some(partitioner)) => Some(partitioner.partition_of(record.key, session.partitions)),
            (given, _) => given,
        };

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
            show(|out| out.json(&stats.to_json(&self.topic)))?;
        } else if std::io::stderr().is_terminal() {
            let _ = writeln!(std::io::stderr(), "{}", stats.to_text(&self.topic));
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
    interrupt: Interrupt,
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
        let waiting = self.stats.submitted - completed;
        let stall_reason = || self.driver.client().write_stall_reason();
        if let Some(message) = self.monitor.check(elapsed, waiting, completed, self.interrupt.is_set(), stall_reason) {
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
