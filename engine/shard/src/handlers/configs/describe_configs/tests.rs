//! DescribeConfigs tests.

use alloc::string::{String, ToString};
use alloc::vec;

use corelog_base::config::{BROKER_KEYS, TOPIC_KEYS};
use corelog_metadata::MetadataRecord;
use corelog_metadata::ids::BrokerId;
use corelog_wire::api_key::ApiKey;

use super::*;
use crate::server::testing::{NODE_ID, TestBroker, decode};

fn resource(resource_type: i8, resource_name: &str) -> DescribeConfigsResource<'_> {
    DescribeConfigsResource { resource_type, resource_name, configuration_keys: None }
}

fn request<'a>(resources: &'a [DescribeConfigsResource<'a>]) -> DescribeConfigsRequest<'a> {
    DescribeConfigsRequest { resources: resources.into(), include_synonyms: false, include_documentation: false }
}

#[test]
fn every_version_describes_topics_and_this_broker() {
    let mut host = TestBroker::with(|config| config.set("message.max.bytes", "2000").unwrap());
    host.create_topic("t", 1, &[("retention.ms", "5")]);
    let id = host.open(1);
    let node = NODE_ID.to_string();
    let resources = [resource(TOPIC_RESOURCE, "t"), resource(BROKER_RESOURCE, &node)];
    for version in 1..=4 {
        let detailed_request = DescribeConfigsRequest {
            include_synonyms: true,
            include_documentation: version >= 3,
            ..request(&resources)
        };
        let reply = host.round_trip(id, version, &detailed_request);
        let response: DescribeConfigsResponse<'_> = decode(ApiKey::DescribeConfigs, version, &reply);
        let results: Vec<_> = response.results.iter().collect();
        assert_eq!(results.len(), 2);
        assert!(results.iter().all(|result| result.error_code.is_none() && result.error_message.is_none()));
        assert_eq!((results[0].resource_type, results[0].resource_name), (TOPIC_RESOURCE, "t"));
        assert_eq!((results[1].resource_type, results[1].resource_name), (BROKER_RESOURCE, node.as_str()));
        assert_eq!(results[0].configs.len(), TOPIC_KEYS.len());
        assert!(results[1].configs.len() > 300 && results[1].configs.len() > BROKER_KEYS.len());
        let find = |index: usize, name: &str| results[index].configs.iter().find(|row| row.name == name).unwrap();
        let own = find(0, "retention.ms");
        assert_eq!((own.value, own.config_source, own.read_only, own.is_sensitive), (Some("5"), 1, false, false));
        let inherited = find(0, "max.message.bytes");
        assert_eq!((inherited.value, inherited.config_source), (Some("2000"), 4));
        let synonyms: Vec<_> = inherited.synonyms.iter().map(|place| (place.name, place.value, place.source)).collect();
        assert_eq!(synonyms, [("message.max.bytes", Some("2000"), 4), ("message.max.bytes", Some("1048588"), 5)]);
        assert_eq!(find(0, "cleanup.policy").config_source, 5);
        let of_broker = find(1, "message.max.bytes");
        assert_eq!((of_broker.value, of_broker.config_source, of_broker.read_only), (Some("2000"), 4, false));
        assert!(find(1, "num.partitions").read_only);
        let ignored = find(1, "num.io.threads");
        assert_eq!((ignored.value, ignored.config_source, ignored.read_only), (Some("8"), 5, false));
        assert_eq!(find(1, "ssl.key.password").value, None);
        assert!(find(1, "ssl.key.password").is_sensitive);
        assert_eq!(find(1, "broker.rack").value, None);
        if version >= 3 {
            assert_eq!((own.config_type, find(0, "cleanup.policy").config_type), (LONG_TYPE, LIST_TYPE));
            assert!(own.documentation.is_some_and(|text| text.contains("removed")));
            assert!(ignored.documentation.is_some_and(|text| text.ends_with("no effect in this version of Corelog.")));
            assert_eq!(find(1, "ssl.key.password").config_type, PASSWORD_TYPE);
            assert_eq!(find(1, "ssl.engine.factory.class").config_type, CLASS_TYPE);
            assert_eq!(find(1, "transaction.state.log.replication.factor").config_type, SHORT_TYPE);
        }
    }
}

#[test]
fn lists_synonyms_and_hides_secrets() {
    let mut host = TestBroker::with(|config| {
        config.set("message.max.bytes", "2000").unwrap();
        config.set("ssl.key.password", "hush").unwrap();
    });
    host.create_topic("t", 1, &[("max.message.bytes", "5000")]);
    let key = "message.max.bytes".to_string();
    let set = [
        MetadataRecord::BrokerConfig { key: key.clone(), value: Some("3000".to_string()) },
        MetadataRecord::PerBrokerConfig { broker_id: BrokerId(NODE_ID), key, value: Some("4000".to_string()) },
        MetadataRecord::PerBrokerConfig {
            broker_id: BrokerId(NODE_ID + 1),
            key: "num.io.threads".to_string(),
            value: Some("99".to_string()),
        },
    ];
    host.propose(&set);
    host.apply_metadata();
    let id = host.open(1);
    let node = NODE_ID.to_string();
    let resources = [resource(TOPIC_RESOURCE, "t"), resource(BROKER_RESOURCE, &node), resource(BROKER_RESOURCE, "")];
    let detailed_request = DescribeConfigsRequest { include_synonyms: true, ..request(&resources) };
    let reply = host.round_trip(id, 4, &detailed_request);
    let response: DescribeConfigsResponse<'_> = decode(ApiKey::DescribeConfigs, 4, &reply);
    let results: Vec<_> = response.results.iter().collect();
    let synonyms_of = |index: usize, name: &str| {
        let row = results[index].configs.iter().find(|row| row.name == name).unwrap();
        row.synonyms.iter().map(|place| (place.value.unwrap().to_string(), place.source)).collect::<Vec<_>>()
    };
    let all = [("5000", 1), ("4000", 2), ("3000", 3), ("2000", 4), ("1048588", 5)];
    let all: Vec<_> = all.iter().map(|(value, source)| (value.to_string(), *source)).collect();
    assert_eq!(synonyms_of(0, "max.message.bytes"), all);
    assert_eq!(synonyms_of(1, "message.max.bytes"), all[1..]);
    assert_eq!(synonyms_of(1, "num.io.threads"), [("8".to_string(), 5)]);
    let cluster_wide: Vec<_> = results[2].configs.iter().map(|row| (row.name, row.value, row.config_source)).collect();
    assert_eq!(cluster_wide, [("message.max.bytes", Some("3000"), 3)]);
    assert_eq!(synonyms_of(2, "message.max.bytes"), all[2..3]);
    let secret = results[1].configs.iter().find(|row| row.name == "ssl.key.password").unwrap();
    assert_eq!((secret.value, secret.config_source, secret.is_sensitive), (None, 4, true));
    assert!(secret.synonyms.iter().all(|place| place.value.is_none()));
    assert!(!reply.windows(4).any(|bytes| bytes == b"hush"));
}

#[test]
fn filters_by_key() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    let keys = ["segment.bytes", "no.such.key", "retention.ms"];
    let some = DescribeConfigsResource { configuration_keys: Some((&keys).into()), ..resource(TOPIC_RESOURCE, "t") };
    let none = DescribeConfigsResource { configuration_keys: Some((&[]).into()), ..resource(TOPIC_RESOURCE, "t") };
    let resources = [some, none];
    let reply = host.round_trip(id, 4, &request(&resources));
    let response: DescribeConfigsResponse<'_> = decode(ApiKey::DescribeConfigs, 4, &reply);
    let results: Vec<_> = response.results.iter().collect();
    let names: Vec<_> = results[0].configs.iter().map(|row| row.name).collect();
    assert_eq!(names, ["retention.ms", "segment.bytes"]);
    assert!(results[0].configs.iter().all(|row| row.synonyms.is_empty() && row.documentation.is_none()));
    assert_eq!(results[1].configs.len(), TOPIC_KEYS.len(), "an empty list selects all keys");
}

#[test]
fn resources_fail_independently() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    let node = NODE_ID.to_string();
    let cases = [
        (TOPIC_RESOURCE, "none", ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, false),
        (TOPIC_RESOURCE, "not/a/name", ErrorCode::INVALID_TOPIC_EXCEPTION, false),
        (TOPIC_RESOURCE, "", ErrorCode::INVALID_TOPIC_EXCEPTION, false),
        (TOPIC_RESOURCE, "t", ErrorCode::NONE, true),
        (BROKER_RESOURCE, "99", ErrorCode::INVALID_REQUEST, false),
        (BROKER_RESOURCE, "one", ErrorCode::INVALID_REQUEST, false),
        (BROKER_RESOURCE, "", ErrorCode::NONE, false),
        (BROKER_LOGGER_RESOURCE, node.as_str(), ErrorCode::NONE, true),
        (BROKER_LOGGER_RESOURCE, "", ErrorCode::INVALID_REQUEST, false),
        (16, "metrics", ErrorCode::NONE, true),
        (16, "", ErrorCode::INVALID_REQUEST, false),
        (32, "group", ErrorCode::NONE, true),
        (32, "", ErrorCode::INVALID_REQUEST, false),
        (0, "x", ErrorCode::INVALID_REQUEST, false),
    ];
    let resources: Vec<_> = cases.iter().map(|(kind, name, ..)| resource(*kind, name)).collect();
    let reply = host.round_trip(id, 4, &request(&resources));
    let response: DescribeConfigsResponse<'_> = decode(ApiKey::DescribeConfigs, 4, &reply);
    let rows: Vec<_> = response
        .results
        .iter()
        .map(|one| (one.resource_type, one.resource_name, one.error_code, !one.configs.is_empty()))
        .collect();
    assert_eq!(rows, cases);
    assert!(response.results.iter().all(|one| one.error_code.is_none() == one.error_message.is_none()));
}

#[test]
fn response_size_is_limited() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    let keys = ["corelog.migration.source"];
    let long = "x".repeat(32_000);
    host.create_topic("long", 1, &[(keys[0], &long)]);
    let fit = limits::DESCRIBED_BYTES_MAX / (long.len() + 100);
    let one = DescribeConfigsResource { configuration_keys: Some((&keys).into()), ..resource(TOPIC_RESOURCE, "long") };
    host.send(id, 4, &request(&vec![one; fit + 20]));
    host.finish_jobs();
    assert_eq!(host.jobs_run, 1);
    let reply = host.reply(id);
    let response: DescribeConfigsResponse<'_> = decode(ApiKey::DescribeConfigs, 4, &reply);
    let errors: Vec<ErrorCode> = response.results.iter().map(|one| one.error_code).collect();
    assert!(errors[..fit].iter().all(|error| error.is_none()));
    assert_eq!(errors.last(), Some(&ErrorCode::INVALID_REQUEST));
    let many: Vec<String> = (0..=limits::REQUEST_ENTRIES_MAX).map(|index| index.to_string()).collect();
    let resources: Vec<_> = many.iter().map(|name| resource(BROKER_RESOURCE, name)).collect();
    host.send(id, 4, &request(&resources));
    assert!(host.closed.contains(&id));
}
