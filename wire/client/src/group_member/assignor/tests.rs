//! Assignor examples and invariants.

use std::collections::BTreeSet;

use super::*;

fn member(id: &str, topics: &[&str]) -> Member {
    let topics = topics.iter().map(|topic| Arc::from(*topic)).collect();
    Member { id: id.to_owned(), subscription: Subscription { topics, ..Default::default() }, ..Default::default() }
}

fn counts(topics: &[(&str, i32)]) -> PartitionCounts {
    topics.iter().map(|(topic, count)| (Arc::from(*topic), *count)).collect()
}

/// Topics and partitions of each member, as text.
fn render(assigned: &[Partitions]) -> Vec<String> {
    let one = |partitions: &Partitions| {
        let labels: Vec<_> = partitions.iter().map(|(topic, partition)| format!("{topic}{partition}")).collect();
        labels.join(" ")
    };
    assigned.iter().map(one).collect()
}

/// Asserts that every subscribed partition is assigned to exactly one subscriber.
fn check(members: &[Member], counts: &PartitionCounts, assigned: &[Partitions]) {
    let mut seen = BTreeSet::new();
    for (member, partitions) in members.iter().zip(assigned) {
        for (topic, partition) in partitions {
            assert!(member.subscription.topics.contains(topic) && *partition < counts[topic]);
            assert!(seen.insert((topic.clone(), *partition)), "{topic} {partition} has two owners");
        }
    }
    let is_subscribed = |topic: &Arc<str>| members.iter().any(|member| member.subscription.topics.contains(topic));
    let all: usize = counts.iter().filter(|(topic, _)| is_subscribed(topic)).map(|(_, count)| *count as usize).sum();
    assert_eq!(seen.len(), all);
}

/// Runs one rebalance and returns whether a partition was revoked.
fn rebalance(members: &mut [Member], counts: &PartitionCounts, generation: i32) -> bool {
    let assigned = Assignor::CooperativeSticky.assign(members, counts);
    let mut has_revoked = false;
    for (member, assigned) in members.iter_mut().zip(assigned) {
        has_revoked |= !member.subscription.owned.is_subset(&assigned);
        member.subscription.owned = assigned;
        member.subscription.generation = Some(generation);
    }
    has_revoked
}

/// Rebalances until stable and returns the number of moved partitions.
fn converge(members: &mut [Member], counts: &PartitionCounts, generation: &mut i32) -> usize {
    let before: Vec<Partitions> = members.iter().map(|member| member.subscription.owned.clone()).collect();
    for round in 0.. {
        assert!(round < 3, "the assignment does not converge");
        *generation += 1;
        if !rebalance(members, counts, *generation) {
            break;
        }
    }
    let assigned: Vec<Partitions> = members.iter().map(|member| member.subscription.owned.clone()).collect();
    check(members, counts, &assigned);
    before.iter().zip(&assigned).map(|(before, now)| before.difference(now).count()).sum()
}

#[test]
fn range_assignment() {
    let members = [member("b", &["t", "u"]), member("a", &["t", "u"]), member("c", &["t"])];
    let topics = counts(&[("t", 7), ("u", 3)]);
    let assigned = Assignor::Range.assign(&members, &topics);
    check(&members, &topics, &assigned);
    assert_eq!(render(&assigned), ["t3 t4 u2", "t0 t1 t2 u0 u1", "t5 t6"]);
}

#[test]
fn round_robin_assignment() {
    let members = [member("a", &["t", "u"]), member("b", &["u"]), member("c", &["t", "u"])];
    let topics = counts(&[("t", 3), ("u", 4)]);
    let assigned = Assignor::RoundRobin.assign(&members, &topics);
    check(&members, &topics, &assigned);
    assert_eq!(render(&assigned), ["t0 t2 u2", "u0 u3", "t1 u1"]);
}

#[test]
fn static_members_sort_first() {
    let mut members = [member("a", &["t"]), member("z", &["t"]), member("y", &["t"])];
    members[1].instance_id = Some("one".to_owned());
    members[2].instance_id = Some("two".to_owned());
    assert_eq!(render(&Assignor::Range.assign(&members, &counts(&[("t", 3)]))), ["t2", "t0", "t1"]);
}

#[test]
fn empty_inputs() {
    for assignor in Assignor::ALL {
        assert!(assignor.assign(&[], &counts(&[("t", 3)])).is_empty());
        assert_eq!(assignor.assign(&[member("a", &["t"])], &counts(&[])), [Partitions::new()]);
        assert_eq!(assignor.assign(&[member("a", &[])], &counts(&[("t", 3)])), [Partitions::new()]);
        assert_eq!(assignor.name().parse(), Ok(assignor));
    }
}

#[test]
fn sticky_minimizes_movement() {
    let topics = counts(&[("t", 8), ("u", 4)]);
    let mut generation = 0;
    let mut members = vec![member("a", &["t", "u"]), member("b", &["t", "u"]), member("c", &["t", "u"])];
    converge(&mut members, &topics, &mut generation);
    assert!(members.iter().all(|member| member.subscription.owned.len() == 4));
    // A new member takes one partition from each of the others.
    members.push(member("d", &["t", "u"]));
    assert_eq!(converge(&mut members, &topics, &mut generation), 3);
    assert!(members.iter().all(|member| member.subscription.owned.len() == 3));
    // Removing a member moves only its own partitions.
    members.remove(1);
    assert_eq!(converge(&mut members, &topics, &mut generation), 0);
    assert!(members.iter().all(|member| member.subscription.owned.len() == 4));
}

#[test]
fn sticky_revokes_before_reassigning() {
    let topics = counts(&[("t", 4)]);
    let mut members = vec![member("a", &["t"])];
    rebalance(&mut members, &topics, 1);
    members.push(member("b", &["t"]));
    let assigned = Assignor::CooperativeSticky.assign(&members, &topics);
    assert_eq!((assigned[0].len(), assigned[1].len()), (2, 0));
    assert!(rebalance(&mut members, &topics, 2));
    let assigned = Assignor::CooperativeSticky.assign(&members, &topics);
    check(&members, &topics, &assigned);
    assert_eq!((assigned[0].len(), assigned[1].len()), (2, 2));
}

#[test]
fn sticky_resolves_conflicting_claims() {
    let topics = counts(&[("t", 2)]);
    let claim = |id: &str, partitions: &[i32], generation| {
        let mut member = member(id, &["t"]);
        member.subscription.owned = partitions.iter().map(|partition| (Arc::from("t"), *partition)).collect();
        member.subscription.generation = generation;
        member
    };
    let members = [claim("a", &[0], Some(3)), claim("b", &[0, 1], Some(4))];
    let assigned = Assignor::CooperativeSticky.assign(&members, &topics);
    assert_eq!(assigned[0].len(), 0, "a's claim is stale, and b must revoke first");
    assert_eq!(assigned[1].len(), 1);
    // On a tie, either claimant can get the partition immediately.
    let members = [claim("a", &[0], Some(4)), claim("b", &[0], Some(4))];
    let assigned = Assignor::CooperativeSticky.assign(&members, &topics);
    check(&members, &topics, &assigned);
    // Claims to nonexistent partitions are ignored. An unsubscribed owner must still revoke first.
    let mut members = [claim("a", &[7], Some(1)), claim("b", &[0], Some(1))];
    members[1].subscription.topics.clear();
    let assigned = Assignor::CooperativeSticky.assign(&members, &topics);
    assert_eq!(render(&assigned), ["t1", ""]);
}

#[test]
fn sticky_balances_random_subscriptions() {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut random = move |below: u64| rng.u64(..below);
    let names = ["a", "b", "c", "d", "e"];
    for _ in 0..300 {
        let topics = counts(&names.map(|name| (name, random(9) as i32)));
        let mut members: Vec<Member> = (0..=random(6))
            .map(|id| {
                let mut topics = Vec::new();
                for name in names {
                    if random(2) == 0 {
                        topics.push(name);
                    }
                }
                member(&id.to_string(), &topics)
            })
            .collect();
        let mut generation = 0;
        for _ in 0..4 {
            converge(&mut members, &topics, &mut generation);
            for recipient in &members {
                for donor in &members {
                    let can_move =
                        donor.subscription.owned.iter().any(|(topic, _)| recipient.subscription.topics.contains(topic));
                    let more = donor.subscription.owned.len();
                    let less = recipient.subscription.owned.len();
                    assert!(!can_move || more < less + 2, "{members:?}");
                }
            }
            assert_eq!(converge(&mut members, &topics, &mut generation), 0, "a balanced assignment is stable");
            let one = random(members.len() as u64) as usize;
            match random(3) {
                0 if members.len() > 1 => drop(members.remove(one)),
                1 => members.push(member(&format!("new {generation}"), &names)),
                _ => members[one].subscription = member("", &names[..2]).subscription,
            }
        }
    }
}

#[test]
fn sticky_handles_large_groups() {
    let topics = counts(&[("t", 5000), ("u", 5000)]);
    let mut members: Vec<Member> = (0..1000).map(|id| member(&format!("{id:04}"), &["t", "u"])).collect();
    let mut generation = 0;
    converge(&mut members, &topics, &mut generation);
    members.truncate(900);
    assert_eq!(converge(&mut members, &topics, &mut generation), 0);
}
