//! Prometheus metrics, checked against a known workload.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use corelog_tests::harness::broker::{Broker, Options, http_get};
use corelog_tests::harness::client::Client;
use corelog_tests::harness::{WAIT_MAX, poll};
use corelog_wire::api::api_versions::ApiVersionsRequest;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

const TOPIC: &str = "shown";
const PARTITIONS: i32 = 4;

/// Returns the HTTP status line and body.
fn get(address: SocketAddr, path: &str) -> (String, String) {
    let response = http_get(address, path).expect("response");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    (head.lines().next().expect("a status").to_owned(), body.to_owned())
}

/// The samples of `/metrics`, by name and labels.
fn samples(broker: &Broker) -> BTreeMap<String, f64> {
    let complete_page = || {
        let (status, page) = get(broker.metrics(), "/metrics");
        assert_eq!(status, "HTTP/1.1 200 OK");
        let is_stale = |line: &str| line.starts_with("corelog_shard_responding") && line.ends_with(" 0");
        (!page.lines().any(is_stale)).then_some(page)
    };
    let page = poll(WAIT_MAX, complete_page).expect("every shard responds");
    let sample = |line: &str| {
        let (name, value) = line.rsplit_once(' ').expect("a name and a value");
        (name.to_owned(), value.parse().expect("a number"))
    };
    page.lines().filter(|line| !line.starts_with('#')).map(sample).collect()
}

fn sum(samples: &BTreeMap<String, f64>, family: &str) -> f64 {
    let of_family = |name: &str| name.split('{').next() == Some(family);
    samples.iter().filter(|(name, _)| of_family(name)).map(|(_, value)| value).sum()
}

fn batch(records: usize) -> Vec<u8> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis();
    let mut builder = BatchBuilder::new();
    for _ in 0..records {
        // A current timestamp keeps retention from deleting the records.
        builder.append(&NewRecord { timestamp: now as i64, value: Some(&[7; 1_000]), ..Default::default() });
    }
    builder.build()
}

#[test]
fn metrics_match_workload() {
    for cores in [1, 2] {
        let mut broker = Options::new().cores(cores).argument("--memory").argument("128M").metrics().start();
        let mut client = Client::connect(broker.address()).expect("connect");
        assert!(client.create_topic(TOPIC, PARTITIONS).expect("response").is_none());
        let mut records = [0; PARTITIONS as usize];
        let mut bytes = [0; PARTITIONS as usize];
        for number in 0..20 {
            let partition = number % 3;
            let batch = batch(number + 1);
            let produced = client.produce(TOPIC, partition as i32, Some(&batch)).expect("response");
            assert!(produced.error.is_none());
            records[partition] += number + 1;
            bytes[partition] += batch.len();
        }
        let rejected = client.produce(TOPIC, 0, Some(b"no batch")).expect("response");
        assert!(!rejected.error.is_none());
        let unknown = client.produce("unknown", 0, Some(&batch(1))).expect("response");
        assert_eq!(unknown.error, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        let fetched = client.fetch(TOPIC, 1, 0, 1 << 20).expect("response");
        assert_eq!(fetched.records.len(), bytes[1]);
        let request =
            ApiVersionsRequest { client_software_name: "a", client_software_version: "1", ..Default::default() };
        client.send(3, &request).expect("send request");
        client.receive().expect("response");

        let scraped = samples(&broker);
        let all_records: usize = records.iter().sum();
        let all_bytes: usize = bytes.iter().sum();
        for (name, expected) in [
            ("kafka_server_brokertopicmetrics_messagesin_total", all_records),
            ("kafka_server_brokertopicmetrics_messagesin_total{topic=\"shown\"}", all_records),
            ("kafka_server_brokertopicmetrics_bytesin_total{topic=\"shown\"}", all_bytes),
            ("kafka_server_brokertopicmetrics_bytesout_total{topic=\"shown\"}", bytes[1]),
            ("kafka_server_brokertopicmetrics_totalproducerequests_total{topic=\"shown\"}", 21),
            ("kafka_server_brokertopicmetrics_failedproducerequests_total{topic=\"shown\"}", 1),
            ("kafka_log_log_logendoffset{topic=\"shown\",partition=\"2\"}", records[2]),
            ("kafka_log_log_size{topic=\"shown\",partition=\"2\"}", bytes[2]),
            ("kafka_topic_partition_current_offset{topic=\"shown\",partition=\"3\"}", 0),
            ("kafka_network_requestmetrics_requests_total{request=\"Produce\",version=\"9\"}", 22),
            ("kafka_network_requestmetrics_requests_total{request=\"Fetch\",version=\"11\"}", 1),
            ("kafka_network_requestmetrics_requests_total{request=\"ApiVersions\",version=\"3\"}", 1),
            ("kafka_network_requestmetrics_totaltimems_count{request=\"Produce\"}", 22),
            ("corelog_request_seconds_bucket{le=\"+Inf\",request=\"Produce\"}", 22),
            ("kafka_server_replicamanager_partitioncount", PARTITIONS as usize),
            ("kafka_controller_kafkacontroller_activecontrollercount", 1),
            ("kafka_controller_kafkacontroller_globaltopiccount", 1),
            ("kafka_controller_kafkacontroller_globalpartitioncount", PARTITIONS as usize),
            ("corelog_phase{phase=\"serving\"}", 1),
            ("corelog_partitions_omitted", 0),
        ] {
            assert_eq!(scraped.get(name), Some(&(expected as f64)), "{cores} cores: {name}");
        }
        for (family, expected) in [
            // The control plane has the last reactor.
            ("corelog_shard_responding", cores as f64 + 1.0),
            ("kafka_server_socket_server_metrics_connection_count", 1.0),
            ("corelog_shard_partitions", PARTITIONS.into()),
            ("corelog_shard_tail_hits_total", 1.0),
            ("corelog_shard_disk_full", 0.0),
        ] {
            assert_eq!(sum(&scraped, family), expected, "{cores} cores: {family}");
        }
        // Each batch was awaited before the next, so each had a commit of its own.
        assert!(sum(&scraped, "corelog_shard_commits_total") >= 20.0);
        assert!(sum(&scraped, "corelog_shard_commit_seconds_count") >= 20.0);
        assert!(sum(&scraped, "corelog_shard_commit_seconds_sum") > 0.0);
        assert!(sum(&scraped, "corelog_shard_journal_written_bytes_total") > all_bytes as f64);
        assert!(sum(&scraped, "corelog_shard_dirty_bytes") == all_bytes as f64);
        assert!(sum(&scraped, "corelog_shard_cpu_seconds_total") > 0.0);
        assert!(sum(&scraped, "corelog_shard_ring_enters_total") > 20.0);
        let p99 = "kafka_network_requestmetrics_totaltimems{request=\"Produce\",quantile=\"0.99\"}";
        assert!(scraped[p99] > 0.0 && scraped[p99] < 30_000.0);
        assert!(scraped["process_resident_memory_bytes"] > 1e6);

        // Counters are monotonic. The quorum's maximum latencies are gauges, although their names end in `_total`.
        client.fetch(TOPIC, 0, 0, 1 << 20).expect("response");
        let next = samples(&broker);
        let is_counter = |name: &str| {
            name.split('{')
                .next()
                .is_some_and(|family| family.ends_with("_total") && !family.ends_with("_latency_max_total"))
        };
        for (name, before) in scraped.iter().filter(|(name, _)| is_counter(name)) {
            assert!(next[name] >= *before, "{name} fell from {before} to {}", next[name]);
        }
        assert_eq!(next["kafka_network_requestmetrics_requests_total{request=\"Fetch\",version=\"11\"}"], 2.0);
        assert_eq!(get(broker.metrics(), "/readyz").1, "ready\n");
        drop(client);
        assert!(broker.stop().success());

        // A restart resets the counters but not the log sizes.
        broker.restart();
        let again = samples(&broker);
        assert_eq!(again["kafka_log_log_size{topic=\"shown\",partition=\"2\"}"], bytes[2] as f64);
        assert_eq!(again["kafka_server_brokertopicmetrics_bytesin_total"], 0.0);
        assert!(broker.stop().success());
    }
}

#[test]
fn evicted_records_count_as_cache_miss() {
    let mut broker = Options::new().cores(1).argument("--memory").argument("64M").metrics().start();
    let mut client = Client::connect(broker.address()).expect("connect");
    assert!(client.create_topic(TOPIC, 1).expect("response").is_none());
    let oversized = batch(1_100);
    let batch = batch(900);
    assert_eq!(client.produce(TOPIC, 0, Some(&oversized)).expect("response").error, ErrorCode::MESSAGE_TOO_LARGE);
    // Overflow the tail cache, which gets half of the budget.
    for _ in 0..(48 << 20) / batch.len() {
        assert!(client.produce(TOPIC, 0, Some(&batch)).expect("response").error.is_none());
    }
    let before = samples(&broker);
    let read = client.fetch(TOPIC, 0, 0, 1 << 20).expect("response").records.len() as f64;
    let after = samples(&broker);
    assert_eq!(after["kafka_server_brokertopicmetrics_bytesrejected_total"], oversized.len() as f64);
    let delta = |name| sum(&after, name) - sum(&before, name);
    assert_eq!((delta("corelog_shard_tail_hits_total"), delta("corelog_shard_tail_misses_total")), (0.0, 1.0));
    assert_eq!(delta("corelog_shard_segment_read_bytes_total"), read);
    assert_eq!(after["kafka_server_brokertopicmetrics_bytesout_total"], read);
    let memory = |purpose| after[&format!("corelog_shard_memory_bytes{{shard=\"0\",purpose=\"{purpose}\"}}")];
    let tail_max = sum(&after, "corelog_shard_tail_capacity_bytes");
    assert!(memory("tail") > tail_max / 2.0 && memory("tail") < tail_max + f64::from(4 << 20), "{}", memory("tail"));
    let used = "corelog_shard_journal_used_bytes";
    let capacity = "corelog_shard_journal_capacity_bytes";
    assert!(sum(&after, used) > 0.0 && sum(&after, used) <= sum(&after, capacity));
    assert!(broker.stop().success());
}

#[test]
fn consumer_group_lag() {
    for cores in [1, 2] {
        let mut broker = Options::new().cores(cores).argument("--memory").argument("128M").metrics().start();
        let mut client = Client::connect(broker.address()).expect("connect");
        assert!(client.create_topic(TOPIC, PARTITIONS).expect("response").is_none());
        for partition in 0..PARTITIONS {
            assert!(client.produce(TOPIC, partition, Some(&batch(20))).expect("response").error.is_none());
        }
        assert_eq!(sum(&samples(&broker), "corelog_shard_groups"), 0.0);
        client.await_coordinator("watched").unwrap();
        for (partition, offset) in [(0, 5), (1, 20), (3, 0)] {
            client.commit_offset("watched", TOPIC, partition, offset);
        }
        let scraped = samples(&broker);
        for (name, expected) in [
            ("kafka_consumergroup_members{consumergroup=\"watched\"}", Some(0.0)),
            ("kafka_consumergroup_lag{consumergroup=\"watched\",topic=\"shown\",partition=\"0\"}", Some(15.0)),
            ("kafka_consumergroup_lag{consumergroup=\"watched\",topic=\"shown\",partition=\"1\"}", Some(0.0)),
            ("kafka_consumergroup_lag{consumergroup=\"watched\",topic=\"shown\",partition=\"2\"}", None),
            ("kafka_consumergroup_lag{consumergroup=\"watched\",topic=\"shown\",partition=\"3\"}", Some(20.0)),
            (
                "kafka_consumergroup_current_offset{consumergroup=\"watched\",topic=\"shown\",partition=\"0\"}",
                Some(5.0),
            ),
            ("corelog_group_state{consumergroup=\"watched\",state=\"Empty\"}", Some(1.0)),
            ("corelog_groups_omitted", Some(0.0)),
        ] {
            assert_eq!(scraped.get(name).copied(), expected, "{cores} cores: {name}");
        }
        assert_eq!(sum(&scraped, "corelog_shard_groups"), 1.0);
        assert!(broker.stop().success());
    }
}
