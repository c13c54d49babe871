//! `corelog migrate`: copies a live Kafka cluster into Corelog with identical offsets.
//!
//! Invariants:
//! - The source gets only requests that read.
//! - The target is not changed before a whole plan has passed its checks.
//! - All state is in the target and every step is idempotent, so the command can be killed and run again at any time.
//! - Making the topics writable is the last change of a cutover.
//! - The command succeeds only if no selected topic has received records in the source since its cutover.

mod copy;
mod cutover;
mod groups;
mod remote;
mod settings;
mod topics;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use corelog_client::address::Address;
use corelog_client::client::ClientConfig;
use corelog_client::log_copy::Partition;

use crate::connect::{CommandConfig, Connect, seconds};
use crate::denial::{MIGRATION_SOURCE, MIGRATION_TARGET};
use crate::exit::{CLIENT_HELP, Failure};
use crate::output::{Progress, Table, count, notice, show};
use crate::size;
use copy::{Copiers, Totals};
use groups::Group;
use remote::{Bounds, Error, RETRY_AFTER, Remote, Result, warn_if_lasting};
use settings::{Acls, Settings};
use topics::{Pair, Plan, Planner, State, partitions_of};

/// The least time between two comparisons of topics, ACLs and group offsets.
const SYNC_INTERVAL: Duration = Duration::from_secs(2);
/// The least time between two measurements of the lag.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A periodic step pauses for this multiple of its duration, which limits the load on a large source.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// The time between progress lines if stderr is not a terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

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
    #[arg(long, group = "mode")]
    cutover: bool,
    /// With --cutover: the time for which the source must have no new records or commits
    #[arg(long, value_name = "SECONDS", value_parser = seconds, default_value = "5", requires = "cutover")]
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
        let security = self.from_config.clone().map(|file| file.security).unwrap_or_default();
        let config = ClientConfig { bootstrap: self.from.clone(), security, ..self.connect.config() };
        let mut source = Remote::new("source", MIGRATION_SOURCE, config);
        source.driver.connect(self.connect.timeout()).map_err(|error| match error.0.is_empty() {
            true => Failure::new("source: no broker responded (see --from and --timeout)"),
            false => Failure::new(format!("source: {error} (see --from and --from-config)")),
        })?;
        self.connect.connect().map_err(|failure| Failure::new(format!("target: {failure}")))?;
        let planner = Planner {
            included: self.topic.clone(),
            excluded: self.exclude.clone(),
            replication_factor: self.replication_factor.map(usize::from),
            objections: BTreeMap::new(),
        };
        let mut migration = Migration {
            options: &self,
            source,
            target: Remote::new("target", MIGRATION_TARGET, self.connect.config()),
            planner,
            plan: Plan::default(),
            pairs: Vec::new(),
            copiers: None,
            acls: Acls::default(),
            totals: Arc::default(),
            reporter: Reporter::new(),
            verified: BTreeMap::new(),
        };
        migration.run().map_err(Failure::new)
    }
}

/// The offsets of every copied partition in the source and, read later, in the target.
type Offsets = Vec<(Bounds, Bounds)>;

/// The state of the source that must not change during a cutover: the end offsets and the groups.
type Snapshot = (Vec<i64>, Vec<Group>);

struct Migration<'a> {
    options: &'a Migrate,
    source: Remote,
    target: Remote,
    planner: Planner,
    plan: Plan,
    /// The partitions that `copiers` copies.
    pairs: Vec<Pair>,
    copiers: Option<Copiers>,
    acls: Acls,
    totals: Arc<Totals>,
    reporter: Reporter,
    /// The offset below which each target partition was verified.
    verified: BTreeMap<Partition, i64>,
}

fn print(lines: impl IntoIterator<Item = String>) -> Result<()> {
    show(|out| lines.into_iter().try_for_each(|line| out.line(line))).map_err(|failure| Error::Fatal(failure.message))
}

fn pause_after(started: Instant, least: Duration) -> Duration {
    (started.elapsed() * PAUSE_FACTOR).clamp(least, PAUSE_MAX)
}

impl Migration<'_> {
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
        let mut goal = None;
        let mut quiet = None;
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
            let is_done = self.plan.is_prepared()
                && self.retry(|it| {
                    let offsets = it.offsets().or_else(|error| it.sync().and(Err(error)))?;
                    it.reporter.show(&offsets, &it.totals);
                    if it.options.cutover {
                        return it.poll_cutover(&offsets, &mut quiet);
                    }
                    if it.options.verify {
                        return it.poll_verify(&offsets, &mut goal);
                    }
                    if is_due {
                        it.follow_groups(&offsets)?;
                    }
                    Ok(false)
                })?;
            if is_done {
                return Ok(());
            }
            std::thread::sleep(if is_due { POLL_INTERVAL } else { pause_after(started, POLL_INTERVAL) });
        }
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

    fn show_plan(&mut self) -> Result<()> {
        let plan = self.planner.plan(&mut self.source, &mut self.target)?;
        // While following, a pattern may be meant for topics that are created later.
        let needs_topics = self.options.cutover || self.options.verify;
        let is_unused = |pattern: &&String| !plan.topics.iter().any(|it| topics::matches(pattern, &it.source.name));
        if let Some(name) = self.options.topic.iter().filter(is_unused).find(|it| needs_topics || !it.ends_with('*')) {
            return Err(self.source.fatal(format_args!("topic {name} does not exist, or is internal or excluded")));
        }
        if needs_topics && plan.topics.is_empty() {
            return Err(self.source.fatal("it has no topics, or all are internal or excluded"));
        }
        let acls = self.read_acls()?;
        let settings = Settings::read(&mut self.source)?;
        let groups = groups::read(&mut self.source, &plan.topics.iter().map(|it| &*it.source.name).collect(), false)?;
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
        let mut omitted: Vec<_> = plan.omitted.iter().cloned().chain(settings::not_copied(&mut self.source)?).collect();
        omitted.extend(self.options.skip_acls.then(|| "ACLs (--skip-acls)".to_owned()));
        let shares = groups.iter().filter(|group| group.is_share);
        omitted.extend(shares.map(|it| format!("acknowledgements above the start offsets of share group {}", it.id)));
        let summary = format!(
            "also copied: the offsets of {}, {} and, at cutover, {} and {}",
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
        let plan = self.planner.plan(&mut self.source, &mut self.target)?;
        if !plan.is_finished() {
            // ACLs come first, so that no record is ever readable without them.
            let acls = self.read_acls()?;
            acls.apply(&self.acls, &mut self.target)?;
            self.acls = acls;
            plan.apply(&mut self.target)?;
        }
        let pairs = plan.pairs();
        if pairs != self.pairs {
            // The new clients do not ask for topics that were deleted.
            self.source = self.source.duplicate();
            self.target = self.target.duplicate();
            let jobs = self.options.jobs.into();
            self.copiers = Some(Copiers::start(&self.source, &mut self.target, &pairs, jobs, &self.totals)?);
            self.pairs = pairs;
        }
        let previous = std::mem::replace(&mut self.plan, plan);
        print(self.plan.omitted.difference(&previous.omitted).map(|it| format!("not copied: {it}")))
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
        let all = self.pairs.iter().zip(offsets).map(|(pair, (_, copy))| (pair, copy.stable));
        // Compaction can remove tombstones and markers before they are copied, also after an earlier --verify.
        let all = all.filter(|(pair, _)| pair.is_compacted || !self.options.skip_verify);
        let changed: Vec<_> = all.filter(|(pair, end)| self.verified.get(&pair.target) != Some(end)).collect();
        if changed.is_empty() {
            return Ok(());
        }
        self.reporter.announce(format!("verifying {}", count(changed.len() as u64, "partition")));
        let bytes = verify::verify(&self.source, &self.target, &changed, self.options.jobs.into())?;
        self.verified.extend(changed.iter().map(|(pair, end)| (pair.target.clone(), *end)));
        print([format!("verified {}, {}", count(changed.len() as u64, "partition"), size::show(bytes))])
    }

    /// Verifies once the target is stable up to `goal`, the source's end offsets at the first call. Returns whether it
    /// did.
    fn poll_verify(&mut self, offsets: &Offsets, goal: &mut Option<BTreeMap<Partition, i64>>) -> Result<bool> {
        let goal = goal.get_or_insert_default();
        let mut undecided = None;
        for (pair, (source, copy)) in self.pairs.iter().zip(offsets) {
            let end = *goal.entry(pair.source.clone()).or_insert(source.end);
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
        self.follow_groups(&offsets).map(|()| true)
    }

    /// Returns the reason that the logs do not allow a cutover yet.
    fn unfinished_log(&self, offsets: &Offsets) -> Option<String> {
        self.pairs.iter().zip(offsets).find_map(|(Pair { source: partition, .. }, (source, copy))| {
            if copy.end != source.end || copy.start < source.start {
                Some("the copy to catch up; the producers must be stopped".to_owned())
            } else {
                (source.stable < source.end)
                    .then(|| format!("an open transaction in {partition} of the source; see `corelog txn describe`"))
            }
        })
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

    /// Cuts over if the source has been idle for long enough, and returns whether it did. `quiet` is the state of the
    /// source and the time since which it is unchanged.
    fn poll_cutover(&mut self, offsets: &Offsets, quiet: &mut Option<(Snapshot, Instant)>) -> Result<bool> {
        let ends = |bounds: &mut dyn Iterator<Item = Bounds>| bounds.map(|it| it.end).collect::<Vec<_>>();
        if let Some(reason) = self.unfinished_log(offsets) {
            return Ok(self.reporter.wait_for(reason));
        }
        let snapshot = (ends(&mut offsets.iter().map(|(source, _)| *source)), self.read_groups(true)?);
        if let Some(group) = snapshot.1.iter().find(|group| group.has_members && !self.options.allow_members) {
            return Ok(self
                .reporter
                .wait_for(format!("the members of group {} to stop (see --allow-members)", group.id)));
        }
        quiet.take_if(|(earlier, _)| *earlier != snapshot);
        if quiet.get_or_insert_with(|| (snapshot.clone(), Instant::now())).1.elapsed() < self.options.idle {
            let idle = humantime::format_duration(self.options.idle);
            return Ok(self.reporter.wait_for(format!("the source to have no new records or commits for {idle}")));
        }
        self.check_markers(offsets)?;
        self.verify(offsets)?;
        let pairs = self.pairs.clone();
        self.sync()?;
        if self.plan.has_offline_groups {
            return Ok(self.reporter.wait_for("the offline partitions of the source's __consumer_offsets".to_owned()));
        }
        if self.pairs != pairs || !self.plan.is_prepared() {
            return Ok(false);
        }
        if let Some(group) = self.write_groups(&snapshot.1, offsets, true)?.in_use {
            let reason =
                format!("the members of group {group} on the target to stop; its offsets differ from the source's");
            return Ok(self.reporter.wait_for(reason));
        }
        // The second pass reads the offsets back.
        let written = self.write_groups(&snapshot.1, offsets, true)?;
        let acls = self.read_acls()?;
        if written.has_differed || !acls.source.is_subset(&acls.target) {
            return Ok(self.reporter.wait_for("the target to return the copied offsets and ACLs".to_owned()));
        }
        if snapshot != (ends(&mut self.source_bounds()?.into_iter()), self.read_groups(true)?) {
            return Ok(false);
        }
        let omitted = Settings::read(&mut self.source)?.apply(&mut self.target)?;
        let topics = self.retry(|it| it.plan.cut_over(&mut it.target, &snapshot.0))?;
        self.copiers = None;
        self.reporter.progress.clear();

        let extra = acls.target.difference(&acls.source).count() as u64;
        if extra > 0 {
            notice(format_args!(
                "the target has {} that the source does not; see `corelog acl list`",
                count(extra, "ACL")
            ));
        }
        let topics = count(topics as u64, "topic");
        let groups = count(snapshot.1.len() as u64, "group");
        print(omitted.into_iter().map(|it| format!("not copied: {it}")))?;
        print([format!(
            "cut over {topics} and {groups}; start the clients with {}",
            self.options.connect.addresses()
        )])?;
        Ok(true)
    }
}

/// Shows progress on stderr: one updated line on a terminal, and otherwise a line from time to time.
struct Reporter {
    progress: Progress,
    started: Instant,
    has_caught_up: bool,
    /// The time and byte count at which the rate was last measured.
    sample: (Instant, u64),
    bytes_per_second: u64,
    /// The announcements of the last interval.
    announced: BTreeMap<String, Instant>,
}

impl Reporter {
    fn new() -> Self {
        let started = Instant::now();
        let announced = BTreeMap::new();
        Self {
            progress: Progress::new(true),
            started,
            has_caught_up: false,
            sample: (started, 0),
            bytes_per_second: 0,
            announced,
        }
    }

    fn show(&mut self, offsets: &Offsets, totals: &Totals) {
        let lags = || offsets.iter().map(|(source, copy)| (source.end - copy.end.max(source.start)).max(0) as u64);
        let bytes = totals.bytes.load(Ordering::Relaxed);
        let is_terminal = std::io::stderr().is_terminal();
        let elapsed = self.sample.0.elapsed();
        let is_sampled = elapsed >= if is_terminal { Duration::from_secs(1) } else { REPORT_INTERVAL };
        if is_sampled {
            self.bytes_per_second = ((bytes - self.sample.1) as f64 / elapsed.as_secs_f64()) as u64;
            self.sample = (Instant::now(), bytes);
        }
        let copied = size::show(bytes);
        let rate = size::show(self.bytes_per_second);
        let lag = lags().sum::<u64>();
        let lagging = lags().filter(|lag| *lag > 0).count();
        let all = offsets.len();
        let line = format!("copied {copied}, {rate}/s; lag {} in {lagging} of {all} partitions", count(lag, "offset"));
        if is_sampled && !is_terminal {
            notice(&line);
        }
        self.progress.show(|_| line);
        if lag == 0 && !std::mem::replace(&mut self.has_caught_up, true) {
            self.announce(format!("caught up after {:.2} s", self.started.elapsed().as_secs_f64()));
        }
    }

    /// Prints a message unless it was printed recently.
    fn announce(&mut self, message: String) {
        self.announced.retain(|_, at| at.elapsed() < 6 * REPORT_INTERVAL);
        if !self.announced.contains_key(&message) {
            self.progress.suspend(|| notice(&message));
            self.announced.insert(message, Instant::now());
        }
    }

    /// Announces the reason that the cutover is postponed, and returns false.
    fn wait_for(&mut self, reason: String) -> bool {
        self.announce(format!("cutover is waiting for {reason}"));
        false
    }
}
