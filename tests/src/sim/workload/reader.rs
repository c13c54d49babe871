//! Consumer workload with manual assignment and random seeks.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_client::consumer::{Position, ReadError, ReadEvent};

use super::super::history::History;
use super::Scene;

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
    is_steady: bool,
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
            is_steady: false,
            newest: BTreeMap::new(),
            next_at: Some(Duration::ZERO),
        }
    }

    /// A reader that reads everything once, from the beginning.
    pub fn of_everything(topic: String) -> Self {
        Self { is_steady: true, ..Self::new(topic) }
    }

    /// A reader that reads one partition from the beginning.
    pub fn of_partition(topic: String, partition: i32) -> Self {
        Self { only: Some(partition), ..Self::of_everything(topic) }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.next_at
    }

    pub(super) fn step(&mut self, scene: &mut Scene<'_>) {
        while let Some(event) = scene.client.take_read() {
            match event {
                ReadEvent::Fetched(fetched) => {
                    let position = self.positions.entry(fetched.partition).or_insert(fetched.from);
                    if *position >= 0 && *position != fetched.from {
                        let (topic, partition, from) = (&fetched.topic, fetched.partition, fetched.from);
                        scene.history.fail(format!("{topic}-{partition}: read from {from} instead of {position}"));
                    }
                    *position = fetched.next;
                    for (key, offset) in scene.history.fetched(&fetched) {
                        self.newest.insert((fetched.partition, key), offset);
                    }
                }
                ReadEvent::Failed { partition, error, .. } => self.failed(partition, &error, scene),
            }
        }
        if self.next_at.is_some_and(|at| at <= scene.now) {
            self.turn_elsewhere(scene);
        }
    }

    fn failed(&mut self, partition: i32, error: &ReadError, scene: &mut Scene<'_>) {
        if let ReadError::OutOfRange(offset) = error {
            scene.history.out_of_range(&self.topic, partition, *offset);
        } else {
            scene.history.unreadable(&self.topic, partition, &error.to_string());
        }
        self.begin(partition, Position::Beginning, scene);
    }

    fn begin(&mut self, partition: i32, position: Position, scene: &mut Scene<'_>) {
        let next = if let Position::Offset(offset) = position { offset } else { -1 };
        self.positions.insert(partition, next);
        scene.client.assign(&self.topic, partition, position);
    }

    fn turn_elsewhere(&mut self, scene: &mut Scene<'_>) {
        let there = scene.history.topics().find(|(rules, _)| rules.name == self.topic).map_or(0, |(_, count)| count);
        for partition in 0..there {
            if !self.positions.contains_key(&partition) && self.only.is_none_or(|only| only == partition) {
                self.begin(partition, Position::Beginning, scene);
            }
        }
        if there > 0 && !self.is_steady {
            let partition = scene.random.below(there as usize) as i32;
            let visible = scene.history.visible(&self.topic, partition);
            let position = match scene.random.below(4) {
                0 => Position::Beginning,
                1 => Position::End,
                _ => Position::Offset(scene.random.below(visible as usize + 1) as i64),
            };
            self.begin(partition, position, scene);
        }
        self.next_at = Some(scene.now + Duration::from_micros(1 + scene.random.below(2 * SEEK_INTERVAL_US) as u64));
    }

    pub(super) fn finish(&mut self) {
        self.is_steady = true;
    }

    /// Checks that a full read returned the latest record of each key.
    pub(super) fn audit(&self, history: &mut History) {
        for partition in self.positions.keys() {
            for (key, offset) in history.newest_by_key(&self.topic, *partition) {
                let read = self.newest.get(&(*partition, key)).copied().unwrap_or(-1);
                if read < offset {
                    let what = format!("{}-{partition}: the newest record of key {key}", self.topic);
                    history.fail(format!("{what} is at offset {offset}, but the last one read was at {read}"));
                }
            }
        }
    }

    pub(super) fn waits_for(&self, history: &History) -> Option<String> {
        let behind = |(partition, position): (&i32, &i64)| {
            let visible = history.visible(&self.topic, *partition);
            (*position < visible).then(|| format!("{}-{partition} is read up to {position} of {visible}", self.topic))
        };
        self.positions.iter().find_map(behind)
    }
}
