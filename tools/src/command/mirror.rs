//! `corelog mirror`: keeps a copy of a live Kafka cluster with identical offsets. `corelog migrate` is a mirror that runs alone,
//! and ends at its first fatal error or at the cutover.
//!
//! Invariants:
//! - The source gets only requests that read.
//! - A migration does not change the target before a whole plan has passed its checks.
//! - All state is in the target and every step is idempotent, so the command can be killed and run again at any time.
//! - Making the topics writable is the last change of a cutover.
//! - A migration succeeds only if no selected topic has received records in the source since its cutover.

mod copy;
mod cutover;
mod divergence;
mod end_offsets;
mod groups;
mod instances;
mod lag;
mod logs;
mod remote;
mod reporter;
mod service;
mod settings;
mod switch;
mod topics;
mod transition;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use corelog_client::address::Address;
use corelog_client::client::ClientConfig;
use corelog_client::log_copy::Partition;

use self::copy::{Copiers, Totals};
use self::groups::Group;
use self::instances::Share;
use self::remote::{Bounds, Error, RETRY_AFTER, Remote, Result, print, warn_if_lasting};
use self::reporter::Reporter;
use self::settings::{Acls, Settings};
use self::topics::{Pair, Plan, Planner, State, partitions_of};
use crate::connect::{CommandConfig, Connect, seconds};
use crate::denial::{MIGRATION_SOURCE, MIGRATION_TARGET};
use crate::exit::{CLIENT_HELP, Failure};
use crate::output::{Table, count, notice, show};
use crate::size;

/// The least time between two comparisons of topics, ACLs and group offsets.
const SYNC_INTERVAL: Duration = Duration::from_secs(2);
/// The least time between two measurements of the lag.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A periodic step pauses for this multiple of its duration, which limits the load on a large source.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(20);

/// Arguments of `corelog migrate`.
#[derive(Debug, Args)]
#[command(after_help = format!(
    "Copies topics, configs, records, group offsets, ACLs and quotas into the cluster at --bootstrap, and follows the\n\
     source until it is interrupted or cut over. It can be run again after any interruption. The source is only read.\n\
     The copied topics are read-only until --cutover. See docs/migration.md.\n\n\
     Examples:\n  \
       corelog migrate --from kafka:9092 --dry-run   show the plan\n  \
       corelog migrate --from kafka:9092             copy and follow\n  \
       corelog migrate --from kafka:9092 --cutover   after stopping the clients: finish, verify, allow writes\n\n{CLIENT_HELP}"
))]
pub(crate) struct Migrate {
    #[command(flatten)]
    options: Options,
}

/// Arguments of `corelog mirror`.
#[derive(Debug, Args)]
#[command(mut_arg("from", |from| from.required(false).required_unless_present("fail_over")), after_help = format!(
    "Keeps read-only copies of the source's topics in the cluster at --bootstrap, with their configs, group offsets, ACLs\n\
     and quotas. Instances with the same source and topics share the work. The source is only read. See docs/mirroring.md.\n\n\
     Examples:\n  \
       corelog mirror --from east:9092 -b west:9092               keep west as a standby of east\n  \
       corelog mirror --fail-over -b west:9092                    east is lost: allow writes in west\n  \
       corelog mirror --from west:9092 -b east:9092 --fail-back   east has returned: make it a standby\n\n{CLIENT_HELP}"
))]
pub(crate) struct Mirror {
    #[command(flatten)]
    options: Options,
    /// Without the source: fence the mirrors, abort the open transactions, and make the topics writable
    #[arg(long, group = "mode", conflicts_with = "from")]
    fail_over: bool,
    /// Make a former primary at --bootstrap read-only, move the records that --from lacks to other topics, and exit
    #[arg(long, group = "switch", conflicts_with_all = ["fail_over", "verify", "metrics"])]
    fail_back: bool,
    /// With --fail-back: continue even if clients still write to the former primary
    #[arg(long, requires = "fail_back")]
    allow_producers: bool,
    /// Address for /metrics (Prometheus) and /healthz, or `off`; port 0 picks a free port
    #[arg(long, value_name = "IP:PORT", default_value = "off", value_parser = metrics_address, conflicts_with = "mode")]
    metrics: MetricsAddress,
}

/// An alias keeps clap from treating the argument as optional.
type MetricsAddress = Option<SocketAddr>;

fn metrics_address(text: &str) -> std::result::Result<MetricsAddress, std::net::AddrParseError> {
    if text == "off" { Ok(None) } else { text.parse().map(Some) }
}

// The arguments of both commands.
#[derive(Debug, Args)]
#[group(skip)]
struct Options {
    /// Comma-separated bootstrap brokers of the source
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    from: Vec<Address>,
    /// Kafka client properties for the source's TLS and SASL; --command-config applies only to the target
    #[arg(long, value_name = "FILE", value_parser = CommandConfig::load)]
    from_config: Option<CommandConfig>,
    /// Copy only these topics; a final * matches any suffix
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    topic: Vec<String>,
    /// Leave these topics out; a final * matches any suffix
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    exclude: Vec<String>,
    /// Replicas of new topics [default: as in the source, at most the number of brokers]
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u16).range(1..=1_000))]
    replication_factor: Option<u16>,
    /// Do not copy ACLs
    #[arg(long)]
    skip_acls: bool,
    /// Threads that copy and verify, each with its own connections
    #[arg(long, value_name = "COUNT", default_value_t = 4, value_parser = value_parser!(u16).range(1..=256))]
    jobs: u16,
    /// Show the plan and change nothing
    #[arg(long, group = "mode")]
    dry_run: bool,
    /// Catch up, compare all records with the source, and exit; the topics stay read-only
    #[arg(long, group = "mode")]
    verify: bool,
    /// Wait until the source is idle, finish and verify the copy, and make the topics writable
    #[arg(long, groups = ["mode", "switch"])]
    cutover: bool,
    /// The time for which the cluster that the clients have left must have no new records, and with --cutover no commits
    #[arg(long, value_name = "SECONDS", value_parser = seconds, default_value = "5", requires = "switch")]
    idle: Duration,
    /// With --cutover: do not wait for groups to lose their members
    #[arg(long, requires = "cutover")]
    allow_members: bool,
    /// With --cutover: compare the records of compacted topics only; for use after --verify
    #[arg(long, requires = "cutover")]
    skip_verify: bool,
    #[command(flatten)]
    connect: Connect,
}

impl Migrate {
    pub(crate) fn run(self) -> std::result::Result<(), Failure> {
        self.options.connected_session()?.run().map_err(Failure::new)
    }
}

impl Mirror {
    pub(crate) fn run(self) -> std::result::Result<(), Failure> {
        let options = &self.options;
        let result = if self.fail_over {
            options.connect.connect()?;
            switch::fail_over(&options.planner(false), &mut options.target())
        } else if self.fail_back {
            options.connected_session()?.fail_back(self.allow_producers)
        } else if options.dry_run || options.verify || options.cutover {
            options.connected_session()?.run()
        } else {
            return service::run(options.session(true), self.metrics);
        };
        result.map_err(Failure::new)
    }
}

impl Options {
    fn target(&self) -> Remote {
        Remote::new("target", MIGRATION_TARGET, self.connect.config())
    }

    fn planner(&self, is_standing: bool) -> Planner {
        Planner {
            included: self.topic.clone(),
            excluded: self.exclude.clone(),
            replication_factor: self.replication_factor.map(usize::from),
            is_standing,
            source_cluster: None,
            objections: BTreeMap::new(),
        }
    }

    fn session(&self, is_standing: bool) -> Session<'_> {
        let security = self.from_config.clone().map(|file| file.security).unwrap_or_default();
        let config = ClientConfig { bootstrap: self.from.clone(), security, ..self.connect.config() };
        Session {
            options: self,
            source: Remote::new("source", MIGRATION_SOURCE, config),
            target: self.target(),
            planner: self.planner(is_standing),
            plan: Plan::default(),
            pairs: Vec::new(),
            share: Share::default(),
            copiers: None,
            acls: Acls::default(),
            totals: Arc::default(),
            reporter: Reporter::new(),
            verified: BTreeMap::new(),
            verify_goal: BTreeMap::new(),
            unchanged: None,
        }
    }

    /// Returns the session of a command that fails if a cluster cannot be reached at its start.
    fn connected_session(&self) -> std::result::Result<Session<'_>, Failure> {
        let mut session = self.session(false);
        session.source.driver.connect(self.connect.timeout()).map_err(|error| {
            if error.0.is_empty() {
                Failure::new("source: no broker responded (see --from and --timeout)")
            } else {
                Failure::new(format!("source: {error} (see --from and --from-config)"))
            }
        })?;
        self.connect.connect().map_err(|failure| Failure::new(format!("target: {failure}")))?;
        Ok(session)
    }
}

/// The offsets of every copied partition in the source and, read later, in the target.
type Offsets = Vec<(Bounds, Bounds)>;

/// The state of the source that must not change during a cutover.
#[derive(Clone, PartialEq, Eq)]
struct Snapshot {
    /// The end offset of every copied partition.
    ends: Vec<i64>,
    groups: Vec<Group>,
}

/// The link between the two clusters, and the progress of a migration over it.
struct Session<'a> {
    options: &'a Options,
    source: Remote,
    target: Remote,
    planner: Planner,
    plan: Plan,
    /// The partitions that are being copied. `copiers` has those of `share`.
    pairs: Vec<Pair>,
    share: Share,
    copiers: Option<Copiers>,
    acls: Acls,
    totals: Arc<Totals>,
    reporter: Reporter,
    /// The offset below which each target partition was verified.
    verified: BTreeMap<Partition, i64>,
    /// For `--verify`: the end offset that each source partition had when it was first seen.
    verify_goal: BTreeMap<Partition, i64>,
    /// For `--cutover`: the state of the source, and the time since which it is unchanged.
    unchanged: Option<(Snapshot, Instant)>,
}

fn pause_after(started: Instant, least: Duration) -> Duration {
    (started.elapsed() * PAUSE_FACTOR).clamp(least, PAUSE_MAX)
}

impl Session<'_> {
    fn run(&mut self) -> Result<()> {
        self.retry(Self::show_plan)?;
        if !self.options.dry_run {
            self.copy()?;
        }

        self.retry(Self::check_left_behind)?;
        if self.pairs.is_empty() && self.plan.is_finished() {
            print(["all topics are cut over".to_owned()])?;
        }
        Ok(())
    }

    fn fail_back(&mut self, allows_producers: bool) -> Result<()> {
        if !allows_producers {
            switch::check_idle(&self.planner, &mut self.source, &mut self.target, self.options.idle)?;
        }
        switch::fail_back(&self.planner, &mut self.source, &mut self.target, self.options.dry_run)?;

        // No mirror has seen the revocations of the outage. They cannot be told from ACLs that only this cluster needs.
        let acls = self.retry(Self::read_acls)?;
        let extra = acls.target.difference(&acls.source).map(settings::describe_acl);
        print(extra.map(|acl| {
            format!("the ACL {acl} is only in the target, and stays; if the source has revoked it, do so too")
        }))
    }

    /// Fails if the source has received records since a cutover.
    fn check_left_behind(&mut self) -> Result<()> {
        let result = cutover::check_left_behind(&self.plan, &mut self.source, &mut self.target);
        if let Err(Error::Transient(_)) = result {
            // The source may have deleted a topic.
            let plan = self.planner.plan(&mut self.source, &mut self.target)?;
            self.plan.topics.retain(|topic| plan.topics.iter().any(|it| it.source.id == topic.source.id));
        }
        result
    }

    /// Copies until the verification or the cutover is done, or another process has cut over all topics.
    fn copy(&mut self) -> Result<()> {
        self.reporter = Reporter::new();
        let mut sync_at = Instant::now();

        loop {
            let is_due = sync_at <= Instant::now() || !self.plan.is_prepared();
            let mut started = Instant::now();
            if is_due {
                self.retry(Self::sync)?;
                sync_at = Instant::now() + pause_after(started, SYNC_INTERVAL);
                started = Instant::now();
            }

            if self.plan.is_finished() {
                return Ok(());
            }
            if self.plan.is_prepared() && self.retry(|session| session.poll(is_due))? {
                return Ok(());
            }
            std::thread::sleep(if is_due { POLL_INTERVAL } else { pause_after(started, POLL_INTERVAL) });
        }
    }

    /// Measures the lag and takes the next step of the mode. Returns whether the command is done.
    fn poll(&mut self, is_sync_due: bool) -> Result<bool> {
        let offsets = match self.offsets() {
            Ok(offsets) => offsets,
            Err(error) => {
                // A retry with the same plan would fail forever if a topic was deleted.
                self.sync()?;
                return Err(error);
            }
        };
        self.reporter.show(&offsets, &self.totals);

        if self.options.cutover {
            return self.poll_cutover(&offsets);
        }
        if self.options.verify {
            return self.poll_verify(&offsets);
        }
        if is_sync_due {
            self.follow_groups(&offsets)?;
        }
        Ok(false)
    }

    /// Repeats a step until it has no transient error.
    fn retry<T>(&mut self, mut step: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        let started = Instant::now();
        loop {
            if let Some(failure) = self.totals.failure.get() {
                return Err(failure.clone());
            }
            match step(self) {
                Err(Error::Transient(message)) => warn_if_lasting(started, &message),
                result => return result,
            }

            self.source.pause(RETRY_AFTER);
            self.target.pause(RETRY_AFTER);
        }
    }

    fn read_acls(&mut self) -> Result<Acls> {
        if self.options.skip_acls { Ok(Acls::default()) } else { Acls::read(&mut self.source, &mut self.target) }
    }

    fn topic_table(&mut self, plan: &Plan) -> Result<Table> {
        let partitions: Vec<_> = plan.topics.iter().flat_map(|topic| partitions_of(&topic.source)).collect();
        let mut bounds = self.source.bounds(&partitions)?.into_iter();

        let mut table = Table::new(&["TOPIC", "PARTITIONS", "REPLICAS", "OFFSETS", "ACTION", "CONFIGS"]);
        for topic in &plan.topics {
            let count = topic.source.partitions.len();
            let offsets: i64 = bounds.by_ref().take(count).map(|it| it.end - it.start).sum();
            let action = match topic.state {
                State::Missing => "create",
                State::Empty => "fill",
                State::Copying => "resume",
                State::CutOver => "none (cut over)",
            };
            let configs: Vec<_> = topic.configs.iter().map(|(name, value)| format!("{name}={value}")).collect();
            let name = topic.source.name.clone();
            let replicas = topic.replication_factor.to_string();
            table.row([name, count.to_string(), replicas, offsets.to_string(), action.to_owned(), configs.join(" ")]);
        }
        Ok(table)
    }

    fn show_plan(&mut self) -> Result<()> {
        let plan = self.planner.plan(&mut self.source, &mut self.target)?;
        let names: Vec<_> = plan.topics.iter().map(|topic| &*topic.source.name).collect();
        self.planner.check_selection(&self.source, &names, self.options.cutover || self.options.verify, "")?;

        let acls = self.read_acls()?;
        let settings = Settings::read(&mut self.source)?;
        let groups = groups::read(&mut self.source, &plan.topics.iter().map(|it| &*it.source.name).collect(), false)?;
        let table = self.topic_table(&plan)?;

        let mut omitted: Vec<_> = plan.omitted.iter().cloned().chain(settings::not_copied(&mut self.source)?).collect();
        if self.options.skip_acls {
            omitted.push("ACLs (--skip-acls)".to_owned());
        }
        for group in groups.iter().filter(|group| group.is_share) {
            omitted.push(format!("acknowledgements above the start offsets of share group {}", group.id));
        }

        let summary = format!(
            "also copied: the offsets of {}, {} and, at cutover or by a standing mirror, {} and {}",
            count(groups.len() as u64, "group"),
            count(acls.source.len() as u64, "ACL"),
            count(settings.quotas.len() as u64, "quota"),
            count(settings.configs.len() as u64, "group or client metrics config"),
        );
        show(|out| out.table(&table)).map_err(|failure| Error::Fatal(failure.message))?;

        // Later plans report only new omissions.
        self.plan = plan;
        print([summary].into_iter().chain(omitted.into_iter().map(|it| format!("not copied: {it}"))))
    }

    /// Brings the target's ACLs, topics and configs up to date, and copies the partitions that are ready.
    fn sync(&mut self) -> Result<()> {
        self.replan()?
    }

    /// Like [`Self::sync`]. The inner error is that of a change to the target, which leaves the new plan valid.
    fn replan(&mut self) -> Result<Result<()>> {
        // The plan reads the target last, so it shows a fail-over that took place while the source was away.
        let acls = self.read_acls();
        let plan = self.planner.plan(&mut self.source, &mut self.target)?;
        let applied = if plan.is_finished() { Ok(()) } else { acls.and_then(|acls| self.apply(&plan, acls)) };

        let pairs = plan.pairs();
        let own: Vec<_> = pairs.iter().filter(|pair| self.share.contains(&pair.target)).cloned().collect();
        if self.copiers.as_ref().is_none_or(|copiers| copiers.pairs != own) {
            // The new clients do not ask for topics that were deleted.
            self.source = self.source.duplicate();
            self.target = self.target.duplicate();
            let jobs = self.options.jobs.into();
            let is_standing = self.planner.is_standing;
            let own_count = own.len();
            self.copiers = Some(Copiers::start(&self.source, &mut self.target, own, jobs, is_standing, &self.totals)?);
            if is_standing {
                notice(format_args!("copying {own_count} of {}", count(pairs.len() as u64, "partition")));
            }
        }

        self.pairs = pairs;
        let previous = std::mem::replace(&mut self.plan, plan);
        print(self.plan.omitted.difference(&previous.omitted).map(|it| format!("not copied: {it}")))?;
        Ok(applied)
    }

    fn apply(&mut self, plan: &Plan, mut acls: Acls) -> Result<()> {
        if !self.share.has_metadata() {
            // This instance may have to take over revocations that are not copied yet.
            acls.source.extend(self.acls.source.intersection(&acls.target).cloned());
            self.acls = acls;
            return Ok(());
        }

        // ACLs come first, so that no record is ever readable without them.
        if !plan.is_source_replaced {
            acls.apply(&self.acls, &mut self.target)?;
        }
        self.acls = acls;
        plan.apply(&mut self.target)
    }

    fn source_bounds(&mut self) -> Result<Vec<Bounds>> {
        self.source.bounds(&self.pairs.iter().map(|pair| pair.source.clone()).collect::<Vec<_>>())
    }

    fn offsets(&mut self) -> Result<Offsets> {
        let source = self.source_bounds()?;
        let target = self.target.bounds(&self.pairs.iter().map(|pair| pair.target.clone()).collect::<Vec<_>>())?;
        Ok(source.into_iter().zip(target).collect())
    }

    fn read_groups(&mut self, require_stable: bool) -> Result<Vec<Group>> {
        let topics: BTreeSet<_> = self.pairs.iter().map(|pair| &*pair.source.topic).collect();
        groups::read(&mut self.source, &topics, require_stable)
    }

    /// Copies the group offsets as far as the records are copied, so that they are never out of range.
    fn follow_groups(&mut self, offsets: &Offsets) -> Result<()> {
        let mut groups = self.read_groups(false)?;
        groups.retain(|group| !group.is_share);
        self.write_groups(&groups, offsets, false).map(drop)
    }

    fn write_groups(&mut self, groups: &[Group], offsets: &Offsets, is_final: bool) -> Result<groups::Written> {
        let all = self.pairs.iter().zip(offsets);
        let copies = all.map(|(it, (_, copy))| ((it.target.topic.clone(), it.target.index), *copy)).collect();
        groups::write(&mut self.target, groups, &copies, is_final)
    }

    /// Verifies the partitions that have changed since they were last verified.
    fn verify(&mut self, offsets: &Offsets) -> Result<()> {
        let mut changed = Vec::new();
        for (pair, (_, copy)) in self.pairs.iter().zip(offsets) {
            // Compaction can remove tombstones and markers before they are copied, also after an earlier --verify.
            let is_needed = pair.tombstone_retention_ms.is_some() || !self.options.skip_verify;
            if is_needed && self.verified.get(&pair.target) != Some(&copy.stable) {
                changed.push((pair, copy.stable));
            }
        }
        if changed.is_empty() {
            return Ok(());
        }

        self.reporter.announce(format!("verifying {}", count(changed.len() as u64, "partition")));
        let bytes = verify::verify(&self.source, &self.target, &changed, self.options.jobs.into())?;
        self.verified.extend(changed.iter().map(|(pair, end)| (pair.target.clone(), *end)));
        print([format!("verified {}, {}", count(changed.len() as u64, "partition"), size::show(bytes))])
    }

    /// Verifies once the target is stable up to `verify_goal`. Returns whether it did.
    fn poll_verify(&mut self, offsets: &Offsets) -> Result<bool> {
        let mut undecided = None;
        for (pair, (source, copy)) in self.pairs.iter().zip(offsets) {
            let end = *self.verify_goal.entry(pair.source.clone()).or_insert(source.end);
            if copy.end < end {
                return Ok(false);
            }
            if copy.stable < end {
                undecided = Some(pair.source.clone());
            }
        }

        // Records are compared together with the outcome of their transaction.
        if let Some(partition) = undecided {
            self.check_markers(offsets)?;
            self.reporter.announce(format!("verification is waiting for an open transaction in {partition}"));
            return Ok(false);
        }

        self.verify(offsets)?;
        let offsets = self.offsets()?;
        self.follow_groups(&offsets)?;
        Ok(true)
    }

    /// Returns the reason that the logs do not allow a cutover yet.
    fn unfinished_log(&self, offsets: &Offsets) -> Option<String> {
        for (Pair { source: partition, .. }, (source, copy)) in self.pairs.iter().zip(offsets) {
            if copy.end != source.end || copy.start < source.start {
                return Some("the copy to catch up; the producers must be stopped".to_owned());
            }
            if source.stable < source.end {
                return Some(format!("an open transaction in {partition} of the source; see `corelog txn describe`"));
            }
        }
        None
    }

    /// Fails if a transaction stays open in a complete copy although it has ended in the source.
    fn check_markers(&mut self, offsets: &Offsets) -> Result<()> {
        for (pair, (source, copy)) in self.pairs.iter().zip(offsets) {
            if copy.stable >= copy.end.min(source.stable) {
                continue;
            }

            // The marker may be newer than `offsets`, but it is below the end that the source has now.
            let source = self.source.bounds(std::slice::from_ref(&pair.source))?[0];
            let now = self.target.bounds(std::slice::from_ref(&pair.target))?[0];
            if now.end < source.end || now.start < source.start || now.stable != copy.stable {
                return Err(self.target.transient(format_args!("the offsets of {} are changing", pair.target)));
            }
            return Err(self.source.fatal(format_args!(
                "the marker of a transaction in {} was removed before it was copied; delete the topic from the target \
                 and start again",
                pair.source
            )));
        }
        Ok(())
    }

    /// Returns the state of the source if it is copied completely and has been idle for long enough.
    fn poll_idle_source(&mut self, offsets: &Offsets) -> Result<Option<Snapshot>> {
        if let Some(reason) = self.unfinished_log(offsets) {
            self.reporter.announce_wait(&reason);
            return Ok(None);
        }

        let ends = offsets.iter().map(|(source, _)| source.end).collect();
        let snapshot = Snapshot { ends, groups: self.read_groups(true)? };
        if !self.options.allow_members
            && let Some(group) = snapshot.groups.iter().find(|group| group.has_members)
        {
            self.reporter.announce_wait(&format!("the members of group {} to stop (see --allow-members)", group.id));
            return Ok(None);
        }

        self.unchanged.take_if(|(earlier, _)| *earlier != snapshot);
        let (_, since) = self.unchanged.get_or_insert_with(|| (snapshot.clone(), Instant::now()));
        if since.elapsed() < self.options.idle {
            let idle = humantime::format_duration(self.options.idle);
            self.reporter.announce_wait(&format!("the source to have no new records or commits for {idle}"));
            return Ok(None);
        }
        Ok(Some(snapshot))
    }

    /// Cuts over if the source has been idle for long enough, and returns whether it did.
    fn poll_cutover(&mut self, offsets: &Offsets) -> Result<bool> {
        let Some(snapshot) = self.poll_idle_source(offsets)? else { return Ok(false) };
        self.check_markers(offsets)?;
        self.verify(offsets)?;

        // The source may have gained topics or partitions during the verification.
        let pairs = self.pairs.clone();
        self.sync()?;
        if self.plan.has_offline_groups {
            self.reporter.announce_wait("the offline partitions of the source's __consumer_offsets");
            return Ok(false);
        }
        if self.pairs != pairs || !self.plan.is_prepared() {
            return Ok(false);
        }

        if let Some(group) = self.write_groups(&snapshot.groups, offsets, true)?.in_use {
            let reason =
                format!("the members of group {group} on the target to stop; its offsets differ from the source's");
            self.reporter.announce_wait(&reason);
            return Ok(false);
        }

        // The second pass reads the offsets back.
        let written = self.write_groups(&snapshot.groups, offsets, true)?;
        let acls = self.read_acls()?;
        if written.has_differed || !acls.source.is_subset(&acls.target) {
            self.reporter.announce_wait("the target to return the copied offsets and ACLs");
            return Ok(false);
        }

        // All of the above holds only if the source has not changed meanwhile.
        let ends = self.source_bounds()?.iter().map(|bounds| bounds.end).collect();
        let current = Snapshot { ends, groups: self.read_groups(true)? };
        if current != snapshot {
            return Ok(false);
        }

        self.cut_over(&snapshot, &acls)?;
        Ok(true)
    }

    /// Copies the remaining settings, makes the topics writable, and prints the result.
    fn cut_over(&mut self, snapshot: &Snapshot, acls: &Acls) -> Result<()> {
        let omitted = Settings::read(&mut self.source)?.apply(&mut self.target)?;
        let now_ms = logs::now_ms();
        let topics = self.retry(|session| session.plan.cut_over(&mut session.target, &snapshot.ends, now_ms))?;
        self.copiers = None;
        self.reporter.clear();

        let extra = acls.target.difference(&acls.source).count() as u64;
        if extra > 0 {
            notice(format_args!(
                "the target has {} that the source does not; see `corelog acl list`",
                count(extra, "ACL")
            ));
        }

        let topics = count(topics as u64, "topic");
        let groups = count(snapshot.groups.len() as u64, "group");
        print(omitted.into_iter().map(|it| format!("not copied: {it}")))?;
        print([format!("cut over {topics} and {groups}; start the clients with {}", self.options.connect.addresses())])
    }
}
