//! Reads the committed records of newly led partitions.
//!
//! Each call reads a bounded number of bytes, with at most [`limits::GROUP_LOADS_MAX`] disk reads in flight.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::config::BrokerConfig;
use corelog_base::io::LogLevel;
use corelog_base::limits;
use corelog_base::types::{Instant, Micros, Offset};
use corelog_partition::replica;
use corelog_storage::{Fetched, PartitionId, Read, ReadId, ReadRequest};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{self, ControlRecord, ControlType};

use super::Event;
use crate::context::Context;

/// Delay before retrying a failed read.
const RETRY_DELAY: Micros = Micros::from_secs(1);

/// Decompression limit per batch, far above anything that Kafka writes.
const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

/// Consecutive batches of a loading partition.
#[derive(Debug)]
pub(crate) struct Records {
    bytes: Bytes,
    /// Earlier records are deleted or have been replayed.
    from: Offset,
}

/// A record of a loading partition.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Replayed<'a> {
    /// `producer_id` is set if the record belongs to a transaction.
    Record {
        key: &'a [u8],
        value: Option<&'a [u8]>,
        producer_id: Option<i64>,
    },
    Marker {
        producer_id: i64,
        is_commit: bool,
    },
}

impl Records {
    /// Passes each record to `apply`, which returns whether it is valid. Returns the number of malformed records and
    /// batches.
    pub(crate) fn replay(&self, mut apply: impl FnMut(Replayed<'_>) -> bool) -> usize {
        let (from, mut malformed) = (self.from, 0);
        for batch in record_batch::batches(&self.bytes) {
            let Ok(batch) = batch else { return malformed + 1 };
            let producer_id = batch.attributes().is_transactional().then_some(batch.producer_id());
            let Ok(payload) = batch.decompressed_payload(DECOMPRESSED_BYTES_MAX) else {
                malformed += 1;
                continue;
            };
            for record in batch.records(&payload) {
                let Ok(record) = record else {
                    malformed += 1;
                    break;
                };
                if Offset(record.offset) < from {
                    continue;
                }
                let replayed = match batch.attributes().is_control() {
                    false => record.key.map(|key| Replayed::Record { key, value: record.value, producer_id }),
                    true => ControlRecord::parse(&record).filter(|it| it.coordinator_epoch.is_some()).map(|it| {
                        Replayed::Marker {
                            producer_id: batch.producer_id(),
                            is_commit: it.control_type == ControlType::Commit,
                        }
                    }),
                };
                malformed += usize::from(!replayed.is_some_and(&mut apply));
            }
        }
        malformed
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Ready,
    /// A disk read up to offset `end` is in flight.
    Reading {
        read: ReadId,
        end: Offset,
    },
    /// The rest of the log is above the high watermark.
    AwaitingCommit,
    /// A read failed.
    BackingOff {
        until: Instant,
    },
}

/// A loading partition.
#[derive(Debug)]
struct Load {
    index: i32,
    log: PartitionId,
    next_offset: Offset,
    stage: Stage,
}

/// Progress of the partitions being loaded.
#[derive(Debug)]
pub(super) struct Loader {
    topic: &'static str,
    read_bytes: fn(&BrokerConfig) -> usize,
    loads: BTreeMap<i32, Load>,
}

impl Loader {
    pub(super) fn new(topic: &'static str, read_bytes: fn(&BrokerConfig) -> usize) -> Self {
        Self { topic, read_bytes, loads: BTreeMap::new() }
    }

    pub(super) fn begin(&mut self, index: i32, log: PartitionId) {
        self.loads.insert(index, Load { index, log, next_offset: Offset(0), stage: Stage::Ready });
    }

    pub(super) fn cancel(&mut self, index: i32) {
        self.loads.remove(&index);
    }

    fn reads_in_flight(&self) -> usize {
        self.loads.values().filter(|load| matches!(load.stage, Stage::Reading { .. })).count()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if self.loads.is_empty() || self.reads_in_flight() >= limits::GROUP_LOADS_MAX {
            return None;
        }
        let deadline = |load: &Load| match load.stage {
            Stage::Ready => Some(Instant::ZERO),
            Stage::BackingOff { until } => Some(until),
            Stage::Reading { .. } | Stage::AwaitingCommit => None,
        };
        self.loads.values().filter_map(deadline).min()
    }

    pub(super) fn poll<C>(&mut self, cx: &mut Context<'_>, events: &mut VecDeque<Event<C>>) {
        if self.loads.is_empty() {
            return;
        }
        let mut bytes_left = limits::GROUP_LOAD_BYTES_PER_ITERATION;
        let mut reads = self.reads_in_flight();
        let mut finished = Vec::new();
        for load in self.loads.values_mut() {
            match load.stage {
                Stage::Reading { .. } => continue,
                Stage::BackingOff { until } if until > cx.now.monotonic => continue,
                Stage::Ready | Stage::AwaitingCommit | Stage::BackingOff { .. } => load.stage = Stage::Ready,
            }
            // The next refresh unassigns a removed log.
            while load.stage == Stage::Ready && cx.logs.exists(load.log) {
                let log = cx.logs.partition(load.log);
                load.next_offset = load.next_offset.max(log.log_start);
                let end = replica::high_watermark(log);
                if load.next_offset >= log.log_end {
                    finished.push(load.index);
                    break;
                } else if load.next_offset >= end {
                    load.stage = Stage::AwaitingCommit;
                } else if bytes_left == 0 || reads >= limits::GROUP_LOADS_MAX {
                    break;
                } else {
                    let max_bytes = bytes_left.min((self.read_bytes)(cx.config).max(1));
                    bytes_left = bytes_left.saturating_sub(load.read(self.topic, cx, end, max_bytes, events));
                    reads += usize::from(matches!(load.stage, Stage::Reading { .. }));
                }
            }
        }
        for index in finished {
            self.loads.remove(&index);
            events.push_back(Event::Replayed(index));
        }
    }

    pub(super) fn handle_read<C>(
        &mut self,
        cx: &mut Context<'_>,
        completed: ReadId,
        result: &Result<Fetched, ErrorCode>,
        events: &mut VecDeque<Event<C>>,
    ) {
        let found = self.loads.values_mut().find_map(|load| match load.stage {
            Stage::Reading { read, end } if read == completed => Some((load, end)),
            _ => None,
        });
        let Some((load, end)) = found else { return };
        match result {
            Ok(Fetched::Memory(segments)) => load.handle_batches(segments, end, events),
            Ok(Fetched::FileRange(_) | Fetched::WithAborted(..)) => unreachable!("only batches were requested"),
            Err(error) => load.back_off(self.topic, cx, *error),
        }
    }
}

impl Load {
    /// Reads the next batches below `end`. Returns the bytes read synchronously.
    fn read<C>(
        &mut self,
        topic: &str,
        cx: &mut Context<'_>,
        end: Offset,
        max_bytes: usize,
        events: &mut VecDeque<Event<C>>,
    ) -> usize {
        let request = ReadRequest {
            from: self.next_offset,
            end,
            max_bytes,
            min_one_batch: true,
            zero_copy: false,
            is_follower: false,
        };
        match cx.logs.read(self.log, request, cx.actions) {
            Read::Records { segments, bytes } => {
                self.handle_batches(&segments, end, events);
                return bytes;
            }
            Read::Pending(read) => self.stage = Stage::Reading { read, end },
            Read::OutOfRange => self.back_off(topic, cx, ErrorCode::OFFSET_OUT_OF_RANGE),
            Read::Failed(error) => self.back_off(topic, cx, error),
        }
        0
    }

    fn handle_batches<C>(&mut self, segments: &[Bytes], end: Offset, events: &mut VecDeque<Event<C>>) {
        let bytes = match segments {
            [one] => one.clone(),
            many => Bytes::from(many.concat()),
        };
        let last = record_batch::batches(&bytes).map_while(Result::ok).last();
        let from = self.next_offset;
        // An empty result means that compaction left no batch below `end`.
        self.next_offset = last.map_or(end, |batch| Offset(batch.next_offset()));
        self.stage = Stage::Ready;
        events.push_back(Event::Replay(self.index, Records { bytes, from }));
    }

    fn back_off(&mut self, topic: &str, cx: &mut Context<'_>, error: ErrorCode) {
        cx.log(LogLevel::Error, format!("failed to load {topic}-{}, retrying: {error}", self.index));
        self.stage = Stage::BackingOff { until: cx.now.monotonic.saturating_add(RETRY_DELAY) };
    }
}
