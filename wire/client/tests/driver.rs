//! Driver tests against misbehaving sockets. The broker and CLI integration tests cover real brokers.
#![allow(clippy::unwrap_used, reason = "tests may panic")]

use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use corelog_client::address::Address;
use corelog_client::admin;
use corelog_client::call::CallError;
use corelog_client::client::ClientConfig;
use corelog_client::driver::Driver;
use corelog_wire::api_key::ApiKey;

/// The kernel never assigns this port, so no other test can be listening on it.
const CLOSED_PORT: u16 = 1;

/// Timeout for every wait.
const WAIT_MAX: Duration = Duration::from_secs(30);

fn driver(address: &str) -> Driver {
    Driver::new(ClientConfig::new(vec![address.parse().unwrap()]))
}

/// Returns the error message of a failed connect.
fn reason(address: &str, timeout: Duration) -> String {
    driver(address).connect(timeout).unwrap_err().to_string()
}

#[test]
fn refused_connection_fails_fast() {
    let address = format!("127.0.0.1:{CLOSED_PORT}");
    let began = Instant::now();
    assert_eq!(reason(&address, WAIT_MAX), format!("no broker can be reached at {address}: connection refused"));
    assert!(began.elapsed() < WAIT_MAX);
}

#[test]
fn reports_dns_failure() {
    let message = reason("no.such.host.invalid:9092", WAIT_MAX);
    assert!(message.contains("no.such.host.invalid:9092: cannot resolve host"), "{message}");
}

#[test]
fn tries_all_resolved_addresses() {
    // If localhost also resolves to ::1, that address is refused.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let serving = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut request = [0; 4];
        stream.read_exact(&mut request).unwrap();
        u32::from_be_bytes(request)
    });
    let message = reason(&format!("localhost:{port}"), WAIT_MAX);
    assert!(message.contains("the broker closed the connection") || message.contains("reset"), "{message}");
    assert!((10..100).contains(&serving.join().unwrap()), "expected an ApiVersions request");
}

#[test]
fn silent_broker_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let began = Instant::now();
    assert_eq!(reason(&address, Duration::from_millis(200)), "", "no connection has failed yet");
    assert!(began.elapsed() >= Duration::from_millis(200));
}

#[test]
fn reports_non_kafka_server() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let serving = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.write_all(b"SSH-2.0-OpenSSH_9.2p1\r\n").unwrap();
        // Wait for the client to disconnect.
        let _ = stream.read_to_end(&mut Vec::new());
    });
    let message = reason(&address.to_string(), WAIT_MAX);
    assert!(message.contains("not a Kafka broker"), "{message}");
    serving.join().unwrap();
}

#[test]
fn call_timeout_includes_connection_error() {
    let mut config = ClientConfig::new(vec![Address::new("127.0.0.1", CLOSED_PORT)]);
    config.request_timeout = Duration::from_millis(300);
    let error = Driver::new(config).call(admin::describe_cluster()).unwrap_err();
    let CallError::TimedOut(ApiKey::DescribeCluster, Some(reason)) = error else { panic!("{error}") };
    assert_eq!(reason, format!("127.0.0.1:{CLOSED_PORT}: connection refused"));
}

#[test]
fn waker_interrupts_poll() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut driver = driver(&listener.local_addr().unwrap().to_string());
    let waker = driver.waker().unwrap();
    // A wakeup before the poll is not lost.
    waker.wake();
    driver.poll(WAIT_MAX);
    let waking = std::thread::spawn(move || waker.wake());
    let began = Instant::now();
    // Connection events also end a poll, so repeat until the thread has run.
    while !waking.is_finished() {
        driver.poll(Duration::from_millis(10));
    }
    driver.poll(Duration::from_millis(10));
    assert!(began.elapsed() < WAIT_MAX);
}

#[test]
fn poll_returns_when_reader_closes() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut driver = driver(&listener.local_addr().unwrap().to_string());
    let (reader, writer) = std::io::pipe().unwrap();
    driver.watch_reader(writer.as_fd()).unwrap();
    driver.poll(Duration::ZERO);
    assert!(!driver.is_reader_closed());
    drop(reader);
    let began = Instant::now();
    while !driver.is_reader_closed() {
        driver.poll(WAIT_MAX);
    }
    assert!(began.elapsed() < WAIT_MAX);
}
