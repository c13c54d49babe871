//! Raw Kafka client on a blocking socket. The test controls every byte and its timing.
//!
//! Reads and writes time out after [`WAIT_MAX`] and are never retried. Connection failures, timeouts and undecodable
//! responses are returned as I/O errors, because tests kill brokers and provoke disconnects.

use std::io::{Error, ErrorKind, Read, Result, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::time::Instant;

use corelog_wire::api::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use corelog_wire::api::delete_records::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use corelog_wire::api::describe_log_dirs::{DescribeLogDirsRequest, VOLUME_BYTES_UNKNOWN};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use corelog_wire::api::init_producer_id::InitProducerIdRequest;
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::array::Array;
use corelog_wire::decoder::Decoder;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::header::{RequestHeader, ResponseHeader};
use corelog_wire::message::{Message, Request};
use corelog_wire::record_batch::{BatchBuilder, NewRecord};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage};

pub use super::WAIT_MAX;
use super::report_if_stalled;

/// Requests that wait for records or for other clients by design.
pub(crate) const LONG_POLLS: [ApiKey; 4] = [ApiKey::Fetch, ApiKey::ShareFetch, ApiKey::JoinGroup, ApiKey::SyncGroup];

/// The timeout sent in requests.
const TIMEOUT_MS: i32 = WAIT_MAX.as_millis() as i32;

const PRODUCE_VERSION: i16 = 9;
const FETCH_VERSION: i16 = 11;
const CREATE_TOPICS_VERSION: i16 = 5;
const DELETE_RECORDS_VERSION: i16 = 1;
const DESCRIBE_LOG_DIRS_VERSION: i16 = 4;

/// A connection to a broker.
pub struct Client {
    stream: TcpStream,
    next_id: i32,
    /// The API of the last request.
    api: Option<ApiKey>,
}

/// The result of a Produce request for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Produced {
    /// Correlation ID of the request.
    pub correlation_id: i32,
    /// The partition's error code.
    pub error: ErrorCode,
    /// The offset of the first record.
    pub base_offset: i64,
}

/// The result of a Fetch request for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The top-level error code, or else the partition's.
    pub error: ErrorCode,
    /// The partition's high watermark.
    pub high_watermark: i64,
    /// Encoded record batches.
    pub records: Vec<u8>,
}

impl Client {
    /// Connects to a broker.
    pub fn connect(address: SocketAddr) -> Result<Self> {
        Self::new(TcpStream::connect_timeout(&address, WAIT_MAX)?)
    }

    /// Connects to a broker from a local address.
    pub fn connect_from(source: Ipv4Addr, address: SocketAddr) -> Result<Self> {
        let socket = socket::socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
        socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(SocketAddr::from((source, 0))))?;
        socket::connect(socket.as_raw_fd(), &SockaddrStorage::from(address))?;
        Self::new(socket.into())
    }

    fn new(stream: TcpStream) -> Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(WAIT_MAX))?;
        Ok(Self { stream, next_id: 1, api: None })
    }

    /// Returns the underlying socket.
    #[must_use]
    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Sends arbitrary bytes.
    pub fn send_bytes(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream.write_all(bytes)
    }

    /// Sends a request and returns its correlation ID. Panics if it cannot be encoded in `version`.
    pub fn send<'a, R: Request<'a>>(&mut self, version: i16, request: &R) -> Result<i32> {
        let id = self.next_id;
        self.next_id += 1;
        self.api = Some(R::KEY);
        self.send_bytes(&request_bytes(id, version, request))?;
        Ok(id)
    }

    /// Sends a request and returns the response frame, for [`decode`].
    pub fn exchange<'a, R: Request<'a>>(&mut self, version: i16, request: &R) -> Result<Vec<u8>> {
        self.send(version, request)?;
        self.receive()
    }

    /// Reads a response frame, without the length prefix.
    pub fn receive(&mut self) -> Result<Vec<u8>> {
        let start = Instant::now();
        let deadline = start + WAIT_MAX;
        let mut length = [0; 4];
        self.read_exact(&mut length, deadline)?;
        let length = usize::try_from(i32::from_be_bytes(length)).map_err(|_| ErrorKind::InvalidData)?;
        let mut frame = vec![0; length];
        self.read_exact(&mut frame, deadline)?;

        if let Some(api) = self.api.filter(|api| !LONG_POLLS.contains(api)) {
            report_if_stalled(api, start);
        }
        Ok(frame)
    }

    /// Discards responses until the broker closes the connection. Returns false on timeout.
    #[must_use]
    pub fn is_closed_by_broker(&mut self) -> bool {
        loop {
            match self.receive() {
                Ok(_) => {}
                Err(error) => return !matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock),
            }
        }
    }

    fn read_exact(&mut self, mut bytes: &mut [u8], deadline: Instant) -> Result<()> {
        while !bytes.is_empty() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ErrorKind::TimedOut.into());
            }
            self.stream.set_read_timeout(Some(left))?;
            match self.stream.read(bytes) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => bytes = &mut bytes[count..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Creates a topic with the default configuration.
    pub fn create_topic(&mut self, name: &str, partitions: i32) -> Result<ErrorCode> {
        self.create_topic_with(name, partitions, &[])
    }

    /// Creates a topic with configuration overrides.
    pub fn create_topic_with(&mut self, name: &str, partitions: i32, settings: &[(&str, &str)]) -> Result<ErrorCode> {
        let configs: Vec<_> =
            settings.iter().map(|&(name, value)| CreatableTopicConfig { name, value: Some(value) }).collect();
        let topics = [CreatableTopic {
            name,
            num_partitions: partitions,
            replication_factor: 1,
            configs: (&configs).into(),
            ..Default::default()
        }];
        let request = CreateTopicsRequest { topics: (&topics).into(), ..Default::default() };
        self.send(CREATE_TOPICS_VERSION, &request)?;
        let frame = self.receive()?;
        let (_, response) = decode::<CreateTopicsRequest<'_>>(&frame, CREATE_TOPICS_VERSION)?;
        Ok(response.topics.first().map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |topic| topic.error_code))
    }

    /// Deletes the records before `offset` and returns the new log start offset.
    pub fn delete_records(&mut self, topic: &str, partition: i32, offset: i64) -> Result<i64> {
        let partitions = [DeleteRecordsPartition { partition_index: partition, offset }];
        let topics = [DeleteRecordsTopic { name: topic, partitions: (&partitions).into() }];
        let request = DeleteRecordsRequest { topics: (&topics).into(), timeout_ms: TIMEOUT_MS };
        self.send(DELETE_RECORDS_VERSION, &request)?;
        let frame = self.receive()?;
        let (_, response) = decode::<DeleteRecordsRequest<'_>>(&frame, DELETE_RECORDS_VERSION)?;
        let result = response.topics.first().and_then(|topic| topic.partitions.first());
        let result = result.ok_or_else(|| Error::other("response contains no partition"))?;
        match result.error_code {
            ErrorCode::NONE => Ok(result.low_watermark),
            error => Err(Error::other(format!("DeleteRecords failed: {error}"))),
        }
    }

    /// Returns the usable bytes of the data volume, as last measured by the broker.
    pub fn free_bytes(&mut self) -> Result<i64> {
        self.send(DESCRIBE_LOG_DIRS_VERSION, &DescribeLogDirsRequest { topics: Some(Array::default()) })?;
        let frame = self.receive()?;
        let (_, response) = decode::<DescribeLogDirsRequest<'_>>(&frame, DESCRIBE_LOG_DIRS_VERSION)?;
        match response.results.first() {
            Some(directory) if directory.usable_bytes != VOLUME_BYTES_UNKNOWN => Ok(directory.usable_bytes),
            _ => Err(Error::other("the broker reported no usable bytes")),
        }
    }

    /// Allocates a producer ID. Its epoch is 0.
    pub fn producer_id(&mut self) -> Result<i64> {
        self.send(1, &InitProducerIdRequest { transaction_timeout_ms: 60_000, ..Default::default() })?;
        let frame = self.receive()?;
        let (_, response) = decode::<InitProducerIdRequest<'_>>(&frame, 1)?;
        match response.error_code {
            ErrorCode::NONE => Ok(response.producer_id),
            error => Err(Error::other(format!("InitProducerId failed: {error}"))),
        }
    }

    /// Sends a Produce request with acks=all and returns its correlation ID.
    pub fn send_produce(&mut self, topic: &str, partition: i32, records: Option<&[u8]>) -> Result<i32> {
        let data = [PartitionProduceData { index: partition, records }];
        let topics = [TopicProduceData { name: topic, partition_data: (&data).into(), ..Default::default() }];
        let request =
            ProduceRequest { acks: -1, timeout_ms: TIMEOUT_MS, topic_data: (&topics).into(), ..Default::default() };
        self.send(PRODUCE_VERSION, &request)
    }

    /// Produces `batch` to each of the first `partitions` partitions in one request, and returns the error codes.
    pub fn produce_to_all(&mut self, topic: &str, partitions: i32, batch: &[u8]) -> Result<Vec<ErrorCode>> {
        let data: Vec<_> = (0..partitions).map(|index| PartitionProduceData { index, records: Some(batch) }).collect();
        let topics = [TopicProduceData { name: topic, partition_data: (&data).into(), ..Default::default() }];
        let request =
            ProduceRequest { acks: -1, timeout_ms: TIMEOUT_MS, topic_data: (&topics).into(), ..Default::default() };
        let frame = self.exchange(PRODUCE_VERSION, &request)?;
        let (_, response) = decode::<ProduceRequest<'_>>(&frame, PRODUCE_VERSION)?;
        Ok(response.responses.iter().flat_map(|topic| topic.partition_responses).map(|it| it.error_code).collect())
    }

    /// Panics unless the batch at `offset` has the same records as `batch`, from [`batch_of_size`].
    #[track_caller]
    pub fn assert_stored(&mut self, topic: &str, partition: i32, offset: i64, batch: &[u8]) {
        let fetched = super::poll(WAIT_MAX, || {
            let fetched = self.fetch(topic, partition, offset, 1).expect("Fetch");
            (fetched.high_watermark > offset).then_some(fetched)
        });
        let records = fetched.expect("the offset is readable").records;
        // The broker sets the base offset and the leader epoch.
        assert!(records.get(16..) == Some(&batch[16..]), "{topic}-{partition} has {} bytes at {offset}", records.len());
    }

    /// Reads the response to [`Self::send_produce`].
    pub fn receive_produced(&mut self) -> Result<Produced> {
        let frame = self.receive()?;
        let (correlation_id, response) = decode::<ProduceRequest<'_>>(&frame, PRODUCE_VERSION)?;
        let partition = response.responses.first().and_then(|topic| topic.partition_responses.first());
        let partition = partition.ok_or_else(|| Error::other("response contains no partition"))?;
        Ok(Produced { correlation_id, error: partition.error_code, base_offset: partition.base_offset })
    }

    /// Produces a batch and waits for the response.
    pub fn produce(&mut self, topic: &str, partition: i32, records: Option<&[u8]>) -> Result<Produced> {
        self.send_produce(topic, partition, records)?;
        self.receive_produced()
    }

    /// Sends a Fetch request for one partition and returns its correlation ID.
    pub fn send_fetch(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
        bytes_max: i32,
        wait_ms: i32,
    ) -> Result<i32> {
        let partition =
            FetchPartition { partition, fetch_offset: offset, partition_max_bytes: bytes_max, ..Default::default() };
        let partitions = [partition];
        let topics = [FetchTopic { topic, partitions: (&partitions).into(), ..Default::default() }];
        let request = FetchRequest {
            replica_id: -1,
            max_wait_ms: wait_ms,
            min_bytes: 1,
            max_bytes: bytes_max,
            topics: (&topics).into(),
            ..Default::default()
        };
        self.send(FETCH_VERSION, &request)
    }

    /// Reads the response to [`Self::send_fetch`].
    pub fn receive_fetched(&mut self) -> Result<Fetched> {
        let frame = self.receive()?;
        let (_, response) = decode::<FetchRequest<'_>>(&frame, FETCH_VERSION)?;
        if !response.error_code.is_none() {
            return Ok(Fetched { error: response.error_code, high_watermark: -1, records: Vec::new() });
        }
        let partition = response.responses.first().and_then(|topic| topic.partitions.first());
        let partition = partition.ok_or_else(|| Error::other("response contains no partition"))?;
        let mut records = Vec::new();
        if let Some(read) = partition.records {
            read.pieces().for_each(|piece| records.extend_from_slice(piece));
        }
        Ok(Fetched { error: partition.error_code, high_watermark: partition.high_watermark, records })
    }

    /// Fetches from one partition without waiting for new records.
    pub fn fetch(&mut self, topic: &str, partition: i32, offset: i64, bytes_max: i32) -> Result<Fetched> {
        self.send_fetch(topic, partition, offset, bytes_max, 0)?;
        self.receive_fetched()
    }
}

/// Returns a batch with one record whose value has `bytes` bytes, in a pattern that shows misplaced blocks.
#[must_use]
pub fn batch_of_size(bytes: usize) -> Vec<u8> {
    let mut value = (0..=250).collect::<Vec<u8>>().repeat(bytes.div_ceil(251));
    value.truncate(bytes);
    let mut builder = BatchBuilder::new();
    builder.append(&NewRecord { timestamp: -1, key: Some(b"key"), value: Some(&value), headers: &[] });
    builder.build()
}

/// Encodes a request with its length prefix. Panics if it cannot be encoded in `version`.
pub fn request_bytes<'a, R: Request<'a>>(id: i32, version: i16, request: &R) -> Vec<u8> {
    let header = RequestHeader {
        request_api_key: R::KEY.key(),
        request_api_version: version,
        correlation_id: id,
        client_id: Some("test"),
    };
    encode_request(&header, request).expect("encode the request").concat()
}

/// Decodes a response frame into its correlation ID and body.
pub fn decode<'r, R: Request<'r>>(frame: &'r [u8], version: i16) -> Result<(i32, R::Response<'r>)> {
    let mut decoder = Decoder::new(frame);
    let invalid_data = |error| Error::new(ErrorKind::InvalidData, format!("{} response: {error}", R::KEY));
    let header = ResponseHeader::decode(&mut decoder, R::KEY, version).map_err(invalid_data)?;
    let response = R::Response::decode(&mut decoder, version).map_err(invalid_data)?;
    decoder.finish().map_err(invalid_data)?;
    Ok((header.correlation_id, response))
}
