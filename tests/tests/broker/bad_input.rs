//! Input validation and resource limits: memory stays bounded, other clients are served, and no invalid data is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use corelog_tests::harness::broker::{Broker, Options, new_work_dir};
use corelog_tests::harness::client::{Client, Fetched, WAIT_MAX, decode, request_bytes};
use corelog_tests::sim::random::Random;
use corelog_wire::api::api_versions::ApiVersionsRequest;
use corelog_wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use corelog_wire::api::metadata::MetadataRequest;
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

const TOPIC: &str = "ordinary";
const CREATE_VERSION: i16 = 4;
const METADATA_VERSION: i16 = 9;
/// `--memory` for each core.
const MEMORY_MIB: u32 = 64;
/// `--memory` plus the fixed process overhead.
const RESIDENT_MAX: u64 = (2 * MEMORY_MIB as u64 + 128) << 20;
/// Latency bound for a well-behaved client. Generous, because the machine may be loaded.
const LATENCY_MAX: Duration = Duration::from_secs(20);

/// Options with the minimum memory budget.
fn options(cores: u32) -> Options {
    let memory = format!("{}M", MEMORY_MIB * cores);
    Options::new()
        .cores(cores)
        .argument("--memory")
        .argument(&memory)
        .set("corelog.journal.file.bytes", "16777216")
        .environment("RUST_LOG", "info")
}

fn start(cores: u32) -> Broker {
    let broker = options(cores).start();
    let mut client = connect(broker.address());
    assert!(client.create_topic(TOPIC, 2).expect("response").is_none());
    broker
}

fn connect(address: SocketAddr) -> Client {
    Client::connect(address).expect("connect")
}

fn batch(values: &[&[u8]], compression: Compression) -> Vec<u8> {
    let mut builder = BatchBuilder::new().compression(compression, None);
    for value in values {
        builder.append(&NewRecord { timestamp: 1, value: Some(value), ..Default::default() });
    }
    builder.build()
}

/// Recomputes the batch CRC.
fn with_crc(mut batch: Vec<u8>) -> Vec<u8> {
    let crc = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch
}

/// Fetches, retrying on retriable errors.
fn fetch(address: SocketAddr, partition: i32, offset: i64) -> Fetched {
    let start = Instant::now();
    loop {
        let fetched = connect(address).fetch(TOPIC, partition, offset, 1 << 20).expect("response");
        if !fetched.error.is_retriable() || start.elapsed() >= LATENCY_MAX {
            return fetched;
        }
    }
}

/// Asserts that a produce and a fetch complete within [`LATENCY_MAX`].
fn assert_serving(address: SocketAddr) {
    let start = Instant::now();
    let mut client = connect(address);
    let produced = client.produce(TOPIC, 1, Some(&batch(&[b"ordinary"], Compression::None))).expect("response");
    assert!(produced.error.is_none(), "{produced:?}");
    let fetched = fetch(address, 1, produced.base_offset);
    assert!(fetched.error.is_none() && !fetched.records.is_empty(), "{fetched:?}");
    assert!(start.elapsed() < LATENCY_MAX, "served only after {:?}", start.elapsed());
}

/// Asserts that partition 0 ends at `end`, memory is bounded, and the broker serves requests and stops cleanly.
fn assert_healthy_and_stop(mut broker: Broker, end: i64) {
    assert_serving(broker.address());
    let fetched = connect(broker.address()).fetch(TOPIC, 0, 0, 1 << 20).expect("response");
    assert_eq!((fetched.error.code(), fetched.high_watermark), (0, end));
    let resident = broker.resident_bytes();
    println!("resident: {} KiB", resident / 1024);
    assert!(resident < RESIDENT_MAX, "{resident} bytes are resident");
    assert!(broker.stop().success(), "clean shutdown");
    assert!(!broker.stderr().contains("panicked"), "{}", broker.stderr());
}

/// Every case on one core, and on two.
macro_rules! on_one_and_two_cores {
($($(#[$attribute:meta])* $case:ident)*) => {
        mod on_one_core {
            $(#[test] $(#[$attribute])* fn $case() { super::$case(1) })*
        }
        mod on_two_cores {
            $(#[test] $(#[$attribute])* fn $case() { super::$case(2) })*
        }
    };
}

on_one_and_two_cores! {
    malformed_frames_close_connection
    invalid_batches_are_rejected
    decompressed_size_limit_is_enforced
    request_size_limit_is_enforced
    pipelined_responses_are_ordered
    #[ignore = "full tier"] slow_readers_use_bounded_memory
    #[ignore = "full tier"] idle_connections_stay_open
    second_broker_fails_to_start
    shutdown_completes_in_flight_requests
    #[ignore = "full tier"] topic_creation_backpressure
    unwritable_stderr_is_not_fatal
}

fn malformed_frames_close_connection(cores: u32) {
    let broker = start(cores);
    let good = request_bytes(7, 3, &ApiVersionsRequest { client_software_name: "x", ..Default::default() });
    let mut random = Random::new(1);
    let mut bad: Vec<Vec<u8>> = vec![
        (-1_i32).to_be_bytes().to_vec(),
        i32::MIN.to_be_bytes().to_vec(),
        i32::MAX.to_be_bytes().to_vec(),
        0_i32.to_be_bytes().to_vec(),
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        // Unknown APIs and versions.
        frame(&[0x7f, 0xff, 0, 0, 0, 0, 0, 1, 0xff, 0xff]),
        frame(&[0xff, 0xff, 0, 0, 0, 0, 0, 1, 0xff, 0xff]),
        frame(&[0, 0, 0x7f, 0xff, 0, 0, 0, 1, 0xff, 0xff, 0]),
        frame(&[0, 1, 0xff, 0xff, 0, 0, 0, 1, 0xff, 0xff, 0]),
        // Array counts that are negative or exceed the remaining bytes: Metadata v1, ListOffsets v1, Produce v3.
        frame(&[0, 3, 0, 1, 0, 0, 0, 1, 0xff, 0xff, 0, 0, 0, 9]),
        frame(&[0, 3, 0, 1, 0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xfe]),
        frame(&[0, 2, 0, 1, 0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0, 0, 0, 9]),
        frame(&[0, 0, 0, 3, 0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff, 0, 1, 0, 0, 0, 9, 0, 0, 0, 9]),
        // Client ID length past the end of the frame.
        frame(&[0, 18, 0, 0, 0, 0, 0, 1, 0x7f, 0xff]),
    ];
    for _ in 0..100 {
        let length = 8 + random.below(300);
        let bytes: Vec<u8> = (0..length).map(|_| random.next_u64() as u8).collect();
        bad.push(frame(&[&[0x40], bytes.as_slice()].concat()));
    }
    for bytes in &bad {
        let mut client = connect(broker.address());
        client.send_bytes(bytes).expect("send request");
        client.stream().shutdown(Shutdown::Write).expect("half closed");
        assert!(client.is_closed_by_broker(), "{bytes:x?}");
    }
    // Every truncation of a valid request.
    for length in 0..good.len() {
        let mut client = connect(broker.address());
        client.send_bytes(&good[..length]).expect("send request");
        client.stream().shutdown(Shutdown::Write).expect("half closed");
        assert!(client.is_closed_by_broker(), "after {length} bytes");
    }
    let stderr = broker.stderr_when(|stderr| stderr.contains("closing the connection"));
    assert!(stderr.contains("closing the connection"), "{stderr}");
    assert_healthy_and_stop(broker, 0);
}

fn frame(body: &[u8]) -> Vec<u8> {
    [&i32::try_from(body.len()).expect("in range").to_be_bytes(), body].concat()
}

fn invalid_batches_are_rejected(cores: u32) {
    let broker = start(cores);
    let good = batch(&[b"one", b"two", b"three"], Compression::None);
    let changed = |at: usize, bytes: &[u8]| {
        let mut batch = good.clone();
        batch[at..at + bytes.len()].copy_from_slice(bytes);
        batch
    };
    let mut cases: Vec<(&str, Option<Vec<u8>>)> = vec![
        ("null records", None),
        ("no records", Some(Vec::new())),
        ("a corrupt value", Some(changed(good.len() - 3, b"X"))),
        ("a wrong CRC", Some(changed(17, &[1, 2, 3, 4]))),
        ("magic 0", Some(changed(16, &[0]))),
        ("magic 1", Some(changed(16, &[1]))),
        ("magic 3", Some(changed(16, &[3]))),
        ("a negative length", Some(changed(8, &(-5_i32).to_be_bytes()))),
        ("a length past the end", Some(changed(8, &1_000_i32.to_be_bytes()))),
        ("a short length", Some(changed(8, &49_i32.to_be_bytes()))),
        ("a wrong last offset delta", Some(with_crc(changed(23, &7_i32.to_be_bytes())))),
        ("a negative last offset delta", Some(with_crc(changed(23, &(-1_i32).to_be_bytes())))),
        ("a wrong count", Some(with_crc(changed(57, &2_i32.to_be_bytes())))),
        ("a count that is too high", Some(with_crc(changed(57, &100_i32.to_be_bytes())))),
        ("a negative count", Some(with_crc(changed(57, &(-1_i32).to_be_bytes())))),
        ("a zero count", Some(with_crc(changed(57, &0_i32.to_be_bytes())))),
        ("unknown compression", Some(with_crc(changed(21, &7_i16.to_be_bytes())))),
        ("uncompressed data marked as gzip", Some(with_crc(changed(21, &1_i16.to_be_bytes())))),
        ("a control batch", Some(with_crc(changed(21, &0x20_i16.to_be_bytes())))),
        // The first record: length, attributes, timestamp delta, offset delta, key length, value length.
        ("a negative record length", Some(with_crc(changed(61, &[0x01])))),
        ("a wrong offset delta", Some(with_crc(changed(64, &[0x0a])))),
        ("a wrong value length", Some(with_crc(changed(66, &[0x7e])))),
        ("a negative value length", Some(with_crc(changed(66, &[0x05])))),
        ("two batches", Some([good.clone(), good.clone()].concat())),
        ("trailing bytes", Some([good.clone(), vec![0; 5]].concat())),
    ];
    for length in [1, 11, 12, 16, 17, 60, 61, good.len() - 1] {
        cases.push(("truncated", Some(good[..length].to_vec())));
    }
    for (case, records) in &cases {
        let mut client = connect(broker.address());
        let produced = client.produce(TOPIC, 0, records.as_deref()).unwrap_or_else(|error| panic!("{case}: {error}"));
        assert!(!produced.error.is_none(), "{case}: {produced:?}");
        let fetched = client.fetch(TOPIC, 0, 0, 1 << 20).expect("the connection stays open");
        assert_eq!(fetched.high_watermark, 0, "{case} was stored");
    }
    // Control: the unmodified batch is accepted.
    let produced = connect(broker.address()).produce(TOPIC, 0, Some(&good)).expect("response");
    assert!(produced.error.is_none(), "{produced:?}");
    assert_healthy_and_stop(broker, 3);
}

fn decompressed_size_limit_is_enforced(cores: u32) {
    let broker = options(cores).set("max.decompressed.message.bytes", "4096").start();
    let mut client = connect(broker.address());
    assert!(client.create_topic(TOPIC, 2).unwrap().is_none());
    for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
        for (size, accepted) in [(4_000, true), (4_200, false)] {
            let produced = client.produce(TOPIC, 0, Some(&batch(&[&vec![b'x'; size]], codec))).unwrap();
            assert_eq!(produced.error.is_none(), accepted, "{codec}, {size} bytes: {produced:?}");
        }
    }
    assert_healthy_and_stop(broker, 4);
}

/// Requests above the limit are rejected. Those within it may exceed the small memory budget without blocking others.
fn request_size_limit_is_enforced(cores: u32) {
    const LIMIT: i32 = 2 << 20;
    let broker = options(cores).set("socket.request.max.bytes", &LIMIT.to_string()).start();
    assert!(connect(broker.address()).create_topic(TOPIC, 2).unwrap().is_none());
    let begin_request = |length: i32| {
        let mut client = connect(broker.address());
        client.send_bytes(&length.to_be_bytes()).unwrap();
        client
    };
    assert!(begin_request(LIMIT + 1).is_closed_by_broker());
    corelog_tests::harness::wait_until("the log names the limit", || {
        broker.stderr().contains("socket.request.max.bytes")
    });

    let mut pending: Vec<_> = (0..=(MEMORY_MIB << 20) * cores / LIMIT as u32).map(|_| begin_request(LIMIT)).collect();
    for client in &mut pending {
        // The broker may already have closed the connection to reclaim memory.
        let _ = client.send_bytes(&[0; 60_000]);
    }
    for _ in 0..20 {
        assert_serving(broker.address());
    }
    assert!(broker.resident_bytes() < RESIDENT_MAX, "{} bytes are resident", broker.resident_bytes());
    drop(pending);
    assert_healthy_and_stop(broker, 0);
}

fn pipelined_responses_are_ordered(cores: u32) {
    const REQUESTS: i32 = 10_000;
    let broker = start(cores);
    let mut client = connect(broker.address());
    let mut writer = client.stream().try_clone().expect("a second handle");
    let writing = std::thread::spawn(move || {
        for id in 1..=REQUESTS {
            let request = request_bytes(id, 0, &ApiVersionsRequest::default());
            std::io::Write::write_all(&mut writer, &request).expect("send request");
        }
    });
    for id in 1..=REQUESTS {
        let frame = client.receive().expect("response");
        assert_eq!(frame[..4], id.to_be_bytes());
        if id % 1000 == 0 {
            assert_serving(broker.address());
        }
    }
    writing.join().expect("all sent");
    assert_healthy_and_stop(broker, 0);
}

fn slow_readers_use_bounded_memory(cores: u32) {
    let broker = start(cores);
    let mut client = connect(broker.address());
    let value = vec![7; 900_000];
    let big = batch(&[&value], Compression::None);
    for _ in 0..60 {
        assert!(client.produce(TOPIC, 0, Some(&big)).expect("response").error.is_none());
    }
    let mut slow = Vec::new();
    for _ in 0..30 {
        let mut client = connect(broker.address());
        for offset in 0..20 {
            client.send_fetch(TOPIC, 0, offset, 50 << 20, 0).expect("send request");
        }
        slow.push(client);
    }
    // Half-closed clients can still read, so their responses stay buffered.
    for _ in 0..60 {
        let mut client = connect(broker.address());
        for offset in 0..20 {
            client.send_fetch(TOPIC, 0, offset, 50 << 20, 0).expect("send request");
        }
        client.stream().shutdown(Shutdown::Write).expect("half closed");
        slow.push(client);
    }
    for number in 0..20 {
        assert_serving(broker.address());
        // Segment reads must make progress too.
        let start = Instant::now();
        let fetched = fetch(broker.address(), 0, number);
        assert!(fetched.error.is_none() && fetched.records.len() > 900_000, "{:?}", fetched.error);
        assert!(start.elapsed() < LATENCY_MAX, "served only after {:?}", start.elapsed());
        assert!(broker.resident_bytes() < RESIDENT_MAX, "{} bytes are resident", broker.resident_bytes());
    }
    drop(slow);
    assert_healthy_and_stop(broker, 60);
}

fn unwritable_stderr_is_not_fatal(cores: u32) {
    let mut broker = options(cores).after("exec 2>/dev/full").start();
    for _ in 0..3 {
        let mut client = connect(broker.address());
        client.send_bytes(b"GET / HTTP/1.0\r\n\r\n").expect("send request");
        assert!(client.receive().is_err(), "HTTP must be rejected");
    }
    assert!(connect(broker.address()).create_topic(TOPIC, 2).expect("response").is_none());
    assert_serving(broker.address());
    assert!(broker.stop().success(), "clean shutdown");
}

fn idle_connections_stay_open(cores: u32) {
    // The client sockets count against this process's limit.
    let (_, hard) = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE).expect("a limit");
    nix::sys::resource::setrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE, hard, hard).expect("raised");
    let broker = start(cores);
    let count = usize::try_from(hard / 3).unwrap_or(usize::MAX).min(5_000);
    let before = broker.resident_bytes();
    let idle: Vec<Client> = (0..count).map(|_| connect(broker.address())).collect();
    assert!(idle.iter().all(|client| client.stream().as_raw_fd() > 0));
    assert_serving(broker.address());
    let more = broker.resident_bytes().saturating_sub(before);
    println!("{count} idle connections: {} bytes each", more / count as u64);
    assert!(broker.resident_bytes() < RESIDENT_MAX);
    // Each is still served.
    for mut client in idle.into_iter().step_by(100) {
        client.send(0, &ApiVersionsRequest::default()).expect("send request");
        client.receive().expect("response");
    }
    assert_healthy_and_stop(broker, 0);
}

fn second_broker_fails_to_start(cores: u32) {
    let broker = start(cores);
    let options = || options(cores);
    let failure = options().try_start(new_work_dir(), broker.address()).err().expect("the port is taken");
    assert_eq!(failure.status.and_then(|status| status.code()), Some(1), "{failure:?}");
    assert!(failure.stderr.contains("cannot listen on"), "{failure:?}");
    let failure = options().try_start_on_data_of(&broker).expect_err("the data directory is locked");
    assert_eq!(failure.status.and_then(|status| status.code()), Some(1), "{failure:?}");
    assert!(failure.stderr.contains("in use by another process"), "{failure:?}");
    assert_healthy_and_stop(broker, 0);
}

fn shutdown_completes_in_flight_requests(cores: u32) {
    let mut broker = start(cores);
    let mut polls: Vec<Client> = (0..20).map(|_| connect(broker.address())).collect();
    for client in &mut polls {
        client.send_fetch(TOPIC, 0, 0, 1 << 20, 25_000).expect("send request");
    }
    let mut producer = connect(broker.address());
    assert_serving(broker.address());
    producer.send_produce(TOPIC, 0, Some(&batch(&[b"last"], Compression::None))).expect("send request");
    let stopping = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // The produce races with the shutdown, but the delayed fetches must complete.
            let acknowledged = producer.receive_produced().is_ok();
            for client in &mut polls {
                client.receive_fetched().expect("delayed fetch completes");
                assert!(client.is_closed_by_broker());
            }
            assert!(acknowledged || stopping.load(Ordering::SeqCst));
        });
        let start = Instant::now();
        stopping.store(true, Ordering::SeqCst);
        assert!(broker.stop().success());
        println!("stopped after {:?}", start.elapsed());
        assert!(start.elapsed() < LATENCY_MAX);
    });
    assert!(!broker.stderr().contains("panicked"), "{}", broker.stderr());
}

/// When the metadata journal is full, a topic exists exactly if its creation was acknowledged.
fn topic_creation_backpressure(cores: u32) {
    const CONNECTIONS: usize = 20;
    const REQUESTS: usize = 10;
    const TOPICS: usize = 50;
    let options = options(cores).set("corelog.metadata.journal.file.bytes", "65536");
    let mut broker = options.start();
    assert!(connect(broker.address()).create_topic(TOPIC, 2).expect("response").is_none());
    let name = |connection: usize, request: usize, topic: usize| format!("topic-{connection}-{request}-{topic}");
    let mut clients: Vec<Client> = (0..CONNECTIONS).map(|_| connect(broker.address())).collect();
    for request in 0..REQUESTS {
        for (connection, client) in clients.iter_mut().enumerate() {
            let names: Vec<String> = (0..TOPICS).map(|topic| name(connection, request, topic)).collect();
            let new = |name| CreatableTopic { name, num_partitions: 1, replication_factor: 1, ..Default::default() };
            let topics: Vec<_> = names.iter().map(|name| new(name.as_str())).collect();
            let request = CreateTopicsRequest { topics: (&topics).into(), timeout_ms: 20_000, ..Default::default() };
            client.send(CREATE_VERSION, &request).expect("send request");
        }
    }
    let mut outcomes: BTreeMap<String, ErrorCode> = BTreeMap::new();
    for client in &mut clients {
        for _ in 0..REQUESTS {
            let frame = client.receive().expect("response");
            let (_, response) = decode::<CreateTopicsRequest<'_>>(&frame, CREATE_VERSION).expect("decode response");
            outcomes.extend(response.topics.iter().map(|topic| (topic.name.to_owned(), topic.error_code)));
        }
    }
    let mut counts: BTreeMap<ErrorCode, usize> = BTreeMap::new();
    outcomes.values().for_each(|error| *counts.entry(*error).or_default() += 1);
    println!("{counts:?}");
    assert_eq!(outcomes.len(), CONNECTIONS * REQUESTS * TOPICS);
    // Newer versions return THROTTLING_QUOTA_EXCEEDED instead.
    let known = [ErrorCode::NONE, ErrorCode::REQUEST_TIMED_OUT];
    assert!(counts.keys().all(|error| known.contains(error)), "{counts:?}");
    assert!(counts.get(&ErrorCode::NONE).is_some_and(|created| *created > 0), "{counts:?}");
    let assert_topics_match = |broker: &Broker, outcomes: &BTreeMap<String, ErrorCode>| {
        let mut client = connect(broker.address());
        client.send(METADATA_VERSION, &MetadataRequest { topics: None, ..Default::default() }).expect("send request");
        let frame = client.receive().expect("response");
        let (_, response) = decode::<MetadataRequest<'_>>(&frame, METADATA_VERSION).expect("decode response");
        let existing: BTreeSet<String> = response.topics.iter().filter_map(|t| t.name.map(str::to_owned)).collect();
        for (name, error) in outcomes {
            assert_eq!(existing.contains(name), error.is_none(), "{name}: {error}");
        }
    };
    assert_topics_match(&broker, &outcomes);
    assert_serving(broker.address());
    // Retries eventually succeed.
    let mut client = connect(broker.address());
    let deadline = Instant::now() + WAIT_MAX;
    for topic in 0..TOPICS {
        let name = name(0, REQUESTS - 1, topic);
        while !outcomes[&name].is_none() {
            assert!(Instant::now() < deadline, "timed out creating {name}");
            outcomes.insert(name.clone(), client.create_topic(&name, 1).expect("response"));
        }
    }
    assert_topics_match(&broker, &outcomes);
    broker.kill();
    broker.restart();
    assert_topics_match(&broker, &outcomes);
    assert_healthy_and_stop(broker, 0);
}
