//! The observations of one producer and one consumer group, and the checks on them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::{WAIT_MAX, poll};

use super::PARTITIONS;

/// An observation of a client. Values are increasing numbers.
#[derive(Debug)]
pub(super) enum Observation {
    Acknowledged { partition: i32, offset: i64, value: u64 },
    Consumed { partition: i32, offset: i64, value: u64 },
    Committed { partition: i32, offset: i64 },
    Failed(String),
}

#[derive(Clone, Debug, Default)]
struct Partition {
    /// Offsets by value. librdkafka reports a negative offset if it infers success from that of a later batch.
    acknowledged: BTreeMap<u64, i64>,
    consumed: Vec<u64>,
    committed: i64,
}

#[derive(Default)]
struct State {
    partitions: [Partition; PARTITIONS as usize],
    violations: Vec<String>,
}

/// The history of a topic and of the group with the same name. Clones share it.
#[derive(Clone)]
pub(crate) struct History {
    pub(crate) name: &'static str,
    state: Arc<Mutex<State>>,
}

impl History {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, state: Arc::default() }
    }

    pub(super) fn record(&self, observation: Observation) {
        let State { partitions, violations } = &mut *self.state.lock().unwrap();
        let is_valid = match observation {
            Observation::Acknowledged { partition, offset, value } => {
                partitions[partition as usize].acknowledged.insert(value, offset).is_none()
            }
            Observation::Consumed { partition, offset, value } => {
                let Partition { consumed, committed, .. } = &mut partitions[partition as usize];
                if offset == consumed.len() as i64 {
                    consumed.push(value);
                }
                // A rebalance repeats only the records after the last commit.
                offset >= *committed && consumed.get(offset as usize) == Some(&value)
            }
            Observation::Committed { partition, offset } => {
                partitions[partition as usize].committed = offset;
                true
            }
            Observation::Failed(error) => return violations.push(error),
        };
        if !is_valid {
            violations.push(format!("{observation:?}"));
        }
    }

    /// Waits until the group has committed, in every partition, a record that is acknowledged after this call.
    #[track_caller]
    pub(crate) fn wait_for_progress(&self) {
        let before = self.checked().partitions.each_ref().map(|it| it.acknowledged.len() as i64);
        // A few records may have been written already, with their acknowledgements in transit.
        self.wait_for_commits(before.map(|count| count + 10));
    }

    /// Waits until the group has committed every acknowledged record.
    #[track_caller]
    pub(crate) fn wait_until_consumed(&self) {
        let ends = self.checked().partitions.each_ref().map(|it| it.acknowledged.len() as i64);
        self.wait_for_commits(ends);
    }

    /// Checks that the coordinator still has every acknowledged commit.
    pub(crate) fn check_commits(&self, client: &mut ClusterClient) {
        let acknowledged = self.commits();
        let stored: BTreeMap<_, _> = client.committed_offsets(self.name).into_iter().collect();
        let is_kept = (0..).zip(acknowledged).all(|(partition, offset)| stored.get(&partition) >= Some(&offset));
        assert!(is_kept, "{}: committed {acknowledged:?}, but the coordinator has {stored:?}", self.name);
    }

    /// Checks that the log holds exactly the acknowledged records, in order, and that the group consumed the same.
    pub(crate) fn check_log(&self, client: &mut ClusterClient) -> usize {
        let partitions = self.checked().partitions.clone();
        for (index, Partition { acknowledged, consumed, .. }) in (0..).zip(&partitions) {
            let log = client.read(self.name, index, acknowledged.len());
            let log: Vec<u64> = log.iter().map(|value| value.trim().parse().unwrap()).collect();
            let name = format!("{}-{index}", self.name);
            assert!(log.is_sorted_by(|a, b| a < b), "{name} has duplicated or reordered records");
            assert!(acknowledged.keys().eq(&log), "{name} differs from the acknowledged records");
            let moved =
                (0..).zip(acknowledged.values()).find(|(actual, reported)| **reported >= 0 && actual != *reported);
            assert_eq!(moved, None, "{name} has a record at another offset than acknowledged");
            assert!(*consumed == log, "{name} differs from the consumed records");
        }
        partitions.iter().map(|it| it.consumed.len()).sum()
    }

    #[track_caller]
    fn wait_for_commits(&self, offsets: [i64; PARTITIONS as usize]) {
        let is_reached = || self.commits().iter().zip(&offsets).all(|(committed, wanted)| committed >= wanted);
        if poll(WAIT_MAX, || is_reached().then_some(())).is_none() {
            let state = self.checked().partitions.each_ref().map(|it| (it.acknowledged.len(), it.consumed.len()));
            let name = self.name;
            let commits = self.commits();
            panic!("{name}: committed {commits:?} instead of {offsets:?}; acknowledged and consumed: {state:?}");
        }
    }

    fn commits(&self) -> [i64; PARTITIONS as usize] {
        self.checked().partitions.each_ref().map(|it| it.committed)
    }

    /// Locks the state, or fails the test if a violation was recorded.
    fn checked(&self) -> MutexGuard<'_, State> {
        let violations = self.state.lock().unwrap().violations.iter().take(10).cloned().collect::<Vec<_>>();
        assert!(violations.is_empty(), "{}: {violations:#?}", self.name);
        self.state.lock().unwrap()
    }
}
