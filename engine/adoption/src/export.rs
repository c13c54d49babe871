//! From Corelog to Kafka.
//!
//! Kafka's saved metadata is of no use, because clients have seen Corelog's leader epochs. The export writes the current state instead.

use std::collections::BTreeMap;

use corelog_base::config::BrokerConfig;
use corelog_base::ids::Ids;
use corelog_base::io::Disk;
use corelog_base::types::Offset;
use corelog_metadata::quorum::Role;
use corelog_metadata::{ConfigResource, MetadataRecord};
use corelog_shard::recovery::{StartOptions, recover, recover_without_backlog};
use corelog_storage::log::aborted;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::log::producer_snapshot;
use corelog_storage::log::segment::Segment;
use corelog_storage::log_dirs::INCARNATION_PREFIX;
use corelog_storage::paths;
use corelog_storage::recovery::{NO_SHARD, start_error};
use corelog_storage::superblock::Superblock;
use corelog_wire::ids::DirectoryId;

use crate::adopt::{CLEANER_FILE, HIGH_WATERMARK_FILE, LOG_START_FILE, RECOVERY_POINT_FILE};
use crate::agreement::{Agreement, Decision, Report};
use crate::cluster::{ELR_VERSION, LogEnd, METADATA_VERSION, METADATA_VERSION_3_9, Position, Topic};
use crate::files::join;
use crate::kraft::snapshot::{DynamicVoter, Snapshot};
use crate::meta_properties::{self, MetaProperties};
use crate::partition::{EPOCH_FILE, METADATA_FILE};
use crate::plan::Operation;
use crate::{Cluster, Directories, Error, Files, Findings, Overlay, Plan, kraft};

/// The directory, in each of Kafka's, that keeps everything that Kafka does not use. Kafka refuses to start beside a directory of
/// another form.
pub const CORELOG_DIR: &str = "corelog-0.00000000000000000000000000000000-stray";

/// The beginnings of the names of Corelog's files in the root of a directory.
const ROOT_FILE_PREFIXES: [&str; 8] =
    [INCARNATION_PREFIX, "superblock-", "founding.", "cluster.id", "needs-repair", "stale", "offline.", "log-dir"];

/// The topic configs of Kafka 3.9.1. With any other, it refuses every later change of the topic's configs.
const TOPIC_KEYS_3_9: &str = "cleanup.policy compression.gzip.level compression.lz4.level compression.type \
    compression.zstd.level delete.retention.ms file.delete.delay.ms flush.messages flush.ms \
    follower.replication.throttled.replicas index.interval.bytes leader.replication.throttled.replicas local.retention.bytes \
    local.retention.ms max.compaction.lag.ms max.message.bytes message.downconversion.enable message.format.version \
    message.timestamp.after.max.ms message.timestamp.before.max.ms message.timestamp.difference.max.ms message.timestamp.type \
    min.cleanable.dirty.ratio min.compaction.lag.ms min.insync.replicas preallocate remote.log.copy.disable \
    remote.log.delete.on.disable remote.storage.enable retention.bytes retention.ms segment.bytes segment.index.bytes \
    segment.jitter.ms segment.ms unclean.leader.election.enable";

/// A release of Kafka. Each also starts with the feature levels of the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KafkaVersion {
    /// 3.9.
    V3_9,
    /// 4.1.
    V4_1,
    /// 4.4.
    V4_4,
}

impl KafkaVersion {
    /// Returns the levels that `kafka-storage format` chooses.
    fn features(self) -> BTreeMap<String, i16> {
        let since_4_1 = [(ELR_VERSION, 1), ("group.version", 1), ("transaction.version", 2)];
        let levels = match self {
            Self::V3_9 => vec![(METADATA_VERSION, METADATA_VERSION_3_9)],
            Self::V4_1 => [&since_4_1[..], &[(METADATA_VERSION, 27)]].concat(),
            Self::V4_4 => {
                [&since_4_1[..], &[(METADATA_VERSION, 33), ("share.version", 2), ("streams.version", 1)]].concat()
            }
        };
        levels.into_iter().map(|(name, level)| (name.to_owned(), level)).collect()
    }
}

/// Checks that an export which has begun or ended is one for `version`.
///
/// # Errors
/// [`Error::Blocked`] if it is not.
pub fn check_version(plan: &Plan, version: KafkaVersion) -> Result<(), Error> {
    if plan.decision.cluster.kafka_features == version.features() {
        return Ok(());
    }
    Err(Error::blocked(
        "the node is exported for another version of Kafka; to change that, complete the export, adopt, and export again",
    ))
}

/// A recovered log.
struct Log {
    topic: String,
    topic_id: [u8; 16],
    index: i32,
    /// The path of its log directory.
    dir: String,
    identity: u64,
    log_start: Offset,
    high_watermark: Offset,
    first_dirty: Offset,
    end: LogEnd,
    /// The result of [`arrange_log`], and the reasons why there is none.
    arrange: Vec<Operation>,
    blockers: Vec<String>,
}

impl Log {
    /// `files` is the data directory.
    fn read(files: &mut Files<'_>, log: &PartitionLog, dirs: &[&str]) -> Result<Self, Error> {
        let dir = dirs[usize::from(log.log_dir())].trim_end_matches('/');
        let mut findings = Findings::default();
        let arrange = findings.collect(arrange_log(files, log, dir))?.unwrap_or_default();

        let epoch = if log.size_bytes() == 0 { None } else { log.epochs().latest() };
        Ok(Self {
            topic: log.topic().to_owned(),
            topic_id: log.topic_id().0,
            index: log.index(),
            dir: dir.to_owned(),
            identity: log.assigned_at(),
            log_start: log.log_start(),
            high_watermark: log.high_watermark_hint().clamp(log.log_start(), log.log_end()),
            first_dirty: log.compaction().first_dirty,
            end: LogEnd { epoch: epoch.map(|epoch| epoch.0), offset: log.log_end().0 },
            arrange,
            blockers: findings.blockers,
        })
    }
}

/// A stopped node of Corelog.
pub struct CorelogNode<'a> {
    config: &'a BrokerConfig,
    directories: &'a Directories,
    cluster_id: String,
    directory_id: [u8; 16],
    /// Its own copy of the metadata.
    cluster: Cluster,
    logs: Vec<Log>,
    /// The reasons why its own directories cannot be exported.
    blockers: Vec<String>,
    /// Whether all records are in segment files.
    is_written_back: bool,
}

impl<'a> CorelogNode<'a> {
    /// Recovers the data directory `disk`, and writes the journals back to the segments. It remains a valid one. `options` must not be
    /// those of a new directory, and their number of shards is ignored.
    ///
    /// `target` replaces the feature levels that the cluster had before its adoption.
    ///
    /// # Errors
    /// [`Error::Storage`] if recovery fails.
    pub fn read(
        disk: &mut dyn Disk,
        config: &'a BrokerConfig,
        directories: &'a Directories,
        options: StartOptions,
        target: Option<KafkaVersion>,
    ) -> Result<Self, Error> {
        // A change of the shard count empties the journals.
        Self::recover(disk, config, directories, options, target, |shards| if shards == 1 { 2 } else { 1 })
    }

    /// Like [`Self::read`] followed by [`Self::check`], but changes nothing. `host` has the log directories under their configured
    /// paths.
    ///
    /// # Errors
    /// [`Error::Storage`] if recovery fails, or an I/O error.
    pub fn dry_run(
        host: &mut dyn Disk,
        config: &'a BrokerConfig,
        directories: &'a Directories,
        options: StartOptions,
        target: Option<KafkaVersion>,
    ) -> Result<Findings, Error> {
        // With the same shard count, the records stay in the journals and take no memory in the overlay.
        let mut overlay = Overlay::new(host, &config.log_dirs.paths().collect::<Vec<_>>())?;
        let node = Self::recover(&mut overlay, config, directories, options, target, |shards| shards)?;
        node.check(&mut Files::new(host))
    }

    fn recover(
        disk: &mut dyn Disk,
        config: &'a BrokerConfig,
        directories: &'a Directories,
        mut options: StartOptions,
        target: Option<KafkaVersion>,
        next_shards: fn(u32) -> u32,
    ) -> Result<Self, Error> {
        let superblock =
            Superblock::read(disk, &mut Ids::of_shard(NO_SHARD)).map_err(|error| Error::Storage(start_error(error)))?;
        let Some(superblock) = superblock else {
            return Err(Error::blocked(format!("{} is not a data directory of Corelog", config.log_dirs.data_dir)));
        };

        options.shards = next_shards(superblock.contents().shards);
        let recover = if options.shards == superblock.contents().shards { recover } else { recover_without_backlog };
        let (node, report) = recover(disk, config.clone(), &options).map_err(Error::Storage)?;

        let (image, membership) = node.metadata().image_at_log_end();
        let mut cluster = Cluster::of(&image, &membership.with_role(Role::Voter).collect::<Vec<_>>());
        if target.is_some() || cluster.kafka_features.is_empty() {
            cluster.kafka_features = target.unwrap_or(KafkaVersion::V4_4).features();
        }

        let mut blockers = Vec::new();
        if !report.offline_log_dirs.is_empty() || report.needs_repair {
            blockers
                .push("a log directory is offline, or records were lost; run the node until it is healthy".to_owned());
        }
        if node.logs.iter().any(|(_, logs)| logs.future_replicas().next().is_some()) {
            blockers
                .push("a replica is moving between log directories; run the node until that is complete".to_owned());
        }
        if config.values.explicit("controller.listener.names").is_none() {
            blockers.push(
                "the configuration lacks controller.listener.names, so it is not one that Kafka starts with".to_owned(),
            );
        }

        let dirs: Vec<&str> = config.log_dirs.paths().collect();
        let files = &mut Files::new(disk);
        let mut logs = Vec::new();
        let mut is_written_back = true;
        for log in node.logs.iter().flat_map(|(_, logs)| logs.iter()) {
            is_written_back &= log.written_point().offset == log.log_end();
            logs.push(Log::read(files, log, &dirs)?);
        }

        let directory_id = superblock.contents().directory_id;
        Ok(Self {
            config,
            directories,
            cluster_id: report.cluster_id,
            directory_id,
            cluster,
            logs,
            blockers,
            is_written_back,
        })
    }

    /// Examines the node against its own metadata.
    ///
    /// # Errors
    /// An I/O error.
    pub fn check(&self, files: &mut Files<'_>) -> Result<Findings, Error> {
        let mut findings = self.check_against(&self.cluster)?;

        // Kafka would refuse to start on a directory that the export has left out.
        let adopted = Plan::read_completed(files, self.directories)?.map(|plan| plan.directories).unwrap_or_default();
        for dir in adopted.iter().filter(|dir| self.directories.all().all(|configured| configured != *dir)) {
            if files.read(&join(dir, meta_properties::FILE))?.is_some() {
                let remedy = "add it to log.dirs or metadata.log.dir, or remove it";
                findings.blockers.push(format!("{dir} was adopted, but is not configured; {remedy}"));
            }
        }
        Ok(findings)
    }

    /// Waits until the cluster has agreed on its export, and stores this node's plan.
    ///
    /// # Errors
    /// [`Error::Blocked`], or an I/O error.
    pub fn plan(&self, files: &mut Files<'_>, agreement: &mut Agreement<'_>) -> Result<Plan, Error> {
        assert!(self.is_written_back, "a layout change writes every log back");

        let (decision, mut arrange) = agreement.run(&self.cluster_id, &self.cluster, |cluster| {
            self.check_against(cluster)?.into_changes()?;

            let mut report = Report::new(self.config, self.directory_id, self.cluster.position);
            report.logs = self.assigned(cluster).map(|log| ((log.topic_id, log.index), log.end)).collect();
            Ok((report, self.arrange_logs(cluster)))
        })?;

        // The other nodes fetch the snapshot from the voters.
        if self.config.is_controller() {
            let snapshot = snapshot(
                &decision,
                self.config.values.explicit("controller.quorum.voters").is_none_or(|it| it.is_empty()),
            )?;
            let dir = join(&self.directories.metadata, kraft::DIR);
            let path = join(&dir, snapshot.file_name());
            arrange.extend([Operation::CreateDir(dir), Operation::Write(path, snapshot.encode())]);
        }

        let mut set_aside = Vec::new();
        let mut meta_properties = Vec::new();
        for (number, dir) in (1..).zip(self.directories.all()) {
            let aside = join(dir, CORELOG_DIR);
            let is_corelogs = |name: &str| ROOT_FILE_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
            set_aside.push(Operation::CreateDir(aside.clone()));
            for entry in files.list(dir)?.into_iter().filter(|it| it.is_dir || is_corelogs(&it.name)) {
                set_aside.push(Operation::Rename(join(dir, &entry.name), join(&aside, &entry.name)));
            }

            // A dynamic quorum knows a voter by the id of its metadata directory.
            let mut id = self.directory_id;
            if *dir != self.directories.metadata {
                id[15] ^= number;
            }
            let cluster_id = self.cluster_id.clone();
            meta_properties.push(
                MetaProperties { cluster_id, node_id: self.config.node_id, directory_id: Some(DirectoryId(id)) }
                    .encode(),
            );
        }

        let plan = Plan {
            decision,
            node: self.config.node_id,
            directories: self.directories.all().cloned().collect(),
            set_aside,
            arrange,
            directory_id: self.directory_id,
            shards: 0,
            logs: Vec::new(),
            meta_properties,
        };
        plan.store(files)?;
        Ok(plan)
    }

    fn check_against(&self, cluster: &Cluster) -> Result<Findings, Error> {
        let mut findings = Findings { blockers: self.blockers.clone(), changes: Vec::new() };
        findings.blockers.extend(self.assigned(cluster).flat_map(|log| log.blockers.clone()));

        let is_3_9 = cluster.is_kafka_3();
        for Topic { name, configs, is_tiered, .. } in &cluster.topics {
            if *is_tiered {
                findings
                    .blockers
                    .push(format!("topic {name} has records in the object store, which Kafka cannot read"));
            }
            if configs.get("corelog.schedule.target").is_some_and(|target| !target.is_empty()) {
                findings.blockers.push(format!("topic {name} is a schedule, whose records Kafka would never deliver"));
            }

            // Corelog has chosen the configs of the internal topics itself.
            for key in configs.keys().filter(|key| !is_exported_topic_key(key, is_3_9) && !name.starts_with("__")) {
                findings.changes.push(format!("topic {name} loses its config {key}"));
            }
        }

        for record in cluster.settings()?.iter().filter(|record| !is_exported_setting(record, is_3_9)) {
            match record {
                MetadataRecord::ResourceConfig { resource, key, value }
                    if key == "corelog.share.ordered"
                        && value.as_deref().is_some_and(|it| it.eq_ignore_ascii_case("key")) =>
                {
                    findings.blockers.push(format!(
                        "share group {} is ordered by key, and Kafka cannot read its state",
                        resource.name()
                    ));
                }
                MetadataRecord::ResourceConfig { resource, key, .. } => {
                    findings.changes.push(format!("group {} loses its config {key}", resource.name()));
                }
                MetadataRecord::BrokerConfig { key, .. } | MetadataRecord::PerBrokerConfig { key, .. } => {
                    findings.changes.push(format!("the dynamic broker config {key} is dropped"));
                }
                _ => {}
            }
        }

        for (feature, kind) in [
            ("group.version", "the consumer protocol"),
            ("share.version", "share groups"),
            ("streams.version", "streams groups"),
        ] {
            if !cluster.kafka_features.contains_key(feature) {
                findings.changes.push(format!("{feature} will be 0, so clients that use {kind} fail"));
            }
        }
        Ok(findings)
    }

    /// Returns the logs that `cluster` still assigns to this node. Its own metadata may be older.
    fn assigned<'b>(&'b self, cluster: &'b Cluster) -> impl Iterator<Item = &'b Log> {
        let topics: BTreeMap<[u8; 16], &Topic> = cluster.topics.iter().map(|topic| (topic.id, topic)).collect();
        self.logs.iter().filter(move |log| {
            let partition = topics.get(&log.topic_id).and_then(|topic| topic.partitions.get(log.index as usize));
            partition.is_some_and(|partition| partition.has_replica(self.config.node_id, log.identity))
        })
    }

    /// Returns the operations that give Kafka the partitions and the checkpoint files.
    fn arrange_logs(&self, cluster: &Cluster) -> Vec<Operation> {
        let mut operations: Vec<Operation> = self.assigned(cluster).flat_map(|log| log.arrange.clone()).collect();

        type OffsetOf = fn(&Log) -> Offset;
        let offsets: [(&str, OffsetOf); 4] = [
            (LOG_START_FILE, |log| log.log_start),
            (HIGH_WATERMARK_FILE, |log| log.high_watermark),
            (RECOVERY_POINT_FILE, |log| Offset(log.end.offset)),
            (CLEANER_FILE, |log| log.first_dirty.max(log.log_start)),
        ];
        for dir in &self.directories.logs {
            for (name, offset) in offsets {
                let logs = self.assigned(cluster).filter(|log| log.dir == *dir);
                let lines: Vec<String> =
                    logs.map(|log| format!("{} {} {}\n", log.topic, log.index, offset(log))).collect();
                operations
                    .push(Operation::Write(join(dir, name), format!("0\n{}\n{}", lines.len(), lines.concat()).into()));
            }
        }
        operations
    }
}

/// Returns the operations that move a partition to the root of its log directory `dir`, and complete its files.
///
/// The log ends in an empty segment, which is all that Kafka recovers. It trusts the earlier ones: it deletes records if an index or a
/// segment is too long, and serves aborted ones if a transaction index is too short.
fn arrange_log(files: &mut Files<'_>, log: &PartitionLog, dir: &str) -> Result<Vec<Operation>, Error> {
    // In a dry run, recovery leaves records in the journal and expired segments in the log.
    let has_file =
        |it: &&Segment| it.len > 0 && it.next_offset > log.log_start() && it.next_offset <= log.written_point().offset;
    let segments: Vec<&Segment> = log.segments().iter().filter(has_file).collect();

    let old = log.dir();
    let new = join(dir, format!("{}-{}", log.topic(), log.index()));
    let entries = files.list(&old)?;
    let lengths: BTreeMap<_, _> =
        entries.iter().filter_map(|it| Some((paths::parse_name(&it.name)?, it.len))).collect();

    let mut operations = vec![match entries.is_empty() {
        true => Operation::CreateDir(new.clone()),
        false => Operation::Rename(
            join(&join(dir, CORELOG_DIR), paths::partition_dir(log.topic(), log.index())),
            new.clone(),
        ),
    }];

    // Kafka would load a segment that retention or a truncation has discarded, but that is not removed yet.
    let end = log.log_end();
    let has_segment = |base_offset| segments.binary_search_by_key(&base_offset, |segment| segment.base_offset).is_ok();
    for (base_offset, extension) in lengths.keys().filter(|(base_offset, _)| !has_segment(*base_offset)) {
        operations.push(Operation::Remove(paths::file(&new, *base_offset, extension)));
    }

    // Kafka raises the log start offset to that of the first segment, and consumers below it would lose their position.
    if log.log_start() < segments.first().map_or(end, |first| first.base_offset) {
        operations.push(Operation::Write(paths::file(&new, log.log_start(), "log"), Vec::new()));
    }

    for segment in segments {
        let length = |extension| lengths.get(&(segment.base_offset, extension)).copied();
        let old_path = |extension| paths::file(&old, segment.base_offset, extension);
        let path = |extension| paths::file(&new, segment.base_offset, extension);

        match length("log") {
            Some(len) if len == segment.len => {}
            Some(len) if len > segment.len => operations.push(Operation::SetLen(path("log"), segment.len)),
            Some(_) | None => return Err(Error::damaged(&old_path("log"), "it is missing or too short")),
        }

        if segment.aborted.count > 0 {
            let content = files.read(&old_path(aborted::EXTENSION))?.unwrap_or_default();
            if segment.aborted.verify(&content).is_none() {
                return Err(Error::damaged(
                    &old_path(aborted::EXTENSION),
                    "run the node until it has rebuilt the file",
                ));
            }
            operations.push(Operation::SetLen(path(aborted::EXTENSION), segment.aborted.bytes() as u64));
        } else if length(aborted::EXTENSION).is_some() {
            operations.push(Operation::Remove(path(aborted::EXTENSION)));
        }

        // Kafka's retention takes the age of a segment from the last entry. Without the offset index, it rebuilds both.
        let last_timestamp = match length("timeindex") {
            Some(len @ 12..) if len % 12 == 0 => {
                let entry = files.with_file(&old_path("timeindex"), |files, file| files.read_at(file, len - 12, 8))?;
                entry.first_chunk().copied().map(i64::from_be_bytes)
            }
            Some(_) | None => None,
        };
        if last_timestamp != Some(segment.max_timestamp_ms) || length("index").is_none_or(|len| len % 8 != 0) {
            operations.extend(["index", "timeindex"].map(|extension| Operation::Remove(path(extension))));
        }
    }

    let metadata = format!("version: 0\ntopic_id: {}", log.topic_id());
    operations.extend([
        Operation::Write(paths::file(&new, end, "log"), Vec::new()),
        Operation::Write(
            paths::file(&new, end, "snapshot"),
            producer_snapshot::encode(&producer_snapshot::producers_at_end(log)),
        ),
        Operation::Write(join(&new, EPOCH_FILE), log.epochs().to_checkpoint_file(end).into()),
        Operation::Write(join(&new, METADATA_FILE), metadata.into()),
    ]);
    Ok(operations)
}

fn is_exported_topic_key(key: &str, is_3_9: bool) -> bool {
    // Without records in the store, this config would only make Kafka need a storage plugin.
    let is_known =
        if is_3_9 { TOPIC_KEYS_3_9.split(' ').any(|known| known == key) } else { !key.starts_with("corelog.") };
    is_known && key != "remote.storage.enable"
}

fn is_exported_setting(record: &MetadataRecord, is_3_9: bool) -> bool {
    match record {
        MetadataRecord::ResourceConfig { resource: ConfigResource::Group(_), .. } if is_3_9 => false,
        MetadataRecord::BrokerConfig { key, .. }
        | MetadataRecord::PerBrokerConfig { key, .. }
        | MetadataRecord::ResourceConfig { key, .. } => !key.starts_with("corelog."),
        _ => true,
    }
}

/// Builds the snapshot, which is the same on all voters.
fn snapshot(decision: &Decision, is_dynamic: bool) -> Result<Snapshot, Error> {
    let cluster = &decision.cluster;
    let is_3_9 = cluster.is_kafka_3();

    let mut topics = cluster.topics.clone();
    for topic in &mut topics {
        topic.configs.retain(|key, _| is_exported_topic_key(key, is_3_9));
        for (index, partition) in (0..).zip(&mut topic.partitions) {
            let end_of = |node| decision.log_end(node, (topic.id, index));
            partition.isr = partition.successors(end_of);
            partition.leader_epoch = partition.next_leader_epoch(end_of);
            partition.partition_epoch = partition.partition_epoch.saturating_add(1);
        }
    }

    let mut voters = Vec::new();
    if is_dynamic {
        for report in cluster.voters.iter().filter_map(|voter| decision.reports.get(&voter.id)) {
            let Some((listener, (host, port))) = report.controller.clone() else { continue };
            voters.push(DynamicVoter { id: report.node, directory_id: report.directory_id, listener, host, port });
        }
    }

    let mut settings = cluster.settings()?;
    settings.retain(|record| is_exported_setting(record, is_3_9));
    Ok(Snapshot {
        position: Position {
            epoch: cluster.position.epoch.saturating_add(1),
            end_offset: cluster.position.end_offset + 1,
        },
        timestamp_ms: decision.decided_ms,
        voters,
        features: cluster.kafka_features.clone(),
        topics,
        next_producer_id: cluster.next_producer_id,
        settings,
    })
}
