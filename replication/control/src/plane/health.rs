//! This node's side of [demotion](super::demotions) and of the [balancer](super::balancer): it measures itself, and reports to the
//! active controller.
//!
//! A node's *latency* is the highest of these: each shard's fastest recent commit, and the time for which a shard, the metadata log
//! or the test of a log directory has been keeping it waiting. A busy disk completes some commits quickly, or is slow only in
//! proportion to their size. A sick one completes none quickly.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;

use corelog_base::config::BalancerMode;
use corelog_base::types::{Instant, Micros};

use super::Context;
use super::demotions::MEAN_TIME;
use super::links::Route;
use super::protocol::{HealthReport, PeerMessage};
use super::shards::{Progress, Shards};
use crate::message::{ControlMessage, SLOW_LATENCY, Usage};

const REPORT_INTERVAL: Micros = Micros::from_millis(200);
const USAGE_INTERVAL: Micros = Micros::from_secs(5);
/// A test of a log directory syncs the file system's journal, which may take this long on a healthy, busy disk.
const LOG_DIR_TEST_ALLOWANCE: Micros = Micros::from_millis(500);
/// Time for a demoted node to apply its demotion. Until it has, it names itself as leader to its clients.
const APPLY_TIMEOUT: Micros = Micros::from_millis(300);

/// The part of a node that has the highest latency.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    MetadataLog,
    Shard(usize),
    Journal(usize),
    LogDir(u8),
}

#[derive(Default)]
pub(super) struct Health {
    pub(super) latency: Micros,
    /// The number of the log directory that is being tested, and the start of that test.
    pub(super) log_dir_test: Option<(u8, Instant)>,
    next_report: Instant,
    /// The times and latencies of the reports within [`MEAN_TIME`].
    reported: VecDeque<(Instant, Micros)>,
    /// The offset at which this node has lost its leaderships, and when it first heard of that.
    demoted_at: Option<(u64, Instant)>,
    /// The sum of the shards' responses so far, and their number.
    usage: (Usage, usize),
    next_usage: Instant,
}

impl Health {
    /// Measures the node, and sends the reports that are due to `leader`.
    pub(super) fn handle_tick(
        &mut self,
        cx: &mut Context<'_>,
        shards: &mut Shards,
        log: Progress,
        leader: Option<Route>,
    ) {
        let (latency, source) = self.measure(cx, shards, log);
        self.latency = latency;

        let Some(leader) = leader else { return };
        if cx.now >= self.next_report {
            self.next_report = cx.now + REPORT_INTERVAL;
            let unreachable: BTreeSet<i32> =
                shards.states().iter().flat_map(|it| &it.unreachable).map(|id| id.0).collect();
            self.reported.retain(|(at, _)| cx.now < *at + MEAN_TIME);
            let history =
                self.reported.iter().map(|(at, latency)| (cx.now.saturating_duration_since(*at).0, latency.0));
            let report = HealthReport {
                latency: latency.0,
                history: history.collect(),
                cause: if latency >= SLOW_LATENCY { describe(cx, source, latency) } else { String::new() },
                unreachable: unreachable.into_iter().collect(),
            };
            cx.send(leader, PeerMessage::Health(report));
            self.reported.push_back((cx.now, latency));
        }

        if cx.now >= self.next_usage && cx.config.is_broker() && cx.balancer_mode() == BalancerMode::On {
            self.next_usage = cx.now + USAGE_INTERVAL;
            if shards.states().iter().all(|shard| shard.has_responded) && self.latency < SLOW_LATENCY {
                shards.broadcast(|| ControlMessage::MeasureUsage, cx.actions);
            }
        }
    }

    fn measure(&self, cx: &Context<'_>, shards: &Shards, log: Progress) -> (Micros, Source) {
        let mut highest = (log.stalled_for(cx.now), Source::MetadataLog);
        for (index, shard) in shards.states().iter().enumerate().filter(|(_, shard)| shard.has_responded) {
            let silence = shard.probed_at.map_or(Micros::ZERO, |at| cx.now.saturating_duration_since(at));
            highest = highest.max((silence, Source::Shard(index))).max((shard.latency, Source::Journal(index)));
        }

        let Some((number, since)) = self.log_dir_test else { return highest };
        let waited = cx.now.saturating_duration_since(since);
        if waited <= LOG_DIR_TEST_ALLOWANCE {
            return highest;
        }

        // A hung directory is the likely reason for whatever else is waiting.
        (highest.0.max(waited), Source::LogDir(number))
    }

    /// Adds the usage of one of `shard_count` shards, and sends the sum once all have responded.
    pub(super) fn handle_usage(
        &mut self,
        cx: &mut Context<'_>,
        usage: Usage,
        shard_count: usize,
        leader: Option<Route>,
    ) {
        let (sum, count) = &mut self.usage;
        sum.used_bytes = usage.used_bytes;
        sum.total_bytes = usage.total_bytes;
        sum.sizes.extend(usage.sizes);
        *count += 1;
        if *count < shard_count {
            return;
        }

        let (mut sum, _) = core::mem::take(&mut self.usage);
        sum.truncate();
        if let Some(leader) = leader {
            cx.send(leader, PeerMessage::Usage(sum));
        }
    }

    pub(super) fn handle_demoted(&mut self, now: Instant, offset: u64, applied: u64) {
        if offset <= applied {
            return;
        }
        let pending = self.demoted_at.filter(|(earlier, _)| *earlier > applied);
        self.demoted_at = Some((offset, pending.map_or(now, |(_, since)| since)));
    }

    /// Returns whether this node is demoted, and too slow to find out which brokers lead in its place.
    pub(super) fn is_unaware_of_demotion(&self, now: Instant, applied: u64) -> bool {
        self.demoted_at.is_some_and(|(offset, since)| offset > applied && now >= since + APPLY_TIMEOUT)
    }
}

fn describe(cx: &Context<'_>, source: Source, latency: Micros) -> String {
    let ms = latency.as_millis();
    let dir = |number: usize| cx.config.log_dirs.paths().nth(number).unwrap_or(&cx.config.log_dirs.data_dir);
    match source {
        Source::MetadataLog => format!("writes to {} take {ms} ms or more", dir(0)),
        Source::Shard(index) => format!("shard {index} does not respond for {ms} ms"),
        Source::Journal(_) if cx.config.log_dirs.count() == 1 => format!("writes to {} take {ms} ms or more", dir(0)),
        Source::Journal(index) => format!("writes to the journal of shard {index} take {ms} ms or more"),
        Source::LogDir(number) => format!("writes to {} take {ms} ms or more", dir(number.into())),
    }
}
