//! Decides which segments and pages of a partition are deleted. It acts only once the store has a current manifest.
//!
//! A segment below the log start offset is deleted at once. Any other object that the metadata lacks is an *orphan*. It is
//! probably from a failed upload, but that is no proof, so it is kept for `corelog.remote.orphan.grace.ms`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::io::LogLevel;
use corelog_base::types::Instant;
use corelog_metadata::remote::{RemoteLog, RemoteSegment};

use crate::context::{Context, Key};
use crate::format::PageReference;
use crate::keys::{self, Entry};

/// A scan lists all segments, so it waits for one sweep per this many. Its cost per sweep is then constant.
const SEGMENTS_PER_SWEEP: usize = 4;
/// The least number of sweeps between two scans.
const SWEEPS_PER_SCAN_MIN: usize = 20;
/// Orphans that are remembered. Later scans find the others.
const ORPHANS_MAX: usize = 1_024;

/// The objects that a manifest in the store needs.
#[derive(Clone, Copy)]
pub(crate) struct Referenced<'a> {
    pub(crate) log: &'a RemoteLog,
    pub(crate) pages: &'a [PageReference],
}

impl Referenced<'_> {
    fn contains(&self, entry: Entry) -> bool {
        match entry {
            Entry::Segment { base_offset, attempt, .. } => {
                self.log.segments_from(base_offset).first().is_some_and(|segment| segment.attempt == attempt)
            }
            Entry::Page { id, .. } => self.pages.iter().any(|page| page.id == id),
            Entry::LegacyManifest(_) | Entry::GroupOffsets(_) | Entry::Plan => true,
        }
    }

    /// Returns whether a later state has provably taken the place of an entry that it does not contain.
    fn supersedes(&self, entry: Entry) -> bool {
        match entry {
            Entry::Segment { base_offset, version, .. } => version < self.log.version && base_offset < self.log.start,
            Entry::Page { version, .. } => version < self.log.version,
            Entry::LegacyManifest(_) | Entry::GroupOffsets(_) | Entry::Plan => false,
        }
    }
}

/// The garbage collection of one partition in one leader epoch.
#[derive(Debug, Default)]
pub(crate) struct Collector {
    /// `None` if the next sweep must scan.
    sweeps_since_scan: Option<usize>,
    /// Each with the time at which it was first listed.
    orphans: BTreeMap<Entry, Instant>,
    /// Recorded segments that the last scan did not find, and whose records are still local.
    missing: Vec<RemoteSegment>,
}

impl Collector {
    pub(crate) fn is_scan_due(&self, log: &RemoteLog) -> bool {
        let period = (log.segments.len() / SEGMENTS_PER_SWEEP).max(SWEEPS_PER_SCAN_MIN);
        self.sweeps_since_scan.is_none_or(|sweeps| sweeps >= period)
    }

    pub(crate) fn request_scan(&mut self) {
        self.sweeps_since_scan = None;
    }

    pub(crate) fn count_sweeps(&mut self, count: usize) {
        if let Some(sweeps) = &mut self.sweeps_since_scan {
            *sweeps += count;
        }
    }

    /// Notes which segments of `log` a scan has not found. All were recorded before the scan began.
    pub(crate) fn check_segments(&mut self, cx: &mut Context<'_>, key: Key, log: &RemoteLog, found: &BTreeSet<Entry>) {
        let Some(id) = cx.logs.find(key.0, key.1.0) else { return };
        let local = log.segments_from(cx.logs.partition(id).log_start().0);
        let is_missing = |segment: &&RemoteSegment| segment.topic_id == key.0.0 && !found.contains(&Entry::of(segment));
        self.missing = local.iter().filter(is_missing).copied().collect();
    }

    /// Returns the oldest segment of `log` whose only copy is local.
    pub(crate) fn first_missing(&self, log: &RemoteLog) -> Option<&RemoteSegment> {
        self.missing.iter().find(|segment| segment.end_offset > log.start)
    }

    /// Returns the entries that the `previous` manifest needed, and the `current` one does not.
    pub(crate) fn expired(key: Key, previous: Referenced<'_>, current: Referenced<'_>) -> Vec<Entry> {
        let trimmed = previous.log.segments.iter().take_while(|segment| segment.end_offset <= current.log.start);
        let mut entries: Vec<_> = trimmed.filter(|segment| segment.topic_id == key.0.0).map(Entry::of).collect();

        let replaced = previous.pages.iter().filter(|page| !current.pages.contains(page));
        entries.extend(replaced.map(PageReference::entry));
        entries
    }

    /// Notes the orphans that a scan has `found`. Returns the entries that need no grace period.
    pub(crate) fn handle_scan(&mut self, now: Instant, found: BTreeSet<Entry>, current: Referenced<'_>) -> Vec<Entry> {
        self.sweeps_since_scan = Some(0);

        let mut superseded = Vec::new();
        for entry in found.into_iter().filter(|entry| !current.contains(*entry)) {
            if current.supersedes(entry) {
                superseded.push(entry);
            } else if self.orphans.len() < ORPHANS_MAX {
                self.orphans.entry(entry).or_insert(now);
            }
        }
        superseded
    }

    /// Takes the orphans whose grace period ended before the sweep `began`, and that can no longer be recorded.
    pub(crate) fn take_orphans(&mut self, cx: &Context<'_>, began: Instant, current: Referenced<'_>) -> Vec<Entry> {
        self.orphans.retain(|entry, _| !current.contains(*entry));

        let is_garbage = |entry: &Entry, listed_at: &mut Instant| {
            *listed_at + cx.config.remote.orphan_grace < began && entry.version() != Some(current.log.version)
        };
        self.orphans.extract_if(.., is_garbage).map(|(entry, _)| entry).collect()
    }
}

/// Returns the keys of the `entries`, except for the segments below `pinned_end`.
///
/// # Panics
/// If the `current` manifest needs one of them, or its upload could still be recorded.
pub(crate) fn keys_to_delete(
    cx: &mut Context<'_>,
    key: Key,
    entries: Vec<Entry>,
    current: Referenced<'_>,
    pinned_end: i64,
) -> Vec<String> {
    let mut paths = Vec::new();
    let mut pinned = 0;
    for entry in entries {
        assert!(!current.contains(entry), "{entry:?} is in use");
        if matches!(entry, Entry::Segment { base_offset, .. } if base_offset < pinned_end) {
            pinned += 1;
            continue;
        }

        let path = entry.key(key.0, key.1.0);
        if matches!(entry, Entry::Segment { base_offset, .. } if base_offset >= current.log.start) {
            assert_ne!(entry.version(), Some(current.log.version), "{path} can still be recorded");
            cx.log_store(LogLevel::Info, &path, "deleting an upload that was never recorded");
        }
        paths.push(path);
    }

    if pinned > 0 {
        let message =
            format!("keeping {pinned} unused segments for a restored topic; if that is gone, delete its .pin");
        cx.log_store(LogLevel::Info, &keys::manifests(key.0, key.1.0), message);
    }
    paths
}
