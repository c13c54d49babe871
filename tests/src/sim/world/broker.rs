//! Broker side of the simulation: recovery, event loop iterations, disk I/O and message delivery.

use bytes::Bytes;
use corelog_shard::io::{Action, FileId, Piece, Pieces};
use corelog_shard::metrics::FrontFigures;
use corelog_shard::recovery::{StartOptions, StartReport, start};
use corelog_shard::shard::{Event, Shard, StartError, StartErrorKind};
use corelog_shard::types::{ConnectionId, ShardId};

use super::super::disk::{Advance, FaultDisk};
use super::super::history::End;
use super::super::network::State;
use super::super::plan::DiskPlan;
use super::super::process::Process;
use super::super::report::{CUT_START, HELD_BACK, queues};
use super::super::trace;
use super::{HOST, Occurrence, World};

/// The broker's advertised port.
pub(super) const PORT: u16 = 9092;

/// Maximum delay of an event that no client is waiting for.
const BY_THE_WAY_US: u64 = 2_000;

/// Delay before a restart after a failure.
const START_AGAIN_US: u64 = 1_000_000;

/// How long disk-full errors may persist after space is freed: the one-second retry backoff plus slow I/O.
const TRY_AGAIN_US: u64 = 3_000_000;

/// Interval between free space checks.
const FREE_SPACE_US: u64 = 1_000_000;

/// Returns the index of the core that runs `shard`.
fn core_of(shard: ShardId) -> usize {
    usize::from(shard.0)
}

impl World {
    /// Recovers a node from its disk, injecting the planned power cuts.
    pub(super) fn start(&mut self, node: usize) {
        let mut disk = self.nodes[node].disk.take().expect("node has a disk");
        // Nothing is in flight; this only advances the disk's clock.
        let _ = disk.advance_to(self.now_us);
        let seed = self.random.next_u64();
        let mut options = self.start_options(node, seed);
        let mut disk = self.cut_starts(node, disk, &options);
        let mut result = start(&mut disk, self.plan.config.clone(), &options);
        if self.plan.disk == DiskPlan::Lying
            && result.as_ref().is_err_and(|error| error.kind == StartErrorKind::Damaged)
        {
            self.report.saw("recovery: data loss accepted");
            options.accept_loss = true;
            disk = disk.kill(options.seed);
            result = start(&mut disk, self.plan.config.clone(), &options);
        }
        match result {
            Ok((shards, report)) => self.begin(node, disk, shards, report),
            Err(error) => self.start_is_refused(node, disk, &error),
        }
    }

    pub(super) fn start_options(&self, node: usize, seed: u64) -> StartOptions {
        StartOptions {
            now: self.now(),
            seed,
            cluster_id: [7; 16],
            directory_id: [8; 16],
            advertised: (HOST.to_owned(), PORT),
            shards: self.nodes[node].shards,
            accept_loss: false,
        }
    }

    /// Installs a recovered process. Its cores start once the time that recovery took has passed.
    fn begin(&mut self, node: usize, disk: FaultDisk, shards: Vec<Shard>, report: StartReport) {
        let ready_at = disk.now_us().max(self.now_us);
        let place = &mut self.nodes[node];
        place.lives += 1;
        place.disk = Some(disk);
        let (life, ended) = (place.lives, place.ended);
        let mut process = Process::new(shards, life);
        process.cores.iter_mut().for_each(|core| core.stands_still_until = ready_at);
        let cores = process.cores.len();
        place.process = Some(process);
        // A faulty disk may have failed the write of the clean shutdown marker.
        if !report.was_clean && ended == End::Stopped && self.plan.disk == DiskPlan::Sound {
            self.history.fail("recovery did not detect a clean shutdown".to_owned());
        }
        for (level, line) in report.lines {
            trace::note(self.now_us, || format!("{level:?}: {line}"));
        }
        for finding in report.findings {
            self.report.saw(&format!("recovery: {finding}"));
        }
        if let Err(what) = self.check_what_was_recovered(node, ended) {
            self.history.fail(format!("{what} after {ended:?}"));
        }
        if ended == End::Killed {
            // Recovery exposes the killed process's unsynced writes, so they must be durable now.
            self.probe_anyway(node);
        }
        self.plan_at(ready_at, Occurrence::FreeSpace { node, life });
        for core in 0..cores {
            self.wake(node, core, ready_at);
        }
    }

    /// Retries a failed start if the disk is full or faulty. Any other failure is a violation.
    fn start_is_refused(&mut self, node: usize, disk: FaultDisk, error: &StartError) {
        let is_full = self.now_us < self.nodes[node].full_until;
        if !is_full && !self.is_in_trouble() {
            return self.history.fail(format!("recovery failed: {}", error.message));
        }
        self.report.saw(if is_full { "recovery failed: disk full" } else { "recovery failed: disk fault" });
        trace::note(self.now_us, || error.message.clone());
        let seed = self.random.next_u64();
        // The attempt may have cleared the clean shutdown marker.
        self.nodes[node].ended = End::Killed.max(self.nodes[node].ended);
        self.nodes[node].disk = Some(disk.kill(seed));
        self.plan_in(START_AGAIN_US, Occurrence::Start { node });
    }

    /// Handles a fatal shard error, which only a full or faulty disk justifies. After a disk fault the power is cut,
    /// because the page cache hides the effects of a failed sync.
    fn gives_up(&mut self, node: usize, message: String) {
        let full_until = self.nodes[node].full_until;
        let is_full = full_until > 0 && self.now_us < full_until + TRY_AGAIN_US;
        if !is_full && !self.is_in_trouble() {
            return self.history.fail(format!("fatal broker error: {message}"));
        }
        trace::note(self.now_us, || message);
        self.report.saw(if is_full { "fatal error: disk full" } else { "fatal error: disk fault" });
        self.nodes[node].away_us = START_AGAIN_US;
        self.end(node, if is_full { End::Killed } else { End::PowerCut });
    }

    /// Runs the planned number of recoveries, cutting the power at a random step of each.
    fn cut_starts(&mut self, node: usize, mut disk: FaultDisk, options: &StartOptions) -> FaultDisk {
        for _ in 0..std::mem::take(&mut self.nodes[node].cuts) {
            let mut whole = disk.clone();
            // A dry run counts the steps.
            let _ = start(&mut whole, self.plan.config.clone(), options);
            disk.cut_at(self.random.below(whole.boundaries() as usize + 1) as u64);
            let seed = self.random.next_u64();
            if start(&mut disk, self.plan.config.clone(), options).is_ok() {
                // Recovery finished before the cut.
                disk = disk.kill(seed);
                self.nodes[node].ended = End::Killed.max(self.nodes[node].ended);
            } else {
                self.report.saw(CUT_START);
                disk = disk.restart(seed);
                self.nodes[node].ended = End::PowerCut;
            }
        }
        disk
    }

    /// Checks a recovered node against the history.
    fn check_what_was_recovered(&mut self, node: usize, ended: End) -> Result<(), String> {
        let process = self.nodes[node].process.as_ref().expect("process is running");
        let first = &process.cores[0].shard;
        let mut found = Vec::new();
        for (rules, partitions) in self.history.topics() {
            let name = &rules.name;
            let topic =
                first.metadata().image().topic_by_name(name).ok_or_else(|| format!("topic {name} is missing"))?;
            for partition in 0..partitions {
                let owner = first.seat().owner(topic.id(), partition);
                let logs = process.cores[core_of(owner)].shard.logs();
                let id = logs.find(topic.id(), partition).ok_or_else(|| format!("{name}-{partition} is missing"))?;
                let offsets = (logs.log_start_offset(id).0, logs.durable_end_offset(id).0);
                found.push((name.clone(), partition, offsets, logs.leader_epoch(id).0));
            }
        }
        for (topic, partition, (log_start, high_watermark), leader_epoch) in found {
            self.history.recovered(&topic, partition, ended, log_start, high_watermark, leader_epoch);
        }
        Ok(())
    }

    /// Checks that every shard reflects an acknowledged topic change. Zero `partitions` means deleted.
    pub(super) fn check_metadata(&mut self, topic: &str, partitions: usize) {
        let may_be_gone = self.history.is_doomed(topic);
        for core in self.nodes.iter().filter_map(|node| node.process.as_ref()).flat_map(|process| &process.cores) {
            let there = core.shard.metadata().image().topic_by_name(topic).map_or(0, |topic| topic.partitions().len());
            if (partitions == 0 && there > 0) || (there < partitions && !may_be_gone) {
                let shard = core.shard.seat().me.0;
                let what = format!("{topic}: {partitions} partitions were acknowledged, but shard {shard} has {there}");
                return self.history.fail(what);
            }
        }
    }

    /// Checks that the high watermark covers the records acknowledged below `end`.
    pub(super) fn check_acknowledged(&mut self, topic: &str, partition: i32, end: i64) {
        let Some(process) = &self.nodes[0].process else { return };
        let first = &process.cores[0].shard;
        let Some(id) = first.metadata().image().topic_by_name(topic).map(|topic| topic.id()) else { return };
        let logs = process.cores[core_of(first.seat().owner(id, partition))].shard.logs();
        let high_watermark = logs.find(id, partition).map_or(i64::MAX, |found| logs.durable_end_offset(found).0);
        if high_watermark < end {
            let what = format!("{topic}-{partition}: records up to {end} are acknowledged");
            self.history.fail(format!("{what}, but the high watermark is {high_watermark}"));
        }
    }

    /// Returns the process if that incarnation is still running.
    pub(super) fn process(&mut self, node: usize, life: u32) -> Option<&mut Process> {
        self.nodes[node].process.as_mut().filter(|process| process.life == life)
    }

    /// Schedules an iteration of `core` for time `at` or earlier.
    pub(super) fn wake(&mut self, node: usize, core: usize, at: u64) {
        let (at, soon_us) = (at.max(self.now_us), self.now_us + self.plan.turn_us as u64);
        let Some(process) = &mut self.nodes[node].process else { return };
        let (life, this) = (process.life, &mut process.cores[core]);
        // Coalesce with an iteration that is already due soon.
        if this.next_turn.wanted().is_none_or(|wanted| wanted > soon_us)
            && let Some(at) = this.next_turn.wake_at(at.max(this.stands_still_until))
        {
            self.plan_at(at, Occurrence::Turn { node, life, core });
        }
    }

    /// Queues an event for `core` and wakes it after a random delay.
    pub(super) fn tell(&mut self, node: usize, core: usize, event: Event) {
        let soon = self.now_us + self.random.below(self.plan.turn_us) as u64;
        if let Some(process) = &mut self.nodes[node].process {
            process.cores[core].tell(event);
            self.wake(node, core, soon);
        }
    }

    /// Queues a non-urgent event for the next iteration of `core`.
    pub(super) fn tell_by_the_way(&mut self, node: usize, core: usize, event: Event) {
        if let Some(process) = &mut self.nodes[node].process {
            process.cores[core].tell(event);
            self.wake(node, core, self.now_us + BY_THE_WAY_US);
        }
    }

    pub(super) fn turn(&mut self, node: usize, life: u32, core: usize) {
        let (now, now_us) = (self.now(), self.now_us);
        let process = self.nodes[node].process.as_mut();
        let Some(process) = process.filter(|process| process.life == life && !process.has_stopped()) else { return };
        let this = &mut process.cores[core];
        if let Err(again) = this.next_turn.rings(now_us) {
            return again.into_iter().for_each(|at| self.plan_at(at, Occurrence::Turn { node, life, core }));
        }
        if this.has_stopped {
            return;
        }
        let next = this.turn(now, &mut self.actions);
        let mut actions = std::mem::take(&mut self.actions);
        self.act(node, life, core, &mut actions);
        self.actions = actions;
        self.probe_sometimes(node);
        match next {
            // An iteration takes some time, as on a real core.
            Ok(next) => next.into_iter().for_each(|at| self.wake(node, core, at.max(now_us + 5))),
            Err(what) => self.history.fail(what),
        }
    }

    fn act(&mut self, node: usize, life: u32, core: usize, actions: &mut Vec<Action>) {
        for action in actions.drain(..) {
            match action {
                Action::Io { op, steps } => {
                    self.light_fuse(&steps);
                    self.probe_copies(node, &steps[0]);
                    let disk = self.nodes[node].disk.as_mut().expect("a process has a disk");
                    disk.submit_at(self.now_us, op, steps);
                    self.plan_disk(node);
                }
                Action::Reply { connection, pieces } => self.reply(node, connection, pieces),
                Action::Send { to } => {
                    let from = ShardId(core as u16);
                    let Some(process) = self.process(node, life) else { return };
                    process.mail.entry((from, to)).or_default().push_back(process.cores[core].shard.take_message());
                    let us = self.random.below(self.plan.mail_us) as u64;
                    self.plan_in(us, Occurrence::Mail { node, life, from: from.0, to: to.0 });
                }
                Action::PauseInput(connection) => {
                    if let Some(link) = self.links.get_mut(&super::link_of(connection)) {
                        link.is_paused = true;
                        self.report.saw(HELD_BACK);
                    }
                }
                Action::ResumeInput(connection) => self.resume(connection),
                Action::Close(connection) => self.broker_closes(connection),
                Action::LimitConnections(_) => {}
                Action::Log { level, message } => trace::note(self.now_us, || format!("{level:?}: {message}")),
                Action::Fatal { message } => return self.gives_up(node, message),
                Action::Stopped => {
                    let Some(process) = self.process(node, life) else { return };
                    process.cores[core].has_stopped = true;
                    if process.has_stopped() {
                        self.plan_in(0, Occurrence::Stopped { node, life });
                    }
                }
            }
        }
    }

    /// Schedules the next disk completion.
    fn plan_disk(&mut self, node: usize) {
        let place = &mut self.nodes[node];
        let next = place.disk.as_ref().and_then(FaultDisk::next_completion_us);
        if let Some(at) = next.and_then(|at| place.disk_alarm.wake_at(at.max(self.now_us))) {
            self.plan_at(at, Occurrence::Disk { node });
        }
    }

    pub(super) fn disk_completes(&mut self, node: usize) {
        if let Err(again) = self.nodes[node].disk_alarm.rings(self.now_us) {
            return again.into_iter().for_each(|at| self.plan_at(at, Occurrence::Disk { node }));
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
            self.tell(node, core_of(op.shard()), Event::Completed { op, result });
        }
        self.plan_disk(node);
    }

    pub(super) fn mail_arrives(&mut self, node: usize, life: u32, from: ShardId, to: ShardId) {
        let Some(process) = self.process(node, life) else { return };
        let message = process.mail.get_mut(&(from, to)).and_then(|mail| mail.pop_front());
        let message = message.expect("one event per queued message");
        self.tell(node, core_of(to), Event::Message { from, message });
    }

    pub(super) fn tell_free_space(&mut self, node: usize, life: u32) {
        let Some(process) = self.process(node, life) else { return };
        let cores = process.cores.len();
        let disk = self.nodes[node].disk.as_ref().expect("a process has a disk");
        let (bytes, total_bytes) = (disk.free_bytes(), disk.total_bytes());
        for core in 0..cores {
            self.tell(node, core, Event::FreeSpace { bytes, total_bytes });
        }
        self.look_around(node);
        self.plan_in(FREE_SPACE_US, Occurrence::FreeSpace { node, life });
    }

    /// Checks the offsets that clients could observe now, and the memory bound of the log tails.
    pub(super) fn look_around(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let config = self.plan.config.clone().for_shard(process.cores.len() as u32);
        // Recovery loads the whole journal, and one iteration's batches and chunks may overshoot the budget.
        let journal = &config.journal;
        let at_start = journal.files_max as u64 * journal.file_bytes;
        let tail_bytes_max = (config.memory.tail.max(at_start) + 2 * journal.file_bytes) as usize;
        for core in &process.cores {
            let used = queues(&core.shard.front_figures()).into_iter().filter(|(_, waiting)| *waiting > 0);
            used.for_each(|(words, _)| self.report.saw(words));
            let logs = core.shard.logs();
            if logs.tail_memory() > tail_bytes_max {
                let bytes = logs.tail_memory();
                self.history.fail(format!("log tails use {bytes} bytes, limit is {tail_bytes_max}"));
            }
            for partition in logs.iter() {
                let (log_start, high_watermark) = (partition.log_start.0, partition.durable_end.0);
                self.history.told(&partition.topic, partition.index, log_start, high_watermark);
            }
            for group in core.shard.groups() {
                for offset in group.offsets() {
                    self.history.committed(group.group(), offset.topic, offset.partition, offset.offset.0);
                }
            }
        }
    }

    /// Checks that no delayed operations or response memory remain after all clients have disconnected.
    pub(super) fn check_forgotten(&mut self) {
        for core in self.nodes.iter().filter_map(|node| node.process.as_ref()).flat_map(|process| &process.cores) {
            let front = core.shard.front_figures();
            if front != FrontFigures::default() {
                return self.history.fail(format!("request state leaked after all clients disconnected: {front:?}"));
            }
        }
    }

    fn reply(&mut self, node: usize, connection: ConnectionId, pieces: Pieces) {
        let disk = self.nodes[node].disk.as_mut().expect("a process has a disk");
        let bytes = |piece| match piece {
            Piece::Memory(bytes) => Ok(bytes),
            Piece::File(range) => disk.send(range).map(Bytes::from).ok_or(range.file),
        };
        let pieces: Result<Vec<Bytes>, FileId> = pieces.into_iter().map(bytes).collect();
        let link = super::link_of(connection);
        let pieces = match pieces {
            Ok(pieces) => pieces,
            Err(file) => {
                self.tell(node, core_of(connection.shard()), Event::ReplyFailed { connection, file });
                return self.hang_up(link);
            }
        };
        let Some(there) = self.links.get_mut(&link) else { return };
        self.report.mix(pieces.iter().map(|piece| piece.len() as u64).sum());
        there.to_client.push_back(pieces);
        let us = self.latency();
        self.plan_in(us, Occurrence::ToClient { link });
    }

    fn resume(&mut self, connection: ConnectionId) {
        let Some(link) = self.links.get_mut(&super::link_of(connection)) else { return };
        link.is_paused = false;
        let (node, unread) = (link.node, std::mem::take(&mut link.unread));
        for frame in unread {
            self.tell(node, core_of(connection.shard()), Event::Frame { connection, frame });
        }
    }

    fn broker_closes(&mut self, connection: ConnectionId) {
        let link = super::link_of(connection);
        let Some(there) = self.links.get_mut(&link) else { return };
        if there.to_client.is_empty() || there.state == State::Cut {
            return self.hang_up(link);
        }
        there.state = State::Closing;
    }
}
