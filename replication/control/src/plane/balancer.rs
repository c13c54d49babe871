//! The continuous balancer: collects what [`corelog_metadata::balancer`] needs to plan, and starts its moves a few at a time.
//!
//! Its state is soft. A new controller waits for fresh reports, and plans again. It also restarts the
//! timeout of the fenced brokers.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;

use corelog_base::config::BalancerMode;
use corelog_base::io::{Action, LogLevel, Mark};
use corelog_base::types::{Instant, Micros};
use corelog_metadata::balancer::{self, DiskUse, Key, Move, Observations, Reason, concurrency};
use corelog_metadata::ids::{BrokerId, MetadataOffset, PartitionIndex, TopicId};
use corelog_metadata::{MetadataImage, MetadataRecord, limits};

use super::Context;
use crate::message::Usage;

/// The time between two sets of moves.
const STEP_INTERVAL: Micros = Micros::from_secs(1);
/// The time for which a new controller, or one whose brokers have changed, waits. Nodes tend to be started together.
const SETTLE_TIME: Micros = Micros::from_secs(5);
/// A cluster at rest is examined this often, since disks fill without a change of the metadata.
const REVIEW_INTERVAL: Micros = Micros::from_secs(30);
/// A broker whose disk was relieved gets no replicas for this long, unless a lost one must be replaced.
const RELIEF_MEMORY: Micros = Micros::from_secs(3_600);
/// A move delays the next ones for this long, plus the time to copy it at the rate below, up to the limit. It is then *overdue*.
const MOVE_TIME_MIN: Micros = Micros::from_secs(20);
const MOVE_BYTES_PER_SECOND: u64 = 2 << 20;
const MOVE_TIME_MAX: Micros = Micros::from_secs(600);
/// No further move starts while those that are not overdue copy this many bytes.
const BYTES_IN_FLIGHT_MAX: u64 = 4 << 30;
/// The steps that one plan lasts for, at most.
const STEPS_PER_PLAN: usize = 8;
/// Planning takes time proportional to the product of moves and partitions, which this bounds.
const PLAN_WORK_MAX: usize = 2_000_000;
const MOVES_PER_PLAN_MIN: usize = 2;

/// A move that delays the next ones.
struct Awaited {
    bytes: u64,
    overdue_at: Instant,
}

#[derive(Default)]
pub(super) struct Balancer {
    /// The latest report of each broker, with its time.
    usage: BTreeMap<BrokerId, (Usage, Instant)>,
    /// The brokers that have replicas and do not run, each since the controller has noticed that.
    gone_since: BTreeMap<BrokerId, Instant>,
    /// Those among them whose timeout had passed at the last step.
    lost: BTreeSet<BrokerId>,
    relieved_at: BTreeMap<BrokerId, Instant>,
    /// The brokers that take part, and when they last changed.
    running: (Vec<BrokerId>, Option<Instant>),
    /// The result of [`balancer::vacated`] that the plan is based on.
    vacated: BTreeSet<BrokerId>,
    planned: VecDeque<Move>,
    /// The started moves, until their preferred leader leads.
    started: BTreeSet<Key>,
    /// Those among them that are not overdue.
    awaited: BTreeMap<Key, Awaited>,
    /// The last time at which a move ended. Earlier reports do not show its effect.
    moved_at: Instant,
    next_step: Instant,
    /// The image for which there was nothing to do, and the time of the next review.
    at_rest: Option<(MetadataOffset, Instant)>,
    /// The image whose obsolete pins were removed.
    pins_checked_at: MetadataOffset,
    pub(super) moves: u64,
}

impl Balancer {
    pub(super) fn handle_usage(&mut self, now: Instant, broker: BrokerId, usage: Usage) {
        self.usage.insert(broker, (usage, now));
    }

    /// Returns the records of the next entry, if there is anything to do. All earlier ones must have been applied.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Vec<MetadataRecord> {
        if cx.now < self.next_step {
            return Vec::new();
        }
        self.next_step = cx.now + STEP_INTERVAL;

        let image = cx.log.image();
        let mode = cx.balancer_mode();
        if image.offset() != core::mem::replace(&mut self.pins_checked_at, image.offset()) {
            let records = balancer::remove_pins(image, mode == BalancerMode::Off);
            if !records.is_empty() {
                return records;
            }
            if mode != BalancerMode::Off {
                self.observe_brokers(cx.now, image);
            }
        }
        if mode != BalancerMode::On {
            self.planned.clear();
            return Vec::new();
        }

        let is_due = self.at_rest.is_none_or(|(offset, review_at)| offset != image.offset() || cx.now >= review_at);
        let has_settled = self.running.1.is_some_and(|changed_at| cx.now >= changed_at + SETTLE_TIME);
        if !is_due || !has_settled {
            return Vec::new();
        }

        self.update_lost(cx);
        let mut records = self.finish_moves(cx);
        if records.is_empty() {
            self.plan(cx);
            records = self.start_moves(cx);
        }
        records
    }

    fn observe_brokers(&mut self, now: Instant, image: &MetadataImage) {
        let replicas = image.topics().flat_map(|topic| topic.partitions()).flat_map(|partition| &partition.replicas);
        let gone: BTreeSet<BrokerId> =
            replicas.chain(image.brokers().keys()).copied().filter(|id| !image.is_unfenced(*id)).collect();
        self.gone_since = gone.into_iter().map(|id| (id, self.gone_since.get(&id).copied().unwrap_or(now))).collect();

        let demoted = image.demoted_brokers();
        let takes_part = |id: &BrokerId| image.is_unfenced(*id) && !demoted.contains(id) && !image.is_cordoned(*id);
        let running: Vec<BrokerId> = image.brokers().keys().copied().filter(takes_part).collect();
        if running != self.running.0 {
            self.running = (running, Some(now));
            self.planned.clear();
        }
        self.usage.retain(|id, _| image.is_unfenced(*id));

        let vacated = balancer::vacated(image);
        if vacated != self.vacated {
            self.vacated = vacated;
            self.planned.clear();
        }
    }

    fn update_lost(&mut self, cx: &Context<'_>) {
        let timeout = Micros::from_millis(cx.config.replication.balancer_node_timeout_ms);
        let expired = self.gone_since.iter().filter(|(_, since)| cx.now >= since.saturating_add(timeout));
        let lost: BTreeSet<BrokerId> = expired.map(|(id, _)| *id).collect();

        // Replacements must not wait for earlier moves, which may be throttled or have lost their only source.
        if !lost.is_subset(&self.lost) {
            self.planned.clear();
            self.awaited.clear();
        }
        self.lost = lost;
    }

    /// Gives the partitions that have moved their preferred leaders, and cancels the moves to lost brokers.
    fn finish_moves(&mut self, cx: &mut Context<'_>) -> Vec<MetadataRecord> {
        let image = cx.log.image();
        let demoted = image.demoted_brokers();
        let mut elections = Vec::new();
        self.started.retain(|&(topic_id, index)| {
            let Some(partition) = image.partition(topic_id, index) else { return false };
            if partition.is_reassigning() {
                return true;
            }
            self.moved_at = cx.now;

            let preferred = partition.replicas[0];
            let may_lead = partition.isr.contains(&preferred) && !demoted.contains(&preferred);
            if may_lead && partition.leader != Some(preferred) {
                elections.push((topic_id, index));
            }
            false
        });
        self.awaited.retain(|key, _| self.started.contains(key));

        // The next plan takes overdue moves into account, and limits their number.
        if self.awaited.extract_if(.., |_, it| cx.now >= it.overdue_at).count() > 0 {
            self.planned.clear();
        }

        let mut records = Vec::new();
        if !elections.is_empty() {
            records.push(MetadataRecord::ElectLeaders { is_unclean: false, partitions: elections });
        }

        let lost = &self.lost;
        if !lost.is_empty() {
            let pinned = balancer::pinned(image);
            for topic in image.topics() {
                for partition in topic.partitions().iter().filter(|it| it.adding.iter().any(|id| lost.contains(id))) {
                    let is_own = !pinned.contains(&(topic.id(), partition.index));
                    if is_own
                        && partition.can_cancel_reassignment()
                        && records.len() < limits::PARTITION_CHANGES_PER_ENTRY_MAX
                    {
                        records.push(MetadataRecord::Reassign {
                            topic_id: topic.id(),
                            partition: partition.index,
                            target: None,
                        });
                    }
                }
            }
        }
        records
    }

    /// Makes a new plan once the last one is complete or overdue, and all brokers have reported its effect.
    fn plan(&mut self, cx: &Context<'_>) {
        let image = cx.log.image();
        let has_reported = |id: &BrokerId| self.usage.get(id).is_some_and(|(_, at)| *at > self.moved_at);
        if !self.planned.is_empty() || !self.awaited.is_empty() || !self.running.0.iter().all(has_reported) {
            return;
        }

        self.relieved_at.retain(|_, at| cx.now < *at + RELIEF_MEMORY);
        let mut observed = Observations {
            lost: self.lost.clone(),
            relieved: self.relieved_at.keys().copied().collect(),
            ..Observations::default()
        };
        for (id, (usage, _)) in &self.usage {
            observed.disks.insert(*id, DiskUse { used: usage.used_bytes, total: usage.total_bytes });
            let sizes =
                usage.sizes.iter().map(|&(topic, index, bytes)| ((TopicId(topic), PartitionIndex(index)), bytes));
            observed.sizes.extend(sizes);
        }

        let moves_max = (STEPS_PER_PLAN * concurrency(image)).min(PLAN_WORK_MAX / image.partition_count().max(1));
        self.planned = balancer::plan(image, &observed, moves_max.max(MOVES_PER_PLAN_MIN)).into();

        // A fenced broker may be lost before the next review.
        let timeout = Micros::from_millis(cx.config.replication.balancer_node_timeout_ms);
        let losses = self.gone_since.values().map(|since| since.saturating_add(timeout)).filter(|at| *at > cx.now);
        let review_at = losses.fold(cx.now + REVIEW_INTERVAL, Instant::min);
        self.at_rest = self.planned.is_empty().then_some((image.offset(), review_at));
    }

    fn start_moves(&mut self, cx: &mut Context<'_>) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        let pinned = if self.planned.is_empty() { BTreeSet::new() } else { balancer::pinned(cx.log.image()) };
        while self.awaited.len() < concurrency(cx.log.image())
            && self.awaited.values().map(|it| it.bytes).sum::<u64>() < BYTES_IN_FLIGHT_MAX
            && let Some(Move { key, from, to, bytes, reason }) = self.planned.pop_front()
        {
            // An operator may have changed the partition since the plan.
            let (topic_id, index) = key;
            let image = cx.log.image();
            let Some(topic) = image.topic_by_id(topic_id) else { continue };
            let Some(partition) = topic.partition(index) else { continue };
            let is_unchanged = partition.target().eq(from.iter().copied());
            let is_allowed = matches!(reason, Reason::Lost(_) | Reason::SharedRack) || !pinned.contains(&key);
            if !is_unchanged || !is_allowed || !to.iter().all(|id| image.brokers().contains_key(id)) {
                continue;
            }

            let ids = |list: &[BrokerId]| list.iter().map(|id| id.0).collect::<Vec<_>>();
            let name = format!("{}-{}", topic.name(), index.0);
            let line =
                format!("balancer: moving {name} ({bytes} bytes) from {:?} to {:?}: {reason}", ids(&from), ids(&to));
            cx.log(LogLevel::Info, line);
            cx.actions.push(Action::Mark(Mark::BalancerMove));

            if let Reason::FillingDisk(id, _) = reason {
                self.relieved_at.insert(id, cx.now);
            }
            let copied_at = cx.now + MOVE_TIME_MIN + Micros::from_secs(bytes / MOVE_BYTES_PER_SECOND);
            self.awaited.insert(key, Awaited { bytes, overdue_at: copied_at.min(cx.now + MOVE_TIME_MAX) });
            self.started.insert(key);
            self.moves += 1;
            records.push(MetadataRecord::Reassign { topic_id, partition: index, target: Some(to) });
        }
        records
    }
}
