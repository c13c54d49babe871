//! `--fail-over` and `--fail-back`: takes the steps of [`super::transition`] for all selected topics together.
//!
//! Both change only the target. A topic whose partitions are offline does not delay the others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use corelog_client::transactional_producer::{TransactionConfig, TransactionalProducer};
use corelog_client::transactions;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::mirror::{MirrorState, Phase};

use super::logs::{self, LogEnd, now_ms};
use super::remote::{Bounds, Error, RETRY_AFTER, Remote, Result, check_problems, print, warn_if_lasting};
use super::topics::{Described, Planner, alter_configs, partitions_of, state_change};
use super::transition::{self, Step, is_switching, successor};
use super::{divergence, groups};
use crate::output::count;

/// Repeats `round` until it returns a value or a fatal error.
fn repeat<T>(target: &mut Remote, mut round: impl FnMut(&mut Remote) -> Result<Option<T>>) -> Result<T> {
    let mut since = Instant::now();
    loop {
        match round(target) {
            Ok(Some(value)) => return Ok(value),
            Ok(None) => since = Instant::now(),
            Err(Error::Transient(message)) => {
                warn_if_lasting(since, &message);
                target.pause(RETRY_AFTER);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Makes the target's copies writable, without contacting their source.
pub(super) fn fail_over(planner: &Planner, target: &mut Remote) -> Result<()> {
    let mut switched = BTreeSet::new();
    let topics = repeat(target, |target| {
        let mut topics = planner.describe(target)?;
        topics.retain(|_, topic| !topic.source.is_empty());
        planner.check_selection(target, &topics.keys().map(|it| &**it).collect::<Vec<_>>(), true, "mirrored ")?;

        let mut changes = Vec::new();
        let mut switching = Vec::new();
        for topic in topics.values().filter(|it| it.is_active && it.state.phase != Phase::Saving) {
            switched.insert(topic.description.name.clone());
            if is_switching(topic.state.phase) {
                switching.push((topic, None));
            } else {
                changes.push(state_change(
                    &topic.description,
                    &successor(&topic.state, Phase::Fencing, Vec::new()),
                    None,
                ));
            }
        }
        if changes.is_empty() && switching.is_empty() {
            return Ok(Some(topics));
        }

        alter_configs(target, changes)?;
        advance(None, target, &switching)?;
        Ok(None)
    })?;

    let mut refusals = Vec::new();
    for (name, _) in topics.iter().filter(|(_, topic)| topic.is_active) {
        refusals.push(format!("topic {name} has only begun to fail back; see docs/mirroring.md"));
    }
    let failed_over: Vec<_> = topics.values().filter(|topic| topic.state.phase == Phase::FailedOver).collect();
    if failed_over.is_empty() && refusals.is_empty() {
        return Err(target.fatal("all mirrored topics were cut over; --bootstrap must name the standby"));
    }

    let mut lines = Vec::new();
    let mut earlier = 0;
    for topic in &failed_over {
        let name = &topic.description.name;
        let is_earlier = !switched.contains(name);
        earlier += u64::from(is_earlier);

        // An earlier run may have been interrupted before it reported its aborts.
        let aborted = if is_earlier { "an earlier run aborted" } else { "aborted" };
        for (index, fork) in topic.state.forks.iter().enumerate().filter(|(_, fork)| fork.open > 0) {
            let transactions = count(fork.open.into(), "transaction");
            lines.push(format!("{name}-{index}: {aborted} {transactions}, from offset {}", fork.stable));
        }
    }
    if earlier > 0 {
        lines.push(format!("an earlier run failed over {}", count(earlier, "topic")));
    }
    lines.push(format!("failed over {}", count(failed_over.len() as u64 - earlier, "topic")));
    print(lines)?;
    check_problems(&refusals)
}

/// Returns the reason that `former` must not become a copy of `primary`.
fn fail_back_refusal(primary: &Described, former: &Described) -> Option<&'static str> {
    let was_copied = primary.source == former.identity;
    if former.source == primary.identity && (!was_copied || former.state.epoch > primary.state.epoch) {
        Some(
            "was last made writable in the target: if the clients stayed with the source, delete it from the target; \
             only if they moved, swap --from and --bootstrap",
        )
    } else if !was_copied {
        Some(
            "of the source was not copied from the target, so the target's records are not saved; \
             consume those that you need before you delete it there",
        )
    } else if primary.is_active {
        Some("has not been failed over or cut over to the source")
    } else if former.is_active {
        Some("is the copy of another topic")
    } else if !transition::is_writable(primary.state.phase) || primary.state.forks.is_empty() {
        Some("has no record of its fork; delete it from the target to copy it anew")
    } else if former.description.partitions.len() > primary.description.partitions.len() {
        Some("has more partitions than in the source; add them there")
    } else {
        None
    }
}

fn offsets_beyond_forks(target: &mut Remote, primary: &Described, former: &Described) -> Result<u64> {
    let forks = primary.state.forks.iter().map(|fork| fork.end).chain(std::iter::repeat(0));
    let logs = target.bounds(&partitions_of(&former.description))?;
    Ok(logs.iter().zip(forks).map(|(log, fork)| (log.end - fork.max(log.start)).max(0) as u64).sum())
}

/// Fails if a topic that would begin to fail back gets a record within `idle`. Its clients may never have left, as in a drill.
pub(super) fn check_idle(planner: &Planner, source: &mut Remote, target: &mut Remote, idle: Duration) -> Result<()> {
    repeat(target, |target| {
        let primaries = planner.describe(source)?;
        let mut partitions = Vec::new();
        for (name, former) in &planner.describe(target)? {
            if primaries.get(name).is_some_and(|primary| fail_back_refusal(primary, former).is_none()) {
                partitions.extend(partitions_of(&former.description));
            }
        }
        if partitions.is_empty() {
            return Ok(Some(()));
        }

        // An offline partition gets no records, and must not delay the other topics.
        target.track(partitions.iter());
        partitions.retain(|partition| target.leader(partition).is_some());

        let before = target.bounds(&partitions)?;
        target.pause(idle);
        let after = target.bounds(&partitions)?;

        match before.iter().zip(&after).position(|(before, after)| after.end > before.end) {
            None => Ok(Some(())),
            Some(index) => Err(target.fatal(format_args!(
                "{} still gets records, so nothing was changed: if the clients stayed with this cluster, do not fail back; \
                 otherwise stop its producers, or pass --allow-producers",
                partitions[index]
            ))),
        }
    })
}

/// Turns the topics of a former primary, the target, into copies of those that have replaced them.
pub(super) fn fail_back(planner: &Planner, source: &mut Remote, target: &mut Remote, is_dry_run: bool) -> Result<()> {
    // The source is far away and does not change, so it is read again only after an error.
    let mut known = None;
    let refusals = repeat(target, |target| {
        let primaries = known.take().map_or_else(|| planner.describe(source), Ok)?;
        let formers = planner.describe(target)?;
        planner.check_selection(target, &formers.keys().map(|it| &**it).collect::<Vec<_>>(), true, "")?;

        let mut changes = Vec::new();
        let mut switching = Vec::new();
        let mut refusals = Vec::new();
        let mut lines = Vec::new();
        let mut following = 0;
        for (name, former) in &formers {
            let Some(primary) = primaries.get(name) else {
                lines.push(format!(
                    "topic {name} is only in the target, and stays; if the source has deleted it, do so too"
                ));
                continue;
            };

            let is_copy = former.is_active && former.source == primary.identity;
            if is_copy && former.state.phase == Phase::Following {
                following += 1;
            } else if is_copy && matches!(former.state.phase, Phase::Saving | Phase::Truncating) {
                switching.push((former, Some(primary)));
                lines.push(format!("topic {name} has begun to fail back"));
            } else if let Some(reason) = fail_back_refusal(primary, former) {
                refusals.push(format!("topic {name} {reason}"));
            } else if is_dry_run {
                following += 1;
                let offsets = count(offsets_beyond_forks(target, primary, former)?, "offset");
                lines.push(format!("topic {name} of the target would become read-only, and lose its last {offsets}"));
            } else {
                let state =
                    transition::begin_fail_back(&former.state, &primary.state, former.description.partitions.len());
                changes.push(state_change(&former.description, &state, Some(&primary.identity)));
            }
        }
        if is_dry_run || (changes.is_empty() && switching.is_empty()) {
            lines.push(format!("{} can follow the source", count(following, "topic")));
            print(lines)?;
            return Ok(Some(refusals));
        }

        alter_configs(target, changes)?;
        let saving = switching.iter().filter(|(former, _)| former.state.phase == Phase::Saving);
        fence_producers(target, &saving.map(|(former, _)| &*former.description.name).collect())?;
        advance(Some(source), target, &switching)?;
        known = Some(primaries);
        Ok(None)
    })?;
    check_problems(&refusals)
}

/// Fences the producers whose open transactions include one of the read-only `topics`.
///
/// The truncation aborts their records only in the logs. The coordinator would still commit the rest of such a transaction.
fn fence_producers(target: &mut Remote, topics: &BTreeSet<&str>) -> Result<()> {
    if topics.is_empty() {
        return Ok(());
    }

    for broker in target.describe()?.brokers {
        let call = transactions::list_transactions(broker.id, vec!["Ongoing".to_owned()]);
        let listed = target.call(call, transactions::decode_list_transactions)?;
        target.check("transactions", listed.as_ref().err().copied().unwrap_or(ErrorCode::NONE))?;

        for id in listed.into_iter().flatten().map(|listed| listed.id) {
            let call = transactions::describe_transaction(broker.id, id.as_str().into());
            let transaction = match target.call(call, transactions::decode_describe_transaction)? {
                Ok(transaction) => transaction,
                // The id has expired or moved to another coordinator since it was listed.
                Err(error) => return Err(target.transient(format_args!("transactional id {id}: {error}"))),
            };
            let Some((topic, _)) = transaction.partitions.iter().find(|(topic, _)| topics.contains(&**topic)) else {
                continue;
            };

            let config = TransactionConfig {
                transaction_timeout: Duration::from_millis(transaction.timeout_ms.unsigned_abs().into()),
                request_timeout: target.timeout(),
                ..TransactionConfig::new(&id, topic)
            };
            TransactionalProducer::start(target.duplicate().driver, config)
                .map_err(|error| target.fatal(format_args!("cannot fence transactional id {id}: {error}")))?;
            print([format!("transactional id {id}: aborted its open transaction")])?;
        }
    }
    Ok(())
}

/// Takes one step for each topic of the target whose logs can be read. Each comes with its new primary, if it fails back.
fn advance(
    mut source: Option<&mut Remote>,
    target: &mut Remote,
    topics: &[(&Described, Option<&Described>)],
) -> Result<()> {
    let mut partitions = Vec::new();
    for (topic, _) in topics {
        partitions.extend(partitions_of(&topic.description).into_iter().map(|it| (it, topic.state.epoch)));
    }
    let mut ends = logs::read_ends(target, &partitions).into_iter();

    let mut outcome = Ok(());
    let mut changes = Vec::new();
    let mut undecided = Vec::new();
    let mut finished = BTreeMap::new();
    for (topic, primary) in topics {
        let logs: Vec<_> = ends.by_ref().take(topic.description.partitions.len()).collect();
        let mut step = |logs: Vec<LogEnd>| -> Result<Option<MirrorState>> {
            let forks: Vec<_> = logs.iter().map(LogEnd::fork).collect();
            Ok(match transition::next_step(&topic.state, &forks, now_ms()).expect("the topic is switching") {
                Step::Enter(state) => Some(state),
                Step::Save => {
                    let (source, primary) = source.as_deref_mut().zip(*primary).expect("only a fail-back saves");
                    Some(divergence::save(source, primary, target, topic, &logs)?)
                }
                Step::Abort => {
                    undecided.extend(logs);
                    None
                }
                Step::Finish(state) => {
                    for LogEnd { partition, start, end, .. } in logs {
                        finished.insert((partition.topic, partition.index), Bounds { start, stable: end, end });
                    }
                    Some(state)
                }
            })
        };
        match logs.into_iter().collect::<Result<_>>().and_then(&mut step) {
            Ok(state) => changes.extend(state.map(|state| state_change(&topic.description, &state, None))),
            Err(error) => outcome = Err(error),
        }
    }

    if !finished.is_empty() {
        groups::limit(target, &finished)?;
    }
    alter_configs(target, changes)?;
    logs::abort_transactions(target, &undecided)?;
    outcome
}
