//! `corelog cluster health`. A cluster that cannot be examined completely does not count as healthy.

use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::health::PartitionState;
use serde_json::json;

use super::admin::{Admin, OPTIONAL_TIMEOUT, single_replica_warning};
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
    space, and all replicas are in sync. Replicas that a reassignment is adding do not count.\n\n\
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
    /// A risk that does not make the cluster unhealthy.
    warning: Option<String>,
    summary: String,
}

impl Health {
    pub(super) fn run(&self, connect: &Connect, json: bool) -> Result<(), Failure> {
        let report = self.wait_until_healthy(connect);
        let problems: Vec<_> = report.problems.iter().map(|problem| explain(problem)).collect();
        show(|out| {
            if json {
                let warnings = report.warning.as_slice();
                return out
                    .json(&json!({ "healthy": problems.is_empty(), "problems": problems, "warnings": warnings }));
            }
            if problems.is_empty() {
                out.line(format_args!("healthy: {}", report.summary))?;
            }
            problems.iter().try_for_each(|problem| out.line(problem))
        })?;
        if !json && let Some(warning) = report.warning {
            notice(warning);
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
            let names: Vec<_> = survey.in_state(state).map(|((topic, index), _)| (topic.as_str(), *index)).collect();
            if !names.is_empty() {
                problems.push(format!("{} {label}: {}", count(names.len() as u64, "partition"), first_names(names)));
            }
        }

        // A denial would only be repeated.
        if survey.failures.is_empty() {
            check_log_dirs(&mut admin, &mut survey, &mut problems);
        }
        problems.append(&mut survey.failures);

        let summary = format!(
            "{}, {}",
            count(survey.nodes.len() as u64, "node"),
            count(survey.partitions.len() as u64, "partition")
        );
        let factors = survey.partitions.iter().map(|((topic, _), state)| (topic.as_str(), state.replicas.len()));
        Ok(Self { problems, warning: single_replica_warning(factors, survey.working_brokers().len()), summary })
    }
}

/// Names the first partitions, preferring those that are not internal.
fn first_names(mut partitions: Vec<(&str, i32)>) -> String {
    partitions.sort_by_key(|(topic, _)| is_internal(topic));
    let names: Vec<_> = partitions.iter().take(NAMED_MAX).map(|(topic, index)| format!("{topic}-{index}")).collect();
    names.join(", ") + if partitions.len() > NAMED_MAX { ", ..." } else { "" }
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
