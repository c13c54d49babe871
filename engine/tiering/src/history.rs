//! Tells whether the manifests in the store belong to this cluster's history.
//!
//! Metadata goes back in time when a backup is started or a quorum is forced, and copies of it can run side by side. All of
//! them use the same directories. The name of a manifest identifies a state of the remote log, so one short listing shows
//! whether another history has written there.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_metadata::remote::{RemoteLog, RemoteSegment, RemoteState};

use crate::keys::{ManifestName, Pin};

/// The contents of a partition's [manifest directory](crate::keys::manifests).
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// The manifests, oldest first. There are several only while one replaces the others.
    pub manifests: Vec<ManifestName>,
    /// The restored topics that read this partition's segments.
    pub pins: Vec<Pin>,
}

impl Listing {
    /// Parses the names in the directory. Those that Corelog does not write are skipped.
    pub fn parse(names: &[String]) -> Self {
        let mut manifests: Vec<_> = names.iter().filter_map(|name| ManifestName::parse(name)).collect();
        manifests.sort_unstable();
        Self { manifests, pins: names.iter().filter_map(|name| Pin::parse(name)).collect() }
    }

    /// Returns whether a node of 0.3.0 that wrote a manifest at `metadata_offset` was the last writer.
    pub(crate) fn precedes(&self, metadata_offset: u64) -> bool {
        self.manifests.iter().all(|name| name.version < metadata_offset)
    }

    /// Returns the offset below which restored topics need the segments.
    pub(crate) fn pinned_end(&self) -> i64 {
        self.pins.iter().map(|pin| pin.end).max().unwrap_or(0)
    }
}

/// Returns whether `segments` has the last segment of a manifest, and so continues its records.
pub(crate) fn has_last_segment(segments: &[RemoteSegment], manifest: &ManifestName) -> bool {
    let position = segments.binary_search_by_key(&manifest.end, |segment| segment.end_offset);
    position.is_ok_and(|position| segments[position].attempt == manifest.last_attempt)
}

/// Returns whether `log` has, or has had, all segments of a manifest, and none that the manifest's writer has deleted.
pub(crate) fn has_segments_of(log: &RemoteLog, manifest: &ManifestName) -> bool {
    // The manifests are deleted before a log is closed.
    if log.state == RemoteState::Closed || manifest.start > log.start {
        return false;
    }

    let is_empty = manifest.start == manifest.end;
    let has_expired = manifest.end <= log.start && manifest.end <= log.last_uploaded + 1;
    is_empty || has_expired || has_last_segment(&log.segments, manifest)
}

/// Returns whether a manifest describes the present or an earlier state of `log`.
pub(crate) fn is_in_history(log: &RemoteLog, manifest: &ManifestName) -> bool {
    // The next upload began at the last version at which the log had that end.
    let last_version = log.segments_from(manifest.end).first().map_or(log.version, |next| next.version);
    manifest.version <= last_version && has_segments_of(log, manifest)
}
