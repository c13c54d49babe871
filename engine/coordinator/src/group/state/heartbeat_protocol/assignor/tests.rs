//! Properties of the assignors.

use alloc::collections::BTreeSet;

use proptest::collection::vec as vec_of;
use proptest::prelude::*;

use super::*;

type Targets = Vec<Vec<TopicPartition>>;

fn topic(position: usize) -> TopicId {
    TopicId((position as u128 + 1).to_be_bytes())
}

/// Runs an assignor on topics with these partition counts. Each member has a bit mask of its topics.
fn assign(assignor: fn(&Problem<'_>) -> Targets, counts: &[usize], masks: &[u8], previous: &Targets) -> Targets {
    let subscription = Arc::default();
    let assignee = |at| Assignee {
        subscription: &subscription,
        instance_id: None,
        previous: previous.get(at).map_or(&[][..], Vec::as_slice),
    };
    let class = |mask: u8| {
        let topics = (0..counts.len()).filter(|topic| mask >> topic & 1 == 1).collect();
        SubscriptionClass { topics, members: (0..masks.len()).filter(|member| masks[*member] == mask).collect() }
    };
    let classes: Vec<_> = masks.iter().copied().collect::<BTreeSet<_>>().into_iter().map(class).collect();
    let topics = counts.iter().enumerate().map(|(at, count)| (topic(at), *count));
    assignor(&Problem::new((0..masks.len()).map(assignee).collect(), topics, &classes))
}

/// Returns the members of each subscribed partition with its topic, and checks that nothing else is assigned.
fn holders(counts: &[usize], masks: &[u8], targets: &Targets) -> Vec<(usize, Vec<usize>)> {
    assert!(targets.iter().all(|target| target.is_sorted_by(|a, b| a < b)));
    let subscribed = (0..counts.len()).filter(|at| masks.iter().any(|mask| mask >> at & 1 == 1));
    let partitions = subscribed
        .flat_map(|at| (0..counts[at] as i32).map(move |index| (at, TopicPartition { topic: topic(at), index })));
    let holders: Vec<(_, Vec<_>)> = partitions
        .map(|(at, it)| (at, (0..masks.len()).filter(|member| targets[*member].contains(&it)).collect()))
        .collect();
    assert_eq!(holders.iter().map(|(_, it)| it.len()).sum::<usize>(), targets.iter().map(Vec::len).sum::<usize>());
    assert!(holders.iter().all(|(at, members)| members.iter().all(|member| masks[*member] >> at & 1 == 1)));
    holders
}

fn moved(before: &Targets, after: &Targets) -> usize {
    before.iter().zip(after).map(|(old, new)| old.iter().filter(|it| !new.contains(it)).count()).sum()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn every_subscribed_partition_is_assigned(steps in vec_of((vec_of(0..9_usize, 4), vec_of(0..16_u8, 1..9)), 3)) {
        let mut uniform = Targets::new();
        let mut simple = Targets::new();
        for (counts, masks) in &steps {
            uniform = assign(|it| it.uniform(), counts, masks, &uniform);
            for (at, owners) in holders(counts, masks, &uniform) {
                prop_assert_eq!(owners.len(), 1);
                let mut subscribers = (0..masks.len()).filter(|member| masks[*member] >> at & 1 == 1);
                prop_assert!(subscribers.all(|other| uniform[other].len() + 1 >= uniform[owners[0]].len()));
            }
            prop_assert_eq!(&assign(|it| it.uniform(), counts, masks, &uniform), &uniform);
            let range = assign(|it| it.range(), counts, masks, &uniform);
            prop_assert!(holders(counts, masks, &range).iter().all(|(_, owners)| owners.len() == 1));
            simple = assign(|it| it.simple(), counts, masks, &simple);
            prop_assert!(holders(counts, masks, &simple).iter().all(|(_, owners)| !owners.is_empty()));
            let has_partitions = |mask: u8| (0..counts.len()).any(|at| mask >> at & 1 == 1 && counts[at] > 0);
            prop_assert!(masks.iter().zip(&simple).all(|(mask, target)| has_partitions(*mask) != target.is_empty()));
        }
    }

    #[test]
    fn simple_shares_partitions_evenly(partitions in 1..6_usize, sizes in vec_of(1..20_usize, 3)) {
        let mut targets = Targets::new();
        for size in sizes {
            let masks = vec![1; size];
            targets = assign(|it| it.simple(), &[partitions], &masks, &targets);
            let even = (size / partitions).max(1)..=size.div_ceil(partitions);
            prop_assert!(holders(&[partitions], &masks, &targets).iter().all(|(_, it)| even.contains(&it.len())));
        }
    }
}

#[test]
fn uniform_moves_only_the_partitions_of_a_new_or_departed_member() {
    let before = assign(|it| it.uniform(), &[6_000, 4_000], &[3; 999], &Targets::new());
    let grown = assign(|it| it.uniform(), &[6_000, 4_000], &[3; 1_000], &before);
    assert!(grown.iter().all(|target| target.len() == 10));
    assert_eq!(moved(&before, &grown), 10);
    let shrunk = assign(|it| it.uniform(), &[6_000, 4_000], &[3; 999], &grown);
    assert_eq!(moved(&grown, &shrunk), 0);
}

#[test]
fn range_co_partitions_topics() {
    let targets = assign(|it| it.range(), &[5, 5], &[3, 3], &Targets::new());
    let indexes: Vec<Vec<_>> = targets.iter().map(|target| target.iter().map(|it| it.index).collect()).collect();
    assert_eq!(indexes, [vec![0, 1, 2, 0, 1, 2], vec![3, 4, 3, 4]]);
}
