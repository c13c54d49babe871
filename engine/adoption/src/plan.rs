//! The stored list of changes that converts a node, and the states of its directories.
//!
//! The name of the plan's file tells how far it has been applied. Every step between two names can be repeated.

use corelog_base::config::BrokerConfig;
use corelog_base::io::Step;
use rkyv::{Archive, Deserialize, Serialize};

use crate::agreement::{self, Decision};
use crate::files::{join, parent};
use crate::meta_properties::{self, MetaProperties};
use crate::{Direction, Error, Files, batches};

/// The plan, until the files of the previous broker are set aside.
const PLANNED: &str = "conversion.planned";
/// The plan, until the files of the next broker are complete.
const SET_ASIDE: &str = "conversion.set-aside";
/// The plan, until Kafka is let back in. Only an export has this stage.
const WRITTEN: &str = "conversion.written";
/// The plan afterwards, from which the node hands out the decision to late ones.
const DONE: &str = "conversion.done";

/// The directories of a node.
#[derive(Clone, Debug)]
pub struct Directories {
    /// The log directories.
    pub logs: Vec<String>,
    /// The directory of Kafka's metadata log, which may be one of them.
    pub metadata: String,
}

impl Directories {
    /// Returns the directories that Kafka uses with this configuration.
    pub fn of(config: &BrokerConfig) -> Self {
        let logs: Vec<String> = config.log_dirs.paths().map(|dir| dir.trim_end_matches('/').to_owned()).collect();
        let explicit = config.values.explicit("metadata.log.dir").filter(|dir| !dir.is_empty());
        let metadata = explicit.map_or_else(|| logs[0].clone(), |dir| dir.trim_end_matches('/').to_owned());
        Self { logs, metadata }
    }

    /// Iterates over the distinct directories.
    pub fn all(&self) -> impl Iterator<Item = &String> {
        self.logs.iter().chain((!self.logs.contains(&self.metadata)).then_some(&self.metadata))
    }
}

/// The owner of a node's directories.
#[derive(Debug)]
pub enum State {
    /// Corelog, or none yet.
    Corelog,
    /// Kafka. This directory shows it.
    Kafka(String),
    /// Neither, until this plan is applied.
    Converting(Box<Plan>),
}

impl State {
    /// Examines the directories.
    ///
    /// # Errors
    /// A plan is damaged, or an I/O error.
    pub fn read(files: &mut Files<'_>, directories: &Directories) -> Result<Self, Error> {
        for dir in directories.all() {
            for name in [PLANNED, SET_ASIDE, WRITTEN] {
                if let Some(plan) = Plan::read(files, &join(dir, name))? {
                    return Ok(Self::Converting(Box::new(plan)));
                }
            }
        }

        for dir in directories.all() {
            if MetaProperties::exists(files, dir)? {
                return Ok(Self::Kafka(dir.clone()));
            }
        }
        Ok(Self::Corelog)
    }
}

/// A change of a file.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) enum Operation {
    CreateDir(String),
    Rename(String, String),
    Write(String, Vec<u8>),
    SetLen(String, u64),
    Remove(String),
    /// The arguments of [`batches::rewrite`].
    Rewrite {
        path: String,
        epochs: Vec<(i32, i64)>,
        len: u32,
    },
}

// A node keeps its completed plan, so those of release 0.4.0 must stay readable.
const _: () = assert!(size_of::<ArchivedOperation>() == 24);

/// Everything that converts one node.
#[derive(Clone, Debug, Archive, Serialize, Deserialize)]
pub struct Plan {
    pub(crate) decision: Decision,
    pub(crate) node: i32,
    /// All directories. The first has the plan.
    pub(crate) directories: Vec<String>,
    /// Moves the files of the previous broker out of the roots, where their names could collide with those of the next.
    pub(crate) set_aside: Vec<Operation>,
    /// Moves the partitions into place, and writes the remaining files.
    pub(crate) arrange: Vec<Operation>,
    /// For an adoption: the id of the data directory, the number of shards, and the encoded state of each log.
    pub(crate) directory_id: [u8; 16],
    pub(crate) shards: u32,
    pub(crate) logs: Vec<Vec<u8>>,
    /// For an export: Kafka's `meta.properties` for each directory.
    pub(crate) meta_properties: Vec<String>,
}

impl Plan {
    /// Returns the direction of the conversion.
    pub fn direction(&self) -> Direction {
        self.decision.direction
    }

    /// Returns the cluster's decision.
    pub fn decision(&self) -> &Decision {
        &self.decision
    }

    /// Returns the plan of the last conversion, if it is complete.
    ///
    /// # Errors
    /// It is damaged, or an I/O error.
    pub fn read_completed(files: &mut Files<'_>, directories: &Directories) -> Result<Option<Self>, Error> {
        for dir in directories.all() {
            if let Some(plan) = Self::read(files, &join(dir, DONE))? {
                return Ok(Some(plan));
            }
        }
        Ok(None)
    }

    fn read(files: &mut Files<'_>, path: &str) -> Result<Option<Self>, Error> {
        let Some(content) = files.read(path)? else { return Ok(None) };
        let is_intact = |(crc, body): &(&[u8; 4], &[u8])| **crc == crc32c::crc32c(body).to_le_bytes();
        let plan = content.split_first_chunk().filter(is_intact).and_then(|(_, body)| agreement::decode(body));
        plan.map(Some).ok_or_else(|| Error::damaged(path, "its checksum is wrong, or another release has written it"))
    }

    fn path(&self, name: &str) -> String {
        join(&self.directories[0], name)
    }

    /// Stores the plan. From then on, only completing it makes the directories usable again.
    pub(crate) fn store(&self, files: &mut Files<'_>) -> Result<(), Error> {
        // The plan describes files that a killed broker may have left in the page cache.
        files.run(Step::SyncAll { log_dir: 0 })?;
        for dir in &self.directories {
            files.run(Step::RemoveFile { path: join(dir, DONE) })?;
        }

        let body = agreement::encode(self);
        Ok(files.replace(&self.path(PLANNED), &[&crc32c::crc32c(&body).to_le_bytes()[..], &body].concat())?)
    }

    /// Checks that the plan belongs to a node, and that no broker has run since it was stored.
    ///
    /// # Errors
    /// [`Error::Blocked`] if the configuration has changed.
    pub fn check(&self, node: i32, directories: &Directories) -> Result<(), Error> {
        let is_same = self.directories.len() == directories.all().count()
            && directories.all().all(|dir| self.directories.contains(dir));
        if node == self.node && is_same {
            return Ok(());
        }
        Err(Error::blocked(format!(
            "the conversion began for node {} in {}; complete it with that configuration",
            self.node,
            self.directories.join(" and ")
        )))
    }

    /// Returns whether Kafka may still start on all directories, so that their content may have changed since the plan was stored.
    pub(crate) fn is_unfenced(&self, files: &mut Files<'_>) -> Result<bool, Error> {
        for dir in &self.directories {
            if !MetaProperties::exists(files, dir)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn is_at(&self, files: &mut Files<'_>, name: &str) -> Result<bool, Error> {
        Ok(files.list(&self.directories[0])?.iter().any(|entry| entry.name == name))
    }

    /// Makes all changes so far durable, and then the new name of the plan.
    fn advance(&self, files: &mut Files<'_>, from: &str, to: &str) -> Result<(), Error> {
        files.run(Step::SyncAll { log_dir: 0 })?;
        files.rename(&self.path(from), &self.path(to))?;
        Ok(files.run(Step::SyncDir { path: parent(&self.path(to)).to_owned() })?)
    }

    /// Keeps Kafka out, and moves the files of the previous broker out of the way.
    ///
    /// # Errors
    /// An I/O error.
    pub fn set_aside(&self, files: &mut Files<'_>) -> Result<(), Error> {
        if !self.is_at(files, PLANNED)? {
            return Ok(());
        }

        for dir in &self.directories {
            files.replace(&join(dir, meta_properties::FILE), meta_properties::FENCE.as_bytes())?;
        }
        apply(files, &self.set_aside)?;
        self.advance(files, PLANNED, SET_ASIDE)
    }

    /// Moves the partitions into place, and ends the conversion. An adoption must have created the data directory.
    ///
    /// # Errors
    /// An I/O error.
    pub fn finish(&self, files: &mut Files<'_>) -> Result<(), Error> {
        if self.is_at(files, SET_ASIDE)? {
            apply(files, &self.arrange)?;
            let next = if self.direction() == Direction::Adopt { DONE } else { WRITTEN };
            self.advance(files, SET_ASIDE, next)?;
        }

        if self.is_at(files, WRITTEN)? {
            for (dir, content) in self.directories.iter().zip(&self.meta_properties) {
                files.replace(&join(dir, meta_properties::FILE), content.as_bytes())?;
            }
            self.advance(files, WRITTEN, DONE)?;
        }
        Ok(())
    }
}

fn apply(files: &mut Files<'_>, operations: &[Operation]) -> Result<(), Error> {
    for operation in operations {
        match operation {
            Operation::CreateDir(path) => {
                files.run(Step::CreateDir { path: path.clone(), is_new: false })?;

                // Otherwise a crash could keep the removal of a name, and lose the directory that it was moved to.
                files.run(Step::SyncDir { path: parent(path).to_owned() })?;
            }
            Operation::Rename(from, to) => files.rename(from, to)?,
            Operation::Write(path, content) => files.write(path, content)?,
            Operation::SetLen(path, len) => files.set_len(path, *len)?,
            Operation::Rewrite { path, epochs, len } => batches::rewrite(files, path, epochs, (*len).into())?,
            Operation::Remove(path) => files.run(Step::RemoveFile { path: path.clone() })?,
        }
    }
    Ok(())
}
