//! Replaces a corrupt metadata log with the active controller's, before recovery. The node keeps its identity and its partitions.
//!
//! The node has forgotten its votes and acknowledgements, so the copy must cover all that it can have given:
//! - A candidate stores its term before it asks for votes. So if *every* other voter is at most in the controller's term, the node
//!   has neither voted nor acknowledged anything in a later one. In that term, the copy has a vote for the controller, which has won.
//! - The copy has the controller's whole log, and so each entry that is committed or that the controller counts as acknowledged.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::config::{BrokerConfig, Endpoint};
use corelog_base::ids::Ids;
use corelog_base::io::{Disk, PeerIdentity, Step};
use corelog_metadata::ids::{BrokerId, DirectoryId, MetadataOffset};
use corelog_metadata::quorum::{Membership, Role, SnapshotMeta};
use corelog_storage::journal::{Files, JournalId, JournalKind};
use corelog_storage::recovery::{geometry, run_chain};
use corelog_storage::superblock::{Superblock, SuperblockError};

use super::protocol::PeerMessage;
use crate::metadata::{DIR, RecoveredLog, SNAPSHOT, first_slot};

/// The responses of other nodes.
#[derive(Debug, Default)]
pub struct LogCopy {
    /// The data directory and the term of each node that has responded.
    terms: BTreeMap<BrokerId, (DirectoryId, u64)>,
    /// The log with the highest term, in stored and in decoded form.
    log: Option<(u64, Bytes, RecoveredLog)>,
    /// The nodes that the responses name, and that should be asked too.
    pub referrals: Vec<(Option<BrokerId>, Endpoint)>,
}

/// The reason why the log cannot be replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum CopyError {
    #[error(
        "no active controller has sent its log (if most voters are corrupt or lost, start an intact one with --force-new-quorum)"
    )]
    NoController,
    #[error("voter {0} has not confirmed the controller's term")]
    Unconfirmed(BrokerId),
    #[error("this data directory is no member of the cluster")]
    NotMember,
    #[error(
        "the quorum was forced since this node last ran, and may lack its topics; --accept-loss gives up only those"
    )]
    Forced,
}

impl LogCopy {
    /// Returns the frame to send on a control connection, unless the peer's release cannot respond.
    pub fn request(peer: PeerIdentity) -> Option<Bytes> {
        Some(PeerMessage::CopyLog.for_version(peer.version)?.encode(peer.version))
    }

    /// Handles a frame without its length. Returns whether it was the response.
    pub fn handle_frame(&mut self, peer: PeerIdentity, frame: &[u8]) -> bool {
        let Ok(PeerMessage::LogCopy { term, leader, log }) = PeerMessage::decode(frame) else { return false };
        self.terms.insert(peer.node, (peer.directory_id, term));
        self.referrals.extend(leader.map(|(host, port)| (None, Endpoint { host, port })));

        if let Some(slot) = log.map(|content| first_slot(content.into(), 0))
            && self.log.as_ref().is_none_or(|(known, ..)| *known <= term)
            && let Ok(log) = RecoveredLog::new(Some(&slot), Membership::default())
        {
            for node in log.last_membership().0.with_role(Role::Voter).filter_map(|id| log.image.nodes().get(&id)) {
                self.referrals.push((Some(node.id), Endpoint { host: node.peer_host.clone(), port: node.peer_port }));
            }
            self.log = Some((term, slot.content, log));
        }
        true
    }

    /// Returns the log that the data directory `directory` of `node` may [`install`]. `applied` is its [`last_applied`] entry.
    ///
    /// # Errors
    /// See [`CopyError`].
    pub fn verified(
        &self,
        node: BrokerId,
        directory: DirectoryId,
        applied: Option<SnapshotMeta>,
    ) -> Result<Bytes, CopyError> {
        let (term, content, log) = self.log.as_ref().ok_or(CopyError::NoController)?;
        let is_registered = |id, directory| log.image.nodes().get(&id).is_some_and(|it| it.directory_id == directory);
        for voter in log.last_membership().0.with_role(Role::Voter).filter(|id| *id != node) {
            if !self.terms.get(&voter).is_some_and(|(directory, seen)| seen <= term && is_registered(voter, *directory))
            {
                return Err(CopyError::Unconfirmed(voter));
            }
        }
        if !is_registered(node, directory) {
            return Err(CopyError::NotMember);
        }

        // Recovery would take the topics of the lost history for deleted ones.
        let registered_at = log.image.brokers().get(&node).map_or(u64::MAX, |broker| broker.epoch.0);
        let points = log.image.facts().branch_points.iter().flatten();
        let mut forced = points.filter(|it| it.is_forced && it.offset.0 >= registered_at);
        if forced.any(|point| applied.is_none_or(|it| it.offset > point.offset || it.term > point.term)) {
            return Err(CopyError::Forced);
        }
        Ok(content.clone())
    }
}

/// Returns the offset of the last entry that a corrupt log has applied, with an upper bound on its term. Returns `None` if the end
/// of the log is unreadable too.
pub fn last_applied(
    disk: &mut dyn Disk,
    superblock: &Superblock,
    config: &BrokerConfig,
    ids: &mut Ids,
) -> Option<SnapshotMeta> {
    let (slot, _) = SNAPSHOT.read(disk, DIR, ids).ok()?;
    let mut log = RecoveredLog::new(slot.as_ref(), Membership::default()).ok()?;

    let geometry = geometry(superblock, JournalKind::Metadata, JournalId::default(), DIR, config);
    let mut files = Files::open(disk, geometry, ids).ok()?;
    files.set_expected_count(superblock.contents().metadata_files);

    let mut is_valid = true;
    let first_ordinal = slot.map_or(1, |slot| slot.first_ordinal.max(1));
    let journal =
        files.scan(disk, first_ordinal, &mut |it| is_valid &= log.add_entry(it.header, &it.payload).is_ok()).ok()?;

    // A log without corruption was refused because the shards have applied more.
    let has_end = !journal.corruption.is_empty()
        && journal.corruption.iter().all(|it| !it.sequences.is_empty() && it.sequences.end <= journal.end);
    let offset = MetadataOffset(journal.metadata_offset).max(log.image.offset());
    journal.close(disk);
    (is_valid && has_end).then_some(SnapshotMeta { offset, term: log.term_bound(offset)? })
}

/// Moves the metadata directory aside, and stores `log` in a new one. Returns the new path of the old one.
///
/// Until the last step, the superblock expects the old journal files. So after a crash, the log is found corrupt again.
///
/// # Errors
/// An I/O error.
pub fn install(
    disk: &mut dyn Disk,
    superblock: &mut Superblock,
    log: Bytes,
    ids: &mut Ids,
) -> Result<String, SuperblockError> {
    let contents = *superblock.contents();
    let aside = format!("corrupt-{DIR}.{}", contents.incarnation);
    let steps = [
        Step::Rename { from: DIR.into(), to: aside.clone() },
        Step::CreateDir { path: DIR.into(), is_new: false },
        Step::SyncDir { path: String::new() },
    ];
    run_chain(disk, steps)?;
    run_chain(disk, SNAPSHOT.write(DIR, &first_slot(log, contents.incarnation), contents.block as usize, ids))?;
    superblock.record_file_counts(disk, ids, contents.journal_files, 0)?;
    Ok(aside)
}
