//! Metadata log recovery. The log is read before the shards and appended to only after they are validated.

use super::recovery_point::RecoveryPoint;
use super::{Recovery, RecoveryEvent, StartError, data_loss, run_chain, start_error};
use crate::config::BrokerConfig;
use crate::ids::Ids;
use crate::io::{Action, IoError, OpId};
use crate::metadata::{self, Metadata, RecoveredLog};
use crate::storage::journal::{Files, Journal};
use crate::storage::superblock::Superblock;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use corelog_replication::controller;
use corelog_replication::ids::{BrokerId, DirectoryId, Incarnation};
use corelog_replication::metadata::{BrokerEndpoint, BrokerImage, MetadataImage};

impl Recovery<'_> {
    /// Applies the metadata log and registers this broker. An unclean start also bumps its leader epochs.
    pub(super) fn register(
        &mut self,
        metadata: &mut Metadata,
        config: &BrokerConfig,
        superblock: &Superblock,
    ) -> Result<(), StartError> {
        let contents = superblock.contents();
        assert_eq!(config.listeners.iter().count(), self.options.advertised.len(), "one address per listener");
        let names = config.listeners.iter().map(|listener| listener.name.clone());
        let endpoint = |(listener, (host, port))| BrokerEndpoint { listener, host, port };
        let broker = BrokerImage {
            id: BrokerId(config.node_id),
            incarnation: Incarnation(contents.incarnation),
            endpoints: names.zip(self.options.advertised.clone()).map(endpoint).collect(),
            directory_id: DirectoryId(contents.directory_id),
            rack: config.replication.rack.clone(),
            ..BrokerImage::default()
        };
        self.drive_metadata(metadata)?;
        metadata
            .propose(&controller::start_broker(&broker, self.report.was_clean))
            .map_err(|e| start_error(format!("cannot register the broker: {e}")))?;
        self.drive_metadata(metadata)?;
        // On a full disk, snapshots must still succeed, or the log fills up and topics cannot be deleted.
        metadata::SNAPSHOT
            .preallocate(self.disk, metadata::DIR, metadata::SNAPSHOT_RESERVED_BYTES, &mut self.ids)
            .map_err(start_error)
    }

    /// Recovers the metadata log without appending. Also returns the image with all entries applied.
    pub(super) fn read_metadata(
        &mut self,
        mut files: Files,
        config: &BrokerConfig,
        superblock: &Superblock,
        ids: &mut Ids,
    ) -> Result<(Metadata, MetadataImage), StartError> {
        files.set_expected_count(superblock.contents().metadata_files);
        let recovery_point = RecoveryPoint::read(self, &metadata::SNAPSHOT, metadata::DIR)?;
        let mut log = RecoveredLog::default();
        let mut first_error = None;
        let recovered = files.scan(self.disk, recovery_point.first_ordinal, &mut |found| {
            if let Err(error) = log.add_entry(found.header.kind, &found.payload) {
                first_error.get_or_insert(error);
            }
        })?;
        recovery_point.check(&recovered, self)?;
        if recovered.is_torn {
            self.report.events.insert(RecoveryEvent::TornJournal);
        }
        if let Some(error) = first_error {
            return Err(start_error(format!("cannot read the metadata log: {error}")));
        }
        for corruption in &recovered.corruption {
            self.accept_loss(format!("metadata log is corrupt: {corruption}"))?;
            self.is_metadata_lost = true;
        }
        let (node, incarnation) = (BrokerId(config.node_id), superblock.contents().incarnation);
        let block = superblock.contents().block as usize;
        let journal = Journal::start(self.disk, recovered, incarnation, ids)?;
        let mut lost = Vec::new();
        let loss = self.options.accept_loss.then_some(&mut lost);
        let recovered =
            Metadata::recover(node, self.options.seed, recovery_point.slot, log, journal, incarnation, block, loss)
                .map_err(|error| data_loss(format!("cannot recover directory {}: {error}", metadata::DIR)))?;
        self.is_metadata_lost |= !lost.is_empty();
        lost.into_iter().try_for_each(|line| self.accept_loss(line))?;
        Ok(recovered)
    }

    /// Runs the metadata log's I/O synchronously until it is idle.
    pub(super) fn drive_metadata(&mut self, metadata: &mut Metadata) -> Result<(), StartError> {
        loop {
            let mut actions = Vec::new();
            metadata.poll(self.options.now, &mut actions);
            let completions = self.run_io(actions);
            if completions.is_empty() && metadata.is_caught_up() && metadata.is_idle() {
                return Ok(());
            }
            assert!(!completions.is_empty(), "a single-node metadata log only waits for its own I/O");
            for (op, result) in completions {
                let mut more = Vec::new();
                metadata.completed(op, &result, &mut more).map_err(start_error)?;
                for (op, result) in self.run_io(more) {
                    metadata.completed(op, &result, &mut Vec::new()).map_err(start_error)?;
                }
            }
        }
    }

    fn run_io(&mut self, actions: Vec<Action>) -> Vec<(OpId, Result<Vec<Bytes>, IoError>)> {
        let mut completions = Vec::new();
        for action in actions {
            if let Action::Io { op, steps } = action {
                completions.push((op, run_chain(self.disk, steps)));
            }
        }
        completions
    }
}
