//! `corelog cluster health`. A cluster that cannot be examined completely does not count as healthy.
//!
//! A *problem* makes it unsafe to restart a node. Any other lasting fault is a *warning*, which does not hold back `--wait`.

mod hanging;
mod stalled;

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use corelog_client::cluster_admin::TopicPartition;
use corelog_client::connection::Response;
use corelog_client::health::{self, ClockSkew, PartitionState, Racks};
use corelog_client::load;
use serde_json::json;

use super::admin::{Admin, OPTIONAL_TIMEOUT, id_list, single_replica_warning};
use super::give_up;
use super::survey::Survey;
use crate::connect::{Connect, seconds};
use crate::denial::{explain, is_denial};
use crate::exit::Failure;
use crate::output::{count, is_internal, notice, show};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Partitions that a problem names.
const NAMED_MAX: usize = 3;

#[derive(Debug, Args)]
#[command(
    after_help = "A cluster is healthy if it has an active controller, all nodes and log directories work and have\n\
    space, the clocks agree, and all replicas are in sync and have no records that cannot be repaired.\n\
                  Replicas that a reassignment is adding do not count.\n\
    Single replicas, shared racks, stalled reassignments and hanging transactions cause only warnings.\n\n\
    Examples:\n  corelog cluster health\n  corelog cluster health --wait 10m && systemctl restart corelog"
)]
pub(super) struct Health {
    /// Wait until the cluster is healthy, for at most this long [default: without a limit]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    wait: Option<Option<Duration>>,
}

#[derive(Default)]
struct Report {
    problems: Vec<String>,
    /// The state that the problems were found in, and its client, unless the cluster is unreachable.
    source: Option<(Survey, Admin)>,
    summary: String,
}

impl Health {
    pub(super) fn run(&self, connect: &Connect, json: bool) -> Result<(), Failure> {
        let report = self.wait_until_healthy(connect);
        let warnings = match report.source {
            Some((survey, mut admin)) => admin.within(OPTIONAL_TIMEOUT, |admin| find_warnings(admin, &survey)),
            None => Vec::new(),
        };
        let problems: Vec<_> = report.problems.iter().map(|problem| explain(problem)).collect();
        show(|out| {
            if json {
                return out
                    .json(&json!({ "healthy": problems.is_empty(), "problems": problems, "warnings": warnings }));
            }
            if problems.is_empty() {
                out.line(format_args!("healthy: {}", report.summary))?;
            }
            problems.iter().try_for_each(|problem| out.line(problem))
        })?;
        if !json {
            warnings.iter().for_each(notice);
        }

        if problems.is_empty() {
            return Ok(());
        }
        Err(Failure::new(format!("the health check found {}", count(problems.len() as u64, "problem"))))
    }

    /// Returns the first report without problems, or the last one that `--wait` allows.
    fn wait_until_healthy(&self, connect: &Connect) -> Report {
        let started = Instant::now();
        let mut announced = Vec::new();
        loop {
            // Each attempt connects anew, because the broker of the last one may be gone or cut off.
            let report = Report::read(connect)
                .unwrap_or_else(|failure| Report { problems: vec![failure.message], ..Report::default() });
            let may_wait = match self.wait {
                None => false,
                Some(None) => true,
                Some(Some(limit)) => started.elapsed() < limit,
            };
            // Waiting neither grants a permission nor corrects a password.
            let is_denied = report.problems.iter().any(|it| is_denial(it) || it.contains("authentication failed"));
            if report.problems.is_empty() || !may_wait || is_denied {
                return report;
            }

            if report.problems != announced {
                notice(format_args!("waiting: {}", report.problems.join("; ")));
                announced = report.problems;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Report {
    fn read(connect: &Connect) -> Result<Self, Failure> {
        let (mut survey, mut admin) = Survey::read(connect)?;

        let mut problems = Vec::new();
        if let Some(reason) = &survey.quorum_loss {
            problems.push(format!("the metadata quorum is lost: {reason}"));
        }
        for (id, node) in &survey.nodes {
            if let Some(fault) = node.fault() {
                problems.push(format!("node {id} is {fault}"));
            }
            if let Some(reason) = &node.demotion {
                problems.push(format!("node {id} is demoted: {reason}"));
            } else if let Some(controller) = survey.controller()
                && node.is_cut_off(connect)
            {
                problems.push(format!("node {id} runs, but has no link to the active controller, node {controller}"));
            }
        }
        for (state, label) in [
            (PartitionState::Offline, "offline"),
            (PartitionState::UnderMinIsr, "under min ISR, refusing writes with acks=all"),
            (PartitionState::UnderReplicated, "under-replicated"),
        ] {
            let partitions = survey.in_state(state).map(|(partition, _)| partition).collect();
            problems.extend(list_partitions(partitions, label, |partition| {
                if state == PartitionState::Offline {
                    offline_remedy(&mut admin, partition)
                } else {
                    ahead_remedy(&mut admin, partition)
                }
            }));
        }

        // A denial would only be repeated.
        if survey.failures.is_empty() {
            check_log_dirs(&mut admin, &mut survey, &mut problems);
            check_clocks(&mut admin, &mut survey, &mut problems);

            // Like the demotions, these are hidden from a client without DescribeConfigs.
            let unrepaired = survey.optional(&mut admin, give_up::find).and_then(Result::ok);
            problems.extend(unrepaired.unwrap_or_default().iter().map(ToString::to_string));
        }
        problems.append(&mut survey.failures);

        let summary = format!(
            "{}, {}",
            count(survey.nodes.len() as u64, "node"),
            count(survey.partitions.len() as u64, "partition")
        );
        Ok(Self { problems, source: Some((survey, admin)), summary })
    }
}

fn find_warnings(admin: &mut Admin, survey: &Survey) -> Vec<String> {
    let factors = survey.partitions.iter().map(|((topic, _), state)| (topic.as_str(), state.replicas.len()));
    let mut warnings = Vec::from_iter(single_replica_warning(factors, survey.working_brokers().len()));

    let racks = Racks::new(survey.nodes.values().filter_map(|node| node.broker.as_ref()));
    let sharing = survey.partitions.iter().filter(|(_, state)| racks.is_needlessly_shared(state));
    let label = "with replicas that share a rack although another rack has none";
    if let Some(line) = list_partitions(sharing.map(|(partition, _)| partition).collect(), label, |_| None) {
        warnings.push(format!("{line}; see `corelog cluster balance`"));
    }

    match stalled::find(admin, survey) {
        Ok(causes) => {
            let cause = |partition: &TopicPartition| causes.get(partition).cloned();
            if let Some(line) = list_partitions(causes.keys().collect(), "with a stalled reassignment", cause) {
                warnings.push(format!("{line}; `corelog cluster balance --cancel` reverts all reassignments"));
            }
        }
        Err(failure) => warnings.push(format!("stalled reassignments are unknown: {}", failure.message)),
    }

    match hanging::find(admin, survey) {
        Ok(transactions) => warnings.extend(transactions.iter().map(ToString::to_string)),
        Err(failure) => warnings.push(format!("hanging transactions are unknown: {}", failure.message)),
    }
    warnings
}

/// Counts the partitions, if there are any, and names the first with their `detail`. Internal ones come last.
fn list_partitions(
    mut partitions: Vec<&TopicPartition>,
    label: &str,
    mut detail: impl FnMut(&TopicPartition) -> Option<String>,
) -> Option<String> {
    if partitions.is_empty() {
        return None;
    }
    partitions.sort_by_key(|(topic, _)| is_internal(topic));

    let mut names = Vec::new();
    for partition in partitions.iter().take(NAMED_MAX) {
        let (topic, index) = partition;
        names.push(match detail(partition) {
            Some(detail) => format!("{topic}-{index} ({detail})"),
            None => format!("{topic}-{index}"),
        });
    }
    if partitions.len() > NAMED_MAX {
        names.push("...".to_owned());
    }
    Some(format!("{} {label}: {}", count(partitions.len() as u64, "partition"), names.join(", ")))
}

/// Returns `None` unless the broker supports KIP-966.
fn candidates(admin: &mut Admin, (topic, index): &TopicPartition) -> Option<health::Candidates> {
    let build = || health::describe_candidates(topic.clone(), *index);
    let decode = |response: &Response| health::decode_candidates(response).map(Ok);
    admin.within(OPTIONAL_TIMEOUT, |admin| admin.attempt(build, decode)).ok()?
}

/// Returns the replicas that keep records which the partition's leader lacks. Corelog reports them as its last known ELR.
pub(super) fn replicas_ahead(admin: &mut Admin, partition: &TopicPartition) -> Vec<i32> {
    candidates(admin, partition).map(|it| it.last_known).unwrap_or_default()
}

/// Gives the operator's choices if a replica is out of sync because it is ahead of its leader.
fn ahead_remedy(admin: &mut Admin, partition @ (topic, index): &TopicPartition) -> Option<String> {
    let node = *replicas_ahead(admin, partition).first()?;
    Some(format!(
        "node {node} is ahead of the leader: keep its records with `corelog cluster elect-leaders --unclean --topic \
         {topic}:{index}`, or the leader's with unclean.leader.election.enable=true on the topic"
    ))
}

/// Says how an offline partition can get a leader.
fn offline_remedy(admin: &mut Admin, partition: &TopicPartition) -> Option<String> {
    const UNCLEAN: &str = "`corelog cluster elect-leaders --unclean`";

    let candidates = candidates(admin, partition)?;
    let nodes = |ids: &[i32]| format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, id_list(ids));
    Some(if !candidates.eligible.is_empty() {
        format!("waits for {}", nodes(&candidates.eligible))
    } else if !candidates.last_known.is_empty() {
        format!("needs {UNCLEAN}, preferably with {} running", nodes(&candidates.last_known))
    } else {
        format!("needs the disk that last held it, or {UNCLEAN}")
    })
}

/// Finds wrong clocks. A restart of another node would make such a broker a leader, which applies retention by its clock.
fn check_clocks(admin: &mut Admin, survey: &mut Survey, problems: &mut Vec<String>) {
    let started = SystemTime::now();
    let mut clocks = BTreeMap::new();
    for id in survey.working_brokers() {
        let action = format!("read the clock of node {id}");
        let build = || load::describe_load(id, Duration::from_millis(1));
        let decode = |response: &Response| load::decode_describe_load(response).map(Ok);
        if let Some(load) = survey.optional(admin, |admin| admin.request(&action, build, decode))
            && let Some(clock_ms) = load.clock_ms
        {
            clocks.insert(id, clock_ms);
        }
    }

    for skew in ClockSkew::find(&clocks, started, SystemTime::now()) {
        problems.push(format!("the {skew}"));
    }
}

/// Finds failed and full log directories, and topics that the metadata omits for lack of an ACL.
fn check_log_dirs(admin: &mut Admin, survey: &mut Survey, problems: &mut Vec<String>) {
    let mut stored = Vec::new();
    for id in survey.working_brokers() {
        for directory in survey.optional(admin, |admin| admin.log_dirs(id)).unwrap_or_default() {
            if !directory.error.is_none() {
                problems.push(format!("log directory {} of node {id} is offline: {}", directory.path, directory.error));
            } else if directory.usable_bytes == Some(0) {
                problems.push(format!("log directory {} of node {id} is full", directory.path));
            }
            stored.extend(directory.replicas.into_iter().map(|replica| (replica.topic, replica.partition)));
        }
    }

    if let Err(failure) = admin.within(OPTIONAL_TIMEOUT, |admin| admin.check_listed(&survey.partitions, stored)) {
        problems.push(failure.message);
    }
}
