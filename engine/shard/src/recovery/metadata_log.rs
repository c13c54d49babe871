//! Metadata log recovery. The log is read before the shards and appended to only after they are validated.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, broker_facts};
use corelog_base::ids::Ids;
use corelog_base::io::{Action, IoResult, OpId, Step};
use corelog_base::types::{Durability, METADATA_SHARD, ShardId, ShardTopology};
use corelog_control::metadata::{self, LocalNode, LogOptions, MetadataError, MetadataLog, RecoveredLog};
use corelog_control::plane::{STALE_MARKER, STALE_MESSAGE};
use corelog_metadata::ids::{BrokerId, ClusterId, DirectoryId, Incarnation};
use corelog_metadata::quorum::Membership;
use corelog_metadata::{BrokerEndpoint, BrokerImage, MetadataRecord, PreviousShutdown, controller, encoding};
use corelog_storage::journal::{Files, Journal, RecoveredJournal};
use corelog_storage::recovery::{
    Recovery, RecoveryEvent, RecoveryPoint, StartError, data_loss, run_chain, start_error,
};
use corelog_storage::superblock::{Contents, Superblock};

use super::StartOptions;

/// Recovers the metadata log and registers the broker in it.
pub(super) struct MetadataRecovery<'a> {
    /// The disk, the report and the losses, which it shares with the recovery of the partition logs.
    pub(super) storage: Recovery<'a>,
    pub(super) options: &'a StartOptions,
}

impl MetadataRecovery<'_> {
    /// Returns the mesh endpoint of the control plane, which owns the metadata log.
    pub(super) fn control_id(&self) -> ShardId {
        ShardTopology { shard_id: METADATA_SHARD, shard_count: self.options.shards }.control_id()
    }

    /// Refuses a directory that the cluster found to be outdated, unless it is to become the new quorum.
    pub(super) fn check_stale_marker(&mut self) -> Result<(), StartError> {
        if !self.storage.disk.list("").map_err(start_error)?.iter().any(|entry| entry.name == STALE_MARKER) {
            return Ok(());
        }
        if !self.options.force_new_quorum {
            return Err(start_error(STALE_MESSAGE));
        }
        let steps = [Step::RemoveFile { path: STALE_MARKER.into() }, Step::SyncDir { path: String::new() }];
        run_chain(self.storage.disk, steps).map(drop).map_err(start_error)
    }

    /// Returns the encoded records with which the control plane registers the broker.
    ///
    /// A sole member commits them here instead, so that a start fails if it cannot register, and lost leader epochs can be
    /// restored before any replica leads.
    pub(super) fn register(
        &mut self,
        metadata: &mut MetadataLog,
        config: &BrokerConfig,
    ) -> Result<Option<Vec<u8>>, StartError> {
        let mut registration = None;
        if config.is_broker() {
            let records = self.registration_records(metadata, config);
            if metadata.is_sole_member() {
                self.commit_registration(metadata, records)?;
            } else {
                registration = Some(encoding::encode(&records).map_err(|error| cannot_register(&error))?);
            }
        }

        // On a full disk, snapshots must still succeed, or the log fills up and topics cannot be deleted.
        metadata::SNAPSHOT
            .preallocate(self.storage.disk, metadata::DIR, metadata::SNAPSHOT_RESERVED_BYTES, &mut self.storage.ids)
            .map_err(start_error)?;
        Ok(registration)
    }

    /// Returns the broker's initial users, facts and losses, followed by its `RegisterBroker` record.
    fn registration_records(&self, metadata: &MetadataLog, config: &BrokerConfig) -> Vec<MetadataRecord> {
        assert_eq!(config.listeners.iter().count(), self.options.advertised.len(), "one address per listener");
        let broker = self.broker_image(metadata.local(), config);

        let mut records = config.sasl.initial_user_records.clone();
        records.extend(changed_facts(metadata, config, &broker));
        if let Some(partitions) = self.storage.lost_replicas()
            && !partitions.is_empty()
            && config.has_peers()
        {
            records.push(MetadataRecord::ReplicasLost { broker_id: broker.id, partitions });
        }
        records.push(broker.registration(self.previous_shutdown(metadata, config)));
        records
    }

    fn commit_registration(
        &mut self,
        metadata: &mut MetadataLog,
        records: Vec<MetadataRecord>,
    ) -> Result<(), StartError> {
        // This elects the node.
        self.drive_metadata(metadata)?;

        let records = controller::expand_initial_users(metadata.image(), records);
        metadata.propose(&records).map_err(|error| cannot_register(&error))?;
        self.drive_metadata(metadata)?;
        if metadata.local().registration(metadata.image()).is_none() {
            return Err(cannot_register(&"the metadata log rejected its records"));
        }
        Ok(())
    }

    /// Describes this broker as it registers.
    fn broker_image(&self, local: LocalNode, config: &BrokerConfig) -> BrokerImage {
        let names = config.listeners.iter().map(|listener| listener.name.clone());
        let endpoint = |(listener, (host, port))| BrokerEndpoint { listener, host, port };
        BrokerImage {
            id: local.id,
            incarnation: local.incarnation,
            endpoints: names.zip(self.options.advertised.clone()).map(endpoint).collect(),
            directory_id: local.directory_id,
            rack: config.replication.rack.clone(),
            shard_count: self.options.shards,
            ..BrokerImage::default()
        }
    }

    /// Describes the last run in which this directory served as a broker. Replay notices by itself if another one has served since.
    fn previous_shutdown(&self, metadata: &MetadataLog, config: &BrokerConfig) -> PreviousShutdown {
        match metadata.local().last_registration(metadata.image()) {
            _ if self.storage.lost_replicas().is_none() => PreviousShutdown::DataLoss,
            // A later run that stopped cleanly without registering does not make up for a crash.
            Some(last) if self.storage.report.was_clean && last.incarnation.0 + 1 == self.storage.incarnation() => {
                PreviousShutdown::Clean
            }
            Some(_) | None => {
                PreviousShutdown::Crash { is_default_durable: config.topic_defaults.durability == Durability::Fsync }
            }
        }
    }

    /// Recovers the metadata log without appending, and applies the entries that are known to be committed.
    pub(super) fn read_metadata(
        &mut self,
        files: Files,
        config: &BrokerConfig,
        superblock: &Superblock,
        ids: &mut Ids,
    ) -> Result<MetadataLog, StartError> {
        let contents = superblock.contents();
        let node = BrokerId(config.node_id);
        let (mut log, recovered) = self.scan_metadata(files, contents, node)?;

        // Without a peer socket, the node would never reach the other members.
        let (membership, is_committed) = log.last_membership();
        let is_alone = is_committed && membership.members().eq([node]);
        if !is_alone && !config.has_peers() {
            let others: Vec<_> = membership.members().filter(|id| *id != node).map(|id| id.0).collect();
            return Err(start_error(format!(
                "the data directory belongs to a cluster (other known nodes: {others:?}) and cannot run alone; \
                 start it with --peer-listen and --seeds"
            )));
        }
        let is_forced = self.options.force_new_quorum;
        if is_forced {
            log.commit_all();
        } else {
            log.commit_if_sole_voter(node, contents.has_joined);
        }

        let journal = Journal::start(self.storage.disk, recovered, contents.incarnation, ids)?;
        let directory_id = DirectoryId(contents.directory_id);
        let incarnation = Incarnation(contents.incarnation);
        let options = LogOptions {
            local: LocalNode { id: node, directory_id, incarnation },
            cluster_id: ClusterId(contents.cluster_id),
            owner: self.control_id(),
            seed: self.options.seed,
            election_timeout: config.replication.election_timeout(),
        };
        let mut log = MetadataLog::recover(options, log, journal).map_err(unrecoverable)?;
        log.quorum.set_accepts_loss(self.options.accept_loss);
        if self.storage.is_metadata_lost {
            // Otherwise the next start would report the same corruption.
            log.request_snapshot();
        }
        if is_forced { self.force_new_quorum(log, &options) } else { Ok(log) }
    }

    /// Reads the snapshot and the journal's entries, failing on data loss that was not accepted.
    fn scan_metadata(
        &mut self,
        mut files: Files,
        contents: &Contents,
        node: BrokerId,
    ) -> Result<(RecoveredLog, RecoveredJournal), StartError> {
        files.set_expected_count(contents.metadata_files);
        let recovery_point = RecoveryPoint::read(&mut self.storage, &metadata::SNAPSHOT, metadata::DIR)?;
        let founders = match &self.options.initial_voters[..] {
            [] => Membership::from_voters((!contents.has_joined).then_some(node)),
            voters => Membership::from_voters(voters.iter().copied()),
        };
        let mut log = RecoveredLog::new(recovery_point.slot.as_ref(), founders).map_err(unrecoverable)?;

        let mut first_error = None;
        let recovered = files.scan(self.storage.disk, recovery_point.first_ordinal, &mut |found| {
            if let Err(error) = log.add_entry(found.header, &found.payload) {
                first_error.get_or_insert(error);
            }
        })?;
        recovery_point.check(&recovered, &mut self.storage)?;
        if recovered.is_torn {
            self.storage.report.events.insert(RecoveryEvent::TornJournal);
        }

        if let Some(error) = first_error {
            return Err(start_error(format!("cannot read the metadata log: {error}")));
        }

        for corruption in &recovered.corruption {
            if log.is_unaffected_by(corruption) {
                self.storage.report.warn(format!("metadata log is corrupt, but no data is lost: {corruption}"));
                continue;
            }
            self.storage.accept_loss(format!("metadata log is corrupt: {corruption}"))?;
            self.storage.is_metadata_lost = true;
        }

        if self.options.accept_loss
            && let Some(line) = log.truncate_at_gap()
        {
            self.storage.is_metadata_lost = true;
            self.storage.accept_loss(line)?;
        }
        Ok((log, recovered))
    }

    /// Makes this node the only voter, and stores the result.
    fn force_new_quorum(&mut self, log: MetadataLog, options: &LogOptions) -> Result<MetadataLog, StartError> {
        let node = options.local.id;
        if !log.image().nodes().contains_key(&node) || options.local.is_foreign_id(log.image()) {
            return Err(start_error("--force-new-quorum needs the data directory of a member of the cluster"));
        }

        self.storage.report.warn(format!(
            "forcing a new metadata quorum at offset {} with node {node} as its only voter; later metadata changes \
             are lost; do not use --force-new-quorum at the next start",
            log.image().offset()
        ));
        let mut log = log.force_new_quorum(self.options.now.wall_ms).map_err(unrecoverable)?;
        self.drive_metadata(&mut log)?;
        log.discard_updates();
        Ok(log)
    }

    /// Runs the I/O of a sole voter's metadata log synchronously until it is idle.
    pub(super) fn drive_metadata(&mut self, metadata: &mut MetadataLog) -> Result<(), StartError> {
        loop {
            let mut actions = Vec::new();
            metadata.poll(self.options.now, &mut actions);
            if actions.is_empty() {
                return if metadata.quorum.caught_up() && !metadata.has_pending_writes() {
                    Ok(())
                } else {
                    Err(start_error("cannot write the metadata log; free disk space"))
                };
            }

            while !actions.is_empty() {
                for (op, result) in self.run_io(core::mem::take(&mut actions))? {
                    metadata.handle_completion(op, &result, &mut actions);
                }
            }
        }
    }

    fn run_io(&mut self, actions: Vec<Action>) -> Result<Vec<(OpId, IoResult)>, StartError> {
        let mut completions = Vec::new();
        for action in actions {
            match action {
                Action::Io { op, steps } => completions.push((op, run_chain(self.storage.disk, steps))),
                Action::Fatal { message } => return Err(start_error(message)),
                _ => {}
            }
        }
        Ok(completions)
    }
}

fn cannot_register(error: &dyn core::fmt::Display) -> StartError {
    start_error(format!("cannot register the broker: {error}"))
}

fn unrecoverable(error: MetadataError) -> StartError {
    data_loss(format!("cannot recover directory {}: {error}", metadata::DIR))
}

/// Returns the records that bring the broker's facts up to date.
fn changed_facts(metadata: &MetadataLog, config: &BrokerConfig, broker: &BrokerImage) -> Vec<MetadataRecord> {
    let image = metadata.image();

    // A cluster may have the entries of a previous disk, which the local image lacks.
    let is_unknown = !metadata.is_sole_member() && metadata.local().last_registration(image).is_none();

    let mut facts = broker_facts(config);
    facts.push(broker.offline_replicas_fact(&config.log_dirs.offline_replicas));
    facts.into_iter().filter(|fact| is_unknown || !image.facts().contains(fact)).map(MetadataRecord::Fact).collect()
}
