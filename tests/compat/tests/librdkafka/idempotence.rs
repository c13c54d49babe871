//! An idempotent librdkafka producer stores each record once, also on a full disk and among too many other producers.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use corelog_tests::crash::full::SmallDisk;
use corelog_tests::crash::mounts::enter_namespace;
use corelog_tests::harness::broker::{ANY_PORT, Options};
use corelog_tests::harness::client::Client;
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::{WAIT_MAX, wait_until};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::conditional::{CONDITIONAL_CONFIG, EXPECTED_OFFSET_HEADER};
use corelog_wire::record_batch::{BatchBuilder, NewRecord, batches};
use rdkafka::ClientContext;
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};

const TOPIC: &str = "once";

/// Counts delivery reports and the refusals for a full disk.
#[derive(Default)]
struct Reports {
    delivered: AtomicUsize,
    failures: Mutex<Vec<String>>,
    disk_errors: AtomicUsize,
}

impl ClientContext for Reports {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        if facility == "MSGSET" && message.contains("Disk error") {
            self.disk_errors.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl ProducerContext for Reports {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        match result {
            Ok(_) => {
                self.delivered.fetch_add(1, Ordering::Relaxed);
            }
            Err((error, _)) => self.failures.lock().unwrap().push(error.to_string()),
        }
    }
}

/// An idempotent producer of numbered records, one per batch.
struct Writer {
    producer: BaseProducer<Reports>,
    /// The number of records sent to each partition.
    sent: Vec<usize>,
}

impl Writer {
    fn new(bootstrap: &str, partitions: usize) -> Self {
        let producer = ClientConfig::new()
            .set("bootstrap.servers", bootstrap)
            .set("enable.idempotence", "true")
            .set("batch.num.messages", "1")
            .set("debug", "msg")
            .set_log_level(RDKafkaLogLevel::Debug)
            .create_with_context(Reports::default())
            .unwrap();
        Self { producer, sent: vec![0; partitions] }
    }

    fn send(&mut self, partition: i32, count: usize) {
        let sent = &mut self.sent[partition as usize];
        for _ in 0..count {
            let value = sent.to_string();
            self.producer.send(BaseRecord::<(), _>::to(TOPIC).partition(partition).payload(&value)).unwrap();
            *sent += 1;
        }
    }

    /// Waits until every record is reported as delivered.
    fn flush(&self) {
        self.producer.flush(WAIT_MAX).unwrap();
        let reports = self.producer.context();
        assert_eq!(*reports.failures.lock().unwrap(), [""; 0]);
        assert_eq!(reports.delivered.load(Ordering::Relaxed), self.sent.iter().sum::<usize>());
    }

    /// Asserts that the leader at `address` has the partition's records once and in order, all in the first epoch.
    fn assert_stored_once(&self, address: SocketAddr, partition: i32) {
        let fetched = Client::connect(address).unwrap().fetch(TOPIC, partition, 0, 1 << 20).unwrap();
        assert_eq!(fetched.error, ErrorCode::NONE);
        let mut values = Vec::new();
        for batch in batches(&fetched.records).map(Result::unwrap) {
            assert_eq!(batch.producer_epoch(), 0, "the producer raised its epoch, which renumbers written batches");
            for record in batch.records(batch.payload()) {
                values.push(String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap());
            }
        }
        let expected: Vec<_> = (0..self.sent[partition as usize]).map(|number| number.to_string()).collect();
        assert_eq!(values, expected);
    }
}

#[test]
#[ignore = "needs root"]
fn full_disk_causes_no_new_epoch_and_no_duplicates_needs_root() {
    const PARTITIONS: i32 = 3;
    enter_namespace().unwrap();
    let disk = SmallDisk::new().unwrap();
    let options = Options::new()
        .set("corelog.journal.file.bytes", "1048576")
        .set("corelog.journal.files.max", "3")
        .set("corelog.metadata.journal.file.bytes", "262144");
    let broker = disk.options(options).start();
    let mut client = Client::connect(broker.address()).unwrap();
    assert_eq!(client.create_topic(TOPIC, PARTITIONS).unwrap(), ErrorCode::NONE);
    assert_eq!(client.create_topic("probe", 1).unwrap(), ErrorCode::NONE);

    // The last partition has no state for the producer when the disk fills up.
    let mut writer = Writer::new(&broker.bootstrap(), PARTITIONS as usize);
    (0..PARTITIONS - 1).for_each(|partition| writer.send(partition, 5));
    writer.flush();

    // Leave less than the broker's reserve, but enough for the writes that it has begun.
    let ballast = broker.data_dir().with_file_name("ballast");
    let mut file = std::fs::File::create(&ballast).unwrap();
    while file.write_all(&[0; 1 << 16]).is_ok() {}
    file.set_len(file.metadata().unwrap().len() - (1 << 20)).unwrap();
    file.sync_all().unwrap();
    drop(file);
    wait_until("the broker measures the full disk", || client.free_bytes().unwrap() < 2 << 20);

    // The broker reports no usable bytes shortly before it refuses records, and may have measured during the filling.
    let mut probe = BatchBuilder::new();
    probe.append(&NewRecord { timestamp: -1, value: Some(b"v"), ..Default::default() });
    let probe = probe.build();
    wait_until("the broker refuses records", || {
        client.produce("probe", 0, Some(&probe)).unwrap().error == ErrorCode::KAFKA_STORAGE_ERROR
    });

    (0..PARTITIONS).for_each(|partition| writer.send(partition, 20));
    wait_until("the producer has retried", || {
        writer.producer.poll(Duration::from_millis(10));
        writer.producer.context().disk_errors.load(Ordering::Relaxed) >= 30
    });
    std::fs::remove_file(ballast).unwrap();

    writer.flush();
    (0..PARTITIONS).for_each(|partition| writer.assert_stored_once(broker.address(), partition));
}

/// Forwards the connections of `listener` to `target`. While the returned flag is set, responses are discarded.
fn forward(listener: TcpListener, target: SocketAddr) -> Arc<AtomicBool> {
    fn copy(mut from: TcpStream, mut to: TcpStream, discards: &AtomicBool) {
        let mut buffer = [0; 1 << 14];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            if !discards.load(Ordering::SeqCst) && to.write_all(&buffer[..len]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    }

    let discards = Arc::new(AtomicBool::new(false));
    let flag = discards.clone();
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let Ok(broker) = TcpStream::connect(target) else { continue };
            let from = client.try_clone().unwrap();
            let to = broker.try_clone().unwrap();
            thread::spawn(move || copy(from, to, &AtomicBool::new(false)));
            let flag = flag.clone();
            thread::spawn(move || copy(broker, client, &flag));
        }
    });
    discards
}

/// Starts three nodes. The first is reached through [`forward`].
fn start_with_proxy(options: Options) -> (Cluster, Arc<AtomicBool>) {
    let mut cluster = Cluster::new(3, options);
    let proxy = TcpListener::bind(ANY_PORT).unwrap();
    cluster.spawn(1, cluster.options(1).argument(&format!("--advertise={}", proxy.local_addr().unwrap())));
    let discards = forward(proxy, cluster.address(1));
    (2..=3).for_each(|id| cluster.spawn(id, cluster.options(id)));
    cluster.wait_ready();
    (cluster, discards)
}

#[test]
#[ignore = "full tier"]
fn retry_after_a_fail_over_is_recognized_despite_many_other_producers() {
    const PARTITIONS: i32 = 100;
    /// The smallest limit of a shard, and with it that of this memory budget.
    const STATES_MAX: i32 = 16_384;

    let options = Cluster::small().set("corelog.memory.bytes", "134217728");
    let (mut cluster, discards) = start_with_proxy(options);

    let mut admin = ClusterClient::new(&cluster.address(2).to_string());
    admin.wait_for_brokers(&[1, 2, 3]);
    admin.create_topic(TOPIC, 3, 3);
    admin.create_topic("others", PARTITIONS, 3);
    admin.wait_in_sync("others", 3);
    let partition = admin.wait_in_sync(TOPIC, 3).iter().position(|it| it.leader == Some(1)).unwrap() as i32;
    let mut writer = Writer::new(&cluster.address(2).to_string(), 3);
    writer.send(partition, 1);
    writer.flush();

    // The second record is committed, but its acknowledgement is lost.
    let mut clients = [1, 2, 3].map(|id| Client::connect(cluster.address(id)).unwrap());
    discards.store(true, Ordering::SeqCst);
    writer.send(partition, 1);
    wait_until("the record is committed", || {
        clients.iter_mut().any(|client| client.fetch(TOPIC, partition, 0, 1).unwrap().high_watermark == 2)
    });

    // Each node rejects the partitions that it does not lead, and those beyond its limit.
    let timestamp = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
    let mut accepted = 0;
    for _ in 0..STATES_MAX / PARTITIONS + 20 {
        let mut builder = BatchBuilder::new().producer(clients[1].producer_id().unwrap(), 0, 0);
        builder.append(&NewRecord { timestamp, value: Some(b"v"), ..Default::default() });
        let batch = builder.build();
        for client in &mut clients {
            let codes = client.produce_to_all("others", PARTITIONS, &batch).unwrap();
            assert!(codes.iter().all(|code| code.is_none() || code.is_retriable()), "{codes:?}");
            accepted += codes.iter().filter(|code| code.is_none()).count() as i32;
        }
    }

    cluster.node_mut(1).kill();
    writer.flush();
    let mut admin = ClusterClient::new(&cluster.address(2).to_string());
    let partitions = admin.wait_for_partitions(TOPIC, |it| it.leader.is_some_and(|leader| leader != 1));
    let leader = partitions[partition as usize].leader.unwrap();
    writer.assert_stored_once(cluster.address(leader), partition);

    assert!(accepted <= STATES_MAX + PARTITIONS, "{accepted} producer states exceed the limit");
    cluster.node(leader).stderr_when(|log| log.contains("refusing new idempotent producers"));
}

/// No response prevents this duplicate; see `docs/coordination.md`.
#[test]
#[ignore = "full tier"]
fn duplicate_after_a_conditional_refusal_is_reported() {
    let (mut cluster, discards) = start_with_proxy(Cluster::small());
    let mut admin = ClusterClient::new(&cluster.address(2).to_string());
    admin.wait_for_brokers(&[1, 2, 3]);
    admin.create_topic(TOPIC, 3, 3);
    let mut client = Client::connect(cluster.address(1)).unwrap();
    assert_eq!(client.create_topic_with("state", 3, &[(CONDITIONAL_CONFIG, "true")]).unwrap(), ErrorCode::NONE);
    let states = admin.wait_for_partitions("state", |it| it.leader.is_some());
    let state = states.iter().position(|it| it.leader == Some(2)).unwrap() as i32;
    let partition = admin.wait_in_sync(TOPIC, 3).iter().position(|it| it.leader == Some(1)).unwrap() as i32;

    let mut writer = Writer::new(&cluster.address(2).to_string(), 3);
    let send_conditional = |writer: &Writer| {
        let headers = OwnedHeaders::new().insert(Header { key: EXPECTED_OFFSET_HEADER, value: Some("0") });
        writer.producer.send(BaseRecord::<(), _>::to("state").partition(state).payload("v").headers(headers)).unwrap();
    };
    send_conditional(&writer);
    writer.send(partition, 1);
    writer.producer.flush(WAIT_MAX).unwrap();

    // The second ordinary record loses its acknowledgement, and the second conditional one is refused.
    discards.store(true, Ordering::SeqCst);
    writer.send(partition, 1);
    wait_until("the record is committed", || client.fetch(TOPIC, partition, 0, 1).unwrap().high_watermark == 2);
    send_conditional(&writer);
    wait_until("the producer has the refusal", || {
        writer.producer.poll(Duration::from_millis(10));
        writer.producer.context().failures.lock().unwrap().len() == 1
    });
    assert!(cluster.node_mut(1).stop().success());
    writer.producer.flush(WAIT_MAX).unwrap();

    let mut admin = ClusterClient::new(&cluster.address(2).to_string());
    let partitions = admin.wait_for_partitions(TOPIC, |it| it.leader.is_some_and(|leader| leader != 1));
    let leader = partitions[partition as usize].leader.unwrap();
    let fetched = Client::connect(cluster.address(leader)).unwrap().fetch(TOPIC, partition, 0, 1).unwrap();
    assert_eq!(fetched.high_watermark, 3, "librdkafka no longer stores the record twice");
    for (node, warning) in [(2, "also writes to once-"), (leader, "offset 2 probably repeats offset 1")] {
        wait_until(warning, || cluster.node(node).stderr().contains(warning));
    }
}
