//! `corelog cluster balance`, `drain` and `replicate`.
//!
//! The commands keep no state of their own. A plan starts from the targets of the reassignments in progress, so a
//! rerun after an interrupt resumes waiting and then cleans up.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::admin::{BrokerDescription, PartitionDescription};
use corelog_client::call::Call;
use corelog_client::cluster_admin::{self, Reassignment, TopicPartition};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::json;

use super::admin::{
    Admin, ENTRIES_PER_REQUEST, Partitions, Sizes, id_list, no_such_node, running, single_replica_warning,
};
use crate::exit::Failure;
use crate::interrupt::Interrupt;
use crate::output::{Table, count, is_internal, notice, or_dash, show};
use crate::requests::describe_named;
use crate::size;
use corelog_metadata::planner::{self, Goal, TooFewBrokers};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Time allowed for a broker's metadata to show a change that the controller has made.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Time allowed for reading log sizes for the progress bar.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

/// Options of `balance`, `drain` and `replicate`.
#[derive(Debug, Args)]
pub(super) struct Reassign {
    /// Apply the plan and wait for it, instead of only printing it; safe to interrupt and run again
    #[arg(long)]
    execute: bool,
    /// Limit the copying to this many bytes per second and broker, such as 50MiB. All replication throttles are
    /// removed when no reassignment remains
    #[arg(long, value_name = "SIZE", value_parser = rate, requires = "execute")]
    throttle: Option<u64>,
    /// Cancel the reassignments in progress; for `drain`, only those off the node, which is also uncordoned, and for
    /// `replicate`, only those of the topics
    #[arg(long, conflicts_with = "execute")]
    cancel: bool,
}

fn rate(text: &str) -> Result<u64, String> {
    match size::parse(text)? {
        rate if (1024..=i64::MAX as u64).contains(&rate) => Ok(rate),
        _ => Err("expected at least 1KiB per second".to_owned()),
    }
}

/// The purpose of a plan.
#[derive(Clone, Copy)]
pub(super) enum Task<'a> {
    Balance,
    Drain(i32),
    /// Changes the replication factor of the topics, or of all that are not internal.
    Replicate {
        factor: usize,
        topics: Option<&'a [String]>,
    },
}

impl Task<'_> {
    /// Returns the replication factor that the task gives to a topic, if any.
    fn factor(self, topic: &str) -> Option<usize> {
        let Self::Replicate { factor, topics } = self else { return None };
        let is_selected = match topics {
            Some(topics) => topics.iter().any(|name| name == topic),
            None => !is_internal(topic),
        };
        is_selected.then_some(factor)
    }

    fn completion_message(self) -> String {
        match self {
            Self::Balance => "the cluster is balanced".to_owned(),
            Self::Drain(id) => {
                format!("node {id} is drained; to take it out of the cluster, run `corelog cluster remove {id}`")
            }
            Self::Replicate { factor, .. } => format!("the replication factor is now {factor}"),
        }
    }
}

/// Plans and executes a task without a throttle, and prints only its progress.
pub(super) fn apply(admin: &mut Admin, task: Task<'_>) -> Result<(), Failure> {
    let plan = Plan::compute(admin, task)?;
    Reassign { execute: true, throttle: None, cancel: false }.execute(admin, task, &plan)
}

/// The reassignments in progress.
type Ongoing = BTreeMap<TopicPartition, Reassignment>;

/// A change of one partition's replicas.
struct Move {
    change: Reassignment,
    /// The replicas before the change, in their order.
    original: Vec<i32>,
    /// Size of the partition.
    bytes: u64,
    /// Whether the cluster is already making this change.
    is_started: bool,
}

impl Move {
    fn new(partition: TopicPartition, assignment: &Assignment, is_started: bool) -> Self {
        let Assignment { before, after, bytes } = assignment;
        let adding: Vec<_> = after.iter().copied().filter(|id| !before.contains(id)).collect();
        let removing: Vec<_> = before.iter().copied().filter(|id| !after.contains(id)).collect();
        let replicas = [&after[..], &removing].concat();

        let change = Reassignment { partition, replicas, adding, removing };
        Self { change, original: before.clone(), bytes: *bytes, is_started }
    }

    /// Returns whether the metadata shows the target replicas, or no longer has the partition.
    fn is_applied(&self, partitions: &Partitions) -> bool {
        let Some(state) = partitions.get(&self.change.partition) else { return true };
        let (topic, _) = &self.change.partition;
        let target = self.change.target();

        // The controller adds replicas to internal topics while a cluster grows.
        let has_grown = is_internal(topic) && state.replicas.len() > target.len();
        state.replicas == target || has_grown
    }

    fn bytes_to_copy(&self) -> u64 {
        self.bytes.saturating_mul(self.change.adding.len() as u64)
    }
}

/// Moves sorted by partition, and the state that they were computed from.
struct Plan {
    brokers: Vec<BrokerDescription>,
    moves: Vec<Move>,
    /// The replicas of all partitions before and after the moves.
    assignments: Vec<Assignment>,
    warning: Option<String>,
}

struct Assignment {
    before: Vec<i32>,
    after: Vec<i32>,
    /// Size of the partition.
    bytes: u64,
}

/// The share of one broker in the assignments.
#[derive(Default)]
struct Load {
    replicas: u64,
    preferred_leaders: u64,
    bytes: u64,
}

impl Load {
    fn add(&mut self, broker: i32, replicas: &[i32], bytes: u64) {
        if replicas.contains(&broker) {
            self.replicas += 1;
            self.preferred_leaders += u64::from(replicas[0] == broker);
            self.bytes += bytes;
        }
    }
}

impl Reassign {
    pub(super) fn run(&self, admin: &mut Admin, task: Task<'_>, json: bool) -> Result<(), Failure> {
        if self.cancel {
            return cancel(admin, task, json);
        }

        let plan = Plan::compute(admin, task)?;
        if !json {
            plan.print()?;
        }
        if self.execute {
            self.execute(admin, task, &plan)?;
        }

        if json {
            return show(|out| out.json(&plan.to_json(self.execute)));
        }
        notice(if self.execute { task.completion_message() } else { plan.dry_run_message(task) });
        if let (Task::Balance, Some(warning)) = (task, plan.warning) {
            notice(warning);
        }
        Ok(())
    }

    fn execute(&self, admin: &mut Admin, task: Task<'_>, plan: &Plan) -> Result<(), Failure> {
        let interrupt = Interrupt::watch(None)?;
        let brokers = running(&plan.brokers);
        if let Task::Drain(id) = task
            && brokers.contains(&id)
        {
            admin.set_cordoned(id, true)?;
        }

        if let Some(rate) = self.throttle {
            let copying =
                plan.moves.iter().map(|planned| planned.change.clone()).filter(|change| !change.adding.is_empty());
            admin.set_throttle(&brokers, &copying.collect::<Vec<_>>(), rate)?;
        }

        let new = plan.moves.iter().filter(|planned| !planned.is_started);
        let targets: Vec<_> =
            new.map(|planned| (planned.change.partition.clone(), Some(planned.change.target()))).collect();
        admin.reassign(&targets, matches!(task, Task::Replicate { .. }))?;
        let partitions = plan.wait(admin, &interrupt)?;

        if admin.reassignments()?.is_empty() {
            admin.remove_throttles()?;
        }
        let is_affected =
            |(topic, _): &TopicPartition| !matches!(task, Task::Replicate { .. }) || task.factor(topic).is_some();
        elect_preferred_leaders(admin, &partitions, is_affected)?;

        // A topic created between planning and cordoning may have been placed on the node.
        if let Task::Drain(id) = task
            && partitions.values().any(|state| state.replicas.contains(&id))
        {
            return Err(Failure::new(format!("node {id} received new replicas meanwhile; run the command again")));
        }
        Ok(())
    }
}

impl Plan {
    fn compute(admin: &mut Admin, task: Task<'_>) -> Result<Self, Failure> {
        let (_, brokers) = admin.brokers()?;
        let mut ongoing = Ongoing::new();
        for change in admin.reassignments()? {
            ongoing.insert(change.partition.clone(), change);
        }
        let partitions = admin.partitions()?;

        if let Task::Drain(id) = task
            && !brokers.iter().any(|broker| broker.id == id)
            && !partitions.values().any(|state| state.replicas.contains(&id))
        {
            return Err(no_such_node(id));
        }
        if let Task::Replicate { topics: Some(topics), .. } = task {
            describe_named(&mut admin.driver, topics)?;
        }

        let usable = usable_brokers(admin, &brokers, &partitions, task)?;
        let sizes = admin.sizes(running(&brokers))?;
        if !matches!(task, Task::Replicate { topics: Some(_), .. }) {
            admin.check_listed(&partitions, sizes.keys().cloned())?;
        }

        let inputs = planner_inputs(&partitions, &ongoing, &sizes, task);
        let targets = plan_targets(&usable, &partitions, &inputs, task)?;
        let factors = partitions.keys().zip(&inputs).map(|((topic, _), input)| (topic.as_str(), input.factor));
        let warning = single_replica_warning(factors, usable.len());

        let mut plan = Self { brokers, moves: Vec::new(), assignments: Vec::new(), warning };
        for (((partition, state), input), target) in partitions.iter().zip(inputs).zip(targets) {
            let change = ongoing.get(partition);
            let is_started = target == input.replicas;
            let before = change.map_or_else(|| state.replicas.clone(), Reassignment::original);
            let assignment = Assignment { before, after: target, bytes: input.bytes };
            if !is_started || change.is_some() {
                plan.add_move(Move::new(partition.clone(), &assignment, is_started), state)?;
            }
            plan.assignments.push(assignment);
        }
        Ok(plan)
    }

    fn add_move(&mut self, planned: Move, state: &PartitionDescription) -> Result<(), Failure> {
        if state.leader.is_none() && !planned.change.adding.is_empty() {
            let (topic, index) = &planned.change.partition;
            return Err(Failure::new(format!(
                "partition {topic}-{index} is offline and cannot be copied; start one of its replicas ({}) or delete \
                 the topic",
                id_list(&planned.original)
            )));
        }
        self.moves.push(planned);
        Ok(())
    }

    fn dry_run_message(&self, task: Task<'_>) -> String {
        let partitions = count(self.moves.len() as u64, "partition");
        let work = format!("reassign {partitions} and copy {}", size::show(self.bytes_to_copy()));
        match task {
            Task::Balance if self.moves.is_empty() => {
                "no replicas need to move; --execute elects the preferred leaders".to_owned()
            }
            Task::Replicate { .. } if self.moves.is_empty() => "no replication factor needs to change".to_owned(),
            Task::Balance | Task::Replicate { .. } => format!("dry run; use --execute to {work}"),
            Task::Drain(id) => format!("dry run; use --execute to cordon node {id}, {work}"),
        }
    }

    fn bytes_to_copy(&self) -> u64 {
        self.moves.iter().map(Move::bytes_to_copy).fold(0, u64::saturating_add)
    }

    /// Returns a broker's load before and after the moves.
    fn load(&self, id: i32) -> (Load, Load) {
        let mut before = Load::default();
        let mut after = Load::default();
        for assignment in &self.assignments {
            before.add(id, &assignment.before, assignment.bytes);
            after.add(id, &assignment.after, assignment.bytes);
        }
        (before, after)
    }

    fn print(&self) -> Result<(), Failure> {
        if self.moves.is_empty() {
            return Ok(());
        }

        let mut moves = Table::new(&["TOPIC", "PARTITION", "REPLICAS", "TARGET", "BYTES TO COPY"]);
        for planned in &self.moves {
            let (topic, index) = &planned.change.partition;
            let from = id_list(&planned.original);
            let to = id_list(&planned.change.target());
            moves.row([topic.clone(), index.to_string(), from, to, planned.bytes_to_copy().to_string()]);
        }

        let mut loads = Table::new(&["NODE", "RACK", "REPLICAS", "PREFERRED LEADERS", "SIZE"]);
        for broker in &self.brokers {
            let (before, after) = self.load(broker.id);
            loads.row([
                broker.id.to_string(),
                or_dash(broker.rack.as_ref()),
                format!("{} -> {}", before.replicas, after.replicas),
                format!("{} -> {}", before.preferred_leaders, after.preferred_leaders),
                format!("{} -> {}", size::show(before.bytes), size::show(after.bytes)),
            ]);
        }

        show(|out| {
            out.partition_table(moves)?;
            if out.is_terminal() {
                out.line("")?;
                out.table(&loads)?;
            }
            Ok(())
        })
    }

    fn to_json(&self, is_executed: bool) -> serde_json::Value {
        let mut moves = Vec::new();
        for planned in &self.moves {
            moves.push(json!({
                "topic": planned.change.partition.0,
                "partition": planned.change.partition.1,
                "replicas": planned.original,
                "target": planned.change.target(),
                "bytes": planned.bytes_to_copy(),
                "started": planned.is_started,
            }));
        }

        let mut nodes = Vec::new();
        for broker in &self.brokers {
            let (before, after) = self.load(broker.id);
            nodes.push(json!({
                "id": broker.id,
                "replicas": { "before": before.replicas, "after": after.replicas },
                "preferredLeaders": { "before": before.preferred_leaders, "after": after.preferred_leaders },
                "bytes": { "before": before.bytes, "after": after.bytes },
            }));
        }
        json!({ "executed": is_executed, "bytes": self.bytes_to_copy(), "moves": moves, "nodes": nodes })
    }

    /// Waits until every partition has its target replicas, and returns the final metadata.
    fn wait(&self, admin: &mut Admin, interrupt: &Interrupt) -> Result<Partitions, Failure> {
        let style = ProgressStyle::with_template("{wide_bar} {binary_bytes}/{binary_total_bytes}, {msg}, {eta} left");
        let bar = ProgressBar::new(self.bytes_to_copy()).with_finish(ProgressFinish::AndClear);
        bar.set_style(style.expect("valid template"));

        let mut active_at = Instant::now();
        loop {
            let ongoing: BTreeSet<_> = admin.reassignments()?.into_iter().map(|change| change.partition).collect();
            let remaining = self.moves.iter().filter(|planned| ongoing.contains(&planned.change.partition)).count();
            if remaining > 0 {
                active_at = Instant::now();
            } else {
                let partitions = admin.partitions()?;
                let Some(pending) = self.moves.iter().find(|planned| !planned.is_applied(&partitions)) else {
                    return Ok(partitions);
                };
                if active_at.elapsed() > PROPAGATION_TIMEOUT {
                    let (topic, index) = &pending.change.partition;
                    return Err(Failure::new(format!("the reassignment of {topic}-{index} was cancelled or replaced")));
                }
            }

            if !bar.is_hidden() {
                bar.set_message(format!("{}/{} partitions", self.moves.len() - remaining, self.moves.len()));
                let receivers: BTreeSet<i32> =
                    self.moves.iter().flat_map(|planned| planned.change.adding.clone()).collect();
                if let Ok(sizes) = admin.within(PROGRESS_TIMEOUT, |admin| admin.sizes(receivers)) {
                    bar.set_position(self.bytes_copied(&ongoing, &sizes));
                }
            }

            admin.sleep(POLL_INTERVAL);
            if interrupt.is_set() {
                return Err(Failure::new(
                    "interrupted; the reassignments continue: run the command again to finish, or use --cancel",
                ));
            }
        }
    }

    fn bytes_copied(&self, ongoing: &BTreeSet<TopicPartition>, sizes: &Sizes) -> u64 {
        let copied = |planned: &Move| {
            let size = |id| sizes.get(&planned.change.partition)?.get(id).map(|size| planned.bytes.min(*size));
            if ongoing.contains(&planned.change.partition) {
                planned.change.adding.iter().filter_map(size).fold(0, u64::saturating_add)
            } else {
                planned.bytes_to_copy()
            }
        };
        self.moves.iter().map(copied).fold(0, u64::saturating_add)
    }
}

/// Describes each partition as it will be once the reassignments in progress have ended.
fn planner_inputs(
    partitions: &Partitions,
    ongoing: &Ongoing,
    sizes: &Sizes,
    task: Task<'_>,
) -> Vec<planner::Partition> {
    let mut topics = BTreeMap::new();
    let mut inputs = Vec::new();
    for (partition, state) in partitions {
        let next = topics.len();
        let replicas = ongoing.get(partition).map_or_else(|| state.replicas.clone(), |change| change.target());
        inputs.push(planner::Partition {
            topic: *topics.entry(&partition.0).or_insert(next),
            factor: task.factor(&partition.0).unwrap_or(replicas.len()),
            replicas,
            bytes: sizes.get(partition).and_then(|sizes| sizes.values().copied().max()).unwrap_or(0),
            is_pinned: false,
        });
    }
    inputs
}

/// Returns the target replicas of `partitions`, in their order.
fn plan_targets(
    usable: &[planner::Broker],
    partitions: &Partitions,
    inputs: &[planner::Partition],
    task: Task<'_>,
) -> Result<Vec<Vec<i32>>, Failure> {
    let goal = match task {
        Task::Balance => Goal::Balance,
        Task::Drain(id) => Goal::Drain(id),
        Task::Replicate { .. } => Goal::Resize,
    };

    planner::plan(usable, inputs, goal).map_err(|TooFewBrokers(index)| {
        let (topic, _) = partitions.keys().nth(index).expect("the planner's input has one entry per partition");
        let remaining = count(usable.iter().filter(|broker| !broker.is_fenced).count() as u64, "broker");
        let verb = if task.factor(topic).is_some() { "would have" } else { "has" };
        Failure::new(format!(
            "too few brokers: topic {topic} {verb} replication factor {}, but only {remaining} would be running and \
             not cordoned; add a node first",
            inputs[index].factor
        ))
    })
}

/// Returns the brokers that may keep replicas: those that are neither cordoned nor being drained.
fn usable_brokers(
    admin: &mut Admin,
    brokers: &[BrokerDescription],
    partitions: &Partitions,
    task: Task<'_>,
) -> Result<Vec<planner::Broker>, Failure> {
    let mut usable = Vec::new();
    for BrokerDescription { id, rack, is_fenced, .. } in brokers.iter().cloned() {
        match task {
            Task::Drain(drained) if drained == id => {}
            Task::Balance if is_fenced && partitions.values().any(|state| state.replicas.contains(&id)) => {
                let hint = format!("start it, or move its replicas with `corelog cluster drain {id}`");
                return Err(Failure::new(format!("node {id} is fenced; {hint}")));
            }
            _ if !is_fenced && admin.is_cordoned(id)? => {}
            _ => usable.push(planner::Broker { id, rack, is_fenced, is_full: false }),
        }
    }
    Ok(usable)
}

/// Elects the preferred leaders that are in sync, and waits briefly until the metadata shows them.
pub(super) fn elect_preferred_leaders(
    admin: &mut Admin,
    partitions: &Partitions,
    is_selected: impl Fn(&TopicPartition) -> bool,
) -> Result<Partitions, Failure> {
    let is_electable = |partition: &TopicPartition, state: &PartitionDescription| {
        let preferred = state.replicas.first();
        is_selected(partition) && preferred.is_some_and(|id| state.leader != Some(*id) && state.isr.contains(id))
    };
    elect(admin, partitions, cluster_admin::elect_preferred_leaders, is_electable)
}

/// Holds an election in the partitions that `is_electable` selects. Returns the metadata once it selects none, or after
/// a timeout.
pub(super) fn elect(
    admin: &mut Admin,
    partitions: &Partitions,
    build: fn(Vec<TopicPartition>) -> Call,
    is_electable: impl Fn(&TopicPartition, &PartitionDescription) -> bool,
) -> Result<Partitions, Failure> {
    let electable = |partitions: &Partitions| -> Vec<TopicPartition> {
        let found = partitions.iter().filter(|(partition, state)| is_electable(partition, state));
        found.map(|(partition, _)| partition.clone()).collect()
    };
    for chunk in electable(partitions).chunks(ENTRIES_PER_REQUEST) {
        admin.request("elect leaders", || build(chunk.to_vec()), cluster_admin::decode_elect_leaders)?;
    }

    let deadline = Instant::now() + PROPAGATION_TIMEOUT;
    loop {
        let partitions = admin.partitions()?;
        if electable(&partitions).is_empty() || Instant::now() >= deadline {
            return Ok(partitions);
        }
        admin.sleep(POLL_INTERVAL);
    }
}

fn cancel(admin: &mut Admin, task: Task<'_>, json: bool) -> Result<(), Failure> {
    let (cancelled, others): (Vec<_>, Vec<_>) = admin.reassignments()?.into_iter().partition(|change| match task {
        Task::Balance => true,
        Task::Drain(id) => change.removing.contains(&id),
        Task::Replicate { .. } => task.factor(&change.partition.0).is_some(),
    });

    if let Task::Drain(id) = task {
        let (_, brokers) = admin.brokers()?;
        match brokers.iter().find(|broker| broker.id == id) {
            Some(broker) if !broker.is_fenced => admin.set_cordoned(id, false)?,
            None if cancelled.is_empty() => return Err(no_such_node(id)),
            Some(_) | None => {}
        }
    }

    let targets: Vec<_> = cancelled.iter().map(|change| (change.partition.clone(), None)).collect();
    admin.reassign(&targets, false)?;
    if others.is_empty() {
        admin.remove_throttles()?;
    }

    if !json {
        notice(format!("cancelled {}", count(cancelled.len() as u64, "reassignment")));
        return Ok(());
    }
    let entry = |change: &Reassignment| json!({ "topic": change.partition.0, "partition": change.partition.1 });
    show(|out| out.json(&json!({ "cancelled": cancelled.iter().map(entry).collect::<Vec<_>>() })))
}
