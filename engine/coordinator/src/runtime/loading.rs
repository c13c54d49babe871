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
use corelog_partition::{Fetched, Offsets, PartitionId, Read, ReadId, ReadOwner, ReadRequest};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{self, ControlRecord, ControlType, Record, RecordBatch};

use super::Event;
use crate::context::Context;

/// Delay before retrying a failed read.
const RETRY_DELAY: Micros = Micros::from_secs(1);

/// Decompression limit per batch, far above anything that Kafka writes.
const DECOMPRESSED_BYTES_MAX: usize = corelog_wire::limits::DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT;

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
    /// A missing value is a tombstone. `producer_id` is set if the record belongs to a transaction.
    Record { key: &'a [u8], value: Option<&'a [u8]>, producer_id: Option<i64> },
    /// The end of a transaction.
    Marker { producer_id: i64, is_commit: bool },
}

impl<'a> Replayed<'a> {
    /// Returns `None` for a record without a key, and for a control record that is not a transaction marker.
    fn parse(batch: &RecordBatch<'_>, record: &Record<'a>) -> Option<Self> {
        let producer_id = batch.producer_id();
        if batch.attributes().is_control() {
            let marker = ControlRecord::parse(record).filter(|control| control.coordinator_epoch.is_some())?;
            return Some(Self::Marker { producer_id, is_commit: marker.control_type == ControlType::Commit });
        }

        let producer_id = batch.attributes().is_transactional().then_some(producer_id);
        Some(Self::Record { key: record.key?, value: record.value, producer_id })
    }
}

impl Records {
    /// Passes each record to `apply`, which returns whether it is valid. Returns the number of malformed records and
    /// batches.
    pub(crate) fn replay(&self, mut apply: impl FnMut(Replayed<'_>) -> bool) -> usize {
        let from = self.from;
        let mut malformed = 0;
        for batch in record_batch::batches(&self.bytes) {
            let Ok(batch) = batch else { return malformed + 1 };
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
                if !Replayed::parse(&batch, &record).is_some_and(&mut apply) {
                    malformed += 1;
                }
            }
        }
        malformed
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoadStage {
    /// The next read may start.
    Ready,
    /// A disk read up to offset `end` is in flight.
    Reading { read: ReadId, end: Offset },
    /// The rest of the log is above the high watermark.
    AwaitingCommit,
    /// A read failed.
    BackingOff { until: Instant },
}

/// A loading partition.
#[derive(Debug)]
struct Load {
    index: i32,
    log: PartitionId,
    /// The records below this offset have been replayed.
    next_offset: Offset,
    stage: LoadStage,
}

/// The settings that all loads of one coordinator share.
#[derive(Clone, Copy, Debug)]
struct LoadSettings {
    topic: &'static str,
    owner: ReadOwner,
    read_bytes: fn(&BrokerConfig) -> usize,
}

/// The work that one [`Loader::poll`] may still start.
struct LoadBudget {
    bytes_left: usize,
    reads_in_flight: usize,
}

/// Progress of the partitions being loaded.
#[derive(Debug)]
pub(super) struct Loader {
    settings: LoadSettings,
    loads: BTreeMap<i32, Load>,
}

impl Loader {
    pub(super) fn new(topic: &'static str, owner: ReadOwner, read_bytes: fn(&BrokerConfig) -> usize) -> Self {
        Self { settings: LoadSettings { topic, owner, read_bytes }, loads: BTreeMap::new() }
    }

    pub(super) fn begin(&mut self, index: i32, log: PartitionId) {
        self.loads.insert(index, Load { index, log, next_offset: Offset(0), stage: LoadStage::Ready });
    }

    pub(super) fn cancel(&mut self, index: i32) {
        self.loads.remove(&index);
    }

    fn reads_in_flight(&self) -> usize {
        self.loads.values().filter(|load| matches!(load.stage, LoadStage::Reading { .. })).count()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if self.loads.is_empty() || self.reads_in_flight() >= limits::GROUP_LOADS_MAX {
            return None;
        }
        let deadline = |load: &Load| match load.stage {
            LoadStage::Ready => Some(Instant::ZERO),
            LoadStage::BackingOff { until } => Some(until),
            LoadStage::Reading { .. } | LoadStage::AwaitingCommit => None,
        };
        self.loads.values().filter_map(deadline).min()
    }

    /// Advances every load as far as the budget of this call allows.
    pub(super) fn poll<C>(&mut self, cx: &mut Context<'_>, events: &mut VecDeque<Event<C>>) {
        if self.loads.is_empty() {
            return;
        }

        let mut budget =
            LoadBudget { bytes_left: limits::GROUP_LOAD_BYTES_PER_ITERATION, reads_in_flight: self.reads_in_flight() };
        let mut finished = Vec::new();
        for load in self.loads.values_mut() {
            if load.advance(self.settings, cx, &mut budget, events) {
                finished.push(load.index);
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
            LoadStage::Reading { read, end } if read == completed => Some((load, end)),
            _ => None,
        });
        let Some((load, end)) = found else { return };

        match result {
            Ok(Fetched::Memory(segments)) => load.handle_batches(segments, end, events),
            Ok(Fetched::FileRange(_) | Fetched::WithAborted(..)) => unreachable!("only batches were requested"),
            Err(error) => load.back_off(self.settings.topic, cx, *error),
        }
    }
}

impl Load {
    /// Reads until the load has to wait or `budget` is used up. Returns whether the whole log has been read.
    fn advance<C>(
        &mut self,
        settings: LoadSettings,
        cx: &mut Context<'_>,
        budget: &mut LoadBudget,
        events: &mut VecDeque<Event<C>>,
    ) -> bool {
        match self.stage {
            LoadStage::Reading { .. } => return false,
            LoadStage::BackingOff { until } if until > cx.now.monotonic => return false,
            LoadStage::Ready | LoadStage::AwaitingCommit | LoadStage::BackingOff { .. } => {
                self.stage = LoadStage::Ready
            }
        }

        // The next refresh unassigns a removed log.
        while self.stage == LoadStage::Ready && cx.partitions.exists(self.log) {
            let Offsets { log_start, high_watermark, log_end } = cx.partitions.replica(self.log).offsets();
            self.next_offset = self.next_offset.max(log_start);
            if self.next_offset >= log_end {
                return true;
            }
            if self.next_offset >= high_watermark {
                // The previous leader may have acknowledged these records, so the state is incomplete without them.
                self.stage = LoadStage::AwaitingCommit;
                break;
            }
            if budget.bytes_left == 0 || budget.reads_in_flight >= limits::GROUP_LOADS_MAX {
                break;
            }

            let max_bytes = budget.bytes_left.min((settings.read_bytes)(cx.config).max(1));
            let bytes = self.read(settings, cx, high_watermark, max_bytes, events);
            budget.bytes_left = budget.bytes_left.saturating_sub(bytes);
            if matches!(self.stage, LoadStage::Reading { .. }) {
                budget.reads_in_flight += 1;
            }
        }
        false
    }

    /// Reads the next batches below `end`. Returns the bytes read synchronously.
    fn read<C>(
        &mut self,
        LoadSettings { topic, owner, .. }: LoadSettings,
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
            owner,
            pool: None,
        };
        match cx.partitions.read(self.log, request, cx.actions) {
            Read::Records { segments, bytes } => {
                self.handle_batches(&segments, end, events);
                return bytes;
            }
            Read::Pending(read) => self.stage = LoadStage::Reading { read, end },
            Read::OutOfRange => self.back_off(topic, cx, ErrorCode::OFFSET_OUT_OF_RANGE),
            Read::Failed(error) => self.back_off(topic, cx, error),
        }
        0
    }

    /// Passes on the result of a read that was bounded by `end`.
    fn handle_batches<C>(&mut self, segments: &[Bytes], end: Offset, events: &mut VecDeque<Event<C>>) {
        let bytes = match segments {
            [one] => one.clone(),
            many => Bytes::from(many.concat()),
        };
        let last = record_batch::batches(&bytes).map_while(Result::ok).last();
        let from = self.next_offset;

        // An empty result means that compaction left no batch below `end`.
        self.next_offset = last.map_or(end, |batch| Offset(batch.next_offset()));
        self.stage = LoadStage::Ready;
        events.push_back(Event::Replay(self.index, Records { bytes, from }));
    }

    fn back_off(&mut self, topic: &str, cx: &mut Context<'_>, error: ErrorCode) {
        cx.log(LogLevel::Error, format!("failed to load {topic}-{}, retrying: {error}", self.index));
        self.stage = LoadStage::BackingOff { until: cx.now.monotonic.saturating_add(RETRY_DELAY) };
    }
}
