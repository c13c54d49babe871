//! Stops the node when a log directory has failed or has been replaced, since only a start can change those in use.
//!
//! A shard stops the node only if a write fails, and a directory whose partitions are only read gets none.

use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use corelog_base::config::{BrokerConfig, LogDirSet};
use corelog_storage::recovery::StartReport;

use super::BrokerError;
use super::log_dirs::find_new_failure;
use super::replacement::is_replacement;
use crate::net::distributor::ReactorInbox;
use crate::reactor::{WatchMessage, WatchSender};
use crate::runtime::stop::StopHandle;

const INTERVAL: Duration = Duration::from_secs(5);
/// In a cluster, a test that does not end has the node demoted, and clients wait until then.
const CLUSTER_INTERVAL: Duration = Duration::from_secs(1);

/// The thread that tests the log directories. It is never joined, since it may hang in a call on a failed disk.
pub(super) struct LogDirWatch {
    /// Ends the thread when it is dropped.
    _cancel: Sender<()>,
    change: Receiver<BrokerError>,
    pub(super) sender: WatchSender,
}

impl LogDirWatch {
    /// Watches the offline directories for a replacement, and the others for a failure.
    pub(super) fn start(config: BrokerConfig, start: &StartReport, stop: StopHandle) -> io::Result<Self> {
        let offline = start.offline_log_dirs;
        let mut is_released = !start.has_offline_replicas;

        let (sender, messages) = mpsc::sync_channel(2);
        let (cancel, cancelled) = mpsc::channel();
        let (report, change) = mpsc::channel();
        thread::Builder::new().name("log-dir-watch".to_owned()).spawn(move || {
            let Ok(WatchMessage::Started(control)) = messages.recv() else { return };
            let interval = if config.cluster.is_some() { CLUSTER_INTERVAL } else { INTERVAL };
            while cancelled.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                is_released |= matches!(messages.try_recv(), Ok(WatchMessage::ReleaseOfflineDirs));
                if let Some(change) = find_change(&config, offline, is_released, &control) {
                    let _ = report.send(change);
                    return stop.stop();
                }
            }
        })?;
        Ok(Self { _cancel: cancel, change, sender: WatchSender(sender) })
    }

    /// Returns the reason for which the thread has stopped the node, if it has.
    pub(super) fn change(&self) -> Option<BrokerError> {
        self.change.try_recv().ok()
    }
}

fn find_change(
    config: &BrokerConfig,
    offline: LogDirSet,
    is_released: bool,
    control: &ReactorInbox,
) -> Option<BrokerError> {
    if let Some(path) = find_new_failure(config, offline, |number| control.put_log_dir_test(number)) {
        let message = "it is gone or cannot be written".to_owned();
        return Some(BrokerError::LogDirFailed { path: path.to_owned(), message });
    }

    if !is_released {
        return None;
    }
    let number = offline.iter().find(|number| is_replacement(config, *number))?;
    let path = config.log_dirs.paths().nth(number.into()).expect("an offline directory is configured");
    Some(BrokerError::LogDirReplaced(path.to_owned()))
}
