//! Shard-wide memory limit on idempotent producer state.
//!
//! A producer may retry a batch for `corelog.producer.id.expiration.min.ms`, the *retry window*, so its state is kept at
//! least that long. The limit is enforced in stages:
//!
//! | states | effect |
//! |---|---|
//! | above 1/2 of the limit | the producers that have been idle for the retry window are evicted, oldest first |
//! | above 7/8 | so are recovered and copied producers that are that old by their timestamps |
//! | the limit | the topics with [the most states](fair_limit) refuse new producers, whether the shard leads or follows them |
//! | 5/4 | all topics do, and states without a batch are evicted |
//! | 3/2 | followers stop copying a partition at a new producer |
//!
//! Eviction starts early because a restart renews every window, and must leave room for new producers. Producers with an
//! open transaction are never evicted; instead, half of the limit applies to open transactions, by the same rule.
//!
//! A user with many topics could still use up a reserve, so what an authenticated user takes from it is [charged](Charges) to that user.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use corelog_base::fair_limit::{self, Ledger};
use corelog_base::io::{Action, LogLevel, Mark};
use corelog_base::limits::{PRODUCER_STATE_BYTES, PRODUCER_STATE_LIMIT_MIN, PRODUCER_STATE_MEMORY_DIVISOR};
use corelog_base::types::{Instant, Micros, Now, Principal};
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::Validated;

use crate::log::partition_log::PartitionLog;
use crate::log::producer_state::{LastWrite, Producer};
use crate::log_table::LogTable;
use crate::{AppendError, LogLimits, PartitionId};

/// Minimum interval between warnings.
const WARNING_INTERVAL: Micros = Micros::from_secs(60);

/// Scans for idle producers per retry window, and per growth by the limit. They visit every producer.
const SCANS: usize = 32;

/// A user may hold this many times what is left of a reserve. One topic takes up to half, so this leaves room for the user's others.
const USER_SHARE: usize = 3;

/// The users whose producers were admitted to a reserve.
#[derive(Debug, Default)]
struct Charges {
    by_producer: BTreeMap<(PartitionId, i64), Principal>,
    by_user: Ledger<Principal>,
}

impl Charges {
    /// Charges a producer of a partition to `user`. Returns false if the user holds too much, given the `free` reserve.
    fn try_charge(&mut self, producer: (PartitionId, i64), user: &Principal, free: usize) -> bool {
        if self.by_producer.contains_key(&producer) {
            return true;
        }
        if self.by_user.held(user) >= USER_SHARE * free {
            return false;
        }
        self.by_producer.insert(producer, user.clone());
        self.by_user.resize(user, 0, 1);
        true
    }

    /// Releases the charges of the producers that no longer use the reserve.
    fn retain(&mut self, partitions: &LogTable, is_in_use: impl Fn(&PartitionLog, i64) -> bool) {
        self.by_producer.retain(|(partition, producer_id), user| {
            let is_kept = partitions.get(*partition).is_some_and(|log| is_in_use(log, *producer_id));
            if !is_kept {
                self.by_user.resize(user, 1, 0);
            }
            is_kept
        });
    }
}

/// Counts producers across partitions and evicts the idle ones.
#[derive(Debug)]
pub(crate) struct ProducerLimit {
    pub(crate) limit: usize,
    pub(crate) retry_window: Micros,
    /// Upper bound on the number of producers of each topic; exact after a scan.
    states: Ledger<TopicId>,
    /// Likewise for open transactions.
    open: usize,
    charged_states: Charges,
    charged_open: Charges,
    /// The result of the last scan.
    scanned_count: usize,
    next_scan: Instant,
    next_warning: Instant,
}

impl ProducerLimit {
    pub(crate) fn new(limits: &LogLimits) -> Self {
        // The tail cache is half of the shard's memory.
        let by_memory = 2 * limits.tail_bytes / PRODUCER_STATE_MEMORY_DIVISOR / PRODUCER_STATE_BYTES;
        Self {
            limit: limits.producers_max.unwrap_or(by_memory.max(PRODUCER_STATE_LIMIT_MIN)),
            retry_window: Micros::from_millis(limits.producer_expiration_min_ms),
            states: Ledger::default(),
            open: 0,
            charged_states: Charges::default(),
            charged_open: Charges::default(),
            scanned_count: 0,
            next_scan: Instant::ZERO,
            next_warning: Instant::ZERO,
        }
    }

    #[inline]
    pub(crate) fn add(&mut self, log: &PartitionLog, producers: usize) {
        if producers > 0 {
            self.states.resize(&log.topic_id(), 0, producers);
        }
    }

    pub(crate) fn add_open(&mut self, transactions: usize) {
        self.open += transactions;
    }

    /// Makes the next poll count the producers, because some were removed.
    pub(crate) fn request_scan(&mut self) {
        self.next_scan = Instant::ZERO;
    }

    /// Returns whether this shard and the followers of `log` have room for another producer of its topic.
    pub(crate) fn admits(&self, log: &PartitionLog) -> bool {
        let held = self.states.held(&log.topic_id());
        let fits_followers = log.follower_producer_reserve.is_none_or(|reserve| held < reserve as usize);
        fits_followers && fair_limit::room(self.limit, self.states.total(), held) > 0
    }

    /// See [`crate::LogStore::charge_producer`].
    pub(crate) fn charge(
        &mut self,
        partitions: &LogTable,
        id: PartitionId,
        batch: &Validated,
        user: &Principal,
    ) -> Result<(), AppendError> {
        let log = &partitions[id];
        let producer = (id, batch.producer_id);

        // A producer that its topic refuses takes nothing, and must not count against the user's other topics.
        let follower_reserve = log.follower_producer_reserve.map(|reserve| reserve as usize);
        if let Some(free) = self.reserve().into_iter().chain(follower_reserve).min()
            && !log.producers.contains(batch.producer_id)
            && !(self.admits(log) && self.charged_states.try_charge(producer, user, free))
        {
            return Err(AppendError::TooManyProducers);
        }

        let limit = self.limit / 2;
        let opens_transaction = batch.is_transactional && log.open_transaction(batch.producer_id).is_none();

        // At the limit, the check of the topic also makes `self.open` exact.
        if opens_transaction
            && self.can_open(partitions, log.topic_id())
            && self.open >= limit
            && !self.charged_open.try_charge(producer, user, fair_limit::free_reserve(limit, self.open))
        {
            return Err(AppendError::TooManyTransactions);
        }
        Ok(())
    }

    /// Returns the number of states that are left for small topics, or `None` below the limit.
    #[inline]
    pub(crate) fn reserve(&self) -> Option<usize> {
        self.is_full().then(|| fair_limit::free_reserve(self.limit, self.states.total()))
    }

    #[inline]
    fn is_full(&self) -> bool {
        self.states.total() >= self.limit
    }

    /// Returns whether followers must wait too. Their margin covers the time until their leaders learn of the limit.
    #[inline]
    pub(crate) fn is_full_for_followers(&self) -> bool {
        self.states.total() >= self.limit + self.limit / 2
    }

    /// Returns whether another transaction may be opened in `topic`.
    pub(crate) fn can_open(&mut self, partitions: &LogTable, topic: TopicId) -> bool {
        let limit = self.limit / 2;
        if self.open < limit {
            return true;
        }

        let of_topic = partitions.iter().filter(|log| log.topic_id() == topic);
        let held = of_topic.map(|log| log.producers.open_transactions()).sum();
        fair_limit::room(limit, self.count_open(partitions), held) > 0
    }

    /// Returns the number of open transactions, counting each partition.
    pub(crate) fn count_open(&mut self, partitions: &LogTable) -> usize {
        if self.open > 0 {
            self.open = partitions.iter().map(|p| p.producers.open_transactions()).sum();
        }
        self.open
    }

    /// Evicts idle producers if there are many.
    #[inline]
    pub(crate) fn poll(&mut self, now: Now, partitions: &mut LogTable, actions: &mut Vec<Action>) {
        if self.states.total() <= self.limit / 2 && self.charged_states.by_producer.is_empty() {
            return;
        }
        if self.next_scan <= now.monotonic || self.states.total() > self.scanned_count + self.limit / SCANS {
            self.scan(now, partitions, actions);
            self.warn_if_full(now.monotonic, actions);
        }
    }

    #[cold]
    fn scan(&mut self, now: Now, partitions: &mut LogTable, actions: &mut Vec<Action>) {
        self.states = Ledger::default();
        for log in partitions.iter_mut() {
            log.producers.start_windows(now.monotonic);
            self.add(log, log.producers.len());
        }

        // Each stage evicts an extra eighth to amortize the scan.
        let limit = self.limit;
        let window = self.retry_window;
        if self.states.total() > limit / 2 {
            self.evict(now, partitions, limit * 3 / 8, |producer, _| producer.idle_since(now.monotonic, window));
        }
        if self.states.total() > limit * 7 / 8 {
            // Without this, a replica that reads a long history would take all of its producers for active ones.
            self.evict(now, partitions, limit * 3 / 4, |producer, newest_ms| {
                let age_ms = newest_ms.saturating_sub(producer.last_timestamp_ms);
                let is_old = u64::try_from(age_ms).is_ok_and(|age_ms| age_ms >= window.0 / 1_000);
                let is_observed = matches!(producer.last_write, LastWrite::At(_));
                (is_old && !is_observed).then_some(producer.last_timestamp_ms)
            });
        }
        if self.states.total() > limit + limit / 4 {
            // Markers cannot be refused, and must not use up the followers' margin. The states that they create have no
            // batch that could be retried.
            let count_before = self.states.total();
            self.evict(now, partitions, limit, |producer, _| {
                producer.batches.is_empty().then_some(producer.last_timestamp_ms)
            });
            if self.states.total() < count_before {
                actions.push(Action::Mark(Mark::MarkerStatesEvicted));
            }
        }

        self.charged_states.retain(partitions, |log, id| log.producers.contains(id));
        self.charged_open.retain(partitions, |log, id| log.open_transaction(id).is_some());
        self.scanned_count = self.states.total();
        self.next_scan = now.monotonic.saturating_add(Micros(window.0 / SCANS as u64));
    }

    /// Evicts the producers of lowest rank until about `target` are left, but none without a rank.
    ///
    /// `rank` also gets the newest timestamp of the partition's producers, limited to the current time.
    fn evict<R: Copy + Ord>(
        &mut self,
        now: Now,
        partitions: &mut LogTable,
        target: usize,
        rank: impl Fn(&Producer, i64) -> Option<R>,
    ) {
        let mut ranks = Vec::new();
        for log in partitions.iter() {
            let newest_ms = log.producers.newest_timestamp_ms().min(now.wall_ms);
            for (_, producer) in log.producers.iter() {
                if producer.transaction_first_offset.is_none() {
                    ranks.extend(rank(producer, newest_ms));
                }
            }
        }
        let Some(last_surplus) = (self.states.total() - target).min(ranks.len()).checked_sub(1) else { return };
        let cutoff = *ranks.select_nth_unstable(last_surplus).1;

        self.states = Ledger::default();
        for log in partitions.iter_mut() {
            let newest_ms = log.producers.newest_timestamp_ms().min(now.wall_ms);
            log.remove_producers(|producer| rank(producer, newest_ms).is_some_and(|rank| rank <= cutoff));
            self.add(log, log.producers.len());
        }
    }

    fn warn_if_full(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if !self.is_full() || now < self.next_warning {
            return;
        }
        let Some((topic, held)) = self.states.largest() else { return };
        self.next_warning = now.saturating_add(WARNING_INTERVAL);
        let message = format!(
            "refusing new idempotent producers: the shard has {} producer states that may still be needed, and its \
             limit is {}; the topic with id {topic} has {held}; reuse producers, \
             increase --memory or lower corelog.producer.id.expiration.min.ms",
            self.states.total(),
            self.limit
        );
        actions.push(Action::Log { level: LogLevel::Warn, message });
    }
}
