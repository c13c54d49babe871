//! Consumer workload with manual assignment, random seeks and `read_committed`.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_client::consumer::{Position, ReadError, ReadEvent};
use corelog_metadata::ids::PartitionIndex;

use super::super::history::History;
use super::WorkloadContext;

/// Mean interval between seeks.
const SEEK_INTERVAL_US: usize = 20_000_000;

/// Consumes one topic outside a group.
pub struct Reader {
    topic: String,
    /// The next offset of each partition.
    positions: BTreeMap<i32, i64>,
    /// Restricts the reader to one partition.
    only: Option<i32>,
    /// Disables random seeks.
    is_sequential: bool,
    /// Latest offset read, by partition and key.
    newest: BTreeMap<(i32, u32), i64>,
    next_at: Option<Duration>,
}

impl Reader {
    /// Creates a reader that seeks at random.
    pub fn new(topic: String) -> Self {
        Self {
            topic,
            positions: BTreeMap::new(),
            only: None,
            is_sequential: false,
            newest: BTreeMap::new(),
            next_at: Some(Duration::ZERO),
        }
    }

    /// A reader that reads everything once, from the beginning.
    pub fn sequential(topic: String) -> Self {
        Self { is_sequential: true, ..Self::new(topic) }
    }

    /// A reader that reads one partition from the beginning.
    pub fn of_partition(topic: String, partition: i32) -> Self {
        Self { only: Some(partition), ..Self::sequential(topic) }
    }

    /// Returns the next offset to fetch from a partition, or -1 if that is not known yet.
    pub fn position(&self, partition: i32) -> i64 {
        self.positions.get(&partition).copied().unwrap_or(-1)
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.next_at
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        while let Some(event) = cx.client.take_read() {
            match event {
                ReadEvent::Fetched(fetched) => {
                    let position = self.positions.entry(fetched.partition).or_insert(fetched.from);
                    if *position >= 0 && *position != fetched.from {
                        let topic = &fetched.topic;
                        let partition = fetched.partition;
                        let from = fetched.from;
                        cx.history.fail(format!("{topic}-{partition}: read from {from} instead of {position}"));
                    }
                    *position = fetched.next;
                    for (key, offset) in cx.history.fetched(&fetched) {
                        self.newest.insert((fetched.partition, key), offset);
                    }
                    cx.history.check_isolation(&fetched);
                }
                ReadEvent::Failed { partition, error, .. } => self.handle_error(partition, &error, cx),
            }
        }
        if self.next_at.is_some_and(|at| at <= cx.now) {
            self.assign_and_seek(cx);
        }
    }

    fn handle_error(&mut self, partition: i32, error: &ReadError, cx: &mut WorkloadContext<'_>) {
        if let ReadError::OutOfRange(offset) = error {
            cx.history.out_of_range(&self.topic, partition, *offset);
        } else {
            cx.history.unreadable(&self.topic, partition, &error.to_string());
        }
        self.seek(partition, Position::Beginning, cx);
    }

    fn seek(&mut self, partition: i32, position: Position, cx: &mut WorkloadContext<'_>) {
        let next = if let Position::Offset(offset) = position { offset } else { -1 };
        self.positions.insert(partition, next);
        cx.client.assign(&self.topic, partition, position);
    }

    fn assign_and_seek(&mut self, cx: &mut WorkloadContext<'_>) {
        let partition_count =
            cx.history.topics().find(|(rules, _)| rules.name == self.topic).map_or(0, |(_, count)| count);
        for partition in 0..partition_count {
            if !self.positions.contains_key(&partition) && self.only.is_none_or(|only| only == partition) {
                self.seek(partition, Position::Beginning, cx);
            }
        }
        if partition_count > 0 && !self.is_sequential {
            let partition = cx.random.below(partition_count as usize) as i32;
            let visible = cx.history.visible(&self.topic, partition);
            let position = match cx.random.below(4) {
                0 => Position::Beginning,
                1 => Position::End,
                _ => Position::Offset(cx.random.below(visible as usize + 1) as i64),
            };

            // Other clients may have seen the offset at a newer leader. A seek has no epoch by which a deposed one could tell.
            if !matches!(position, Position::Offset(1..)) || !self.has_stale_leader(partition, cx) {
                self.seek(partition, position, cx);
            }
        }
        self.next_at = Some(cx.now + Duration::from_micros(1 + cx.random.below(2 * SEEK_INTERVAL_US) as u64));
    }

    fn has_stale_leader(&self, partition: i32, cx: &WorkloadContext<'_>) -> bool {
        let topic = cx.history.metadata.topic_by_name(&self.topic);
        let Some(current) = topic.and_then(|topic| topic.partition(PartitionIndex(partition))) else { return false };
        let known = cx.client.metadata().leader(&self.topic, partition);
        known.is_none_or(|(_, epoch)| epoch < current.leader_epoch.0)
    }

    pub(super) fn finish(&mut self) {
        self.is_sequential = true;
    }

    /// Checks that a full read returned the latest record of each key.
    pub(super) fn audit(&self, history: &mut History) {
        for partition in self.positions.keys() {
            for (key, offset) in history.newest_by_key(&self.topic, *partition) {
                let read = self.newest.get(&(*partition, key)).copied().unwrap_or(-1);
                if read < offset {
                    let message = format!("{}-{partition}: the newest record of key {key}", self.topic);
                    history.fail(format!("{message} is at offset {offset}, but the last one read was at {read}"));
                }
            }
        }
    }

    pub(super) fn pending_work(&self, history: &History) -> Option<String> {
        // A transaction that its coordinator has lost stops the reader for good.
        if history.is_transactional(&self.topic) && !history.are_transactions_checked() {
            return None;
        }
        let lag = |(partition, position): (&i32, &i64)| {
            let visible = history.visible(&self.topic, *partition);
            (*position < visible).then(|| format!("{}-{partition} is read up to {position} of {visible}", self.topic))
        };
        self.positions.iter().find_map(lag)
    }
}
