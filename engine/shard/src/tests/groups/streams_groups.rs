//! Streams groups (KIP-1071). "Kafka 4.4.0" marks behaviour that was observed with raw requests on that broker.

use alloc::format;
use alloc::sync::Arc;

use corelog_coordinator::group::state::heartbeat_protocol::Protocol;
use corelog_coordinator::group::state::heartbeat_protocol::records::RecordKey;
use corelog_coordinator::group::state::streams::{Streams, StreamsGroup, TopologyKey};
use corelog_wire::acl::{AclBinding, AclOperation, PatternType, Permission, ResourceType};
use corelog_wire::api::streams_group_describe::{StreamsGroupDescribeRequest, StreamsGroupDescribeResponse};
use corelog_wire::api::streams_group_heartbeat::{StreamsGroupHeartbeatRequest as Request, *};
use corelog_wire::api::streams_group_topology_description_update::*;
use corelog_wire::array::Array;
use corelog_wire::consumer_offsets::heartbeat_protocol::HeartbeatGroupKey;

use super::members::{self, Fixture};
use super::*;

const ALL: &[i32] = &[0, 1, 2, 3];

fn array<T>(items: Vec<T>) -> Array<'static, T> {
    (&*items.leak()).into()
}

fn internal(name: &'static str, partitions: i32) -> TopicInfo<'static> {
    TopicInfo { name, partitions, ..Default::default() }
}

fn reading(topics: &[&'static str]) -> Subtopology<'static> {
    Subtopology { subtopology_id: "0", source_topics: array(topics.into()), ..Default::default() }
}

fn stateful() -> Subtopology<'static> {
    Subtopology { state_changelog_topics: array(vec![internal("log", 0)]), ..reading(&["t"]) }
}

fn beat(member_id: &'static str, member_epoch: i32) -> Request<'static> {
    Request { group_id: "g", member_id, member_epoch, ..Default::default() }
}

/// Reports tasks of subtopology 0.
fn owning(member_id: &'static str, epoch: i32, active: &[i32], standby: &[i32]) -> Request<'static> {
    let [active_tasks, standby_tasks, warmup_tasks] = [active, standby, &[]].map(|it| {
        let tasks = TaskIds { subtopology_id: "0", partitions: array(it.into()) };
        Some(if it.is_empty() { Array::EMPTY } else { array(vec![tasks]) })
    });
    Request { active_tasks, standby_tasks, warmup_tasks, ..beat(member_id, epoch) }
}

fn join_with(member_id: &'static str, subtopologies: &[Subtopology<'static>]) -> Request<'static> {
    let topology = Some(Topology { epoch: 0, subtopologies: array(subtopologies.into()) });
    Request { rebalance_timeout_ms: 10_000, topology, process_id: Some(member_id), ..owning(member_id, 0, &[], &[]) }
}

fn join(member_id: &'static str) -> Request<'static> {
    join_with(member_id, &[stateful()])
}

/// Returns a broker without assignment delays that has the topics `t` and `log`.
fn fixture(settings: &[(&str, &str)]) -> Fixture {
    let immediate = [("group.streams.initial.rebalance.delay.ms", "0"), ("group.streams.assignment.interval.ms", "0")];
    let mut it = Fixture::with(1, &[&immediate[..], settings].concat());
    it.host.create_topic("log", 4, &[]);
    it
}

fn send_as(it: &mut Fixture, version: i16, request: &Request<'_>) -> StreamsGroupHeartbeatResponse<'static> {
    decode(ApiKey::StreamsGroupHeartbeat, version, it.call(version, request).leak())
}

fn send(it: &mut Fixture, request: &Request<'_>) -> StreamsGroupHeartbeatResponse<'static> {
    send_as(it, 1, request)
}

fn codes(response: StreamsGroupHeartbeatResponse<'_>) -> Vec<i8> {
    assert_eq!(response.error_code, ErrorCode::NONE, "{response:?}");
    response.status.unwrap().iter().map(|it| it.status_code).collect()
}

/// Sends a heartbeat and checks the member epoch and the active and standby partitions.
#[track_caller]
fn expect(it: &mut Fixture, request: &Request<'_>, epoch: i32, active: &[i32], standby: &[i32]) {
    let response = send(it, request);
    let tasks = [response.active_tasks, response.standby_tasks];
    let tasks = tasks.map(|it| it.map(|it| it.iter().flat_map(|it| it.partitions).collect::<Vec<_>>()));
    assert_eq!((response.member_epoch, tasks), (epoch, [Some(active.into()), Some(standby.into())]), "{response:?}");
}

fn describe(it: &mut Fixture) -> corelog_wire::api::streams_group_describe::DescribedGroup<'static> {
    let request = StreamsGroupDescribeRequest {
        group_ids: (&["g"]).into(),
        include_topology_description: true,
        ..Default::default()
    };
    let response: StreamsGroupDescribeResponse<'_> =
        decode(ApiKey::StreamsGroupDescribe, 1, it.call(1, &request).leak());
    response.groups.first().unwrap()
}

fn partition_count(it: &mut Fixture, name: &str) -> Option<usize> {
    it.host.image().topic_by_name(name).map(|topic| topic.partitions().len())
}

/// Kafka 4.4.0.
#[test]
fn assignment_waits_for_the_initial_delay_and_the_interval() {
    let mut it = Fixture::new();
    let join = |id| join_with(id, &[reading(&["t"])]);
    let first = send(&mut it, &join("a"));
    assert_eq!((first.member_epoch, codes(first)), (1, vec![ASSIGNMENT_DELAYED]));
    assert_eq!((first.acceptable_recovery_lag, first.task_offset_interval_ms), (10_000, 60_000));
    assert!(!first.topology_description_required);
    it.advance_ms(2_999);
    let old = send_as(&mut it, 0, &beat("a", 1));
    assert_eq!((old.acceptable_recovery_lag_legacy, codes(old)), (0, vec![ASSIGNMENT_DELAYED]));
    it.advance_ms(1);
    expect(&mut it, &beat("a", 1), 2, ALL, &[]);
    assert_eq!(it.states("streams"), ["Stable"]);
    assert_eq!(codes(send(&mut it, &join("b"))), [ASSIGNMENT_DELAYED]);
    assert_eq!(it.states("streams"), ["Assigning"]);
}

/// Kafka 4.4.0: the statuses, and the changelog's partition count and cleanup policy.
#[test]
fn group_is_not_ready_until_its_topics_exist() {
    for shards in [1, 2, 3] {
        let mut it = Fixture::with(shards, &[("group.streams.initial.rebalance.delay.ms", "0")]);
        let topology = Subtopology { source_topics: array(vec!["later"]), ..stateful() };
        assert_eq!(codes(send(&mut it, &join_with("a", &[topology]))), [MISSING_SOURCE_TOPICS]);
        assert_eq!(it.states("streams"), ["NotReady"]);
        it.host.create_topic("later", 3, &[]);
        it.advance_ms(1_000);
        assert_eq!(codes(send(&mut it, &beat("a", 2))), [MISSING_INTERNAL_TOPICS]);
        it.advance_ms(1_000);
        assert_eq!(partition_count(&mut it, "log"), Some(3));
        assert!(it.host.image().topic_by_name("log").unwrap().configs().is_empty());
        expect(&mut it, &beat("a", 3), 4, &[0, 1, 2], &[]);
    }
}

#[test]
fn repartition_topics_follow_their_sources_and_copartition_groups() {
    let mut it = fixture(&[]);
    it.host.create_topic("two", 2, &[]);
    let group = |sources: &[i16], repartitioned: &[i16]| {
        let source_topics = array(sources.into());
        let repartition_source_topics = array(repartitioned.into());
        array(vec![CopartitionGroup { source_topics, repartition_source_topics, ..Default::default() }])
    };
    let part =
        |subtopology_id, sources: &[&'static str], inputs: &[TopicInfo<'static>], sinks: &[&'static str]| Subtopology {
            subtopology_id,
            repartition_source_topics: array(inputs.into()),
            repartition_sink_topics: array(sinks.into()),
            ..reading(sources)
        };
    let topic_configs = array(vec![KeyValue { key: "cleanup.policy", value: "compact" }]);
    let state_changelog_topics = array(vec![TopicInfo { topic_configs, ..internal("state", 0) }]);
    let topology = [
        Subtopology { state_changelog_topics, ..part("3", &[], &[internal("second", 0), internal("fixed", 7)], &[]) },
        part("0", &["t", "two"], &[], &["first", "joined", "fixed"]),
        part("1", &[], &[internal("first", 0)], &["second"]),
        Subtopology { copartition_groups: group(&[0], &[0]), ..part("2", &["two"], &[internal("joined", 0)], &[]) },
    ];
    send(&mut it, &join_with("a", &topology));
    let counts = ["first", "second", "joined", "fixed", "state"].map(|name| partition_count(&mut it, name));
    assert_eq!(counts, [4, 4, 2, 7, 7].map(Some));
    assert_eq!(it.host.image().topic_by_name("state").unwrap().configs()["cleanup.policy"], "compact");
    assert_eq!(send(&mut it, &beat("a", 2)).active_tasks.unwrap().iter().flat_map(|it| it.partitions).count(), 17);
    let last = describe(&mut it).topology.unwrap().subtopologies.unwrap().iter().last().unwrap();
    assert_eq!(last.state_changelog_topics.first().unwrap().partitions, 7);

    for (group_id, subtopology) in [
        ("unequal", Subtopology { copartition_groups: group(&[0, 1], &[]), ..reading(&["t", "two"]) }),
        ("changelog", Subtopology { source_topics: array(vec!["two"]), ..stateful() }),
        ("huge", part("0", &[], &[internal("huge", i32::MAX)], &[])),
    ] {
        let response = send(&mut it, &Request { group_id, ..join_with("a", &[subtopology]) });
        assert_eq!(codes(response), [INCORRECTLY_PARTITIONED_TOPICS], "{group_id}");
    }
}

#[test]
fn creation_errors_are_reported_and_acls_apply() {
    let authorizer = ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
    let mut it = fixture(&[authorizer, ("allow.everyone.if.no.acl.found", "true")]);
    let acl = |resource_type, name: &str, operation| {
        let principal = "User:*".into();
        let host = "*".into();
        let name = name.into();
        let pattern_type = PatternType::Literal;
        let permission = Permission::Allow;
        MetadataRecord::Acl(Arc::new(AclBinding {
            resource_type,
            pattern_type,
            name,
            principal,
            host,
            operation,
            permission,
        }))
    };
    let topic = ResourceType::Topic;
    let describe_only = AclOperation::Describe;
    it.host.propose(&[acl(ResourceType::Cluster, "kafka-cluster", describe_only), acl(topic, "denied", describe_only)]);
    it.host.propose(&[acl(topic, "hidden", AclOperation::Create)]);
    it.host.commit();
    assert_eq!(
        send(&mut it, &join_with("a", &[reading(&["hidden"])])).error_code,
        ErrorCode::TOPIC_AUTHORIZATION_FAILED
    );
    let topics =
        vec![internal("allowed", 0), internal("denied", 0), TopicInfo { replication_factor: 9, ..internal("wide", 0) }];
    let response =
        send(&mut it, &join_with("a", &[Subtopology { state_changelog_topics: array(topics), ..stateful() }]));
    let detail = response.status.unwrap().first().unwrap().status_detail;
    assert!(detail.contains("; Unauthorized to CREATE on topics denied.; Creation failed: wide ("), "{detail}");
    assert_eq!(["allowed", "denied", "wide"].map(|name| partition_count(&mut it, name)), [Some(4), None, None]);
    it.host.propose(&[acl(topic, "t", AclOperation::Create)]);
    it.host.commit();
    assert_eq!(describe(&mut it).error_code, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
}

/// Kafka 4.4.0: a regular expression and a changed topology.
#[test]
fn invalid_requests_change_nothing() {
    let mut it = fixture(&[]);
    let sources = array(vec![5]);
    let base = reading(&["t"]);
    let cycle = Subtopology {
        repartition_source_topics: array(vec![internal("r", 0)]),
        repartition_sink_topics: array(vec!["r"]),
        ..reading(&[])
    };
    let groups = array(vec![CopartitionGroup { source_topics: sources, ..Default::default() }]);
    for topology in [
        vec![base, base],
        vec![cycle],
        vec![reading(&[])],
        vec![reading(&["a b"])],
        vec![reading(&[OFFSETS_TOPIC])],
        vec![Subtopology { copartition_groups: groups, ..base }],
        vec![Subtopology { state_changelog_topics: array(vec![internal("log", 4)]), ..base }],
    ] {
        assert_eq!(
            send(&mut it, &join_with("a", &topology)).error_code,
            ErrorCode::STREAMS_INVALID_TOPOLOGY,
            "{topology:?}"
        );
    }
    assert_eq!(describe(&mut it).error_code, ErrorCode::GROUP_ID_NOT_FOUND);
    expect(&mut it, &join("a"), 2, ALL, &[]);
    let before = describe(&mut it);
    for request in [
        join_with("b", &[base]),
        Request {
            group_id: "new",
            ..join_with("b", &[Subtopology { source_topic_regex: array(vec!["t.*"]), ..base }])
        },
        Request { topology: None, ..join("b") },
        Request { member_epoch: 2, ..join("a") },
        Request { warmup_tasks: None, ..owning("a", 2, ALL, &[]) },
        owning("a", 2, &[-1], &[]),
        owning("a", 2, &[4], &[]),
    ] {
        assert_eq!(send(&mut it, &request).error_code, ErrorCode::INVALID_REQUEST, "{request:?}");
    }
    assert_eq!(send(&mut it, &beat("a", 3)).error_code, ErrorCode::FENCED_MEMBER_EPOCH);
    assert_eq!(it.send(&members::join("c")), Err(ErrorCode::GROUP_ID_NOT_FOUND));
    assert_eq!(describe(&mut it), before);
}

#[test]
fn tasks_are_handed_over_and_survive_restarts() {
    let mut it = fixture(&[("group.streams.num.standby.replicas", "1")]);
    expect(&mut it, &join("a"), 2, ALL, &[]);
    expect(&mut it, &join("b"), 3, &[], &[0, 1]);
    expect(&mut it, &beat("a", 2), 2, &[0, 1], &[2, 3]);
    let before = describe(&mut it);
    assert_eq!(
        (before.group_state, before.assignor_name, before.topology_description_status),
        ("Reconciling", Some("sticky"), 1)
    );
    it.restart();
    assert_eq!(describe(&mut it), before);
    // Only a member that reports other tasks than its own gets the assignment again.
    expect(&mut it, &owning("b", 3, &[], &[]), 3, &[], &[0, 1]);
    assert!(send(&mut it, &owning("b", 3, &[], &[0, 1])).active_tasks.is_none());
    expect(&mut it, &owning("a", 2, &[0, 1], &[]), 3, &[0, 1], &[2, 3]);
    expect(&mut it, &beat("b", 3), 3, &[2, 3], &[0, 1]);
    assert_eq!(it.states("streams"), ["Stable"]);
    // An earlier epoch is valid only for tasks that have been active since then.
    assert_eq!(
        (it.commit(9, "a", 2, &[0]), it.commit(9, "a", 2, &[2])),
        (ErrorCode::NONE, ErrorCode::STALE_MEMBER_EPOCH)
    );
    assert_eq!((it.delete(), it.delete_offset()), (ErrorCode::NON_EMPTY_GROUP, ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC));
    it.set_group_config("streams.num.standby.replicas", "0");
    expect(&mut it, &beat("a", 3), 3, &[0, 1], &[]);
    it.advance_ms(45_000);
    assert_eq!((it.delete_offset(), it.delete()), (ErrorCode::NONE, ErrorCode::NONE));
    it.restart();
    expect(&mut it, &join_with("a", &[reading(&["t"])]), 2, ALL, &[]);
}

/// Returns a stable group in epoch 3. Member `a` runs tasks 0 and 1, `b` the others, and each is the other's standby.
fn pair_with_standbys() -> Fixture {
    let mut it = fixture(&[("group.streams.num.standby.replicas", "1")]);
    expect(&mut it, &join("a"), 2, ALL, &[]);
    expect(&mut it, &join("b"), 3, &[], &[0, 1]);
    expect(&mut it, &beat("a", 2), 2, &[0, 1], &[2, 3]);
    assert!(send(&mut it, &beat("b", 3)).active_tasks.is_none(), "the demotion is unconfirmed");

    assert_eq!(send(&mut it, &owning("a", 2, &[0, 1], &[2, 3])).member_epoch, 3);
    expect(&mut it, &beat("b", 3), 3, &[2, 3], &[0, 1]);
    it
}

/// Kafka 4.4.0.
#[test]
fn tasks_change_their_role_in_one_assignment() {
    let mut it = pair_with_standbys();
    send(&mut it, &beat("a", -1));
    expect(&mut it, &beat("b", 3), 4, ALL, &[]);
    assert_eq!(it.states("streams"), ["Stable"]);
}

#[test]
fn member_that_missed_a_promotion_is_not_fenced() {
    let mut it = pair_with_standbys();
    send(&mut it, &beat("a", -1));
    send(&mut it, &beat("b", 3));
    expect(&mut it, &owning("b", 3, &[2, 3], &[0, 1]), 4, ALL, &[]);
}

#[test]
fn standby_is_kept_until_the_active_task_is_released() {
    let mut it = fixture(&[("group.streams.num.standby.replicas", "2")]);
    expect(&mut it, &join("a"), 2, ALL, &[]);
    send(&mut it, &join("b"));
    let joined = send(&mut it, &join("c"));
    let standbys: Vec<_> = joined.standby_tasks.unwrap().iter().flat_map(|it| it.partitions).collect();
    assert_eq!(standbys.len(), 3);

    // One of these standbys is now to become active, but `a` still runs every task.
    send(&mut it, &beat("b", -1));
    let waiting = send(&mut it, &owning("c", 4, &[], &standbys));
    assert_eq!((waiting.member_epoch, waiting.standby_tasks), (5, None));

    assert_eq!(send(&mut it, &owning("a", 2, &[], &[])).member_epoch, 5);
    expect(&mut it, &beat("c", 5), 5, &[2, 3], &[0, 1]);
}

#[test]
fn a_process_never_holds_a_task_twice() {
    let mut it = fixture(&[("group.streams.num.standby.replicas", "1")]);
    expect(&mut it, &join("a"), 2, ALL, &[]);
    expect(&mut it, &join("b"), 3, &[], &[0, 1]);
    send(&mut it, &beat("a", -1));
    // `b` keeps its active tasks, and `c` gets those for which `b` has yet to close the standby.
    expect(&mut it, &Request { process_id: Some("b"), ..join("c") }, 5, &[], &[]);
    send(&mut it, &owning("b", 3, &[], &[]));
    expect(&mut it, &beat("c", 5), 5, &[0, 1], &[]);
}

/// Kafka 4.4.0.
#[test]
fn static_members_and_task_offsets_work_in_both_versions() {
    for version in [0, 1] {
        let mut it = fixture(&[]);
        let instance = |request| Request { instance_id: Some("i"), process_id: Some("p"), ..request };
        send_as(&mut it, version, &instance(join("a")));
        assert_eq!(send_as(&mut it, version, &instance(join("b"))).error_code, ErrorCode::UNRELEASED_INSTANCE_ID);
        assert_eq!(send_as(&mut it, version, &instance(beat("a", -2))).member_epoch, -2);
        expect(&mut it, &instance(join("b")), 2, ALL, &[]);
        let offsets = array(vec![TaskOffset { subtopology_id: "0", partition: 1, offset: 5 }]);
        send_as(&mut it, version, &Request { task_offsets: Some(offsets), ..beat("b", 2) });
        assert_eq!(describe(&mut it).members.first().unwrap().task_offsets, offsets);
    }
}

/// Kafka 4.4.0: the status for missing tags.
#[test]
fn statuses_report_tags_stale_topologies_and_shutdown() {
    let mut it = fixture(&[("group.streams.rack.aware.assignment.tags", "zone")]);
    let newer = join("a").topology.map(|it| Topology { epoch: 1, ..it });
    assert_eq!(codes(send(&mut it, &Request { topology: newer, ..join("a") })), [MISSING_CLIENT_TAGS]);
    assert_eq!(codes(send_as(&mut it, 0, &beat("a", 2))), [0; 0]);
    let tagged = |request| Request { client_tags: Some(array(vec![KeyValue { key: "zone", value: "x" }])), ..request };
    assert_eq!(codes(send(&mut it, &tagged(join("b")))), [STALE_TOPOLOGY]);
    send(&mut it, &Request { shutdown_application: true, ..beat("b", -1) });
    assert_eq!(codes(send_as(&mut it, 0, &beat("a", 2))), [SHUTDOWN_APPLICATION]);
    send(&mut it, &beat("a", -1));
    assert_eq!(codes(send(&mut it, &tagged(join("c")))), [STALE_TOPOLOGY]);
}

/// Kafka 4.4.0.
#[test]
fn group_without_endpoints_lists_none() {
    assert!(send(&mut fixture(&[]), &join("a")).partitions_by_user_endpoint.is_none());
}

/// Kafka 4.4.0.
#[test]
fn disabled_protocol_is_unsupported() {
    let mut it = fixture(&[("group.coordinator.rebalance.protocols", "classic")]);
    assert_eq!(send(&mut it, &Request { group_id: "", ..join("a") }).error_code, ErrorCode::UNSUPPORTED_VERSION);
}

#[test]
fn endpoints_are_sent_when_they_change() {
    let mut it = fixture(&[]);
    let listed = |response: StreamsGroupHeartbeatResponse<'_>| {
        let entries = response.partitions_by_user_endpoint?.iter();
        Some(
            entries
                .map(|it| {
                    format!(
                        "{} {:?}",
                        it.user_endpoint.port,
                        it.active_partitions.first().map(|it| it.partitions.len())
                    )
                })
                .collect::<Vec<_>>(),
        )
    };
    let at = |port, request| Request { user_endpoint: Some(Endpoint { host: "h", port }), ..request };
    let first = send(&mut it, &at(1, join("a")));
    assert_eq!(listed(first).unwrap(), ["1 Some(4)"]);
    let known = |request| Request { endpoint_information_epoch: first.endpoint_information_epoch, ..request };
    it.restart();
    assert_eq!(listed(send(&mut it, &known(beat("a", 2)))), None);
    send(&mut it, &at(2, join("b")));
    assert_eq!(listed(send(&mut it, &known(owning("a", 2, &[0, 1], &[])))).unwrap(), ["1 Some(2)", "2 None"]);
}

/// The values that Kafka 4.4.0 wrote for a group of one member, in hexadecimal.
#[test]
fn records_of_kafka_4_4_0_are_loaded_and_reproduced() {
    let hex =
        |text: &str| (0..text.len() / 2).map(|at| u8::from_str_radix(&text[2 * at..][..2], 16).unwrap()).collect();
    let records = [
        (17, None, "000000000002e701e8315583a3d102000400000000011902156e756d2e7374616e6462792e7265706c69636173023000"),
        (19, Some("m"), "0000000002630b2f3132372e302e302e31000075300000000002700102680050000100"),
        (21, Some("m"), "000002023003000000000000000100010100"),
        (22, Some("m"), "0000000000020000000101020230030000000000000001010009030000000200000002010101010100"),
        (23, None, "000000000000020230020573672d7401020773672d6c6f6700000000000002026b027600000101010000"),
    ];
    let mut group = StreamsGroup::new("g".into());
    let key = |record_type, name| HeartbeatGroupKey { record_type, group: "g", name };
    for (record_type, name, value) in records {
        let value: Vec<u8> = hex(value);
        Streams::restore(&mut group, key(record_type, name), &value).unwrap();
    }
    let id = || Arc::from("m");
    let keys = [
        RecordKey::Group,
        RecordKey::Member(id()),
        RecordKey::Target(id()),
        RecordKey::Current(id()),
        RecordKey::Other(TopologyKey),
    ];
    for (key, (.., value)) in keys.iter().zip(records) {
        assert_eq!(Streams::encode(&group, key).unwrap(), Some(hex(value)), "{key:?}");
    }
}

/// Kafka 4.4.0 without a plugin.
#[test]
fn topology_descriptions_are_not_stored() {
    let reply =
        fixture(&[]).call(0, &StreamsGroupTopologyDescriptionUpdateRequest { group_id: "g", ..Default::default() });
    let response: StreamsGroupTopologyDescriptionUpdateResponse<'_> =
        decode(ApiKey::StreamsGroupTopologyDescriptionUpdate, 0, &reply);
    assert_eq!(response.error_code, ErrorCode::UNSUPPORTED_VERSION);
}
