//! Revocation while requests wait, fetch sessions, internal topics and the audit log. The decisions of each API are
//! tested in `tests/tests/broker/authorization`.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::io::LogLevel;
use corelog_base::types::{ConnectionId, ListenerId, Principal, Session, ShardId};
use corelog_metadata::MetadataRecord;
use corelog_wire::acl::{AclBinding, AclOperation, CLUSTER_NAME, PatternType, Permission, ResourceType};
use corelog_wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use corelog_wire::api::create_acls::{AclCreation, CreateAclsRequest, CreateAclsResponse};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::heartbeat::HeartbeatRequest;
use corelog_wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use corelog_wire::api::offset_commit::{OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::header::RequestHeader;

use crate::server::testing::{TestBroker, batch, decode, on_shard};

const DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;

/// Starts two shards with topic `t`, which has a partition on each. Alice may use it, and anonymous is a super user.
fn secured() -> TestBroker {
    let mut host = TestBroker::with_shards(2, |config| {
        config.set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer").unwrap();
        config.set("super.users", "User:root; User:ANONYMOUS").unwrap();
    });
    host.create_topic("t", 2, &[]);
    apply(&mut host, MetadataRecord::Acl(permission(ResourceType::Topic, "t")));
    host
}

fn permission(resource_type: ResourceType, name: &str) -> Arc<AclBinding> {
    let name = name.into();
    let principal = "User:alice".into();
    let host = "*".into();
    let pattern_type = PatternType::Literal;
    let operation = AclOperation::All;
    let permission = Permission::Allow;
    Arc::new(AclBinding { resource_type, pattern_type, name, principal, host, operation, permission })
}

fn apply(host: &mut TestBroker, record: MetadataRecord) {
    host.propose(&[record]);
    host.apply_metadata();
}

fn revoke(host: &mut TestBroker) {
    apply(host, MetadataRecord::RemoveAcl(permission(ResourceType::Topic, "t")));
}

fn log_in(host: &mut TestBroker, number: u64, user: &str) -> ConnectionId {
    let anonymous = Session::anonymous(([10, 0, 0, 1], 1).into(), ListenerId(0));
    host.open_session(ConnectionId(number), Session { principal: Principal::User(user.into()), ..anonymous });
    ConnectionId(number)
}

/// Sends a Fetch that names `partitions` partitions and waits for records.
fn send_fetch(host: &mut TestBroker, id: ConnectionId, partitions: i32, (session_id, session_epoch): (i32, i32)) {
    let partition = |partition| FetchPartition { partition, partition_max_bytes: 1 << 20, ..Default::default() };
    let partitions: Vec<_> = (0..partitions).map(partition).collect();
    let topics = [FetchTopic { topic: "t", partitions: (&partitions).into(), ..Default::default() }];
    let request = FetchRequest { max_wait_ms: 500, min_bytes: 1, topics: (&topics).into(), ..Default::default() };
    host.send(id, 12, &FetchRequest { session_id, session_epoch, ..request });
}

/// Returns the top-level error, the session id, and the error and presence of records of each partition.
fn fetched(host: &mut TestBroker, id: ConnectionId) -> (ErrorCode, i32, Vec<(ErrorCode, bool)>) {
    let reply = host.reply(id);
    let response: FetchResponse<'_> = decode(ApiKey::Fetch, 12, &reply);
    let partitions = response.responses.iter().flat_map(|topic| topic.partitions);
    let partitions = partitions.map(|it| (it.error_code, it.records.is_some_and(|records| !records.is_empty())));
    (response.error_code, response.session_id, partitions.collect())
}

fn produced(host: &mut TestBroker, id: ConnectionId) -> Vec<ErrorCode> {
    host.commit();
    let reply = host.reply(id);
    let response: ProduceResponse<'_> = decode(ApiKey::Produce, 9, &reply);
    response.responses.iter().flat_map(|topic| topic.partition_responses).map(|it| it.error_code).collect()
}

fn send_produce(host: &mut TestBroker, id: ConnectionId, client_id: &str, name: &str, partitions: i32) {
    let records = batch(&["v"]);
    let data: Vec<_> = (0..partitions).map(|index| PartitionProduceData { index, records: Some(&records) }).collect();
    let topics = [TopicProduceData { name, partition_data: (&data).into(), ..Default::default() }];
    let request = ProduceRequest { acks: -1, timeout_ms: 5_000, topic_data: (&topics).into(), ..Default::default() };
    let header =
        RequestHeader { request_api_key: 0, request_api_version: 9, correlation_id: 1, client_id: Some(client_id) };
    host.send_bytes(id, encode_request(&header, &request).unwrap().concat()[4..].to_vec());
}

fn take_audit_lines(host: &mut TestBroker) -> Vec<String> {
    host.tick();
    host.messages.drain(..).filter(|(level, _)| *level == LogLevel::Audit).map(|(_, line)| line).collect()
}

#[test]
fn waiting_fetch_gets_no_records_after_a_revocation() {
    for shard in [0, 1] {
        let mut host = secured();
        let alice = log_in(&mut host, on_shard(shard, 1), "alice");
        send_fetch(&mut host, alice, 2, (0, -1));
        assert!(host.try_reply(alice).is_none());
        revoke(&mut host);
        host.produce("t", 2, &batch(&["secret"]));
        host.advance_ms(500);
        assert_eq!(fetched(&mut host, alice).2, [(DENIED, false); 2]);
    }
}

#[test]
fn fetch_session_belongs_to_its_principal_and_honours_revocation() {
    let mut host = secured();
    host.produce("t", 2, &batch(&["v"]));
    let alice = log_in(&mut host, 1, "alice");
    let root = log_in(&mut host, 2, "root");
    send_fetch(&mut host, alice, 2, (0, 0));
    let (_, session, partitions) = fetched(&mut host, alice);
    assert_eq!(partitions, [(ErrorCode::NONE, true); 2]);

    send_fetch(&mut host, root, 0, (session, 1));
    assert_eq!(fetched(&mut host, root).0, ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
    // Nor can another principal close it.
    send_fetch(&mut host, root, 0, (session, -1));
    fetched(&mut host, root);

    revoke(&mut host);
    send_fetch(&mut host, alice, 0, (session, 1));
    assert_eq!(fetched(&mut host, alice), (ErrorCode::NONE, session, [(DENIED, false); 2].into()));
    apply(&mut host, MetadataRecord::Acl(permission(ResourceType::Topic, "*")));
    send_fetch(&mut host, alice, 0, (session, 2));
    assert_eq!(fetched(&mut host, alice).2, [(ErrorCode::NONE, true); 2]);
}

#[test]
fn owner_denies_a_produce_that_its_origin_allowed() {
    let mut host = secured();
    let alice = log_in(&mut host, on_shard(1, 1), "alice");
    let topic = host.image().topic_by_name("t").unwrap().id();
    host.delay_metadata_to(ShardId(1));
    host.propose(&[MetadataRecord::RemoveAcl(permission(ResourceType::Topic, "t"))]);
    host.tick();
    host.commit();
    send_produce(&mut host, alice, "test", "t", 2);
    host.release_messages();
    let local = host.shard().topology().initially_owns(topic, 1);
    let mut expected = [ErrorCode::NONE; 2];
    expected[usize::from(local)] = DENIED;
    assert_eq!(produced(&mut host, alice), expected);
    let log = host.partition(topic, local.into());
    assert_eq!(host.logs().log_end_offset(log).0, 0);
}

#[test]
fn admin_client_id_needs_cluster_action_for_internal_topics() {
    let mut host = secured();
    host.create_topic("__consumer_offsets", 1, &[]);
    let alice = log_in(&mut host, 1, "alice");
    for (expected, then) in [
        (DENIED, permission(ResourceType::Topic, "*")),
        (ErrorCode::INVALID_TOPIC_EXCEPTION, permission(ResourceType::Cluster, CLUSTER_NAME)),
        (ErrorCode::NONE, permission(ResourceType::Group, "*")),
    ] {
        send_produce(&mut host, alice, "__admin_client", "__consumer_offsets", 1);
        assert_eq!(produced(&mut host, alice), [expected]);
        apply(&mut host, MetadataRecord::Acl(then));
    }
}

#[test]
fn restores_and_dead_letters_need_more_than_alter_configs() {
    let mut host = secured();
    apply(&mut host, MetadataRecord::Acl(permission(ResourceType::Group, "g")));
    let alice = log_in(&mut host, 1, "alice");
    let set = |host: &mut TestBroker, resource_type, resource_name, name, value| {
        let configs = [AlterableConfig { name, config_operation: 0, value: Some(value) }];
        let resources = [AlterConfigsResource { resource_type, resource_name, configs: (&configs).into() }];
        let request = IncrementalAlterConfigsRequest { resources: (&resources).into(), validate_only: true };
        let reply = host.round_trip(alice, 1, &request);
        let response: IncrementalAlterConfigsResponse<'_> = decode(ApiKey::IncrementalAlterConfigs, 1, &reply);
        response.responses.first().unwrap().error_code
    };

    for expected in [[ErrorCode::CLUSTER_AUTHORIZATION_FAILED, DENIED], [ErrorCode::NONE; 2]] {
        let restore = set(&mut host, 2, "t", "corelog.remote.restore.from", "ASNFZ4mrze_-3LqYdlQyEA");
        let dead_letters = set(&mut host, 32, "g", "errors.deadletterqueue.topic.name", "dlq.t");
        assert_eq!([restore, dead_letters], expected);

        apply(&mut host, MetadataRecord::Acl(permission(ResourceType::Cluster, CLUSTER_NAME)));
        apply(&mut host, MetadataRecord::Acl(permission(ResourceType::Topic, "dlq.t")));
    }
}

#[test]
fn acls_beyond_one_log_entry_are_created_and_survive_a_restart() {
    let mut host = TestBroker::with(|config| {
        config.set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer").unwrap();
        config.set("allow.everyone.if.no.acl.found", "true").unwrap();
        config.set("corelog.metadata.journal.file.bytes", "8388608").unwrap();
    });
    let names: Vec<String> = (0..50).map(|number| format!("{number:030000}")).collect();
    let codes = AclCreation {
        resource_type: 3,
        resource_pattern_type: 3,
        operation: 3,
        permission_type: 3,
        ..Default::default()
    };
    let creations: Vec<_> =
        names.iter().map(|name| AclCreation { resource_name: name, principal: "User:a", host: "*", ..codes }).collect();
    let id = host.open(1);
    host.send(id, 3, &CreateAclsRequest { creations: (&creations).into() });
    assert!(host.try_reply(id).is_none(), "not durable yet");
    host.commit();
    let reply = host.reply(id);
    let results = decode::<CreateAclsResponse<'_>>(ApiKey::CreateAcls, 3, &reply).results;
    assert!(results.len() == 50 && results.iter().all(|it| it.error_code.is_none()));
    host.restart();
    assert_eq!(host.image().acls().iter().len(), 50);
}

#[test]
fn audit_log_escapes_text_and_hides_secrets() {
    let mut host = secured();
    let mallory = log_in(&mut host, 1, "m\" x=\n");
    let group = format!("g\nevent=login\u{1b}{}", "g".repeat(1_000));
    for _ in 0..2 {
        host.round_trip(mallory, 4, &HeartbeatRequest { group_id: &group, ..Default::default() });
    }
    let root = log_in(&mut host, 2, "root");
    let configs = [AlterableConfig { name: "log.retention.ms", config_operation: 0, value: Some("4711") }];
    let resources = [(4, ""), (2, "absent")].map(|(resource_type, resource_name)| AlterConfigsResource {
        resource_type,
        resource_name,
        configs: (&configs).into(),
    });
    host.send(root, 1, &IncrementalAlterConfigsRequest { resources: (&resources).into(), validate_only: false });
    host.commit();
    let mallory = r#"principal="User:m\" x=\n""#;
    let root = r#"principal="User:root""#;
    let from = "host=10.0.0.1 listener=PLAINTEXT";
    let name = format!(r#""g\nevent=login\u{{1b}}{}...""#, "g".repeat(242));
    assert_eq!(
        take_audit_lines(&mut host),
        [
            format!(r#"event=login {mallory} {from} mechanism="SSL""#),
            format!("event=denied {mallory} {from} api=Heartbeat operation=Read resource_type=Group name={name}"),
            format!(r#"event=login {root} {from} mechanism="SSL""#),
            format!(
                "event=change {root} {from} api=IncrementalAlterConfigs action=set_config broker=default \
                 key=\"log.retention.ms\" value=\"[hidden]\""
            ),
        ]
    );
}

#[test]
fn log_levels_are_audited_and_cannot_silence_the_audit_log() {
    let mut host = secured();
    let root = log_in(&mut host, 1, "root");
    let node = format!("{}", host.config().node_id);
    take_audit_lines(&mut host);
    let loggers = alloc::sync::Arc::new(corelog_base::config::Loggers::default());
    host.shard_mut(0).set_loggers(loggers.clone());
    for (name, value, validate_only, is_applied) in [
        ("corelog.audit", Some("INFO"), false, true),
        ("corelog.audit", Some("WARN"), false, false),
        // The level at startup is WARN.
        ("corelog.audit", None, false, false),
        ("root", Some("ERROR"), true, false),
        ("root", Some("ERROR"), false, true),
    ] {
        let configs = [AlterableConfig { name, config_operation: i8::from(value.is_none()), value }];
        let resources = [AlterConfigsResource { resource_type: 8, resource_name: &node, configs: (&configs).into() }];
        host.round_trip(root, 1, &IncrementalAlterConfigsRequest { resources: (&resources).into(), validate_only });
        let expected = format!("action=set_log_level logger={name:?} level={}", value.unwrap_or("default"));
        let lines = take_audit_lines(&mut host);
        assert!(lines.len() == usize::from(is_applied) && lines.iter().all(|it| it.ends_with(&expected)), "{lines:?}");
        assert_eq!(loggers.changed_level("audit"), Some(3));
    }
}

#[test]
fn audit_log_counts_denials_beyond_its_budget() {
    let mut host = secured();
    let mallory = log_in(&mut host, 1, "mallory");
    take_audit_lines(&mut host);
    for number in 0..1_010 {
        host.round_trip(mallory, 4, &HeartbeatRequest { group_id: &format!("g{number}"), ..Default::default() });
    }
    assert_eq!(take_audit_lines(&mut host).len(), 1_000);
    log_in(&mut host, 2, "mallory");
    assert_eq!(take_audit_lines(&mut host).len(), 1, "other events have their own budget");
    let alice = log_in(&mut host, 3, "alice");
    host.round_trip(alice, 4, &HeartbeatRequest { group_id: "g", ..Default::default() });
    assert_eq!(take_audit_lines(&mut host).len(), 2, "other clients have their own budget");
    host.advance_ms(10_000);
    assert_eq!(take_audit_lines(&mut host), ["event=suppressed kind=denied count=10"]);
    host.round_trip(mallory, 4, &HeartbeatRequest { group_id: "g0", ..Default::default() });
    assert_eq!(take_audit_lines(&mut host).len(), 1);
}

#[test]
fn changes_outside_the_metadata_are_audited() {
    let mut host = TestBroker::with(|config| config.log_dirs.data_dir = "/data".into());
    host.create_topic("t", 1, &[]);
    host.create_topic("__consumer_offsets", 1, &[]);
    let alice = log_in(&mut host, 1, "alice");
    take_audit_lines(&mut host);

    let topics = [AlterReplicaLogDirTopic { name: "t", partitions: (&[0]).into() }];
    let dirs = [AlterReplicaLogDir { path: "/data", topics: (&topics).into() }];
    host.round_trip(alice, 2, &AlterReplicaLogDirsRequest { dirs: (&dirs).into() });

    let partitions = [OffsetCommitRequestPartition::default()];
    let topics = [OffsetCommitRequestTopic { name: "t", partitions: (&partitions).into(), ..Default::default() }];
    for _ in 0..2 {
        host.send(alice, 8, &OffsetCommitRequest { group_id: "g", topics: (&topics).into(), ..Default::default() });
        host.commit();
        host.reply(alice);
    }
    for topic in ["t", "__consumer_offsets"] {
        send_produce(&mut host, alice, "__admin_client", topic, 1);
        assert_eq!(produced(&mut host, alice), [ErrorCode::NONE]);
    }

    let lines = take_audit_lines(&mut host);
    assert_eq!(
        Vec::from_iter(lines.iter().map(|line| line.split_once(" action=").unwrap().1)),
        [
            r#"move_replica topic="t" partition=0 log_dir="/data""#,
            r#"set_offsets resource_type=Group name="g""#,
            r#"write_internal_topic resource_type=Topic name="__consumer_offsets""#,
        ]
    );
}
