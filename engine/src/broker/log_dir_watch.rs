//! Stops the node when a log directory has failed or has been replaced, since only a start can change those in use.
//!
//! A shard stops the node only if a write fails, and a directory whose partitions are only read gets none.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use corelog_base::config::{BrokerConfig, LogDirSet};

use super::BrokerError;
use super::log_dirs::find_new_failure;
use super::replacement::is_replacement;
use crate::runtime::stop::StopHandle;

const INTERVAL: Duration = Duration::from_secs(5);
/// In a cluster, a test that does not end has the node demoted, and clients wait until then.
const CLUSTER_INTERVAL: Duration = Duration::from_secs(1);

/// The thread that tests the log directories. It is never joined, since it may hang in a call on a failed disk.
pub(super) struct LogDirWatch {
    /// Ends the thread when it is dropped.
    _cancel: Sender<()>,
    change: Receiver<BrokerError>,
}

impl LogDirWatch {
    /// Watches the `offline` directories for a replacement, and the others for a failure.
    pub(super) fn start(config: BrokerConfig, offline: LogDirSet, stop: StopHandle) -> io::Result<Self> {
        let (cancel, cancelled) = mpsc::channel();
        let (report, change) = mpsc::channel();
        thread::Builder::new().name("log-dir-watch".to_owned()).spawn(move || {
            let interval = if config.cluster.is_some() { CLUSTER_INTERVAL } else { INTERVAL };
            while cancelled.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                if let Some(change) = find_change(&config, offline) {
                    let _ = report.send(change);
                    return stop.stop();
                }
            }
        })?;
        Ok(Self { _cancel: cancel, change })
    }

    /// Returns the reason for which the thread has stopped the node, if it has.
    pub(super) fn change(&self) -> Option<BrokerError> {
        self.change.try_recv().ok()
    }
}

fn find_change(config: &BrokerConfig, offline: LogDirSet) -> Option<BrokerError> {
    if let Some(path) = find_new_failure(config, offline) {
        let message = "it is gone or cannot be written".to_owned();
        return Some(BrokerError::LogDirFailed { path: path.to_owned(), message });
    }

    if !config.are_offline_replicas_gone.load(Ordering::Relaxed) {
        return None;
    }
    let number = offline.iter().find(|number| is_replacement(config, *number))?;
    let path = config.log_dirs().nth(number.into()).expect("an offline directory is configured");
    Some(BrokerError::LogDirReplaced(path.to_owned()))
}
