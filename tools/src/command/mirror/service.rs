//! `corelog mirror` as a standing service. It reports errors and goes on, and ends only at a signal.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use corelog_engine::admin::AdminServer;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

use super::copy::{Totals, lock};
use super::instances::{self, Share};
use super::logs::now_ms;
use super::remote::{Error, RETRY_AFTER, Remote, Result, warn_if_lasting};
use super::settings::{self, Settings};
use super::topics::{State, partitions_of};
use super::{SYNC_INTERVAL, Session, groups, pause_after};
use crate::exit::Failure;
use crate::interrupt::Interrupt;
use crate::output::{count, notice};

/// The time between comparisons of quotas and group configs, and the least time between reports of deleted records.
const SLOW_INTERVAL: Duration = Duration::from_secs(60);
/// A cluster counts as out of reach if it does not respond in this time, or within a shorter `--timeout`.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after a signal in which the instance leaves its group.
const STOP_GRACE: Duration = Duration::from_secs(3);

/// The state that `/metrics` shows.
#[derive(Default)]
struct Status {
    totals: Arc<Totals>,
    share: Arc<Mutex<Share>>,
    /// Set by a plan, and cleared when a cluster is out of reach or refuses the next one.
    can_copy: Arc<AtomicBool>,
    /// The start of the last comparison of the clusters that had no error.
    synced_ms: AtomicI64,
    problems: AtomicI64,
}

impl Status {
    fn encode(&self) -> String {
        let now_ms = now_ms();
        let by_topic = Family::<[(&str, String); 1], Gauge<f64, AtomicU64>>::default();
        let lags = lock(&self.totals.lags).clone();
        let mut problems = self.problems.load(Ordering::Relaxed);
        for (partition, lag) in &lags {
            let gauge = by_topic.get_or_create(&[("topic", partition.topic.to_string())]);
            gauge.set(gauge.get().max(lock(lag).seconds(now_ms)));
            problems += i64::from(lock(lag).is_stopped);
        }

        // The alert needs a series even if the topics are not known.
        let sync_age = (now_ms - self.synced_ms.load(Ordering::Relaxed)).max(0) as f64 / 1e3;
        if lags.is_empty() && !self.can_copy.load(Ordering::Relaxed) {
            by_topic.get_or_create(&[("topic", "*".to_owned())]).set(sync_age);
        }

        let mut registry = Registry::with_prefix("corelog_mirror");
        registry.register("lag_seconds", "Age of the newest state of the source that is completely copied", by_topic);
        registry.register("sync_age_seconds", "Time since the metadata was last compared", ConstGauge::new(sync_age));
        for (name, help, value) in [
            ("problems", "Differences and errors that need the operator", problems),
            ("partitions", "Partitions that this instance copies", lags.len() as i64),
            ("instances", "Instances that share the partitions", lock(&self.share).instances as i64),
        ] {
            registry.register(name, help, ConstGauge::new(value));
        }
        for (name, help, value) in [
            ("copied_bytes", "Bytes of imported batches", &self.totals.bytes),
            ("missed_offsets", "Offsets that the source deleted before they were copied", &self.totals.missed),
        ] {
            registry.register(name, help, ConstCounter::new(value.load(Ordering::Relaxed)));
        }

        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).expect("a string takes any text");
        text
    }
}

struct Service<'a> {
    session: Session<'a>,
    status: Arc<Status>,
    /// The problems and differences of the last round, which are not printed again.
    reported: BTreeSet<String>,
    /// The quotas and configs that were last copied.
    settings: Option<Settings>,
    settings_at: Instant,
    deletions_at: Instant,
}

/// Follows the source until a signal arrives.
pub(super) fn run(session: Session<'_>, metrics: Option<SocketAddr>) -> std::result::Result<(), Failure> {
    let interrupt = Interrupt::watch(None)?;
    let signal = interrupt.clone();
    std::thread::spawn(move || {
        // A request to a cluster that is down would delay the exit. Every step may be cut short.
        while !signal.is_set() {
            std::thread::sleep(RETRY_AFTER);
        }
        std::thread::sleep(STOP_GRACE);
        std::process::exit(0);
    });

    let totals = session.totals.clone();
    let status = Arc::new(Status { totals, synced_ms: now_ms().into(), ..Status::default() });
    let shown = status.clone();
    let server = metrics.map(|address| AdminServer::start_for_tool(address, Arc::new(move || shown.encode())));
    let server = server.transpose().map_err(Failure::new)?;
    if let Some(server) = &server {
        notice(format_args!("metrics at http://{}/metrics", server.address()));
    }

    let now = Instant::now();
    let mut service =
        Service { session, status, reported: BTreeSet::new(), settings: None, settings_at: now, deletions_at: now };
    service.run(&interrupt);
    Ok(())
}

impl Service<'_> {
    fn run(&mut self, interrupt: &Interrupt) {
        let remotes = [&self.session.source, &self.session.target];
        let mut probes = remotes.map(|remote| remote.with_timeout(remote.timeout().min(PROBE_TIMEOUT)));
        let mut membership = None;
        let mut succeeded_at = Instant::now();
        let mut previous_pause = SYNC_INTERVAL;
        while !interrupt.is_set() {
            let started = Instant::now();
            let started_ms = now_ms();
            self.probe(&mut probes, succeeded_at);
            let result = self.sync();
            match &result {
                Ok(()) => {
                    succeeded_at = Instant::now();
                    self.status.synced_ms.store(started_ms, Ordering::Relaxed);
                    self.report(None);
                }
                Err(Error::Transient(message)) => warn_if_lasting(succeeded_at, message),
                Err(Error::Fatal(message)) => self.report(Some(message)),
            }
            self.report_deletions();

            let Session { planner, options, plan, .. } = &self.session;
            if let (None, Some(cluster)) = (&membership, &planner.source_cluster) {
                let group = instances::group_id(cluster, &planner.included, &planner.excluded).into();
                membership = Some(instances::join(
                    options.connect.config(),
                    group,
                    self.status.share.clone(),
                    self.status.can_copy.clone(),
                    interrupt.clone(),
                ));
            }

            // One slow round is a sign of an outage, not of a large source.
            let proportional = pause_after(started, SYNC_INTERVAL);
            let pause = proportional.min(previous_pause);
            previous_pause = proportional;

            // The next plan finds the topics that were just created.
            let has_created = result.is_ok() && !plan.is_prepared() && self.session.share.has_metadata();
            let due_at = Instant::now() + if has_created { RETRY_AFTER } else { pause };
            while Instant::now() < due_at && !interrupt.is_set() && *lock(&self.status.share) == self.session.share {
                std::thread::sleep(RETRY_AFTER);
            }
        }

        if let Some(thread) = membership {
            thread.join().expect("a panic aborts the command");
        }
    }

    /// Notices an outage sooner than the requests of a comparison, which may be slow and have a long timeout.
    fn probe(&self, remotes: &mut [Remote], succeeded_at: Instant) {
        for remote in remotes {
            if let Err(Error::Transient(message)) = remote.describe() {
                self.status.can_copy.store(false, Ordering::Relaxed);
                warn_if_lasting(succeeded_at, &message);
            }
        }
    }

    fn sync(&mut self) -> Result<()> {
        self.session.share = *lock(&self.status.share);

        let planned = self.session.replan();
        if !matches!(planned, Err(Error::Transient(_))) {
            self.status.can_copy.store(planned.is_ok(), Ordering::Relaxed);
        }

        // A topic that cannot be created must not hold up the groups.
        let synced = planned?;
        if !self.session.share.has_metadata() || self.session.pairs.is_empty() {
            return synced;
        }
        let followed = self.follow_groups();
        synced.and(followed)?;
        self.follow_settings()
    }

    fn follow_groups(&mut self) -> Result<()> {
        let session = &mut self.session;
        let all = session.read_groups(false)?;

        // An offline partition shows in the lag, and must not hold up the others.
        let mut partitions = Vec::new();
        for topic in session.plan.in_state(State::Copying).filter_map(|topic| topic.target.as_ref()) {
            let online = partitions_of(topic).into_iter().zip(&topic.partitions).filter(|(_, it)| it.leader.is_some());
            partitions.extend(online.map(|(partition, _)| partition));
        }

        let bounds = session.target.bounds(&partitions)?;
        let copies = partitions.into_iter().map(|it| (it.topic, it.index)).zip(bounds).collect();
        match groups::write(&mut session.target, &all, &copies, false)?.in_use {
            Some(id) => {
                Err(session.target.fatal(format_args!("group {id} has members, so its offsets are not copied")))
            }
            None => Ok(()),
        }
    }

    /// Copies the settings that a migration leaves to its cutover, since a fail-over has no source.
    fn follow_settings(&mut self) -> Result<()> {
        if Instant::now() < self.settings_at {
            return Ok(());
        }

        let session = &mut self.session;
        let settings = Settings::read(&mut session.source)?;
        if self.settings.as_ref() != Some(&settings) {
            let mut omitted = match &self.settings {
                Some(previous) => settings.removals_since(previous),
                None => settings::not_copied(&mut session.source)?,
            };

            // The source may have been away for long enough to be replaced.
            session.sync()?;
            if session.plan.is_source_replaced {
                return Ok(());
            }
            omitted.extend(settings.apply(&mut session.target)?);
            for omission in omitted {
                notice(format_args!("not copied: {omission}"));
            }
        }
        self.settings = Some(settings);
        self.settings_at = Instant::now() + SLOW_INTERVAL;
        Ok(())
    }

    /// Prints the problems and differences that are new.
    fn report(&mut self, error: Option<&String>) {
        let Session { plan, acls, .. } = &self.session;
        let mut current: BTreeSet<_> = plan.problems.iter().chain(error).cloned().collect();
        self.status.problems.store(current.len() as i64, Ordering::Relaxed);

        for acl in acls.target.difference(&acls.source) {
            current.insert(format!("only the target has the ACL {}", settings::describe_acl(acl)));
        }
        current.difference(&self.reported).for_each(notice);
        self.reported = current;
    }

    fn report_deletions(&mut self) {
        if Instant::now() < self.deletions_at {
            return;
        }
        let deleted: BTreeMap<_, _> = std::mem::take(&mut lock(&self.status.totals.deleted));
        for (topic, offsets) in deleted {
            notice(format_args!("deleted the oldest {} of topic {topic}, as the source has", count(offsets, "offset")));
            self.deletions_at = Instant::now() + SLOW_INTERVAL;
        }
    }
}
