//! Converts the data directories of a stopped Kafka cluster to Corelog's, and back. Only records in obsolete formats are copied.
//!
//! Both directions have three stages, which the crate's README describes:
//!
//! 1. Each node reads its directories, and the nodes [agree](agreement) on the metadata. Nothing of Kafka's changes.
//! 2. Each node stores a [`Plan`] with every change that it will make.
//! 3. It applies the plan. After a crash, it applies it again.
//!
//! All I/O goes through [`Disk`](corelog_base::io::Disk), so the power-loss model can run it.

pub mod adopt;
pub mod agreement;
mod batches;
mod cluster;
mod configs;
pub mod export;
mod files;
pub mod kraft;
mod meta_properties;
mod overlay;
pub mod partition;
mod plan;
#[cfg(test)]
mod tests;

pub use cluster::Cluster;
use corelog_base::io::IoError;
use corelog_storage::recovery::StartError;
pub use files::Files;
pub use overlay::Overlay;
pub use plan::{Directories, Plan, State};
use rkyv::{Archive, Deserialize, Serialize};

/// The direction of a conversion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Direction {
    /// From Kafka to Corelog.
    Adopt,
    /// From Corelog to Kafka.
    Export,
}

/// A failed conversion.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node cannot be converted, for each of these reasons. Nothing was converted.
    #[error("{}", .0.join("; "))]
    Blocked(Vec<String>),
    /// A file operation failed.
    #[error(transparent)]
    Io(#[from] IoError),
    /// Corelog's data directory could not be recovered or created.
    #[error("{}", .0.message)]
    Storage(StartError),
}

impl Error {
    fn blocked(reason: impl Into<String>) -> Self {
        Self::Blocked(vec![reason.into()])
    }

    fn damaged(path: &str, problem: impl std::fmt::Display) -> Self {
        Self::blocked(format!("{path} is damaged: {problem}"))
    }
}

/// The result of examining a node.
#[derive(Debug, Default)]
pub struct Findings {
    /// The reasons why it cannot be converted.
    pub blockers: Vec<String>,
    /// The behaviour that changes, and the state that is not carried over.
    pub changes: Vec<String>,
}

impl Findings {
    /// Adds the reasons of a blocked step, so that one run reports all of them. Returns any other error.
    fn collect<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(Error::Blocked(reasons)) => {
                self.blockers.extend(reasons);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the changes.
    ///
    /// # Errors
    /// [`Error::Blocked`] if there is a blocker.
    pub fn into_changes(self) -> Result<Vec<String>, Error> {
        if self.blockers.is_empty() { Ok(self.changes) } else { Err(Error::Blocked(self.blockers)) }
    }
}
