//! The consumer protocol (KIP-848): a variation of random plans, and dense plans that have nothing else.

use std::time::Duration;

use corelog_client::group_member::assignor::Assignor;
use corelog_client::group_member::{GroupConfig, GroupProtocol};

use super::super::history::ShutdownKind;
use super::super::random::Random;
use super::cluster::{self, ALL, Roles, producer, topic};
use super::{ClientPlan, Direction, Fault, Plan, Target, Trigger};

/// The percentage of random plans whose groups have members of the consumer protocol.
const PLANS_PERCENT: u32 = 40;

/// Duration of the fault phase of a dense plan.
const DENSE_LENGTH: Duration = Duration::from_secs(10);

impl Plan {
    /// Changes the protocol of some members. This has a random stream of its own, so the rest of the plan is unaffected.
    pub(super) fn with_some_consumer_protocol(mut self) -> Self {
        let mut random = Random::for_stream(self.seed, 8);
        if random.chance(PLANS_PERCENT) {
            self.use_consumer_protocol(&mut random, Duration::from_secs(6));
        }
        self
    }

    fn use_consumer_protocol(&mut self, random: &mut Random, session: Duration) {
        let settings = [
            ("group.min.session.timeout.ms", session.as_millis()),
            ("group.consumer.session.timeout.ms", session.as_millis()),
            ("group.consumer.heartbeat.interval.ms", session.as_millis() / 8),
            ("group.consumer.assignment.interval.ms", *random.one_of(&[0, 300])),
        ];
        let assignor = *random.one_of(&["uniform", "range"]);
        for node in &mut self.nodes {
            for (key, value) in settings
                .map(|(key, ms)| (key, ms.to_string()))
                .into_iter()
                .chain([("group.consumer.assignors", assignor.into())])
            {
                node.config.set(key, &value).unwrap_or_else(|error| panic!("{error}"));
            }
        }
        let percent = *random.one_of(&[40, 75, 100]);
        for (_, client) in &mut self.clients {
            let ClientPlan::Member(config) = client else { continue };
            config.session_timeout = session;
            config.heartbeat_interval = session / 8;
            // A member that is not cut off revokes its partitions well within this time.
            config.rebalance_timeout = session + Duration::from_secs(6);
            if random.chance(percent) {
                // Each instance of the member chooses its own id.
                config.protocol = GroupProtocol::Consumer { member_id: String::new() };
            }
        }
    }

    /// Returns a [dense plan](Self::dense_consumer_groups) whose members use the streams protocol (KIP-1071).
    pub(super) fn dense_streams_groups(seed: u64) -> Self {
        let mut plan = Self::dense_consumer_groups(seed);
        let mut random = Random::for_stream(seed, 88);
        let settings = [
            ("group.streams.session.timeout.ms", "2000"),
            ("group.streams.heartbeat.interval.ms", "250"),
            ("group.streams.assignment.interval.ms", *random.one_of(&["0", "300"])),
            ("group.streams.initial.rebalance.delay.ms", *random.one_of(&["0", "500"])),
            ("group.streams.num.standby.replicas", *random.one_of(&["0", "1", "2"])),
        ];
        for node in &mut plan.nodes {
            settings.iter().for_each(|(key, value)| node.config.set(key, value).expect("valid"));
        }
        for (_, client) in &mut plan.clients {
            let ClientPlan::Member(config) = client else { continue };
            let process_id = format!("process-{}", random.below(3));
            config.protocol = GroupProtocol::Streams { member_id: String::new(), process_id };
        }
        plan
    }

    /// Returns a short cluster plan in which members and the coordinator fail often.
    pub(super) fn dense_consumer_groups(seed: u64) -> Self {
        let mut random = Random::for_stream(seed, 9);
        let mut plan = Self::with_nodes(seed, &mut random, &[Roles::Both; 3]);
        plan.nodes.iter_mut().for_each(|node| node.config.set("offsets.topic.num.partitions", "1").expect("valid"));
        plan.topics = vec![topic("plain", 6, &[])];
        plan.length = DENSE_LENGTH;
        let assignor = *random.one_of(&[Assignor::Range, Assignor::CooperativeSticky]);
        let mut clients = vec![producer(&plan.topics[0], 100, true)];
        clients.extend((0..2 + random.below(3)).map(|member| {
            ClientPlan::Member(GroupConfig {
                instance_id: random.chance(20).then(|| format!("static-{member}")),
                assignors: vec![assignor],
                commit_interval: Some(Duration::from_millis(*random.one_of(&[100, 1_000]))),
                ..GroupConfig::new("group", vec!["plain".to_owned()])
            })
        }));
        let mut faults = Vec::new();
        for _ in 0..8 {
            let at = Duration::from_micros(random.below(DENSE_LENGTH.as_micros() as usize) as u64);
            let member = 1 + random.below(clients.len() - 1);
            let duration = Duration::from_millis(random.within(&(100..3_500)) as u64);
            let restart = Fault::Restart {
                end: ShutdownKind::PowerCut,
                shards: 2,
                downtime: duration / 4,
                recovery_power_cuts: 0,
                trigger: Trigger::Now,
            };
            let (target, fault) = match random.below(8) {
                0..3 => (Target::Node(0), Fault::ClientCrash(member)),
                3 | 4 => (Target::Node(0), Fault::StallClient(member, duration)),
                5 => {
                    // The coordinator loses the end of its log.
                    let isolate = Fault::Partition(ALL, Direction::Outbound, duration / 3);
                    faults.push((at.saturating_sub(duration / 4), Target::Coordinator, isolate));
                    (Target::Coordinator, restart)
                }
                _ => cluster::fault(&mut random, plan.nodes.len(), clients.len()),
            };
            faults.push((at, target, fault));
        }
        plan.set_workload(clients, faults);
        plan.use_consumer_protocol(&mut random, Duration::from_secs(2));
        plan
    }
}
