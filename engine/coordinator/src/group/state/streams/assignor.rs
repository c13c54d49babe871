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

/// The members of one application instance. The *load* of a member is its number of tasks.
#[derive(Default)]
struct Process {
    /// The total load of the members.
    load: usize,
    /// As (load, member).
    members: BTreeSet<(usize, usize)>,
}

/// The least loaded member of a process. Ordered so that the best candidate for a task is the lowest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    load: usize,
    process_load: usize,
    member: usize,
}

impl Process {
    fn candidate(&self) -> Candidate {
        let &(load, member) = self.members.first().expect("a process has members");
        Candidate { load, process_load: self.load, member }
    }
}

/// The targets so far, indexed by load. Members and processes are identified by position.
struct Loads {
    targets: Vec<Vec<Task>>,
    process_of: Vec<usize>,
    processes: Vec<Process>,
    /// One per process.
    candidates: BTreeSet<Candidate>,
}

impl Loads {
    fn new(members: &[Assignee<'_>]) -> Self {
        let mut by_name: BTreeMap<&str, Process> = BTreeMap::new();
        for (index, member) in members.iter().enumerate() {
            by_name.entry(member.process).or_default().members.insert((0, index));
        }
        let processes: Vec<_> = by_name.into_values().collect();

        let mut process_of = vec![0; members.len()];
        for (index, process) in processes.iter().enumerate() {
            for (_, member) in &process.members {
                process_of[*member] = index;
            }
        }

        let candidates = processes.iter().map(Process::candidate).collect();
        Self { targets: vec![Vec::new(); members.len()], process_of, processes, candidates }
    }

    fn of(&self, member: usize) -> usize {
        self.targets[member].len()
    }

    /// Iterates over one member of each process, the least loaded first.
    fn ascending(&self) -> impl Iterator<Item = usize> {
        self.candidates.iter().map(|candidate| candidate.member)
    }

    fn add(&mut self, member: usize, slot: &mut Slot, role: Role) {
        let load = self.of(member);
        let process = &mut self.processes[self.process_of[member]];
        self.candidates.remove(&process.candidate());
        process.load += 1;
        process.members.remove(&(load, member));
        process.members.insert((load + 1, member));
        self.candidates.insert(process.candidate());

        self.targets[member].push(Task { role, id: slot.id.clone() });
        slot.hosts.push(member);
    }
}

/// The reason why a member may have a task's state. Ordered from the most recent state to the least.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Affinity {
    /// Its previous target had the task in this role.
    Assigned(Role),
    /// It has reported this changelog offset.
    Reported(Reverse<i64>),
}

/// Returns the sorted target of each member. `sets` is sorted by subtopology.
pub(super) fn assign(sets: &[TaskSet], members: &[Assignee<'_>], standbys: usize) -> Vec<Vec<Task>> {
    let mut loads = Loads::new(members);
    if !members.is_empty() {
        let mut slots = slots(sets, members);
        assign_active(&mut slots, &mut loads);
        assign_standby(&mut slots, &mut loads, members, standbys);
    }
    for target in &mut loads.targets {
        target.sort_unstable();
    }
    loads.targets
}

/// Returns a slot for each task, sorted by id.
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
        known.extend(it.previous.iter().map(|task| (Affinity::Assigned(task.role), &task.id, member)));
        known.extend(it.offsets.iter().map(|(id, offset)| (Affinity::Reported(Reverse(*offset)), id, member)));
    }
    known.sort_by_key(|(affinity, ..)| *affinity);

    for (affinity, id, member) in known {
        let Ok(at) = slots.binary_search_by(|slot| slot.id.cmp(id)) else { continue };
        if affinity == Affinity::Assigned(Role::Active) {
            slots[at].owner = Some(member);
        } else {
            slots[at].warm.push(member);
        }
    }
    slots
}

/// Offers each task to its former owner, then to the members that have its state, then to the least loaded member.
fn assign_active(slots: &mut [Slot], loads: &mut Loads) {
    // Every member gets `share` tasks, and `spare` members get one more.
    let share = slots.len() / loads.targets.len();
    let mut spare = slots.len() % loads.targets.len();
    let mut offer = |loads: &mut Loads, slot: &mut Slot, member: usize| {
        let load = loads.of(member);
        let has_room = load < share || (load == share && spare > 0);
        if slot.hosts.is_empty() && has_room {
            spare -= usize::from(load == share);
            loads.add(member, slot, Role::Active);
        }
    };

    // In this order, a member that has too many tasks gives up some of each subtopology.
    slots.sort_by_key(|slot| slot.id.partition);
    for slot in &mut *slots {
        if let Some(owner) = slot.owner {
            offer(loads, slot, owner);
        }
    }

    // In this order, the tasks of each subtopology are dealt out evenly.
    slots.sort_by(|a, b| a.id.cmp(&b.id));
    for slot in &mut *slots {
        for member in slot.warm.clone() {
            offer(loads, slot, member);
        }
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
                let chosen = if may_move {
                    let least_loaded = loads.ascending().filter(is_free).take(candidates);
                    former.chain(least_loaded).min_by_key(shared_tags)
                } else {
                    former.find(|it| shared_tags(it) == 0)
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
        members[0].offsets = &offsets[0];
        members[1].offsets = &offsets[1];
        assert_eq!(assign(&sets(&[3]), &members, 0), [2, 1, 0].map(|partition| [task(Role::Active, partition)]));
    }

    #[test]
    fn standbys_are_spread_over_tags() {
        let mut members = members(&[0, 1, 2, 3], &[]);
        for (member, zone) in members.iter_mut().zip(["a", "a", "b", "b"]) {
            member.tags = vec![Some(zone)];
        }
        for zone in assign(&sets(&[8]), &members, 1).chunks(2) {
            assert_eq!(zone.iter().flatten().map(|task| &task.id).collect::<BTreeSet<_>>().len(), 8);
        }
    }
}
