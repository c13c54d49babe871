//! Assigns partitions to clients and clients to workers.
//!
//! All clients of a partition run on the same worker. Each client has one connection, to the leader of its partitions.
//! A partition has several producers or consumers only if they outnumber the partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use corelog_client::call::Call;
use corelog_client::driver::Driver;
use corelog_client::offsets::Offsets;
use corelog_client::wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use corelog_client::wire::api_key::ApiKey;
use corelog_client::wire::frame::encode_request;
use corelog_client::wire::header::RequestHeader;
use corelog_client::wire::record_batch::{NO_PRODUCER_EPOCH, NO_PRODUCER_ID};

use super::options::SendOptions;
use super::topic::{Topic, call, wait_until};
use crate::load::connect_latency::SocketPool;
use crate::load::consumer::{Consumer, ConsumerConfig, FetchCursor, ReadMode};
use crate::load::endpoint::Endpoint;
use crate::load::producer::{Producer, ProducerConfig};
use crate::load::schedule::Schedule;
use crate::load::verify::Verifier;
use crate::load::worker::Client;
use crate::load::worker_pool::WorkerSpec;
use crate::{Error, Result};

/// Worker, broker and partitions of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Assignment {
    thread: usize,
    leader: Endpoint,
    partitions: Vec<i32>,
}

/// Gives each (worker, leader) pair one client, then adds the remaining clients where the partitions per client are
/// highest.
fn assign(leaders: &[Endpoint], threads: usize, clients: usize) -> Vec<Assignment> {
    let mut groups: BTreeMap<(usize, Endpoint), Vec<i32>> = BTreeMap::new();
    for (partition, leader) in leaders.iter().enumerate() {
        groups.entry((partition % threads, leader.clone())).or_default().push(partition as i32);
    }
    let sizes: Vec<usize> = groups.values().map(Vec::len).collect();

    let mut assignments = Vec::new();
    for (((thread, leader), partitions), group_clients) in groups.into_iter().zip(apportion(clients, &sizes)) {
        for client in 0..group_clients {
            let assigned = if partitions.len() >= group_clients {
                partitions.iter().copied().skip(client).step_by(group_clients).collect()
            } else {
                vec![partitions[client % partitions.len()]]
            };
            assignments.push(Assignment { thread, leader: leader.clone(), partitions: assigned });
        }
    }
    assignments
}

/// Returns the number of clients for each group, given the groups' partition counts.
fn apportion(clients: usize, sizes: &[usize]) -> Vec<usize> {
    let mut shares = vec![1; sizes.len()];
    for _ in sizes.len()..clients {
        let mut busiest = 0;
        for group in 1..sizes.len() {
            // Compares the partitions per client without rounding.
            if sizes[group] * shares[busiest] > sizes[busiest] * shares[group] {
                busiest = group;
            }
        }
        shares[busiest] += 1;
    }
    shares
}

/// Creates an empty spec per worker, with at most one worker per partition.
pub fn worker_specs(topic: &Topic, threads: usize) -> Vec<WorkerSpec> {
    (0..threads.min(topic.leaders.len())).map(|_| WorkerSpec::default()).collect()
}

/// Connects producers and adds them to the workers. `records` limits the total they send.
pub fn add_producers(
    workers: &mut [WorkerSpec],
    driver: &mut Driver,
    topic: &Topic,
    sockets: &mut SocketPool,
    options: &SendOptions,
    producer_config: &Arc<ProducerConfig>,
    records: Option<u64>,
) -> Result<()> {
    let assignments = assign(&topic.leaders, workers.len(), options.clients as usize);
    let clients = assignments.len() as u64;
    for (client, assignment) in (0..).zip(assignments) {
        let schedule =
            options.rate.map(|rate| Schedule { rate, clients, client, begins: 0, linger: options.linger(), taken: 0 });
        let socket = sockets.take(&assignment.leader)?;
        let mut producer = Producer::new(
            socket,
            client as u32,
            clients as u32,
            producer_config.clone(),
            &assignment.partitions,
            schedule,
        );

        if options.idempotent {
            let (id, epoch) = init_producer_id(driver)?;
            producer = producer.with_producer_id(id, epoch);
        }
        if let Some(records) = records {
            producer = producer.with_record_limit(records / clients + u64::from(client < records % clients));
        }
        workers[assignment.thread].clients.push(Client::Producer(producer));
    }
    Ok(())
}

/// Obtains a producer id and epoch with InitProducerId.
fn init_producer_id(driver: &mut Driver) -> Result<(i64, i16)> {
    let request = |header: &RequestHeader<'_>| {
        let request = InitProducerIdRequest {
            transactional_id: None,
            transaction_timeout_ms: i32::MAX,
            producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
        };
        encode_request(header, &request)
    };

    let found = wait_until(driver, |driver| {
        let response = call(driver, Call::new(ApiKey::InitProducerId, request))?;
        let response: InitProducerIdResponse = response.decode().map_err(Error::protocol)?;
        match response.error_code {
            error if error.is_none() => Ok(Some((response.producer_id, response.producer_epoch))),
            // The broker may still be starting.
            error if error.is_retriable() => Ok(None),
            error => Err(Error::Rejected { request: "InitProducerId".to_owned(), code: error }),
        }
    })?;
    found.ok_or_else(|| Error::Timeout("timed out waiting for a producer id".to_owned()))
}

/// Parameters of a set of consumers.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerSpec<'a> {
    /// Number of consumers.
    pub clients: usize,
    /// Read pattern.
    pub mode: ReadMode,
    /// Start offsets.
    pub from: &'a Offsets,
    /// End offsets; ignored by [`ReadMode::Tail`].
    pub end: &'a Offsets,
    /// Whether records are verified.
    pub is_verified: bool,
    /// See [`Consumer::catch_up`].
    pub is_catch_up: bool,
}

impl<'a> ConsumerSpec<'a> {
    /// Consumers that follow the log from `end` on, without verification.
    pub fn tail(clients: usize, end: &'a Offsets) -> Self {
        Self { clients, mode: ReadMode::Tail, from: end, end, is_verified: false, is_catch_up: false }
    }
}

/// Connects consumers and adds them to the workers; at most one per partition when verifying.
pub fn add_consumers(
    workers: &mut [WorkerSpec],
    topic: &Topic,
    sockets: &mut SocketPool,
    consumer_config: &Arc<ConsumerConfig>,
    spec: &ConsumerSpec<'_>,
) -> Result<()> {
    let clients = if spec.is_verified { spec.clients.min(topic.leaders.len()) } else { spec.clients };
    for assignment in assign(&topic.leaders, workers.len(), clients) {
        let worker = &mut workers[assignment.thread];
        let mut cursors = Vec::new();
        let is_tail = spec.mode == ReadMode::Tail;
        for partition in assignment.partitions {
            let from = spec.from.get(&partition).copied().unwrap_or(0);
            let end = spec.end.get(&partition).copied().unwrap_or(0);
            cursors.push(FetchCursor { partition, next: from, from, end });

            if is_tail {
                worker.trackers.entry(partition).or_default().add_reader();
            }
            if spec.is_verified {
                worker
                    .verifiers
                    .insert(partition, if is_tail { Verifier::default() } else { Verifier::from_anywhere() });
            }
        }

        let socket = sockets.take(&assignment.leader)?;
        let mut consumer = Consumer::new(socket, consumer_config.clone(), spec.mode, cursors);
        if spec.is_verified {
            consumer = consumer.with_verification();
        }
        if spec.is_catch_up {
            consumer = consumer.catch_up();
        }
        worker.clients.push(Client::Consumer(consumer));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn brokers(of_partitions: &[u16]) -> Vec<Endpoint> {
        of_partitions.iter().map(|port| Endpoint::plaintext(([127, 0, 0, 1], *port).into())).collect()
    }

    #[test]
    fn assigns_every_partition_to_one_worker() {
        for (leaders, threads, clients) in [
            (&[1; 4][..], 1, 1),
            (&[1; 4], 1, 4),
            (&[1; 4], 2, 3),
            (&[1, 2, 3, 1, 2, 3, 1], 2, 2),
            (&[1, 2, 2, 2, 2], 1, 9),
            (&[2, 1, 3, 2], 1, 4),
            (&[1, 1, 1, 2, 3], 2, 4),
            (&[1; 3], 1, 1000),
        ] {
            let leaders = brokers(leaders);
            let assignments = assign(&leaders, threads, clients);
            assert!(assignments.len() >= clients);
            let mut seen = vec![0; leaders.len()];
            for assignment in &assignments {
                assert!(!assignment.partitions.is_empty());
                for partition in &assignment.partitions {
                    let partition = *partition as usize;
                    seen[partition] += 1;
                    assert_eq!((partition % threads, &leaders[partition]), (assignment.thread, &assignment.leader));
                }
            }
            assert!(seen.iter().all(|count| *count > 0), "{seen:?}");
            if clients <= leaders.len() {
                assert_eq!(seen, vec![1; leaders.len()], "one client per partition");
            }
        }
    }
}
