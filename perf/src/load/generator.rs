//! The life cycle of a load: connecting its clients, measuring with them, and closing them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use corelog_client::client::Client;
use corelog_client::driver::random_id;

use super::context::{Clock, Context, Control};
use super::interval_stats::Window;
use super::spec::LoadSpec;
use super::worker::{Worker, WorkerRun};
use super::worker_pool::{Measurement, Progress, RunConfig, run_threads_until};
use crate::machine::raise_open_files;
use crate::{Error, Result};

/// Clients that connect at once, so that they do not overflow the broker's listen queue.
const CLIENTS_PER_WAVE: usize = 32;

/// Interval at which the clients are checked outside a measurement.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Connecting fails if no further client becomes ready for this long.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The clients of a load, divided among workers.
#[derive(Debug)]
pub struct Generator {
    workers: Vec<Worker>,
    control: Arc<Control>,
    /// The context outside a measurement. Its window is empty, so producers send nothing.
    idle: Context,
}

impl Generator {
    /// Creates the clients for at most `threads` workers, and starts connecting them.
    ///
    /// # Errors
    /// If a system call or a client fails, or with [`Error::Interrupted`] once `stop` is set.
    pub fn new(load: &LoadSpec, threads: usize, stop: &AtomicBool) -> Result<Self> {
        raise_open_files()?;
        let clients = load.producers.len() + load.consumers.len();
        let threads = threads.min(clients).max(1);
        let workers = (0..threads).map(|_| Worker::new(load)).collect::<Result<_>>()?;
        let control = Arc::new(Control::new(load));
        let idle = Context::new(Clock::start(), Window { begins: 0, ends: 0, interval: 1 }, control.clone(), 0);
        let mut generator = Self { workers, control, idle };

        // With random tags, a topic can have the verifiable records of several runs.
        let first_tag = random_id() as u32;
        for index in 0..clients {
            let worker = &mut generator.workers[index % threads];
            match load.producers.get(index) {
                Some(producer) => worker.add_producer(load, *producer, first_tag.wrapping_add(index as u32)),
                None => worker.add_consumer(load, &load.consumers[index - load.producers.len()]),
            }
            if (index + 1) % CLIENTS_PER_WAVE == 0 {
                generator.idle_until(Instant::now() + CHECK_INTERVAL / 2, stop)?;
            }
        }
        Ok(generator)
    }

    /// Returns the means to steer a measurement while it runs.
    pub fn control(&self) -> Arc<Control> {
        self.control.clone()
    }

    /// Keeps the connections and group memberships alive until `end`, without producing.
    ///
    /// # Errors
    /// If a client fails, or with [`Error::Interrupted`] once `stop` is set.
    pub fn idle_until(&mut self, end: Instant, stop: &AtomicBool) -> Result<()> {
        while let Some(remaining) = end.checked_duration_since(Instant::now()) {
            if stop.load(Ordering::Relaxed) {
                return Err(Error::Interrupted);
            }

            // This thread serves all workers, so it must not wait long for one.
            let wait_max = remaining.min(Duration::from_millis(2)) / self.workers.len() as u32;
            for worker in &mut self.workers {
                worker.turn(&mut self.idle, wait_max)?;
            }
        }
        Ok(())
    }

    /// Waits until all clients know their leaders and all groups are complete.
    ///
    /// # Errors
    /// As for [`Self::idle_until`], and with [`Error::Timeout`] at `deadline` or, without one, if they stop making progress.
    pub fn await_ready(&mut self, deadline: Option<Instant>, stop: &AtomicBool) -> Result<()> {
        let mut fewest_unready = usize::MAX;
        let mut progress_at = Instant::now();
        loop {
            self.idle_until(Instant::now() + CHECK_INTERVAL, stop)?;
            let unready = self.workers.iter_mut().map(Worker::count_unready).sum::<Result<usize>>()?;
            if unready == 0 {
                return Ok(());
            }
            if unready < fewest_unready {
                fewest_unready = unready;
                progress_at = Instant::now();
            }

            if Instant::now() >= deadline.unwrap_or(progress_at + READY_TIMEOUT) {
                let reason = self.workers.iter().flat_map(Worker::clients).find_map(Client::read_stall_reason);
                let reason =
                    reason.as_deref().unwrap_or("a topic lacks partitions or leaders, or a group lacks members");
                return Err(Error::Timeout(format!("{unready} clients are not ready: {reason}")));
            }
        }
    }

    /// Measures at `rate` records per second over all producers, or else in a closed loop. No further measurement may follow one that
    /// is interrupted.
    ///
    /// # Errors
    /// If it fails during the warm-up. Later failures are reported in [`Measurement::interrupted`].
    pub fn measure(
        &mut self,
        rate: Option<u64>,
        timing: &RunConfig,
        stop: &AtomicBool,
        progress: &mut dyn FnMut(&Progress),
    ) -> Result<Measurement> {
        let Self { workers, control, .. } = self;
        control.start(workers.len());
        let stamp_key = random_id() as u64;

        let mut measured = run_threads_until(timing, &control.ends, stop, progress, |clock, window, reports| {
            let mut threads = Vec::new();
            for worker in workers {
                let context = Context::new(clock, window, control.clone(), stamp_key);
                let run = WorkerRun::new(worker, context, rate, timing.until_records, reports.clone());
                threads.push(move |abort: &AtomicBool| run.work(abort));
            }
            Ok(threads)
        })?;

        // Missing records are expected after a failure or an interrupt.
        if measured.interrupted.is_none() {
            match self.check_complete() {
                Ok(verified) => measured.verified = verified,
                Err(error) => measured.interrupted = Some(error.to_string()),
            }
        }
        Ok(measured)
    }

    /// Returns the number of verified records. Fails if a verifying consumer lacks an acknowledged one.
    fn check_complete(&self) -> Result<u64> {
        let mut verified = 0;
        for consumer in self.workers.iter().flat_map(Worker::consumers).filter(|consumer| consumer.spec.is_verifying) {
            for producer in self.workers.iter().flat_map(Worker::producers) {
                if producer.spec.topic == consumer.spec.topic {
                    verified += consumer.check_complete(producer)?;
                }
            }
        }
        Ok(verified)
    }

    /// Lets the members commit and leave their groups. This is best effort, since their sessions also expire.
    pub fn close(mut self) {
        for worker in &mut self.workers {
            worker.leave_groups(LEAVE_TIMEOUT);
        }

        let deadline = Instant::now() + LEAVE_TIMEOUT;
        while Instant::now() < deadline && !self.workers.iter().flat_map(Worker::clients).all(Client::is_out_of_group) {
            if self.idle_until(Instant::now() + CHECK_INTERVAL, &AtomicBool::new(false)).is_err() {
                return;
            }
        }
    }
}
