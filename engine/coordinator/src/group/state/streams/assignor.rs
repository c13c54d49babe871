//! The sticky task assignor.
//!
//! Guarantees:
//! - Each task is active on one member, and the members' numbers of active tasks differ by at most one.
//! - Within that balance, an active task stays where it is, or else moves to a member that has its state.
//! - A stateful task has the configured number of standbys if there are enough processes. No process has a task twice.
//!
//! Standbys prefer processes whose tags differ from those of the task's other hosts, then their former member, then the
//! least loaded one.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::tasks::{Role, Task, TaskId};
use super::topology::TaskSet;

/// The number of least loaded processes among which a standby looks for different tags.
pub(super) const TAG_CANDIDATES_MAX: usize = 32;

/// A member as the assignor sees it.
#[derive(Debug, Default)]
pub(super) struct Assignee<'a> {
    pub(super) process: &'a str,
    /// The value of each rack-aware tag.
    pub(super) tags: Vec<Option<&'a str>>,
    pub(super) previous: &'a [Task],
    /// The changelog offsets of its local state.
    pub(super) offsets: &'a [(TaskId, i64)],
}

/// A task and the members that have or had it.
struct Slot {
    id: TaskId,
    is_stateful: bool,
    /// The former active member.
    owner: Option<usize>,
    /// Other members with state: former standbys, then by descending offset.
    warm: Vec<usize>,
    /// The active member, then the standbys.
    hosts: Vec<usize>,
}

/// The targets so far, indexed by load.
struct Loads {
    targets: Vec<Vec<Task>>,
    process_of: Vec<usize>,
    /// For each process, its total load and its members as (load, member).
    processes: Vec<(usize, BTreeSet<(usize, usize)>)>,
    /// The least loaded member of each process, as (its load, the total load of the process, member).
    order: BTreeSet<(usize, usize, usize)>,
}

impl Loads {
    fn new(members: &[Assignee<'_>]) -> Self {
        let mut by_name: BTreeMap<&str, BTreeSet<(usize, usize)>> = BTreeMap::new();
        for (index, member) in members.iter().enumerate() {
            by_name.entry(member.process).or_default().insert((0, index));
        }
        let mut process_of = vec![0; members.len()];
        for (process, members) in by_name.values().enumerate() {
            members.iter().for_each(|(_, member)| process_of[*member] = process);
        }
        let processes: Vec<_> = by_name.into_values().map(|members| (0, members)).collect();
        let order = processes.iter().map(Self::key).collect();
        Self { targets: vec![Vec::new(); members.len()], process_of, processes, order }
    }

    fn key((total, members): &(usize, BTreeSet<(usize, usize)>)) -> (usize, usize, usize) {
        let (load, member) = members.first().expect("a process has members");
        (*load, *total, *member)
    }

    fn of(&self, member: usize) -> usize {
        self.targets[member].len()
    }

    /// Iterates over one member of each process, the least loaded first.
    fn ascending(&self) -> impl Iterator<Item = usize> {
        self.order.iter().map(|(.., member)| *member)
    }

    fn add(&mut self, member: usize, slot: &mut Slot, role: Role) {
        let (load, process) = (self.of(member), &mut self.processes[self.process_of[member]]);
        self.order.remove(&Self::key(process));
        process.0 += 1;
        process.1.remove(&(load, member));
        process.1.insert((load + 1, member));
        self.order.insert(Self::key(process));
        self.targets[member].push(Task { role, id: slot.id.clone() });
        slot.hosts.push(member);
    }
}

/// Returns the sorted target of each member. `sets` is sorted by subtopology.
pub(super) fn assign(sets: &[TaskSet], members: &[Assignee<'_>], standbys: usize) -> Vec<Vec<Task>> {
    let mut loads = Loads::new(members);
    if !members.is_empty() {
        let mut slots = slots(sets, members);
        assign_active(&mut slots, &mut loads);
        assign_standby(&mut slots, &mut loads, members, standbys);
    }
    loads.targets.iter_mut().for_each(|target| target.sort_unstable());
    loads.targets
}

fn slots(sets: &[TaskSet], members: &[Assignee<'_>]) -> Vec<Slot> {
    let mut slots = Vec::new();
    for set in sets {
        slots.extend((0..).take(set.count).map(|partition| Slot {
            id: TaskId { subtopology: Arc::clone(&set.subtopology), partition },
            is_stateful: set.is_stateful,
            owner: None,
            warm: Vec::new(),
            hosts: Vec::new(),
        }));
    }
    let mut known = Vec::new();
    for (member, it) in members.iter().enumerate() {
        known.extend(it.previous.iter().map(|task| ((task.role as u8, Reverse(0)), &task.id, member)));
        known.extend(it.offsets.iter().map(|(id, offset)| ((u8::MAX, Reverse(*offset)), id, member)));
    }
    known.sort_by_key(|(rank, ..)| *rank);
    for ((rank, _), id, member) in known {
        match slots.binary_search_by(|slot| slot.id.cmp(id)) {
            Ok(at) if rank == Role::Active as u8 => slots[at].owner = Some(member),
            Ok(at) => slots[at].warm.push(member),
            Err(_) => {}
        }
    }
    slots
}

fn assign_active(slots: &mut [Slot], loads: &mut Loads) {
    let (share, mut spare) = (slots.len() / loads.targets.len(), slots.len() % loads.targets.len());
    let mut offer = |loads: &mut Loads, slot: &mut Slot, member: usize| {
        let load = loads.of(member);
        if slot.hosts.is_empty() && (load < share || load == share && spare > 0) {
            spare -= usize::from(load == share);
            loads.add(member, slot, Role::Active);
        }
    };
    // In this order, a member that has too many tasks gives up some of each subtopology.
    slots.sort_by_key(|slot| slot.id.partition);
    for slot in &mut *slots {
        slot.owner.into_iter().for_each(|owner| offer(loads, slot, owner));
    }
    // In this order, the tasks of each subtopology are dealt out evenly.
    slots.sort_by(|a, b| a.id.cmp(&b.id));
    for slot in &mut *slots {
        slot.warm.clone().into_iter().for_each(|member| offer(loads, slot, member));
    }
    for slot in slots {
        let member = loads.ascending().next().expect("the group has members");
        offer(loads, slot, member);
        assert_eq!(slot.hosts.len(), 1, "the least loaded member has room");
    }
}

fn assign_standby(slots: &mut [Slot], loads: &mut Loads, members: &[Assignee<'_>], standbys: usize) {
    let standbys = standbys.min(loads.processes.len() - 1);
    let total = slots.len() + standbys * slots.iter().filter(|slot| slot.is_stateful).count();
    let quota = total.div_ceil(members.len());
    let candidates = if members[0].tags.is_empty() { 1 } else { TAG_CANDIDATES_MAX };
    // The first pass keeps standbys in place, before others can take up their members' quotas.
    for may_move in [false, true] {
        for slot in slots.iter_mut().filter(|slot| slot.is_stateful) {
            while slot.hosts.len() <= standbys {
                let is_free =
                    |it: &usize| slot.hosts.iter().all(|host| loads.process_of[*host] != loads.process_of[*it]);
                let shared_tags = |it: &usize| {
                    let pairs = slot.hosts.iter().flat_map(|host| members[*host].tags.iter().zip(&members[*it].tags));
                    pairs.filter(|(a, b)| a == b).count()
                };
                let mut former =
                    slot.owner.iter().chain(&slot.warm).copied().filter(|it| loads.of(*it) < quota && is_free(it));
                let chosen = match may_move {
                    false => former.find(|it| shared_tags(it) == 0),
                    true => former.chain(loads.ascending().filter(is_free).take(candidates)).min_by_key(shared_tags),
                };
                let Some(member) = chosen else { break };
                loads.add(member, slot, Role::Standby);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const PROCESSES: [&str; 4] = ["p", "q", "r", "s"];

    fn sets(counts: &[usize]) -> Vec<TaskSet> {
        let set =
            |(id, count): (&str, &usize)| TaskSet { subtopology: id.into(), count: *count, is_stateful: id != "1" };
        ["0", "1", "2"].into_iter().zip(counts).map(set).collect()
    }

    fn members<'a>(processes: &[usize], previous: &'a [Vec<Task>]) -> Vec<Assignee<'a>> {
        let previous = previous.iter().map(Vec::as_slice).chain(core::iter::repeat(&[][..]));
        let member =
            |(it, previous): (&usize, _)| Assignee { process: PROCESSES[*it], previous, ..Assignee::default() };
        processes.iter().zip(previous).map(member).collect()
    }

    fn active(target: &[Task]) -> BTreeSet<&TaskId> {
        target.iter().filter(|task| task.role == Role::Active).map(|task| &task.id).collect()
    }

    proptest! {
        #[test]
        fn assignments_are_complete_balanced_and_sticky(
            counts in vec(1..12_usize, 1..4),
            processes in vec(0..4_usize, 2..9),
            standbys in 0..3_usize,
        ) {
            let sets = sets(&counts);
            let before = assign(&sets, &members(&processes[..processes.len() - 1], &[]), standbys);
            let after = assign(&sets, &members(&processes, &before), standbys);
            let mut hosts: BTreeMap<&TaskId, BTreeMap<usize, Role>> = BTreeMap::new();
            for (target, process) in after.iter().zip(&processes) {
                for task in target {
                    assert_eq!(hosts.entry(&task.id).or_default().insert(*process, task.role), None);
                }
            }
            assert_eq!(hosts.len(), counts.iter().sum::<usize>());
            let replicas = processes.iter().collect::<BTreeSet<_>>().len().min(1 + standbys);
            for (id, hosts) in &hosts {
                assert_eq!(hosts.values().filter(|role| **role == Role::Active).count(), 1);
                assert_eq!(hosts.len(), if &*id.subtopology == "1" { 1 } else { replicas });
            }
            let share = hosts.len() / processes.len();
            assert!(after.iter().all(|target| (share..=share + 1).contains(&active(target).len())));
            let moved: usize = before.iter().zip(&after).map(|(a, b)| active(a).difference(&active(b)).count()).sum();
            assert_eq!(moved, share, "only the new member's share moves");
        }
    }

    #[test]
    fn tasks_move_to_members_with_state() {
        let task = |role, partition| Task { role, id: TaskId { subtopology: "0".into(), partition } };
        let previous = [vec![], vec![], vec![task(Role::Standby, 0)]];
        let offsets = [[(task(Role::Active, 1).id, 5)], [(task(Role::Active, 1).id, 9)]];
        let mut members = members(&[0, 1, 2], &previous);
        (members[0].offsets, members[1].offsets) = (&offsets[0], &offsets[1]);
        assert_eq!(assign(&sets(&[3]), &members, 0), [2, 1, 0].map(|partition| [task(Role::Active, partition)]));
    }

    #[test]
    fn standbys_are_spread_over_tags() {
        let mut members = members(&[0, 1, 2, 3], &[]);
        members.iter_mut().zip(["a", "a", "b", "b"]).for_each(|(member, zone)| member.tags = vec![Some(zone)]);
        for zone in assign(&sets(&[8]), &members, 1).chunks(2) {
            assert_eq!(zone.iter().flatten().map(|task| &task.id).collect::<BTreeSet<_>>().len(), 8);
        }
    }
}
