//! Concurrent metadata writes are validated serially.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::limits;
use corelog_base::types::{ConnectionId, ShardId};
use corelog_wire::api::create_partitions::{CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic};
use corelog_wire::api::create_topics::{CreatableTopic, CreateTopicsRequest, CreateTopicsResponse};
use corelog_wire::api::delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
use corelog_wire::api::describe_configs::TOPIC_RESOURCE;
use corelog_wire::api::incremental_alter_configs::{
    APPEND_OPERATION, AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, SUBTRACT_OPERATION,
};
use corelog_wire::api::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use proptest::prelude::*;

use crate::server::testing::{TestBroker, decode, on_shard};

/// A list-valued config that accepts any `partition:broker` entry.
const LIST: &str = "leader.replication.throttled.replicas";
const TIMEOUT_MS: i32 = 5_000;

/// A change of one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Create(i32),
    Delete,
    /// Increases the partition count to this value.
    Extend(i32),
    /// Adds an entry to a list.
    Append(u8),
    Subtract(u8),
    /// Sends a Metadata request that auto-creates the topic.
    AutoCreate,
}

impl Change {
    fn api(self) -> (ApiKey, i16) {
        match self {
            Self::Create(_) => (ApiKey::CreateTopics, 7),
            Self::Delete => (ApiKey::DeleteTopics, 5),
            Self::Extend(_) => (ApiKey::CreatePartitions, 3),
            Self::Append(_) | Self::Subtract(_) => (ApiKey::IncrementalAlterConfigs, 1),
            Self::AutoCreate => (ApiKey::Metadata, 9),
        }
    }
}

fn send(host: &mut TestBroker, id: ConnectionId, name: &str, change: Change) {
    let (_, version) = change.api();
    match change {
        Change::Create(num_partitions) => {
            let topics = [CreatableTopic { name, num_partitions, replication_factor: 1, ..Default::default() }];
            let request =
                CreateTopicsRequest { topics: (&topics).into(), timeout_ms: TIMEOUT_MS, validate_only: false };
            host.send(id, version, &request)
        }
        Change::Delete => {
            let topic_names: &[&str] = &[name];
            let request = DeleteTopicsRequest {
                topic_names: topic_names.into(),
                timeout_ms: TIMEOUT_MS,
                ..DeleteTopicsRequest::default()
            };
            host.send(id, version, &request)
        }
        Change::Extend(count) => {
            let topics = [CreatePartitionsTopic { name, count, assignments: None }];
            let topics = (&topics).into();
            host.send(id, version, &CreatePartitionsRequest { topics, timeout_ms: TIMEOUT_MS, validate_only: false })
        }
        Change::Append(entry) | Change::Subtract(entry) => {
            let is_new = matches!(change, Change::Append(_));
            let config_operation = if is_new { APPEND_OPERATION } else { SUBTRACT_OPERATION };
            let value = format!("{entry}:1");
            let configs = [AlterableConfig { name: LIST, config_operation, value: Some(&value) }];
            let resource =
                AlterConfigsResource { resource_type: TOPIC_RESOURCE, resource_name: name, configs: (&configs).into() };
            let resources = [resource];
            let resources = (&resources).into();
            host.send(id, version, &IncrementalAlterConfigsRequest { resources, validate_only: false })
        }
        Change::AutoCreate => {
            let topics = [MetadataRequestTopic { name: Some(name), ..Default::default() }];
            let topics = Some((&topics).into());
            host.send(id, version, &MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() })
        }
    };
}

/// Returns the error code of the only topic in a response.
fn error(change: Change, reply: &[u8]) -> ErrorCode {
    let (api, version) = change.api();
    match api {
        ApiKey::CreateTopics => {
            decode::<CreateTopicsResponse<'_>>(api, version, reply).topics.first().unwrap().error_code
        }
        ApiKey::DeleteTopics => {
            decode::<DeleteTopicsResponse<'_>>(api, version, reply).responses.first().unwrap().error_code
        }
        ApiKey::CreatePartitions => {
            decode::<CreatePartitionsResponse<'_>>(api, version, reply).results.first().unwrap().error_code
        }
        ApiKey::IncrementalAlterConfigs => {
            decode::<IncrementalAlterConfigsResponse<'_>>(api, version, reply).responses.first().unwrap().error_code
        }
        _ => decode::<MetadataResponse<'_>>(api, version, reply).topics.first().unwrap().error_code,
    }
}

/// Sends all changes before any is durable and returns their error codes.
fn pipeline(host: &mut TestBroker, id: ConnectionId, name: &str, changes: &[Change]) -> Vec<ErrorCode> {
    for change in changes {
        send(host, id, name, *change);
    }
    assert_eq!(host.try_reply(id), None, "nothing is durable");
    host.commit();
    changes.iter().map(|change| error(*change, &host.reply(id))).collect()
}

/// The entries of the list.
fn list(host: &mut TestBroker, name: &str) -> BTreeSet<String> {
    let topic = host.image().topic_by_name(name).unwrap();
    let value = topic.configs().get(LIST).cloned().unwrap_or_default();
    value.split(',').filter(|entry| !entry.is_empty()).map(ToString::to_string).collect()
}

fn count(host: &mut TestBroker, name: &str) -> Option<usize> {
    host.image().topic_by_name(name).map(|topic| topic.partitions().len())
}

#[test]
fn pipelined_writes_see_earlier_writes() {
    const NONE: ErrorCode = ErrorCode::NONE;
    for shards in [1, 3] {
        let mut host = TestBroker::with_shards(shards, |_| {});
        let id = host.open(on_shard(shards as u16 - 1, 1));
        host.create_topic("t", 3, &[]);
        let changes = [Change::Extend(4), Change::Extend(5), Change::Extend(5), Change::Extend(6)];
        let responses = pipeline(&mut host, id, "t", &changes);
        assert_eq!(responses, [NONE, NONE, ErrorCode::INVALID_PARTITIONS, NONE]);
        assert_eq!(count(&mut host, "t"), Some(6));

        let changes = [Change::Delete, Change::Create(2), Change::Extend(3), Change::Create(1), Change::Append(7)];
        let responses = pipeline(&mut host, id, "t", &changes);
        assert_eq!(responses, [NONE, NONE, NONE, ErrorCode::TOPIC_ALREADY_EXISTS, NONE]);
        assert_eq!((count(&mut host, "t"), list(&mut host, "t").len()), (Some(3), 1));

        let changes = [Change::Delete, Change::Extend(9), Change::Create(1), Change::Delete, Change::Delete];
        let responses = pipeline(&mut host, id, "t", &changes);
        let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
        assert_eq!(responses, [NONE, unknown, NONE, NONE, unknown]);
        assert_eq!(count(&mut host, "t"), None);
        assert!(host.server().is_idle());
    }
}

#[test]
fn concurrent_appends_are_not_lost() {
    let mut host = TestBroker::with_shards(2, |_| {});
    host.create_topic("t", 1, &[]);
    let ids: Vec<_> = (0..20_u8).map(|number| host.open(on_shard(u16::from(number) % 2, number.into()))).collect();
    for (entry, id) in ids.iter().enumerate() {
        send(&mut host, *id, "t", Change::Append(entry as u8));
    }
    host.commit();
    for id in ids {
        assert_eq!(error(Change::Append(0), &host.reply(id)), ErrorCode::NONE);
    }
    assert_eq!(list(&mut host, "t").len(), 20);
}

#[test]
fn auto_creation_waits_for_pending_creation() {
    let mut host = TestBroker::new();
    let ids = [host.open(1), host.open(2), host.open(3)];
    let changes = [Change::Create(3), Change::AutoCreate, Change::AutoCreate];
    for (id, change) in ids.into_iter().zip(changes) {
        send(&mut host, id, "t", change);
        assert_eq!(host.try_reply(id), None);
    }
    assert_eq!(host.apply_metadata(), 1);
    for (id, change) in ids.into_iter().zip(changes) {
        assert_eq!(error(change, &host.reply(id)), ErrorCode::NONE);
    }
    assert_eq!(count(&mut host, "t"), Some(3));
}

#[test]
fn topics_of_one_request_commit_together() {
    let mut host = TestBroker::with_large_metadata();
    host.commit();
    let id = host.open(1);
    let names: Vec<String> = (0..1_000).map(|number| format!("t{number}")).collect();
    let topic = |name| CreatableTopic { name, num_partitions: 1, replication_factor: 1, ..CreatableTopic::default() };
    let topics: Vec<_> = names.iter().map(|name| topic(name.as_str())).collect();
    host.send(id, 7, &CreateTopicsRequest { topics: (&topics).into(), timeout_ms: TIMEOUT_MS, validate_only: false });
    assert!(host.step(), "one disk write suffices");
    let reply = host.reply(id);
    let response: CreateTopicsResponse<'_> = decode(ApiKey::CreateTopics, 7, &reply);
    assert_eq!(response.topics.iter().filter(|topic| topic.error_code.is_none()).count(), 1_000);
}

#[test]
fn write_that_times_out_in_the_queue_has_no_effect() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    host.create_topic("u", 1, &[]);
    let ids = [host.open(1), host.open(2)];
    let late = [(3, Change::Extend(2)), (4, Change::Create(1)), (5, Change::Delete)];
    let late = late.map(|(number, change)| (host.open(number), change));
    send(&mut host, ids[0], "t", Change::Append(1));
    for (id, change) in late {
        send(&mut host, id, "u", change);
    }
    // This API has no timeout, so the request stays queued.
    send(&mut host, ids[1], "u", Change::Append(2));
    host.advance_ms(TIMEOUT_MS as u64 - 1);
    assert!(late.iter().all(|(id, _)| host.try_reply(*id).is_none()));
    host.advance_ms(1);
    for (id, change) in late {
        assert_eq!(error(change, &host.reply(id)), ErrorCode::REQUEST_TIMED_OUT, "{change:?}");
    }
    host.commit();
    assert_eq!(error(Change::Append(1), &host.reply(ids[0])), ErrorCode::NONE);
    assert_eq!(error(Change::Append(2), &host.reply(ids[1])), ErrorCode::NONE);
    assert_eq!((count(&mut host, "u"), list(&mut host, "u").len()), (Some(1), 1));
    assert_eq!(host.server().size(), (5, 0, 0, 0));
}

#[test]
fn queue_time_counts_towards_the_timeout() {
    let mut host = TestBroker::new();
    let ids = [host.open(1), host.open(2)];
    send(&mut host, ids[0], "t", Change::Create(1));
    send(&mut host, ids[1], "u", Change::Create(1));
    host.advance_ms(3_000);
    while host.try_reply(ids[0]).is_none() {
        assert!(host.step());
    }
    host.advance_ms(1_999);
    assert_eq!(host.try_reply(ids[1]), None);
    host.advance_ms(1);
    assert_eq!(error(Change::Create(1), &host.reply(ids[1])), ErrorCode::REQUEST_TIMED_OUT);
    host.commit();
    assert_eq!(count(&mut host, "u"), Some(1), "a proposed change still commits");
    assert!(host.server().is_idle());
}

#[test]
fn connections_are_served_round_robin() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let busy = host.open(1);
    let other = host.open(2);
    for number in 0..limits::PIPELINED_REQUESTS_MAX + 5 {
        send(&mut host, busy, "t", Change::Append((number % 100) as u8));
    }
    send(&mut host, other, "t", Change::Append(200));
    let (_, delayed, queued, _) = host.server().size();
    assert!(delayed <= limits::PIPELINED_REQUESTS_MAX + 1 && queued <= delayed, "{delayed} {queued}");
    while host.try_reply(other).is_none() {
        assert!(host.step());
    }
    let completed = core::iter::from_fn(|| host.try_reply(busy)).count();
    assert!(completed <= 2, "{completed} writes completed first");
    host.commit();
    assert_eq!(list(&mut host, "t").len(), 101);
}

#[test]
fn disconnect_cancels_queued_write() {
    let mut host = TestBroker::new();
    let ids = [host.open(1), host.open(2), host.open(3)];
    for (id, name) in ids.into_iter().zip(["a", "b", "c"]) {
        send(&mut host, id, name, Change::Create(1));
    }
    host.disconnect(ids[0]);
    host.disconnect(ids[1]);
    host.commit();
    assert_eq!(error(Change::Create(1), &host.reply(ids[2])), ErrorCode::NONE);
    assert_eq!(["a", "b", "c"].map(|name| count(&mut host, name)), [Some(1), None, Some(1)]);
    assert_eq!(host.server().size(), (1, 0, 0, 0));
}

#[test]
fn shutdown_completes_queued_writes() {
    let mut host = TestBroker::with_shards(2, |_| {});
    let ids = [1, 2, 3, on_shard(1, 4), on_shard(1, 5), on_shard(1, 6)].map(|number| host.open(number));
    for id in ids {
        send(&mut host, id, &format!("t-{}", id.0), Change::Create(1));
    }
    host.stop_all();
    host.commit();
    for id in ids {
        assert_eq!(error(Change::Create(1), &host.reply(id)), ErrorCode::NONE);
    }
}

/// With a stalled disk, shutdown times out and starts no further write.
#[test]
fn shutdown_abandons_writes_after_timeout() {
    let mut host = TestBroker::new();
    let id = host.open(1);
    send(&mut host, id, "a", Change::Create(1));
    send(&mut host, id, "b", Change::AutoCreate);
    host.stop_all();
    host.advance_ms(60_000);
    assert_eq!(error(Change::Create(1), &host.reply(id)), ErrorCode::REQUEST_TIMED_OUT);
    host.restart();
    assert_eq!((count(&mut host, "a"), count(&mut host, "b")), (Some(1), None));
}

/// The expected state of a topic with a single writer.
#[derive(Debug, Default)]
struct Model {
    partitions: Option<i32>,
    entries: BTreeSet<u8>,
}

impl Model {
    fn change(&mut self, change: Change) -> ErrorCode {
        match (change, self.partitions) {
            (Change::Create(_), Some(_)) => return ErrorCode::TOPIC_ALREADY_EXISTS,
            (Change::Create(count), None) => self.partitions = Some(count),
            (_, None) => return ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            (Change::Extend(count), Some(before)) if count <= before => return ErrorCode::INVALID_PARTITIONS,
            (Change::Extend(count), _) => self.partitions = Some(count),
            (Change::Delete, _) => *self = Self::default(),
            (Change::Append(entry), _) => {
                self.entries.insert(entry);
            }
            (Change::Subtract(entry), _) => {
                self.entries.remove(&entry);
            }
            (Change::AutoCreate, _) => unreachable!("not generated by the strategy"),
        }
        ErrorCode::NONE
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A client changes its own topic.
    Own(usize, Change),
    /// A client adds its entry to the shared topic's list, or removes it.
    Shared(usize, bool),
    /// One disk operation completes.
    Disk,
    /// Messages from shard 0 to shard 1 are delayed.
    Hold,
    Release,
}

const CLIENTS: usize = 4;

fn step() -> impl Strategy<Value = Step> {
    let change = prop_oneof![
        (1..4).prop_map(Change::Create),
        Just(Change::Delete),
        (1..8).prop_map(Change::Extend),
        (0..3_u8).prop_map(Change::Append),
        (0..3_u8).prop_map(Change::Subtract),
    ];
    prop_oneof![
        8 => (0..CLIENTS, change).prop_map(|(client, change)| Step::Own(client, change)),
        3 => (0..CLIENTS, any::<bool>()).prop_map(|(client, adds)| Step::Shared(client, adds)),
        6 => Just(Step::Disk),
        1 => Just(Step::Hold),
        2 => Just(Step::Release),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Under any interleaving, responses match the serial model and no update is lost.
    #[test]
    fn writes_are_serializable(steps in proptest::collection::vec(step(), 1..80)) {
        let mut host = TestBroker::with_shards(2, |_| {});
        host.create_topic("shared", 1, &[]);
        let ids: Vec<_> = (0..CLIENTS).map(|client| host.open(on_shard(client as u16 % 2, client as u64))).collect();
        let names: Vec<_> = (0..CLIENTS).map(|client| format!("own{client}")).collect();
        let mut models: BTreeMap<usize, Model> = BTreeMap::new();
        let mut shared = BTreeSet::new();
        let mut expected = vec![vec![]; CLIENTS];
        for step in steps {
            match step {
                Step::Own(client, change) => {
                    send(&mut host, ids[client], &names[client], change);
                    expected[client].push((change, models.entry(client).or_default().change(change)));
                }
                Step::Shared(client, adds) => {
                    let entry = client as u8;
                    let change = if adds { Change::Append(entry) } else { Change::Subtract(entry) };
                    send(&mut host, ids[client], "shared", change);
                    expected[client].push((change, ErrorCode::NONE));
                    if adds { shared.insert(entry) } else { shared.remove(&entry) };
                }
                Step::Disk => {
                    host.step();
                }
                Step::Hold => host.delay_metadata_to(ShardId(1)),
                Step::Release => host.release_messages(),
            }
        }
        host.release_messages();
        host.commit();
        for (id, expected) in ids.iter().zip(expected) {
            for (change, code) in expected {
                prop_assert_eq!(error(change, &host.reply(*id)), code, "{:?}", change);
            }
        }
        let entries = |entries: &BTreeSet<u8>| entries.iter().map(|entry| format!("{entry}:1")).collect::<BTreeSet<_>>();
        prop_assert_eq!(list(&mut host, "shared"), entries(&shared));
        for (client, model) in models {
            prop_assert_eq!(count(&mut host, &names[client]), model.partitions.map(|count| count as usize));
            if model.partitions.is_some() {
                prop_assert_eq!(list(&mut host, &names[client]), entries(&model.entries));
            }
        }
        prop_assert_eq!(host.server().size(), (CLIENTS / 2, 0, 0, 0));
        prop_assert_eq!(host.server_of(1).size(), (CLIENTS / 2, 0, 0, 0));
    }
}
