//! Fetch session tests: epochs, eviction, and comparison with a simple model.

use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, LeaderEpoch, Offset};
use proptest::prelude::*;
use smallvec::SmallVec;

use super::*;

fn id_key(topic: u8) -> TopicKey {
    TopicKey::Id(TopicId([topic; 16]))
}

fn requested(topic: u8, partition: i32, fetch_offset: i64) -> FetchPartition {
    FetchPartition {
        topic: id_key(topic),
        partition,
        fetch_offset: Offset(fetch_offset),
        max_bytes: 1 << 20,
        current_leader_epoch: LeaderEpoch(-1),
        last_fetched_epoch: LeaderEpoch(-1),
    }
}

fn without_records(high_watermark: i64) -> PartitionResponseState {
    PartitionResponseState {
        error: ErrorCode::NONE,
        offsets: VisibleOffsets {
            log_start: Offset(0),
            last_stable: Offset(high_watermark),
            high_watermark: Offset(high_watermark),
        },
        has_records: false,
        is_redirected: false,
        idle: None,
    }
}

fn request(id: i32, epoch: i32) -> SessionRequest<'static> {
    let fetch = RequestId { connection: ConnectionId(1), number: 0 };
    SessionRequest { id, epoch, uses_topic_ids: true, principal: &Principal::Anonymous, fetch, view: None }
}

/// Performs a full fetch and returns the session id.
fn open(sessions: &mut FetchSessions, now_ms: u64, partitions: Vec<FetchPartition>) -> i32 {
    let mut partitions = FetchPartitions::from(partitions);
    let context = sessions.begin(now_ms, request(0, 0), &mut partitions, [].into_iter()).unwrap();
    let state = vec![without_records(0); partitions.len()];
    let mut send = vec![true; partitions.len()];
    sessions.finish(now_ms, &context, &partitions, &state, &mut send).unwrap()
}

/// An incremental request that changes nothing.
fn poll(sessions: &mut FetchSessions, now_ms: u64, id: i32, epoch: i32) -> Result<Vec<FetchPartition>, ErrorCode> {
    let mut partitions = FetchPartitions::new();
    sessions.begin(now_ms, request(id, epoch), &mut partitions, [].into_iter())?;
    Ok(partitions.into_vec())
}

#[test]
fn unexpected_epochs_are_rejected() {
    let mut sessions = FetchSessions::new(10, 16 << 20, 1);
    let id = open(&mut sessions, 0, vec![requested(1, 0, 0)]);
    assert!(id > 0);
    assert_eq!(poll(&mut sessions, 0, id, 2), Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH));
    assert_eq!(poll(&mut sessions, 0, id, 1), Ok(vec![requested(1, 0, 0)]));
    assert_eq!(poll(&mut sessions, 0, id, 1), Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH));
    assert_eq!(poll(&mut sessions, 0, id, 2), Ok(vec![requested(1, 0, 0)]));
    assert_eq!(poll(&mut sessions, 0, id + 1, 1), Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND));
    assert_eq!(poll(&mut sessions, 0, 0, 1), Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND));
    let by_name = SessionRequest { uses_topic_ids: false, ..request(id, 3) };
    let error = sessions.begin(0, by_name, &mut SmallVec::new(), [].into_iter());
    assert_eq!(error, Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR));
}

#[test]
fn epoch_wraps_to_one() {
    assert_eq!(next_epoch(0), 1);
    assert_eq!(next_epoch(i32::MAX), 1);
}

#[test]
fn superseded_fetch_is_rejected() {
    let mut sessions = FetchSessions::new(10, 16 << 20, 1);
    let id = open(&mut sessions, 0, vec![requested(1, 0, 0)]);
    let mut partitions = SmallVec::new();
    let first = sessions.begin(0, request(id, 1), &mut partitions, [].into_iter()).unwrap();
    let second = sessions.begin(0, request(id, 2), &mut partitions, [].into_iter()).unwrap();
    let late = sessions.finish(0, &first, &partitions, &[without_records(1)], &mut [true]);
    assert_eq!(late, Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH));
    assert_eq!(sessions.finish(0, &second, &partitions, &[without_records(1)], &mut [true]), Ok(id));
}

#[test]
fn initial_and_final_epochs_close_the_session() {
    let mut sessions = FetchSessions::new(10, 16 << 20, 1);
    for epoch in [INITIAL_EPOCH, FINAL_EPOCH] {
        let id = open(&mut sessions, 0, vec![requested(1, 0, 0)]);
        sessions.begin(0, request(id, epoch), &mut [requested(2, 0, 0)].into(), [].into_iter()).unwrap();
        assert_eq!(poll(&mut sessions, 0, id, 1), Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND));
        assert_eq!(sessions.size(), (0, 0));
    }
}

#[test]
fn forgetting_everything_ends_the_session() {
    let mut sessions = FetchSessions::new(10, 16 << 20, 1);
    let id = open(&mut sessions, 0, vec![requested(1, 0, 0), requested(1, 1, 0)]);
    let forgotten = [(id_key(1), 0), (id_key(1), 1), (id_key(9), 9)];
    let context = sessions.begin(0, request(id, 1), &mut SmallVec::new(), forgotten.into_iter());
    assert_eq!(context, Ok(FetchContext::Sessionless));
    assert_eq!(sessions.size(), (0, 0));
}

#[test]
fn partitions_with_records_go_to_the_end() {
    let mut sessions = FetchSessions::new(10, 16 << 20, 1);
    let id = open(&mut sessions, 0, vec![requested(1, 0, 0), requested(1, 1, 0), requested(1, 2, 0)]);
    let order =
        |partitions: &[FetchPartition]| partitions.iter().map(|requested| requested.partition).collect::<Vec<_>>();
    let mut partitions = SmallVec::new();
    for (epoch, expected) in [(1, [0, 1, 2]), (2, [1, 2, 0]), (3, [2, 0, 1]), (4, [0, 1, 2])] {
        let context = sessions.begin(0, request(id, epoch), &mut partitions, [].into_iter()).unwrap();
        assert_eq!(order(&partitions), expected);
        // Only the first partition's records fit.
        let mut state = [without_records(5); 3];
        state[0].has_records = true;
        sessions.finish(0, &context, &partitions, &state, &mut [true; 3]).unwrap();
    }
}

#[test]
fn partition_is_resent_after_an_error() {
    let mut sessions = FetchSessions::new(10, 16 << 20, 1);
    let id = open(&mut sessions, 0, vec![requested(1, 0, 0)]);
    let error = PartitionResponseState { error: ErrorCode::NOT_LEADER_OR_FOLLOWER, ..without_records(-1) };
    let mut partitions = SmallVec::new();
    for (epoch, state, expected) in [
        (1, without_records(0), false),
        (2, error, true),
        (3, error, true),
        (4, without_records(0), true),
        (5, without_records(0), false),
    ] {
        let context = sessions.begin(0, request(id, epoch), &mut partitions, [].into_iter()).unwrap();
        let mut send = [true];
        sessions.finish(0, &context, &partitions, &[state], &mut send).unwrap();
        assert_eq!(send[0], expected, "epoch {epoch}");
    }
}

#[test]
fn without_slots_there_are_no_sessions() {
    let mut sessions = FetchSessions::new(0, 16 << 20, 1);
    assert_eq!(open(&mut sessions, 0, vec![requested(1, 0, 0)]), NO_SESSION);
    assert_eq!(open(&mut sessions, 0, vec![]), NO_SESSION);
}

#[test]
fn evicts_stale_and_smaller_sessions() {
    let mut sessions = FetchSessions::new(2, 16 << 20, 1);
    let of = |count: i32| (0..count).map(|partition| requested(1, partition, 0)).collect::<Vec<_>>();
    let small = open(&mut sessions, 0, of(1));
    let large = open(&mut sessions, 0, of(5));
    let old = limits::FETCH_SESSION_EVICTION_MS;
    assert_eq!(open(&mut sessions, old, of(9)), NO_SESSION, "no session is old enough to evict");
    // Used recently, but old: now size decides.
    poll(&mut sessions, old + 1, small, 1).unwrap();
    poll(&mut sessions, old + 1, large, 1).unwrap();
    assert_eq!(open(&mut sessions, old + 2, of(1)), NO_SESSION, "equal size does not evict");
    let larger = open(&mut sessions, old + 2, of(2));
    assert_ne!(larger, NO_SESSION);
    assert_eq!(poll(&mut sessions, old + 2, small, 2), Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND));
    // A stale session is evicted regardless of size.
    poll(&mut sessions, old * 2, larger, 1).unwrap();
    let tiny = open(&mut sessions, old * 2 + 2, of(1));
    assert_ne!(tiny, NO_SESSION);
    assert_eq!(poll(&mut sessions, old * 2 + 2, large, 2), Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND));
    assert_eq!(sessions.size(), (2, 3));
}

#[test]
fn partitions_are_bounded() {
    let mut sessions = FetchSessions::new(1_000, 16 << 20, 1);
    let of = |count: usize| (0..count).map(|partition| requested(1, partition as i32, 0)).collect::<Vec<_>>();
    assert_eq!(open(&mut sessions, 0, of(limits::FETCH_SESSION_PARTITIONS_MAX + 1)), NO_SESSION);
    let id = open(&mut sessions, 0, of(limits::FETCH_SESSION_PARTITIONS_MAX));
    assert_ne!(id, NO_SESSION);
    let added = sessions.begin(0, request(id, 1), &mut [requested(2, 0, 0)].into(), [].into_iter());
    assert_eq!(added, Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND), "an oversized session is closed");
    assert_eq!(sessions.size(), (0, 0));
}

#[test]
fn large_sessions_leave_memory_for_small_ones() {
    let mut sessions = FetchSessions::new(1_000, 2 * (SESSION_BYTES + 100 * PARTITION_BYTES), 1);
    let of = |count| (0..count).map(|partition| requested(1, partition, 0)).collect::<Vec<_>>();
    let ids = [100, 100, 100, 1].map(|count| open(&mut sessions, 0, of(count)));
    assert_eq!(ids.map(|id| id != NO_SESSION), [true, true, false, true]);

    let grown = sessions.begin(0, request(ids[0], 1), &mut of(200).into(), [].into_iter());
    assert_eq!(grown, Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND));
    assert_eq!(sessions.size(), (2, 101));
}

#[test]
fn principal_with_all_slots_gives_up_half() {
    let mut sessions = FetchSessions::new(4, 16 << 20, 1);
    let mut open_all = |user: &str| {
        let owner = Principal::User(user.into());
        let ids = [(); 5].map(|()| sessions.create(0, &owner, true, &[requested(1, 0, 0)], &[without_records(0)]));
        ids.iter().filter(|id| **id != NO_SESSION).count()
    };
    assert_eq!([open_all("a"), open_all("b"), open_all("a")], [4, 2, 0]);
}

/// One incremental fetch by a well-behaved client.
#[derive(Clone, Debug)]
struct Step {
    /// Partitions to add or to change, with their offsets.
    updates: Vec<(u8, i32, i64)>,
    forgotten: Vec<(u8, i32)>,
    /// High watermarks in the response. 255 means an error, and odd values come with records.
    responses: Vec<u8>,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let partition = (0_u8..3, 0_i32..3);
    let step = (
        prop::collection::vec((0_u8..3, 0_i32..3, 0_i64..100), 0..4),
        prop::collection::vec(partition, 0..3),
        prop::collection::vec(prop_oneof![0_u8..6, Just(255)], 9),
    );
    prop::collection::vec(
        step.prop_map(|(updates, forgotten, responses)| Step { updates, forgotten, responses }),
        1..20,
    )
}

#[derive(Clone, Debug)]
struct ModelPartition {
    requested: FetchPartition,
    last_sent: Option<i64>,
}

proptest! {
    #[test]
    fn sessions_match_list_model(steps in steps()) {
        let mut sessions = FetchSessions::new(4, 16 << 20, 9);
        let mut model = vec![ModelPartition { requested: requested(0, 0, 0), last_sent: Some(0) }];
        let id = open(&mut sessions, 0, vec![requested(0, 0, 0)]);
        for (epoch, step) in (1..).zip(steps) {
            let partitions: Vec<_> = step.updates.iter().map(|(t, p, offset)| requested(*t, *p, *offset)).collect();
            let forgotten: Vec<_> = step.forgotten.iter().map(|(t, p)| (id_key(*t), *p)).collect();
            for new in &partitions {
                match model.iter_mut().find(|known| key(&known.requested) == key(new)) {
                    Some(known) => known.requested = new.clone(),
                    None => model.push(ModelPartition { requested: new.clone(), last_sent: None }),
                }
            }
            model.retain(|known| !forgotten.contains(&key(&known.requested)));

            let mut partitions = FetchPartitions::from(partitions);
            let context = sessions.begin(0, request(id, epoch), &mut partitions, forgotten.into_iter());
            if model.is_empty() {
                prop_assert_eq!(context, Ok(FetchContext::Sessionless));
                prop_assert_eq!(sessions.size(), (0, 0));
                return Ok(());
            }
            let context = context.unwrap();
            let expected: Vec<_> = model.iter().map(|known| known.requested.clone()).collect();
            prop_assert_eq!(&partitions[..], &expected[..]);

            let state: Vec<_> = step.responses.iter().take(model.len()).map(|response| match response {
                255 => PartitionResponseState { error: ErrorCode::NOT_LEADER_OR_FOLLOWER, ..without_records(-1) },
                response => PartitionResponseState { has_records: response % 2 == 1, ..without_records(i64::from(*response)) },
            }).collect();
            let mut send = vec![true; state.len()];
            prop_assert_eq!(sessions.finish(0, &context, &partitions, &state, &mut send), Ok(id));
            let mut served = BTreeSet::new();
            for ((known, state), sent) in model.iter_mut().zip(&state).zip(&send) {
                let is_changed = !state.error.is_none() || state.has_records || known.last_sent != Some(state.offsets.high_watermark.0);
                prop_assert_eq!(*sent, is_changed, "{:?} {:?}", known, state);
                known.last_sent = state.error.is_none().then_some(state.offsets.high_watermark.0);
                if state.has_records || !state.error.is_none() {
                    served.insert(key(&known.requested));
                }
            }
            let (last, first): (Vec<_>, Vec<_>) =
                model.into_iter().partition(|known| served.contains(&key(&known.requested)));
            model = first.into_iter().chain(last).collect();
            prop_assert_eq!(sessions.size(), (1, model.len()));
        }
    }
}
