//! Event loop of one load generator thread.
//!
//! A worker reports its statistics once per interval. After the measurement window, it drains: producers send the records that were
//! scheduled in the window, for at most the grace period, and await all acknowledgements. Consumers then receive the acknowledged
//! records.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::time::Duration;

use corelog_client::client::{Client, ClientConfig};
use corelog_client::driver::DriverSet;
use nix::time::ClockId;

use super::consumer::Consumer;
use super::context::{Context, END_TO_END};
use super::interval_stats::{BACKLOG, GENERATOR_CPU, GENERATOR_WAIT, GRACE_PERIOD, IntervalStats, LATE};
use super::producer::Producer;
use super::records::RecordSource;
use super::schedule::{Due, SECOND};
use super::spec::{ConsumerSpec, LoadSpec, ProducerSpec, TopicSpec};
use super::watch::ClientWatch;
use crate::{Error, Result};

/// Interval at which a worker checks whether it is done, in nanoseconds.
const CHECK_INTERVAL: u64 = SECOND / 50;

/// One worker's statistics for one interval.
#[derive(Debug)]
pub struct IntervalReport {
    /// Index from [`super::interval_stats::Window::interval_of`].
    pub interval: i64,
    /// Statistics of the interval.
    pub stats: IntervalStats,
    /// Per-client totals; empty except in the final report.
    pub served: Vec<ClientTotal>,
}

/// Total traffic of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientTotal {
    /// False for a consumer.
    pub is_producer: bool,
    /// Records acknowledged or received.
    pub records: u64,
}

#[derive(Debug)]
enum Role {
    Producer(Producer),
    Consumer(Consumer),
}

/// The user of one client.
#[derive(Debug)]
struct Application {
    role: Role,
    topic: TopicSpec,
    watch: ClientWatch,
    /// Records served before the measurement window.
    unmeasured: u64,
}

impl Application {
    fn total(&self) -> ClientTotal {
        match &self.role {
            Role::Producer(producer) => ClientTotal { is_producer: true, records: producer.served },
            Role::Consumer(consumer) => ClientTotal { is_producer: false, records: consumer.served },
        }
    }

    fn has_measured(&self, records: u64) -> bool {
        let is_done = matches!(&self.role, Role::Consumer(consumer) if consumer.is_done());
        is_done || self.total().records - self.unmeasured >= records
    }

    /// Whether a measurement can start. Fails if the broker refuses the topic.
    fn is_ready(&self, client: &mut Client) -> Result<bool> {
        let TopicSpec { name, partitions } = &self.topic;
        let known = client.metadata().topic(name).expect("the topic is tracked");
        if let Some(code) = known.error.filter(|code| !code.is_none() && !code.is_retriable()) {
            return Err(Error::Rejected { request: format!("Metadata for topic {name}"), code });
        }
        if known.partitions.len() > *partitions {
            let message = format!(
                "topic {name} has {} partitions, not {partitions}; use --replace or another --topic",
                known.partitions.len()
            );
            return Err(Error::Options(message));
        }
        if known.partitions.iter().filter(|partition| partition.leader.is_some()).count() < *partitions {
            client.refresh_metadata();
            return Ok(false);
        }

        match &self.role {
            Role::Producer(_) => Ok(true),
            Role::Consumer(consumer) => Ok(consumer.is_ready(client)),
        }
    }
}

/// The clients of one thread. They stay connected from one measurement to the next.
#[derive(Debug)]
pub(super) struct Worker {
    drivers: DriverSet,
    /// By the index of their client.
    applications: Vec<Application>,
    source: RecordSource,
    /// If lagging consumers are awaited, the time without a record after which they no longer are, in nanoseconds.
    arrival_timeout: Option<u64>,
}

impl Worker {
    pub(super) fn new(load: &LoadSpec) -> Result<Self> {
        // A slow consumer must not be reported as a loss.
        let awaits_consumers = load.awaits_consumers || load.records.is_verifiable;
        Ok(Self {
            drivers: DriverSet::new()?,
            applications: Vec::new(),
            source: RecordSource::new(&load.records),
            arrival_timeout: awaits_consumers.then_some(load.client.producer.delivery_timeout.as_nanos() as u64),
        })
    }

    /// `tag` identifies the producer in verifiable records.
    pub(super) fn add_producer(&mut self, load: &LoadSpec, spec: ProducerSpec, tag: u32) {
        let topic = &load.topics[spec.topic];
        let mut config = load.client.clone();
        config.producer.first_partition = (spec.number * topic.partitions as u64 / spec.total) as usize;
        // The producer limits its outstanding records itself.
        config.producer.buffer_bytes = usize::MAX;
        self.add(config, topic, |_| Role::Producer(Producer::new(load, spec, tag)));
    }

    pub(super) fn add_consumer(&mut self, load: &LoadSpec, spec: &ConsumerSpec) {
        let mut config = load.client.clone();
        config.consumer.uses_sessions = spec.reading.follows_log();
        config.consumer.check_crcs |= spec.is_verifying;
        self.add(config, &load.topics[spec.topic], |client| Role::Consumer(Consumer::new(load, spec.clone(), client)));
    }

    fn add(&mut self, config: ClientConfig, topic: &TopicSpec, role: impl FnOnce(&mut Client) -> Role) {
        let index = self.drivers.add(config);
        let (client, _) = self.drivers.client_mut(index);
        client.track_topic(&topic.name);
        self.applications.push(Application {
            role: role(client),
            topic: topic.clone(),
            watch: ClientWatch::default(),
            unmeasured: 0,
        });
    }

    pub(super) fn producers(&self) -> impl Iterator<Item = &Producer> {
        self.applications.iter().filter_map(|application| match &application.role {
            Role::Producer(producer) => Some(producer),
            Role::Consumer(_) => None,
        })
    }

    pub(super) fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.applications.iter().filter_map(|application| match &application.role {
            Role::Producer(_) => None,
            Role::Consumer(consumer) => Some(consumer),
        })
    }

    pub(super) fn clients(&self) -> impl Iterator<Item = &Client> {
        (0..self.applications.len()).map(|index| self.drivers.client(index))
    }

    /// Returns the number of clients that are not ready for a measurement.
    pub(super) fn count_unready(&mut self) -> Result<usize> {
        let mut unready = 0;
        for (index, application) in self.applications.iter().enumerate() {
            if !application.is_ready(self.drivers.client_mut(index).0)? {
                self.drivers.wake(index);
                unready += 1;
            }
        }
        Ok(unready)
    }

    /// Makes the members commit and leave within `timeout`.
    pub(super) fn leave_groups(&mut self, timeout: Duration) {
        for index in 0..self.applications.len() {
            let (client, now) = self.drivers.client_mut(index);
            client.leave_group(now, timeout);
            self.drivers.wake(index);
        }
    }

    /// Waits for up to `wait_max`, and serves the clients that have work.
    pub(super) fn turn(&mut self, context: &mut Context, wait_max: Duration) -> Result<()> {
        for index in self.drivers.wait(wait_max)? {
            let application = &mut self.applications[index];
            let (client, client_now) = self.drivers.client_mut(index);
            application.watch.mark_changes(client, &application.topic.name, &mut context.stats);

            let mut wake_at = None;
            match &mut application.role {
                Role::Producer(producer) => {
                    if let Some(at) = producer.poll(client, client_now, &mut self.source, context)? {
                        let delay = Duration::from_nanos(at.saturating_sub(context.clock.now()));
                        wake_at = Some(self.drivers.now() + delay);
                    }
                }
                Role::Consumer(consumer) => consumer.poll(client, context)?,
            }
            self.drivers.flush(index, wake_at)?;
        }
        Ok(())
    }

    fn wake_all(&mut self) {
        for index in 0..self.applications.len() {
            self.drivers.wake(index);
        }
    }

    /// Returns the backlog of the consumers that satisfy `is_included`.
    fn backlog(&mut self, context: &Context, is_included: fn(&ConsumerSpec) -> bool) -> u64 {
        let mut backlog = 0;
        for (index, application) in self.applications.iter_mut().enumerate() {
            if let Role::Consumer(consumer) = &mut application.role
                && is_included(&consumer.spec)
            {
                backlog += consumer.backlog(self.drivers.client(index), context);
            }
        }
        backlog
    }
}

/// One worker's part in one measurement.
pub(super) struct WorkerRun<'a> {
    worker: &'a mut Worker,
    context: Context,
    reports: Sender<IntervalReport>,
    /// The number of measured records that each client has yet to reach.
    until_records: Option<u64>,
    interval: i64,
    /// The thread's CPU time at the last report.
    cpu: u64,
    /// Its time in the run queue at the last report.
    wait: u64,
    is_producing: bool,
    /// The time at which it saw that the producers of all workers were done.
    produced_at: Option<u64>,
}

impl<'a> WorkerRun<'a> {
    /// `rate` is that of all producers, or `None` for a closed loop.
    pub(super) fn new(
        worker: &'a mut Worker,
        context: Context,
        rate: Option<u64>,
        until_records: Option<u64>,
        reports: Sender<IntervalReport>,
    ) -> Self {
        for (index, application) in worker.applications.iter_mut().enumerate() {
            let (client, _) = worker.drivers.client_mut(index);
            application.watch.count_requests(client, &mut IntervalStats::default());
            match &mut application.role {
                Role::Producer(producer) => producer.start(rate),
                Role::Consumer(consumer) => consumer.start(client),
            }
        }
        worker.wake_all();

        let interval = context.window.interval_of(0);
        Self {
            worker,
            context,
            reports,
            until_records,
            interval,
            cpu: 0,
            wait: 0,
            is_producing: true,
            produced_at: None,
        }
    }

    /// Runs until the clients have drained or `stop` is set. Statistics are reported even if a client fails.
    pub(super) fn work(mut self, stop: &AtomicBool) -> Result<()> {
        self.cpu = cpu_time();
        let result = self.run_loop(stop);

        self.abandon();
        self.send_report(self.worker.applications.iter().map(Application::total).collect());
        result
    }

    fn run_loop(&mut self, stop: &AtomicBool) -> Result<()> {
        let mut next_check = 0;
        while !stop.load(Ordering::Relaxed) {
            let now = self.context.clock.now();
            self.follow_control(now);
            while now >= self.context.window.end_of(self.interval) {
                self.close_interval()?;
            }
            if now >= next_check {
                if self.is_over(now) {
                    break;
                }
                next_check = now + CHECK_INTERVAL;
            }

            let until = next_check.min(self.context.window.end_of(self.interval));
            self.worker.turn(&mut self.context, Duration::from_nanos(until - now))?;
        }
        Ok(())
    }

    fn follow_control(&mut self, now: u64) {
        let Context { window, control, is_paused, stats, .. } = &mut self.context;
        window.ends = window.ends.min(control.ends.load(Ordering::SeqCst));

        let should_pause = control.is_paused.load(Ordering::SeqCst) && self.interval >= 0 && window.contains(now);
        if *is_paused != should_pause {
            *is_paused = should_pause;
            stats.mark(if should_pause { "consumers paused" } else { "consumers resumed" });
            self.worker.wake_all();
        }
    }

    /// Reports the current interval and starts the next. None is skipped, even after a stall of this thread.
    fn close_interval(&mut self) -> Result<()> {
        let end = self.context.window.end_of(self.interval);
        if self.interval < 0 {
            for application in &mut self.worker.applications {
                application.unmeasured = application.total().records;
            }
        } else if let Some(records) = self.until_records
            && self.worker.applications.iter().all(|application| application.has_measured(records))
        {
            self.until_records = None;
            if self.context.control.counting.fetch_sub(1, Ordering::SeqCst) == 1 {
                self.context.control.end_at(Duration::from_nanos(end));
                self.context.window.ends = end;
            }
        }

        self.send_report(Vec::new());
        self.interval = if end >= self.context.window.ends { LATE } else { self.interval + 1 };

        let Worker { drivers, applications, .. } = self.worker;
        for (index, application) in applications.iter_mut().enumerate() {
            if let Role::Consumer(consumer) = &mut application.role {
                consumer.check_stall(drivers.client(index), drivers.now())?;
            }
        }
        Ok(())
    }

    /// Sends and resets the statistics of the current interval.
    fn send_report(&mut self, served: Vec<ClientTotal>) {
        let mut stats = std::mem::take(&mut self.context.stats);
        stats.count(BACKLOG, self.worker.backlog(&self.context, |consumer| consumer.is_measured));
        for (index, application) in self.worker.applications.iter_mut().enumerate() {
            if !matches!(&application.role, Role::Consumer(consumer) if !consumer.spec.is_measured) {
                application.watch.count_requests(self.worker.drivers.client(index), &mut stats);
            }
        }

        let cpu = cpu_time();
        stats.count(GENERATOR_CPU, cpu - self.cpu);
        self.cpu = cpu;

        let wait = run_queue_time().unwrap_or(self.wait);
        stats.count(GENERATOR_WAIT, wait - self.wait);
        self.wait = wait;

        // The receiver is gone if the run was aborted.
        let _ = self.reports.send(IntervalReport { interval: self.interval, stats, served });
    }

    /// Whether the clients have finished or draining is complete.
    fn is_over(&mut self, now: u64) -> bool {
        let context = &self.context;
        if self.is_producing && self.worker.producers().all(|producer| producer.is_done(context, now)) {
            self.is_producing = false;
            context.control.producing.fetch_sub(1, Ordering::SeqCst);
        }
        if context.control.producing.load(Ordering::SeqCst) > 0 {
            return false;
        }
        if now < context.window.ends {
            return self.worker.consumers().all(Consumer::is_done);
        }

        let produced_at = *self.produced_at.get_or_insert(now);
        let deadline = match self.worker.arrival_timeout {
            Some(timeout) => produced_at.max(context.last_arrival_at) + timeout,
            None => produced_at + GRACE_PERIOD,
        };
        let are_groups_stable =
            self.worker.clients().all(|client| client.is_out_of_group() || client.is_group_stable());
        now >= deadline || (are_groups_stable && self.worker.backlog(context, |_| true) == 0)
    }

    /// Records the time waited so far as the latency of the records that are left.
    fn abandon(&mut self) {
        let context = &mut self.context;
        let now = context.clock.now();
        for application in &mut self.worker.applications {
            if let Role::Producer(producer) = &mut application.role {
                producer.abandon(context, now);
            }
        }

        // Only a bound on the scheduled time of the undelivered records is known.
        let undelivered = self.worker.backlog(context, |consumer| consumer.is_measured);
        if undelivered > 0 && now > context.window.ends {
            context.stats.time(&context.window, END_TO_END, Due::now(context.window.ends - 1, undelivered), now);
        }
    }
}

/// The time that this thread has waited for a core, in nanoseconds. See the kernel's `Documentation/scheduler/sched-stats.rst`.
fn run_queue_time() -> Option<u64> {
    std::fs::read_to_string("/proc/thread-self/schedstat").ok()?.split(' ').nth(1)?.parse().ok()
}

/// CPU time of this thread, in nanoseconds.
pub fn cpu_time() -> u64 {
    let time = ClockId::CLOCK_THREAD_CPUTIME_ID.now().expect("thread CPU clock is available");
    time.tv_sec() as u64 * SECOND + time.tv_nsec() as u64
}
