//! Soak test topics and loss detection.
//!
//! Record `n` goes to partition `n % partitions`, so a reader knows which number to expect next. A skipped number is a
//! loss, and a repeated one is a duplicate or a redelivery.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use corelog_client::admin::{self, ApiError, NewTopic};
use corelog_client::client::ClientConfig;
use corelog_client::driver::Driver;
use corelog_client::limits::RETRY_BACKOFF;
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;

use crate::REQUEST_TIMEOUT;

/// A continuously written topic and its acknowledgement state.
pub(crate) struct Topic {
    pub(crate) name: &'static str,
    pub(crate) partitions: u64,
    pub(crate) configs: &'static [(&'static str, &'static str)],
    /// Used in rotation.
    pub(crate) compressions: &'static [Compression],
    pub(crate) records_per_second: u64,
    /// Number of distinct keys; 0 for null keys.
    pub(crate) keys: u64,
    /// One past the highest acknowledged number, by key if there are keys, otherwise by partition.
    acknowledged: Vec<AtomicU64>,
    /// The writer has finished.
    is_finished: Mutex<bool>,
    finished: Condvar,
}

impl Topic {
    pub(crate) fn new(
        name: &'static str,
        configs: &'static [(&'static str, &'static str)],
        compressions: &'static [Compression],
        keys: u64,
    ) -> Self {
        let partitions = 4;
        let acknowledged = (0..partitions.max(keys)).map(|_| AtomicU64::new(0)).collect();
        Self {
            name,
            partitions,
            configs,
            compressions,
            records_per_second: 700,
            keys,
            acknowledged,
            is_finished: Mutex::default(),
            finished: Condvar::new(),
        }
    }

    /// Returns the partition of record `number`.
    pub(crate) fn partition(&self, number: u64) -> i32 {
        (number % self.partitions) as i32
    }

    /// Records an acknowledgement.
    pub(crate) fn acknowledge(&self, number: u64) {
        let slots = if self.keys > 0 { self.keys } else { self.partitions };
        self.acknowledged[(number % slots) as usize].fetch_max(number + 1, Ordering::Relaxed);
    }

    /// Returns one past the highest acknowledged number of each partition or key.
    pub(crate) fn acknowledged(&self) -> Vec<u64> {
        self.acknowledged.iter().map(|end| end.load(Ordering::Relaxed)).collect()
    }

    /// Signals that the writer has finished.
    pub(crate) fn finish(&self) {
        *self.is_finished.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.finished.notify_all();
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.finishes_within(Duration::ZERO)
    }

    /// Waits for the writer to finish. Returns false on timeout.
    pub(crate) fn finishes_within(&self, wait_max: Duration) -> bool {
        let is_finished = self.is_finished.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.finished.wait_timeout_while(is_finished, wait_max, |is_finished| !*is_finished);
        *waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

/// A reader's position in a topic.
pub(crate) struct Progress {
    /// The next number of each partition, where it is known.
    next: Vec<Option<u64>>,
    /// Whether redelivery is allowed.
    may_repeat: bool,
    /// Records read.
    pub(crate) records: u64,
    /// Number of times that retention deleted unread records.
    pub(crate) retention_resets: u64,
}

impl Progress {
    /// Expects every record from the first.
    pub(crate) fn from_first(topic: &Topic, may_repeat: bool) -> Self {
        Self { next: (0..topic.partitions).map(Some).collect(), may_repeat, records: 0, retention_resets: 0 }
    }

    /// Accepts any starting position.
    pub(crate) fn from_anywhere(topic: &Topic) -> Self {
        Self { next: vec![None; topic.partitions as usize], may_repeat: false, records: 0, retention_resets: 0 }
    }

    /// Checks the next record of a partition.
    ///
    /// # Errors
    /// If it is not the expected record.
    pub(crate) fn observe(&mut self, topic: &Topic, partition: i32, value: Option<&[u8]>) -> Result<(), String> {
        let name = topic.name;
        let number = number(value).ok_or_else(|| format!("{name}: malformed record"))?;
        if topic.partition(number) != partition {
            return Err(format!("number {number} of {name} is in partition {partition}"));
        }
        let next = &mut self.next[partition as usize];
        match *next {
            Some(expected) if number > expected => {
                return Err(format!("{name}, partition {partition}: number {expected} is lost, got {number}"));
            }
            Some(expected) if number < expected && !self.may_repeat => {
                return Err(format!("{name}, partition {partition}: duplicate number {number}, expected {expected}"));
            }
            Some(expected) if number < expected => {}
            _ => *next = Some(number + topic.partitions),
        }
        self.records += 1;
        Ok(())
    }

    /// Forgets a partition's position after retention deleted it.
    pub(crate) fn skip_deleted(&mut self, partition: i32) {
        self.next[partition as usize] = None;
        self.retention_resets += 1;
    }

    /// Returns true if every acknowledged record was read or deleted by retention.
    pub(crate) fn has_seen(&self, acknowledged: &[u64]) -> bool {
        self.next.iter().zip(acknowledged).all(|(next, end)| next.is_none_or(|next| next >= *end))
    }
}

/// The number at the beginning of a value.
pub(crate) fn number(value: Option<&[u8]>) -> Option<u64> {
    value?.first_chunk().map(|bytes| u64::from_be_bytes(*bytes))
}

/// Returns the Unix time in milliseconds.
pub(crate) fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

/// Connects a client whose configuration `change` has adjusted.
pub(crate) fn connect(address: &str, change: impl FnOnce(&mut ClientConfig)) -> Result<Driver, String> {
    let mut config = ClientConfig::new(vec![address.parse().map_err(|error| format!("{address}: {error}"))?]);
    change(&mut config);
    let mut driver = Driver::new(config);
    driver.connect(REQUEST_TIMEOUT).map_err(|error| error.to_string())?;
    Ok(driver)
}

/// Creates a topic.
pub(crate) fn create(driver: &mut Driver, name: &str, partitions: u64, configs: &[(&str, &str)]) -> Result<(), String> {
    let configs = configs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let partitions = Some(partitions as i32);
    let new = NewTopic { name: name.to_owned(), partitions, configs, ..Default::default() };
    repeat_until_done(name, ErrorCode::TOPIC_ALREADY_EXISTS, || {
        let response = driver.call(admin::create_topics(vec![new.clone()], false)).ok()?;
        Some(admin::decode_create_topics(&response).ok()?.pop()?.result)
    })
}

/// Deletes a topic.
pub(crate) fn delete(driver: &mut Driver, name: &str) -> Result<(), String> {
    repeat_until_done(name, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, || {
        let response = driver.call(admin::delete_topics(vec![name.to_owned()])).ok()?;
        Some(admin::decode_delete_topics(&response).ok()?.pop()?.result)
    })
}

/// Repeats a request that a fault may leave without a result. The error `done` then shows that an earlier attempt has succeeded.
fn repeat_until_done(
    name: &str,
    done: ErrorCode,
    mut attempt: impl FnMut() -> Option<Result<(), ApiError>>,
) -> Result<(), String> {
    let began = Instant::now();
    let mut is_repeated = false;
    while began.elapsed() < REQUEST_TIMEOUT {
        match attempt() {
            Some(Ok(())) => return Ok(()),
            Some(Err(rejected)) if is_repeated && rejected.error == done => return Ok(()),
            Some(Err(rejected)) if !rejected.error.is_retriable() => return Err(format!("{name}: {rejected}")),
            Some(Err(_)) | None => std::thread::sleep(RETRY_BACKOFF),
        }
        is_repeated = true;
    }
    Err(format!("{name}: the request timed out"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic() -> Topic {
        Topic::new("numbers", &[], &[], 0)
    }

    fn observe(progress: &mut Progress, number: u64) -> Result<(), String> {
        progress.observe(&topic(), topic().partition(number), Some(&number.to_be_bytes()))
    }

    #[test]
    fn detects_loss() {
        let mut progress = Progress::from_first(&topic(), false);
        assert_eq!(observe(&mut progress, 1), Ok(()));
        assert_eq!(observe(&mut progress, 5), Ok(()));
        assert!(observe(&mut progress, 13).unwrap_err().contains("number 9 is lost"));
        assert!(observe(&mut Progress::from_first(&topic(), true), 4).unwrap_err().contains("number 0 is lost"));
        assert_eq!(observe(&mut Progress::from_anywhere(&topic()), 4), Ok(()));
    }

    #[test]
    fn allows_redelivery_only_if_enabled() {
        let mut progress = Progress::from_first(&topic(), true);
        for number in [2, 6, 2, 6, 10] {
            assert_eq!(observe(&mut progress, number), Ok(()));
        }
        let mut progress = Progress::from_first(&topic(), false);
        assert_eq!(observe(&mut progress, 2), Ok(()));
        assert!(observe(&mut progress, 2).unwrap_err().contains("duplicate"));
    }

    #[test]
    fn completes_at_last_acknowledged_record() {
        let topic = topic();
        let mut progress = Progress::from_first(&topic, false);
        assert!(progress.has_seen(&topic.acknowledged()));
        topic.acknowledge(3);
        assert!(!progress.has_seen(&topic.acknowledged()));
        assert_eq!(observe(&mut progress, 3), Ok(()));
        assert!(progress.has_seen(&topic.acknowledged()));
        topic.acknowledge(7);
        assert!(!progress.has_seen(&topic.acknowledged()));
        progress.skip_deleted(3);
        assert!(progress.has_seen(&topic.acknowledged()));
    }
}
