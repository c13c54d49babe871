//! Scripted multi-node tests, including the cases that the `raft` crate leaves to its user.

use alloc::collections::BTreeSet;
use core::iter;

use raft::Storage;

use super::MembershipChange::{AddLearner, Promote, Remove};
use super::cluster::{CLUSTER, Cluster, Node, id};
use super::timer::ELECTION_TICKS_MIN;
use super::*;

impl Quorum {
    /// Handles a message on a node that has applied nothing.
    fn receive(&mut self, bytes: &[u8]) -> Result<(), MessageError> {
        self.handle_message(bytes, &MetadataImage::default())
    }
}

/// Returns a converged cluster that node 0 leads.
fn started(voters: usize, size: usize) -> Cluster {
    let mut cluster = Cluster::new(1, voters, size);
    let leader = cluster.converge();
    cluster.quorum(leader).transfer_leadership(id(0)).unwrap();
    assert_eq!(cluster.converge(), 0);
    cluster
}

/// Returns voter 1 of 3, with an empty log.
fn follower() -> Node {
    Cluster::new(1, 3, 3).nodes.remove(1)
}

/// Encodes a message from node 0 to node 1.
fn encode(msg_type: MessageType, term: u64, edit: impl FnOnce(&mut eraftpb::Message)) -> Vec<u8> {
    let mut raft = eraftpb::Message { msg_type, ..Default::default() };
    edit(&mut raft);
    Message { from: id(0), to: id(1), term, body: Body::Raft(raft) }.encode(CLUSTER).bytes
}

/// Encodes an append of committed entries of term 1 after offset `index`.
fn append(index: u64, payloads: &[Vec<u8>]) -> Vec<u8> {
    encode(MessageType::MsgAppend, 1, |raft| {
        raft.index = index;
        raft.log_term = index.min(1);
        raft.commit = index + payloads.len() as u64;
        raft.entries = payloads.iter().map(|payload| raft_entry(0, 1, payload.clone().into())).collect();
    })
}

#[test]
fn learner_never_campaigns() {
    let mut cluster = started(1, 2);
    cluster.change(0, AddLearner(id(1))).unwrap();
    cluster.converge();
    assert_eq!(cluster.quorum(0).transfer_leadership(id(1)), Err(MembershipError::NotVoter(id(1))));
    cluster.nodes[1].compact(true);
    cluster.crash(1);
    cluster.quorum(1).receive(&encode(MessageType::MsgTimeoutNow, 1, |_| ())).unwrap();
    (0..100).for_each(|_| cluster.quorum(1).tick());
    assert_eq!((cluster.quorum(1).term(), cluster.quorum(1).poll_transmit()), (1, None));
}

#[test]
fn transfers_leadership_to_any_voter_without_timeout() {
    let mut cluster = started(3, 3);
    for (from, to) in [(0, 2), (2, 1), (1, 0)] {
        cluster.propose(from).unwrap();
        cluster.quorum(from).transfer_leadership(id(to)).unwrap();
        assert_eq!(cluster.propose(from), Err(ProposeError::NotLeader));
        cluster.run(ELECTION_TICKS_MIN / 2);
        assert!(cluster.nodes.iter().all(|node| node.quorum.leader() == Some(id(to))));
    }
    cluster.partition(&[1]);
    cluster.quorum(0).transfer_leadership(id(1)).unwrap();
    cluster.run(ELECTION_TICKS_MIN);
    assert_eq!(cluster.propose(0), Ok(()), "a failed transfer is aborted");
}

#[test]
fn compacted_log_keeps_last_offset_and_term() {
    let node = &mut started(3, 3).nodes[1];
    let SnapshotMeta { offset: MetadataOffset(last), term } = meta(&node.image);
    node.compact(true);
    let log = node.quorum.raft.store();
    assert_eq!((log.first_index(), log.last_index(), log.term(last)), (Ok(last + 1), Ok(last), Ok(term)));
}

#[test]
fn joining_node_learns_all_voters() {
    for (voters, compacted) in [(1, false), (1, true), (3, false), (3, true)] {
        let mut cluster = started(voters, voters + 1);
        (0..7).for_each(|_| cluster.propose(0).unwrap());
        cluster.converge();
        if compacted {
            // This snapshot does not include the new node.
            cluster.nodes[0].compact(true);
        }
        for change in [AddLearner, Promote] {
            cluster.change(0, change(id(voters))).unwrap();
            cluster.converge();
        }
        cluster.crash(voters);
        cluster.converge();
        assert_eq!(*cluster.quorum(voters).membership(), Membership::from_voters((0..=voters).map(id)));
        assert_eq!(cluster.nodes[voters].image, cluster.nodes[0].image);
        assert_eq!(cluster.counts.snapshots, u64::from(compacted));
        assert!(cluster.quorum(0).uploads.is_empty());
    }
}

#[test]
fn removed_leader_hands_over_without_timeout() {
    for size in 2..=4 {
        let mut cluster = started(size, size);
        cluster.change(0, Remove(id(0))).unwrap();
        cluster.run(ELECTION_TICKS_MIN / 2);
        assert!(!cluster.quorum(0).is_leader() && cluster.leader().is_some());
        cluster.converge();
        assert_eq!(cluster.counts.abandoned, 0);
    }
}

/// Found by simulation seed 1610.
#[test]
fn learns_of_removal_from_voter_in_older_term() {
    let mut cluster = Cluster::new(1, 2, 2);
    let removal = LogEntry { payload: Membership::from_voters([id(1)]).to_bytes().into(), ..entry(1, 1) };
    let logs = [(state(1, 1), vec![removal.clone(), entry(2, 1)]), (state(2, 0), vec![removal])];
    for (index, (hard_state, entries)) in logs.into_iter().enumerate() {
        cluster.nodes[index].disk.write(&Ready { number: ReadyNumber(0), hard_state, snapshot: None, entries });
        cluster.crash(index);
    }
    assert_eq!(cluster.converge(), 1);
}

#[test]
fn rejects_invalid_membership_changes() {
    let mut cluster = started(1, 3);
    cluster.partition(&[1]);
    cluster.change(0, AddLearner(id(1))).unwrap();
    assert_eq!(cluster.change(0, AddLearner(id(2))), Err(MembershipError::ChangeInProgress));
    cluster.run(2);
    for (change, error) in [
        (AddLearner(id(1)), MembershipError::AlreadyMember(id(1))),
        (AddLearner(BrokerId(-1)), MembershipError::InvalidId(BrokerId(-1))),
        (Promote(id(0)), MembershipError::NotLearner(id(0))),
        (Promote(id(1)), MembershipError::Lagging(id(1))),
        (Remove(id(2)), MembershipError::NotMember(id(2))),
        (Remove(id(0)), MembershipError::LastVoter),
    ] {
        assert_eq!(cluster.change(0, change), Err(error));
    }
    assert_eq!(cluster.change(1, Remove(id(0))), Err(ProposeError::NotLeader.into()));
    let full = Membership::from_voters((1..=limits::QUORUM_MEMBERS_MAX).map(id));
    assert_eq!(full.changed(AddLearner(id(0))), Err(MembershipError::TooManyMembers));
}

#[test]
fn isolated_leader_steps_down_and_rejoins_without_election() {
    let mut cluster = started(3, 3);
    cluster.partition(&[0]);
    cluster.propose(0).unwrap();
    cluster.run(2 * ELECTION_TICKS_MIN);
    assert_eq!((cluster.quorum(0).is_leader(), cluster.counts.abandoned), (false, 1));
    cluster.run(200);
    let term = cluster.quorum(1).term();
    cluster.heal();
    cluster.converge();
    assert_eq!(cluster.quorum(0).term(), term);
}

#[test]
fn round_trips_above_the_election_timeout_leave_a_stable_leader() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(seed, 3, 3);
        for link in cluster.links.iter_mut().flatten() {
            // A round trip takes 800 ms.
            link.latency_steps = 20;
        }
        cluster.run(1_500);
        let leader = cluster.leader().unwrap_or_else(|| panic!("seed {seed} has no leader"));
        let term = cluster.quorum(leader).term();

        cluster.run(1_500);
        assert_eq!((cluster.leader(), cluster.quorum(leader).term()), (Some(leader), term), "seed {seed}");
    }
}

#[test]
fn redraws_election_timeout() {
    let mut quorum = follower().quorum;
    let campaigns = |millis: &u64| {
        quorum.handle_time(Duration::from_millis(*millis));
        iter::from_fn(|| quorum.poll_transmit()).count() > 0
    };
    let times: Vec<_> = (0..60_000).step_by(10).filter(campaigns).collect();
    let timeouts: BTreeSet<_> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert_eq!(timeouts, (300..600).step_by(20).collect());
}

#[test]
fn responds_only_after_persist() {
    let mut quorum = follower().quorum;
    for request in [encode(MessageType::MsgRequestVote, 1, |_| ()), append(0, &[vec![]])] {
        // The duplicate causes no write of its own.
        (0..2).for_each(|_| quorum.receive(&request).unwrap());
        let ready = quorum.poll_ready().unwrap();
        assert_eq!((quorum.poll_transmit(), quorum.take_committed()), (None, vec![]));
        quorum.persisted(ready.number);
        assert_eq!(iter::from_fn(|| quorum.poll_transmit()).count(), 2);
    }
}

#[test]
fn leader_waits_for_its_term_but_not_its_entries() {
    let mut cluster = started(1, 2);
    cluster.change(0, AddLearner(id(1))).unwrap();
    cluster.converge();
    cluster.propose(0).unwrap();
    assert!(cluster.quorum(0).poll_transmit().is_some());
    cluster.nodes[0].compact(true);
    cluster.crash(0);
    assert!(cluster.quorum(0).is_leader() && cluster.quorum(0).poll_transmit().is_none());
}

#[test]
fn torn_write_recovers_at_most_one_membership_change_behind() {
    let Node { mut quorum, disk, .. } = follower();
    let changes = [4, 5].map(|voters| Membership::from_voters((0..voters).map(id)).to_bytes());
    quorum.receive(&append(0, &changes)).unwrap();
    let ready = quorum.poll_ready().unwrap();
    for (writes, committed) in [(1, 0), (2, 0), (3, 1)] {
        let mut disk = disk.clone();
        disk.write_part(&ready, writes);
        assert_eq!(Node::start(1, 0, disk).quorum.take_committed().len(), committed);
    }
}

#[test]
fn entry_is_not_applied_while_a_write_may_replace_it() {
    let mut quorum = follower().quorum;
    let writes = [(1, 1, 0), (2, 2, 0), (3, 1, 1)].map(|(term, entry_term, commit)| {
        let entries = vec![raft_entry(1, entry_term, Bytes::new())].into();
        let message = encode(MessageType::MsgAppend, term, |raft| (raft.entries, raft.commit) = (entries, commit));
        quorum.receive(&message).unwrap();
        quorum.poll_ready().unwrap().number
    });
    for (write, committed) in writes.into_iter().zip([0, 0, 1]) {
        quorum.persisted(write);
        assert_eq!(quorum.take_committed().len(), committed);
    }
}

#[test]
fn message_format_is_stable() {
    let numbers = [2_u64, 1, 3, 0, 0, 1].map(u64::to_le_bytes).concat();
    let header = [0, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let expected = [&[1][..], &[7; 16], &header, &numbers, &[6, 0, 0, 0, 128, 9, 0, 0, 0, 1]].concat();
    assert_eq!(append(2, &[Membership::from_voters([id(9)]).to_bytes()]), expected);
}

#[test]
fn rejects_foreign_and_malformed_messages() {
    let mut quorum = follower().quorum;
    let valid = encode(MessageType::MsgHeartbeat, 1, |_| ());
    let patched = |at: usize, patch: &[u8]| [&valid[..at], patch, &valid[at + patch.len()..]].concat();
    for (bytes, error) in [
        (patched(0, &[2]), MessageError::UnknownVersion(2)),
        (patched(1, &[8; 16]), MessageError::ForeignCluster(ClusterId([8; 16]))),
        (patched(17, &[1]), MessageError::DuplicateNodeId(id(1))),
        (patched(21, &[2]), MessageError::WrongReceiver(id(2))),
        (patched(25, &[0]), MessageError::Malformed("invalid sender or term")),
        (patched(25, &[255; 8]), MessageError::Malformed("number out of range")),
        (patched(33, &[9]), MessageError::UnknownKind(9)),
        (patched(51, &[3]), MessageError::LogTooShort { expected: MetadataOffset(3), last: MetadataOffset(0) }),
        ([&valid[..], &[0]].concat(), MessageError::Malformed("trailing bytes")),
        (append(0, &[vec![1, 1]]), DecodeError::Truncated.into()),
        (append(0, &[Membership::default().to_bytes()]), DecodeError::InvalidMembership.into()),
    ] {
        assert_eq!(quorum.receive(&bytes), Err(error));
    }
    assert!((0..valid.len()).all(|length| quorum.receive(&valid[..length]).is_err()));
    assert_eq!((quorum.poll_ready(), quorum.poll_transmit()), (None, None));
    assert_eq!(fresh().receive(&patched(1, &[0; 16])), Err(MessageError::ForeignCluster(ClusterId::ZERO)));
}

#[test]
fn full_log_rejects_appends_until_compacted() {
    let mut quorum = follower().quorum;
    let value = Some("v".repeat(limits::STRING_BYTES_MAX));
    let large = [encoding::encode(&vec![MetadataRecord::BrokerConfig { key: "k".to_string(), value }; 31]).unwrap()];
    let count = limits::LOG_BYTES_MAX.div_ceil(large[0].len()) as u64;
    (0..count).for_each(|index| quorum.receive(&append(index, &large)).unwrap());
    assert_eq!(quorum.receive(&append(count, &large)), Err(MessageError::Overloaded));
    while let Some(ready) = quorum.poll_ready() {
        quorum.persisted(ready.number);
        quorum.take_committed();
    }
    quorum.compact(SnapshotMeta { offset: quorum.applied(), term: 1 });
    assert_eq!(quorum.receive(&append(count, &large)), Ok(()));
}

#[test]
fn stalled_disk_and_transport_use_bounded_memory() {
    let mut quorum = follower().quorum;
    let heartbeat = encode(MessageType::MsgHeartbeat, 1, |_| ());
    (0..=UNPERSISTED_STEPS_MAX).for_each(|_| quorum.receive(&heartbeat).unwrap());
    assert_eq!(quorum.receive(&heartbeat), Err(MessageError::Overloaded));
    run_until_idle(&mut quorum, &mut Disk::default(), &mut MetadataImage::default());
    assert_eq!(quorum.receive(&heartbeat), Ok(()));

    let mut outbox = Outbox::default();
    for _ in 0..9 {
        outbox.push(ReadyNumber(0), Transmit { to: NODE, bytes: vec![0; limits::QUORUM_OUTBOX_BYTES_MAX / 8] });
    }
    assert_eq!(iter::from_fn(|| outbox.pop(None)).count(), 8);
}
