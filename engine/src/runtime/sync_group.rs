//! Group commit for `syncfs`, which covers the files of all shards.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::errno::Errno;

/// The syncs of one log directory. One runs at a time, and serves all requests that preceded its start.
#[derive(Default)]
pub(crate) struct SyncGroup {
    /// The number of syncs that have started.
    started: AtomicU64,
    /// Locked during a sync. Linux reports an error once to each shard's descriptor, so after a failure the success of one
    /// shard's call says nothing about the files of another.
    has_failed: Mutex<bool>,
}

/// A request to sync the writes that were complete when it was taken.
pub(crate) struct Ticket(u64);

impl SyncGroup {
    /// Makes a request, without blocking.
    pub(crate) fn ticket(&self) -> Ticket {
        Ticket(self.started.load(Ordering::SeqCst))
    }

    /// Waits for the running sync, and calls `sync` unless another one has served the request.
    pub(crate) fn sync(&self, ticket: Ticket, sync: impl FnOnce() -> Result<(), Errno>) -> Result<(), Errno> {
        let mut has_failed = self.has_failed.lock().expect("a sync does not panic");
        if self.started.load(Ordering::SeqCst) > ticket.0 && !*has_failed {
            return Ok(());
        }

        self.started.fetch_add(1, Ordering::SeqCst);
        let result = sync();
        *has_failed |= result.is_err();
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_during_a_sync_share_the_next() {
        let group = SyncGroup::default();
        let mut tickets = Vec::new();
        let first = group.sync(group.ticket(), || {
            tickets.extend((0..32).map(|_| group.ticket()));
            Ok(())
        });
        assert_eq!(first, Ok(()));

        let mut callers = Vec::new();
        for (shard, ticket) in tickets.into_iter().enumerate() {
            let result = group.sync(ticket, || {
                callers.push(shard);
                Ok(())
            });
            assert_eq!(result, Ok(()));
        }
        assert_eq!(callers, [0]);
    }

    #[test]
    fn retry_of_one_shard_does_not_hide_the_error_from_another() {
        let group = SyncGroup::default();
        let other = group.ticket();
        assert_eq!(group.sync(group.ticket(), || Err(Errno::ENOSPC)), Err(Errno::ENOSPC));
        assert_eq!(group.sync(group.ticket(), || Ok(())), Ok(()));
        assert_eq!(group.sync(other, || Err(Errno::ENOSPC)), Err(Errno::ENOSPC));
    }
}
