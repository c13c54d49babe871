//! A model test of the ISR and high watermark, and tests of the rules for subscriptions.
//!
//! The model runs a [`Leader`] against the real metadata state machine. Proposals reach the controller late, repeatedly or
//! never, and the leader learns of the results late. What the followers hold is tracked apart from the leader's view.

use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec;

use corelog_base::config::TopicConfig;
use corelog_metadata::ids::{DirectoryId, Incarnation};
use corelog_metadata::{BrokerEndpoint, MetadataRecord, PreviousShutdown};
use corelog_storage::log::partition_log::{JournalLocation, NewBatch};
use corelog_storage::log::producer_state::LastWrite;
use corelog_storage::log::tail::ChunkPool;
use corelog_storage::{Durability, JournalWatermarks, PartitionId};
use corelog_wire::ids::TopicId;
use proptest::prelude::*;

use super::*;

const TOPIC: TopicId = TopicId([1; 16]);
const PARTITION: PartitionIndex = PartitionIndex(0);
const LEADER: BrokerId = BrokerId(3);
/// The followers are the brokers below this id.
const FOLLOWERS: usize = 3;
const LAG_MAX: Micros = Micros::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Step {
    Append,
    /// The leader's own records become durable.
    Sync,
    Subscribe(usize),
    /// A follower stores up to this many further records and acknowledges them.
    Copy(usize, i64),
    Disconnect(usize),
    /// This many milliseconds pass, and the leader checks for lag.
    Wait(u64),
    /// The controller receives the proposal that was made this many proposals ago.
    Deliver(usize),
    /// The leader applies the next metadata image.
    Learn,
    /// The leader wants to remove a follower whose disk is nearly full.
    Remove(usize),
    Fence(usize),
    Unfence(usize),
    /// A follower crashes, loses its records and registers again.
    Crash(usize),
    RaiseLeaderEpoch,
}

fn step() -> impl Strategy<Value = Step> {
    let follower = || 0..FOLLOWERS;
    prop_oneof![
        6 => Just(Step::Append),
        6 => Just(Step::Sync),
        5 => follower().prop_map(Step::Subscribe),
        16 => (follower(), 1..6_i64).prop_map(|(follower, records)| Step::Copy(follower, records)),
        2 => follower().prop_map(Step::Disconnect),
        4 => (1..2_500_u64).prop_map(Step::Wait),
        4 => Just(Step::Deliver(0)),
        1 => (1..4_usize).prop_map(Step::Deliver),
        6 => Just(Step::Learn),
        1 => follower().prop_map(Step::Remove),
        1 => follower().prop_map(Step::Fence),
        3 => follower().prop_map(Step::Unfence),
        1 => follower().prop_map(Step::Crash),
        1 => Just(Step::RaiseLeaderEpoch),
    ]
}

struct Model {
    now: Instant,
    log: PartitionLog,
    leader: Leader,
    controller: MetadataImage,
    /// The image that the leader has applied, and the later ones.
    known: MetadataImage,
    unknown: VecDeque<MetadataImage>,
    proposals: Vec<IsrChange>,
    /// The durable end offset of each follower.
    stored: [Offset; FOLLOWERS],
    last_number: u64,
}

fn registration(broker_id: BrokerId, incarnation: u64) -> MetadataRecord {
    MetadataRecord::RegisterBroker {
        broker_id,
        incarnation: Incarnation(incarnation),
        endpoints: vec![BrokerEndpoint::plaintext("localhost", 9092)],
        directory_id: DirectoryId([1; 16]),
        rack: None,
        shard_count: 1,
        previous: PreviousShutdown::Crash { is_default_durable: false },
    }
}

/// Appends a batch of one record, which is durable once journal commit 1 is.
fn append_record(log: &mut PartitionLog) {
    let batch = NewBatch {
        size: 1,
        last_offset_delta: 0,
        max_timestamp_ms: -1,
        max_timestamp_delta: 0,
        crc: 0,
        producer: None,
    };
    let placement = JournalLocation {
        ordinal: 1,
        position: 1,
        sequence: 1,
        level: Durability::Fsync,
        leader_epoch: log.leader_epoch(),
        last_write: LastWrite::Unknown,
    };
    log.append(&batch, placement, &[&[0]], 0, &mut ChunkPool::default());
}

impl Model {
    fn new(min_isr: usize) -> Self {
        let mut log = PartitionLog::new(PartitionId(0), TOPIC, "t".into(), 0, 4_096, TopicConfig::default());
        log.set_replicated_end(Offset(0));
        let mut model = Self {
            now: Instant::ZERO,
            leader: Leader::new(&log),
            log,
            controller: MetadataImage::default(),
            known: MetadataImage::default(),
            unknown: VecDeque::new(),
            proposals: Vec::new(),
            stored: [Offset(0); FOLLOWERS],
            last_number: 0,
        };

        let replicas = [LEADER, BrokerId(0), BrokerId(1), BrokerId(2)];
        for broker in replicas {
            model.commit(registration(broker, 1));
        }
        let partitions = vec![PartitionAssignment::new(PARTITION, &replicas)];
        model.commit(MetadataRecord::Topic { name: "t".into(), topic_id: TOPIC, partitions });
        let value = Some(min_isr.to_string());
        model.commit(MetadataRecord::TopicConfig { topic_id: TOPIC, key: "min.insync.replicas".into(), value });

        model.unknown = [model.controller.clone()].into();
        model.run(Step::Learn);
        model
    }

    fn commit(&mut self, record: MetadataRecord) {
        self.controller.apply(self.controller.offset().next(), 1, &[record]).unwrap();
        self.unknown.push_back(self.controller.clone());
    }

    fn assignment(&self) -> &PartitionAssignment {
        self.controller.partition(TOPIC, PARTITION).unwrap()
    }

    fn epoch(&self, follower: usize) -> BrokerEpoch {
        self.controller.brokers()[&id(follower)].epoch
    }

    fn follower(&mut self, follower: usize) -> &mut Follower {
        self.leader.follower(id(follower)).unwrap()
    }

    /// Returns a new subscription at the end of the follower's log.
    fn subscription(&mut self, follower: usize) -> Subscription {
        self.last_number += 1;
        let end = self.stored[follower];
        let stream = StreamId { follower_partition: 0, leader_partition: 0, number: self.last_number };
        Subscription {
            topic_id: TOPIC.0,
            partition: 0,
            leader_epoch: self.log.leader_epoch().0,
            fetch_offset: end,
            last_epoch: self.log.epochs().epoch_at(end - 1).map(|epoch| epoch.0),
            position: Ack { stream, durable_end: end, log_start: Offset(0) },
        }
    }

    fn submit(&mut self, follower: usize, subscription: &Subscription) -> Result<(), UpdateKind> {
        let broker_epoch = self.epoch(follower);
        let state = self.leader.follower(id(follower)).unwrap();
        state.handle_subscription(self.now, &self.log, &self.known, broker_epoch, subscription)?;
        state.stream = Some(Stream {
            id: subscription.position.stream,
            session: ConnectionId(0),
            broker_epoch,
            next: subscription.fetch_offset,
            sent: (Offset::NONE, Offset::NONE),
            is_scheduled: false,
            is_deferred: false,
            has_sent: false,
        });
        state.handle_ack(self.now, &subscription.position, self.log.log_end());
        Ok(())
    }

    fn subscribe(&mut self, follower: usize) -> Result<(), UpdateKind> {
        let subscription = self.subscription(follower);
        self.submit(follower, &subscription)
    }

    fn run(&mut self, step: Step) {
        let committed = high_watermark(&self.log);
        self.apply(step);

        // As in `ReplicaTable::advance`.
        let previous = high_watermark(&self.log);
        self.leader.update_joining(&self.log, &self.known, &AvoidedBrokers::default());
        self.log.set_replicated_end(self.leader.replicated_end(&self.log));
        self.leader.assert_high_watermark(&self.log, previous);
        if self.leader.propose_expansion(&self.log, &self.known, &[]) {
            self.proposals.extend(self.leader.proposal.clone());
        }

        let current = high_watermark(&self.log);
        assert!((committed..=self.log.durable_end()).contains(&current));
        let assignment = self.assignment();
        for (follower, &stored) in self.stored.iter().enumerate() {
            let is_candidate = assignment.isr.contains(&id(follower)) || assignment.elr.contains(&id(follower));
            assert!(!is_candidate || stored >= current, "{follower} lacks records: {assignment:?}");
        }
    }

    fn apply(&mut self, step: Step) {
        let now = self.now;
        match step {
            Step::Append => {
                append_record(&mut self.log);
                for follower in &mut self.leader.followers {
                    follower.handle_append(now, self.log.log_end());
                }
            }
            Step::Sync => {
                self.log.advance_durable_end(JournalWatermarks { written: 1, durable: 1 });
            }
            Step::Subscribe(follower) => self.subscribe(follower).unwrap(),
            Step::Copy(follower, records) => {
                let Some(stream) = self.follower(follower).stream.as_ref().map(|stream| stream.id) else { return };
                let log_end = self.log.log_end();
                let durable_end = log_end.min(self.stored[follower] + records);
                self.stored[follower] = durable_end;
                self.follower(follower).handle_ack(now, &Ack { stream, durable_end, log_start: Offset(0) }, log_end);
            }
            Step::Disconnect(follower) => self.follower(follower).end_stream(),
            Step::Wait(millis) => {
                self.now = now + Micros::from_millis(millis);
                self.leader.expire_holds(self.now, LAG_MAX);
                if self.leader.propose_shrink(self.now, &self.log, LAG_MAX) {
                    self.proposals.extend(self.leader.proposal.clone());
                }
            }
            Step::Deliver(age) => {
                let Some(change) = self.proposals.iter().rev().nth(age).cloned() else { return };
                self.commit(MetadataRecord::AlterIsr { leader: LEADER, changes: vec![change] });
            }
            Step::Learn => {
                let Some(image) = self.unknown.pop_front() else { return };
                self.known = image;
                let topic = self.known.topic_by_id(TOPIC).unwrap();
                let assignment = &topic.partitions()[0];
                self.log.set_leader_epoch(assignment.leader_epoch);
                self.leader.update(now, &self.log, assignment, self.known.min_isr(topic, assignment));
            }
            Step::Remove(follower) => {
                if self.leader.propose_removal(&self.log, &[id(follower)]) {
                    self.proposals.extend(self.leader.proposal.clone());
                }
            }
            Step::Fence(follower) => {
                self.commit(MetadataRecord::FenceBrokers { brokers: vec![(id(follower), self.epoch(follower))] });
            }
            Step::Unfence(follower) => {
                self.commit(MetadataRecord::UnfenceBroker { broker_id: id(follower), epoch: self.epoch(follower) });
            }
            Step::Crash(follower) => {
                self.stored[follower] = Offset(0);
                self.follower(follower).end_stream();
                let incarnation = self.controller.brokers()[&id(follower)].incarnation;
                self.commit(registration(id(follower), incarnation.0 + 1));
            }
            Step::RaiseLeaderEpoch => self.commit(MetadataRecord::RaiseLeaderEpochs { broker_id: LEADER }),
        }
    }

    /// Lets the first `count` followers keep up, and all messages arrive, until nothing can change any more.
    fn settle(&mut self, count: usize) {
        for _ in 0..4 {
            self.run(Step::Deliver(0));
            while !self.unknown.is_empty() {
                self.run(Step::Learn);
            }
            self.run(Step::Append);
            self.run(Step::Sync);
            for follower in 0..count {
                for step in [Step::Unfence(follower), Step::Subscribe(follower), Step::Copy(follower, 1_000)] {
                    self.run(step);
                }
            }
            self.run(Step::Wait(2_001));
        }
    }

    /// Returns a leader of a log whose follower 2 is out of sync and has no hold. That follower ends at offset 4.
    fn with_absent_follower() -> Self {
        let mut model = Self::new(1);
        model.settle(FOLLOWERS);
        model.run(Step::Disconnect(2));
        model.settle(2);
        assert_eq!(model.follower(2).state, SyncState::OutOfSync);
        assert_eq!((model.stored[2], high_watermark(&model.log)), (Offset(4), Offset(8)));
        model
    }
}

fn id(follower: usize) -> BrokerId {
    BrokerId(follower as i32)
}

proptest! {
    #[test]
    fn candidates_hold_the_committed_records_and_the_isr_converges(
        min_isr in 1..=3_usize,
        steps in prop::collection::vec(step(), 0..200),
    ) {
        let mut model = Model::new(min_isr);
        for step in steps {
            model.run(step);
        }

        model.settle(FOLLOWERS);
        prop_assert_eq!(model.assignment().isr.len(), FOLLOWERS + 1);
        prop_assert_eq!(high_watermark(&model.log), model.log.log_end());

        // Two followers stop copying. They leave the ISR, and commits continue only if the minimum allows it.
        let committed = model.log.log_end();
        model.settle(1);
        prop_assert_eq!(model.assignment().isr.len(), 2);
        prop_assert_eq!(high_watermark(&model.log), if min_isr <= 2 { model.log.log_end() } else { committed });
    }
}

/// A joining follower is not throttled, and commits wait for it.
#[test]
fn follower_that_returns_after_a_burst_does_not_join_before_copying_it() {
    let mut model = Model::new(1);
    model.settle(FOLLOWERS);
    for step in [Step::Disconnect(2), Step::Fence(2), Step::Unfence(2)] {
        model.run(step);
    }
    while !model.unknown.is_empty() {
        model.run(Step::Learn);
    }
    for _ in 0..100 {
        model.run(Step::Append);
    }

    model.run(Step::Subscribe(2));
    model.run(Step::Copy(2, 1));
    assert_eq!(model.follower(2).state, SyncState::OutOfSync);

    // Under sustained load, it need not reach the log end.
    model.run(Step::Append);
    model.run(Step::Copy(2, 99));
    assert_ne!(model.follower(2).state, SyncState::OutOfSync);
}

/// Their producers wait only for the leader's journal, so the high watermark does not protect them.
#[test]
fn first_follower_joins_only_with_the_writes_of_the_sole_replica() {
    let mut model = Model::new(1);
    for target in [vec![LEADER], vec![LEADER, id(0)]] {
        model.run(Step::Append);
        model.commit(MetadataRecord::Reassign { topic_id: TOPIC, partition: PARTITION, target: Some(target) });
        model.run(Step::Learn);
    }

    model.run(Step::Subscribe(0));
    model.run(Step::Copy(0, 1));
    assert_eq!(model.follower(0).state, SyncState::OutOfSync);
    model.run(Step::Copy(0, 1));
    assert_eq!(model.follower(0).state, SyncState::Proposed);
}

#[test]
fn follower_below_the_compacted_end_starts_over() {
    let mut model = Model::with_absent_follower();
    model.log.begin_replacement(Offset(5), false);
    assert_eq!(model.subscribe(2), Err(UpdateKind::Reset(Offset(0))));

    let mut model = Model::with_absent_follower();
    model.log.begin_replacement(Offset(4), false);
    assert_eq!(model.subscribe(2), Ok(()));
}

#[test]
fn copy_continues_below_the_compacted_end_while_it_is_held() {
    let mut model = Model::with_absent_follower();
    assert_eq!(model.leader.retained_from(), Some(Offset(8)));
    model.log.begin_replacement(Offset(8), false);
    model.stored[2] = Offset(0);
    model.run(Step::Subscribe(2));
    assert_eq!(model.leader.retained_from(), Some(Offset(0)));
    model.run(Step::Copy(2, 3));
    model.run(Step::Wait(60_000));
    assert_eq!(model.leader.retained_from(), Some(Offset(3)));

    // Neither a new connection nor a new epoch of the same leader restarts the copy.
    model.run(Step::Disconnect(2));
    model.run(Step::RaiseLeaderEpoch);
    while !model.unknown.is_empty() {
        model.run(Step::Learn);
    }
    model.run(Step::Wait(1_000));
    assert_eq!(model.subscribe(2), Ok(()));

    model.run(Step::Disconnect(2));
    model.run(Step::Wait(2_001));
    assert_eq!(model.leader.retained_from(), None);
    assert_eq!(model.subscribe(2), Err(UpdateKind::Reset(Offset(0))));
}

#[test]
fn delayed_subscription_does_not_restore_a_hold() {
    let mut model = Model::with_absent_follower();
    let delayed = model.subscription(2);
    model.run(Step::Subscribe(2));
    model.run(Step::Disconnect(2));
    assert_eq!(model.submit(2, &delayed), Err(UpdateKind::Retry));
}

#[test]
fn empty_follower_waits_for_a_journaled_removal_of_tombstones() {
    let mut model = Model::with_absent_follower();
    model.stored[2] = Offset(0);
    model.log.begin_replacement(Offset(0), true);
    assert_eq!(model.subscribe(2), Err(UpdateKind::Retry));
    model.log.end_replacement();
    assert_eq!(model.subscribe(2), Ok(()));
}

#[test]
fn in_sync_follower_keeps_its_log_if_the_compacted_end_is_too_high() {
    let mut model = Model::with_absent_follower();
    model.run(Step::Append);
    model.log.begin_replacement(model.log.log_end(), false);
    model.follower(0).hold = None;
    assert_eq!(model.subscribe(0), Ok(()));

    // The leader does not know yet that this registration has removed the follower from the ISR.
    model.follower(0).hold = None;
    model.commit(registration(id(0), 2));
    assert_eq!(model.subscribe(0), Err(UpdateKind::Retry));
}

#[test]
fn proposal_is_rejected_if_the_next_epoch_lacks_it() {
    let log = PartitionLog::new(PartitionId(0), TopicId([1; 16]), "t".into(), 0, 4_096, TopicConfig::default());
    let brokers = [1, 2].map(BrokerId);
    let assignment = |epoch, in_sync: usize| PartitionAssignment {
        partition_epoch: PartitionEpoch(epoch),
        isr: brokers[..in_sync].into(),
        ..PartitionAssignment::new(PartitionIndex(0), &brokers)
    };
    let mut leader = Leader::new(&log);
    leader.update(Instant::ZERO, &log, &assignment(0, 2), 1);
    let rejected =
        |leader: &Leader| [(0, 2), (1, 1), (1, 2)].map(|it| leader.is_proposal_rejected(&assignment(it.0, it.1)));
    assert_eq!(rejected(&leader), [false; 3]);
    leader.propose(&log, vec![], vec![brokers[1]]);
    assert_eq!(rejected(&leader), [false, false, true]);
    leader.proposal = None;
    leader.followers[0].state = SyncState::Proposed;
    leader.propose(&log, vec![(brokers[1], BrokerEpoch(1))], vec![]);
    assert_eq!(rejected(&leader), [false, true, false]);
}
