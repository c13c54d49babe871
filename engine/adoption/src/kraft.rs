//! Reads Kafka's metadata log, and writes a snapshot from which Kafka starts (KIP-595, KIP-630, KIP-853).
//!
//! No file has the commit point, so the whole log is applied. That is a valid outcome only for the voter with the most recent log.

mod records;
mod replay;
pub(crate) mod snapshot;

use corelog_storage::paths;
use corelog_wire::record_batch::RecordBatch;
use replay::Replay;

use crate::batches::{Reading, walk_file};
use crate::cluster::Position;
use crate::files::join;
use crate::{Cluster, Error, Files};

/// The directory of the log.
pub const DIR: &str = "__cluster_metadata-0";

/// Parses the name of a snapshot.
fn parse_snapshot_name(name: &str) -> Option<Position> {
    let (end_offset, epoch) = name.strip_suffix(".checkpoint")?.split_once('-')?;
    Some(Position { epoch: epoch.parse().ok()?, end_offset: end_offset.parse().ok()? })
}

/// Replays the newest snapshot in the metadata directory `dir`, and the log after it.
///
/// # Errors
/// [`Error::Blocked`] if a file is damaged or has a record that Corelog does not know.
pub fn read(files: &mut Files<'_>, dir: &str) -> Result<Cluster, Error> {
    let dir = join(dir, DIR);
    let entries = files.list(&dir)?;
    let mut replay = Replay::default();
    let mut position = Position::default();

    let snapshots = entries.iter().filter_map(|entry| Some((parse_snapshot_name(&entry.name)?, entry)));
    if let Some((end, entry)) = snapshots.max_by_key(|(end, _)| end.end_offset) {
        let path = join(&dir, &entry.name);
        let valid_len = walk_file(files, &path, entry.len, Reading::Verified, |batch| {
            // The snapshot at offset 0 is only a seed, whose data records the log repeats.
            let is_applied = end.end_offset > 0 || batch.attributes().is_control();
            if is_applied { apply(&mut replay, &path, batch) } else { Ok(()) }
        })?;
        if valid_len < entry.len || !replay.has_footer {
            return Err(Error::damaged(&path, "it is incomplete"));
        }
        position = end;
    }

    let segments = entries.iter().filter_map(|entry| Some((paths::parse_name(&entry.name)?, entry)));
    let segments: Vec<_> = segments.filter(|((_, extension), _)| *extension == "log").collect();
    let first = segments.iter().rposition(|((base, _), _)| base.0 as u64 <= position.end_offset).unwrap_or(0);
    for (_, entry) in &segments[first..] {
        let path = join(&dir, &entry.name);
        walk_file(files, &path, entry.len, Reading::Recovered, |batch| {
            if batch.next_offset() as u64 <= position.end_offset {
                return Ok(());
            }
            if batch.base_offset() as u64 != position.end_offset {
                return Err(Error::damaged(&path, format_args!("offset {} is missing", position.end_offset)));
            }

            position.end_offset = batch.next_offset() as u64;
            position.epoch = batch.partition_leader_epoch().max(0) as u32;
            apply(&mut replay, &path, batch)
        })?;
    }
    replay.finish(position)
}

fn apply(replay: &mut Replay, path: &str, batch: &RecordBatch<'_>) -> Result<(), Error> {
    if batch.attributes().compression() != Some(corelog_wire::compression::Compression::None) {
        return Err(Error::damaged(path, "a batch is compressed"));
    }

    for record in batch.records(batch.payload()) {
        let record = record.map_err(|error| Error::damaged(path, error))?;
        let value = record.value.unwrap_or_default();
        let decoded = if batch.attributes().is_control() {
            records::decode_control(record.key.unwrap_or_default(), value)
        } else {
            records::decode(value)
        };

        let applied = decoded.map_err(|error| error.to_string()).and_then(|record| replay.apply(record));
        applied
            .map_err(|problem| Error::blocked(format!("cannot read offset {} of {path}: {problem}", record.offset)))?;
    }
    Ok(())
}
