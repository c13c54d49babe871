//! Crash test driver: a broker process, its load and the expected state.
//!
//! A cycle runs [`World::load`], injects a fault, collects the remaining responses, restarts the broker and calls
//! [`World::check`].

use std::io::Result;
use std::time::Duration;

use corelog_wire::error_code::ErrorCode;

use super::invariants::Invariants;
use super::model::{IDEMPOTENT, Log, PARTITIONS, PLAIN, TOPIC, index};
use super::producer::{IN_FLIGHT_MAX, Producer};
use crate::harness::broker::{Broker, Options};
use crate::harness::client::Client;
use crate::sim::random::Random;

/// Maximum core count after a restart.
const CORES_MAX: usize = 3;
const CHECKS_PER_FULL_READ: usize = 20;
const SYNCFS_THRESHOLD: &str = "corelog.syncfs.partitions.min";
const WRITE_BACK: &str = "corelog.write.back";
/// The segment size of the producers' topic. A segment spans several journal files.
const TOPIC_SEGMENT_BYTES: &str = "131072";

/// Returns options with a journal and segments small enough to roll constantly.
#[must_use]
pub fn tiny() -> Options {
    sized(65_536, 4, 16_384, 16_384)
}

/// Like [`tiny`], with larger files.
#[must_use]
pub fn small() -> Options {
    sized(1 << 20, 3, 65_536, 65_536)
}

/// Like [`tiny`], with files and batches that are large enough for segments to be preallocated.
#[must_use]
pub fn large() -> Options {
    sized(4 << 20, 3, 1 << 20, 64 << 20).set(WRITE_BACK, "spare")
}

fn sized(journal_bytes: u32, files: u32, message_bytes: u32, segment_bytes: u32) -> Options {
    Options::new()
        .argument("--memory")
        .argument("192M")
        .set("corelog.journal.file.bytes", &journal_bytes.to_string())
        .set("corelog.journal.files.max", &files.to_string())
        .set("corelog.metadata.journal.file.bytes", "65536")
        .set("log.retention.ms", "-1")
        .set("corelog.segment.bytes.min", "4096")
        .set("message.max.bytes", &message_bytes.to_string())
        .set("log.segment.bytes", &segment_bytes.to_string())
        .set("log.cleaner.backoff.ms", "20")
        .set(SYNCFS_THRESHOLD, "3")
        .set(WRITE_BACK, "required")
        .set("offsets.topic.num.partitions", "2")
}

/// One connection for each producer.
pub type Clients = [Client; 2];

/// A broker and the state it has acknowledged.
pub struct World {
    /// The broker.
    pub broker: Broker,
    /// The test's random stream.
    pub random: Random,
    logs: Vec<Log>,
    producers: [Producer; 2],
    invariants: Invariants,
    checks: usize,
}

impl World {
    /// Creates the test topics.
    ///
    /// # Panics
    /// If a request fails.
    #[must_use]
    pub fn new(broker: Broker, seed: u64) -> Self {
        let mut client = Client::connect(broker.address()).expect("connect");
        let settings = [("segment.bytes", TOPIC_SEGMENT_BYTES)];
        assert!(client.create_topic_with(TOPIC, index(PARTITIONS), &settings).expect("response").is_none());
        let id = client.producer_id().expect("a producer id");
        Self {
            invariants: Invariants::new(&mut client),
            broker,
            random: Random::new(seed),
            logs: (0..PARTITIONS).map(|_| Log::default()).collect(),
            producers: [Producer::new(PLAIN, None), Producer::new(IDEMPOTENT, Some(id))],
            checks: 0,
        }
    }

    /// Returns the number of acknowledged records.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.producers.iter().map(Producer::acknowledged).sum()
    }

    fn connect(&self) -> Client {
        Client::connect(self.broker.address()).expect("connect")
    }

    /// Connections for [`Self::load`].
    ///
    /// # Errors
    /// If the broker is down.
    pub fn clients(&self) -> Result<Clients> {
        Ok([Client::connect(self.broker.address())?, Client::connect(self.broker.address())?])
    }

    /// Runs a few random admin operations, then produces until `acks` batches are acknowledged. Leaves requests in
    /// flight.
    ///
    /// # Errors
    /// If a connection fails.
    pub fn load(&mut self, clients: &mut Clients, acks: usize) -> Result<()> {
        // The admin operations use the plain producer's connection, so drain it first.
        while self.producers[PLAIN].in_flight() > 0 {
            self.producers[PLAIN].receive_ack(&mut clients[PLAIN], &mut self.logs)?;
        }
        for _ in 0..self.random.below(4) {
            self.invariants.run_random_operation(&mut clients[PLAIN], &mut self.random)?;
        }
        let mut acks_left = acks;
        loop {
            for (producer, client) in self.producers.iter_mut().zip(clients.iter_mut()) {
                for _ in 0..PARTITIONS * IN_FLIGHT_MAX {
                    let partition = self.random.below(PARTITIONS);
                    producer.send_new(client, &mut self.random, partition)?;
                }
                for _ in 0..producer.in_flight() - self.random.below(4).min(producer.in_flight()) {
                    if acks_left == 0 {
                        return Ok(());
                    }
                    producer.receive_ack(client, &mut self.logs)?;
                    acks_left -= 1;
                }
            }
        }
    }

    /// Picks the number of acknowledgements to wait for before the next fault.
    pub fn random_ack_count(&mut self) -> usize {
        match self.random.below(8) {
            0 => 0,
            1 => 150 + self.random.below(200),
            _ => self.random.below(60),
        }
    }

    /// Records the acknowledgements that the broker sent before it died.
    pub fn drain_after_crash(&mut self, clients: &mut Clients) {
        for (producer, client) in self.producers.iter_mut().zip(clients) {
            while producer.in_flight() > 0 && producer.receive_ack(client, &mut self.logs).is_ok() {}
        }
    }

    /// Waits for all outstanding responses.
    ///
    /// # Panics
    /// If a request fails.
    pub fn await_responses(&mut self, clients: &mut Clients) {
        for (producer, client) in self.producers.iter_mut().zip(clients) {
            while producer.in_flight() > 0 {
                producer.receive_ack(client, &mut self.logs).expect("response");
            }
        }
    }

    /// Collects responses after a pause. [`Self::check`] retries idempotent batches that timed out.
    ///
    /// # Panics
    /// On any error other than `REQUEST_TIMED_OUT`.
    pub fn take_late_responses(&mut self, clients: &mut Clients) {
        for (producer, client) in self.producers.iter_mut().zip(clients) {
            while producer.in_flight() > 0 {
                let rejected = producer.receive_result(client, &mut self.logs).expect("response");
                assert!(rejected.is_none_or(|error| error == ErrorCode::REQUEST_TIMED_OUT), "{rejected:?}");
            }
        }
    }

    /// Sends one batch from each producer.
    ///
    /// # Panics
    /// On any error other than `KAFKA_STORAGE_ERROR`.
    pub fn produce_to_full_disk(&mut self, clients: &mut Clients) {
        for (producer, client) in self.producers.iter_mut().zip(clients) {
            let partition = self.random.below(PARTITIONS);
            producer.send_new(client, &mut self.random, partition).expect("send");
            let rejected = producer.receive_result(client, &mut self.logs).expect("response");
            assert!(rejected.is_none_or(|error| error == ErrorCode::KAFKA_STORAGE_ERROR), "{rejected:?}");
        }
    }

    /// Checks the broker's state without writing.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check_reads(&mut self, client: &mut Client) {
        self.check_tails(client);
        self.invariants.check(client);
    }

    /// Restarts the broker, sometimes changing the core count or killing it during recovery first.
    ///
    /// # Panics
    /// If the broker fails to start.
    pub fn restart(&mut self) {
        if !self.random.chance(40) {
            return self.broker.restart();
        }
        while self.random.chance(50) {
            let after = Duration::from_micros(self.random.below(60_000) as u64);
            let cores = self.random_core_count();
            self.broker.start_and_kill(cores, after);
        }
        let cores = self.random_core_count();
        self.broker.restart_with_cores(cores);
    }

    /// Runs one cycle of load, `SIGKILL`, restart and check.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn kill_and_check(&mut self) {
        let acks = self.random_ack_count();
        let mut clients = self.clients().expect("connect");
        self.load(&mut clients, acks).expect("response");
        self.broker.kill();
        self.drain_after_crash(&mut clients);
        self.restart();
        self.check();
    }

    /// Picks a core count.
    pub fn random_core_count(&mut self) -> u32 {
        1 + self.random.below(CORES_MAX) as u32
    }

    /// Checks the broker's state before and after retrying unacknowledged batches. Periodically rereads the whole log.
    ///
    /// Also picks whether the next run defers its write-back, and whether its write-back mostly uses `syncfs`.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check(&mut self) {
        let mut client = self.connect();
        self.check_reads(&mut client);
        let clients = [self.connect(), self.connect()];
        for (producer, mut client) in self.producers.iter_mut().zip(clients) {
            producer.retry_unacknowledged(&mut client, &mut self.logs);
        }
        self.check_tails(&mut client);
        self.checks += 1;
        if self.checks.is_multiple_of(CHECKS_PER_FULL_READ) {
            self.check_all(&mut client);
        }
        let threshold = *self.random.one_of(&["3", "1000"]);
        let write_back = *self.random.one_of(&["required", "required", "spare"]);
        self.broker.change_options(|options| options.set(SYNCFS_THRESHOLD, threshold).set(WRITE_BACK, write_back));
    }

    /// Restarts the broker cleanly, checks everything and returns the record count.
    ///
    /// # Panics
    /// If an invariant is violated or the broker has panicked.
    pub fn finish(&mut self) -> usize {
        assert!(self.broker.stop().success());
        self.broker.restart();
        let mut client = self.connect();
        self.check_reads(&mut client);
        let records = self.check_all(&mut client);
        let stderr = self.broker.stderr();
        assert!(!stderr.contains("panicked"), "{stderr}");
        records
    }

    fn check_tails(&mut self, client: &mut Client) {
        for (partition, log) in self.logs.iter_mut().enumerate() {
            let sent = [PLAIN, IDEMPOTENT].map(|producer| self.producers[producer].sent(partition));
            log.check_tail(client, partition, sent);
        }
    }

    fn check_all(&self, client: &mut Client) -> usize {
        self.logs.iter().enumerate().map(|(partition, log)| log.check_all(client, partition)).sum()
    }
}
