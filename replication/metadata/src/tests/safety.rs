//! Applies random, partly delayed records and checks the replica invariants against a model of the replicas' logs.

extern crate std;

use alloc::collections::BTreeSet;

use fastrand::Rng;

use super::*;
use crate::testing::{Cluster, TOPIC, ids};

const BROKERS: i32 = 5;
const SEEDS: u64 = 100;
const STEPS: usize = 150;

/// The records of one partition.
#[derive(Default)]
struct Logs {
    high_watermark: u64,
    /// The committed records that each replica has. Absent means none.
    ends: BTreeMap<BrokerId, u64>,
    leaders: BTreeMap<LeaderEpoch, Option<BrokerId>>,
}

struct World {
    rng: Rng,
    cluster: Cluster,
    /// The latest process of each broker, registered or not.
    processes: BTreeMap<BrokerId, BrokerImage>,
    /// Records that were proposed against an earlier image. Applying one does not remove it.
    proposed: Vec<MetadataRecord>,
    logs: [Logs; 3],
    /// The kinds of state that were reached.
    reached: BTreeSet<&'static str>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::new(BROKERS as usize);
        cluster.create("t", &[&[1, 2, 3], &[4, 2], &[5]]);
        cluster.configure(MIN_INSYNC_REPLICAS, "2");
        if seed % 2 == 1 {
            cluster.upgrade();
        }
        let rng = Rng::with_seed(seed);
        let processes = cluster.image.brokers().clone();
        Self { rng, cluster, processes, proposed: Vec::new(), logs: Default::default(), reached: BTreeSet::new() }
    }

    fn some_brokers(&mut self, count_max: usize) -> Vec<BrokerId> {
        let mut all = ids(&(1..=BROKERS).collect::<Vec<_>>());
        self.rng.shuffle(&mut all);
        all.truncate(self.rng.usize(1..=count_max));
        all
    }

    fn with_epochs(&self, brokers: &[BrokerId]) -> Vec<(BrokerId, BrokerEpoch)> {
        brokers.iter().filter_map(|id| Some((*id, self.cluster.image.brokers().get(id)?.epoch))).collect()
    }

    fn step(&mut self) {
        let at = self.rng.usize(..self.logs.len());
        let brokers = self.some_brokers(3);
        let state = self.cluster.partitions()[at].clone();
        let broker_id = brokers[0];
        let topic_id = TOPIC;
        let partition = state.index;
        let record = match (self.rng.u8(..24), state.leader) {
            (0..2, _) => return self.restart(broker_id),
            (2..4, _) => MetadataRecord::FenceBrokers { brokers: self.with_epochs(&brokers) },
            (4..9, _) => {
                let epoch = self.with_epochs(&[broker_id]).first().map_or(BrokerEpoch(0), |(_, epoch)| *epoch);
                MetadataRecord::UnfenceBroker { broker_id, epoch }
            }
            (9, _) if self.rng.u8(..4) == 0 => MetadataRecord::UnregisterBroker { broker_id },
            (9..11, _) => {
                MetadataRecord::ElectLeaders { is_unclean: self.rng.bool(), partitions: vec![(TOPIC, partition)] }
            }
            (21, Some(leader)) => {
                let transfer =
                    LeaderTransfer { topic_id, partition, leader_epoch: state.leader_epoch, successor: broker_id };
                MetadataRecord::TransferLeaders { leader, transfers: vec![transfer] }
            }
            (11..13, _) => {
                MetadataRecord::Reassign { topic_id, partition, target: (self.rng.u8(..3) > 0).then_some(brokers) }
            }
            (13, _) => MetadataRecord::ResetReplica {
                broker_id,
                topic_id,
                partition,
                assigned_at: state.assigned_at(broker_id),
            },
            (14, _) => {
                let key = MIN_INSYNC_REPLICAS.into();
                let value = Some(self.rng.u8(..4)).filter(|it| *it > 0).map(|it| it.to_string());
                match self.rng.bool() {
                    true => MetadataRecord::TopicConfig { topic_id, key, value },
                    false => MetadataRecord::BrokerConfig { key, value },
                }
            }
            (15..22, None) if self.cluster.image.tracks_recovery() => {
                let broker_id = state.replicas[self.rng.usize(..state.replicas.len())];
                let Some(&(_, epoch)) = self.with_epochs(&[broker_id]).first() else { return };
                let log = LogRange {
                    end: self.logs[at].ends.get(&broker_id).map_or(0, |end| *end as i64),
                    ..LogRange::EMPTY
                };
                let reports = vec![LogReport {
                    topic_id,
                    partition,
                    leader_epoch: state.leader_epoch,
                    log,
                    has_waited: self.rng.bool(),
                }];
                MetadataRecord::ReportLogs { broker_id, epoch, reports }
            }
            (15..21, Some(leader)) => {
                let Logs { high_watermark, ends, .. } = &mut self.logs[at];
                ends.extend(brokers.iter().filter(|id| state.replicas.contains(id)).map(|id| (*id, *high_watermark)));
                let remove = if self.rng.u8(..3) == 0 { self.some_brokers(2) } else { Vec::new() };
                let add = self.with_epochs(&brokers);
                let partition_epoch = state.partition_epoch;
                MetadataRecord::AlterIsr {
                    leader,
                    changes: vec![IsrChange { topic_id, partition, partition_epoch, add, remove }],
                }
            }
            _ => {
                let delayed = self.rng.choice(self.proposed.iter().rev().take(10).collect::<Vec<_>>());
                return delayed.cloned().into_iter().for_each(|record| self.apply(&record));
            }
        };
        self.proposed.push(record.clone());
        if self.rng.u8(..4) > 0 {
            self.apply(&record);
        }
    }

    fn restart(&mut self, id: BrokerId) {
        let process = self.processes.get_mut(&id).unwrap();
        process.incarnation.0 += 1;
        let kind = self.rng.u8(..5);
        let previous = match kind {
            0 | 4 => PreviousShutdown::Clean,
            1 | 2 => PreviousShutdown::Crash { is_default_durable: kind == 1 },
            _ => PreviousShutdown::DataLoss,
        };
        if kind == 4 {
            process.directory_id.0[0] += 1;
        }
        if kind >= 2 {
            for (logs, state) in self.logs.iter_mut().zip(self.cluster.partitions()) {
                logs.ends.remove(&id);
                let is_last_candidate = state.isr.iter().chain(&state.elr).eq([&id]);
                if *state.replicas == [id] || (kind == 2 && is_last_candidate) {
                    logs.high_watermark = 0;
                }
            }
        }
        let record = process.registration(previous);
        self.apply(&record);
        self.apply(&record);
    }

    /// Commits one record on each partition that may advance its high watermark. Like a leader, it waits for the ISR
    /// and for pending additions to it.
    fn produce(&mut self) {
        let image = &self.cluster.image;
        let topic = image.topic_by_id(TOPIC).unwrap();
        for (logs, state) in self.logs.iter_mut().zip(topic.partitions()) {
            if state.isr.len() < image.min_isr(topic, state) {
                continue;
            }
            let changes = self.proposed.iter().flat_map(|record| match record {
                MetadataRecord::AlterIsr { changes, .. } => changes.as_slice(),
                _ => &[],
            });
            let pending =
                changes.filter(|it| (it.partition, it.partition_epoch) == (state.index, state.partition_epoch));
            for id in pending.flat_map(|change| change.add.iter().map(|(id, _)| id)).chain(&state.isr) {
                if state.replicas.contains(id) && logs.ends.get(id).copied().unwrap_or(0) >= logs.high_watermark {
                    logs.ends.insert(*id, logs.high_watermark + 1);
                }
            }
            logs.high_watermark += 1;
        }
    }

    fn apply(&mut self, record: &MetadataRecord) {
        let records = core::slice::from_ref(record);
        assert_eq!(encoding::decode(&encoding::encode(records).unwrap()).as_deref(), Ok(records));
        self.check_rollback(record);
        let before = self.cluster.clone();
        let Ok(delta) = self.cluster.try_apply(records) else { return };
        let image = &self.cluster.image;
        assert_eq!(delta, image.delta_since(&before.image));
        let mut follower = Model::of(&before.image);
        follower.apply_delta(&delta);
        assert_eq!(follower, Model::of(image), "the delta must be complete");
        let write = if image.tracks_recovery() { snapshot::to_bytes } else { crate::v0_4::snapshot::write };
        assert_eq!(snapshot::from_bytes(&write(image)).as_ref(), Ok(image));
        for (at, old) in before.partitions().iter().enumerate() {
            self.check_partition(at, old, record);
        }
    }

    fn check_rollback(&mut self, record: &MetadataRecord) {
        let mut rejected = self.cluster.clone();
        let mut unchanged = self.cluster.clone();
        let remove = MetadataRecord::RemoveTopic { topic_id: if self.rng.bool() { TOPIC } else { topic_id(0) } };
        assert!(rejected.try_apply(&[record.clone(), remove.clone(), remove]).is_err());
        unchanged.apply(&[]);
        assert_eq!(rejected.image, unchanged.image);
    }

    fn check_partition(&mut self, at: usize, old: &PartitionAssignment, record: &MetadataRecord) {
        let image = &self.cluster.image;
        let logs = &mut self.logs[at];
        let topic = image.topic_by_id(TOPIC).unwrap();
        let new = &topic.partitions()[at];
        let context = || alloc::format!("{record:?} turned {old:?} into {new:?}");
        assert_eq!(new.check(), Ok(()), "{}", context());
        assert!(new.isr.iter().all(|id| image.is_unfenced(*id)), "fenced ISR member: {}", context());
        let is_awaited = |id: &BrokerId| !image.is_unfenced(*id) || new.recovery.log(*id).is_none();
        let compared = || new.elr.iter().chain(&new.recovery.corrupt);
        let awaits_logs = image.tracks_recovery() && compared().count() > 1 && compared().any(is_awaited);
        assert!(
            new.leader.is_some() || awaits_logs || !new.elr.iter().any(|id| image.is_unfenced(*id)),
            "offline: {}",
            context()
        );
        assert!(new.elr.is_empty() || new.isr.len() < image.min_isr(topic, new), "stale ELR: {}", context());
        assert_eq!(*logs.leaders.entry(new.leader_epoch).or_insert(new.leader), new.leader, "{}", context());
        assert!(new.leader_epoch >= old.leader_epoch);

        let is_kept = |id: &BrokerId| new.replicas.contains(id) && new.assigned_at(*id) == old.assigned_at(*id);
        logs.ends.retain(|id, _| is_kept(id));
        let is_unclean = matches!(record, MetadataRecord::ElectLeaders { is_unclean: true, .. })
            && (old.leader.is_none() || old.leader != new.leader);
        if is_unclean && new.leader.is_some() {
            logs.high_watermark = 0;
            logs.ends.clear();
        }
        for id in new.isr.iter().chain(&new.elr) {
            let end = logs.ends.get(id).copied().unwrap_or(0);
            assert!(end >= logs.high_watermark, "broker {id} lacks committed records: {}", context());
        }
        let states = [
            ("offline", new.leader.is_none()),
            ("elected from the ELR", new.leader.is_some_and(|id| old.elr.contains(&id) && !is_unclean)),
            ("elected uncleanly", is_unclean && new.leader.is_some()),
            ("reassigned", !old.removing.is_empty() && old.removing.iter().all(|id| !new.replicas.contains(id))),
            ("reset", old.replicas == new.replicas && old.assigned != new.assigned),
        ];
        self.reached.extend(states.into_iter().filter_map(|(name, is_reached)| is_reached.then_some(name)));
    }
}

#[test]
#[ignore = "full tier"]
fn every_possible_leader_has_all_committed_records() {
    let mut reached = BTreeSet::new();
    for seed in 0..SEEDS {
        std::println!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.step();
            world.produce();
        }
        reached.append(&mut world.reached);
    }
    assert_eq!(reached.len(), 5, "{reached:?}");
}
