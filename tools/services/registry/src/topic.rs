//! The Kafka requests for `_schemas`. They are sent as the user of the HTTP request, so the broker's ACLs apply.

use std::fmt::Display;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use corelog_client::admin::{self, ApiError, ConfigChange, NewTopic, Resource, TopicDescription};
use corelog_client::call::{Call, Target};
use corelog_client::connection::Response;
use corelog_client::consumer::Fetched;
use corelog_client::driver::Driver;
use corelog_client::log_copy::{self, FetchOptions, Partition};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::describe_configs::TOPIC_RESOURCE;
use corelog_wire::api::fetch::FetchResponse;
use corelog_wire::api::incremental_alter_configs::SET_OPERATION;
use corelog_wire::api::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use corelog_wire::api::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use corelog_wire::api::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::record_batch::conditional::{CONDITIONAL_CONFIG, EXPECTED_OFFSET_HEADER};
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

use crate::error::{Code, Error};
use crate::operation::{Page, Position};
use crate::record::{self, Record};
use crate::{TOPIC, unix_time};

/// Limit on one Kafka request. After it, the leader is looked up again.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Limit on asking another broker whether the topic exists.
const SECOND_OPINION_TIMEOUT: Duration = Duration::from_millis(500);
const FETCH_BYTES: i32 = 1 << 20;
/// Leaves room for the largest schema after escaping.
const BATCH_BYTES_MAX: usize = 8 << 20;
const REPLICAS_MAX: usize = 3;
/// The configs without which the registry would lose schemas.
const REQUIRED_CONFIGS: [(&str, &str); 2] = [("cleanup.policy", "compact"), (CONDITIONAL_CONFIG, "true")];

/// The reason that a step failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// Another attempt may succeed.
    Transient(String),
    /// The log does not have the offset of a fetch.
    OutOfRange,
    /// The offset of an append is taken.
    Conflict,
    Fatal(Error),
}

impl Failure {
    fn transient(reason: impl Display) -> Self {
        Self::Transient(reason.to_string())
    }

    /// Classifies the error of a request that needs `permission` on the topic.
    fn of(error: ApiError, permission: &str) -> Self {
        match error.error {
            ErrorCode::TOPIC_AUTHORIZATION_FAILED | ErrorCode::CLUSTER_AUTHORIZATION_FAILED => Self::Fatal(
                Code::Forbidden.with(format_args!("This request needs the {permission} permission on topic {TOPIC}.")),
            ),
            ErrorCode::OFFSET_OUT_OF_RANGE => Self::OutOfRange,
            ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE => {
                Self::Fatal(Code::TooLarge.with(format_args!("The change exceeds max.message.bytes of {TOPIC}.")))
            }
            // The topic is being migrated.
            ErrorCode::POLICY_VIOLATION => Self::Fatal(Code::NotPermitted.with(error)),
            ErrorCode::INVALID_REPLICATION_FACTOR => Self::transient(error),
            code if code.is_retriable() => Self::transient(error),
            _ => Self::Fatal(Code::Store.with(format_args!("Cannot use topic {TOPIC}: {error}."))),
        }
    }

    fn of_code(error: ErrorCode, permission: &str) -> Self {
        Self::of(ApiError { error, message: None }, permission)
    }
}

impl From<DecodeError> for Failure {
    fn from(error: DecodeError) -> Self {
        Self::transient(error)
    }
}

type Result<T> = std::result::Result<T, Failure>;

/// Returns the only entry of a response. A throttled one may have none.
fn only<T>(entries: impl IntoIterator<Item = T>) -> Result<T> {
    entries.into_iter().next().ok_or_else(|| Failure::transient("the response is empty"))
}

fn partition(position: Position) -> Partition {
    Partition { topic: TOPIC.into(), topic_id: position.topic, index: 0 }
}

/// Access to the topic for one request.
pub(crate) struct Topic<'a> {
    driver: &'a mut Driver,
    pub(crate) deadline: Instant,
    /// Set by [`Self::find_end`].
    leader: Target,
    pub(crate) leader_epoch: i32,
}

impl<'a> Topic<'a> {
    pub(crate) fn new(driver: &'a mut Driver, deadline: Instant) -> Self {
        Self { driver, deadline, leader: Target::Any, leader_epoch: -1 }
    }

    fn call(&mut self, call: Call) -> Result<Response> {
        let timeout = self.deadline.saturating_duration_since(Instant::now()).min(call.timeout.unwrap_or(CALL_TIMEOUT));
        self.driver.call(Call { timeout: Some(timeout), ..call }).map_err(Failure::transient)
    }

    fn describe(&mut self, target: Target, timeout: Duration) -> Result<Option<TopicDescription>> {
        let call = admin::describe_topics(Some(vec![TOPIC.to_owned()])).to(target);
        let response = self.call(Call { timeout: Some(timeout), ..call })?;
        let topic = only(admin::decode_describe_topics(&response)?)?;
        match topic.error {
            ErrorCode::NONE => Ok(Some(topic)),
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => Ok(None),
            error => Err(Failure::of_code(error, "Read")),
        }
    }

    /// Returns the high watermark, or `None` if the topic does not exist.
    pub(crate) fn find_end(&mut self) -> Result<Option<Position>> {
        let mut topic = self.describe(Target::Any, CALL_TIMEOUT)?;
        if topic.is_none() {
            // The first schema may have been acknowledged before this broker learned of the topic.
            let brokers: Vec<_> = self.driver.client().metadata().brokers().map(|(id, _)| id).collect();
            topic =
                brokers.into_iter().find_map(|id| self.describe(Target::Broker(id), SECOND_OPINION_TIMEOUT).ok()?);
        }
        let Some(topic) = topic else { return Ok(None) };

        let [partition] = &topic.partitions[..] else {
            return Err(Failure::Fatal(Code::Store.with(format_args!("The topic {TOPIC} must have one partition."))));
        };
        self.leader = Target::Broker(partition.leader.ok_or_else(|| Failure::transient("it has no leader"))?);
        self.leader_epoch = partition.leader_epoch;

        // Unlike Fetch, ListOffsets fails while a new leader's high watermark may be behind (KIP-207).
        self.list_offset(Position { topic: topic.id, offset: LATEST_TIMESTAMP }).map(Some)
    }

    /// Returns the offset after the records of `leader_epoch` and earlier ones.
    pub(crate) fn end_of_epoch(&mut self, leader_epoch: i32) -> Result<i64> {
        let partitions =
            [OffsetForLeaderPartition { partition: 0, current_leader_epoch: self.leader_epoch, leader_epoch }];
        let call = Call::new(ApiKey::OffsetForLeaderEpoch, move |header| {
            let topics = [OffsetForLeaderTopic { topic: TOPIC, partitions: (&partitions).into() }];
            encode_request(header, &OffsetForLeaderEpochRequest { replica_id: -1, topics: (&topics).into() })
        });
        let response = self.call(call.to(self.leader.clone()))?;
        let topics = response.decode::<OffsetForLeaderEpochResponse<'_>>()?.topics;
        let found = only(topics.iter().flat_map(|topic| topic.partitions))?;
        if found.error_code.is_none() { Ok(found.end_offset) } else { Err(Failure::of_code(found.error_code, "Read")) }
    }

    /// Replaces the sentinel in `position` with its offset.
    fn list_offset(&mut self, position: Position) -> Result<Position> {
        let call = log_copy::list_offsets(vec![(partition(position), position.offset)], false);
        let response = self.call(call.to(self.leader.clone()))?;
        let result = only(log_copy::decode_list_offsets(&response, &[partition(position)])?)?;
        Ok(Position { offset: result.map_err(|error| Failure::of(error, "Read"))?, ..position })
    }

    pub(crate) fn fetch(&mut self, from: Position) -> Result<Page> {
        match self.fetch_exactly(from) {
            Err(Failure::OutOfRange) if from.offset == 0 => {
                let start = self.list_offset(Position { offset: EARLIEST_TIMESTAMP, ..from })?;
                self.fetch_exactly(start)
            }
            result => result,
        }
    }

    fn fetch_exactly(&mut self, from: Position) -> Result<Page> {
        let options = FetchOptions { max_bytes: FETCH_BYTES, max_wait_ms: 0, read_committed: false };
        let call = log_copy::fetch(vec![(partition(from), from.offset)], options);
        let raw = self.call(call.to(self.leader.clone()))?;
        let response: FetchResponse<'_> = raw.decode()?;
        let data = only(response.responses.iter().flat_map(|topic| topic.partitions))?;
        if !data.error_code.is_none() {
            return Err(Failure::of_code(data.error_code, "Read"));
        }

        let mut fetched = Fetched::new(TOPIC.into(), from.offset, &raw.frame, &data, false);
        fetched.decompressed_bytes_max = 4 * BATCH_BYTES_MAX;
        if fetched.next == from.offset && !fetched.is_at_end() {
            return Err(Failure::transient("a fetch returned no records"));
        }

        // Compressed batches can expand without a useful bound, so a page may end within the response.
        let mut records = Vec::new();
        let mut bytes = 0;
        let flow = fetched.records(|record| {
            if bytes > 2 * BATCH_BYTES_MAX {
                return ControlFlow::Break(record.offset);
            }
            let [key, value] = [record.key, record.value].map(|field| field.map(<[u8]>::to_vec));
            bytes += size_of::<Record>() + [&key, &value].into_iter().flatten().map(Vec::len).sum::<usize>();
            records.extend(key.map(|key| (record.offset, Record { key, value })));
            ControlFlow::Continue(())
        });
        let flow = flow.map_err(|error| Failure::Fatal(Code::Store.with(format_args!("In {TOPIC}, {error}."))))?;
        Ok(Page { records, next: flow.break_value().unwrap_or(fetched.next) })
    }

    /// Returns whether the user may read the topic. This needs no leader.
    pub(crate) fn may_read(&mut self) -> Result<bool> {
        let response = self.call(Call::new(ApiKey::Metadata, |header| {
            let topics = [MetadataRequestTopic { name: Some(TOPIC), ..Default::default() }];
            let request = MetadataRequest {
                topics: Some((&topics).into()),
                allow_auto_topic_creation: false,
                include_topic_authorized_operations: true,
                ..Default::default()
            };
            encode_request(header, &request)
        }))?;
        let topic = only(response.decode::<MetadataResponse<'_>>()?.topics)?;
        Ok(topic.error_code.is_none() && topic.topic_authorized_operations & (1 << AclOperation::Read.code()) != 0)
    }

    pub(crate) fn cluster_id(&mut self) -> Option<String> {
        let response = self.call(admin::describe_cluster()).ok()?;
        Some(admin::decode_describe_cluster(&response).ok()?.ok()?.id)
    }

    pub(crate) fn create(&mut self) -> Result<()> {
        // Fenced brokers count, so that an outage does not lower the replication factor for good.
        let response = self.call(admin::describe_cluster_with_fenced())?;
        let cluster = admin::decode_describe_cluster(&response)?.map_err(Failure::transient)?;

        let mut configs = REQUIRED_CONFIGS.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
        configs.push(("max.message.bytes".to_owned(), BATCH_BYTES_MAX.to_string()));
        configs.push(("unclean.leader.election.enable".to_owned(), "false".to_owned()));
        let topic = NewTopic {
            name: TOPIC.to_owned(),
            partitions: Some(1),
            replication_factor: Some(cluster.brokers.len().clamp(1, REPLICAS_MAX) as i16),
            configs,
        };

        let response = self.call(admin::create_topics(vec![topic], false))?;
        match only(admin::decode_create_topics(&response)?)?.result {
            Err(error) if error.error != ErrorCode::TOPIC_ALREADY_EXISTS => Err(Failure::of(error, "Create")),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Checks that the leader enforces expected offsets. If not, as after a migration, sets the config and fails.
    ///
    /// The check is a record without an effect at an impossible offset, because that needs no permission besides Write.
    pub(crate) fn require_conditional(&mut self, at: Position) -> Result<()> {
        match self.produce(Position { offset: i64::MAX, ..at }, &[record::noop()]) {
            Err(Failure::Conflict) => return Ok(()),
            Err(failure) => return Err(failure),
            Ok(_) => {}
        }

        let changes = REQUIRED_CONFIGS.map(|(name, value)| ConfigChange {
            name: name.to_owned(),
            operation: SET_OPERATION,
            value: Some(value.to_owned()),
        });
        let resource = Resource { kind: TOPIC_RESOURCE, name: TOPIC.to_owned() };
        let response = self.call(admin::alter_configs(vec![(resource, changes.to_vec())], false))?;
        let (_, result) = only(admin::decode_alter_configs(&response)?)?;
        result.map_err(|error| Failure::of(error, &format!("AlterConfigs (to set {CONDITIONAL_CONFIG}=true)")))?;
        Err(Failure::transient(format_args!("{CONDITIONAL_CONFIG} is not in effect yet")))
    }

    /// Appends one batch that expects the offset `at`, and returns the offset that it got.
    pub(crate) fn produce(&mut self, at: Position, records: &[Record]) -> Result<i64> {
        let offset = at.offset.to_string();
        let condition = [(EXPECTED_OFFSET_HEADER.as_bytes(), Some(offset.as_bytes()))];
        let timestamp = unix_time().as_millis() as i64;
        let mut builder = BatchBuilder::new();
        for (index, Record { key, value }) in records.iter().enumerate() {
            let headers = if index == 0 { &condition[..] } else { &[] };
            builder.append(&NewRecord { timestamp, key: Some(key), value: value.as_deref(), headers });
        }
        if builder.uncompressed_size() > BATCH_BYTES_MAX {
            return Err(Failure::of_code(ErrorCode::MESSAGE_TOO_LARGE, "Write"));
        }

        let batch = builder.build();
        let call = Call::new(ApiKey::Produce, move |header| {
            let partitions = [PartitionProduceData { index: 0, records: Some(&batch) }];
            let topics = [TopicProduceData { name: TOPIC, topic_id: at.topic, partition_data: (&partitions).into() }];
            let timeout_ms = CALL_TIMEOUT.as_millis() as i32;
            let request = ProduceRequest { transactional_id: None, acks: -1, timeout_ms, topic_data: (&topics).into() };
            encode_request(header, &request)
        });
        let raw = self.call(call.to(self.leader.clone()).mutating())?;

        let response: ProduceResponse<'_> = raw.decode()?;
        let result = only(response.responses.iter().flat_map(|topic| topic.partition_responses))?;
        match result.error_code {
            ErrorCode::NONE => Ok(result.base_offset),
            ErrorCode::INVALID_RECORD => Err(Failure::Conflict),
            error => Err(Failure::of(ApiError { error, message: result.error_message.map(str::to_owned) }, "Write")),
        }
    }
}
