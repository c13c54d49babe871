//! From Kafka to Corelog.

use std::collections::{BTreeMap, BTreeSet};

use corelog_base::config::{BrokerConfig, CLUSTER_ID_KEY};
use corelog_base::io::Disk;
use corelog_base::types::Offset;
use corelog_metadata::ids::{BrokerId, ClusterId, DirectoryId, Incarnation, TopicId};
use corelog_metadata::quorum::Membership;
use corelog_metadata::{BrokerEndpoint, BrokerImage, MetadataImage};
use corelog_storage::checkpoint::PartitionCheckpoint;
use corelog_storage::paths;
use corelog_storage::recovery::{Recovery, import};
use corelog_storage::superblock::NewDirectory;

use crate::agreement::{Agreement, Decision, Report};
use crate::cluster::{ELR_VERSION, METADATA_VERSION, Topic, Voter};
use crate::files::join;
use crate::meta_properties::{self, MetaProperties};
use crate::partition::{self, Rewrite, Source, read_checkpoint_file};
use crate::plan::Operation;
use crate::{Cluster, Directories, Error, Files, Findings, Plan, configs, kraft};

/// The directory, in each of Kafka's, that keeps everything that Corelog does not use.
pub const KAFKA_DIR: &str = "kafka";

const CLEAN_SHUTDOWN_FILE: &str = ".kafka_cleanshutdown";
pub(crate) const LOG_START_FILE: &str = "log-start-offset-checkpoint";
pub(crate) const HIGH_WATERMARK_FILE: &str = "replication-offset-checkpoint";
pub(crate) const RECOVERY_POINT_FILE: &str = "recovery-point-offset-checkpoint";
pub(crate) const CLEANER_FILE: &str = "cleaner-offset-checkpoint";
/// Kafka's files in the root of a directory, other than `meta.properties` and its lock.
const ROOT_FILES: [&str; 6] = [
    CLEAN_SHUTDOWN_FILE,
    LOG_START_FILE,
    HIGH_WATERMARK_FILE,
    RECOVERY_POINT_FILE,
    CLEANER_FILE,
    "bootstrap.checkpoint",
];

/// The level of `metadata.version` in Kafka 4.4.
const METADATA_VERSION_MAX: i16 = 33;

/// How often a partition is examined before an error counts. A running Kafka replaces and removes segments.
const CHECK_ATTEMPTS: usize = 3;

/// The facts about a node that are not in its directories.
pub trait Host {
    /// Returns the free bytes in a log directory, less those that Corelog's journals will take.
    fn spare_bytes(&self, dir: &str) -> u64;

    /// Loads the key stores and trust stores of a configuration.
    ///
    /// # Errors
    /// The reason why one is unusable.
    fn check_tls(&self, config: BrokerConfig) -> Result<(), String>;
}

/// A node of Kafka.
pub struct KafkaNode<'a> {
    host: &'a dyn Host,
    config: &'a BrokerConfig,
    directories: &'a Directories,
    cluster_id: String,
    directory_id: [u8; 16],
    /// Its own copy of the metadata.
    cluster: Cluster,
}

/// The changes that adopt a node.
struct Changes {
    set_aside: Vec<Operation>,
    arrange: Vec<Operation>,
    logs: Vec<Vec<u8>>,
    notes: Vec<String>,
}

impl<'a> KafkaNode<'a> {
    /// Reads the identity and the metadata of a node.
    ///
    /// # Errors
    /// [`Error::Blocked`] if the directories do not belong together or to this configuration, or the metadata is unreadable.
    pub fn read(
        files: &mut Files<'_>,
        host: &'a dyn Host,
        config: &'a BrokerConfig,
        directories: &'a Directories,
    ) -> Result<Self, Error> {
        let first = MetaProperties::read(files, &directories.metadata)?;
        for dir in directories.all() {
            let found = MetaProperties::read(files, dir)?;
            if found.node_id != config.node_id {
                return Err(Error::blocked(format!("{dir} belongs to node {}, not {}", found.node_id, config.node_id)));
            }
            if found.cluster_id != first.cluster_id
                || config.cluster_id.chosen.as_deref().is_some_and(|id| id != found.cluster_id)
            {
                return Err(Error::blocked(format!("{dir} belongs to another cluster, {}", found.cluster_id)));
            }
        }

        let mut cluster = kraft::read(files, &directories.metadata)?;
        if cluster.kafka_features.is_empty() {
            let dir = &directories.metadata;
            return Err(Error::blocked(format!(
                "{dir} has no metadata; check metadata.log.dir, start Kafka once, or migrate it from ZooKeeper first"
            )));
        }
        if cluster.voters.is_empty() {
            let voters = config.cluster.as_ref().map_or(vec![BrokerId(config.node_id)], |it| it.static_voters.clone());
            cluster.voters = voters.iter().map(|id| Voter { id: id.0, address: None }).collect();
        }
        if config.cluster.is_none() && cluster.members().iter().any(|id| *id != config.node_id) {
            return Err(Error::blocked("the metadata has other nodes, but the configuration is that of a single one"));
        }

        // The id must be the same in each attempt, and differ between nodes.
        let derived = || (1 << 64 | u128::from(config.node_id.unsigned_abs())).to_be_bytes();
        let directory_id = first.directory_id.map_or_else(derived, |id| id.0);
        Ok(Self { host, config, directories, cluster_id: first.cluster_id, directory_id, cluster })
    }

    /// Describes the node in one line.
    pub fn summary(&self) -> String {
        let partitions = self.cluster.topics.iter().flat_map(|topic| &topic.partitions);
        let replicas = partitions.filter(|it| it.replicas.contains(&self.config.node_id)).count();
        format!(
            "node {} of cluster {}, with {replicas} replicas; nodes {:?} must be adopted together",
            self.config.node_id,
            self.cluster_id,
            self.cluster.members().into_iter().collect::<Vec<_>>()
        )
    }

    /// Examines the node against its own metadata, as far as that is possible while Kafka runs.
    ///
    /// # Errors
    /// An I/O error.
    pub fn check(&self, files: &mut Files<'_>) -> Result<Findings, Error> {
        let mut findings = self.check_metadata(&self.cluster)?;
        let mut rewrites: BTreeMap<&str, Vec<Rewrite>> = BTreeMap::new();
        for (dir, source) in self.find_replicas(files, &self.cluster, &mut findings)? {
            let mut result = partition::check(files, &source);
            for _ in 1..CHECK_ATTEMPTS {
                result = result.or_else(|_| partition::check(files, &source));
            }
            rewrites.entry(dir).or_default().extend(findings.collect(result)?.into_iter().flatten());
        }
        self.check_rewrites(&rewrites, &mut findings);
        Ok(findings)
    }

    /// Announces the segments that are rewritten in each log directory, and checks that there is space for them.
    fn check_rewrites(&self, rewrites: &BTreeMap<&str, Vec<Rewrite>>, findings: &mut Findings) {
        let mebibytes = |bytes: u64| bytes.div_ceil(1 << 20);
        for (dir, rewrites) in rewrites {
            let Some(largest) = rewrites.iter().map(|it| it.before).max() else { continue };
            findings.changes.push(format!(
                "{} segments in {dir} ({} MiB) have an old message format or unusable leader epochs, and are rewritten",
                rewrites.len(),
                mebibytes(rewrites.iter().map(|it| it.before).sum())
            ));

            // One segment at a time exists twice.
            let needed = largest + rewrites.iter().map(|it| it.after.saturating_sub(it.before)).sum::<u64>();
            let missing = needed.saturating_sub(self.host.spare_bytes(dir));
            if missing > 0 {
                findings
                    .blockers
                    .push(format!("{dir} lacks the space to rewrite segments; free {} MiB", mebibytes(missing)));
            }
        }
    }

    /// Waits until the cluster has agreed on its adoption, and stores this node's plan. Returns it with the behaviour that changes.
    ///
    /// # Errors
    /// [`Error::Blocked`], or an I/O error.
    pub fn plan(
        &self,
        files: &mut Files<'_>,
        agreement: &mut Agreement<'_>,
        shards: u32,
    ) -> Result<(Plan, Vec<String>), Error> {
        let now_ms = agreement.participant.now_ms;
        let (decision, changes) =
            agreement.run(&self.cluster_id, &self.cluster, |it| self.examine(files, it, now_ms))?;

        let plan = Plan {
            decision,
            node: self.config.node_id,
            directories: self.directories.all().cloned().collect(),
            set_aside: changes.set_aside,
            arrange: changes.arrange,
            directory_id: self.directory_id,
            shards,
            logs: changes.logs,
            meta_properties: Vec::new(),
        };
        plan.store(files)?;
        Ok((plan, changes.notes))
    }

    fn check_metadata(&self, cluster: &Cluster) -> Result<Findings, Error> {
        let mut findings = Findings::default();
        if let Some(level) = cluster.kafka_features.get(METADATA_VERSION).filter(|it| **it > METADATA_VERSION_MAX) {
            findings.blockers.push(format!("{METADATA_VERSION} {level} is newer than Kafka 4.4"));
        }

        let Some(image) = findings.collect(cluster.to_image(Vec::new(), 1, |_, _| None))? else { return Ok(findings) };
        let config = configs::check(self.config, cluster, &image, &mut findings);

        // In place of an unusable dynamic store, the broker would keep that of the file, which may trust more clients.
        if let Err(problem) = self.host.check_tls(config) {
            findings
                .blockers
                .push(format!("Corelog cannot use the TLS settings, including the dynamic ones: {problem}"));
        }
        for Topic { name, .. } in cluster.topics.iter().filter(|topic| topic.is_tiered) {
            findings.blockers.push(format!("topic {name} uses Kafka's tiered storage, which Corelog cannot read"));
        }

        if cluster.is_kafka_3() {
            let change = "old API versions and message formats are refused, as in Kafka 4 (KIP-896), so clients from before \
                Kafka 2.1 may fail; Kafka's metric DeprecatedRequestsPerSec names them";
            findings.changes.push(change.to_owned());
        }
        if !cluster.kafka_features.contains_key(ELR_VERSION) {
            let change = "min.insync.replicas becomes a cluster-wide dynamic config, as in Kafka 4.1";
            findings
                .changes
                .push(format!("{change}, with the highest of the brokers' values unless it is one already"));
        }

        for feature in ["group.version", "share.version", "streams.version", "transaction.version"] {
            if !cluster.kafka_features.contains_key(feature) {
                findings.changes.push(format!("{feature} is 0 in Kafka, and Corelog enables that feature"));
            }
        }
        Ok(findings)
    }

    /// Returns this node's replicas, each with its log directory.
    fn find_replicas(
        &self,
        files: &mut Files<'_>,
        cluster: &Cluster,
        findings: &mut Findings,
    ) -> Result<Vec<(&'a str, Source)>, Error> {
        let mut replicas = Vec::new();
        for dir in &self.directories.logs {
            let sources = self.find_partitions(files, dir, cluster, findings)?;
            replicas.extend(sources.into_iter().map(|source| (dir.as_str(), source)));
        }

        // Such a replica would count as empty, and could lead. Any other is copied again.
        let found: BTreeSet<_> = replicas.iter().map(|(_, source)| (source.topic_id, source.index)).collect();
        let mut missing = Vec::new();
        for topic in &cluster.topics {
            for (index, partition) in (0..).zip(&topic.partitions) {
                if partition.eligible().contains(&self.config.node_id) && !found.contains(&(topic.id, index)) {
                    missing.push(format!("{}-{index}", topic.name));
                }
            }
        }
        if let Some(first) = missing.first() {
            findings.blockers.push(format!(
                "in-sync replicas are missing ({}, such as {first}); check log.dirs, or run Kafka until it has them",
                missing.len()
            ));
        }
        Ok(replicas)
    }

    /// Returns the directories in `dir` that hold this node's replicas. Kafka would set the others aside too.
    fn find_partitions(
        &self,
        files: &mut Files<'_>,
        dir: &str,
        cluster: &Cluster,
        findings: &mut Findings,
    ) -> Result<Vec<Source>, Error> {
        let entries = files.list(dir)?;
        let is_clean = entries.iter().any(|entry| entry.name == CLEAN_SHUTDOWN_FILE);
        let [log_starts, high_watermarks, recovery_points, first_dirty] =
            [LOG_START_FILE, HIGH_WATERMARK_FILE, RECOVERY_POINT_FILE, CLEANER_FILE]
                .map(|name| read_offsets(files, &join(dir, name)));
        let [log_starts, high_watermarks, recovery_points, first_dirty] =
            [log_starts?, high_watermarks?, recovery_points?, first_dirty?];
        let topics: BTreeMap<&str, &Topic> = cluster.topics.iter().map(|topic| (topic.name.as_str(), topic)).collect();

        let mut sources = Vec::new();
        for name in entries.into_iter().filter(|entry| entry.is_dir).map(|entry| entry.name) {
            let path = join(dir, &name);
            if name == KAFKA_DIR || name.ends_with("-future") {
                findings
                    .blockers
                    .push(format!("{path} is not a partition, or an unfinished move between log directories"));
                continue;
            }
            if name == kraft::DIR || name.ends_with("-delete") {
                continue;
            }
            let Some((topic, Ok(index))) = name.rsplit_once('-').map(|(topic, index)| (topic, index.parse::<usize>()))
            else {
                findings.changes.push(format!("{path} is not a partition, and is moved to {KAFKA_DIR}/"));
                continue;
            };

            let metadata = files.read_text(&join(&path, partition::METADATA_FILE))?.unwrap_or_default();
            let id = metadata.lines().find_map(|line| line.strip_prefix("topic_id:")?.trim().parse::<TopicId>().ok());
            let is_assigned = |topic: &&&Topic| {
                topic.partitions.get(index).is_some_and(|it| it.replicas.contains(&self.config.node_id))
            };
            let topic = topics.get(topic).filter(is_assigned);
            if topic.is_some() && id.is_none() {
                findings.blockers.push(format!("{path}/{} is missing or damaged", partition::METADATA_FILE));
                continue;
            }
            let Some(topic) = topic.filter(|topic| id == Some(TopicId(topic.id))) else {
                findings.changes.push(format!("{path} is not assigned to this node, and is moved to {KAFKA_DIR}/"));
                continue;
            };

            let offset = |offsets: &BTreeMap<String, Offset>| offsets.get(&name).copied().unwrap_or_default();
            sources.push(Source {
                dir: path,
                topic: topic.name.clone(),
                topic_id: topic.id,
                index: index as i32,
                is_compacted: self.config.topic_defaults.with_stored(&topic.configs).0.cleanup_policy.compact,
                log_start: offset(&log_starts),
                high_watermark: offset(&high_watermarks),
                first_dirty: offset(&first_dirty),
                recovery_point: if is_clean { None } else { Some(offset(&recovery_points)) },
            });
        }
        Ok(sources)
    }

    fn examine(&self, files: &mut Files<'_>, cluster: &Cluster, now_ms: i64) -> Result<(Report, Changes), Error> {
        let mut findings = self.check_metadata(cluster)?;
        let mut report = Report::new(self.config, self.directory_id, self.cluster.position);
        let mut changes = Changes { set_aside: Vec::new(), arrange: Vec::new(), logs: Vec::new(), notes: Vec::new() };

        for dir in self.directories.all() {
            let aside = join(dir, KAFKA_DIR);
            changes.set_aside.push(Operation::CreateDir(aside.clone()));
            for entry in files.list(dir)?.into_iter().filter(|it| it.is_dir || ROOT_FILES.contains(&it.name.as_str())) {
                changes.set_aside.push(Operation::Rename(join(dir, &entry.name), join(&aside, &entry.name)));
            }

            let original = files.read(&join(dir, meta_properties::FILE))?.unwrap_or_default();
            changes.set_aside.push(Operation::Write(join(&aside, meta_properties::FILE), original));
        }

        let mut rewrites: BTreeMap<&str, Vec<Rewrite>> = BTreeMap::new();
        for (dir, source) in self.find_replicas(files, cluster, &mut findings)? {
            let name = format!("{}-{}", source.topic, source.index);
            let target = join(dir, paths::partition_dir(&source.topic, source.index));
            let Some(scanned) = findings.collect(partition::scan(files, &source, &target, now_ms))? else { continue };
            if report.logs.insert((source.topic_id, source.index), scanned.end).is_some() {
                findings.blockers.push(format!("{name} is in more than one log directory"));
            }

            changes.arrange.push(Operation::Rename(join(&join(dir, KAFKA_DIR), name), target));
            changes.arrange.extend(scanned.repairs);
            changes.logs.push(scanned.state.encode().into());
            rewrites.entry(dir).or_default().extend(scanned.rewrites);
        }
        self.check_rewrites(&rewrites, &mut findings);

        changes.notes = findings.into_changes()?;
        Ok((report, changes))
    }
}

/// Reads a checkpoint file with an offset for each partition, by the name of its directory.
fn read_offsets(files: &mut Files<'_>, path: &str) -> Result<BTreeMap<String, Offset>, Error> {
    let entry = |fields: Vec<String>| match &fields[..] {
        [topic, index, offset] => Some((format!("{topic}-{index}"), Offset(offset.parse().ok()?))),
        _ => None,
    };
    Ok(read_checkpoint_file(files, path)?.into_iter().filter_map(entry).collect())
}

/// Returns whether the plan of an interrupted adoption may be applied. If not, Kafka may have run since, and the node must be examined again.
///
/// # Errors
/// An I/O error.
pub fn is_resumable(files: &mut Files<'_>, plan: &Plan) -> Result<bool, Error> {
    Ok(!plan.is_unfenced(files)?)
}

/// Gives `config` Kafka's cluster id. Returns Corelog's internal id of the cluster, and its founding id.
///
/// # Errors
/// [`Error::Blocked`] if Corelog cannot have that id.
pub fn adopt_cluster_id(config: &mut BrokerConfig, decision: &Decision) -> Result<(ClusterId, u128), Error> {
    config.set(CLUSTER_ID_KEY, &decision.cluster_id).map_err(|error| Error::blocked(error.to_string()))?;

    let [mut random, founding] = decision.random;
    random[0] &= 0x7f;
    Ok((config.cluster_id.generate(random), u128::from_be_bytes(founding)))
}

/// Writes the superblock, the metadata and the checkpoints to the data directory `disk`, between [`Plan::set_aside`] and
/// [`Plan::finish`]. It replaces those of an earlier attempt.
///
/// # Errors
/// An I/O error, such as a lack of space for the journals.
pub fn create_data_directory(disk: &mut dyn Disk, config: &BrokerConfig, plan: &Plan) -> Result<(), Error> {
    let decision = &plan.decision;
    let mut config = config.clone();
    let (cluster_id, _) = adopt_cluster_id(&mut config, decision)?;
    let image = first_image(decision)?;

    // A voter that was left out could return with any directory, so it must join like a new node.
    let voters = decision.cluster.voters.iter().map(|voter| voter.id).filter(|id| decision.reports.contains_key(id));
    let membership = Membership::from_voters(voters.map(BrokerId));

    let new = NewDirectory {
        node_id: plan.node,
        shards: plan.shards,
        journal_file_len: config.journal.file_bytes,
        metadata_file_len: config.journal.metadata_file_bytes,
        cluster_id: cluster_id.0,
        directory_id: plan.directory_id,
        has_joined: membership.role(BrokerId(plan.node)).is_none(),
    };
    let logs: Result<Vec<_>, _> = plan.logs.iter().map(|state| PartitionCheckpoint::decode(state)).collect();
    let logs = logs.map_err(|error| Error::damaged("the plan", error))?;

    let mut recovery = Recovery::new(disk, &config, decision.decided_ms, false);
    let superblock = import(&mut recovery, &config, new, image.offset().0, logs).map_err(Error::Storage)?;
    let contents = superblock.contents();
    assert_eq!(Incarnation(contents.incarnation), FIRST_INCARNATION);
    Ok(corelog_control::metadata::write_first_snapshot(
        recovery.disk,
        &mut recovery.ids,
        contents,
        &image,
        &membership,
    )?)
}

/// The import counts as a run that has ended cleanly, so that the next one keeps the replicas and their eligibility.
const FIRST_INCARNATION: Incarnation = Incarnation(1);

fn first_image(decision: &Decision) -> Result<MetadataImage, Error> {
    let broker = |report: &Report| BrokerImage {
        id: BrokerId(report.node),
        incarnation: FIRST_INCARNATION,
        // A fenced broker is not advertised, and its first registration replaces this.
        endpoints: vec![BrokerEndpoint::plaintext("localhost".to_owned(), 9092)],
        directory_id: DirectoryId(report.directory_id),
        shard_count: 1,
        is_fenced: true,
        ..BrokerImage::default()
    };
    let brokers = || decision.reports.values().filter(|report| report.is_broker);

    // Otherwise the controller's value would become the cluster's, and a dedicated controller of Kafka 3.9 often has none.
    let min_isr = brokers().map(|report| report.min_isr).max().unwrap_or(1);

    let mut cluster = decision.cluster.clone();
    configs::drop_unsupported(&mut cluster)?;
    cluster.to_image(brokers().map(broker).collect(), min_isr, |node, key| decision.log_end(node, key))
}
