//! Elections after replicas have lost records.

use super::*;

/// Returns a partition whose replicas have all been fenced together.
fn after_outage(replicas: &[i32], min_isr: usize) -> Cluster {
    let mut cluster = cluster(replicas, min_isr);
    cluster.upgrade();
    cluster.fence(replicas);
    cluster
}

fn log(start: i64, end: i64, last_epoch: i32) -> LogRange {
    LogRange { start, end, last_epoch: LeaderEpoch(last_epoch), ..LogRange::EMPTY }
}

impl Cluster {
    fn report(&mut self, id: i32, log: LogRange, has_waited: bool) -> MetadataRecord {
        let leader_epoch = self.partitions()[0].leader_epoch;
        let reports = vec![LogReport { topic_id: TOPIC, partition: FIRST, leader_epoch, log, has_waited }];
        let epoch = self.broker(id).epoch;
        let record = MetadataRecord::ReportLogs { broker_id: BrokerId(id), epoch, reports };
        self.apply(core::slice::from_ref(&record));
        record
    }

    fn start_on_directory(&mut self, id: i32, directory: u8) {
        self.fence(&[id]);
        let broker = BrokerImage { directory_id: DirectoryId([directory; 16]), ..self.broker(id) };
        self.apply(&[broker.registration(DURABLE_CRASH)]);
    }
}

#[test]
fn replica_finds_the_lowest_truncation_that_it_has_missed() {
    let mut cluster = cluster(&[1, 2], 1);
    cluster.upgrade();
    for end in [10, 30, 20] {
        cluster.apply(&[MetadataRecord::TruncateLogs { topic_id: TOPIC, ends: alloc::vec![end] }]);
    }

    let partition = &cluster.partitions()[0];
    assert_eq!(partition.leader_epoch, LeaderEpoch(3));
    let ends = [0, 1, 2, 3].map(|epoch| partition.recovery.truncation_after(LeaderEpoch(epoch)));
    assert_eq!(ends, [Some(10), Some(20), Some(20), None]);

    cluster.apply(&[MetadataRecord::TruncateLogs { topic_id: TOPIC, ends: vec![0] }]);
    cluster.expect(1, 4, &[1, 2], &[]);
    assert!(cluster.assigned_at(1) > 0 && cluster.assigned_at(2) > 0);
}

#[test]
fn truncation_waits_for_the_decision_about_a_replica_that_is_ahead() {
    let mut cluster = cluster(&[1, 2], 1);
    cluster.upgrade();
    cluster.restart(2, PreviousShutdown::DataLoss);
    cluster.report(2, log(0, 100, 0), false);

    let truncation = [MetadataRecord::TruncateLogs { topic_id: TOPIC, ends: vec![10] }];
    assert_eq!(cluster.try_apply(&truncation).err(), Some(ApplyError::TruncatesReplicaAhead(FIRST)));
    cluster.elect(true);
    cluster.apply(&truncation);
}

#[test]
fn most_complete_candidate_leads_at_any_durability() {
    for previous in [DURABLE_CRASH, LOSSY_CRASH] {
        for (logs, leader) in [
            ([log(0, 20, 0), log(0, 20, 0)], 1),
            ([log(0, 19, 0), log(0, 20, 0)], 2),
            ([log(0, 20, 0), log(0, 19, 0)], 1),
            ([log(0, 30, 0), log(0, 20, 1)], 2),
            ([log(0, 19, 0), log(20, 20, -1)], 2),
        ] {
            let mut cluster = after_outage(&[1, 2], 1);
            for (id, log) in (1..).zip(logs) {
                cluster.restart(id, previous);
                assert_eq!(cluster.partitions()[0].leader, None);
                cluster.report(id, log, false);
            }
            cluster.expect(leader, 2, &[leader], &[]);
            assert_eq!(cluster.partitions()[0].recovery, RecoveryState::default());
        }
    }
}

#[test]
fn election_waits_for_running_candidates_and_not_long_for_absent_ones() {
    let mut cluster = after_outage(&[1, 2, 3], 1);
    cluster.restart(2, DURABLE_CRASH);
    let of_earlier_process = cluster.report(2, log(0, 5, 0), false);
    cluster.restart(2, DURABLE_CRASH);
    assert_eq!(cluster.apply(&[of_earlier_process]), []);

    cluster.restart(1, DURABLE_CRASH);
    cluster.report(1, log(0, 19, 0), true);
    cluster.report(2, log(0, 20, 0), false);
    cluster.expect(-1, 1, &[], &[1, 2, 3]);
    assert_eq!(controller::elect_unclean_leaders(&cluster.image, BrokerId(1), true), []);
    cluster.report(1, log(0, 19, 0), true);
    cluster.expect(2, 2, &[2], &[]);
}

#[test]
fn candidate_takes_over_from_an_incomplete_leader_and_another_replica_needs_an_unclean_election() {
    for (min_isr, leader, epoch) in [(2, 2, 3), (1, 1, 2)] {
        let mut cluster = after_outage(&[1, 2], min_isr);
        cluster.restart(1, DURABLE_CRASH);
        cluster.report(1, log(0, 19, 0), true);
        cluster.unfence(2);
        cluster.report(2, log(0, 20, 0), false);
        cluster.expect(leader, epoch, &[leader], &[]);

        cluster.elect(true);
        cluster.expect(2, 3, &[2], &[]);
    }
}

#[test]
fn corrupt_replica_is_kept_and_wins_an_unclean_election_if_it_has_more_records() {
    for (corrupt, leader) in [(log(0, 1_000, 0), 1), (log(990, 1_000, 0), 3)] {
        let mut cluster = cluster(&[1, 2, 3], 1);
        cluster.upgrade();
        cluster.alter_isr(0, &[], &[3]);
        cluster.fence(&[1, 2]);
        cluster.restart(1, PreviousShutdown::DataLoss);
        cluster.report(1, corrupt, true);
        cluster.expect(-1, 1, &[], &[2]);
        assert_eq!(controller::elect_unclean_leaders(&cluster.image, BrokerId(1), true), []);

        cluster.report(3, log(0, 500, 0), true);
        cluster.apply(&controller::elect_unclean_leaders(&cluster.image, BrokerId(1), true));
        cluster.expect(leader, 2, &[leader], &[]);
        let recovery = &cluster.partitions()[0].recovery;
        assert_eq!((cluster.assigned_at(1), recovery.unclean_epoch), (0, LeaderEpoch(2)));
        assert_eq!(recovery.corrupt.is_empty(), leader == 1);
    }
}

#[test]
fn candidacy_returns_with_its_directory_unless_another_has_led() {
    let mut cluster = after_outage(&[1], 1);
    for bare in [2, 3] {
        cluster.start_on_directory(1, bare);
        cluster.expect(-1, 1, &[], &[]);
    }
    cluster.start_on_directory(1, 1);
    cluster.expect(1, 2, &[1], &[]);

    cluster.start_on_directory(1, 2);
    cluster.elect(true);
    cluster.start_on_directory(1, 1);
    cluster.expect(-1, 5, &[], &[]);
    assert_eq!(cluster.assigned_at(1), 0);
}

#[test]
fn corrupt_replica_is_not_given_up_for_a_single_shorter_log() {
    for (end, ahead) in [(100, &[][..]), (10, &[1])] {
        let mut cluster = after_outage(&[1, 2], 1);
        cluster.restart(2, DURABLE_CRASH);
        cluster.report(2, log(0, end, 0), false);
        cluster.restart(1, PreviousShutdown::DataLoss);
        cluster.expect(-1, 1, &[], &[2]);

        cluster.report(1, log(0, 100, 0), false);
        cluster.expect(2, 2, &[2], &[]);
        assert_eq!(numbers(&cluster.partitions()[0].recovery.ahead), ahead);
    }
}

#[test]
fn only_the_current_process_ends_a_repair() {
    let mut cluster = cluster(&[1, 2], 1);
    cluster.upgrade();
    let earlier = cluster.broker(2).epoch;
    cluster.restart(2, PreviousShutdown::DataLoss);

    for (epoch, corrupt) in [(earlier, &[2][..]), (cluster.broker(2).epoch, &[])] {
        cluster.apply(&[MetadataRecord::ReplicaRepaired {
            broker_id: BrokerId(2),
            epoch,
            topic_id: TOPIC,
            partition: FIRST,
        }]);
        assert_eq!(numbers(&cluster.partitions()[0].recovery.corrupt), corrupt);
        assert_eq!((numbers(&cluster.partitions()[0].isr), cluster.assigned_at(2)), (vec![1], 0));
    }
}

#[test]
fn corrupt_replica_leads_once_it_has_every_known_record() {
    let whole = LogRange { former_end: 20, ..log(0, 20, 0) };
    let with_gaps = LogRange { has_gaps: true, ..whole };
    let shortened = LogRange { end: 19, ..whole };
    for (logs, leader) in [
        ([with_gaps, whole], Some(2)),
        ([whole, shortened], Some(1)),
        ([with_gaps, with_gaps], None),
        ([shortened, shortened], None),
        ([shortened, with_gaps], None),
        ([whole, LogRange::EMPTY], None),
    ] {
        let mut cluster = after_outage(&[1, 2], 1);
        for id in [1, 2] {
            cluster.restart(id, PreviousShutdown::DataLoss);
        }
        for (id, log) in (1..).zip(logs) {
            assert_eq!(cluster.partitions()[0].leader, None);
            cluster.report(id, log, true);
        }
        assert_eq!(cluster.partitions()[0].leader, leader.map(BrokerId), "{logs:?}");
    }
}

/// A corrupt log that has got its lost batches back. Its epoch 2 starts at offset 15.
const REPAIRED: LogRange = LogRange {
    end: 20,
    last_epoch: LeaderEpoch(2),
    previous_epoch: (LeaderEpoch(1), 15),
    former_end: 10,
    ..LogRange::EMPTY
};
const REPAIRING: LogRange = LogRange { has_gaps: true, is_repairing: true, ..REPAIRED };

/// Returns a partition after an outage, once the `corrupt` replicas and then the `candidates` have reported their logs.
fn after_reports(corrupt: &[LogRange], candidates: &[LogRange]) -> Cluster {
    let replicas: Vec<_> = (1..).take(corrupt.len() + candidates.len()).collect();
    let mut cluster = after_outage(&replicas, 1);
    for (id, log) in (1..).zip(corrupt.iter().chain(candidates)) {
        cluster.restart(id, if id as usize <= corrupt.len() { PreviousShutdown::DataLoss } else { DURABLE_CRASH });
        cluster.report(id, *log, false);
    }
    cluster
}

#[test]
fn shorter_candidates_wait_for_the_repair_of_the_longest_log() {
    for short in [log(0, 18, 2), log(0, 15, 1), LogRange::EMPTY] {
        for mut cluster in [
            after_reports(&[REPAIRING, REPAIRING], &[short]),
            after_reports(&[LogRange { end: 19, ..REPAIRED }, REPAIRING], &[short]),
            after_reports(&[REPAIRING, REPAIRING], &[short, short]),
        ] {
            assert_eq!(cluster.partitions()[0].leader, None);
            cluster.report(2, REPAIRED, false);
            cluster.expect(2, 2, &[2], &[]);
            assert_eq!(cluster.partitions()[0].recovery, RecoveryState { corrupt: ids(&[1]), ..Default::default() });
        }
    }
}

#[test]
fn candidate_leads_at_once_unless_a_repair_can_extend_its_log() {
    for (corrupt, candidate, ahead) in [
        (REPAIRING, log(0, 20, 2), &[][..]),
        (REPAIRED, log(0, 19, 3), &[]),
        (REPAIRED, log(0, 16, 1), &[1]),
        (LogRange { is_repairing: false, ..REPAIRING }, log(0, 19, 2), &[1]),
        (LogRange { former_end: i64::MAX, ..REPAIRED }, log(0, 19, 2), &[1]),
    ] {
        let cluster = after_reports(&[corrupt], &[candidate]);
        cluster.expect(2, 2, &[2], &[]);
        assert_eq!(numbers(&cluster.partitions()[0].recovery.ahead), ahead);
    }
}

#[test]
fn wait_for_a_repair_outlasts_a_restart_and_is_bounded() {
    let mut cluster = after_reports(&[REPAIRING], &[log(0, 19, 2)]);
    cluster.fence(&[1]);
    cluster.report(2, log(0, 19, 2), false);
    cluster.restart(1, DURABLE_CRASH);
    cluster.report(1, REPAIRING, true);
    cluster.expect(-1, 1, &[], &[2]);

    cluster.report(2, log(0, 19, 2), true);
    cluster.expect(2, 2, &[2], &[]);
    assert_eq!(numbers(&cluster.partitions()[0].recovery.ahead), [1]);
}

#[test]
fn replica_that_has_left_the_isr_takes_part_in_restoring_the_log() {
    let shortened = LogRange { former_end: 21, ..REPAIRED };
    for (corrupt, intact, leader) in [
        (REPAIRED, log(0, 19, 2), Some(1)),
        (REPAIRED, log(0, 30, 3), Some(1)),
        (REPAIRING, log(0, 19, 2), None),
        (REPAIRING, log(0, 20, 2), Some(2)),
        (shortened, log(0, 20, 2), None),
        (shortened, log(0, 21, 2), Some(2)),
    ] {
        let mut cluster = cluster(&[1, 2], 1);
        cluster.upgrade();
        cluster.alter_isr(0, &[], &[2]);
        cluster.restart(1, PreviousShutdown::DataLoss);
        cluster.report(1, corrupt, true);
        cluster.report(2, intact, true);
        assert_eq!(cluster.partitions()[0].leader, leader.map(BrokerId), "{corrupt:?} {intact:?}");
    }
}

#[test]
fn replica_that_is_absent_when_records_are_given_up_does_not_lead_with_them() {
    let mut cluster = cluster(&[1, 2], 2);
    cluster.upgrade();
    cluster.fence(&[2]);
    let ranges = [(3, true), (5, false), (7, false), (9, false)].map(|(start, is_lost)| crate::UnrepairedRange {
        start,
        end: start + 1,
        is_lost,
    });
    cluster.apply(&[MetadataRecord::Fact(crate::Fact::Unrepaired((BrokerId(1), (TOPIC, FIRST)), Some(ranges.into())))]);

    for (given_up, diverged_at) in [("0:3-3,1:5-5", None), ("0:7-7", Some(7)), ("0:9-9", Some(7))] {
        cluster.configure("corelog.lost.offsets", given_up);
        let partition = &cluster.partitions()[0];
        assert_eq!(partition.recovery.diverged_at(BrokerId(2)), diverged_at);
        assert_eq!(partition.is_candidate(BrokerId(2)), diverged_at.is_none());
    }

    // If the operator elects it anyway, the other replica is the one that differs.
    cluster.fence(&[1]);
    cluster.unfence(2);
    cluster.elect(true);
    assert_eq!(cluster.partitions()[0].recovery.diverged, [(BrokerId(1), 7)]);
}
