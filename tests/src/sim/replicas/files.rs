//! Compares the segment files of all replicas after a clean shutdown of a converged cluster.

use std::collections::BTreeMap;
use std::ops::Range;

use corelog_base::types::Offset;
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::BrokerId;
use corelog_storage::paths::{parse_name, partition_dir};

use super::super::backlogs::Backlogs;
use super::super::disk::FaultDisk;
use super::super::snapshots::{batches_of, marker_of};
use super::{Key, ReplicaChecker};

/// Decompression limit for a batch.
const PAYLOAD_BYTES_MAX: usize = 1 << 20;

/// The comparable contents of a replica: the offset, leader epoch and bytes of each entry, by its identity.
///
/// An entry is a batch, identified by its base offset, or the latest unaborted record of a key if the topic is compacted.
type Contents = BTreeMap<Vec<u8>, (i64, i32, Vec<u8>)>;

impl ReplicaChecker {
    /// Returns the offset below which each partition is on all of its replicas. All nodes must be running.
    pub(in super::super) fn replicated_ends(&self, image: &MetadataImage) -> BTreeMap<Key, Offset> {
        let partitions = image.topics().flat_map(|topic| topic.partitions().iter().map(|it| (topic.id(), it)));
        partitions.map(|(id, it)| ((id, it.index.0), self.replicated(id, it))).collect()
    }

    /// Checks that all replicas of each partition have the same contents from the highest log start offset on.
    ///
    /// Entries written at or after `ends` are skipped: coordinators still append while the nodes stop.
    /// Of a replica with a backlog, only the complete segments are compared, and none if it is compacted.
    /// `corrupt` lists the segments with injected corruption. Their partitions are not compared on those nodes.
    pub(in super::super) fn compare_files<'a>(
        &self,
        image: &MetadataImage,
        ends: &BTreeMap<Key, Offset>,
        files: impl Fn(BrokerId) -> (&'a FaultDisk, &'a Backlogs),
        corrupt: &[(BrokerId, String)],
    ) -> Result<(), String> {
        for topic in image.topics() {
            let is_compacted = topic.configs().get("cleanup.policy").is_some_and(|policy| policy.contains("compact"));
            for assignment in topic.partitions() {
                let dir = partition_dir(topic.name(), assignment.index.0);
                let key = (topic.id(), assignment.index.0);
                let from = self.partitions[&key].log_start.0;
                let end = ends[&key].0;
                let mut replicas = Vec::new();
                for id in assignment.replicas.iter() {
                    let (disk, backlogs) = files(*id);
                    let complete_end = backlogs.first_incomplete(&dir).unwrap_or(Offset::MAX);
                    if is_compacted && complete_end != Offset::MAX {
                        continue;
                    }
                    match read(disk, &dir, complete_end, from..end, is_compacted) {
                        Ok(contents) => replicas.push((id, contents, complete_end.0)),
                        Err(_)
                            if corrupt
                                .iter()
                                .any(|(node, path)| node == id && path.starts_with(&format!("{dir}/"))) => {}
                        Err(message) => return Err(format!("node {id}: {message}")),
                    }
                }

                // An unclean election can choose a corrupt replica. A follower then keeps its own copy of the lost batches.
                let may_have_gaps = self.partitions[&key].is_lossy && !self.changed.is_empty();

                // In this order, each replica is compared with one that has at least its segments.
                replicas.sort_by_key(|(.., complete_end)| *complete_end);
                for pair in replicas.windows(2) {
                    let [(a, first, complete_end), (b, second, _)] = pair else { continue };
                    let end = end.min(*complete_end);
                    let entries = first.keys().chain(second.keys()).map(|key| [first.get(key), second.get(key)]);
                    let mut entries = entries.filter(|it| !(may_have_gaps && it.contains(&None)));
                    if let Some(pair) = entries.find(|it| it[0] != it[1] && it.iter().flatten().all(|it| it.0 < end)) {
                        let [first, second] = pair.map(|it| it.map(|(offset, epoch, _)| (offset, epoch)));
                        return Err(format!(
                            "{dir}: node {a} has offset and epoch {first:?} where node {b} has {second:?}"
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Reads the segments in `dir` whose base offset is below `complete_end`.
fn read(
    disk: &FaultDisk,
    dir: &str,
    complete_end: Offset,
    compared: Range<i64>,
    is_compacted: bool,
) -> Result<Contents, String> {
    let mut contents = Contents::new();
    // The offset, leader epoch, key and value of each record, by the producer whose transaction it is open in, or -1.
    let mut records = BTreeMap::<i64, Vec<_>>::new();
    let prefix = format!("{dir}/");
    for path in disk.paths().into_iter().filter(|path| path.starts_with(&prefix) && path.ends_with(".log")) {
        if parse_name(&path[prefix.len()..]).is_some_and(|(base_offset, _)| base_offset >= complete_end) {
            continue;
        }
        let bytes = disk.bytes(&path).expect("listed file exists");
        for batch in batches_of(&bytes).into_iter().filter(|batch| batch.last_offset() >= compared.start) {
            let offset = batch.base_offset();
            let epoch = batch.partition_leader_epoch();
            if !batch.has_valid_crc() {
                return Err(format!("{path}: CRC mismatch at offset {offset}"));
            }
            if !is_compacted {
                contents.insert(offset.to_be_bytes().to_vec(), (offset, epoch, batch.as_bytes().to_vec()));
                continue;
            }
            if batch.attributes().is_control() {
                let ended = records.remove(&batch.producer_id());
                let committed = records.entry(-1).or_default();
                if let Some(ended) = ended
                    && matches!(marker_of(&batch), Some((true, _)))
                {
                    committed.extend(ended);
                }
                continue;
            }
            let payload = batch.decompressed_payload(PAYLOAD_BYTES_MAX).map_err(|error| format!("{path}: {error}"))?;
            let producer_id = if batch.attributes().is_transactional() { batch.producer_id() } else { -1 };
            for record in batch.records(&payload) {
                let record = record.map_err(|error| format!("{path}: {error}"))?;
                let key = record.key.unwrap_or_default().to_vec();
                let value = record.value.map(<[u8]>::to_vec);
                records.entry(producer_id).or_default().push((record.offset, epoch, key, value));
            }
        }
    }
    let mut records: Vec<_> = records.into_values().flatten().collect();
    records.sort_unstable();
    for (offset, epoch, key, value) in records {
        match value {
            None if offset < compared.end => contents.remove(&key),
            value => contents.insert(key, (offset, epoch, value.unwrap_or_default())),
        };
    }
    Ok(contents)
}
