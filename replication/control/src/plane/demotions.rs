//! The active controller's comparison of brokers with their peers. It [demotes](corelog_metadata::demotion) an outlier, and restores
//! it once it has proved healthy.
//!
//! An *outlier* is a broker whose latency is far above that of most others, or one end of a broken link between two running brokers.
//!
//! Invariants:
//! - Fewer than half of the unfenced brokers are demoted, or one of two. If most are slow, none is an outlier.
//! - Each demotion of a broker doubles its next probation, so an intermittent fault does not make it flap.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::io::{Action, LogLevel, Mark};
use corelog_base::types::{Instant, Micros};
use corelog_metadata::controller::balance_leaders;
use corelog_metadata::demotion::{evacuate, set_demotion};
use corelog_metadata::ids::{BrokerId, MetadataOffset};
use corelog_metadata::{MetadataImage, MetadataRecord};

use super::Context;
use super::protocol::HealthReport;
use crate::message::{PEER_LATENCY_MAX, SLOW_LATENCY};

/// An outlier's latency is this many times the median of its peers' means during [`MEAN_TIME`].
const OUTLIER_FACTOR: u64 = 8;
pub(super) const MEAN_TIME: Micros = Micros::from_secs(5);
/// A demoted broker counts as healthy below this many times that median, or while it is not slow.
const HEALTHY_FACTOR: u64 = 3;
/// It is slow in this many reports, or about half of the time, during [`SLOW_WINDOW`]. A disk that stalls again and again completes
/// some writes quickly in between.
const SLOW_REPORTS_MIN: usize = 8;
const SLOW_WINDOW: Micros = Micros::from_secs(3);
/// The time for which a link must be reported as broken. A broker that was paused clears its own report sooner.
const BROKEN_TIME: Micros = Micros::from_secs(1);
/// An older report is no evidence. A broker that stays silent is fenced instead.
const REPORT_AGE_MAX: Micros = Micros::from_secs(1);
/// Any disk is slow in this many reports per second now and then, which does not restart a probation.
const HICCUP_REPORTS_MAX: usize = 2;
/// A demoted broker that has been healthy for this long is restored early if another one needs to be demoted.
const EARLY_RESTORATION: Micros = Micros::from_secs(1);
/// After a broker was fenced, its links have this long to connect again.
const RECONNECT_TIME: Micros = Micros::from_secs(5);
/// Limits on the length of a reason.
const REASON_CHARS_MAX: usize = 500;
const LINKS_NAMED_MAX: usize = 5;
const PROBATION_MIN: Micros = Micros::from_secs(10);
const PROBATION_DOUBLINGS_MAX: u32 = 6;
/// A broker's demotions are forgotten after it has been restored for this long.
const MEMORY: Micros = Micros::from_secs(1_800);
/// For this long after its restoration, a broker gets back each preferred leadership as soon as it is in sync.
const RETURN_TIME: Micros = Micros::from_secs(600);

/// The controller's knowledge of one broker.
#[derive(Default)]
struct Record {
    report: HealthReport,
    /// The times and latencies of the reports within [`MEAN_TIME`] of the last one.
    latencies: VecDeque<(Instant, u64)>,
    /// The brokers that it does not reach, each since its first such report.
    unreachable: BTreeMap<BrokerId, Instant>,
    /// While it is demoted, the start of its current probation.
    healthy_since: Option<Instant>,
    /// The last time at which it was fenced.
    fenced_at: Option<Instant>,
    demotions: u32,
    demoted_at: Option<Instant>,
    restored_at: Option<Instant>,
}

impl Record {
    fn mean_latency(&self) -> u64 {
        let sum = self.latencies.iter().fold(0_u64, |sum, (_, latency)| sum.saturating_add(*latency));
        sum / self.latencies.len().max(1) as u64
    }

    /// Counts the reports of the last `window` that are slow, and at least `latency_min`.
    fn slow_reports(&self, now: Instant, window: Micros, latency_min: u64) -> usize {
        let recent = self.latencies.iter().filter(|(at, _)| now < *at + window);
        recent.filter(|(_, latency)| *latency >= latency_min.max(SLOW_LATENCY.0)).count()
    }
}

/// The purpose of an entry.
pub(super) enum Step {
    /// With the reason.
    Demote(BrokerId, String, Mark),
    Restore(BrokerId),
    /// Takes further leaderships from the demoted brokers.
    Evacuate,
    /// Returns leaderships to the restored ones.
    Return,
}

#[derive(Default)]
pub(super) struct Demotions {
    brokers: BTreeMap<BrokerId, Record>,
    /// The offset of an image in which the demoted brokers had nothing left to give up, and the restored ones nothing to get back.
    settled_at: MetadataOffset,
    /// The broken links at that time.
    settled_links: Vec<(BrokerId, BrokerId)>,
    /// The brokers that could take no leadership at that time.
    settled_excluded: Vec<BrokerId>,
    /// Whether entries that take leaderships were proposed since then.
    is_evacuating: bool,
    /// The offset by which the last of those entries was applied.
    evacuated_at: Option<MetadataOffset>,
}

impl Demotions {
    pub(super) fn handle_report(&mut self, now: Instant, broker: BrokerId, report: HealthReport) {
        let record = self.brokers.entry(broker).or_default();
        let earlier = core::mem::take(&mut record.unreachable);
        for peer in report.unreachable.iter().copied().map(BrokerId) {
            record.unreachable.insert(peer, earlier.get(&peer).copied().unwrap_or(now));
        }

        // A sick controller resigns before it is demoted. Measuring it anew would double the time for which its clients wait.
        if record.latencies.is_empty() {
            for &(age, latency) in &report.history {
                record.latencies.push_back((Instant(now.0.saturating_sub(age)), latency));
            }
        }
        record.latencies.push_back((now, report.latency));
        record.latencies.retain(|(at, _)| now < *at + MEAN_TIME);
        record.report = report;
    }

    /// Returns the offset that a demoted broker must apply to know its successors.
    pub(super) fn evacuated_at(&self, image: &MetadataImage, broker: BrokerId) -> Option<MetadataOffset> {
        image.facts().demotions.get(&broker).and(self.evacuated_at)
    }

    /// Returns the latency that a node has last reported.
    pub(super) fn latency(&self, id: BrokerId) -> Micros {
        Micros(self.brokers.get(&id).map_or(0, |record| record.report.latency))
    }

    /// Returns whether a node is slow, whether or not its peers are.
    pub(super) fn is_slow(&self, id: BrokerId) -> bool {
        self.brokers.get(&id).is_some_and(|record| record.report.latency >= SLOW_LATENCY.0)
    }

    /// Returns whether a node has been far slower than its peers for long enough.
    pub(super) fn is_slow_outlier(&self, cx: &Context<'_>, id: BrokerId) -> bool {
        let Some(median) = self.peer_latency(cx, id) else { return false };
        if !cx.config.replication.is_demotion_enabled || self.recent(cx.now, id).is_none() || !self.is_slow(id) {
            return false;
        }

        let latency_min = median.saturating_mul(OUTLIER_FACTOR);
        median < PEER_LATENCY_MAX.0
            && self.brokers[&id].slow_reports(cx.now, SLOW_WINDOW, latency_min) >= SLOW_REPORTS_MIN
    }

    fn recent(&self, now: Instant, id: BrokerId) -> Option<&HealthReport> {
        let record = self.brokers.get(&id)?;
        (now < record.latencies.back()?.0 + REPORT_AGE_MAX).then_some(&record.report)
    }

    /// Returns the upper median of the mean latencies of the other unfenced brokers, if most of them have reported.
    fn peer_latency(&self, cx: &Context<'_>, id: BrokerId) -> Option<u64> {
        let peers = unfenced(cx.log.image()).filter(|peer| *peer != id);
        let mut latencies: Vec<u64> = peers
            .map(|peer| self.recent(cx.now, peer).map_or(u64::MAX, |_| self.brokers[&peer].mean_latency()))
            .collect();
        latencies.sort_unstable();
        latencies.get(latencies.len() / 2).copied().filter(|median| *median != u64::MAX)
    }

    /// Returns the broken links between running brokers, as the broker that reports one and the broker that it does not reach.
    fn broken_links(&self, cx: &Context<'_>, broken_for: Micros) -> Vec<(BrokerId, BrokerId)> {
        let is_running = |id: BrokerId| {
            let fenced_at = self.brokers.get(&id).and_then(|record| record.fenced_at);
            let is_settled = fenced_at.is_none_or(|at| cx.now >= at + RECONNECT_TIME);
            is_settled && cx.log.image().is_unfenced(id) && self.recent(cx.now, id).is_some()
        };
        let mut links = Vec::new();
        for (from, record) in &self.brokers {
            for (to, since) in &record.unreachable {
                if cx.now >= *since + broken_for && is_running(*from) && is_running(*to) {
                    links.push((*from, *to));
                }
            }
        }
        links
    }

    /// Returns the next entry, if there is anything to do. All earlier ones must have been applied. The `excluded` brokers take
    /// no leadership from a demoted one.
    pub(super) fn poll(&mut self, cx: &Context<'_>, excluded: &[BrokerId]) -> Option<(Vec<MetadataRecord>, Step)> {
        let image = cx.log.image();
        if core::mem::take(&mut self.is_evacuating) {
            self.evacuated_at = Some(image.offset());
        }
        self.brokers.retain(|id, _| image.nodes().contains_key(id));
        for broker in image.brokers().values().filter(|broker| broker.is_fenced) {
            self.brokers.entry(broker.id).or_default().fenced_at = Some(cx.now);
        }
        let demoted = image.demoted_brokers();

        if let Some(id) = demoted.iter().copied().find(|id| self.has_passed_probation(cx, *id)) {
            return Some(([set_demotion(id, None)].into(), Step::Restore(id)));
        }

        if let Some((id, reason, mark)) = self.find_outlier(cx, &demoted) {
            let mut records = Vec::from([set_demotion(id, Some(reason.clone()))]);
            records.extend(evacuate(
                image,
                &[&demoted[..], &[id]].concat(),
                &self.broken_links(cx, BROKEN_TIME),
                excluded,
            ));
            return Some((records, Step::Demote(id, reason, mark)));
        }

        // A broker that has recovered must not keep a sick one from being demoted, or in an ISR that needs one of them.
        for &id in &demoted {
            let has_recovered = self
                .brokers
                .get(&id)
                .and_then(|it| it.healthy_since)
                .is_some_and(|at| cx.now >= at + EARLY_RESTORATION);
            let others: Vec<BrokerId> = demoted.iter().copied().filter(|other| *other != id).collect();
            let demoted_at = |id: &BrokerId| self.brokers.get(id).and_then(|it| it.demoted_at);
            let is_superseded = others.iter().any(|other| demoted_at(other) > demoted_at(&id));
            if has_recovered
                && (is_superseded || self.find_outlier(cx, &others).is_some_and(|(outlier, ..)| outlier != id))
            {
                return Some(([set_demotion(id, None)].into(), Step::Restore(id)));
            }
        }

        self.settle(cx, &demoted, excluded)
    }

    /// Records that the log has accepted the entry of [`Self::poll`].
    pub(super) fn handle_proposed(&mut self, cx: &mut Context<'_>, step: Step) {
        match step {
            Step::Demote(id, reason, mark) => {
                let record = self.brokers.entry(id).or_default();
                let is_forgotten = record.restored_at.take().is_some_and(|at| cx.now >= at + MEMORY);
                record.demotions = if is_forgotten { 1 } else { record.demotions + 1 };
                record.demoted_at = Some(cx.now);
                record.healthy_since = None;
                self.is_evacuating = true;

                cx.actions.push(Action::Mark(mark));
                cx.log(LogLevel::Warn, format!("demoting broker {id}: {reason}"));
            }
            Step::Restore(id) => {
                self.brokers.entry(id).or_default().restored_at = Some(cx.now);
                cx.actions.push(Action::Mark(Mark::BrokerRestored));
                cx.log(LogLevel::Info, format!("restoring broker {id}: it is as healthy as its peers again"));
            }
            Step::Evacuate => self.is_evacuating = true,
            Step::Return => {}
        }
    }

    /// Continues taking leaderships from the demoted brokers, and returning them to the restored ones.
    fn settle(
        &mut self,
        cx: &Context<'_>,
        demoted: &[BrokerId],
        excluded: &[BrokerId],
    ) -> Option<(Vec<MetadataRecord>, Step)> {
        let image = cx.log.image();
        let links = self.broken_links(cx, BROKEN_TIME);
        if image.offset() == self.settled_at && links == self.settled_links && excluded == self.settled_excluded {
            return None;
        }

        let records = evacuate(image, demoted, &links, excluded);
        if !records.is_empty() {
            return Some((records, Step::Evacuate));
        }
        if !demoted.is_empty() {
            // An earlier controller may have done it.
            self.evacuated_at.get_or_insert(image.offset());
        }

        let restored_at = |id: &BrokerId| self.brokers.get(id).and_then(|record| record.restored_at);
        let is_returning = |id: &BrokerId| restored_at(id).is_some_and(|at| cx.now < at + RETURN_TIME);
        let others: Vec<BrokerId> = image.brokers().keys().copied().filter(|id| !is_returning(id)).collect();
        let records = if others.len() < image.brokers().len() { balance_leaders(image, &others) } else { Vec::new() };
        if records.is_empty() {
            self.settled_at = image.offset();
            self.settled_links = links;
            self.settled_excluded = excluded.to_vec();
            return None;
        }
        Some((records, Step::Return))
    }

    /// Stops returning leaderships to a broker that has handed some over by itself.
    pub(super) fn handle_transfer(&mut self, broker: BrokerId) {
        if let Some(record) = self.brokers.get_mut(&broker) {
            record.restored_at = None;
        }
    }

    /// Advances the probation of a demoted broker.
    fn has_passed_probation(&mut self, cx: &Context<'_>, id: BrokerId) -> bool {
        if !cx.config.replication.is_demotion_enabled {
            return true;
        }

        let latency_max = self.peer_latency(cx, id).unwrap_or(0).saturating_mul(HEALTHY_FACTOR);
        let slow_reports = |record: &Record| record.slow_reports(cx.now, Micros::from_secs(1), latency_max);
        let is_fast = self.recent(cx.now, id).is_some() && slow_reports(&self.brokers[&id]) <= HICCUP_REPORTS_MAX;
        let is_linked = self.broken_links(cx, Micros::ZERO).iter().all(|(from, to)| *from != id && *to != id);
        let is_healthy = is_fast && is_linked && cx.log.image().is_unfenced(id);

        let record = self.brokers.entry(id).or_default();
        record.healthy_since = if is_healthy { record.healthy_since.or(Some(cx.now)) } else { None };

        // From now on, its sickness must not count against comparing others with it.
        if let Some(since) = record.healthy_since.filter(|since| cx.now >= *since + EARLY_RESTORATION) {
            record.latencies.retain(|(at, _)| *at >= since);
        }

        let probation = Micros(PROBATION_MIN.0 << record.demotions.saturating_sub(1).min(PROBATION_DOUBLINGS_MAX));
        record.healthy_since.is_some_and(|since| cx.now >= since + probation)
    }

    /// Returns a further broker to demote, with the reason.
    fn find_outlier(&self, cx: &Context<'_>, demoted: &[BrokerId]) -> Option<(BrokerId, String, Mark)> {
        let image = cx.log.image();
        let brokers = unfenced(image).count();
        let has_room =
            unfenced(image).filter(|id| demoted.contains(id)).count() < (brokers.saturating_sub(1) / 2).max(1);
        if brokers < 2 || !has_room || !cx.config.replication.is_demotion_enabled {
            return None;
        }

        if let Some(id) = unfenced(image).find(|id| !demoted.contains(id) && self.is_slow_outlier(cx, *id)) {
            let cause = &self.brokers[&id].report.cause;
            let peers = self.peer_latency(cx, id)?.div_ceil(1000);
            return Some((
                id,
                format!("{cause:.REASON_CHARS_MAX$}, against {peers} ms on its peers"),
                Mark::SlowBrokerDemoted,
            ));
        }

        // A link matters no longer once one of its ends is demoted.
        let mut peers: BTreeMap<BrokerId, BTreeSet<BrokerId>> = BTreeMap::new();
        for (from, to) in self.broken_links(cx, BROKEN_TIME) {
            if !demoted.contains(&from) && !demoted.contains(&to) {
                peers.entry(from).or_default().insert(to);
                peers.entry(to).or_default().insert(from);
            }
        }
        let (id, peers) = peers.into_iter().max_by_key(|(id, peers)| (peers.len(), *id != cx.log.local().id))?;
        let links: Vec<String> = peers.iter().take(LINKS_NAMED_MAX).map(|peer| format!("broker {peer}")).collect();
        Some((id, format!("its link to {} is broken", links.join(" and ")), Mark::UnreachableBrokerDemoted))
    }
}

fn unfenced(image: &MetadataImage) -> impl Iterator<Item = BrokerId> {
    image.brokers().values().filter(|broker| !broker.is_fenced).map(|broker| broker.id)
}
