//! Reads one partition with plain Fetch requests, and tells the outcome of each record's transaction.
//!
//! Only a read_committed fetch lists aborted transactions, and it ends at the last stable offset. Beyond that, the reader
//! fetches uncommitted records, and takes the outcomes from the markers among them.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use corelog_client::call::Target;
use corelog_client::consumer::Fetched;
use corelog_client::fetch::PartitionFetch;
use corelog_wire::api::list_offsets::EARLIEST_TIMESTAMP;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{ControlRecord, ControlType, Record, RecordBatch, batches};

use crate::page::PageError;
use crate::session::{BATCH_BYTES_MAX, Session, lookup};

/// The wait of a fetch that follows an empty response, for example while a remote segment is being read.
const RETRY_WAIT: Duration = Duration::from_millis(500);

/// The outcome of a record's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Also that of a record outside of transactions.
    Committed,
    Aborted,
    /// The record is not stable yet, and no marker was fetched with it.
    Pending,
}

/// The limits on reading that remain.
pub(super) struct Budget {
    /// The size of each fetch. The first batch may exceed it (KIP-74).
    pub(super) fetch_bytes: i32,
    pub(super) bytes: usize,
    pub(super) until: Instant,
}

impl Budget {
    pub(super) fn new(fetch_bytes: i32, bytes: usize, time: Duration) -> Self {
        Self { fetch_bytes, bytes, until: Instant::now() + time }
    }

    pub(super) fn is_spent(&self) -> bool {
        self.bytes == 0 || Instant::now() >= self.until
    }
}

/// The reason that reading has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The requested offset or the end of the readable records is reached.
    End,
    /// The caller has enough records, the budget is spent or a quota is exceeded.
    Limit,
    /// A batch cannot be read. The next one starts at this offset. The session has a warning.
    BadBatch(i64),
    /// A fetch has failed. The session has a warning.
    Failed,
}

/// A position in a partition.
pub(super) struct Reader<'a> {
    pub(super) topic: &'a str,
    pub(super) partition: i32,
    pub(super) leader: i32,
    /// Whether aborted and unstable records are left out.
    pub(super) is_read_committed: bool,
    /// The first offset that is not read yet.
    pub(super) next: i64,
}

impl Reader<'_> {
    pub(super) fn offset_at(&self, session: &mut Session, timestamp: i64) -> Option<i64> {
        lookup(
            &session.offsets([(self.topic, self.partition, Some(self.leader))], timestamp),
            self.topic,
            self.partition,
        )
    }

    /// Passes the records below `end` to `visit`, until it breaks. Fetches once even if the budget is spent.
    ///
    /// # Errors
    /// If the visitor may not read the topic.
    pub(super) fn read(
        &mut self,
        session: &mut Session,
        end: i64,
        budget: &mut Budget,
        mut visit: impl FnMut(&mut Session, &Record<'_>, Outcome) -> ControlFlow<()>,
    ) -> Result<Stop, PageError> {
        let mut is_stable = true;
        let mut wait = Duration::ZERO;
        while self.next < end {
            let mut fetched = match self.fetch(session, budget.fetch_bytes, wait, is_stable)? {
                ControlFlow::Continue(fetched) => fetched,
                ControlFlow::Break(stop) => return Ok(stop),
            };
            budget.bytes = budget.bytes.saturating_sub(fetched.records.len());
            fetched.decompressed_bytes_max = BATCH_BYTES_MAX;
            wait = if fetched.records.is_empty() && !fetched.is_at_end() { RETRY_WAIT } else { Duration::ZERO };

            let markers = if is_stable { Markers::default() } else { Markers::of(&fetched) };
            let visited = fetched.walk(!self.is_read_committed, |record, batch, is_aborted| {
                if record.offset >= end {
                    self.next = end;
                    return ControlFlow::Break(Stop::End);
                }
                let outcome = if is_aborted {
                    Outcome::Aborted
                } else if is_stable {
                    Outcome::Committed
                } else {
                    markers.outcome(batch)
                };
                self.next = record.offset + 1;
                // Decompression and decoding can make one fetch take long.
                if visit(session, record, outcome).is_break() || Instant::now() >= budget.until {
                    return ControlFlow::Break(if self.next < end { Stop::Limit } else { Stop::End });
                }
                ControlFlow::Continue(())
            });
            match visited {
                Ok(ControlFlow::Break(stop)) => return Ok(stop),
                Ok(ControlFlow::Continue(())) => self.next = fetched.next.min(end),
                Err(error) => {
                    session.warn(format!("Records of partition {} are missing because {error}.", self.partition));
                    let batch =
                        batches(&fetched.records).map_while(Result::ok).find(|it| it.base_offset() == error.offset);
                    return Ok(Stop::BadBatch(batch.map_or(self.next + 1, |it| it.next_offset())));
                }
            }

            if fetched.is_at_end() {
                if self.is_read_committed || self.next >= fetched.high_watermark {
                    break;
                }
                // A read that starts beyond the last stable offset has made no progress yet.
                if std::mem::replace(&mut is_stable, false) && fetched.records.is_empty() {
                    continue;
                }
            }
            if self.next < end && budget.is_spent() {
                return Ok(Stop::Limit);
            }
        }
        Ok(Stop::End)
    }

    fn fetch(
        &mut self,
        session: &mut Session,
        bytes_max: i32,
        wait: Duration,
        is_read_committed: bool,
    ) -> Result<ControlFlow<Stop, Fetched>, PageError> {
        loop {
            let partition = self.partition;
            let fetch = PartitionFetch {
                topic: self.topic.into(),
                partition,
                offset: self.next,
                bytes_max,
                wait,
                is_read_committed,
            };
            let error = match session.call(fetch.call().to(Target::Broker(self.leader)), |it| fetch.decode(it)) {
                Some(Ok(fetched)) => return Ok(ControlFlow::Continue(fetched)),
                Some(Err(error)) => error,
                None => return Ok(ControlFlow::Break(Stop::Failed)),
            };

            match error {
                ErrorCode::TOPIC_AUTHORIZATION_FAILED => PageError::check(error, &format!("topic {}", self.topic))?,
                ErrorCode::THROTTLING_QUOTA_EXCEEDED => {
                    session.warn("Reading is slowed down by your quota.");
                    return Ok(ControlFlow::Break(Stop::Limit));
                }
                // Retention has deleted the records since the offset was looked up.
                ErrorCode::OFFSET_OUT_OF_RANGE => {
                    if let Some(start) = self.offset_at(session, EARLIEST_TIMESTAMP).filter(|start| *start > self.next)
                    {
                        self.next = start;
                        continue;
                    }
                }
                _ => {}
            }
            session.warn(format!("Cannot read partition {partition}: {error}."));
            return Ok(ControlFlow::Break(Stop::Failed));
        }
    }
}

/// The transaction markers of a fetch, by producer id and offset.
#[derive(Default)]
struct Markers(BTreeMap<(i64, i64), Outcome>);

impl Markers {
    fn of(fetched: &Fetched) -> Self {
        let mut markers = BTreeMap::new();
        for batch in batches(&fetched.records).map_while(Result::ok).filter(|it| it.attributes().is_control()) {
            let record = batch.records(batch.payload()).next().and_then(Result::ok);
            let outcome = match record.as_ref().and_then(ControlRecord::parse).map(|it| it.control_type) {
                Some(ControlType::Abort) => Outcome::Aborted,
                Some(ControlType::Commit) => Outcome::Committed,
                Some(ControlType::Other(_)) | None => continue,
            };
            markers.insert((batch.producer_id(), batch.base_offset()), outcome);
        }
        Self(markers)
    }

    fn outcome(&self, batch: &RecordBatch<'_>) -> Outcome {
        if !batch.attributes().is_transactional() {
            return Outcome::Committed;
        }
        let mut later = self.0.range((batch.producer_id(), batch.base_offset())..=(batch.producer_id(), i64::MAX));
        later.next().map_or(Outcome::Pending, |(_, outcome)| *outcome)
    }
}
