//! `corelog consume --queue`: consumes as a member of a share group (KIP-932).
//!
//! A record is accepted only after it was written to stdout. On exit, the records that were not are released.

use super::Fault;
use super::printer::{Chunk, PrintedOffset, Printer};
use super::queue_end::QueueEnd;
use super::{Consume, POLL_TIMEOUT, PartitionCounts};
use crate::exit::Failure;
use crate::interrupt::on_interrupt;
use crate::output::{OutputError, notice};
use corelog_client::driver::{Driver, random_id};
use corelog_client::share::{Acknowledgement, Acquired, ShareConfig, ShareConsumer, ShareEvent};
use corelog_wire::api::share_fetch::ACCEPT;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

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
        let records_max = config.max_records;
        let mut consumer = ShareConsumer::new(ShareConfig { topics, is_record_limit: true, ..config });
        let waker = driver.waker().map_err(|error| Failure::new(format!("cannot wait for signals: {error}")))?;
        let is_interrupted = Arc::new(AtomicBool::new(false));
        let flag = is_interrupted.clone();
        let signal_waker = waker.clone();
        on_interrupt(move || {
            flag.store(true, Ordering::Release);
            signal_waker.wake();
        })?;
        let mut printer = Printer::start(waker);
        let mut printing = VecDeque::<Acquired>::new();
        let mut remaining = self.count.unwrap_or(u64::MAX);
        let mut stall_monitor = self.stall_monitor();
        let mut result = Ok(());
        let mut closing_since = None::<Instant>;
        let mut is_output_open = true;
        loop {
            let is_reader_closed = driver.is_reader_closed();
            let (client, now) = driver.client_mut();
            while let Some(event) = consumer.take_event(now, client) {
                match event {
                    ShareEvent::Acquired(acquired) if closing_since.is_none() && result.is_ok() && remaining > 0 => {
                        let (chunk, fault) = self.format_acquired(&acquired, &mut remaining);
                        printer.print(chunk);
                        printing.push_back(acquired);
                        result = fault;
                    }
                    ShareEvent::Acknowledged(source, _, error) if !error.is_none() => notice(format_args!(
                        "cannot acknowledge records of partition {} ({error}); they may be delivered again",
                        source.partition
                    )),
                    ShareEvent::Failed(error) => {
                        result = result.and(Err(Failure::new(format!("group {group}: {error}"))))
                    }
                    ShareEvent::Acquired(_) | ShareEvent::Acknowledged(..) => {}
                }
            }
            if let Err(error) = accept_printed(&mut consumer, &mut printer, &mut printing) {
                result = result.and(error.result());
                is_output_open = false;
            }
            if let Some(end) = &mut end
                && closing_since.is_none()
                && result.is_ok()
                && printer.is_idle()
            {
                let printed = self.count.unwrap_or(u64::MAX) - remaining;
                result = end.check(driver, printed, consumer.is_idle(EMPTY_FETCHES));
            }
            let is_done = remaining == 0 || result.is_err() || end.as_ref().is_some_and(QueueEnd::is_reached);
            if is_done && printer.is_idle()
                || !is_output_open
                || is_reader_closed
                || is_interrupted.load(Ordering::Acquire)
            {
                closing_since.get_or_insert_with(Instant::now);
                consumer.close();
            }
            consumer.set_paused(is_done || !printer.is_idle());
            consumer.set_max_records(i32::try_from(remaining).unwrap_or(i32::MAX).min(records_max));
            let (client, now) = driver.client_mut();
            consumer.send(now, client);
            if consumer.is_closed() {
                return result;
            }
            if closing_since.is_some_and(|since| since.elapsed() > self.connect.timeout()) {
                return result.and(Err(Failure::new(format!("timed out leaving group {group}"))));
            }
            let wait_max = consumer.deadline().map_or(POLL_TIMEOUT, |at| at.saturating_sub(now).min(POLL_TIMEOUT));
            self.wait_for(driver, &mut stall_monitor, wait_max)?;
        }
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
        let flow = flow.map_err(Fault::from).and_then(|flow| flow.break_value().unwrap_or(Ok(i64::MAX)));
        let next = flow.as_ref().map_or_else(|fault| fault.offset, |next| *next);
        let offset =
            PrintedOffset { topic: fetched.topic.clone(), partition: fetched.partition, next, leader_epoch: -1 };
        let location = format!("partition {} of topic {}", fetched.partition, fetched.topic);
        (Chunk { text, offset }, flow.map(drop).map_err(|fault| Failure::new(format!("{location}: {fault}"))))
    }
}

fn accept_printed(
    consumer: &mut ShareConsumer,
    printer: &mut Printer,
    printing: &mut VecDeque<Acquired>,
) -> Result<(), OutputError> {
    while let Some(PrintedOffset { next, .. }) = printer.take_written()? {
        let acquired = printing.pop_front().expect("one chunk per acquisition");
        for range in acquired.ranges.iter().filter(|range| range.first_offset < next) {
            let first = range.first_offset;
            let last = range.last_offset.min(next - 1);
            consumer.acknowledge(acquired.source, Acknowledgement { first, last, kind: ACCEPT });
        }
    }
    Ok(())
}
