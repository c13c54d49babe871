//! `corelog consume --group`: consumes as a member of a consumer group.
//!
//! An offset is committed only after its record was written to stdout. Heartbeats continue while stdout is blocked. On
//! exit the member commits, then leaves the group unless it is static.

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corelog_client::consumer::{Fetched, Position, ReadEvent};
use corelog_client::driver::Driver;
use corelog_client::group_member::assignor::Assignor;
use corelog_client::group_member::{GroupConfig, GroupError, GroupEvent};
use corelog_wire::error_code::ErrorCode;

use super::printer::{CHUNK_BYTES, Chunk, PrintedOffset, Printer};
use super::{Consume, ConsumeError, Ends, POLL_TIMEOUT, PartitionCounts, Unprintable, unreadable, with_topic};
use crate::exit::Failure;
use crate::interrupt::Interrupt;
use crate::offset_spec::{OffsetSpec, timestamp_ago};
use crate::output::{OutputError, notice};
use crate::stall::{StallAction, StallMonitor};

/// Time limit for the final commit plus LeaveGroup, unless `--timeout` is lower.
const LEAVE_MAX: Duration = Duration::from_secs(10);

/// Time that a member without partitions waits for an assignment: two heartbeat intervals, enough for a cooperative
/// rebalance.
const IDLE_MAX: Duration = Duration::from_secs(6);

/// Join duration after which a notice is printed. Allows for `group.initial.rebalance.delay.ms`, a heartbeat interval
/// and the other members' commits.
const JOIN_WARN_AFTER: Duration = Duration::from_secs(10);

impl Consume {
    /// Returns the start position for partitions without a committed offset.
    fn reset_position(&self) -> Result<Position, Failure> {
        match self.from {
            OffsetSpec::Beginning => Ok(Position::Beginning),
            OffsetSpec::End => Ok(Position::End),
            OffsetSpec::Timestamp(timestamp) => Ok(Position::Timestamp(timestamp)),
            OffsetSpec::Ago(age) => Ok(Position::Timestamp(timestamp_ago(age))),
            OffsetSpec::Offset(_) | OffsetSpec::Last(_) => {
                let message = "with --group, --from must be beginning, end or @TIME; use `corelog group reset-offsets` \
                 to set specific offsets";
                Err(Failure::usage(message))
            }
        }
    }

    pub(super) fn run_in_group(
        &self,
        driver: &mut Driver,
        group: &str,
        counts: &PartitionCounts<'_>,
    ) -> Result<(), Failure> {
        let mut config = GroupConfig::new(group, counts.keys().map(ToString::to_string).collect());
        config.reset = self.reset_position()?;
        config.instance_id.clone_from(&self.instance_id);
        config.assignors = if self.assignor.is_empty() { Assignor::ALL.to_vec() } else { self.assignor.clone() };
        if self.no_commit {
            config.commit_interval = None;
        }

        let waker = driver.waker().map_err(|error| Failure::new(format!("cannot wait for signals: {error}")))?;
        let interrupt = Interrupt::watch(Some(waker.clone()))?;
        let mut ends = Ends::new();
        if self.exit {
            for (topic, count) in counts {
                let all: Vec<i32> = (0..*count as i32).collect();
                ends.extend(with_topic(topic, self.offsets(driver, topic, &all, Position::End)?));
            }
        }

        let mut printer = Printer::start(waker);
        driver.client_mut().0.join_group(config);
        let mut result = self.read_in_group(driver, group, ends, &interrupt, &mut printer);

        // The records before a failure are still printed and committed, unless the output itself has failed.
        if !matches!(result, Err(ConsumeError::Output(_)))
            && let Err(error) = Self::finish(driver, &interrupt, &mut printer)
        {
            result = Err(error.into());
        }
        let left = self.leave(driver, group);
        match result {
            Ok(()) => left,
            Err(error) => error.result(),
        }
    }

    /// Passes records to the printer until `--count`, `--exit` or a signal stops it.
    fn read_in_group(
        &self,
        driver: &mut Driver,
        group: &str,
        mut ends: Ends,
        interrupt: &Interrupt,
        printer: &mut Printer,
    ) -> Result<(), ConsumeError> {
        let mut remaining = self.count.unwrap_or(u64::MAX);
        let mut stall_monitor = self.stall_monitor();
        // A rebalance waits for the slowest member, so warn but never time out.
        let mut join_monitor = StallMonitor::with_warn_after(JOIN_WARN_AFTER);
        let mut touched = BTreeSet::new();
        let mut idle_since = None;

        while remaining > 0 && !interrupt.is_set() {
            self.handle_group_events(driver, group, &mut ends)?;
            mark_printed(driver, printer)?;

            let (client, _) = driver.client_mut();
            // Records taken during a revocation would be printed again by the next owner.
            let may_read = printer.has_capacity() && !client.is_revoking();
            let event = if may_read { client.take_read() } else { None };
            let Some(event) = event else {
                if self.exit && printer.is_idle() && self.is_at_end(driver, &ends, &mut idle_since) {
                    mark_idle_partitions(driver, &touched);
                    break;
                }
                if driver.is_reader_closed() {
                    return Err(OutputError::Closed.into());
                }

                if join_monitor.check(driver.client().is_waiting_for_members()) == StallAction::Warn {
                    notice(format_args!("waiting for the other members of group {group}"));
                }
                let began = Instant::now();
                self.wait(driver, &mut stall_monitor)?;
                join_monitor.advance(began.elapsed());
                continue;
            };

            let fetched = match event {
                ReadEvent::Fetched(fetched) => fetched,
                ReadEvent::Failed { topic, partition, error } => {
                    return Err(unreadable(&topic, partition, &error).into());
                }
            };
            let key = (fetched.topic.clone(), fetched.partition);
            let end = ends.get(&key).copied().unwrap_or(i64::MAX);
            if !touched.insert(key) && fetched.from > end {
                // Past the end offset while other partitions catch up: neither print nor commit.
                continue;
            }

            if let Err(fault) = self.print(&fetched, end, &mut remaining, printer) {
                let topic = &fetched.topic;
                let partition = fetched.partition;
                let message = format!(
                    "partition {partition} of topic {topic}: {fault}; skip it with `corelog group \
                     reset-offsets {group} --topic {topic}:{partition} --to {} --execute`",
                    fault.offset + 1
                );
                return Err(Failure::new(message).into());
            }
        }
        Ok(())
    }

    fn handle_group_events(&self, driver: &mut Driver, group: &str, ends: &mut Ends) -> Result<(), Failure> {
        while let Some(event) = driver.client_mut().0.take_group_event() {
            // The log was truncated or recreated and may never reach the original end offset.
            if let GroupEvent::OutOfRange(topic, partition, _) = &event
                && let Some(end) = ends.get_mut(&(topic.clone(), *partition))
            {
                let current = self.offsets(driver, topic, &[*partition], Position::End)?;
                if let Some(current) = current.get(partition) {
                    *end = (*current).min(*end);
                }
            }
            self.handle_group_event(group, event)?;
        }
        Ok(())
    }

    /// Queues fetched records in chunks, so that a partly printed fetch can be partly committed.
    fn print(
        &self,
        fetched: &Fetched,
        end: i64,
        remaining: &mut u64,
        printer: &mut Printer,
    ) -> Result<(), Unprintable> {
        let Fetched { partition, leader_epoch, .. } = *fetched;
        let chunk = |text, next| {
            let offset = PrintedOffset { topic: fetched.topic.clone(), partition, next, leader_epoch };
            Chunk { text, offset }
        };

        let mut text = Vec::new();
        let shown = self.write(fetched, end, remaining, &mut text, |text, next| {
            if text.len() >= CHUNK_BYTES {
                printer.print(chunk(std::mem::take(text), next));
            }
        });

        let next = shown.as_ref().map_or_else(|fault| fault.offset, |next| *next);
        printer.print(chunk(text, next));
        shown.map(|_| ())
    }

    /// Keeps the client running until the printer is drained. After Ctrl-C, waits only briefly.
    fn finish(driver: &mut Driver, interrupt: &Interrupt, printer: &mut Printer) -> Result<(), OutputError> {
        let mut interrupted_at = None;
        loop {
            mark_printed(driver, printer)?;
            if interrupt.is_set() {
                interrupted_at.get_or_insert_with(Instant::now);
            }
            if printer.is_idle() || interrupted_at.is_some_and(|at| at.elapsed() >= POLL_TIMEOUT) {
                return Ok(());
            }
            if driver.is_reader_closed() {
                return Err(OutputError::Closed);
            }
            driver.poll(POLL_TIMEOUT);
        }
    }

    /// Returns whether every assigned partition has reached its offset in `ends`. A member without partitions first
    /// waits [`IDLE_MAX`] for an assignment.
    fn is_at_end(&self, driver: &Driver, ends: &Ends, idle_since: &mut Option<Instant>) -> bool {
        let client = driver.client();
        let is_idle = client.is_group_stable() && client.group_partitions().next().is_none();
        if !is_idle {
            *idle_since = None;
        } else if idle_since.get_or_insert_with(Instant::now).elapsed() < IDLE_MAX {
            return false;
        }

        let is_read = |key @ (topic, partition): &(Arc<str>, i32)| {
            let end = ends.get(key).copied().unwrap_or(0);
            client.position(topic, *partition).is_some_and(|position| position >= end)
        };
        client.is_group_stable() && client.group_partitions().all(is_read)
    }

    /// Logs a group event, or fails if the event is fatal.
    fn handle_group_event(&self, group: &str, event: GroupEvent) -> Result<(), Failure> {
        let list = |partitions: Vec<(Arc<str>, i32)>| {
            let names: Vec<_> = partitions.iter().map(|(topic, partition)| format!("{topic}-{partition}")).collect();
            if names.is_empty() { "none".to_owned() } else { names.join(", ") }
        };
        let is_interactive = std::io::stderr().is_terminal();

        match event {
            GroupEvent::Assigned(partitions) if is_interactive => {
                notice(format_args!("group {group}: assigned partitions: {}", list(partitions)));
            }
            GroupEvent::Revoked(partitions) if is_interactive => {
                notice(format_args!("group {group}: revoked partitions: {}", list(partitions)));
            }
            GroupEvent::Assigned(_) | GroupEvent::Revoked(_) | GroupEvent::Left => {}
            GroupEvent::Lost(partitions) => notice(format_args!(
                "removed from group {group}; uncommitted records of partitions {} may be \
                 consumed again",
                list(partitions)
            )),
            GroupEvent::OutOfRange(topic, partition, offset) => notice(format_args!(
                "partition {partition} of topic {topic} no longer has offset {offset}; resuming at \
                 --from, or at the log start if the topic was recreated"
            )),
            GroupEvent::CommitFailed(error) => {
                notice(format_args!("offset commit failed: {error}; records may be consumed again"));
            }
            GroupEvent::Failed(error) => return Err(self.membership_failure(group, &error)),
        }
        Ok(())
    }

    /// Converts a fatal group error into a user-facing failure.
    fn membership_failure(&self, group: &str, error: &GroupError) -> Failure {
        let code = match error {
            GroupError::Rejected(_, code) => *code,
            _ => ErrorCode::NONE,
        };
        Failure::new(match code {
            ErrorCode::FENCED_INSTANCE_ID => {
                let name = self.instance_id.as_deref().unwrap_or_default();
                format!(
                    "fenced by another member of group {group} with instance id {name}; --instance-id \
                     must be unique"
                )
            }
            ErrorCode::INCONSISTENT_GROUP_PROTOCOL => format!(
                "group {group} uses an incompatible assignor or protocol type; compare --assignor with \
                 `corelog group describe {group}`"
            ),
            ErrorCode::GROUP_MAX_SIZE_REACHED => format!("group {group} has reached its maximum size"),
            ErrorCode::INVALID_GROUP_ID => format!("invalid group id {group:?}"),
            _ => format!("no longer a member of group {group}: {error}"),
        })
    }

    /// Commits the offsets of printed records and leaves the group.
    fn leave(&self, driver: &mut Driver, group: &str) -> Result<(), Failure> {
        let timeout = self.connect.timeout().min(LEAVE_MAX);
        let (client, now) = driver.client_mut();
        client.leave_group(now, timeout);
        while !driver.client().is_out_of_group() {
            driver.poll(timeout);
        }

        let mut result = Ok(());
        while let Some(event) = driver.client_mut().0.take_group_event() {
            let reason = match event {
                GroupEvent::CommitFailed(error) => error.to_string(),
                GroupEvent::Lost(_) => "this member was removed from the group".to_owned(),
                GroupEvent::Failed(error) => return Err(self.membership_failure(group, &error)),
                _ => continue,
            };
            result = Err(Failure::new(format!(
                "final offset commit for group {group} failed: {reason}; records will be consumed again"
            )));
        }
        result
    }
}

/// Marks the position of partitions that yielded no records, so that they get a committed offset too.
fn mark_idle_partitions(driver: &mut Driver, touched: &BTreeSet<(Arc<str>, i32)>) {
    let (client, _) = driver.client_mut();
    let untouched: Vec<_> =
        client.group_partitions().filter(|partition| !touched.contains(partition)).cloned().collect();
    for (topic, partition) in untouched {
        if let Some(position) = client.position(&topic, partition) {
            client.mark_consumed(&topic, partition, position, -1);
        }
    }
}

/// Marks printed records as consumed and tells the client whether output is still pending.
fn mark_printed(driver: &mut Driver, printer: &mut Printer) -> Result<(), OutputError> {
    let (client, _) = driver.client_mut();
    while let Some(PrintedOffset { topic, partition, next, leader_epoch }) = printer.take_written()? {
        // The client ignores partitions that have been revoked since.
        client.mark_consumed(&topic, partition, next, leader_epoch);
    }
    client.set_busy(!printer.is_idle());
    Ok(())
}
