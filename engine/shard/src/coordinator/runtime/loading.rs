//! Coordinator loading: rebuilds groups and offsets by replaying a partition's log.
//!
//! Clients get `COORDINATOR_LOAD_IN_PROGRESS` meanwhile. Each call replays a bounded number of bytes, with at most
//! [`limits::GROUP_LOADS_MAX`] reads in flight. Malformed records are logged and skipped.

use crate::types::{Instant, Micros, Offset};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::sync::Arc;

use bytes::Bytes;
use corelog_wire::record_batch;

use crate::context::Context;
use crate::coordinator::group::classic::Group;
use crate::coordinator::partition::GroupEntry;
use crate::coordinator::records::{self, CoordinatorRecord};
use crate::coordinator::{Coordinator, settings};
use crate::io::{Action, LogLevel};
use crate::limits;
use crate::partition::replica;
use crate::storage::{Fetched, Read, ReadId};
use corelog_wire::error_code::ErrorCode;

/// Delay before retrying a failed read.
const RETRY_DELAY: Micros = Micros::from_secs(1);

/// Decompression limit per batch, far above anything that Kafka writes.
const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

/// Progress of the partitions being loaded.
#[derive(Debug, Default)]
pub(crate) struct Loader {
    stages: BTreeMap<i32, Stage>,
    /// Partitions that can make progress.
    ready: VecDeque<i32>,
    reads: BTreeMap<ReadId, i32>,
}

#[derive(Debug)]
enum Stage {
    /// Ready for the next read.
    Ready,
    /// A disk read is in flight.
    Reading,
    /// Backing off after a read that failed or reached the high watermark.
    Waiting { until: Instant },
    /// Replay is complete; groups up to and including `after` are restored.
    Restoring { after: Option<Arc<str>> },
}

impl Loader {
    pub(crate) fn begin(&mut self, index: i32) {
        self.stages.insert(index, Stage::Ready);
        self.ready.push_back(index);
    }

    pub(crate) fn cancel(&mut self, index: i32) {
        self.stages.remove(&index);
        self.ready.retain(|it| *it != index);
        self.reads.retain(|_, it| *it != index);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.stages.is_empty()
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        if !self.ready.is_empty() && self.reads.len() < limits::GROUP_LOADS_MAX {
            return Some(Instant::ZERO);
        }
        let until = |stage: &Stage| match stage {
            Stage::Waiting { until } => Some(*until),
            _ => None,
        };
        self.stages.values().filter_map(until).min()
    }
}

impl Coordinator {
    /// Performs a bounded amount of loading.
    pub(crate) fn load(&mut self, cx: &mut Context<'_>) {
        if self.loader.is_empty() {
            return;
        }
        let now = cx.now.monotonic;
        for (index, stage) in &mut self.loader.stages {
            if matches!(stage, Stage::Waiting { until } if *until <= now) {
                *stage = Stage::Ready;
                self.loader.ready.push_back(*index);
            }
        }
        let mut bytes_left = limits::GROUP_LOAD_BYTES_PER_ITERATION;
        let mut groups_left = limits::GROUPS_SCANNED_PER_ITERATION;
        while bytes_left > 0 && groups_left > 0 && self.loader.reads.len() < limits::GROUP_LOADS_MAX {
            let Some(index) = self.loader.ready.pop_front() else { break };
            match self.loader.stages.get(&index) {
                Some(Stage::Restoring { .. }) => self.restore(cx, index, &mut groups_left),
                Some(_) => {
                    let bytes = self.read_more(cx, index, bytes_left);
                    bytes_left = bytes_left.saturating_sub(bytes);
                }
                None => {}
            }
        }
    }

    /// Replays the next part of a partition's log. Returns the bytes read synchronously.
    fn read_more(&mut self, cx: &mut Context<'_>, index: i32, bytes_max: usize) -> usize {
        let Some(partition) = self.partitions.get_mut(&index) else { return 0 };
        let log = partition.log;
        if !cx.logs.exists(log) {
            // The next metadata refresh unloads it.
            return 0;
        }
        partition.next_offset = partition.next_offset.max(cx.logs.log_start_offset(log));
        let from = partition.next_offset;
        if from >= cx.logs.log_end_offset(log) {
            self.set_stage(index, Stage::Restoring { after: None });
            return 0;
        }
        let bytes_max = bytes_max.min(cx.config.groups.load_buffer_bytes.max(1));
        match replica::read(cx.logs, log, from, bytes_max, true, false, cx.actions) {
            Read::Records { segments, bytes } if bytes > 0 => {
                self.replay(cx, index, &segments);
                self.set_stage(index, Stage::Ready);
                bytes
            }
            // The rest of the log is not durable yet.
            Read::Records { .. } | Read::OutOfRange => {
                let until = cx.now.monotonic.saturating_add(Micros(RETRY_DELAY.0 / 100));
                self.set_stage(index, Stage::Waiting { until });
                0
            }
            Read::Pending(read) => {
                self.loader.reads.insert(read, index);
                self.set_stage(index, Stage::Reading);
                0
            }
            Read::Failed(error) => {
                self.read_failed(cx, index, error);
                0
            }
        }
    }

    /// Handles a completed read. Ignores reads that the coordinator did not start.
    pub(crate) fn handle_read(&mut self, cx: &mut Context<'_>, read: ReadId, result: &Result<Fetched, ErrorCode>) {
        let Some(index) = self.loader.reads.remove(&read) else { return };
        match result {
            Ok(Fetched::Memory(segments)) if !segments.is_empty() => {
                self.replay(cx, index, segments);
                self.set_stage(index, Stage::Ready);
            }
            Ok(Fetched::Memory(_)) => self.read_failed(cx, index, ErrorCode::KAFKA_STORAGE_ERROR),
            Ok(Fetched::FileRange(_)) => unreachable!("zero-copy was not requested"),
            Err(error) => self.read_failed(cx, index, *error),
        }
    }

    fn read_failed(&mut self, cx: &mut Context<'_>, index: i32, error: ErrorCode) {
        let message =
            format!("failed to load groups from {}-{index}, retrying: {error}", crate::coordinator::OFFSETS_TOPIC);
        cx.actions.push(Action::Log { level: LogLevel::Error, message });
        let until = cx.now.monotonic.saturating_add(RETRY_DELAY);
        self.set_stage(index, Stage::Waiting { until });
    }

    fn set_stage(&mut self, index: i32, stage: Stage) {
        let Some(before) = self.loader.stages.get_mut(&index) else { return };
        if matches!(stage, Stage::Ready | Stage::Restoring { .. }) {
            self.loader.ready.push_back(index);
        }
        *before = stage;
    }

    /// Applies record batches to the partition's state.
    fn replay(&mut self, cx: &mut Context<'_>, index: i32, segments: &[Bytes]) {
        let joined;
        let bytes = match segments {
            [one] => one,
            many => {
                joined = Bytes::from(many.concat());
                &joined
            }
        };
        let mut malformed = 0_usize;
        for batch in record_batch::batches(bytes) {
            let Ok(batch) = batch else {
                malformed += 1;
                break;
            };
            let Some(partition) = self.partitions.get_mut(&index) else { return };
            let from = partition.next_offset;
            partition.next_offset = from.max(Offset(batch.next_offset()));
            if batch.attributes().is_control() || Offset(batch.next_offset()) <= from {
                continue;
            }
            let Ok(payload) = batch.decompressed_payload(DECOMPRESSED_BYTES_MAX) else {
                malformed += 1;
                continue;
            };
            for record in batch.records(&payload) {
                let Ok(record) = record else {
                    malformed += 1;
                    break;
                };
                if Offset(record.offset) < from {
                    continue;
                }
                match record.key.map(|key| records::decode(key, record.value)) {
                    Some(Ok(decoded)) => self.replay_record(cx, index, decoded),
                    Some(Err(_)) | None => malformed += 1,
                }
            }
        }
        if malformed > 0 {
            let message = format!(
                "skipped {malformed} malformed records or batches in {}-{index}",
                crate::coordinator::OFFSETS_TOPIC
            );
            cx.actions.push(Action::Log { level: LogLevel::Error, message });
        }
    }

    fn replay_record(&mut self, cx: &mut Context<'_>, index: i32, decoded: CoordinatorRecord<'_>) {
        match decoded {
            CoordinatorRecord::Offset { group, topic, partition, committed: Some(committed) } => {
                let entry = self.loaded_entry(cx, index, group);
                let topic = entry.offsets.topic_name(topic).cloned().unwrap_or_else(|| topic.into());
                let memory = committed.memory();
                let before = entry.offsets.set(&topic, partition, committed);
                self.memory += memory;
                self.memory -= before.map_or(0, |it| it.memory());
            }
            CoordinatorRecord::Offset { group, topic, partition, committed: None } => {
                let Some(entry) = self.partitions.get_mut(&index).and_then(|it| it.entry_mut(group)) else { return };
                let before = entry.offsets.remove(topic, partition);
                let is_unused = entry.offsets.is_empty() && entry.stored.is_none();
                self.memory -= before.map_or(0, |it| it.memory());
                if is_unused {
                    self.remove_group(index, &group.into());
                }
            }
            CoordinatorRecord::Group { group, stored: Some(stored) } => {
                self.loaded_entry(cx, index, group).stored = Some(stored);
            }
            CoordinatorRecord::Group { group, stored: None } => {
                let Some(entry) = self.partitions.get_mut(&index).and_then(|partition| partition.entry_mut(group))
                else {
                    return;
                };
                entry.stored = None;
                if entry.offsets.is_empty() {
                    self.remove_group(index, &group.into());
                }
            }
            CoordinatorRecord::Other => {}
        }
    }

    /// Returns the group, creating it regardless of limits.
    fn loaded_entry(&mut self, cx: &Context<'_>, index: i32, group: &str) -> &mut GroupEntry {
        let partition = self.partitions.get_mut(&index).expect("partition is loading");
        if partition.entry(group).is_none() {
            self.groups += 1;
            let entry = GroupEntry { is_stored: true, ..GroupEntry::new(Group::new(cx.now, group.into())) };
            partition.insert(group.into(), entry);
        }
        partition.entry_mut(group).expect("inserted above")
    }

    /// Rebuilds groups from their last metadata records and starts their members' sessions.
    fn restore(&mut self, cx: &mut Context<'_>, index: i32, groups_left: &mut usize) {
        let Some(Stage::Restoring { after }) = self.loader.stages.get(&index) else { return };
        let mut after = after.clone();
        let settings = settings(cx.config);
        while *groups_left > 0 {
            *groups_left -= 1;
            let partition = self.partitions.get_mut(&index).expect("partition is loading");
            let Some(name) = partition.next_after(after.as_deref()) else {
                partition.is_loaded = true;
                self.loader.stages.remove(&index);
                return;
            };
            let entry = partition.entry_mut(&name).expect("found above");
            if entry.stored.is_some() {
                entry.group = entry.restore_group(cx.now, &settings, &name);
                entry.stored.take_if(|stored| !stored.members.is_empty());
                self.set_timer(index, &name);
            }
            self.update_memory_usage(index, &name);
            after = Some(name);
        }
        self.set_stage(index, Stage::Restoring { after });
    }
}
