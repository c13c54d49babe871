//! The part of the history that concerns transactions.
//!
//! A transaction has one outcome. EndTxn responses, `read_committed` fetches, last stable offsets and committed offsets
//! are all evidence of it, and must agree. It commits only if its producer asked for that.
//!
//! Each transactional id has a group of the same name. A transaction commits its own number as the group's offset.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use corelog_client::call::Call;
use corelog_client::consumer::Fetched;

use super::{History, OFFSETS_TOPIC, TopicRules, UNKNOWN};

/// The topic of the transaction coordinator.
pub const TRANSACTION_STATE_TOPIC: &str = "__transaction_state";

/// The number of offsets below a last stable offset that are checked.
const STABLE_OFFSETS_CHECKED: i64 = 64;

/// A producer id and epoch.
pub type ProducerIdentity = (i64, i16);

#[derive(Debug)]
struct Transaction {
    transactional_id: String,
    /// EndTxn has been sent with a commit.
    may_commit: bool,
    /// TxnOffsetCommit has succeeded.
    has_offset: bool,
    /// Whether it committed, and the first evidence of that.
    outcome: Option<(bool, String)>,
}

/// All transactions of a run.
#[derive(Debug, Default)]
pub struct Transactions {
    all: Vec<Transaction>,
    /// The highest epoch that InitProducerId has returned for each producer id.
    epochs: BTreeMap<i64, i16>,
    /// Requests that the network delays, with their times of delivery.
    delayed: Vec<(Duration, Call)>,
    /// `delayed` has grown since it was last polled.
    has_new_delay: bool,
    /// Coverage counters, by label.
    pub counters: BTreeMap<&'static str, u64>,
}

impl TopicRules {
    /// Returns whether transactional producers write to the topic. Markers and aborted records then leave gaps.
    pub fn is_transactional(&self) -> bool {
        self.name.starts_with("txn-")
    }
}

impl Transactions {
    /// Registers a transaction and returns its number.
    pub fn begin(&mut self, transactional_id: &str) -> u32 {
        let transactional_id = transactional_id.to_owned();
        self.all.push(Transaction { transactional_id, may_commit: false, has_offset: false, outcome: None });
        self.all.len() as u32 - 1
    }

    /// Records that EndTxn is about to be sent with a commit.
    pub fn allow_commit(&mut self, transaction: u32) {
        self.all[transaction as usize].may_commit = true;
    }

    /// Records a successful TxnOffsetCommit.
    pub fn offset_written(&mut self, transaction: u32) {
        self.all[transaction as usize].has_offset = true;
    }

    /// Records a successful InitProducerId.
    pub fn initialized(&mut self, (id, epoch): ProducerIdentity) {
        let highest = self.epochs.entry(id).or_default();
        *highest = epoch.max(*highest);
    }

    /// Returns whether InitProducerId has returned a higher epoch.
    pub fn is_fenced(&self, (id, epoch): ProducerIdentity) -> bool {
        self.epochs.get(&id).is_some_and(|highest| *highest > epoch)
    }

    /// Returns the ids that have begun a transaction.
    pub fn transactional_ids(&self) -> BTreeSet<&str> {
        self.all.iter().map(|transaction| &*transaction.transactional_id).collect()
    }

    /// Returns whether any TxnOffsetCommit has succeeded.
    pub fn has_offsets(&self) -> bool {
        self.all.iter().any(|transaction| transaction.has_offset)
    }

    /// Returns the offset of the id's latest transaction that is known to have committed one, or -1.
    pub fn committed_offset(&self, transactional_id: &str) -> i64 {
        let has_committed = |it: &Transaction| {
            it.has_offset && it.transactional_id == transactional_id && matches!(it.outcome, Some((true, _)))
        };
        self.all.iter().rposition(has_committed).map_or(-1, |number| number as i64)
    }

    /// Makes another client send `call` at time `at`.
    pub fn delay(&mut self, at: Duration, call: Call) {
        self.delayed.push((at, call));
        self.has_new_delay = true;
    }

    /// Returns true if a request was delayed since the last call.
    pub fn take_new_delay(&mut self) -> bool {
        std::mem::take(&mut self.has_new_delay)
    }

    /// Removes the delayed requests that are due. Also returns the time of the next one.
    pub fn take_due(&mut self, now: Duration) -> (Vec<Call>, Option<Duration>) {
        let due = self.delayed.extract_if(.., |(at, _)| *at <= now).map(|(_, call)| call).collect();
        (due, self.delayed.iter().map(|(at, _)| *at).min())
    }

    /// Increments a coverage counter.
    pub fn count(&mut self, label: &'static str) {
        *self.counters.entry(label).or_default() += 1;
    }

    /// Returns whether a record of this transaction, or of none, is known to be committed.
    pub(super) fn is_committed(&self, transaction: Option<u32>) -> bool {
        transaction.is_none_or(|number| matches!(self.all[number as usize].outcome, Some((true, _))))
    }

    fn may_commit(&self, transaction: Option<u32>) -> bool {
        transaction.is_none_or(|number| self.all[number as usize].may_commit)
    }
}

impl History {
    /// Returns false if the transaction coordinator may have lost state, which voids all guarantees.
    pub fn are_transactions_checked(&self) -> bool {
        !self.lossy.contains_key(TRANSACTION_STATE_TOPIC)
    }

    /// Returns whether the offset of a transactional id's group is checked.
    pub fn is_offset_checked(&self, group: &str) -> bool {
        self.are_transactions_checked()
            && self.offsets_partition(group).is_none_or(|it| !self.is_lossy(OFFSETS_TOPIC, it.index.0))
    }

    /// Returns whether transactional producers write to a topic.
    pub fn is_transactional(&self, topic: &str) -> bool {
        self.topics.get(topic).is_some_and(|topic| topic.rules.is_transactional())
    }

    /// Assigns the record that was registered last to a transaction.
    pub fn sent_in(&mut self, transaction: u32) {
        self.sent.last_mut().expect("a record was sent").transaction = Some(transaction);
    }

    /// Checks and stores evidence that a transaction committed or aborted.
    pub fn transaction_ended(&mut self, number: u32, is_commit: bool, evidence: impl FnOnce() -> String) {
        if !self.are_transactions_checked() {
            return;
        }
        let Some(transaction) = self.transactions.all.get_mut(number as usize) else {
            return self.fail(format!("transaction {number} does not exist, but {}", evidence()));
        };
        let conflict = match &transaction.outcome {
            Some((known, _)) if *known == is_commit => return,
            Some((_, earlier)) => earlier,
            None if is_commit && !transaction.may_commit => "its producer has not asked to commit",
            None => {
                transaction.outcome = Some((is_commit, evidence()));
                return self.transactions.count(if is_commit {
                    "transaction: committed"
                } else {
                    "transaction: aborted"
                });
            }
        };
        let message =
            format!("transaction {number} of {}: {conflict}, but {}", transaction.transactional_id, evidence());
        self.fail(message);
    }

    /// Checks the committed offset of a transactional id's group, which must be at least `floor`.
    pub fn transaction_offset(&mut self, group: &str, offset: i64, floor: i64) {
        if self.is_offset_checked(group) {
            self.check(offset >= floor, || format!("transaction {floor} committed, but {group} has offset {offset}"));
            if let Ok(number) = u32::try_from(offset) {
                self.transaction_ended(number, true, || "its offset is committed".to_owned());
            }
        }
    }

    /// Checks that the transactions with a record in `log_start..stable` have ended.
    pub fn check_stable(&mut self, topic: &str, partition: i32, log_start: i64, stable: i64) {
        for (offset, record) in
            self.known_records(topic, partition, log_start.max(stable - STABLE_OFFSETS_CHECKED)..stable)
        {
            if let Some(number) =
                self.sent[record as usize].transaction.filter(|it| !self.transactions.may_commit(Some(*it)))
            {
                self.transaction_ended(number, false, || {
                    format!("{topic}-{partition} was stable at offset {offset} before its commit was sent")
                });
            }
        }
    }

    /// Checks which records a `read_committed` fetch returned. Call this after [`Self::fetched`].
    pub fn check_isolation(&mut self, fetched: &Fetched) {
        let topic = &*fetched.topic;
        let partition = fetched.partition;
        if !self.is_transactional(topic) || self.is_lossy(topic, partition) || self.violation.is_some() {
            return;
        }
        self.check(fetched.next <= fetched.end.max(fetched.from) && fetched.end <= fetched.high_watermark, || {
            let Fetched { next, end, high_watermark, .. } = fetched;
            format!("{topic}-{partition}: read up to {next}, last stable offset {end}, high watermark {high_watermark}")
        });
        let mut returned = BTreeSet::new();
        // `fetched` has reported any corruption.
        let result = fetched.records::<()>(|record| {
            returned.insert(record.offset);
            ControlFlow::Continue(())
        });
        let known = self.known_records(topic, partition, fetched.from..i64::MAX);
        let is_compacted = self.topics[topic].rules.is_compacted;
        for (at, &(offset, record)) in known.iter().enumerate().filter(|(_, it)| it.0 < fetched.next && result.is_ok())
        {
            let sent = self.sent[record as usize];
            let is_returned = returned.contains(&offset);
            let replaces = |(_, later): &(i64, u32)| {
                let later = self.sent[*later as usize];
                later.key == sent.key && self.transactions.may_commit(later.transaction)
            };
            if !is_returned && is_compacted && known[at + 1..].iter().any(replaces) {
                continue;
            }
            let verb = if is_returned { "returned" } else { "skipped" };
            let evidence = || format!("read_committed {verb} offset {offset} of {topic}-{partition}");
            match sent.transaction {
                Some(number) => self.transaction_ended(number, is_returned, evidence),
                None => self.check(is_returned || is_compacted, evidence),
            }
        }
        self.check_stable(topic, partition, fetched.log_start, fetched.end);
    }

    /// Returns the offsets and numbers of the known records in a range. There are none in a lossy partition.
    fn known_records(&self, topic: &str, partition: i32, offsets: std::ops::Range<i64>) -> Vec<(i64, u32)> {
        let known = self.topics.get(topic).and_then(|it| it.partitions.get(partition as usize));
        let records = match known {
            Some(known) if !self.is_lossy(topic, partition) => &known.records[..],
            _ => &[],
        };
        let offsets = offsets.start.max(0)..offsets.end.min(records.len() as i64);
        offsets.map(|offset| (offset, records[offset as usize])).filter(|(_, record)| *record != UNKNOWN).collect()
    }
}
