//! Resident memory of an idle broker, and the memory that waiting requests hold.

use std::net::Shutdown;
use std::process::Command;
use std::thread;

use corelog_tests::harness::broker::{Options, binary};
use corelog_tests::harness::client::{Client, batch_of_size, request_bytes};
use corelog_wire::api::api_versions::ApiVersionsRequest;
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};

#[test]
fn memory_touch_prefaults_tail_cache() {
    const MEMORY: u64 = 256 << 20;
    let resident = |touch: &str| {
        let options = Options::new().argument(&format!("--memory={MEMORY}")).set("corelog.memory.touch", touch);
        options.start().resident_bytes()
    };
    let prefaulted = resident("true");
    let lazy = resident("false");
    // The tail cache gets half of the budget.
    assert!(prefaulted > MEMORY / 2 && prefaulted < MEMORY, "{prefaulted} bytes of {MEMORY}");
    assert!(lazy < MEMORY / 2, "{lazy} bytes without a client");
}

#[test]
fn small_budgets_disable_huge_pages() {
    let has_huge_pages = |process_id: u32| {
        let status = std::fs::read_to_string(format!("/proc/{process_id}/status")).unwrap();
        status.contains("THP_enabled:\t1")
    };
    let inherited = has_huge_pages(std::process::id());

    for (memory, cores, expected) in [("512M", 1, false), ("1G", 5, false), ("1G", 1, inherited)] {
        let broker = Options::new().cores(cores).argument(&format!("--memory={memory}")).start();
        assert_eq!(has_huge_pages(broker.process_id()), expected, "{memory} on {cores} cores");
    }
}

#[test]
fn requests_after_long_polls_do_not_block_large_requests() {
    let broker = Options::new().cores(1).argument("--memory=64M").start();
    let mut producer = Client::connect(broker.address()).unwrap();
    assert!(producer.create_topic("t", 2).unwrap().is_none());

    let partitions = [FetchPartition::default()];
    let topics = [FetchTopic { topic: "t", partitions: (&partitions).into(), ..Default::default() }];
    let fetch = FetchRequest { max_wait_ms: i32::MAX, min_bytes: 1, topics: (&topics).into(), ..Default::default() };
    let name = "n".repeat(30_000);
    let large =
        ApiVersionsRequest { client_software_name: &name, client_software_version: &name, ..Default::default() };
    let small = request_bytes(1, 0, &ApiVersionsRequest::default());

    // The large request waits in the shard's input queue or, after another one, in the reactor.
    let mut clients = Vec::new();
    for between in [&[][..], &small] {
        let requests = [&small, &request_bytes(2, 4, &fetch), between, &request_bytes(3, 3, &large)].concat();
        for _ in 0..80 {
            let mut client = Client::connect(broker.address()).unwrap();
            client.send_bytes(&requests).unwrap();
            client.receive().unwrap();
            clients.push(client);
        }
        assert!(producer.produce("t", 1, Some(&batch_of_size(900_000))).unwrap().error.is_none());
    }
}

#[test]
fn throttled_producers_do_not_block_large_requests() {
    let broker = Options::new().cores(1).argument("--memory=64M").start();
    assert!(Client::connect(broker.address()).unwrap().create_topic("t", 1).unwrap().is_none());
    let mut quota = Command::new(binary());
    quota
        .args(["quota", "set", "client-id:test", "producer_byte_rate=100"])
        .env("CORELOG_BOOTSTRAP", broker.bootstrap());
    assert!(quota.status().unwrap().success());

    // The response to a connection's first request throttles it for hours, while the later ones arrive.
    let mut streams = Vec::new();
    for _ in 0..16 {
        let mut client = Client::connect(broker.address()).unwrap();
        let stream = client.stream().try_clone().unwrap();
        thread::spawn(move || {
            let batch = batch_of_size(900_000);
            while client.send_produce("t", 0, Some(&batch)).is_ok() {}
        });
        assert_eq!(stream.peek(&mut [0]).unwrap(), 1);
        streams.push(stream);
    }
    for stream in streams {
        stream.shutdown(Shutdown::Both).unwrap();
    }
}
