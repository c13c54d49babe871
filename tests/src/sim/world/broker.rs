//! Broker side of the simulation: recovery, event loop iterations, disk I/O and message delivery.

use bytes::Bytes;
use corelog_base::io::{Action, LogLevel, Piece, Pieces};
use corelog_base::metrics::ServerStats;
use corelog_base::types::{ConnectionId, METADATA_SHARD, ShardId};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_shard::node::Machine;
use corelog_shard::recovery::{StartOptions, StartReport, start_node};
use corelog_shard::shard::{Event, StartError, StartErrorKind};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::{LogStore, TailAccounts};

use super::super::disk::{Advance, FaultDisk, SEND_OVERWRITTEN};
use super::super::history::ShutdownKind;
use super::super::network::State;
use super::super::plan::{DiskPlan, Scenario};
use super::super::process::Process;
use super::super::report::{
    CONNECTION_MOVED, CORRUPTION_FOUND, FOLLOWER_SPLICED, INPUT_PAUSED, RECOVERY_POWER_CUT, mark_label, queues,
};
use super::super::trace::{self, Level};
use super::{SimEvent, World, host};

/// The broker's advertised port.
pub(super) const PORT: u16 = 9092;

/// Maximum delay of an event that no client is waiting for.
const LAZY_EVENT_DELAY_US: u64 = 2_000;

/// Delay before a restart after a failure.
const RESTART_DELAY_US: u64 = 1_000_000;

/// How long disk-full errors may persist after space is freed: the one-second retry backoff plus slow I/O.
const DISK_FULL_GRACE_US: u64 = 3_000_000;

/// Interval between free space checks.
const FREE_SPACE_US: u64 = 1_000_000;

/// Batches of the largest size by which a shard may exceed its memory budget.
const OVERSHOOT_BATCHES: usize = 4;

/// Returns the index of the core that runs `shard`.
fn core_of(shard: ShardId) -> usize {
    usize::from(shard.0)
}

/// Returns whether a log belongs to the transactional workload and has a compacted segment.
fn is_compacted_with_transactions(log: &&PartitionLog) -> bool {
    log.topic().starts_with("txn-") && log.segments().iter().any(|segment| segment.cleaned > 0)
}

impl World {
    /// Recovers a node from its disk, injecting the planned power cuts.
    pub(super) fn start(&mut self, node: usize) {
        if !self.nodes[node].is_enabled || self.nodes[node].process.is_some() {
            return;
        }
        trace::record(self.now_us, || format!("node {node} starts with {} shards", self.nodes[node].shards));
        let mut disk = self.nodes[node].disk.take().expect("node has a disk");
        // Nothing is in flight; this only advances the disk's clock.
        let _ = disk.advance_to(self.now_us);
        let seed = self.random.next_u64();
        let mut options = self.start_options(node, seed);
        if self.plan.scenario == Some(Scenario::LogDirs) && self.nodes[node].incarnations > 0 {
            disk = self.start_without_log_dirs(node, disk, &options);
        }
        if self.plan.scenario == Some(Scenario::Backlog) && self.nodes[node].incarnations > 0 {
            self.probe_backlog(node, &disk, &options);
        }
        let mut disk = self.interrupt_recoveries(node, disk, &options);
        let mut result = start_node(&mut disk, self.nodes[node].config.clone(), &options);
        if self.plan.disk == DiskPlan::SilentCorruption
            && result.as_ref().is_err_and(|error| error.kind == StartErrorKind::Corrupt)
        {
            self.report.increment("recovery: data loss accepted");
            options.accept_loss = true;
            disk = disk.kill(options.seed);
            result = start_node(&mut disk, self.nodes[node].config.clone(), &options);
        }
        match result {
            Ok((shards, report)) => self.launch_process(node, disk, shards, report),
            Err(error)
                if error.kind == StartErrorKind::CorruptMetadata
                    && self.plan.scenario == Some(Scenario::CorruptJournals) =>
            {
                self.nodes[node].disk = Some(disk.kill(seed));
                self.replace_metadata_log(node);
                self.schedule_in(RESTART_DELAY_US, SimEvent::Start { node });
            }
            Err(error) => self.handle_start_error(node, disk, &error),
        }
    }

    /// Returns the id of the node's current disk.
    pub(super) fn directory_id(&self, node: usize) -> [u8; 16] {
        let mut id = [8; 16];
        id[0] = 8 + node as u8;
        id[1] = 8 + self.nodes[node].wipes;
        id
    }

    pub(super) fn start_options(&self, node: usize, seed: u64) -> StartOptions {
        StartOptions {
            now: self.now(node),
            seed,
            entropy: corelog_wire::sasl::derive(&seed.to_le_bytes(), &[]),
            cluster_id: [7; 16],
            directory_id: self.directory_id(node),
            advertised: [(host(node), PORT)].into(),
            shards: self.nodes[node].shards,
            accept_loss: self.nodes[node].accepts_loss,
            is_joining: node > 0 || self.nodes[node].wipes > 0,
            initial_voters: Vec::new(),
            force_new_quorum: false,
        }
    }

    /// Installs a recovered process. Its cores start once the time that recovery took has passed.
    fn launch_process(&mut self, node: usize, disk: FaultDisk, shards: Vec<Machine>, report: StartReport) {
        let ready_at = disk.now_us().max(self.now_us);
        self.history
            .started_at
            .insert(self.plan.nodes[node].config.node_id, std::time::Duration::from_micros(self.now_us));
        let machine = &mut self.nodes[node];
        machine.incarnations += 1;
        machine.disk = Some(disk);
        let incarnation = machine.incarnations;
        let last_shutdown = machine.last_shutdown;
        let mut process = Process::new(shards, incarnation);
        process.cores.iter_mut().for_each(|core| core.stalled_until = ready_at);
        let cores = process.cores.len();
        machine.process = Some(process);
        // A faulty disk may have failed the write of the clean shutdown marker.
        let is_healthy = self.plan.disk == DiskPlan::Healthy && (!self.plan.is_cluster() || machine.full_until == 0);
        // Recovery finds a loss again if the node was stopped before its repair.
        if !report.was_clean && !report.needs_repair && last_shutdown == ShutdownKind::Stopped && is_healthy {
            self.history.fail("recovery did not detect a clean shutdown".to_owned());
        }
        for (level, line) in report.lines {
            trace::record(self.now_us, || format!("node {node}: {level:?}: {line}"));
        }
        for event in report.events {
            self.report.increment(&format!("recovery: {event}"));
        }
        if self.plan.is_cluster() {
            self.protect_newer_logs(node);
            (0..cores).for_each(|core| self.inspect(node, core));
        } else if let Err(message) = self.check_recovered_state(node, last_shutdown, report.was_clean) {
            self.history.fail(format!("{message} after {last_shutdown:?}"));
        }
        if last_shutdown == ShutdownKind::Killed {
            // Recovery exposes the killed process's unsynced writes, so they must be durable now.
            self.probe_if_enabled(node);
        }
        self.schedule_at(ready_at, SimEvent::FreeSpace { node, incarnation });
        for core in 0..cores {
            self.wake(node, core, ready_at);
        }
    }

    /// Retries a failed start if the disk is full or faulty. Any other failure is a violation.
    fn handle_start_error(&mut self, node: usize, disk: FaultDisk, error: &StartError) {
        let is_full = self.now_us < self.nodes[node].full_until;
        if !is_full && !self.has_disk_faults() {
            return self.history.fail(format!("recovery of node {node} failed: {}", error.message));
        }
        self.report.increment(if is_full { "recovery failed: disk full" } else { "recovery failed: disk fault" });
        trace::record(self.now_us, || error.message.clone());
        let seed = self.random.next_u64();
        // The attempt may have cleared the clean shutdown marker.
        self.nodes[node].last_shutdown = ShutdownKind::Killed.max(self.nodes[node].last_shutdown);
        self.nodes[node].disk = Some(disk.kill(seed));
        self.schedule_in(RESTART_DELAY_US, SimEvent::Start { node });
    }

    /// Handles a fatal shard error, which only a full or faulty disk justifies. After a disk fault the power is cut,
    /// because the page cache hides the effects of a failed sync.
    fn handle_fatal(&mut self, node: usize, message: String) {
        if self.handle_refusal(node, &message) {
            return;
        }
        let full_until = self.nodes[node].full_until;
        let is_full = full_until > 0 && self.now_us < full_until + DISK_FULL_GRACE_US;
        if !is_full && !self.has_disk_faults() {
            return self.history.fail(format!("fatal error on node {node}: {message}"));
        }
        trace::record(self.now_us, || format!("node {node}: fatal: {message}"));
        self.report.increment(if is_full { "fatal error: disk full" } else { "fatal error: disk fault" });
        self.nodes[node].downtime_us = RESTART_DELAY_US;
        self.end(node, if is_full { ShutdownKind::Killed } else { ShutdownKind::PowerCut });
    }

    /// Runs up to two recoveries with some log directories offline, each followed by a crash. All are back afterwards.
    fn start_without_log_dirs(&mut self, node: usize, mut disk: FaultDisk, options: &StartOptions) -> FaultDisk {
        for _ in 0..self.random.below(3) {
            let mut config = self.nodes[node].config.clone();
            config.log_dirs.offline = self.random.one_of(&[&[1][..], &[2], &[1, 2]]).iter().copied().collect();
            match start_node(&mut disk, config, options) {
                Ok(_) => self.report.increment("log directories: started with some offline"),
                Err(_) if self.now_us < self.nodes[node].full_until || self.has_disk_faults() => {}
                Err(error) => {
                    self.history.fail(format!("recovery with an offline directory failed: {}", error.message))
                }
            }
            disk = disk.kill(self.random.next_u64());
            self.nodes[node].last_shutdown = ShutdownKind::Killed.max(self.nodes[node].last_shutdown);
        }
        disk
    }

    /// Runs the planned number of recoveries, cutting the power at a random step of each.
    fn interrupt_recoveries(&mut self, node: usize, mut disk: FaultDisk, options: &StartOptions) -> FaultDisk {
        for _ in 0..std::mem::take(&mut self.nodes[node].recovery_power_cuts) {
            let mut dry_run = disk.clone();
            // A dry run counts the steps.
            let _ = start_node(&mut dry_run, self.nodes[node].config.clone(), options);
            disk.cut_at(self.random.below(dry_run.boundaries() as usize + 1) as u64);
            let seed = self.random.next_u64();
            if start_node(&mut disk, self.nodes[node].config.clone(), options).is_ok() {
                // Recovery finished before the cut.
                disk = disk.kill(seed);
                self.nodes[node].last_shutdown = ShutdownKind::Killed.max(self.nodes[node].last_shutdown);
            } else {
                self.report.increment(RECOVERY_POWER_CUT);
                disk = disk.restart(seed);
                self.nodes[node].last_shutdown = ShutdownKind::PowerCut;
            }
        }
        disk
    }

    /// Checks a recovered node against the history.
    fn check_recovered_state(
        &mut self,
        node: usize,
        last_shutdown: ShutdownKind,
        was_clean: bool,
    ) -> Result<(), String> {
        let process = self.nodes[node].process.as_ref().expect("process is running");
        let first = process.shard(METADATA_SHARD);
        let mut found = Vec::new();
        for (rules, partitions) in self.history.topics() {
            let name = &rules.name;
            let topic =
                first.metadata().image().topic_by_name(name).ok_or_else(|| format!("topic {name} is missing"))?;
            for partition in 0..partitions {
                let held = process.find_log(topic.id(), partition);
                let (logs, id) = held.ok_or_else(|| format!("{name}-{partition} is missing"))?;
                let offsets = (logs.partition(id).first_offset().0, logs.durable_end_offset(id).0);
                found.push((name.clone(), partition, offsets, logs.leader_epoch(id).0));
            }
        }
        for (topic, partition, (log_start, high_watermark), leader_epoch) in found {
            if !was_clean {
                self.history.check_epoch_raised(&topic, partition, leader_epoch);
            }
            self.history.recovered(&topic, partition, last_shutdown, log_start, high_watermark, leader_epoch);
        }
        Ok(())
    }

    /// Checks that every shard reflects an acknowledged topic change. Zero `partitions` means deleted.
    pub(super) fn check_metadata(&mut self, topic: &str, partitions: usize) {
        let may_be_gone = self.history.may_be_deleted(topic);
        for shard in self.nodes.iter().filter_map(|node| node.process.as_ref()).flat_map(Process::shards) {
            let found = shard.metadata().image().topic_by_name(topic).map_or(0, |topic| topic.partitions().len());
            if (partitions == 0 && found > 0) || (found < partitions && !may_be_gone) {
                let shard = shard.topology().shard_id.0;
                let message =
                    format!("{topic}: {partitions} partitions were acknowledged, but shard {shard} has {found}");
                return self.history.fail(message);
            }
        }
    }

    /// Checks that the high watermark covers the records acknowledged below `end`.
    pub(super) fn check_acknowledged(&mut self, topic: &str, partition: i32, end: i64) {
        let Some(process) = &self.nodes[0].process else { return };
        let first = process.shard(METADATA_SHARD);
        let Some(id) = first.metadata().image().topic_by_name(topic).map(|topic| topic.id()) else { return };
        let found = process.find_log(id, partition);
        let high_watermark = found.map_or(i64::MAX, |(logs, id)| logs.durable_end_offset(id).0);
        if high_watermark < end {
            let message = format!("{topic}-{partition}: records up to {end} are acknowledged");
            self.history.fail(format!("{message}, but the high watermark is {high_watermark}"));
        }
    }

    /// Returns the process if that incarnation is still running.
    pub(super) fn process(&mut self, node: usize, incarnation: u32) -> Option<&mut Process> {
        self.nodes[node].process.as_mut().filter(|process| process.incarnation == incarnation)
    }

    /// Schedules an iteration of `core` for time `at` or earlier.
    pub(super) fn wake(&mut self, node: usize, core: usize, at: u64) {
        let at = at.max(self.now_us);
        let soon_us = self.now_us + self.plan.poll_delay_us as u64;
        let Some(process) = &mut self.nodes[node].process else { return };
        let incarnation = process.incarnation;
        let this = &mut process.cores[core];
        // Coalesce with an iteration that is already due soon.
        if this.poll_timer.deadline().is_none_or(|wanted| wanted > soon_us)
            && let Some(at) = this.poll_timer.wake_at(at.max(this.stalled_until))
        {
            self.schedule_at(at, SimEvent::PollCore { node, incarnation, core });
        }
    }

    /// Queues an event for `core` and wakes it after a random delay.
    pub(super) fn deliver(&mut self, node: usize, core: usize, event: Event) {
        let soon = self.now_us + self.random.below(self.plan.poll_delay_us) as u64;
        if let Some(process) = &mut self.nodes[node].process {
            process.cores[core].enqueue(event);
            self.wake(node, core, soon);
        }
    }

    /// Queues a non-urgent event for the next iteration of `core`.
    pub(super) fn deliver_lazily(&mut self, node: usize, core: usize, event: Event) {
        if let Some(process) = &mut self.nodes[node].process {
            process.cores[core].enqueue(event);
            self.wake(node, core, self.now_us + LAZY_EVENT_DELAY_US);
        }
    }

    pub(super) fn poll_core(&mut self, node: usize, incarnation: u32, core: usize) {
        let now = self.now(node);
        let now_us = self.now_us;
        let process = self.nodes[node].process.as_mut();
        let Some(process) = process.filter(|process| process.incarnation == incarnation && !process.has_stopped())
        else {
            return;
        };
        let this = &mut process.cores[core];
        if let Err(again) = this.poll_timer.fire(now_us) {
            return again
                .into_iter()
                .for_each(|at| self.schedule_at(at, SimEvent::PollCore { node, incarnation, core }));
        }
        if this.has_stopped {
            return;
        }
        let next = this.poll(now, &mut self.actions);
        if self.plan.is_cluster() {
            self.inspect(node, core);
        }
        self.inspect_tiering(node, core);
        if self.plan.scenario == Some(Scenario::Schedules) {
            self.inspect_schedule(node, core, now.wall_ms);
        }
        if self.plan.scenario == Some(Scenario::Overload) {
            self.observe_backlog(node, core);
            self.check_backlog_trigger(node, core);
        }
        let mut actions = std::mem::take(&mut self.actions);
        self.apply_actions(node, incarnation, core, &mut actions);
        self.actions = actions;
        self.probe_sometimes(node);
        match next {
            // An iteration takes some time, as on a real core.
            Ok(next) => next
                .into_iter()
                .for_each(|at| self.wake(node, core, self.nodes[node].clock.time_of(at).max(now_us + 5))),
            Err(message) => self.history.fail(format!("node {node}.{core}: {message}")),
        }
    }

    /// Passes the state of a core's shard to the replica checker.
    fn inspect(&mut self, node: usize, core: usize) {
        let process = self.nodes[node].process.as_ref().expect("process is running");
        if let Some(shard) = process.cores[core].machine.as_shard() {
            self.checker.inspect(self.now_us, BrokerId(node as i32), process.incarnation, shard, &mut self.history);
        }
        self.check_protected_logs(node);
    }

    /// Passes the logs of a core's shard to the checker of scheduled delivery.
    fn inspect_schedule(&mut self, node: usize, core: usize, wall_ms: i64) {
        let process = self.nodes[node].process.as_ref().expect("process is running");
        let Some(shard) = process.cores[core].machine.as_shard() else { return };
        let id = BrokerId(self.nodes[node].config.node_id);
        for log in shard.logs().iter() {
            let assignment = shard.metadata().image().partition(log.topic_id(), PartitionIndex(log.index()));
            let is_leader = assignment.is_some_and(|it| it.leader == Some(id));
            if let Err(message) = self.history.schedules.inspect(log, is_leader.then_some(wall_ms)) {
                self.history.fail(format!("{}-{} on node {node}: {message}", log.topic(), log.index()));
            }
        }
    }

    fn apply_actions(&mut self, node: usize, incarnation: u32, core: usize, actions: &mut Vec<Action>) {
        for action in actions.drain(..) {
            match action {
                Action::Io { op, steps } => {
                    self.check_crash_trigger(node, &steps);
                    self.probe_ab_file_write(node, &steps[0]);
                    let disk = self.nodes[node].disk.as_mut().expect("a process has a disk");
                    disk.submit_at(self.now_us, op, steps);
                    self.schedule_disk(node);
                }
                Action::Reply { connection, pieces } => self.reply(node, connection, pieces),
                Action::Send { to } => {
                    let from = ShardId(core as u16);
                    let Some(process) = self.process(node, incarnation) else { return };
                    process
                        .shard_messages
                        .entry((from, to))
                        .or_default()
                        .push_back(process.cores[core].machine.take_message());
                    let us = self.random.below(self.plan.message_delay_us) as u64;
                    self.schedule_in(us, SimEvent::ShardMessage { node, incarnation, from: from.0, to: to.0 });
                }
                Action::PauseInput(connection) => {
                    if let Some(link) = self.links.get_mut(&super::link_of(connection)) {
                        link.is_paused = true;
                        self.report.increment(INPUT_PAUSED);
                    }
                }
                Action::ResumeInput(connection) => self.resume(connection),
                Action::Move { connection, to } => self.move_connection(node, incarnation, connection, to),
                Action::Close(connection) => self.close_from_broker(connection),
                Action::Connect { attempt, address } => self.connect_peer(node, core, attempt, *address),
                Action::Ready => {
                    trace::record(self.now_us, || format!("node {node} is ready"));
                    self.process(node, incarnation).into_iter().for_each(|process| process.is_ready = true);
                }
                Action::LimitConnections(_)
                | Action::LoadTls(_)
                | Action::AdmitPeers(_)
                | Action::ReleaseOfflineDirs => {}
                Action::Verify { connection, verification } => self.verify(connection, *verification),
                Action::Run(job) => {
                    job.run();
                    self.wake(node, core, self.now_us);
                }
                Action::Store { id, request } => self.send_to_store(node, core, id, *request),
                Action::Authenticated(_) => {}
                Action::Mark(mark) => self.report.increment(mark_label(mark)),
                Action::Log { level, message } => {
                    let detail = if level == LogLevel::Debug { Level::Replicas } else { Level::Summary };
                    trace::record_at(detail, self.now_us, || format!("node {node}.{core}: {level:?}: {message}"))
                }
                Action::Fatal { message } => return self.handle_fatal(node, message),
                Action::Stopped => {
                    let Some(process) = self.process(node, incarnation) else { return };
                    process.cores[core].has_stopped = true;
                    if process.has_stopped() {
                        self.schedule_in(0, SimEvent::Stopped { node, incarnation });
                    }
                }
            }
        }
    }

    /// Schedules the next disk completion.
    fn schedule_disk(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        let next = machine.disk.as_ref().and_then(FaultDisk::next_completion_us);
        if let Some(at) = next.and_then(|at| machine.disk_timer.wake_at(at.max(self.now_us))) {
            self.schedule_at(at, SimEvent::Disk { node });
        }
    }

    pub(super) fn handle_disk_timer(&mut self, node: usize) {
        if let Err(again) = self.nodes[node].disk_timer.fire(self.now_us) {
            return again.into_iter().for_each(|at| self.schedule_at(at, SimEvent::Disk { node }));
        }
        if self.nodes[node].process.is_none() {
            return;
        }
        let disk = |this: &mut Self| match this.nodes[node]
            .disk
            .as_mut()
            .expect("a process has a disk")
            .advance_to(this.now_us)
        {
            Advance::Done(op, result) => Some((op, result)),
            Advance::Idle => None,
            Advance::Stepped | Advance::PowerOff => unreachable!("power cuts happen between events"),
        };
        while let Some((op, result)) = disk(self) {
            self.report.disk_chains += 1;
            self.deliver(node, core_of(op.shard()), Event::Completed { op, result });
        }
        self.schedule_disk(node);
    }

    pub(super) fn deliver_shard_message(&mut self, node: usize, incarnation: u32, from: ShardId, to: ShardId) {
        let Some(process) = self.process(node, incarnation) else { return };
        let message = process.shard_messages.get_mut(&(from, to)).and_then(|queue| queue.pop_front());
        let message = message.expect("one event per queued message");
        self.deliver(node, core_of(to), Event::Message { from, message });
    }

    pub(super) fn report_free_space(&mut self, node: usize, incarnation: u32) {
        let Some(process) = self.process(node, incarnation) else { return };
        let cores = process.cores.len();
        let disk = self.nodes[node].disk.as_ref().expect("a process has a disk");
        let bytes = disk.free_bytes();
        let total_bytes = disk.total_bytes();
        let may_truncate_committed =
            self.history.may_lose_committed() || self.plan.scenario == Some(Scenario::FailBack);
        if disk.counts().contains_key(SEND_OVERWRITTEN) && !may_truncate_committed {
            self.history.fail(format!("node {node} changed a file range that it was sending"));
        }
        for core in 0..cores {
            self.deliver(node, core, Event::FreeSpace { bytes, total_bytes });
        }
        self.check_visible_state(node);
        self.schedule_in(FREE_SPACE_US, SimEvent::FreeSpace { node, incarnation });
    }

    /// Checks the offsets that clients could observe now, and the memory bound of the log tails.
    pub(super) fn check_visible_state(&mut self, node: usize) {
        self.check_coordinated_groups(node);
        self.check_memory(node);
        let Some(process) = &self.nodes[node].process else { return };
        for shard in process.shards() {
            let used = queues(&shard.server_stats()).into_iter().filter(|(_, waiting)| *waiting > 0);
            used.for_each(|(label, _)| self.report.increment(label));
            let logs = shard.logs();
            let stats = logs.stats();
            let counts = [
                ("read: verified earlier", stats.reads.unread_bytes),
                ("read: read ahead", stats.reads.read_ahead_hits),
                ("read: page cache bypassed", stats.reads.page_cache_bypasses),
                ("scrub: pass completed", stats.scrub.passes),
                (CORRUPTION_FOUND, stats.scrub.errors),
                ("transaction: log compacted", logs.iter().filter(is_compacted_with_transactions).count() as u64),
            ];
            counts.iter().filter(|(_, count)| *count > 0).for_each(|(label, _)| self.report.increment(label));
            if stats.scrub.errors > 0 && self.plan.disk == DiskPlan::Healthy && self.history.corrupt_segments.is_empty()
            {
                self.history.fail(format!("the scrubber of node {node} reported an intact file"));
            }

            // A node that is not ready has no clients, and may not have applied the metadata of its remote logs.
            if self.history.is_cluster || !process.is_ready {
                continue;
            }
            for partition in logs.iter() {
                let log_start = partition.first_offset().0;
                let high_watermark = partition.durable_end().0;
                self.history.observe_offsets(partition.topic(), partition.index(), log_start, high_watermark);
            }
            for group in shard.groups() {
                for offset in group.offsets() {
                    self.history.committed(group.group(), offset.topic, offset.partition, offset.offset.0);
                }
            }
        }
    }

    /// Checks each shard's log tails against the memory budget in docs/operations.md, which depends only on the configuration.
    fn check_memory(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        let Some(process) = &mut machine.process else { return };

        // Buffers are rounded up to blocks, so the tails may borrow from the last quarter of the budget, but not from the
        // shares of requests and reads. A few batches per core may exceed the budget.
        let memory = machine.config.memory;
        let share = (memory.total - memory.frames - memory.reads) as usize / process.shards().count();
        let budget = share + OVERSHOOT_BATCHES * machine.config.topic_defaults.max_message_bytes;

        for core in &mut process.cores {
            let Some(shard) = core.machine.as_shard() else { continue };
            let accounts = shard.logs().tail_accounts();
            let actual = sum_tails(shard.logs());
            if accounts != actual {
                self.history.fail(format!("the tail cache counts {accounts:?}, but the logs have {actual:?}"));
            }

            let bytes = actual.memory;
            if bytes <= budget {
                core.recovered_tail_bytes = 0;
            }

            // Recovery loads all unflushed records, whatever the budget. Until they are written back, no more may be added.
            let limit = budget.max(core.recovered_tail_bytes + budget - share);
            if bytes > limit {
                self.history.fail(format!("log tails use {bytes} bytes, limit is {limit}"));
            }
        }
    }

    /// Describes delayed operations or response memory, which must not remain after all clients have disconnected.
    pub(super) fn request_state(&self) -> Option<String> {
        let shards = self.nodes.iter().filter_map(|node| node.process.as_ref()).flat_map(Process::shards);
        let stats = shards.map(|shard| shard.server_stats()).find(|stats| *stats != ServerStats::default())?;
        Some(format!("request state leaked after all clients disconnected: {stats:?}"))
    }

    fn reply(&mut self, node: usize, connection: ConnectionId, pieces: Pieces) {
        if pieces.iter().any(|piece| matches!(piece, Piece::File(_))) && self.peers.has_connection(connection) {
            self.report.increment(FOLLOWER_SPLICED);
        }
        let disk = self.nodes[node].disk.as_mut().expect("a process has a disk");
        let bytes = |piece| match piece {
            Piece::Memory(bytes) => Some(bytes),
            Piece::File(range) => disk.send(&range).map(Bytes::from),
        };
        let pieces: Option<Vec<Bytes>> = pieces.into_iter().map(bytes).collect();
        let link = super::link_of(connection);
        let Some(pieces) = pieces else {
            return if self.peers.has_connection(connection) { self.close_peer(link) } else { self.close_link(link) };
        };
        if self.peers.has_connection(connection) {
            return self.send_to_peer(connection, pieces);
        }
        if !self.links.contains_key(&link) {
            return;
        }
        if let Some(latencies) = &mut self.latencies
            && let Some(violation) = latencies.handle_response(self.now_us, link, &pieces[0])
        {
            self.history.fail(format!("node {node}: {violation}"));
        }
        let pieces = self.observe_response(link, node, pieces);
        let found = self.links.get_mut(&link).expect("checked above");
        self.report.mix(pieces.iter().map(|piece| piece.len() as u64).sum());
        found.to_client.push_back(pieces);
        let us = self.latency();
        self.schedule_in(us, SimEvent::ToClient { link });
    }

    fn resume(&mut self, connection: ConnectionId) {
        let Some(link) = self.links.get_mut(&super::link_of(connection)) else { return };
        link.is_paused = false;
        let node = link.node;
        let unread = std::mem::take(&mut link.unread);
        for frame in unread {
            self.deliver(node, core_of(connection.shard()), Event::Frame { connection, frame });
        }
    }

    fn move_connection(&mut self, node: usize, incarnation: u32, old: ConnectionId, to: ShardId) {
        let link = super::link_of(old);
        let from = core_of(old.shard());
        let Some(process) = self.nodes[node].process.as_mut().filter(|it| it.incarnation == incarnation) else {
            return;
        };
        let state = process.cores[from].machine.take_message();
        let mut frames = process.cores[from].take_frames(old);
        let Some(found) = self.links.get_mut(&link) else { return };
        assert!(found.is_paused, "only a paused connection moves");
        let connection = ConnectionId(u64::from(to.0) << 48 | (old.0 + (1 << 40)) & 0xffff_ffff_ffff);
        frames.append(&mut found.unread);
        found.broker_connection = connection;
        found.unread = frames;
        process.cores[from].connections -= 1;
        process.cores[core_of(to)].connections += 1;
        self.report.increment(CONNECTION_MOVED);
        self.deliver(node, from, Event::ConnectionClosed { connection: old });
        self.deliver(node, core_of(to), Event::ConnectionMoved { connection, state });
        self.resume(connection);
    }

    fn close_from_broker(&mut self, connection: ConnectionId) {
        let link = super::link_of(connection);
        if self.peers.has_connection(connection) {
            return self.close_peer(link);
        }
        let Some(found) = self.links.get_mut(&link) else { return };
        if found.to_client.is_empty() || found.state == State::Blackholed {
            return self.close_link(link);
        }
        found.state = State::Closing;
    }
}

/// Computes the tail cache's accounts from the logs.
fn sum_tails(logs: &LogStore) -> TailAccounts {
    let mut sum = TailAccounts::default();
    for log in logs.iter() {
        sum.memory += log.tail().memory();
        sum.dirty_bytes += log.dirty_bytes();
        sum.pinned_bytes += log.pinned_bytes();
        sum.dirty_partitions += usize::from(log.unflushed().next().is_some());
        sum.backlog_bytes += log.backlog().bytes();
        sum.backlog_spans += log.backlog().len();
    }
    sum
}
