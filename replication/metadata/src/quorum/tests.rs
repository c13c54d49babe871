//! Quorum tests against a simulated disk, with crashes at arbitrary points.

mod cluster;
mod scenarios;
mod simulation;

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;
use alloc::{format, vec};

use proptest::prelude::*;

use super::*;
use crate::encoding::EncodeError;
use crate::ids::TopicId;
use crate::{BrokerEndpoint, BrokerImage, MetadataImage, PartitionAssignment, snapshot};

const NODE: BrokerId = BrokerId(1);

fn config(number: u64) -> Vec<MetadataRecord> {
    // Two records, so that a partially applied entry is detectable.
    let half = |side: &str| MetadataRecord::BrokerConfig {
        key: format!("{side}-{}", number % 7),
        value: Some(number.to_string()),
    };
    vec![half("left"), half("right")]
}

fn fresh() -> Quorum {
    Quorum::new(NODE, 0, Recovered::default()).expect("an empty log is valid")
}

/// Persists and applies everything pending.
fn run_until_idle(quorum: &mut Quorum, disk: &mut Disk, image: &mut MetadataImage) -> Vec<Committed> {
    while let Some(ready) = quorum.poll_ready() {
        disk.write(&ready);
        quorum.persisted(ready.number);
    }
    let committed = quorum.take_committed();
    for entry in &committed {
        image.apply(entry.offset, entry.term, &entry.records).expect("configs always apply");
    }
    committed
}

/// Simulated stable storage that holds encoded bytes.
#[derive(Clone, Debug, Default)]
struct Disk {
    hard_state: Option<Vec<u8>>,
    entries: BTreeMap<MetadataOffset, Vec<u8>>,
    snapshot: Option<Vec<u8>>,
    /// The membership stored with the snapshot.
    membership: Vec<u8>,
}

impl Disk {
    fn write(&mut self, ready: &Ready) {
        self.write_part(ready, usize::MAX);
    }

    /// Performs only the first `writes` writes: the hard state, the snapshot, then one per entry.
    fn write_part(&mut self, ready: &Ready, writes: usize) {
        let mut left = writes;
        if left > 0
            && let Some(hard_state) = ready.hard_state
        {
            self.hard_state = Some(hard_state.to_bytes().to_vec());
            left -= 1;
        }
        if left > 0
            && let Some(snapshot) = &ready.snapshot
        {
            self.snapshot = Some(snapshot.data.to_vec());
            self.membership = snapshot.membership.to_bytes();
            self.entries.clear();
            left -= 1;
        }
        for entry in ready.entries.iter().take(left) {
            self.entries.split_off(&entry.offset);
            self.entries.insert(entry.offset, entry.to_bytes());
        }
    }

    /// Writes a snapshot. Without `trim`, simulates a crash before the log is truncated.
    fn compact(&mut self, image: &MetadataImage, trim: bool) {
        self.snapshot = Some(snapshot::to_bytes(image));
        if trim {
            self.entries = self.entries.split_off(&image.offset().next());
        }
    }

    fn recover(&self) -> (MetadataImage, Recovered) {
        let image = match &self.snapshot {
            Some(bytes) => snapshot::from_bytes(bytes).expect("our own snapshot loads"),
            None => MetadataImage::default(),
        };
        let recovered = Recovered {
            hard_state: self
                .hard_state
                .as_ref()
                .map(|bytes| HardState::from_bytes(bytes).expect("stored bytes decode")),
            entries: self
                .entries
                .values()
                .map(|bytes| LogEntry::from_bytes(bytes).expect("stored bytes decode"))
                .collect(),
            snapshot: self.snapshot.as_ref().map(|_| meta(&image)),
        };
        (image, recovered)
    }
}

fn meta(image: &MetadataImage) -> SnapshotMeta {
    SnapshotMeta { offset: image.offset(), term: image.term() }
}

#[test]
fn commits_only_after_persist() {
    let mut quorum = fresh();
    assert!(quorum.is_leader() && !quorum.caught_up());
    let first = quorum.poll_ready().expect("a new term is to be persisted");
    assert_eq!(first.hard_state.map(|state| (state.term, state.vote)), Some((1, 2)));
    assert_eq!(first.entries.len(), 1, "the term's first entry");
    assert_eq!(quorum.poll_ready(), None);
    assert_eq!(quorum.take_committed(), []);

    let proposal = quorum.propose(&config(1)).expect("the leader takes proposals");
    let second = quorum.poll_ready().expect("the proposal is to be persisted");
    assert_eq!(second.hard_state, None);
    assert_eq!(quorum.take_committed(), []);

    quorum.persisted(first.number);
    let committed = quorum.take_committed();
    assert_eq!(committed.len(), 1);
    assert_eq!((committed[0].offset, committed[0].term), (MetadataOffset(1), 1));
    assert!(committed[0].records.is_empty() && committed[0].proposal.is_none());
    assert!(quorum.caught_up());
    assert_eq!(quorum.poll_ready(), None, "a commit offset change must not cause a write");

    quorum.persisted(second.number);
    let committed = quorum.take_committed();
    assert_eq!(committed.len(), 1);
    assert_eq!((committed[0].offset, committed[0].proposal), (MetadataOffset(2), Some(proposal)));
    assert_eq!(committed[0].records, config(1));
    assert_eq!(quorum.take_committed(), [], "each once");
    assert_eq!(quorum.applied(), MetadataOffset(2));
}

#[test]
fn batches_proposals_into_one_ready() {
    let mut quorum = fresh();
    let mut disk = Disk::default();
    let mut image = MetadataImage::default();
    run_until_idle(&mut quorum, &mut disk, &mut image);
    let proposals: Vec<ProposalId> =
        (0..5).map(|number| quorum.propose(&config(number)).expect("proposal is accepted")).collect();
    let ready = quorum.poll_ready().expect("a Ready is pending");
    assert_eq!(ready.entries.len(), 5);
    assert_eq!(
        ready.hard_state.map(|state| state.committed),
        Some(MetadataOffset(1)),
        "the write should include the commit offset"
    );
    assert_eq!(quorum.poll_ready(), None);
    quorum.persisted(ready.number);
    let committed: Vec<_> = quorum.take_committed().into_iter().map(|entry| entry.proposal).collect();
    assert_eq!(committed, proposals.into_iter().map(Some).collect::<Vec<_>>());
}

#[test]
fn persisted_covers_earlier_readies() {
    let mut quorum = fresh();
    let mut readies = vec![quorum.poll_ready().expect("the first term")];
    for number in 0..3 {
        quorum.propose(&config(number)).expect("proposal is accepted");
        readies.push(quorum.poll_ready().expect("one each"));
    }
    quorum.persisted(readies[2].number);
    assert_eq!(quorum.take_committed().len(), 3);
    quorum.persisted(readies[3].number);
    assert_eq!(quorum.take_committed().len(), 1);
}

#[test]
#[should_panic(expected = "not polled")]
fn persisting_unpolled_ready_panics() {
    let mut quorum = fresh();
    let ready = quorum.poll_ready().expect("the first term");
    quorum.propose(&config(1)).expect("proposal is accepted");
    quorum.persisted(ReadyNumber(ready.number.0 + 1));
}

#[test]
#[should_panic(expected = "already reported")]
fn persisting_twice_panics() {
    let mut quorum = fresh();
    let ready = quorum.poll_ready().expect("the first term");
    quorum.persisted(ready.number);
    quorum.persisted(ready.number);
}

#[test]
fn idle_ticks_cause_no_writes() {
    let mut quorum = fresh();
    let mut disk = Disk::default();
    let mut image = MetadataImage::default();
    run_until_idle(&mut quorum, &mut disk, &mut image);
    for _ in 0..1000 {
        quorum.tick();
        assert_eq!(quorum.poll_ready(), None);
    }
    assert!(quorum.caught_up());
    assert_eq!(quorum.take_committed(), []);
}

#[test]
fn limits_uncommitted_bytes() {
    let mut quorum = fresh();
    let mut disk = Disk::default();
    let mut image = MetadataImage::default();
    run_until_idle(&mut quorum, &mut disk, &mut image);
    let value = Some("v".repeat(limits::STRING_BYTES_MAX));
    let large = vec![MetadataRecord::BrokerConfig { key: "k".to_string(), value }; 31];
    let mut taken = 0;
    let rejected = loop {
        match quorum.propose(&large) {
            Ok(_) => taken += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(rejected, ProposeError::Overloaded);
    assert_eq!(taken, limits::UNCOMMITTED_BYTES_MAX / (31 * limits::STRING_BYTES_MAX));
    assert_eq!(run_until_idle(&mut quorum, &mut disk, &mut image).len(), taken);
    assert!(quorum.propose(&large).is_ok(), "committing frees capacity");
    assert!(quorum.snapshot_due());
    run_until_idle(&mut quorum, &mut disk, &mut image);
    quorum.compact(meta(&image));
    assert!(!quorum.snapshot_due());

    let too_large = vec![large[0].clone(); 33];
    assert_eq!(quorum.propose(&too_large), Err(ProposeError::Unencodable(EncodeError::TooLarge)));
}

#[test]
fn recovers_after_restart() {
    let mut quorum = fresh();
    let mut disk = Disk::default();
    let mut image = MetadataImage::default();
    for number in 0..20 {
        quorum.propose(&config(number)).expect("proposal is accepted");
        run_until_idle(&mut quorum, &mut disk, &mut image);
    }
    for trim in [false, true] {
        let (mut again, recovered) = disk.recover();
        let mut quorum = Quorum::new(NODE, 5, recovered).expect("the log is valid");
        run_until_idle(&mut quorum, &mut disk, &mut again);
        assert!(quorum.caught_up());
        assert_eq!(again.broker_configs(), image.broker_configs());
        assert!(again.offset() > image.offset() && again.term() > image.term(), "a restart begins a new term");
        image = again;
        quorum.compact(meta(&image));
        disk.compact(&image, trim);
    }
    // Nothing but the snapshot is left.
    assert!(disk.entries.is_empty());
    let (mut again, recovered) = disk.recover();
    let mut quorum = Quorum::new(NODE, 5, recovered).expect("the log is valid");
    assert_eq!(quorum.applied(), image.offset());
    run_until_idle(&mut quorum, &mut disk, &mut again);
    assert_eq!(again.broker_configs(), image.broker_configs());
    assert_eq!(again.offset(), image.offset().next());
}

#[test]
fn handles_ten_thousand_topics() {
    let mut quorum = fresh();
    let mut disk = Disk::default();
    let mut image = MetadataImage::default();
    let endpoints = vec![BrokerEndpoint::plaintext("localhost", 9092)];
    let broker = BrokerImage { id: NODE, endpoints, ..BrokerImage::default() };
    quorum.propose(&[broker.registration(crate::PreviousShutdown::Clean)]).expect("proposal is accepted");
    for number in 0..10_000_u32 {
        let mut id = [9; 16];
        id[..4].copy_from_slice(&number.to_be_bytes());
        let partition = PartitionAssignment::new(crate::ids::PartitionIndex(0), &[NODE]);
        let name = format!("topic-{number}");
        let topic = MetadataRecord::Topic { name, topic_id: TopicId(id), partitions: vec![partition] };
        quorum.propose(&[topic]).expect("proposal is accepted");
    }
    assert_eq!(run_until_idle(&mut quorum, &mut disk, &mut image).len(), 10_002);
    assert_eq!(image.topics().len(), 10_000);
    assert!(disk.entries.values().map(Vec::len).sum::<usize>() < 1_000_000, "a topic takes less than 100 bytes");

    disk.compact(&image, true);
    quorum.compact(meta(&image));
    let (mut again, recovered) = disk.recover();
    assert_eq!(again, image);
    let mut quorum = Quorum::new(NODE, 0, recovered).expect("the log is valid");
    quorum.propose(&[MetadataRecord::RaiseLeaderEpochs { broker_id: NODE }]).expect("proposal is accepted");
    run_until_idle(&mut quorum, &mut disk, &mut again);
    assert!(again.topics().all(|topic| topic.partitions()[0].leader_epoch.0 == 1));
}

fn entry(offset: u64, term: u64) -> LogEntry {
    let payload = encoding::encode(&config(offset)).expect("small").into();
    LogEntry { offset: MetadataOffset(offset), term, payload }
}

fn state(term: u64, committed: u64) -> Option<HardState> {
    Some(HardState { term, vote: 2, committed: MetadataOffset(committed) })
}

fn recover_error(
    hard_state: Option<HardState>,
    entries: Vec<LogEntry>,
    at: Option<(u64, u64)>,
) -> Option<RecoverError> {
    let snapshot = at.map(|(offset, term)| SnapshotMeta { offset: MetadataOffset(offset), term });
    Quorum::new(NODE, 0, Recovered { hard_state, entries, snapshot }).err()
}

#[test]
fn recovery_rejects_inconsistent_state() {
    let at = MetadataOffset;
    assert_eq!(recover_error(state(2, 2), vec![entry(1, 1), entry(2, 2)], None), None);
    assert_eq!(recover_error(state(2, 2), vec![entry(1, 1), entry(2, 2)], Some((1, 1))), None);
    assert_eq!(recover_error(state(2, 0), vec![], Some((1, 1))), None);

    assert_eq!(recover_error(None, vec![entry(1, 1)], None), Some(RecoverError::HardStateMissing));
    assert_eq!(recover_error(None, vec![], Some((1, 1))), Some(RecoverError::HardStateMissing));
    let stale = Some(RecoverError::HardStateStale { term: 1, newer: 2 });
    assert_eq!(recover_error(state(1, 1), vec![entry(1, 1), entry(2, 2)], None), stale);
    assert_eq!(recover_error(state(1, 1), vec![], Some((5, 2))), stale);
    let missing = Some(RecoverError::CommittedEntriesMissing { committed: at(2), last: at(1) });
    assert_eq!(recover_error(state(1, 2), vec![entry(1, 1)], None), missing);
    assert_eq!(recover_error(state(1, 1), vec![entry(1, 1), entry(3, 1)], None), Some(RecoverError::Gap(at(2))));
    assert_eq!(recover_error(state(1, 1), vec![entry(2, 1)], None), Some(RecoverError::Gap(at(1))));
    assert_eq!(recover_error(state(1, 1), vec![entry(7, 1)], Some((5, 1))), Some(RecoverError::Gap(at(6))));
    assert_eq!(
        recover_error(state(2, 1), vec![entry(1, 2), entry(2, 1)], None),
        Some(RecoverError::TermMismatch(at(2)))
    );
    assert_eq!(recover_error(state(2, 1), vec![entry(5, 2)], Some((5, 1))), Some(RecoverError::TermMismatch(at(5))));
    assert_eq!(recover_error(state(2, 1), vec![entry(6, 1)], Some((5, 2))), Some(RecoverError::TermMismatch(at(6))));
    let foreign = Some(HardState { term: 1, vote: 7, committed: at(0) });
    assert_eq!(recover_error(foreign, vec![], None), Some(RecoverError::ForeignVote(7)));
    let endless = Some(RecoverError::TermOutOfRange(u64::MAX));
    assert_eq!(recover_error(state(u64::MAX, 1), vec![entry(1, 1)], None), endless);
    let unreadable = LogEntry { payload: Bytes::from_static(&[1, 1]), ..entry(1, 1) };
    let expected = RecoverError::Undecodable(at(1), DecodeError::Truncated);
    assert_eq!(recover_error(state(1, 0), vec![unreadable], None), Some(expected));
}

/// A simulation step.
#[derive(Clone, Debug)]
enum Step {
    Propose,
    /// Polls a `Ready` and starts writing it.
    Poll,
    /// Completes this many in-flight writes and reports the last.
    Persist(usize),
    Apply,
    Tick,
    /// Snapshot the image and trim the log, or crash before the log is trimmed.
    Compact {
        trim: bool,
    },
    /// Power loss after `readies` complete writes and `parts` parts of the next.
    Crash {
        readies: usize,
        parts: usize,
    },
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => Just(Step::Propose),
        6 => Just(Step::Poll),
        4 => (1..4_usize).prop_map(Step::Persist),
        4 => Just(Step::Apply),
        1 => Just(Step::Tick),
        1 => any::<bool>().prop_map(|trim| Step::Compact { trim }),
        1 => (0..4_usize, 0..4_usize).prop_map(|(readies, parts)| Step::Crash { readies, parts }),
    ]
}

/// A node, its disk and the history of committed entries.
struct Simulation {
    quorum: Quorum,
    image: MetadataImage,
    disk: Disk,
    in_flight: VecDeque<Ready>,
    proposed: u64,
    waiting: BTreeMap<ProposalId, u64>,
    /// Term and records of every entry ever committed.
    committed: BTreeMap<MetadataOffset, (u64, Vec<MetadataRecord>)>,
}

impl Simulation {
    fn new() -> Self {
        Self {
            quorum: fresh(),
            image: MetadataImage::default(),
            disk: Disk::default(),
            in_flight: VecDeque::new(),
            proposed: 0,
            waiting: BTreeMap::new(),
            committed: BTreeMap::new(),
        }
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Propose => {
                self.proposed += 1;
                let id = self.quorum.propose(&config(self.proposed)).expect("the leader takes proposals");
                assert_eq!(self.waiting.insert(id, self.proposed), None, "duplicate proposal id");
            }
            Step::Poll => self.in_flight.extend(self.quorum.poll_ready()),
            Step::Persist(count) => {
                let count = count.min(self.in_flight.len());
                let arrived: Vec<Ready> = self.in_flight.drain(..count).collect();
                arrived.iter().for_each(|ready| self.disk.write(ready));
                if let Some(last) = arrived.last() {
                    self.quorum.persisted(last.number);
                }
            }
            Step::Apply => self.apply(),
            Step::Tick => self.quorum.tick(),
            Step::Compact { trim } => {
                if self.image.offset() > MetadataOffset(0) {
                    self.quorum.compact(meta(&self.image));
                    self.disk.compact(&self.image, trim);
                }
            }
            Step::Crash { readies, parts } => self.crash(readies, parts),
        }
    }

    fn apply(&mut self) {
        for entry in self.quorum.take_committed() {
            assert_eq!(entry.offset, self.image.offset().next(), "commits must be contiguous");
            let durable = self.disk.entries.get(&entry.offset).expect("committed entries are durable");
            assert_eq!(LogEntry::from_bytes(durable).map(|durable| durable.term), Ok(entry.term));
            if let Some(id) = entry.proposal {
                let number = self.waiting.remove(&id).expect("a proposal commits once");
                assert_eq!(entry.records, config(number), "committed records differ from the proposal");
            }
            let fact = (entry.term, entry.records.clone());
            let known = self.committed.entry(entry.offset).or_insert_with(|| fact.clone());
            assert_eq!(*known, fact, "a committed entry changed");
            let whole = entry.records.is_empty() || (1..=self.proposed).any(|n| entry.records == config(n));
            assert!(whole, "partial or unknown entry");
            self.image.apply(entry.offset, entry.term, &entry.records).expect("configs always apply");
        }
    }

    fn crash(&mut self, readies: usize, parts: usize) {
        let mut lost = core::mem::take(&mut self.in_flight).into_iter();
        lost.by_ref().take(readies).for_each(|ready| self.disk.write(&ready));
        if let Some(torn) = lost.next() {
            self.disk.write_part(&torn, parts);
        }
        self.waiting.clear();
        let (image, recovered) = self.disk.recover();
        self.image = image;
        self.quorum = Quorum::new(NODE, self.proposed, recovered).expect("a crash leaves a valid log");
    }

    /// Runs until idle and checks that no committed entry was lost.
    fn run_until_idle(&mut self) {
        loop {
            self.apply();
            self.in_flight.extend(self.quorum.poll_ready());
            if self.in_flight.is_empty() {
                break;
            }
            self.step(&Step::Persist(usize::MAX));
        }
        assert!(self.quorum.caught_up());
        let mut from_start = MetadataImage::default();
        for (offset, (term, records)) in &self.committed {
            from_start.apply(*offset, *term, records).expect("configs always apply");
        }
        assert_eq!(from_start, self.image, "the image differs from a full replay");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]

    #[test]
    fn committed_entries_survive_crashes(steps in prop::collection::vec(any_step(), 0..120)) {
        let mut simulation = Simulation::new();
        for step in &steps {
            simulation.step(step);
        }
        simulation.run_until_idle();
        assert!(simulation.waiting.is_empty(), "without a crash every proposal commits");
        simulation.step(&Step::Crash { readies: 0, parts: 0 });
        simulation.run_until_idle();
    }
}
