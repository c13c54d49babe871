//! `corelog consume`: prints the records of topics.
//!
//! Output is flushed before waiting for more records. With `--exit`, the command stops at the log end offsets observed
//! at startup. A stalled read logs a warning, and with `--exit` fails after the timeout.

mod group;
mod printer;
mod queue;
mod queue_end;
mod queue_order;
mod schedule;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use corelog_client::consumer::{Fetched, Position, ReadError, ReadEvent, RecordsError};
use corelog_client::driver::Driver;
use corelog_client::group_member::assignor::Assignor;
use corelog_client::offsets::{Offsets, offsets};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::Record;

use self::schedule::NotDue;
use crate::connect::{self, Connect};
use crate::exit::{CLIENT_HELP, Failure};
use crate::format::{FORMAT_HELP, Format, json_line};
use crate::interrupt::{INTERRUPTED, on_interrupt};
use crate::offset_spec::{OffsetSpec, timestamp_ago};
use crate::output::{Output, OutputError, notice};
use crate::schemas::DecodeOptions;
use crate::stall::{StallAction, StallMonitor};

/// Maximum poll duration before checking for stalls and new partitions.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The offsets at which `--exit` stops, by topic and partition.
type Ends = BTreeMap<(Arc<str>, i32), i64>;

/// The number of partitions of each topic.
type PartitionCounts<'a> = BTreeMap<&'a str, usize>;

#[derive(Debug, Args)]
#[command(after_help = format!(
    "Records are ordered within a partition but not across partitions. Press Ctrl-C to stop.\n\n\
     Without --group, every run starts at --from. With --group, the partitions are divided among the members and\n\
     each run resumes at the committed offsets. Offsets of printed records are committed every five seconds\n\
     and on exit.\n\n\
     With --queue, each record goes to one member of a share group and is accepted once it is printed. The group's\n\
     configs select its first position (share.auto.offset.reset, by default the end) and its isolation level.\n\n{FORMAT_HELP}\n\n\
     Examples:\n  \
       corelog consume orders\n  \
       corelog consume orders --from end --format '%T %k: %s\\n'\n  \
       corelog consume orders --from @2026-01-31T12:00 --exit\n  \
       corelog consume orders payments --format '%t: %s\\n'\n  \
       corelog consume orders --partition 0 --from 41 --count 1 --json\n  \
       corelog consume orders --decode\n  \
       corelog consume orders --group billing\n  \
       corelog consume jobs --queue workers\n  \
       corelog consume reminders --not-due --exit --format '%D %s\\n'\n  \
       corelog consume orders --group billing --instance-id billing-1 --assignor cooperative-sticky\n\n{CLIENT_HELP}"
))]
pub(crate) struct Consume {
    /// Topics to consume
    #[arg(value_name = "TOPIC", required = true)]
    topics: Vec<String>,
    /// Start position: beginning, end, an offset, -N (last N records of each partition) or @TIME (Unix milliseconds,
    /// 2026-01-31, 2026-01-31T12:00:00 in UTC, or an age such as 15m). With --group, applies only to partitions without
    /// a committed offset
    #[arg(long, short = 'o', value_name = "POSITION", default_value = "beginning", allow_hyphen_values = true)]
    from: OffsetSpec,
    /// The same as --from beginning, which is the default
    #[arg(long, conflicts_with_all = ["from", "queue"])]
    from_beginning: bool,
    /// Partition to consume in each topic; may be repeated [default: all]
    #[arg(long, short = 'p', value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Vec<i32>,
    /// Exit after N records
    #[arg(long, short = 'c', value_name = "N")]
    count: Option<u64>,
    /// Exit at the log end offsets observed at startup
    #[arg(long, short = 'e')]
    exit: bool,
    /// Consumer group to join
    #[arg(long, short = 'g', value_name = "GROUP", conflicts_with = "partition",
        value_parser = clap::builder::NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// Share group to join; with --exit, stops when the group has finished the records that existed at startup
    #[arg(long, value_name = "GROUP", conflicts_with_all = ["partition", "group", "from", "isolation"],
        value_parser = clap::builder::NonEmptyStringValueParser::new())]
    queue: Option<String>,
    /// First set the share group's corelog.share.ordered, for all members: one record in flight per key (key), per
    /// partition (true), or any number (false)
    #[arg(long, value_name = "ORDER", requires = "queue", value_parser = ["key", "true", "false"])]
    ordered: Option<String>,
    /// Static member id (group.instance.id); restarting within 45 seconds causes no rebalance
    #[arg(long, value_name = "NAME", requires = "group",
        value_parser = clap::builder::NonEmptyStringValueParser::new())]
    instance_id: Option<String>,
    /// Comma-separated assignors in order of preference: range, roundrobin, cooperative-sticky [default: all]
    #[arg(long, value_name = "ASSIGNOR", requires = "group", value_delimiter = ',')]
    assignor: Vec<Assignor>,
    /// Do not commit offsets
    #[arg(long, requires = "group")]
    no_commit: bool,
    /// For a schedule: print only the records that are not due yet, and cancellations. Replaced records are included
    #[arg(long, conflicts_with_all = ["group", "queue"])]
    not_due: bool,
    /// The filter of each topic for `--not-due`, once the delays are known.
    #[arg(skip)]
    filters: BTreeMap<String, NotDue>,
    /// Output format for each record
    #[arg(long, short = 'f', value_name = "FORMAT", default_value = "%s\\n", value_parser = Format::parse,
        conflicts_with = "json", allow_hyphen_values = true)]
    format: Format,
    /// Print each record as a line of JSON
    #[arg(long)]
    json: bool,
    /// Isolation level (isolation.level)
    #[arg(long, value_name = "LEVEL", default_value = "read_committed")]
    isolation: Isolation,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    schemas: DecodeOptions,
}

/// A record, or a whole batch, that cannot be printed. All earlier ones can.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Unprintable {
    offset: i64,
    message: String,
}

impl From<RecordsError> for Unprintable {
    fn from(error: RecordsError) -> Self {
        Self { offset: error.offset, message: error.to_string() }
    }
}

/// The reason that printing ends early.
enum ConsumeError {
    Output(OutputError),
    Failed(Failure),
}

impl ConsumeError {
    /// Converts to the command's result. A closed pipe is not a failure.
    fn result(self) -> Result<(), Failure> {
        match self {
            Self::Output(error) => error.result(),
            Self::Failed(failure) => Err(failure),
        }
    }
}

impl From<OutputError> for ConsumeError {
    fn from(error: OutputError) -> Self {
        Self::Output(error)
    }
}

impl From<Failure> for ConsumeError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Isolation {
    /// Skip aborted transactions and wait for open ones
    ReadCommitted,
    /// Include the records of aborted and open transactions
    ReadUncommitted,
}

impl Consume {
    pub(crate) fn run(mut self) -> Result<(), Failure> {
        self.schemas.prepare(&self.connect)?;
        if self.count == Some(0) {
            return Ok(());
        }

        // PID 1 in a container has no default signal actions, so it must exit explicitly.
        if self.group.is_none() && self.queue.is_none() && std::process::id() == 1 {
            on_interrupt(|| std::process::exit(INTERRUPTED))?;
        }

        let mut config = self.connect.config();
        config.consumer.read_committed = self.isolation == Isolation::ReadCommitted;
        let mut driver = self.connect.connect_with(config)?;

        let mut counts = PartitionCounts::new();
        for topic in &self.topics {
            counts.insert(topic, connect::partitions(&mut driver, topic, false, self.connect.timeout())?);
            if self.not_due {
                self.filters.insert(topic.clone(), NotDue::describe(&mut driver, topic)?);
            }
        }

        // On an idle topic, no failed write would show that the pipe was closed.
        let watched = driver.watch_reader(std::io::stdout().as_fd());
        watched.map_err(|error| Failure::new(format!("cannot poll standard output: {error}")))?;

        if let Some(group) = &self.group {
            return self.run_in_group(&mut driver, group, &counts);
        }
        if let Some(group) = &self.queue {
            if let Some(order) = &self.ordered {
                queue_order::set_order(&mut driver, group, order)?;
            }
            return self.run_in_queue(&mut driver, group, &counts);
        }

        let mut ends = Ends::new();
        for (topic, count) in &counts {
            let partitions = connect::select_partitions(topic, &self.partition, *count)?;
            ends.extend(with_topic(topic, self.assign(&mut driver, topic, &partitions)?));
        }
        self.print_assigned(&mut driver, ends, counts).or_else(ConsumeError::result)
    }

    /// Assigns the partitions at `--from`. Returns the offsets to stop at, which are empty without `--exit`.
    fn assign(&self, driver: &mut Driver, topic: &str, partitions: &[i32]) -> Result<Offsets, Failure> {
        let list_offsets = |driver: &mut Driver, position: Position| self.offsets(driver, topic, partitions, position);
        let needs_range = matches!(self.from, OffsetSpec::Offset(_) | OffsetSpec::Last(_));
        let starts = if needs_range { list_offsets(driver, Position::Beginning)? } else { Offsets::new() };
        let ends = if needs_range || self.exit { list_offsets(driver, Position::End)? } else { Offsets::new() };

        let (client, _) = driver.client_mut();
        for partition in partitions {
            let position = match self.from {
                OffsetSpec::Beginning => Position::Beginning,
                OffsetSpec::End => Position::End,
                OffsetSpec::Timestamp(timestamp) => Position::Timestamp(timestamp),
                OffsetSpec::Ago(age) => Position::Timestamp(timestamp_ago(age)),
                OffsetSpec::Last(count) => {
                    Position::Offset(ends[partition].saturating_sub_unsigned(count).max(starts[partition]))
                }
                OffsetSpec::Offset(offset) => {
                    check_in_range(topic, *partition, offset, starts[partition], ends[partition])?;
                    Position::Offset(offset)
                }
            };
            client.assign(topic, *partition, position);
        }
        Ok(if self.exit { ends } else { Offsets::new() })
    }

    /// Polls the client once, first warning or failing if reads have been stalled for too long.
    fn wait(&self, driver: &mut Driver, stall_monitor: &mut StallMonitor) -> Result<(), Failure> {
        self.wait_for(driver, stall_monitor, POLL_TIMEOUT)
    }

    fn wait_for(
        &self,
        driver: &mut Driver,
        stall_monitor: &mut StallMonitor,
        wait_max: Duration,
    ) -> Result<(), Failure> {
        let stall_reason = self.stall_reason(driver);
        match (stall_monitor.check(stall_reason.is_some()), stall_reason) {
            (StallAction::Warn, Some(reason)) => notice(format_args!("{reason}; still trying")),
            (StallAction::GiveUp, Some(reason)) => {
                let timeout = self.connect.timeout();
                return Err(Failure::new(format!("{reason}; timed out after {timeout:?} (see --timeout)")));
            }
            _ => {}
        }

        let began = Instant::now();
        driver.poll(wait_max);
        stall_monitor.advance(began.elapsed());
        Ok(())
    }

    /// Returns the reason that reads are stalled, if they are.
    fn stall_reason(&self, driver: &Driver) -> Option<String> {
        let client = driver.client();
        for topic in &self.topics {
            if client.metadata().topic(topic)?.error == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) {
                return Some(format!("topic {topic} no longer exists"));
            }
        }
        client.read_stall_reason()
    }

    /// Creates a stall monitor, which times out only with `--exit`.
    fn stall_monitor(&self) -> StallMonitor {
        StallMonitor::new(self.exit.then(|| self.connect.timeout()))
    }

    /// Assigns newly added partitions, unless `--partition` or `--exit` is set.
    fn follow_new_partitions(&self, driver: &mut Driver, counts: &mut PartitionCounts<'_>) {
        if self.exit || !self.partition.is_empty() {
            return;
        }

        let (client, _) = driver.client_mut();
        for (topic, known) in counts {
            let count = client.metadata().partition_count(topic).unwrap_or(0).max(*known);
            for partition in *known..count {
                client.assign(topic, partition as i32, Position::Beginning);
            }
            *known = count;
        }
    }

    /// Prints the records of the assigned partitions until `--count` or `--exit` stops it.
    fn print_assigned(
        &self,
        driver: &mut Driver,
        mut ends: Ends,
        mut counts: PartitionCounts<'_>,
    ) -> Result<(), ConsumeError> {
        let mut out = Output::new();
        let mut stall_monitor = self.stall_monitor();
        let ids: BTreeMap<_, _> =
            counts.keys().map(|topic| (*topic, driver.client().metadata().topic_id(topic))).collect();
        let mut remaining = self.count.unwrap_or(u64::MAX);
        let mut text = Vec::new();

        while remaining > 0 && !(self.exit && ends.is_empty()) {
            let Some(event) = driver.client_mut().0.take_read() else {
                out.flush()?;
                // A partition that starts at its end offset yields no fetch result.
                let client = driver.client();
                ends.retain(|(topic, partition), end| client.position(topic, *partition).is_none_or(|at| at < *end));
                if self.exit && ends.is_empty() {
                    break;
                }
                if driver.is_reader_closed() {
                    return Err(OutputError::Closed.into());
                }
                self.follow_new_partitions(driver, &mut counts);
                self.wait(driver, &mut stall_monitor)?;
                continue;
            };

            let fetched = match event {
                ReadEvent::Fetched(fetched) => fetched,
                ReadEvent::Failed { topic, partition, error: ReadError::OutOfRange(offset) } => {
                    out.flush()?;
                    let end = self.reset_out_of_range(driver, &topic, partition, offset, ids[&*topic])?;
                    // After truncation, the original end offset may never be reached.
                    if let Some(at) = ends.get_mut(&(topic, partition)) {
                        *at = end.min(*at);
                    }
                    continue;
                }
                ReadEvent::Failed { topic, partition, error } => {
                    out.flush()?;
                    return Err(unreadable(&topic, partition, &error).into());
                }
            };

            let key = (fetched.topic.clone(), fetched.partition);
            let end = ends.get(&key).copied().unwrap_or(i64::MAX);
            text.clear();
            let formatted = self.write(&fetched, end, &mut remaining, &mut text, |_, _| {});
            out.bytes(&text)?;
            if let Err(fault) = formatted {
                out.flush()?;
                let location = format!("partition {} of topic {}", fetched.partition, fetched.topic);
                let next = fault.offset + 1;
                return Err(Failure::new(format!("{location}: {fault}; use --from {next} to skip it")).into());
            }

            if fetched.next >= end {
                ends.remove(&key);
                driver.client_mut().0.unassign(&fetched.topic, fetched.partition);
            }
        }

        out.flush()?;
        Ok(())
    }

    /// Repositions a partition after OFFSET_OUT_OF_RANGE and returns its log end offset. `id` is the topic id at
    /// startup.
    fn reset_out_of_range(
        &self,
        driver: &mut Driver,
        topic: &str,
        partition: i32,
        offset: i64,
        id: Option<TopicId>,
    ) -> Result<i64, Failure> {
        let begin = self.offsets(driver, topic, &[partition], Position::Beginning)?[&partition];
        let end = self.offsets(driver, topic, &[partition], Position::End)?[&partition];

        let (client, _) = driver.client_mut();
        // A recreated topic has a new id and is read from the beginning.
        if offset >= begin && client.metadata().topic_id(topic) == id {
            // The log may have grown past `offset` again since the truncation.
            let next = end.min(offset);
            notice(format_args!(
                "partition {partition} of topic {topic} was truncated below offset {offset}; resuming at \
                 {next}"
            ));
            client.assign(topic, partition, Position::Offset(next));
        } else {
            notice(format_args!(
                "partition {partition} of topic {topic} no longer has offset {offset}; resuming at the \
                 log start"
            ));
            client.assign(topic, partition, Position::Beginning);
        }
        Ok(end)
    }

    /// Resolves `position` to an offset in each partition.
    fn offsets(
        &self,
        driver: &mut Driver,
        topic: &str,
        partitions: &[i32],
        position: Position,
    ) -> Result<Offsets, Failure> {
        let is_read_committed = self.isolation == Isolation::ReadCommitted;
        offsets(driver, topic, partitions, position, is_read_committed, self.connect.timeout())
            .map_err(|error| Failure::new(format!("cannot list offsets of topic {topic}: {error}")))
    }

    fn format_record(&self, fetched: &Fetched, record: &Record<'_>, text: &mut Vec<u8>) -> Result<(), Unprintable> {
        let offset = record.offset;
        let fault = |reason| Unprintable { offset, message: format!("the record at offset {offset}: {reason}") };
        let [key, value] = self.schemas.decode(&fetched.topic, record).map_err(fault)?;

        if self.json {
            text.extend(json_line(&fetched.topic, fetched.partition, record, [key, value]).as_bytes());
        } else {
            let key = key.as_ref().map(String::as_bytes).or(record.key);
            let value = value.as_ref().map(String::as_bytes).or(record.value);
            self.format.write(&fetched.topic, fetched.partition, &Record { key, value, ..*record }, text);
        }
        Ok(())
    }

    /// Formats up to `remaining` records below offset `end` into `text` and returns the next offset.
    ///
    /// Calls `after_record` with the buffer and the next offset after each record.
    fn write(
        &self,
        fetched: &Fetched,
        end: i64,
        remaining: &mut u64,
        text: &mut Vec<u8>,
        mut after_record: impl FnMut(&mut Vec<u8>, i64),
    ) -> Result<i64, Unprintable> {
        let filter = self.filters.get(&*fetched.topic);
        let flow = fetched.records(|record| {
            if *remaining == 0 || record.offset >= end {
                return ControlFlow::Break(Ok(record.offset));
            }
            if filter.is_some_and(|filter| !filter.matches(record)) {
                return ControlFlow::Continue(());
            }

            *remaining -= 1;
            if let Err(fault) = self.format_record(fetched, record, text) {
                return ControlFlow::Break(Err(fault));
            }
            after_record(text, record.offset + 1);
            ControlFlow::Continue(())
        })?;
        flow.break_value().unwrap_or(Ok(fetched.next))
    }
}

/// Fails unless `offset` is between the log start offset and the log end offset, both included.
fn check_in_range(topic: &str, partition: i32, offset: i64, start: i64, end: i64) -> Result<(), Failure> {
    if (start..=end).contains(&offset) {
        return Ok(());
    }

    let location = format!("partition {partition} of topic {topic}");
    Err(Failure::new(if start == end {
        format!("offset {offset} is out of range: {location} is empty and its next offset is {end}")
    } else {
        format!("{location}: offset {offset} is out of range ({start} to {})", end - 1)
    }))
}

fn with_topic(topic: &str, offsets: Offsets) -> Ends {
    let topic = Arc::<str>::from(topic);
    offsets.into_iter().map(|(partition, offset)| ((topic.clone(), partition), offset)).collect()
}

fn unreadable(topic: &str, partition: i32, error: &ReadError) -> Failure {
    Failure::new(format!("partition {partition} of topic {topic} cannot be read: {error}"))
}
