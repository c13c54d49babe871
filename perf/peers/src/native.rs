//! Single-threaded load generator for brokers that do not speak the Kafka protocol.
//!
//! Each broker implements [`Client`], [`Sender`] and [`Receiver`]; scheduling and statistics are common. A queue stands
//! for a Kafka partition. Each record starts with its scheduled send time, from which the consumer computes end-to-end
//! latency.

mod producer;
pub mod recorder;
mod timer;

use std::cell::Cell;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use corelog_perf::load::schedule::Schedule;
use corelog_perf::{Error, Result};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::timeout;

use crate::phase::{Phase, QUEUES};
use recorder::Recorder;

/// Adapter for a broker's native protocol.
pub trait Client {
    /// Producer type.
    type Sender: Sender;
    /// Consumer type.
    type Receiver: Receiver;

    /// Whether the broker stores and acknowledges records. If not, consumers run in every phase.
    const STORES_RECORDS: bool = true;

    /// Creates a queue. In [`Phase::Queue`], this is called once for each producer.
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

/// Acknowledged record count of each producer.
pub type RecordCounts = [u64; QUEUES];

/// Parameters of one phase.
pub struct PhaseConfig<'a> {
    /// Phase to run.
    pub phase: Phase,
    /// The queue of each producer and consumer.
    pub names: [String; QUEUES],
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
    recorder: &Recorder,
    connect: impl AsyncFnOnce() -> Result<C>,
) -> Result<RecordCounts> {
    let client = connect().await?;
    let backlogs = match config.phase {
        Phase::Queue => vec![Cell::new(config.filled.iter().sum())],
        Phase::Produce | Phase::Consume | Phase::EndToEnd => config.filled.map(Cell::new).into(),
    };

    let mut consumers = FuturesUnordered::<LocalBoxFuture<'_, Result<()>>>::new();
    for (name, backlog) in config.names.iter().zip(backlogs.iter().cycle()) {
        if !config.phase.reads_backlog() {
            client.create(name).await?;
        }
        if config.phase != Phase::Produce || !C::STORES_RECORDS {
            let receiver = client.receiver(name).await?;
            let client = &client;
            consumers.push(Box::pin(async move {
                if config.phase.reads_backlog() {
                    consume_backlog(client, receiver, name, backlog, config.supports_replay, recorder).await
                } else {
                    consume_tail(receiver, recorder).await
                }
            }));
        }
    }

    match config.phase {
        Phase::Consume => return all(consumers).await.map(|()| config.filled),
        // The first consumer to finish has received the last record.
        Phase::Queue => return consumers.next().await.unwrap_or(Ok(())).map(|()| config.filled),
        Phase::Produce | Phase::EndToEnd => {}
    }

    let mut producers = Vec::new();
    for (queue, name) in config.names.iter().enumerate() {
        let sender = client.sender(name).await?;
        let schedule = (config.phase == Phase::EndToEnd).then_some(Schedule {
            rate: config.rate,
            clients: QUEUES as u64,
            client: queue as u64,
            begins: 0,
            linger: 0,
            taken: 0,
        });
        producers.push((queue, sender, schedule));
    }

    // The schedules start only now, or the time to connect would count as latency.
    let begins = recorder.now();
    let producers: FuturesUnordered<_> = producers
        .into_iter()
        .map(|(queue, sender, schedule)| {
            let schedule = schedule.map(|schedule| Schedule { begins, ..schedule });
            async move { producer::produce(&sender, schedule, recorder).await.map(|records| (queue, records)) }
        })
        .collect();

    let mut filled = config.filled;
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
        receiver.receive(&mut |record| recorder.arrived(record, producer::due_of(record))).await?;
    }
}

/// Consumes the `left` records of a queue until the window ends, restarting if the broker supports replay.
async fn consume_backlog<C: Client>(
    client: &C,
    mut receiver: C::Receiver,
    queue: &str,
    left: &Cell<u64>,
    supports_replay: bool,
    recorder: &Recorder,
) -> Result<()> {
    let records = left.get();
    while left.get() > 0 && !recorder.is_over() {
        // Bound the wait in case the consumer stalls.
        let until_end = Duration::from_nanos(recorder.left());
        let mut on_record = |record: &[u8]| {
            recorder.seen(record);
            left.set(left.get().saturating_sub(1));
        };
        match timeout(until_end, receiver.receive(&mut on_record)).await {
            Ok(result) => result?,
            Err(_) => break,
        }

        if left.get() == 0 && supports_replay {
            receiver = client.receiver(queue).await?;
            left.set(records);
        }
    }
    Ok(())
}
