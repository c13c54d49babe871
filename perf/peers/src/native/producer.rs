//! Open- and closed-loop producer for native-protocol clients.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use corelog_perf::Result;
use corelog_perf::load::interval_stats::GRACE_PERIOD;
use corelog_perf::load::schedule::{Due, Schedule};
use fastrand::Rng;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::sleep;

use super::Sender;
use super::recorder::Recorder;
use super::timer::Timer;
use crate::phase::{BATCH_RECORDS, IN_FLIGHT, RECORD_BYTES};

/// Size of the scheduled send time at the start of each record.
const DUE_BYTES: usize = 8;

/// Produces until the window ends and returns the number of acknowledged records.
pub async fn produce(sender: &impl Sender, mut schedule: Option<Schedule>, recorder: &Recorder) -> Result<u64> {
    let timer = Timer::new()?;
    let template = template();
    let mut in_flight = FuturesUnordered::new();
    let mut pending = VecDeque::new();
    let mut acknowledged = 0;
    let mut number = 0_u64;
    let deadline = recorder.ends() + GRACE_PERIOD;

    loop {
        let now = recorder.now();
        let is_over = recorder.is_over();
        while in_flight.len() < IN_FLIGHT && now < deadline {
            let due = match &mut schedule {
                None if is_over => break,
                None => Due::now(recorder.now(), BATCH_RECORDS as u64),
                // The backlog is still sent after the window ends.
                Some(schedule) => match schedule.waiting(recorder.now().min(recorder.ends())).min(BATCH_RECORDS as u64)
                {
                    0 => break,
                    waiting => schedule.take(waiting),
                },
            };

            let sent = sender.send(records(&template, due));
            pending.push_back((number, due));
            in_flight.push(async move { sent.await.map(|()| (number, due)) });
            number += 1;
        }
        if is_over && in_flight.is_empty() {
            break;
        }

        let may_send = !is_over && in_flight.len() < IN_FLIGHT;
        let next_due = if may_send { schedule.as_ref().map(|next| next.due_at(0)) } else { None };
        let wakes = next_due.map_or(recorder.left(), |at| at.saturating_sub(recorder.now()));
        tokio::select! {
            biased;
            Some(ack) = in_flight.next() => {
                let (number, due) = ack?;
                pending.retain(|(other, _)| *other != number);
                recorder.acknowledged(due);
                acknowledged += due.count;
            }
            woken = timer.after(wakes), if !is_over => woken?,
            () = sleep(Duration::from_nanos(deadline.saturating_sub(now))), if is_over => break,
        }
    }

    for (_, due) in pending {
        recorder.record_abandoned(due);
    }
    if let Some(schedule) = &mut schedule {
        // Records that the in-flight limit kept from being sent.
        let waiting = schedule.waiting(recorder.ends());
        if waiting > 0 {
            recorder.record_abandoned(schedule.take(waiting));
        }
    }
    Ok(acknowledged)
}

/// Incompressible bytes for a full batch.
fn template() -> Vec<u8> {
    let mut rng = Rng::with_seed(1);
    let numbers = std::iter::repeat_with(|| rng.u64(..).to_le_bytes());
    numbers.flatten().take(BATCH_RECORDS * RECORD_BYTES).collect()
}

/// Builds a batch, stamping each record with its scheduled send time.
fn records(template: &[u8], due: Due) -> Vec<Bytes> {
    let mut batch = BytesMut::from(&template[..due.count as usize * RECORD_BYTES]);
    let step = |i: usize| (due.last - due.first) * i as u64 / (due.count - 1).max(1);
    for (i, record) in batch.as_chunks_mut::<RECORD_BYTES>().0.iter_mut().enumerate() {
        record[..DUE_BYTES].copy_from_slice(&(due.first + step(i)).to_le_bytes());
    }

    let batch = batch.freeze();
    (0..due.count as usize).map(|i| batch.slice(i * RECORD_BYTES..(i + 1) * RECORD_BYTES)).collect()
}

/// Reads a record's scheduled send time. A truncated record yields 0 and shows up as an outlier.
pub fn due_of(record: &[u8]) -> u64 {
    record.first_chunk::<DUE_BYTES>().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_carry_due_time() {
        let template = template();
        let due = Due { first: 10, last: 40, count: 4 };
        let records = records(&template, due);
        assert_eq!(records.iter().map(|record| due_of(record)).collect::<Vec<_>>(), [10, 20, 30, 40]);
        assert!(records.iter().all(|record| record.len() == RECORD_BYTES));
        assert_ne!(records[0][DUE_BYTES..], records[1][DUE_BYTES..]);
        assert_eq!(due_of(b"short"), 0);
    }
}
