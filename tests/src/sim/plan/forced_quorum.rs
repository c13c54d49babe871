//! Plans in which the operator forces a new metadata quorum on a survivor that may lag.

use std::time::Duration;

use super::super::random::Random;
use super::super::workload::Operation;
use super::cluster::{ALL, member, producer, topic};
use super::{ClientPlan, Direction, Fault, Plan, Target};

impl Plan {
    /// Returns a short cluster plan whose topics and replicas keep changing, with a forced quorum. Half are tiered.
    pub(super) fn forced_quorum(seed: u64) -> Self {
        let plan = Self::dense(seed, true, Target::Controller, Self::configure_changing_metadata).with_forced_quorum();
        if seed.is_multiple_of(2) { plan.with_tiering() } else { plan }
    }

    fn configure_changing_metadata(&mut self, _: &mut Random) -> Vec<ClientPlan> {
        let topic = topic("plain", 3, &[]);
        let clients = vec![
            ClientPlan::Observer,
            producer(&topic, 50, true),
            ClientPlan::Reader(topic.rules.name.clone()),
            member(),
            ClientPlan::Operator(vec![Operation::Churn, Operation::Reassign], None, Duration::from_millis(200)),
        ];
        self.topics.push(topic);
        clients
    }

    /// Adds a forced quorum to a cluster plan whose first three nodes are the voters. Most survivors are cut off before it.
    ///
    /// The plan needs an operator for unclean elections, and clients whose checks allow for lossy partitions.
    fn with_forced_quorum(mut self) -> Self {
        let mut random = Random::for_stream(self.seed, 0xf0c);
        let length_ms = self.length.as_millis() as usize;
        let at = Duration::from_millis(random.within(&(length_ms / 2..length_ms * 3 / 4)) as u64);
        let lag = Duration::from_millis(random.below(length_ms / 2) as u64);

        // At most one other voter keeps its disk, since two would form a second quorum.
        let survivor = random.below(3);
        let spared = random.below(3);
        let lost = Target::Nodes(0b111 & !(1 << survivor) & !(1 << spared));

        let mut faults = vec![(at, Fault::ForceQuorum { lost })];
        if random.chance(75) {
            faults.push((at - lag, Fault::Partition(ALL, Direction::Both, lag)));
        }

        let numbers = self.clients.iter().map(|it| it.0).chain(self.faults.iter().map(|it| it.0));
        let first_number = numbers.max().map_or(0, |last| last + 1);
        for (number, (at, fault)) in (first_number..).zip(faults) {
            self.faults.push((number, at, Target::Node(survivor), fault));
        }
        self.faults.sort_by_key(|(_, at, ..)| *at);
        self
    }
}
