//! Applies the changes of remote logs.

use alloc::sync::Arc;

use super::UndoLog;
use crate::error::ApplyError;
use crate::ids::LeaderEpoch;
use crate::image::MetadataImage;
use crate::remote::{RemoteChange, RemoteLog, RemoteRecord, RemoteState};

impl MetadataImage {
    pub(super) fn change_remote_log(&mut self, record: &RemoteRecord, undo: &mut UndoLog) -> Result<(), ApplyError> {
        let key = (record.topic_id, record.partition);
        let old = self.remote_logs.get(&key).map(Arc::as_ref);
        let leader_epoch = self.partition(record.topic_id, record.partition).map(|partition| partition.leader_epoch);

        if record.change == RemoteChange::Forget {
            let is_unused = |old: &RemoteLog| old.state == RemoteState::Closed || leader_epoch.is_none();
            if old.is_some_and(|old| old.version == record.version && is_unused(old)) {
                let removed = self.remote_logs.remove(&key);
                undo.remote_logs.entry(key).or_insert(removed);
            }
            return Ok(());
        }

        // A new leader has compared its log with the remote log, so its predecessor must not extend that any more.
        let is_deposed = leader_epoch != Some(record.leader_epoch);
        if is_deposed && !matches!(record.change, RemoteChange::Load(_)) {
            return Ok(());
        }
        let Some(new) = RemoteLog::changed(old, record, self.offset.0) else { return Ok(()) };

        if let RemoteChange::FinishRestore(next_producer_id) = record.change {
            let last_epoch = LeaderEpoch(new.epochs.last().map_or(0, |(epoch, _)| *epoch));
            self.update_partition(key.0, key.1, undo, |it| it.raise_leader_epoch_above(last_epoch))?;
            if next_producer_id > self.next_producer_id {
                undo.next_producer_id.get_or_insert(self.next_producer_id);
                self.next_producer_id = next_producer_id;
            }
        }
        let replaced = self.remote_logs.insert(key, Arc::new(new));
        undo.remote_logs.entry(key).or_insert(replaced);
        Ok(())
    }
}
