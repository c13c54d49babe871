//! `corelog consume --queue`: consumes as a member of a share group (KIP-932).
//!
//! A record is accepted only after it was written to stdout. On exit, the records that were not are released.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Instant;

use corelog_client::driver::{Driver, random_id};
use corelog_client::share::{Acknowledgement, Acquired, ShareConfig, ShareConsumer, ShareEvent};
use corelog_wire::api::share_fetch::ACCEPT;

use super::printer::{Chunk, PrintedOffset, Printer};
use super::queue_end::QueueEnd;
use super::{Consume, POLL_TIMEOUT, PartitionCounts, Unprintable};
use crate::exit::Failure;
use crate::interrupt::Interrupt;
use crate::output::{OutputError, notice};

/// Empty fetches after which `--exit` no longer expects the broker to store a first position for the group.
const EMPTY_FETCHES: u32 = 3;

impl Consume {
    pub(super) fn run_in_queue(
        &self,
        driver: &mut Driver,
        group: &str,
        counts: &PartitionCounts<'_>,
    ) -> Result<(), Failure> {
        let mut end = None;
        if self.exit {
            end = Some(QueueEnd::new(driver, group, counts, self.connect.timeout())?);
        }

        let config = ShareConfig::new(group, &self.topics[0], random_id());
        let topics = counts.keys().map(|topic| Arc::from(*topic)).collect();
        let waker = driver.waker().map_err(|error| Failure::new(format!("cannot wait for signals: {error}")))?;
        let interrupt = Interrupt::watch(Some(waker.clone()))?;

        let member = Member {
            options: self,
            group,
            records_max: config.max_records,
            consumer: ShareConsumer::new(ShareConfig { topics, is_record_limit: true, ..config }),
            printer: Printer::start(waker),
            printing: VecDeque::new(),
            remaining: self.count.unwrap_or(u64::MAX),
            end,
            failure: None,
            is_output_open: true,
            closing_since: None,
        };
        member.run(driver, &interrupt)
    }

    /// Formats up to `remaining` records. The chunk ends before a fault, which is returned as a failure.
    fn format_acquired(&self, acquired: &Acquired, remaining: &mut u64) -> (Chunk, Result<(), Failure>) {
        let mut text = Vec::new();
        let fetched = &acquired.fetched;
        let flow = acquired.records(|record| {
            let Some(left) = remaining.checked_sub(1) else { return ControlFlow::Break(Ok(record.offset)) };
            *remaining = left;
            match self.format_record(fetched, record, &mut text) {
                Ok(()) => ControlFlow::Continue(()),
                Err(fault) => ControlFlow::Break(Err(fault)),
            }
        });
        let formatted = match flow {
            Ok(ControlFlow::Continue(())) => Ok(i64::MAX),
            Ok(ControlFlow::Break(stopped)) => stopped,
            Err(error) => Err(Unprintable::from(error)),
        };

        let (next, result) = match formatted {
            Ok(next) => (next, Ok(())),
            Err(fault) => {
                let location = format!("partition {} of topic {}", fetched.partition, fetched.topic);
                (fault.offset, Err(Failure::new(format!("{location}: {fault}"))))
            }
        };
        let offset =
            PrintedOffset { topic: fetched.topic.clone(), partition: fetched.partition, next, leader_epoch: -1 };
        (Chunk { text, offset }, result)
    }
}

/// A member of a share group that prints the records it acquires.
struct Member<'a> {
    options: &'a Consume,
    group: &'a str,
    consumer: ShareConsumer,
    /// The most records to acquire with one fetch.
    records_max: i32,
    printer: Printer,
    /// The acquisition of each chunk that the printer has not acknowledged yet, oldest first.
    printing: VecDeque<Acquired>,
    /// The records that `--count` still allows.
    remaining: u64,
    /// Set with `--exit`.
    end: Option<QueueEnd>,
    /// The first failure. It is returned only after the member has left the group, which releases its records.
    failure: Option<Failure>,
    is_output_open: bool,
    closing_since: Option<Instant>,
}

impl Member<'_> {
    fn run(mut self, driver: &mut Driver, interrupt: &Interrupt) -> Result<(), Failure> {
        let mut stall_monitor = self.options.stall_monitor();
        loop {
            let is_reader_closed = driver.is_reader_closed();
            self.handle_events(driver);
            if let Err(error) = self.accept_printed() {
                self.keep_first_failure(error.result());
                self.is_output_open = false;
            }
            self.check_end(driver);

            let is_done =
                self.remaining == 0 || self.failure.is_some() || self.end.as_ref().is_some_and(QueueEnd::is_reached);
            let is_aborted = !self.is_output_open || is_reader_closed || interrupt.is_set();
            if is_aborted || (is_done && self.printer.is_idle()) {
                self.closing_since.get_or_insert_with(Instant::now);
                self.consumer.close();
            }

            // Acquired records are withheld from the other members, so fetch only those that can be printed now.
            self.consumer.set_paused(is_done || !self.printer.is_idle());
            self.consumer.set_max_records(i32::try_from(self.remaining).unwrap_or(i32::MAX).min(self.records_max));
            let (client, now) = driver.client_mut();
            self.consumer.send(now, client);

            if self.consumer.is_closed() {
                break;
            }
            if self.closing_since.is_some_and(|since| since.elapsed() > self.options.connect.timeout()) {
                self.keep_first_failure(Err(Failure::new(format!("timed out leaving group {}", self.group))));
                break;
            }

            let wait_max = self.consumer.deadline().map_or(POLL_TIMEOUT, |at| at.saturating_sub(now).min(POLL_TIMEOUT));
            self.options.wait_for(driver, &mut stall_monitor, wait_max)?;
        }
        self.failure.map_or(Ok(()), Err)
    }

    fn is_active(&self) -> bool {
        self.closing_since.is_none() && self.failure.is_none()
    }

    fn keep_first_failure(&mut self, result: Result<(), Failure>) {
        if self.failure.is_none() {
            self.failure = result.err();
        }
    }

    fn handle_events(&mut self, driver: &mut Driver) {
        let (client, now) = driver.client_mut();
        while let Some(event) = self.consumer.take_event(now, client) {
            match event {
                ShareEvent::Acquired(acquired) if self.is_active() && self.remaining > 0 => {
                    let (chunk, result) = self.options.format_acquired(&acquired, &mut self.remaining);
                    self.printer.print(chunk);
                    self.printing.push_back(acquired);
                    self.keep_first_failure(result);
                }
                ShareEvent::Acknowledged(source, _, error) if !error.is_none() => notice(format_args!(
                    "cannot acknowledge records of partition {} ({error}); they may be delivered again",
                    source.partition
                )),
                ShareEvent::Failed(error) => {
                    self.keep_first_failure(Err(Failure::new(format!("group {}: {error}", self.group))));
                }
                ShareEvent::Acquired(_) | ShareEvent::Acknowledged(..) => {}
            }
        }
    }

    fn check_end(&mut self, driver: &mut Driver) {
        if self.is_active()
            && self.printer.is_idle()
            && let Some(end) = &mut self.end
        {
            let printed = self.options.count.unwrap_or(u64::MAX) - self.remaining;
            let result = end.check(driver, printed, self.consumer.is_idle(EMPTY_FETCHES));
            self.keep_first_failure(result);
        }
    }

    fn accept_printed(&mut self) -> Result<(), OutputError> {
        while let Some(PrintedOffset { next, .. }) = self.printer.take_written()? {
            let acquired = self.printing.pop_front().expect("one chunk per acquisition");
            for range in acquired.ranges.iter().filter(|range| range.first_offset < next) {
                let first = range.first_offset;
                let last = range.last_offset.min(next - 1);
                self.consumer.acknowledge(acquired.source, Acknowledgement { first, last, kind: ACCEPT });
            }
        }
        Ok(())
    }
}
