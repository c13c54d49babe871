//! Stores a chosen cluster id in the data directory, so that only the first start needs the setting.

use std::io;
use std::path::Path;

use corelog_base::config::{BrokerConfig, CLUSTER_ID_KEY};

use super::{BrokerError, spare_copies};

/// The file with the id as text. The superblock has a digest of it, against which recovery checks it.
const FILE: &str = "cluster.id";

/// Sets the cluster id of `config` from the data directory, unless it has one.
pub(super) fn load(config: &mut BrokerConfig) -> Result<(), BrokerError> {
    if config.cluster_id.chosen.is_some() {
        return Ok(());
    }

    let path = Path::new(&config.log_dirs.data_dir).join(FILE);
    let loaded = match std::fs::read_to_string(&path) {
        Ok(text) => config.set(CLUSTER_ID_KEY, &text).map_err(io::Error::other),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    };
    loaded.map_err(|error| BrokerError::Directory(path, error))
}

/// Stores the chosen id if it is the cluster's, which is `actual`, and otherwise warns that it has no effect.
pub(super) fn store(config: &BrokerConfig, actual: &str) -> Result<(), BrokerError> {
    let Some(chosen) = config.cluster_id.chosen.clone() else { return Ok(()) };
    if chosen != actual {
        tracing::warn!(
            "ignoring the cluster id {chosen}: the cluster was founded without it, and keeps the id {actual}"
        );
        return Ok(());
    }

    let directory = Path::new(&config.log_dirs.data_dir);
    let path = directory.join(FILE);
    if std::fs::read_to_string(&path).is_ok_and(|stored| stored.trim() == chosen) {
        return Ok(());
    }

    spare_copies::write(directory, FILE, &format!("{chosen}\n")).map_err(|error| BrokerError::Directory(path, error))
}
