//! A core that stands still holds up its own partitions and connections, and nobody else's, and goes on where it stood: one
//! thread of the real broker is stopped as a debugger stops it.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;

use corelog_shard::types::{ShardId, ShardTopology};
use corelog_tests::harness::broker::{Broker, Options};
use corelog_tests::harness::client::{Client, WAIT_MAX, decode};
use corelog_tests::harness::poll;
use corelog_wire::api::api_versions::ApiVersionsRequest;
use corelog_wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};
use nix::libc;
use nix::sys::ptrace;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

const TOPIC: &str = "spread";
const PARTITIONS: i32 = 4;
const METADATA_VERSION: i16 = 12;
/// So many that each shard has one, although the door counts some that are just being closed.
const CONNECTIONS: usize = 6;
/// Bytes of a record: its request is one that needs memory which the cores share.
const RECORD_BYTES: usize = 20_000;
/// Requests that the others serve meanwhile.
const SERVED: usize = 50;

/// A thread of the broker that does not run until this value goes.
struct Stalled(Pid);

impl Stalled {
    fn shard(broker: &Broker, shard: u16) -> Self {
        let name = format!("shard-{shard}");
        let tasks = fs::read_dir(format!("/proc/{}/task", broker.process_id())).expect("the broker runs");
        let is_it = |task: &fs::DirEntry| {
            fs::read_to_string(task.path().join("comm")).is_ok_and(|comm| comm.trim_end() == name)
        };
        let task = tasks.map(|task| task.expect("a thread")).find(is_it).expect("each shard has a thread");
        let id = Pid::from_raw(task.file_name().to_str().and_then(|id| id.parse().ok()).expect("a number"));
        ptrace::seize(id, ptrace::Options::empty()).expect("a child may be traced");
        ptrace::interrupt(id).expect("it is traced");
        waitpid(id, Some(WaitPidFlag::__WALL)).expect("it stops");
        Self(id)
    }
}

impl Drop for Stalled {
    fn drop(&mut self) {
        ptrace::detach(self.0, None).expect("it is stopped");
    }
}

fn topic_id(client: &mut Client) -> TopicId {
    let topics = [MetadataRequestTopic { name: Some(TOPIC), ..Default::default() }];
    let request = MetadataRequest { topics: Some((&topics).into()), ..Default::default() };
    client.send(METADATA_VERSION, &request).expect("sent");
    let frame = client.receive().expect("an answer");
    let (_, response) = decode::<MetadataRequest<'_>>(&frame, METADATA_VERSION).expect("well-formed");
    response.topics.iter().next().expect("the topic").topic_id
}

fn batch() -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    builder.append(&NewRecord { timestamp: 1, value: Some(&[7; RECORD_BYTES]), ..Default::default() });
    builder.build()
}

/// Whether an answer is there, without waiting for it.
fn has_answer(client: &Client) -> bool {
    let stream = client.stream();
    stream.set_nonblocking(true).expect("a socket");
    let peeked = stream.peek(&mut [0; 1]);
    stream.set_nonblocking(false).expect("a socket");
    match peeked {
        Ok(bytes) => {
            assert!(bytes > 0, "the broker keeps the connection");
            true
        }
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::WouldBlock);
            false
        }
    }
}

/// A connection of each shard: while the other one stands still, only its own are answered.
fn connect_to_each(broker: &Broker) -> [Client; 2] {
    let mut clients: Vec<Client> = (0..CONNECTIONS).map(|_| connect(broker.address())).collect();
    [0, 1].map(|shard| {
        let stalled = Stalled::shard(broker, 1 - shard);
        for client in &mut clients {
            client.send(0, &ApiVersionsRequest::default()).expect("sent");
        }
        let found = poll(WAIT_MAX, || clients.iter().position(has_answer)).expect("the running shard responds");
        drop(stalled);
        for client in &mut clients {
            client.receive().expect("an answer");
        }
        clients.swap_remove(found)
    })
}

fn connect(address: SocketAddr) -> Client {
    Client::connect(address).expect("a connection")
}

#[test]
fn the_partitions_and_connections_of_other_cores_go_on() {
    let mut broker = Options::new().cores(2).argument("--memory").argument("128M").metrics().start();
    let mut client = connect(broker.address());
    assert!(client.create_topic(TOPIC, PARTITIONS).expect("an answer").is_none());
    let topic = topic_id(&mut client);
    drop(client);
    let partition_of = |shard| {
        let seat = ShardTopology { me: ShardId(shard), shards: 2 };
        (0..PARTITIONS).find(|index| seat.owns(topic, *index)).expect("four partitions lie on both")
    };
    let mut expected = [0; 2];
    for stalled in [1, 0] {
        let running = 1 - stalled;
        let mut clients = connect_to_each(&broker);
        let mut waiting = connect_to_each(&broker);
        let thread = Stalled::shard(&broker, stalled as u16);
        // A connection of the core that runs wants something of the one that does not.
        let there = partition_of(stalled as u16);
        waiting[running].send_produce(TOPIC, there, Some(&batch())).expect("sent");
        for _ in 0..SERVED {
            let produced = clients[running].produce(TOPIC, partition_of(running as u16), Some(&batch()));
            let produced = produced.expect("the other core answers");
            assert_eq!((produced.error, produced.base_offset), (ErrorCode::NONE, expected[running]));
            expected[running] += 1;
            let fetched = clients[running].fetch(TOPIC, partition_of(running as u16), 0, 1 << 20).expect("an answer");
            assert_eq!((fetched.error, fetched.high_watermark), (ErrorCode::NONE, expected[running]));
        }
        assert!(!has_answer(&waiting[running]), "nobody can have answered it");
        drop(thread);
        let produced = waiting[running].receive_produced().expect("it is answered in the end");
        assert_eq!((produced.error, produced.base_offset), (ErrorCode::NONE, expected[stalled]));
        expected[stalled] += 1;
        let produced = clients[stalled].produce(TOPIC, there, Some(&batch())).expect("an answer");
        assert_eq!(produced.base_offset, expected[stalled]);
        expected[stalled] += 1;
    }
    assert!(broker.stop().success());
}

/// What wakes a core comes to its own ring. In the wait of any other, such as those of the executor, it would be deaf; where it
/// gets there only when it is held up at the wrong instant, nobody finds out for months.
#[test]
fn a_core_enters_no_ring_but_its_own() {
    let broker = Options::new().cores(2).argument("--memory").argument("128M").start();
    let thread = Stalled::shard(&broker, 0);
    let address = broker.address();
    let requests = std::thread::spawn(move || {
        let mut clients: Vec<Client> = (0..CONNECTIONS).map(|_| connect(address)).collect();
        for _ in 0..SERVED {
            for client in &mut clients {
                client.send(0, &ApiVersionsRequest::default()).expect("sent");
                client.receive().expect("an answer");
            }
        }
    });
    let path = format!("/proc/{}/task/{}/syscall", broker.process_id(), thread.0);
    let enter = libc::SYS_io_uring_enter.to_string();
    let (mut rings, mut enters) = (BTreeSet::new(), 0);
    while !requests.is_finished() {
        ptrace::syscall(thread.0, None).expect("it is stopped");
        waitpid(thread.0, Some(WaitPidFlag::__WALL)).expect("it stops at its next system call");
        // The number of the call, and what it is given; the first of that is the ring.
        let call = fs::read_to_string(&path).expect("it is stopped");
        let mut words = call.split_whitespace();
        if words.next() == Some(enter.as_str()) {
            rings.insert(words.next().expect("a ring").to_owned());
            enters += 1;
        }
    }
    requests.join().expect("all are answered");
    assert!(enters > SERVED, "it has worked");
    assert_eq!(rings.len(), 1, "{rings:?}");
}
