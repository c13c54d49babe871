//! Single-threaded load generator for brokers that do not speak the Kafka protocol.
//!
//! Each broker implements [`Client`], [`Sender`] and [`Receiver`]; scheduling and statistics are common. A queue stands
//! for a Kafka partition and has one producer and at most one consumer. Each record starts with its scheduled send
//! time, from which the consumer computes end-to-end latency.

mod producer;
pub mod recorder;
mod timer;

use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use corelog_perf::load::schedule::Schedule;
use corelog_perf::{Error, Result};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::timeout;

use crate::load::{Phase, QUEUES};
use recorder::Recorder;

/// Adapter for a broker's native protocol.
pub trait Client {
    /// Producer type.
    type Sender: Sender;
    /// Consumer type.
    type Receiver: Receiver;

    /// Whether the broker stores and acknowledges records. If not, consumers run in every phase.
    const STORES_RECORDS: bool = true;

    /// Creates a queue.
    async fn create(&self, queue: &str) -> Result<()>;

    /// Opens a producer with its own connection.
    async fn sender(&self, queue: &str) -> Result<Self::Sender>;

    /// Opens a consumer at the start of the queue.
    async fn receiver(&self, queue: &str) -> Result<Self::Receiver>;
}

/// A producer.
pub trait Sender {
    /// Sends a batch and completes once it is acknowledged. Several calls may be in flight, in order.
    fn send(&self, records: Vec<Bytes>) -> impl Future<Output = Result<()>>;
}

/// A consumer.
pub trait Receiver {
    /// Waits for records and passes each to the callback.
    async fn receive(&mut self, on_record: &mut dyn FnMut(&[u8])) -> Result<()>;
}

/// Acknowledged record count of each queue.
pub type RecordCounts = [u64; QUEUES];

/// Parameters of one phase.
pub struct PhaseConfig<'a> {
    /// Phase to run.
    pub phase: Phase,
    /// Records per second in [`Phase::EndToEnd`].
    pub rate: u64,
    /// Records written by [`Phase::Produce`].
    pub filled: RecordCounts,
    /// Whether consumed records can be read again.
    pub supports_replay: bool,
    /// Set to abort the phase.
    pub abort: &'a AtomicBool,
}

/// Runs a phase and returns the queues' record counts. Statistics are reported even on failure.
pub fn run_phase<C: Client>(
    config: &PhaseConfig<'_>,
    recorder: Recorder,
    connect: impl AsyncFnOnce() -> Result<C>,
) -> Result<RecordCounts> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Error::context("cannot start the async runtime", error))?;
    let recorder = Rc::new(recorder);
    let result = runtime.block_on(async {
        tokio::select! {
            result = clients(config, &recorder, connect) => result,
            () = recorder.report_periodically(config.abort) => Ok(config.filled),
        }
    });
    recorder.report_interval();
    // Do not wait for clients blocked on an unresponsive broker.
    runtime.shutdown_timeout(Duration::from_millis(100));
    result
}

async fn clients<C: Client>(
    config: &PhaseConfig<'_>,
    recorder: &Rc<Recorder>,
    connect: impl AsyncFnOnce() -> Result<C>,
) -> Result<RecordCounts> {
    let client = connect().await?;
    let name = |queue: usize| format!("{}-{queue}", if config.phase == Phase::EndToEnd { "through" } else { "bulk" });
    let (mut producers, consumers) = (Vec::new(), FuturesUnordered::<LocalBoxFuture<'_, Result<()>>>::new());
    for queue in 0..QUEUES {
        if config.phase != Phase::Consume {
            client.create(&name(queue)).await?;
        }
        if config.phase != Phase::Produce || !C::STORES_RECORDS {
            let receiver = client.receiver(&name(queue)).await?;
            let again = config.filled[queue];
            let (client, recorder, name) = (&client, recorder.clone(), name(queue));
            consumers.push(Box::pin(async move {
                match config.phase {
                    Phase::Consume => {
                        consume_backlog(client, receiver, &name, again, config.supports_replay, &recorder).await
                    }
                    _ => consume_tail(receiver, &recorder).await,
                }
            }));
        }
    }
    for queue in (0..QUEUES).filter(|_| config.phase != Phase::Consume) {
        let sender = client.sender(&name(queue)).await?;
        let schedule = (config.phase == Phase::EndToEnd).then(|| Schedule {
            rate: config.rate,
            clients: QUEUES as u64,
            client: queue as u64,
            begins: 0,
            linger: 0,
            taken: 0,
        });
        producers.push((queue, sender, schedule));
    }
    let begins = recorder.now();
    let producers: FuturesUnordered<_> = producers
        .into_iter()
        .map(|(queue, sender, schedule)| {
            let schedule = schedule.map(|schedule| Schedule { begins, ..schedule });
            async move { producer::produce(&sender, schedule, recorder).await.map(|records| (queue, records)) }
        })
        .collect();
    let mut filled = config.filled;
    if config.phase == Phase::Consume {
        return all(consumers).await.map(|()| filled);
    }
    let sent = async {
        let mut producers = producers;
        while let Some(done) = producers.next().await {
            let (queue, records) = done?;
            filled[queue] = records;
        }
        Ok::<_, Error>(())
    };
    if config.phase == Phase::Produce && C::STORES_RECORDS {
        return sent.await.map(|()| filled);
    }
    let arrived = async {
        sent.await?;
        recorder.await_delivery().await
    };
    tokio::select! {
        result = arrived => result.map(|()| config.filled),
        result = all(consumers) => result.map(|()| config.filled),
    }
}

async fn all(mut consumers: FuturesUnordered<LocalBoxFuture<'_, Result<()>>>) -> Result<()> {
    while let Some(result) = consumers.next().await {
        result?;
    }
    Ok(())
}

/// Consumes until the future is dropped.
async fn consume_tail(mut receiver: impl Receiver, recorder: &Recorder) -> Result<()> {
    loop {
        receiver.receive(&mut |record| recorder.arrived(record)).await?;
    }
}

/// Consumes a queue of `records` records until the window ends, restarting if the broker supports replay.
async fn consume_backlog<C: Client>(
    client: &C,
    mut receiver: C::Receiver,
    queue: &str,
    records: u64,
    supports_replay: bool,
    recorder: &Recorder,
) -> Result<()> {
    let mut left = records;
    while left > 0 && !recorder.is_over() {
        // Bound the wait in case the consumer stalls.
        let until_end = Duration::from_nanos(recorder.left());
        let mut on_record = |record: &[u8]| {
            recorder.seen(record);
            left = left.saturating_sub(1);
        };
        match timeout(until_end, receiver.receive(&mut on_record)).await {
            Ok(result) => result?,
            Err(_) => break,
        }
        if left == 0 && supports_replay {
            receiver = client.receiver(queue).await?;
            left = records;
        }
    }
    Ok(())
}
