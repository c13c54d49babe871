//! Load-generating consumer.
//!
//! Positions advance by whole batches. Unless verification is on, record bodies are skipped, and only a sample of
//! batches is decoded to estimate payload sizes.

use std::sync::Arc;

use corelog_client::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use corelog_client::wire::error_code::ErrorCode;
use corelog_client::wire::record_batch::{BatchSpan, RecordBatch};

use super::context::Context;
use super::fetch_parser::{FETCH_VERSION, FetchParser, Parsed, Step};
use super::pipeline::frame;
use super::size_estimate::SizeEstimator;
use super::socket::{ReadProgress, Socket};
use super::verify::Verifier;
use crate::{Error, Result};

/// Counter of records read by background catch-up consumers.
pub const CATCH_UP_RECORDS: &str = "catch-up records";
/// Counter of bytes read by background catch-up consumers.
pub const CATCH_UP_BYTES: &str = "catch-up bytes";

/// Sampling: decode the first `SAMPLE_FIRST` batches, then one in `SAMPLE_EVERY`.
const SAMPLE_FIRST: u64 = 64;
const SAMPLE_EVERY: u64 = 256;

/// Maximum decompressed batch size.
const BATCH_BYTES_MAX: usize = 1 << 30;

/// Settings common to all consumers.
#[derive(Clone, Debug)]
pub struct ConsumerConfig {
    /// Topic name.
    pub topic: Arc<str>,
    /// `fetch.max.bytes`.
    pub bytes_max: i32,
    /// `max.partition.fetch.bytes`.
    pub partition_bytes_max: i32,
    /// `fetch.max.wait.ms`.
    pub wait_ms: i32,
    /// Whether record bodies are copied out of the socket instead of being discarded in the kernel.
    pub reads_bytes: bool,
}

/// Read pattern of a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// Follow the log end, measuring end-to-end latency.
    Tail,
    /// Read a fixed offset range repeatedly.
    Repeat,
    /// Read a fixed offset range once.
    Once,
}

/// Fetch position and offset range of a partition.
#[derive(Clone, Copy, Debug)]
pub struct FetchCursor {
    /// Partition index.
    pub partition: i32,
    /// The offset of the next record.
    pub next: i64,
    /// Start of the range.
    pub from: i64,
    /// Exclusive end of the range; ignored by [`ReadMode::Tail`].
    pub end: i64,
}

/// Consumer with one connection and at most one Fetch in flight.
#[derive(Debug)]
pub struct Consumer {
    socket: Socket,
    config: Arc<ConsumerConfig>,
    /// Index of the cursor listed first; rotates for fairness.
    first_cursor: usize,
    request: Vec<u8>,
    /// Bytes of `request` that the socket has taken.
    written: usize,
    reader: ResponseReader,
}

/// The state that Fetch responses advance.
#[derive(Debug)]
struct ResponseReader {
    mode: ReadMode,
    is_verified: bool,
    is_catch_up: bool,
    /// Sorted by partition.
    cursors: Vec<FetchCursor>,
    /// Index of the cursor whose response data is being parsed.
    current: usize,
    /// Send time of the request whose response is incomplete.
    sent_at: Option<u64>,
    parser: FetchParser,
    estimator: SizeEstimator,
    batches: u64,
    served: u64,
}

impl Consumer {
    /// Creates a consumer. `socket` must be connected to the leader of all its partitions.
    pub fn new(mut socket: Socket, config: Arc<ConsumerConfig>, mode: ReadMode, mut cursors: Vec<FetchCursor>) -> Self {
        assert!(!cursors.is_empty(), "consumer has no partitions");
        cursors.sort_by_key(|cursor| cursor.partition);
        if config.reads_bytes {
            socket.copy_skipped();
        }

        let reader = ResponseReader {
            mode,
            is_verified: false,
            is_catch_up: false,
            cursors,
            current: 0,
            sent_at: None,
            parser: FetchParser::default(),
            estimator: SizeEstimator::default(),
            batches: 0,
            served: 0,
        };
        Self { socket, config, first_cursor: 0, request: Vec::new(), written: 0, reader }
    }

    /// Enables verification. The context must hold a verifier for each partition.
    #[must_use]
    pub fn with_verification(mut self) -> Self {
        self.reader.is_verified = true;
        self
    }

    /// Counts records under [`CATCH_UP_RECORDS`] and [`CATCH_UP_BYTES`] instead of the run's output.
    #[must_use]
    pub fn catch_up(mut self) -> Self {
        self.reader.is_catch_up = true;
        self
    }

    /// Returns the connection.
    pub fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Whether a request is waiting for the socket to become writable.
    pub fn is_blocked(&self) -> bool {
        self.written < self.request.len()
    }

    /// Whether a [`ReadMode::Once`] consumer has read its whole range.
    pub fn is_done(&self) -> bool {
        self.reader.mode == ReadMode::Once && self.reader.is_at_end()
    }

    /// Number of records received.
    pub fn served(&self) -> u64 {
        self.reader.served
    }

    /// Send time of the in-flight request.
    pub fn oldest_request_at(&self) -> Option<u64> {
        self.reader.sent_at
    }

    /// Starts a Fetch if none is in flight, and writes any unsent request bytes.
    pub fn fetch(&mut self, context: &mut Context) -> Result<()> {
        if self.reader.sent_at.is_none() {
            self.start_request(context)?;
        }

        while self.written < self.request.len() {
            match self.socket.write(&[std::io::IoSlice::new(&self.request[self.written..])])? {
                0 => break,
                count => self.written += count,
            }
        }
        Ok(())
    }

    /// Encodes a Fetch for the partitions that have records left, if there are any.
    fn start_request(&mut self, context: &mut Context) -> Result<()> {
        let reader = &mut self.reader;
        if reader.mode == ReadMode::Repeat && reader.is_at_end() {
            reader.rewind(context);
        }

        self.first_cursor = (self.first_cursor + 1) % reader.cursors.len();
        let (last, first) = reader.cursors.split_at(self.first_cursor);
        let mut partitions = Vec::new();
        for cursor in first.iter().chain(last) {
            if reader.mode == ReadMode::Tail || cursor.next < cursor.end {
                partitions.push(FetchPartition {
                    partition: cursor.partition,
                    fetch_offset: cursor.next,
                    partition_max_bytes: self.config.partition_bytes_max,
                    ..Default::default()
                });
            }
        }
        if partitions.is_empty() {
            return Ok(());
        }

        self.socket.prepare(true)?;
        self.request = request(&self.config, &partitions);
        self.written = 0;
        reader.sent_at = Some(context.clock.now());
        Ok(())
    }

    /// Parses available response bytes, and fetches again once the response is complete.
    ///
    /// # Errors
    /// On connection failure, an error response or failed verification.
    pub fn receive(&mut self, context: &mut Context) -> Result<()> {
        let mut scratch = std::mem::take(&mut context.scratch);
        let result = self.socket.read(&mut scratch, |bytes| self.reader.handle_bytes(bytes, context));
        context.scratch = scratch;
        result?;
        self.fetch(context)
    }
}

impl ResponseReader {
    fn is_at_end(&self) -> bool {
        self.cursors.iter().all(|cursor| cursor.next >= cursor.end)
    }

    fn rewind(&mut self, context: &mut Context) {
        for cursor in &mut self.cursors {
            cursor.next = cursor.from;
            if self.is_verified
                && let Some(verifier) = context.verifiers.get_mut(&cursor.partition)
            {
                verifier.reset();
            }
        }
    }

    fn handle_bytes(&mut self, bytes: &[u8], context: &mut Context) -> Result<ReadProgress> {
        let mut position = 0;
        loop {
            let is_sampled = self.batches < SAMPLE_FIRST || self.batches.is_multiple_of(SAMPLE_EVERY);
            let is_whole = self.is_verified || is_sampled;

            match self.parser.step(&bytes[position..], is_whole)? {
                Step::Needs(needed) => return Ok(ReadProgress { consumed: position, skip: 0, needed }),
                Step::Parsed { item, consumed, skip } => {
                    match item {
                        Some(Parsed::Partition(partition, error)) => self.handle_partition(partition, error)?,
                        Some(Parsed::Batch(span, batch)) => self.handle_batch(&span, batch, is_whole, context)?,
                        None => {}
                    }
                    if self.parser.is_at_start() {
                        self.sent_at = None;
                    }

                    // The socket discards skipped bytes that have not arrived yet.
                    position += consumed;
                    if skip > bytes.len() - position {
                        return Ok(ReadProgress { consumed: position, skip, needed: 1 });
                    }
                    position += skip;
                }
            }
        }
    }

    fn handle_partition(&mut self, partition: i32, error: ErrorCode) -> Result<()> {
        let Ok(index) = self.cursors.binary_search_by_key(&partition, |cursor| cursor.partition) else {
            return Err(Error::protocol("unrequested partition in Fetch response"));
        };
        self.current = index;
        check_error(&self.cursors[index], error)
    }

    /// Counts a batch of the current partition. Unless it `is_whole`, `batch` is only the header.
    fn handle_batch(&mut self, span: &BatchSpan, batch: &[u8], is_whole: bool, context: &mut Context) -> Result<()> {
        let cursor = &mut self.cursors[self.current];
        let batch_bytes = if is_whole {
            let verifier = if self.is_verified { context.verifiers.get_mut(&cursor.partition) } else { None };
            let end = if self.mode == ReadMode::Tail { i64::MAX } else { cursor.end };
            let bytes = decode_batch(cursor, end, verifier, batch)?;
            self.estimator.add_sample(batch, span, bytes);
            bytes
        } else {
            self.estimator.estimate(batch, span)
        };

        // Exclude records before the fetch offset.
        let records = advance(cursor, span);
        let bytes = batch_bytes * records / u64::try_from(span.record_count).unwrap_or(0).max(1);
        self.batches += 1;
        self.served += records;

        if self.is_catch_up {
            context.stats.count(CATCH_UP_RECORDS, records);
            context.stats.count(CATCH_UP_BYTES, bytes);
        } else {
            context.stats.output.records += records;
            context.stats.output.bytes += bytes;
        }
        if self.mode == ReadMode::Tail {
            context.arrived(cursor.partition, span.base_offset);
        }
        Ok(())
    }
}

fn request(config: &ConsumerConfig, partitions: &[FetchPartition]) -> Vec<u8> {
    let topics = [FetchTopic { topic: &config.topic, partitions: partitions.into(), ..Default::default() }];
    let request = FetchRequest {
        max_wait_ms: config.wait_ms,
        min_bytes: 1,
        max_bytes: config.bytes_max,
        topics: (&topics).into(),
        ..Default::default()
    };
    frame(FETCH_VERSION, &request).expect("request is valid for FETCH_VERSION")
}

fn check_error(cursor: &FetchCursor, error: ErrorCode) -> Result<()> {
    match error {
        ErrorCode::NONE => Ok(()),
        ErrorCode::OFFSET_OUT_OF_RANGE => Err(Error::Broker(format!(
            "offset {} of partition {} is out of range: retention deleted unread records; \
             increase retention.bytes or retention.ms",
            cursor.next, cursor.partition
        ))),
        error => Err(Error::Rejected { request: format!("Fetch from partition {}", cursor.partition), code: error }),
    }
}

/// Advances the cursor past a batch and returns the number of new records.
fn advance(cursor: &mut FetchCursor, span: &BatchSpan) -> u64 {
    let next = span.last_offset + 1;
    // The first batch may start before the fetch offset.
    let records = if span.base_offset >= cursor.next { i64::from(span.record_count) } else { next - cursor.next };
    cursor.next = next.max(cursor.next);
    records.max(0) as u64
}

/// Decodes a batch, verifies its records from the cursor to `end`, and returns the size of all keys and values.
fn decode_batch(cursor: &FetchCursor, end: i64, mut verifier: Option<&mut Verifier>, batch: &[u8]) -> Result<u64> {
    let invalid = |reason: String| {
        Error::Verification(format!("partition {}, offset {}: {reason}", cursor.partition, cursor.next))
    };
    let (batch, _) = RecordBatch::split_from(batch).map_err(|error| invalid(error.to_string()))?;
    if verifier.is_some() && !batch.has_valid_crc() {
        return Err(invalid("corrupt batch: CRC mismatch".to_owned()));
    }

    let payload = batch.decompressed_payload(BATCH_BYTES_MAX).map_err(|error| invalid(error.to_string()))?;
    let mut bytes = 0;
    for record in batch.records(&payload) {
        let record = record.map_err(|error| invalid(error.to_string()))?;
        let value = record.value.unwrap_or_default();
        bytes += (record.key.map_or(0, <[u8]>::len) + value.len()) as u64;

        if let Some(verifier) = verifier.as_mut()
            && (cursor.next..end).contains(&record.offset)
        {
            verifier.verify(value).map_err(|error| {
                Error::Verification(format!("partition {}, offset {}: {error}", cursor.partition, record.offset))
            })?;
        }
    }
    Ok(bytes)
}
