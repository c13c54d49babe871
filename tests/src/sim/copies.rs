//! Random operator actions on copies of a node that share one object store.
//!
//! The operator takes snapshots and starts them, also beside the original; swaps the store; adds partitions; deletes records
//! and topics; restores into new clusters, which may die at any step; and lets older copies take over. The checks are:
//!
//! - Every copy can read each record that it has acknowledged or restored, unless a copy that had the record has deleted it.
//! - A restore either is refused, or yields every such record that any copy has given up locally.

use std::collections::{BTreeMap, BTreeSet};

use corelog_base::types::{Instant, Now};
use corelog_tiering::backup::{Generations, Reader, SavedTopic};
use corelog_tiering::keys;
use corelog_wire::ids::TopicId;

use super::disk::FaultDisk;
use super::objects::{Objects, describe};
use super::random::Random;
use super::report::{Report, mark_label};
use super::tiered_node::{TieredNode, number_in};
use super::trace::{self, Level};

const ACTIONS: usize = 200;
const COPIES_MAX: usize = 8;
const PARTITIONS_MAX: i32 = 3;
const TICK_US: u64 = 20_000;
/// Ticks within which a restore must end.
const RESTORE_TICKS: usize = 1_000;

/// A partition and an offset.
type Position = (i32, i64);

#[derive(Clone, Copy, Debug)]
enum Action {
    Produce,
    Snapshot,
    Restart,
    Kill,
    SwapStore,
    AddPartition,
    DeleteRecords,
    DeleteTopic,
    Restore,
    TakeOver,
}

/// The relative frequencies of the actions.
const WEIGHTS: [(Action, usize); 10] = [
    (Action::Produce, 130),
    (Action::Snapshot, 6),
    (Action::Restart, 12),
    (Action::Kill, 6),
    (Action::SwapStore, 6),
    (Action::AddPartition, 3),
    (Action::DeleteRecords, 6),
    (Action::DeleteTopic, 1),
    (Action::Restore, 3),
    (Action::TakeOver, 5),
];

/// A data directory, and the records that it must serve.
struct NodeCopy {
    topic_id: TopicId,
    /// The directory as of the last stop.
    disk: FaultDisk,
    running: Option<TieredNode>,
    records: BTreeMap<Position, u64>,
}

impl NodeCopy {
    fn node(&mut self) -> &mut TieredNode {
        self.running.as_mut().expect("the copy is running")
    }

    fn kill(&mut self) {
        if let Some(running) = self.running.take() {
            self.disk = running.node.disk.kill(0);
        }
    }
}

struct Simulation<'a> {
    random: Random,
    report: &'a mut Report,
    now_us: u64,
    store: Objects,
    copies: Vec<NodeCopy>,
    /// The position at which each record was acknowledged. Its number is the index.
    acknowledged: Vec<Position>,
    /// The records that a copy has deleted locally.
    offloaded: BTreeSet<u64>,
    /// The records whose deletion from a topic was requested.
    deleted: BTreeSet<(TopicId, u64)>,
}

/// Runs one seed. Returns the simulated time in microseconds, or a violation.
pub(super) fn run(seed: u64, report: &mut Report) -> Result<u64, String> {
    let mut simulation = Simulation {
        random: Random::for_stream(seed, 0xc0),
        report,
        now_us: 0,
        store: Objects::default(),
        copies: Vec::new(),
        acknowledged: Vec::new(),
        offloaded: BTreeSet::new(),
        deleted: BTreeSet::new(),
    };
    let first = simulation.add_cluster();
    simulation.copies[first].node().create_topic(1, None);
    simulation.tick(30);

    let actions: Vec<_> = WEIGHTS.iter().flat_map(|(action, weight)| vec![*action; *weight]).collect();
    for _ in 0..ACTIONS {
        let action = *simulation.random.one_of(&actions);
        simulation.act(action)?;
        let ticks = *simulation.random.one_of(&[0, 1, 3, 10, 20]);
        simulation.tick(ticks);
    }

    // Every copy gets the time to do harm.
    for copy in 0..simulation.copies.len() {
        simulation.restart(copy);
    }
    simulation.tick(250);
    for copy in 0..simulation.copies.len() {
        simulation.check_records(copy)?;
    }
    simulation.restore()?;
    Ok(simulation.now_us)
}

impl Simulation<'_> {
    fn add_cluster(&mut self) -> usize {
        let topic_id = TopicId([self.copies.len() as u8 + 1; 16]);
        let disk = FaultDisk::new(512, self.random.next_u64());
        self.copies.push(NodeCopy { topic_id, disk, running: None, records: BTreeMap::new() });
        self.restart(self.copies.len() - 1);
        self.copies.len() - 1
    }

    fn restart(&mut self, copy: usize) {
        self.now_us += 1_000;
        let now = Now { monotonic: Instant(self.now_us), wall_ms: 1_700_000_000_000 + (self.now_us / 1_000) as i64 };
        let copy = &mut self.copies[copy];
        copy.kill();
        copy.running = Some(TieredNode::start(copy.disk.clone(), now, copy.topic_id));
    }

    /// Advances the time. In each tick, the store completes a few requests of each copy, in any order.
    fn tick(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.now_us += TICK_US;
            for (number, copy) in self.copies.iter_mut().enumerate() {
                let Some(running) = &mut copy.running else { continue };
                running.node.advance_time_us(TICK_US);
                running.node.run_until_idle();
                for mark in running.node.marks.drain(..) {
                    self.report.increment(mark_label(mark));
                }

                for _ in 0..self.random.below(6) {
                    if running.node.store_requests.is_empty() {
                        break;
                    }
                    running.complete(self.random.below(running.node.store_requests.len()), &mut |request| {
                        trace::record_at(Level::Replicas, self.now_us, || {
                            format!("copy {number}: {}", describe(&request))
                        });
                        self.report.record_event(self.now_us, request.key().len() as u64);
                        self.store.execute(request)
                    });
                }

                for (_, message) in running.node.messages.drain(..) {
                    trace::record_at(Level::Replicas, self.now_us, || format!("copy {number}: {message}"));
                }
                for index in 0..running.partition_count() {
                    let remote_only = copy.records.range((index, 0)..(index, running.log(index).log_start().0));
                    self.offloaded.extend(remote_only.map(|(_, number)| number));
                }
            }
        }
    }

    fn act(&mut self, mut action: Action) -> Result<(), String> {
        let has_topic = |copy: &usize| self.copies[*copy].running.as_ref().is_some_and(|it| it.partition_count() > 0);
        let mut candidates: Vec<_> = (0..self.copies.len()).filter(has_topic).collect();
        if candidates.is_empty() || matches!(action, Action::Restart) {
            action = Action::Restart;
            candidates = (0..self.copies.len()).collect();
        }
        let number = *self.random.one_of(&candidates);
        trace::record_at(Level::Replicas, self.now_us, || format!("operator: {action:?} on copy {number}"));
        self.report.increment(&format!("operator: {action:?}"));

        let has_room = self.copies.len() < COPIES_MAX;
        let copy = &mut self.copies[number];
        let partitions = copy.running.as_ref().map_or(0, TieredNode::partition_count);
        let index = self.random.below(partitions.max(1) as usize) as i32;
        let store = &mut |request| self.store.execute(request);
        match action {
            Action::Produce => match copy.node().produce(index, self.acknowledged.len() as u64, store) {
                Ok(offset) => {
                    if copy.records.insert((index, offset), self.acknowledged.len() as u64).is_some() {
                        return Err(format!("copy {number} assigned offset {offset} of partition {index} twice"));
                    }
                    self.acknowledged.push((index, offset));
                }
                Err(error) => self.report.increment(&format!("copies: record refused with {error}")),
            },
            Action::Snapshot if has_room => {
                let disk = copy.node().node.disk.kill(0);
                let snapshot = NodeCopy { topic_id: copy.topic_id, disk, running: None, records: copy.records.clone() };
                self.copies.push(snapshot);
            }
            Action::Restart => self.restart(number),
            Action::Kill => copy.kill(),
            Action::SwapStore => {
                // The other store is not empty, like a mount point after a write in flight.
                let other = Objects([("stray".to_owned(), "".into())].into());
                let real = std::mem::replace(&mut self.store, other);
                let ticks = self.random.below(40);
                self.tick(ticks);
                self.store = real;
            }
            Action::AddPartition => copy.node().grow((partitions + 1).min(PARTITIONS_MAX)),
            Action::DeleteRecords => {
                let offset = self.random.below(copy.node().log(index).log_end().0 as usize + 1) as i64;
                self.deleted
                    .extend(copy.records.range((index, 0)..(index, offset)).map(|(_, it)| (copy.topic_id, *it)));
                copy.node().delete_records(index, offset, store);
            }
            Action::DeleteTopic if candidates.len() > 1 => {
                self.deleted.extend(copy.records.values().map(|number| (copy.topic_id, *number)));
                copy.node().delete_topic();
            }
            Action::Restore if has_room => self.restore()?,
            Action::TakeOver => self.take_over(number)?,
            Action::Snapshot | Action::DeleteTopic | Action::Restore => {}
        }
        Ok(())
    }

    /// Reads the store as `corelog restore` does. Returns `None` if that refuses it.
    fn generations(&self) -> Option<Generations> {
        let reader = Reader(&|request| self.store.read(&request));
        let mut topics = Vec::new();
        for id in reader.topics().ok()? {
            let read = |index| Some((index, reader.partition(id, index).ok()?));
            topics
                .extend(SavedTopic::new(id, reader.partitions(id).ok()?.into_iter().map(read).collect::<Option<_>>()?));
        }
        Some(Generations::new(topics))
    }

    /// Returns the records of a topic in the store, or `None` if some are missing.
    fn saved_records(&self, topic: &SavedTopic) -> Option<BTreeMap<Position, u64>> {
        let reader = Reader(&|request| self.store.read(&request));
        let mut records = BTreeMap::new();
        for (index, manifest) in topic.manifests() {
            for offset in manifest.start..manifest.end() {
                records.insert((index, offset), number_in(&reader.batch_at(manifest, index, offset).ok()?)?);
            }
        }
        Some(records)
    }

    fn write_plans(&mut self, source: &SavedTopic) {
        for index in 0..PARTITIONS_MAX {
            self.store.execute(source.plan(index)).expect("a write succeeds");
        }
    }

    /// Stops all copies, and restores into a new cluster. The copies may be started again later.
    fn restore(&mut self) -> Result<(), String> {
        self.copies.iter_mut().for_each(NodeCopy::kill);
        let generations = self.generations().unwrap_or(Generations::new(Vec::new()));
        let Some((source, records)) = generations.latest().and_then(|it| Some((it, self.saved_records(it)?))) else {
            self.report.increment("copies: restore refused");
            return Ok(());
        };

        for number in &self.offloaded {
            let position = self.acknowledged[*number as usize];
            if records.get(&position) != Some(number) && self.deleted.iter().all(|(_, deleted)| deleted != number) {
                return Err(format!("a restore from {} lacks record {number} at {position:?}", keys::topic(source.id)));
            }
        }

        self.write_plans(source);
        let number = self.add_cluster();
        let copy = &mut self.copies[number];
        copy.records = records;
        copy.node().create_topic(source.partition_count(), Some(source.id));
        for pin in generations.pins(source, copy.topic_id) {
            self.store.execute(pin).expect("a write succeeds");
        }

        // The cluster may die at any step, and the next restore may come before it is back.
        if self.random.chance(50) {
            let ticks = self.random.below(20);
            self.tick(ticks);
            self.report.increment("copies: restore interrupted");
            if self.copies.len() < COPIES_MAX && self.random.chance(50) {
                self.restore()?;
            }
            self.restart(number);
        }
        self.report.increment("copies: restored");
        self.finish_restore(number, source)
    }

    /// Stops the other copies, and makes one continue the store's history of its own topic.
    fn take_over(&mut self, number: usize) -> Result<(), String> {
        self.copies.iter_mut().for_each(NodeCopy::kill);
        self.restart(number);
        self.tick(30);

        let Some(generations) = self.generations() else { return Ok(()) };
        let Some(source) = generations.get(self.copies[number].topic_id) else { return Ok(()) };
        let Some(records) = self.saved_records(source) else { return Ok(()) };

        // `corelog restore` compares the last local record that the store should have too.
        let copy = &mut self.copies[number];
        let partitions = copy.node().partition_count();
        for (index, manifest) in source.manifests().filter(|(index, _)| *index < partitions) {
            let log = copy.node().log(index);
            let last = log.log_end().0.min(manifest.end()) - 1;
            if last >= log.log_start().0 && records.get(&(index, last)) != copy.records.get(&(index, last)) {
                self.report.increment("copies: takeover refused");
                return Ok(());
            }
        }

        for (position, record) in records {
            let known = *copy.records.entry(position).or_insert(record);
            if self.deleted.contains(&(copy.topic_id, known)) {
                // The deletion of an offset applies to whichever record has it.
                self.deleted.insert((copy.topic_id, record));
            }
        }
        copy.node().set_source(Some(source.id));
        copy.node().grow(source.partition_count());
        self.write_plans(source);
        self.report.increment("copies: taken over");
        self.finish_restore(number, source)
    }

    fn finish_restore(&mut self, number: usize, source: &SavedTopic) -> Result<(), String> {
        for _ in 0..RESTORE_TICKS {
            self.tick(1);
            let reader = Reader(&|request| self.store.read(&request));
            let copy = &mut self.copies[number];
            let has_manifests =
                (0..source.partition_count()).all(|it| reader.is_restored(copy.topic_id, it) == Ok(true));
            if has_manifests && source.manifests().all(|(index, it)| copy.node().log(index).log_end().0 >= it.end()) {
                copy.node().set_source(None);
                return self.check_records(number);
            }
        }
        Err(format!("the restore into copy {number} does not end"))
    }

    fn check_records(&mut self, number: usize) -> Result<(), String> {
        let copy = &mut self.copies[number];
        for ((index, offset), expected) in copy.records.clone() {
            if self.deleted.contains(&(copy.topic_id, expected)) {
                continue;
            }
            let fetched = copy.node().fetch(index, offset, &mut |request| self.store.execute(request));
            if fetched != Ok(Some(expected)) {
                return Err(format!(
                    "copy {number} has {fetched:?} instead of record {expected} at {:?}",
                    (index, offset)
                ));
            }
            self.report.increment("copies: records checked");
        }
        Ok(())
    }
}
