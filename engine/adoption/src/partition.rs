//! Derives the state of Corelog's log from a partition directory of Kafka, and changes nothing.
//!
//! All segments become sealed ones, and the log continues in a new segment. After a clean shutdown, only a few batches of each are read.
//!
//! Corelog requires more of a log than Kafka does, and the repairs establish it:
//! - All batches have format v2, and leader epochs that are not negative and never decrease.
//! - A batch ends at the log end offset, unless the log is empty. Readers and followers could not reach the end otherwise.

mod segment;

use std::collections::BTreeMap;

use corelog_base::types::{LeaderEpoch, Offset};
use corelog_storage::checkpoint::{PartitionCheckpoint, ProducerCheckpoint, TransactionsCheckpoint};
use corelog_storage::log::aborted::{self, AbortedSummary};
use corelog_storage::log::leader_epochs::{EpochStart, LeaderEpochs};
use corelog_storage::log::producer_snapshot;
use corelog_storage::log::producer_state::{LastWrite, ProducerBatch, ProducerState};
use corelog_storage::{AbortedTransaction, paths};
use corelog_wire::record_batch::BatchBuilder;
use segment::{Depth, SegmentFiles, Summary};

use crate::batches::{Reading, walk_file};
use crate::cluster::LogEnd;
use crate::files::join;
use crate::plan::Operation;
use crate::{Error, Files};

pub(crate) const EPOCH_FILE: &str = "leader-epoch-checkpoint";
pub(crate) const METADATA_FILE: &str = "partition.metadata";

/// Kafka cannot open a larger segment.
const SEGMENT_BYTES_MAX: u64 = i32::MAX as u64;

/// A partition, with its entries in the checkpoint files of its log directory.
#[derive(Clone, Debug, Default)]
pub struct Source {
    /// The path of its directory.
    pub dir: String,
    /// The topic name.
    pub topic: String,
    /// The topic id.
    pub topic_id: [u8; 16],
    /// The partition index.
    pub index: i32,
    /// Whether `cleanup.policy` includes `compact`.
    pub is_compacted: bool,
    /// From `log-start-offset-checkpoint`.
    pub log_start: Offset,
    /// From `replication-offset-checkpoint`. It may be below acknowledged records, so nothing is truncated to it.
    pub high_watermark: Offset,
    /// From `cleaner-offset-checkpoint`.
    pub first_dirty: Offset,
    /// From `recovery-point-offset-checkpoint`, unless Kafka was shut down cleanly.
    pub recovery_point: Option<Offset>,
}

/// The result of [`scan`].
#[derive(Debug)]
pub struct Scanned {
    /// The state with which Corelog continues the log.
    pub state: PartitionCheckpoint,
    pub(crate) end: LogEnd,
    /// The changes that make the files match the state. Their paths are in the new directory.
    pub(crate) repairs: Vec<Operation>,
    pub(crate) rewrites: Vec<Rewrite>,
}

/// The sizes of a segment that must be rewritten, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rewrite {
    pub(crate) before: u64,
    pub(crate) after: u64,
}

/// The segments of a partition, and its leader epochs once they are repaired.
struct Survey {
    listing: Listing,
    summaries: Vec<Summary>,
    epochs: LeaderEpochs,
    log_start: Offset,
    log_end: Offset,
    rewrites: Vec<Rewrite>,
}

/// The files of a partition directory.
#[derive(Default)]
struct Listing {
    segments: Vec<SegmentFiles>,
    /// The offsets of the producer snapshots, ascending.
    snapshots: Vec<Offset>,
    /// The names of the files that Kafka has given up.
    leftovers: Vec<String>,
}

/// Lists a partition directory.
///
/// # Errors
/// [`Error::Blocked`] if Kafka was interrupted while it replaced segments.
fn list(files: &mut Files<'_>, dir: &str) -> Result<Listing, Error> {
    let entries = files.list(dir)?;
    let lengths: BTreeMap<_, _> =
        entries.iter().filter_map(|it| Some((paths::parse_name(&it.name)?, it.len))).collect();

    let mut listing = Listing::default();
    for (&(base_offset, extension), &len) in &lengths {
        let length = |extension| lengths.get(&(base_offset, extension)).copied();
        match extension {
            "log" => listing.segments.push(SegmentFiles {
                base_offset,
                log: len,
                index: length("index").unwrap_or(0),
                time_index: length("timeindex").unwrap_or(0),
                has_transaction_index: length(aborted::EXTENSION).is_some(),
            }),
            "snapshot" => listing.snapshots.push(base_offset),
            _ => {}
        }
    }

    for entry in entries {
        if entry.name.ends_with(".swap") {
            let path = join(dir, &entry.name);
            return Err(Error::blocked(format!("{path} is an unfinished compaction; start Kafka once, and stop it")));
        }
        if entry.name.ends_with(".deleted") || entry.name.ends_with(".cleaned") {
            listing.leftovers.push(entry.name);
        }
    }
    Ok(listing)
}

/// Examines a partition as [`scan`] does, but while Kafka may be running. Returns the segments that must be rewritten.
///
/// # Errors
/// [`Error::Blocked`] if the partition cannot be adopted as it is. Retention and compaction can cause transient errors.
pub(crate) fn check(files: &mut Files<'_>, source: &Source) -> Result<Vec<Rewrite>, Error> {
    if source.recovery_point.is_none() {
        return Ok(scan(files, source, &source.dir, 0)?.rewrites);
    }

    let Survey { listing, rewrites, .. } = survey(files, source, true, 0)?;
    for segment in listing.segments.iter().rev().skip(1).filter(|segment| segment.has_transaction_index) {
        read_aborted(files, &source.dir, segment.base_offset)?;
    }
    Ok(rewrites)
}

/// Reads a partition that will be moved to the directory `target`.
///
/// # Errors
/// [`Error::Blocked`] if it is damaged, or cannot be adopted as it is.
pub fn scan(files: &mut Files<'_>, source: &Source, target: &str, now_ms: i64) -> Result<Scanned, Error> {
    let Survey { listing, mut summaries, mut epochs, log_start, log_end, rewrites } =
        survey(files, source, false, now_ms)?;

    let mut repairs: Vec<Operation> =
        listing.leftovers.iter().map(|name| Operation::Remove(join(target, name))).collect();
    for offset in listing.snapshots.iter().filter(|offset| **offset > log_end) {
        repairs.push(Operation::Remove(paths::file(target, *offset, "snapshot")));
    }

    let (producers, mut rebuilt) = replay_producers(files, &source.dir, &listing, &summaries, log_end)?;
    let mut indexes = Vec::new();
    for (found, summary) in listing.segments.iter().zip(&mut summaries) {
        if summary.needs_rewrite {
            summary.segment.len = summary.converted_len;
        }
        let aborted = match summary.depth {
            Depth::Recovered => rebuilt.remove(&found.base_offset).unwrap_or_default(),
            _ if found.has_transaction_index => read_aborted(files, &source.dir, found.base_offset)?,
            _ => Vec::new(),
        };
        if !aborted.is_empty() {
            indexes.push((found.base_offset, AbortedSummary::EMPTY.extended(&aborted)));
        }
        repair_segment(target, summary, &epochs, &aborted, &mut repairs);
    }

    summaries.retain(|summary| summary.segment.len > 0);
    let mut last_epoch = summaries.last().and_then(|last| last.epochs.last()).map(|(_, epoch)| LeaderEpoch(*epoch));

    // Kafka's cleaner can remove the last batches without leaving an empty one in their place.
    if log_start < log_end && summaries.last().is_none_or(|last| last.segment.next_offset < log_end) {
        let epoch = epochs.latest().or(last_epoch).unwrap_or(LeaderEpoch(0));
        epochs.append(epoch, log_start);
        let batch = BatchBuilder::new().base_offset(log_end.0 - 1).leader_epoch(epoch.0).last_offset_delta(0).build();

        let mut filler = Summary::new(log_end - 1, now_ms, Depth::Headers);
        filler.segment.len = batch.len() as u64;
        summaries.push(filler);
        repairs.push(Operation::Write(paths::file(target, log_end - 1, "log"), batch));
    }
    if !summaries.is_empty() {
        last_epoch = epochs.latest().or(last_epoch);
    }

    let state = PartitionCheckpoint {
        topic_id: source.topic_id,
        topic: source.topic.clone(),
        index: source.index,
        log_start,
        has_dir: true,
        flushed_segment: log_end,
        flushed_position: 0,
        flushed_offset: log_end,
        flushed_offset_position: 0,
        first_timestamp_ms: -1,
        max_timestamp_ms: -1,
        offset_of_max_timestamp: Offset::NONE,
        created_ms: now_ms,
        sealed: seal(summaries, log_end),
        epochs: epochs.starts().iter().map(|start| (start.epoch.0, start.start_offset)).collect(),
        producers: producers.iter().map(|(id, producer)| ProducerCheckpoint::of(id, producer)).collect(),
        cleanings: 0,
        first_dirty: source.first_dirty.clamp(Offset(0), log_end),
        has_gaps: false,
        assigned_at: 0,
        high_watermark_hint: source.high_watermark.clamp(log_start, log_end),
        transactions: TransactionsCheckpoint { end: log_end, unstable_markers: Vec::new(), indexes },
        backlog: Vec::new(),
        rebuild_from: None,
    };

    // Recovery would refuse an inconsistent state, and then too late.
    PartitionCheckpoint::decode(&state.encode()).map_err(|error| Error::damaged(&source.dir, error))?;
    Ok(Scanned { state, end: LogEnd { epoch: last_epoch.map(|epoch| epoch.0), offset: log_end.0 }, repairs, rewrites })
}

/// Reads as little of the segments as their leader epochs allow. `is_live` tells whether Kafka may be writing the last one.
fn survey(files: &mut Files<'_>, source: &Source, is_live: bool, now_ms: i64) -> Result<Survey, Error> {
    let listing = list(files, &source.dir)?;
    let mut summaries = summarize_all(files, source, &listing, is_live, now_ms)?;
    let first_base = listing.segments.first().map_or(Offset(0), |first| first.base_offset);
    let log_start = source.log_start.max(first_base);
    let log_end = summaries.last().map_or(log_start, |last| last.segment.next_offset.max(log_start));

    let mut epochs = read_epochs(files, &source.dir, log_end)?;
    let is_listed = |&(offset, epoch): &(Offset, i32)| {
        (offset < log_start && epoch >= 0) || epochs.epoch_at(offset) == Some(LeaderEpoch(epoch))
    };

    // Kafka erases the file when a topic returns to an older format or epoch, so that shows even if it was within a segment.
    let mut rewrites = Vec::new();
    if !summaries.iter().flat_map(|summary| &summary.epochs).all(is_listed) {
        for (found, summary) in listing.segments.iter().zip(&mut summaries) {
            let depth = match summary.depth {
                Depth::First => Depth::Recovered,
                Depth::Indexed => Depth::Headers,
                Depth::Headers | Depth::Recovered => continue,
            };
            *summary = segment::summarize(files, &source.dir, *found, depth, now_ms)?;
        }
        epochs = rebuild_epochs(&summaries);
        rewrites = select_rewrites(&source.dir, &mut summaries, &epochs)?;
    }
    Ok(Survey { listing, summaries, epochs, log_start, log_end, rewrites })
}

/// Marks the segments that disagree with `epochs`. All of their batches must have been read.
fn select_rewrites(dir: &str, summaries: &mut [Summary], epochs: &LeaderEpochs) -> Result<Vec<Rewrite>, Error> {
    let mut rewrites = Vec::new();
    for summary in summaries {
        if summary.epochs.iter().all(|&(offset, epoch)| epochs.epoch_at(offset) == Some(LeaderEpoch(epoch))) {
            continue;
        }
        if summary.converted_len > SEGMENT_BYTES_MAX {
            let path = paths::file(dir, summary.segment.base_offset, "log");
            return Err(Error::blocked(format!(
                "{path} would exceed 2 GiB in the current message format; copy its records to another topic, and delete them here"
            )));
        }

        summary.needs_rewrite = true;
        rewrites.push(Rewrite { before: summary.segment.len, after: summary.converted_len });
    }
    Ok(rewrites)
}

fn summarize_all(
    files: &mut Files<'_>,
    source: &Source,
    listing: &Listing,
    is_live: bool,
    now_ms: i64,
) -> Result<Vec<Summary>, Error> {
    let segments = &listing.segments;
    let first_unsynced =
        source.recovery_point.map(|point| segments.iter().rposition(|it| it.base_offset <= point).unwrap_or(0));

    let mut summaries: Vec<Summary> = Vec::new();
    for (at, found) in segments.iter().enumerate() {
        let is_last = at + 1 == segments.len();
        let depth = if is_live {
            if is_last { Depth::First } else { Depth::Indexed }
        } else if first_unsynced.is_some_and(|first| at >= first) {
            Depth::Recovered
        } else if source.is_compacted && is_last {
            // A follower is copied again if it ends in a segment that may have gaps, so it is worth knowing that this has none.
            Depth::Headers
        } else {
            Depth::Indexed
        };

        if let Some(previous) = summaries.last() {
            let is_cut =
                previous.segment.len < segments[at - 1].log && previous.segment.next_offset != found.base_offset;
            if is_cut || previous.segment.next_offset > found.base_offset {
                let path = paths::file(&source.dir, previous.segment.base_offset, "log");
                return Err(Error::damaged(&path, "it does not end where the next segment begins"));
            }
        }
        summaries.push(segment::summarize(files, &source.dir, *found, depth, now_ms)?);
    }
    Ok(summaries)
}

/// Extends each segment to the next, like Corelog's compacted ones.
fn seal(summaries: Vec<Summary>, log_end: Offset) -> Vec<corelog_storage::checkpoint::SealedSegment> {
    let mut sealed: Vec<_> = summaries.into_iter().map(|summary| summary.segment).collect();
    let mut end = log_end;
    for segment in sealed.iter_mut().rev() {
        if segment.next_offset < end {
            segment.has_gaps = true;
            if corelog_storage::log::segment::can_span(segment.base_offset, end) {
                segment.next_offset = end;
            }
        }
        end = segment.base_offset;
    }
    sealed
}

/// Adds the operations that make a segment's files match its summary. Corelog rebuilds a missing offset or time index.
fn repair_segment(
    dir: &str,
    summary: &Summary,
    epochs: &LeaderEpochs,
    aborted: &[AbortedTransaction],
    repairs: &mut Vec<Operation>,
) {
    let path = |extension| paths::file(dir, summary.segment.base_offset, extension);
    let mut removed: &[&str] = &[];
    if summary.needs_rewrite {
        let segment = &summary.segment;
        let starts = epochs.starts();
        let first = starts.partition_point(|start| start.start_offset <= segment.base_offset).saturating_sub(1);
        let own = starts[first..].iter().take_while(|start| start.start_offset < segment.next_offset);
        let epochs = own.map(|start| (start.epoch.0, start.start_offset.0)).collect();
        repairs.push(Operation::Rewrite { path: path("log"), epochs, len: segment.len as u32 });
        removed = &["index", "timeindex"];
    }
    if summary.segment.len == 0 {
        removed = &["log", "index", "timeindex", aborted::EXTENSION];
    } else if summary.depth == Depth::Recovered {
        repairs.push(Operation::SetLen(path("log"), summary.segment.len));
        removed = &["index", "timeindex", aborted::EXTENSION];
    }
    repairs.extend(removed.iter().map(|extension| Operation::Remove(path(extension))));

    if summary.depth == Depth::Recovered && !aborted.is_empty() {
        let content = aborted.iter().flat_map(AbortedTransaction::encode).collect();
        repairs.push(Operation::Write(path(aborted::EXTENSION), content));
    }
}

/// Returns the entries of one of Kafka's checkpoint files, each split into its fields. An unreadable file has none.
pub(crate) fn read_checkpoint_file(files: &mut Files<'_>, path: &str) -> Result<Vec<Vec<String>>, Error> {
    let text = files.read_text(path)?.unwrap_or_default();
    let mut lines = text.lines();
    if lines.next() != Some("0") {
        return Ok(Vec::new());
    }
    Ok(lines.skip(1).map(|line| line.split_whitespace().map(str::to_owned).collect()).collect())
}

/// Reads the epoch file, without the epochs that have no records.
fn read_epochs(files: &mut Files<'_>, dir: &str, log_end: Offset) -> Result<LeaderEpochs, Error> {
    let mut starts: Vec<EpochStart> = Vec::new();
    for fields in read_checkpoint_file(files, &join(dir, EPOCH_FILE))? {
        let [epoch, offset] = &fields[..] else { continue };
        let (Ok(epoch @ 0..), Ok(offset @ 0..)) = (epoch.parse(), offset.parse()) else { continue };

        let start = EpochStart { epoch: LeaderEpoch(epoch), start_offset: Offset(offset) };
        while starts.pop_if(|last| last.epoch >= start.epoch || last.start_offset >= start.start_offset).is_some() {}
        if start.start_offset < log_end {
            starts.push(start);
        }
    }
    Ok(LeaderEpochs::restore(starts))
}

/// Derives the epochs from the batches. One without an epoch joins the epoch before it, or else epoch 0.
///
/// Epochs decrease where ZooKeeper has lost a topic's state. Clients and other replicas know the later ones, so the earlier are lowered.
fn rebuild_epochs(summaries: &[Summary]) -> LeaderEpochs {
    let mut starts: Vec<EpochStart> = Vec::new();
    for &(offset, epoch) in summaries.iter().flat_map(|summary| &summary.epochs) {
        if epoch < 0 && !starts.is_empty() {
            continue;
        }

        let epoch = LeaderEpoch(epoch.max(0));
        let mut start_offset = offset;
        while let Some(merged) = starts.pop_if(|last| last.epoch >= epoch) {
            start_offset = merged.start_offset;
        }
        starts.push(EpochStart { epoch, start_offset });
    }
    LeaderEpochs::restore(starts)
}

fn read_aborted(files: &mut Files<'_>, dir: &str, base_offset: Offset) -> Result<Vec<AbortedTransaction>, Error> {
    let path = paths::file(dir, base_offset, aborted::EXTENSION);
    let content = files.read(&path)?.unwrap_or_default();
    let entries = match content.as_chunks() {
        (entries, []) => entries.iter().map(AbortedTransaction::decode).collect(),
        _ => None,
    };
    entries.ok_or_else(|| Error::damaged(&path, "an entry is incomplete or has an unknown version"))
}

/// The transactions that were aborted in each replayed segment, by its base offset.
type Aborted = BTreeMap<Offset, Vec<AbortedTransaction>>;

/// Returns the producers at the log end. The replay begins at a snapshot before the recovered segments, whose transaction indexes
/// may be incomplete.
fn replay_producers(
    files: &mut Files<'_>,
    dir: &str,
    listing: &Listing,
    summaries: &[Summary],
    log_end: Offset,
) -> Result<(ProducerState, Aborted), Error> {
    let first_recovered = summaries.iter().find(|summary| summary.depth == Depth::Recovered);
    let latest = first_recovered.map_or(log_end, |summary| summary.segment.base_offset);

    let mut from = Offset(0);
    let mut producers = ProducerState::default();
    for &offset in listing.snapshots.iter().rev().filter(|offset| **offset <= latest) {
        let content = files.read(&paths::file(dir, offset, "snapshot"))?.unwrap_or_default();
        if let Some(restored) = producer_snapshot::restore(&content, offset) {
            from = offset;
            producers = restored;
            break;
        }
    }

    let mut aborted = Aborted::new();
    for segment in summaries.iter().map(|summary| &summary.segment).filter(|it| it.len > 0 && it.next_offset > from) {
        let path = paths::file(dir, segment.base_offset, "log");
        walk_file(files, &path, segment.len, Reading::Verified, |batch| {
            let base_offset = Offset(batch.base_offset());
            if let Some(producer) = ProducerBatch::of(batch)
                && base_offset >= from
            {
                let last_offset = Offset(batch.last_offset());
                let ended =
                    producers.append(producer, base_offset, last_offset, batch.max_timestamp(), LastWrite::Unknown);
                aborted.entry(segment.base_offset).or_default().extend(ended.and_then(|ended| ended.aborted));
            }
            Ok(())
        })?;
    }
    Ok((producers, aborted))
}
