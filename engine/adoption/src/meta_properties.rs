//! `meta.properties`, which identifies a Kafka directory and also keeps Kafka out of one.

use std::collections::BTreeMap;

use corelog_wire::ids::DirectoryId;

use crate::files::join;
use crate::{Error, Files};

pub(crate) const FILE: &str = "meta.properties";

/// Kafka 3.9.1 and 4.4.0 neither start on a directory with this content nor format it, and quote the version in their error.
pub(crate) const FENCE: &str =
    "# This directory belongs to Corelog. `corelog export --to-kafka` returns it.\nversion=corelog\n";

/// The content of the file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MetaProperties {
    pub(crate) cluster_id: String,
    pub(crate) node_id: i32,
    /// Absent before Kafka 3.7.
    pub(crate) directory_id: Option<DirectoryId>,
}

impl MetaProperties {
    /// Returns whether `dir` has the file, other than the [`FENCE`].
    pub(crate) fn exists(files: &mut Files<'_>, dir: &str) -> Result<bool, Error> {
        Ok(files.read_text(&join(dir, FILE))?.is_some_and(|text| text != FENCE))
    }

    pub(crate) fn read(files: &mut Files<'_>, dir: &str) -> Result<Self, Error> {
        let path = join(dir, FILE);
        let Some(text) = files.read_text(&path)?.filter(|text| text != FENCE) else {
            return Err(Error::blocked(format!("{dir} is not a directory of Kafka, since it lacks Kafka's {FILE}")));
        };
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let values: BTreeMap<&str, &str> =
            lines.filter_map(|line| line.split_once('=')).map(|(key, value)| (key.trim(), value.trim())).collect();

        // A broker that was migrated from ZooKeeper keeps version 0 for good.
        let id_key = match values.get("version").copied() {
            None | Some("0") => "broker.id",
            Some("1") => "node.id",
            Some(other) => return Err(Error::blocked(format!("{path} has the unknown version {other}"))),
        };

        let node_id = values.get(id_key).and_then(|id| id.parse().ok());
        let (Some(cluster_id), Some(node_id)) = (values.get("cluster.id"), node_id) else {
            return Err(Error::damaged(&path, format_args!("it lacks cluster.id or {id_key}")));
        };
        let directory_id = values.get("directory.id").and_then(|id| id.parse().ok());

        // Java escapes these characters, which a hand-picked cluster id may have.
        Ok(Self { cluster_id: cluster_id.replace("\\=", "=").replace("\\:", ":"), node_id, directory_id })
    }

    pub(crate) fn encode(&self) -> String {
        let Self { cluster_id, node_id, directory_id } = self;
        let directory = directory_id.map(|id| format!("directory.id={id}\n")).unwrap_or_default();
        format!("version=1\ncluster.id={cluster_id}\nnode.id={node_id}\n{directory}")
    }
}
