//! Consumer group workload: rebalance time for the initial join and after replacing members.

use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::client::Client;
use corelog_client::driver::DriverSet;
use corelog_client::group_member::{GroupConfig, GroupEvent, GroupProtocol};

use super::options::{RecordedOptions, RunOptions, TopicOptions};
use super::topic::Topic;
use super::{Bench, outcome, with_topic};
use crate::cost::CostMeter;
use crate::machine::raise_open_files;
use crate::outcome::Outcome;
use crate::{Error, Result};

/// Twice Kafka's default rebalance timeout.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(600);

const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Name of the latency histogram.
const REBALANCE: &str = "rebalance";

/// Options of `corelog bench groups`.
#[derive(Clone, Debug, Args)]
pub struct Groups {
    /// Number of group members
    #[arg(long, value_name = "N", default_value = "100", value_parser = clap::value_parser!(u32).range(1..))]
    members: u32,
    /// Members replaced per round
    #[arg(long, value_name = "N", default_value = "10", value_parser = clap::value_parser!(u32).range(1..))]
    replace: u32,
    /// Number of rounds; --duration and --warm-up are ignored
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Rebalance protocol (group.protocol)
    #[arg(long, value_name = "NAME", default_value = "classic", value_parser = ["classic", "consumer"])]
    protocol: String,
    /// Heartbeat interval of the classic protocol, which determines how soon members notice a rebalance
    #[arg(long, value_name = "MS", default_value = "3000", value_parser = clap::value_parser!(u64).range(1..))]
    heartbeat: u64,
    #[command(flatten)]
    topic: GroupTopic,
    #[command(flatten)]
    run: RunOptions,
}

/// Subset of [`TopicOptions`], whose `--replace` flag would conflict here.
#[derive(Clone, Debug, Args)]
struct GroupTopic {
    /// Topic to subscribe to; if missing, it is created and deleted afterwards
    #[arg(long, value_name = "NAME", default_value = "corelog-bench")]
    topic: String,
    /// Number of partitions [default: the existing count, or 4]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Keep the topic if this run created it
    #[arg(long)]
    keep: bool,
}

/// The consumer group under test.
struct Group<'a> {
    drivers: DriverSet,
    members: Vec<usize>,
    topic: &'a Topic,
    id: String,
}

impl Groups {
    /// Runs the workload. Fails if nothing could be measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        let pid = self.run.validate_untimed()?;
        self.run.pin_thread()?;
        raise_open_files()?;

        let GroupTopic { topic, partitions, keep } = self.topic.clone();
        let options = TopicOptions { topic, partitions, keep, ..TopicOptions::default() };
        with_topic(bench, &options, |bench, topic| {
            let id = format!("{}-{}", topic.name, std::process::id());
            let mut group = Group { drivers: DriverSet::new()?, members: Vec::new(), topic, id };

            let meter = CostMeter::start(pid)?;
            let start_time = Instant::now();
            for _ in 0..self.members {
                self.join(&mut group, bench);
            }
            group.await_stable(bench)?;
            let initial_join = start_time.elapsed();

            let mut round = |bench: &Bench<'_>| self.replace_members(&mut group, bench);
            let mut measured = bench.measure_rounds(REBALANCE, self.rounds, start_time, &mut round)?;
            measured.cost = meter.read().unwrap_or(None);

            let recorded = RecordedOptions::default()
                .with("members", self.members)
                .with("protocol", &self.protocol)
                .with("replace", self.replace)
                .with("heartbeat", self.heartbeat)
                .with("partitions", topic.leaders.len());
            let mut outcome = outcome("groups", &self.run, recorded, measured);

            outcome.metrics.clear();
            outcome.set_metric("all members join at once, s", initial_join.as_secs_f64());
            if let Some(cost) = outcome.cost {
                outcome.set_metric("CPU seconds, process", cost.cpu_process);
            }
            Ok(outcome)
        })
    }

    /// Replaces the oldest members, and returns the duration of the rebalance.
    fn replace_members(&self, group: &mut Group<'_>, bench: &Bench<'_>) -> Result<Duration> {
        let start_time = Instant::now();
        let count = self.replace.min(self.members) as usize;
        for index in group.members.drain(..count) {
            let (client, now) = group.drivers.client_mut(index);
            client.leave_group(now, LEAVE_TIMEOUT);
            group.drivers.flush(index, None)?;
        }
        for _ in 0..count {
            self.join(group, bench);
        }

        group.await_stable(bench)?;
        Ok(start_time.elapsed())
    }

    fn join(&self, group: &mut Group<'_>, bench: &Bench<'_>) {
        let mut config = bench.client_config();
        config.client_id = format!("{}-{}", crate::load::CLIENT_ID, group.members.len());
        let index = group.drivers.add(config);

        let mut member = GroupConfig::new(&group.id, vec![group.topic.name.to_string()]);
        member.heartbeat_interval = Duration::from_millis(self.heartbeat);
        if self.protocol == "consumer" {
            member.protocol = GroupProtocol::Consumer { member_id: format!("{}-{index}", group.id) };
        }
        group.drivers.client_mut(index).0.join_group(member);
        group.members.push(index);
    }
}

impl Group<'_> {
    /// Waits until all members are stable and all partitions are assigned evenly.
    fn await_stable(&mut self, bench: &Bench<'_>) -> Result<()> {
        let deadline = self.drivers.now() + REBALANCE_TIMEOUT;
        while self.drivers.now() < deadline {
            if bench.is_stopped() {
                return Err(Error::Interrupted);
            }

            for index in self.drivers.wait(Duration::from_millis(5))? {
                self.drivers.flush(index, None)?;
                while let Some(event) = self.drivers.client_mut(index).0.take_group_event() {
                    if let GroupEvent::Failed(error) = event {
                        return Err(Error::Broker(format!("group member failed: {error}")));
                    }
                }
            }

            if self.is_stable() {
                return Ok(());
            }
        }
        Err(Error::Timeout(format!("rebalance did not complete within {REBALANCE_TIMEOUT:?}")))
    }

    fn is_stable(&self) -> bool {
        let members = || self.members.iter().map(|index| self.drivers.client(*index));
        let partitions: usize = members().map(|member| member.group_partitions().count()).sum();

        // With the consumer protocol, a member is also stable while it waits for the partitions of others.
        let even = partitions / self.members.len()..=partitions.div_ceil(self.members.len());
        let is_settled =
            |member: &Client| member.is_group_stable() && even.contains(&member.group_partitions().count());
        partitions == self.topic.leaders.len() && members().all(is_settled)
    }
}
