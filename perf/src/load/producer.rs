//! Load-generating producer.
//!
//! Records go from their template to the socket without a copy. Latency starts at a record's scheduled time, not its
//! actual send time. There are no retries: an error response ends the run.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;

use corelog_client::wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_client::wire::api_key::ApiKey;
use corelog_client::wire::decoder::Decoder;
use corelog_client::wire::header::ResponseHeader;
use corelog_client::wire::message::Message;
use corelog_client::wire::record_batch::HEADER_LEN;
use fastrand::Rng;

use super::batch_pool::{BatchPool, PoolCursor};
use super::batch_template::{BatchSpec, BatchTemplate, HeaderFields, Prefix, ProducerSequence};
use super::context::{ACK, Context, ProducedBatch, SEND};
use super::interval_stats::GRACE_PERIOD;
use super::pipeline::frame;
use super::schedule::{Due, Schedule};
use super::socket::{ReadProgress, Socket};
use super::verify;
use crate::{Error, Result};

/// Produce version used (Kafka 2.1+). Its fixed-width lengths allow patching the header in place.
pub const PRODUCE_VERSION: i16 = 7;

/// `timeout_ms` of Produce requests.
const REPLICAS_TIMEOUT_MS: i32 = 30_000;

/// Batches sent before yielding to other clients.
const BATCHES_PER_POLL: usize = 16;

/// Source of records.
#[derive(Clone, Debug)]
pub enum Source {
    /// Pre-encoded batches.
    BatchPool(BatchPool),
    /// Verifiable records, encoded at send time.
    Verifiable {
        /// Record and batch parameters.
        spec: Arc<BatchSpec>,
        /// Tag of the first producer.
        first: u32,
    },
}

/// Settings common to all producers.
#[derive(Clone, Debug)]
pub struct ProducerConfig {
    /// Topic name.
    pub topic: Arc<str>,
    /// `acks`: 0, 1 or -1 (all).
    pub acks: i16,
    /// Maximum in-flight requests per connection.
    pub in_flight_max: usize,
    /// Source of records.
    pub source: Source,
}

#[derive(Clone, Copy, Debug)]
struct PartitionState {
    partition: i32,
    /// Number of records sent.
    sent: u64,
}

#[derive(Debug)]
struct PendingWrite {
    template: Arc<BatchTemplate>,
    prefix: Prefix,
    written: usize,
}

#[derive(Clone, Copy, Debug)]
struct InFlightRequest {
    correlation_id: i32,
    batch: ProducedBatch,
    sent_at: u64,
}

/// Generates the verifiable records of one producer.
#[derive(Debug)]
struct RecordGenerator {
    /// Identifies the producer in each value.
    tag: u32,
    /// Key and size of a record that did not fit in the previous batch. Dropping it would bias the sizes.
    carry_over: Option<(Option<Vec<u8>>, usize)>,
    rng: Rng,
}

impl RecordGenerator {
    /// Encodes at most `records` records, numbered from `sequence`.
    fn batch(&mut self, spec: &BatchSpec, sequence: u64, records: u64) -> BatchTemplate {
        BatchTemplate::build(spec.compression, spec.batch_bytes, u64::MAX, |index, available| {
            if index == records {
                return None;
            }

            let (key, size) = match self.carry_over.take() {
                Some(record) => record,
                None => (spec.keys.sample(&mut self.rng), spec.sizes.sample(&mut self.rng)),
            };
            if key.as_ref().map_or(0, Vec::len) + size > available {
                self.carry_over = Some((key, size));
                return None;
            }
            Some((key, verify::write(self.tag, sequence + index, size)))
        })
    }
}

/// Producer with one connection that sends one batch per request.
#[derive(Debug)]
pub struct Producer {
    socket: Socket,
    config: Arc<ProducerConfig>,
    /// Id and epoch of an idempotent producer.
    identity: Option<(i64, i16)>,
    /// Request header followed by the batch header.
    headers: Vec<u8>,
    targets: Vec<PartitionState>,
    /// Batch counter; determines the partition and correlation id.
    batches: usize,
    /// None in a closed loop.
    schedule: Option<Schedule>,
    records_left: u64,
    writing: Option<PendingWrite>,
    in_flight: VecDeque<InFlightRequest>,
    served: u64,
    /// Time of the last acknowledgement.
    acknowledged_at: Option<u64>,
    cursor: PoolCursor,
    generator: RecordGenerator,
}

impl Producer {
    /// Creates producer `number` of `producers`, connected to the leader of all `partitions`. Without a schedule it
    /// runs in a closed loop.
    pub fn new(
        socket: Socket,
        number: u32,
        producers: u32,
        config: Arc<ProducerConfig>,
        partitions: &[i32],
        schedule: Option<Schedule>,
    ) -> Self {
        assert!(!partitions.is_empty(), "producer has no partitions");
        let headers = request_header(&config);
        let tag = match config.source {
            Source::BatchPool(_) => number,
            Source::Verifiable { first, .. } => first.wrapping_add(number),
        };

        Self {
            socket,
            config,
            identity: None,
            headers,
            targets: partitions.iter().map(|partition| PartitionState { partition: *partition, sent: 0 }).collect(),
            // Stagger the starting partition.
            batches: number as usize,
            schedule,
            records_left: u64::MAX,
            writing: None,
            in_flight: VecDeque::new(),
            served: 0,
            acknowledged_at: None,
            cursor: PoolCursor::new(number as usize, producers as usize),
            generator: RecordGenerator { tag, carry_over: None, rng: Rng::with_seed(u64::from(number)) },
        }
    }

    /// Enables idempotence with the given producer id and epoch.
    #[must_use]
    pub fn with_producer_id(mut self, id: i64, epoch: i16) -> Self {
        self.identity = Some((id, epoch));
        self
    }

    /// Limits the total number of records sent.
    #[must_use]
    pub fn with_record_limit(mut self, records: u64) -> Self {
        self.records_left = records;
        self
    }

    /// Returns the connection.
    pub fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Whether a request is waiting for the socket to become writable.
    pub fn is_blocked(&self) -> bool {
        self.writing.is_some()
    }

    /// Whether no request is in flight.
    pub fn is_idle(&self) -> bool {
        self.writing.is_none() && self.in_flight.is_empty()
    }

    /// Whether the record limit is reached and no request is in flight.
    pub fn is_done(&self) -> bool {
        self.records_left == 0 && self.is_idle()
    }

    /// Number of unsent records scheduled before `before`.
    pub fn waiting(&self, before: u64) -> u64 {
        let waiting = self.schedule.as_ref().map_or(0, |schedule| schedule.waiting(before.saturating_sub(1)));
        waiting.min(self.records_left)
    }

    /// Number of acknowledged records, or of sent ones with `acks=0`.
    pub fn served(&self) -> u64 {
        self.served
    }

    /// Send time of the oldest in-flight request.
    pub fn oldest_request_at(&self) -> Option<u64> {
        self.in_flight.front().map(|request| request.sent_at)
    }

    /// Sends due records up to the in-flight limit. Returns the next wake-up time, if a timer is needed.
    pub fn send(&mut self, context: &mut Context) -> Result<Option<u64>> {
        let mut is_writable = self.write(context)?;
        for _ in 0..BATCHES_PER_POLL {
            let now = context.clock.now();
            let may_send = is_writable && self.in_flight.len() < self.config.in_flight_max;
            if !may_send || self.records_left == 0 {
                return Ok(None);
            }

            let records = if now >= context.window.ends + GRACE_PERIOD {
                0
            } else if now >= context.window.ends {
                // The backlog is still sent during the grace period after the window.
                self.waiting(context.window.ends)
            } else if let Some(schedule) = &self.schedule {
                let ready_at = schedule.ready_at(self.next_full_records());
                if ready_at > now {
                    return Ok(Some(ready_at));
                }
                self.waiting(now + 1)
            } else {
                self.records_left
            };
            if records == 0 || !self.socket.prepare(self.in_flight.is_empty())? {
                return Ok(None);
            }

            self.start_request(context, now, records);
            is_writable = self.write(context)?;
        }
        Ok(Some(context.clock.now()))
    }

    /// Record count of the next full batch.
    fn next_full_records(&self) -> u64 {
        match &self.config.source {
            Source::BatchPool(pool) => pool.next_full_records(&self.cursor),
            Source::Verifiable { spec, .. } => (spec.batch_bytes / (spec.sizes.mean() + 10)).max(1) as u64,
        }
    }

    /// Prepares a request with at most `records` records.
    fn start_request(&mut self, context: &Context, now: u64, records: u64) {
        let index = self.batches % self.targets.len();
        let target = &mut self.targets[index];
        let (template, prefix) = match &self.config.source {
            Source::BatchPool(pool) => pool.take(&mut self.cursor, records),
            Source::Verifiable { spec, .. } => {
                let template = self.generator.batch(spec, target.sent, records);
                let prefix = template.whole();
                (Arc::new(template), prefix)
            }
        };
        let due = match &mut self.schedule {
            Some(schedule) => schedule.take(prefix.records),
            None => Due::now(now, prefix.records),
        };

        // Sequence numbers wrap to 0 after i32::MAX.
        let sequence = (target.sent & i32::MAX as u64) as i32;
        let timestamp = context.clock.wall_ms(now);
        let fields = match self.identity {
            Some((id, epoch)) => HeaderFields { timestamp, producer: ProducerSequence { id, epoch, sequence } },
            None => HeaderFields::plain(timestamp),
        };
        let correlation_id = (self.batches & i32::MAX as usize) as i32;
        let header = template.header(&prefix, &fields);
        patch(&mut self.headers, correlation_id, target.partition, &header, template.payload(&prefix).len());

        target.sent += prefix.records;
        let batch = ProducedBatch {
            partition: target.partition,
            base_offset: -1,
            due,
            bytes: prefix.bytes,
            producer: self.generator.tag,
            end: target.sent,
        };
        self.in_flight.push_back(InFlightRequest { correlation_id, batch, sent_at: now });
        self.writing = Some(PendingWrite { template, prefix, written: 0 });
        self.batches += 1;
        self.records_left -= prefix.records;
    }

    /// Continues the pending write. Returns whether it is complete.
    fn write(&mut self, context: &mut Context) -> Result<bool> {
        let Some(writing) = &mut self.writing else { return Ok(true) };
        let payload = writing.template.payload(&writing.prefix);
        while writing.written < self.headers.len() + payload.len() {
            let headers = self.headers.get(writing.written..).unwrap_or(&[]);
            let payload = &payload[writing.written.saturating_sub(self.headers.len())..];
            match self.socket.write(&[IoSlice::new(headers), IoSlice::new(payload)])? {
                0 => return Ok(false),
                count => writing.written += count,
            }
        }

        self.writing = None;
        if self.config.acks == 0 {
            let request = self.in_flight.pop_front().expect("request is in flight");
            self.served += request.batch.due.count;
            context.sent(&request.batch);
        }
        Ok(true)
    }

    /// Processes available responses. Fails on a connection failure or an error response.
    pub fn receive(&mut self, context: &mut Context) -> Result<()> {
        let mut scratch = std::mem::take(&mut context.scratch);
        let served_before = self.served;
        let in_flight = &mut self.in_flight;
        let served = &mut self.served;
        let result = self.socket.read(&mut scratch, |bytes| {
            let mut progress = ReadProgress { needed: 4, ..ReadProgress::default() };
            while let Some(length) = bytes[progress.consumed..].first_chunk() {
                let length = u32::from_be_bytes(*length) as usize;
                let Some(frame) = bytes[progress.consumed + 4..].get(..length) else {
                    progress.needed = 4 + length;
                    break;
                };
                let request =
                    in_flight.pop_front().ok_or_else(|| Error::Protocol("unsolicited Produce response".to_owned()))?;
                let base_offset = decode_response(frame, &request)?;
                context.acknowledged(ProducedBatch { base_offset, ..request.batch });
                *served += request.batch.due.count;
                progress.consumed += 4 + length;
            }
            Ok(progress)
        });
        context.scratch = scratch;

        if self.served > served_before {
            let now = context.last_progress_at;
            if let Some(previous) = self.acknowledged_at.replace(now) {
                context.stats.longest_gap = context.stats.longest_gap.max(now - previous);
            }
        }
        result
    }

    /// Abandons unacknowledged and unsent records and returns their count. The time waited so far is recorded as a
    /// lower bound of their latency.
    pub fn abandon(&mut self, context: &mut Context) -> u64 {
        let now = context.clock.now();
        let name = if self.config.acks == 0 { SEND } else { ACK };

        let mut abandoned = 0;
        for InFlightRequest { batch, .. } in self.in_flight.drain(..) {
            context.record_abandoned(name, batch.partition, batch.due, now);
            abandoned += batch.due.count;
        }

        let unsent = self.waiting(now.min(context.window.ends));
        if unsent > 0
            && let Some(schedule) = &mut self.schedule
        {
            let next = self.targets[self.batches % self.targets.len()].partition;
            context.record_abandoned(name, next, schedule.take(unsent), now);
        }
        abandoned + unsent
    }
}

/// Encodes a request without records, followed by space for the batch header.
fn request_header(config: &ProducerConfig) -> Vec<u8> {
    let data = [PartitionProduceData { index: 0, records: Some(&[]) }];
    let topics = [TopicProduceData { name: &config.topic, partition_data: (&data).into(), ..Default::default() }];
    let request = ProduceRequest {
        transactional_id: None,
        acks: config.acks,
        timeout_ms: REPLICAS_TIMEOUT_MS,
        topic_data: (&topics).into(),
    };

    let mut headers = frame(PRODUCE_VERSION, &request).expect("request is valid for PRODUCE_VERSION");
    headers.resize(headers.len() + HEADER_LEN, 0);
    headers
}

/// Overwrites the fields that vary between requests.
fn patch(headers: &mut [u8], correlation_id: i32, partition: i32, batch: &[u8; HEADER_LEN], payload_len: usize) {
    let length = i32::try_from(headers.len() - 4 + payload_len).expect("a request is below 2 GiB");
    let records = (HEADER_LEN + payload_len) as i32;
    let batch_start = headers.len() - HEADER_LEN;

    // The API key and version lie between the frame length and the correlation id.
    headers[..4].copy_from_slice(&length.to_be_bytes());
    headers[8..12].copy_from_slice(&correlation_id.to_be_bytes());

    // The request ends with its only partition: index, length of the records, batch.
    headers[batch_start - 8..batch_start - 4].copy_from_slice(&partition.to_be_bytes());
    headers[batch_start - 4..batch_start].copy_from_slice(&records.to_be_bytes());
    headers[batch_start..].copy_from_slice(batch);
}

/// Decodes a Produce response and returns the base offset.
fn decode_response(frame: &[u8], request: &InFlightRequest) -> Result<i64> {
    let mut decoder = Decoder::new(frame);
    let header = ResponseHeader::decode(&mut decoder, ApiKey::Produce, PRODUCE_VERSION).map_err(Error::protocol)?;
    if header.correlation_id != request.correlation_id {
        return Err(Error::Protocol("correlation id mismatch".to_owned()));
    }

    let response = ProduceResponse::decode(&mut decoder, PRODUCE_VERSION).map_err(Error::protocol)?;
    let partition = response.responses.iter().flat_map(|topic| topic.partition_responses.iter()).next();
    match partition {
        Some(partition) if partition.error_code.is_none() => Ok(partition.base_offset),
        Some(partition) => Err(Error::Rejected {
            request: format!("Produce to partition {}", partition.index),
            code: partition.error_code,
        }),
        None => Err(Error::Protocol("partition missing from Produce response".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use corelog_client::wire::header::RequestHeader;
    use corelog_client::wire::record_batch::{ProduceRules, validate};

    use super::super::CLIENT_ID;
    use super::super::distribution::{Keys, Sizes};
    use super::*;

    #[test]
    fn patched_request_decodes() {
        let spec = BatchSpec {
            sizes: Sizes::Fixed(100),
            keys: Keys::None,
            compression: corelog_client::wire::compression::Compression::None,
            batch_bytes: 5000,
        };
        let pool = BatchPool::new(&spec, true);
        let config = ProducerConfig {
            topic: "orders".into(),
            acks: -1,
            in_flight_max: 5,
            source: Source::BatchPool(pool.clone()),
        };
        let mut headers = request_header(&config);
        let mut cursor = PoolCursor::new(0, 1);
        for (correlation_id, partition, records) in [(1, 0, 1), (i32::MAX, 70_000, 40)] {
            let (template, prefix) = pool.take(&mut cursor, records);
            let payload = template.payload(&prefix);
            let header = template.header(
                &prefix,
                &HeaderFields { timestamp: 9, producer: ProducerSequence { id: 5, epoch: 0, sequence: 3 } },
            );
            patch(&mut headers, correlation_id, partition, &header, payload.len());
            let frame = [&headers[..], payload].concat();
            assert_eq!(u32::from_be_bytes(*frame.first_chunk().unwrap()) as usize, frame.len() - 4);
            let mut decoder = Decoder::new(&frame[4..]);
            let read = RequestHeader::decode(&mut decoder).unwrap();
            assert_eq!((read.correlation_id, read.client_id), (correlation_id, Some(CLIENT_ID)));
            let request = ProduceRequest::decode(&mut decoder, PRODUCE_VERSION).unwrap();
            decoder.finish().unwrap();
            let topic = request.topic_data.first().unwrap();
            let data = topic.partition_data.first().unwrap();
            assert_eq!((topic.name, data.index, request.acks), ("orders", partition, -1));
            let (_, validated) = validate(data.records.unwrap(), &ProduceRules::default()).unwrap();
            assert_eq!((validated.record_count as u64, validated.base_sequence), (records, 3));
        }
    }
}
