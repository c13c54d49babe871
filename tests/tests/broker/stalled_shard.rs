//! Shard isolation: a shard thread suspended with ptrace delays only its own partitions and connections.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;

use corelog_base::types::{ShardId, ShardTopology};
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
/// Enough to reach every shard, even while closing connections skew the distribution.
const CONNECTIONS: usize = 6;
/// Large enough that the request draws on the cross-shard memory budget.
const RECORD_BYTES: usize = 20_000;
/// Requests sent while a shard is suspended.
const REQUESTS: usize = 50;

/// Suspends a shard thread until dropped.
struct Stalled(Pid);

impl Stalled {
    fn shard(broker: &Broker, shard: u16) -> Self {
        let name = format!("shard-{shard}");
        let tasks = fs::read_dir(format!("/proc/{}/task", broker.process_id())).expect("running process");
        let is_shard_thread = |task: &fs::DirEntry| {
            fs::read_to_string(task.path().join("comm")).is_ok_and(|comm| comm.trim_end() == name)
        };
        let task = tasks.map(|task| task.expect("a thread")).find(is_shard_thread).expect("each shard has a thread");
        let id = Pid::from_raw(task.file_name().to_str().and_then(|id| id.parse().ok()).expect("a number"));
        ptrace::seize(id, ptrace::Options::empty()).expect("ptrace");
        ptrace::interrupt(id).expect("ptrace");
        waitpid(id, Some(WaitPidFlag::__WALL)).expect("waitpid");
        Self(id)
    }
}

impl Drop for Stalled {
    fn drop(&mut self) {
        ptrace::detach(self.0, None).expect("ptrace");
    }
}

fn topic_id(client: &mut Client) -> TopicId {
    let topics = [MetadataRequestTopic { name: Some(TOPIC), ..Default::default() }];
    let request = MetadataRequest { topics: Some((&topics).into()), ..Default::default() };
    client.send(METADATA_VERSION, &request).expect("send request");
    let frame = client.receive().expect("response");
    let (_, response) = decode::<MetadataRequest<'_>>(&frame, METADATA_VERSION).expect("decode response");
    response.topics.iter().next().expect("the topic").topic_id
}

fn batch() -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    builder.append(&NewRecord { timestamp: 1, value: Some(&[7; RECORD_BYTES]), ..Default::default() });
    builder.build()
}

fn has_response(client: &Client) -> bool {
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

/// Returns one connection per shard, identified by suspending the other shard.
fn connect_to_each(broker: &Broker) -> [Client; 2] {
    let mut clients: Vec<Client> = (0..CONNECTIONS).map(|_| connect(broker.address())).collect();
    [0, 1].map(|shard| {
        let stalled = Stalled::shard(broker, 1 - shard);
        for client in &mut clients {
            client.send(0, &ApiVersionsRequest::default()).expect("send request");
        }
        let found = poll(WAIT_MAX, || clients.iter().position(has_response)).expect("the running shard responds");
        drop(stalled);
        for client in &mut clients {
            client.receive().expect("response");
        }
        clients.swap_remove(found)
    })
}

fn connect(address: SocketAddr) -> Client {
    Client::connect(address).expect("connect")
}

#[test]
fn other_shards_keep_serving() {
    let mut broker = Options::new().cores(2).argument("--memory").argument("128M").metrics().start();
    let mut client = connect(broker.address());
    assert!(client.create_topic(TOPIC, PARTITIONS).expect("response").is_none());
    let topic = topic_id(&mut client);
    drop(client);
    let partition_of = |shard| {
        let topology = ShardTopology { shard_id: ShardId(shard), shard_count: 2 };
        (0..PARTITIONS).find(|index| topology.initially_owns(topic, *index)).expect("each shard owns a partition")
    };
    let mut expected = [0; 2];
    for stalled in [1, 0] {
        let running = 1 - stalled;
        let mut clients = connect_to_each(&broker);
        let mut waiting = connect_to_each(&broker);
        let thread = Stalled::shard(&broker, stalled as u16);
        // This request is forwarded to the suspended shard.
        let stalled_partition = partition_of(stalled as u16);
        waiting[running].send_produce(TOPIC, stalled_partition, Some(&batch())).expect("send request");
        for _ in 0..REQUESTS {
            let produced = clients[running].produce(TOPIC, partition_of(running as u16), Some(&batch()));
            let produced = produced.expect("the running shard responds");
            assert_eq!((produced.error, produced.base_offset), (ErrorCode::NONE, expected[running]));
            expected[running] += 1;
            let fetched = clients[running].fetch(TOPIC, partition_of(running as u16), 0, 1 << 20).expect("response");
            assert_eq!((fetched.error, fetched.high_watermark), (ErrorCode::NONE, expected[running]));
        }
        assert!(!has_response(&waiting[running]), "response from a suspended shard");
        drop(thread);
        let produced = waiting[running].receive_produced().expect("response after resuming");
        assert_eq!((produced.error, produced.base_offset), (ErrorCode::NONE, expected[stalled]));
        expected[stalled] += 1;
        let produced = clients[stalled].produce(TOPIC, stalled_partition, Some(&batch())).expect("response");
        assert_eq!(produced.base_offset, expected[stalled]);
        expected[stalled] += 1;
    }
    assert!(broker.stop().success());
}

/// Wakeups arrive on the shard's own io_uring, so blocking on any other ring could miss them.
#[test]
fn shard_enters_only_its_own_ring() {
    let broker = Options::new().cores(2).argument("--memory").argument("128M").start();
    let thread = Stalled::shard(&broker, 0);
    let address = broker.address();
    let requests = std::thread::spawn(move || {
        let mut clients: Vec<Client> = (0..CONNECTIONS).map(|_| connect(address)).collect();
        for _ in 0..REQUESTS {
            for client in &mut clients {
                client.send(0, &ApiVersionsRequest::default()).expect("send request");
                client.receive().expect("response");
            }
        }
    });
    let path = format!("/proc/{}/task/{}/syscall", broker.process_id(), thread.0);
    #[cfg(target_arch = "x86_64")]
    let epoll_wait = libc::SYS_epoll_wait;
    #[cfg(not(target_arch = "x86_64"))]
    let epoll_wait = libc::SYS_epoll_pwait;
    let enter =
        if broker.stdout().contains("I/O backend epoll") { epoll_wait } else { libc::SYS_io_uring_enter }.to_string();
    let mut rings = BTreeSet::new();
    let mut enters = 0;
    while !requests.is_finished() {
        ptrace::syscall(thread.0, None).expect("ptrace");
        waitpid(thread.0, Some(WaitPidFlag::__WALL)).expect("waitpid");
        // The syscall number, then its arguments. The first argument is the ring's descriptor.
        let call = fs::read_to_string(&path).expect("ptrace");
        let mut words = call.split_whitespace();
        if words.next() == Some(enter.as_str()) {
            rings.insert(words.next().expect("a ring").to_owned());
            enters += 1;
        }
    }
    requests.join().expect("response");
    assert!(enters > REQUESTS, "too few io_uring_enter calls");
    assert_eq!(rings.len(), 1, "{rings:?}");
}
