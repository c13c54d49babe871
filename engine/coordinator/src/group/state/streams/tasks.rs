//! Tasks as the unit of assignment, and their conversion from and to Kafka's lists per role and subtopology.

use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_wire::api::streams_group_heartbeat::TaskIds;
use corelog_wire::array::Array;

use crate::group::state::heartbeat_protocol::partitions::sorted;

/// The work on one partition index of a subtopology's inputs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId {
    /// The id of the subtopology.
    pub subtopology: Arc<str>,
    /// The partition index in each of its inputs.
    pub partition: i32,
}

/// The role in which a member holds a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    /// Processes the input.
    Active,
    /// Replicates the state.
    Standby,
    /// Restores the state in order to become active. The sticky assignor does not use this role.
    Warmup,
}

/// The roles in the order of Kafka's fields.
pub(crate) const ROLES: [Role; 3] = [Role::Active, Role::Standby, Role::Warmup];

/// A task in a role.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Task {
    pub(crate) role: Role,
    pub(crate) id: TaskId,
}

/// Partition indexes by subtopology: of the active, the standby and the warm-up tasks.
#[derive(Debug, Default)]
pub struct ByRole(pub(crate) [Vec<(Arc<str>, Vec<i32>)>; 3]);

impl ByRole {
    /// Groups sorted tasks.
    pub fn new<'a>(tasks: impl IntoIterator<Item = &'a Task>) -> Self {
        let mut grouped = Self::default();
        for Task { role, id } in tasks {
            let list = &mut grouped.0[*role as usize];
            match list.last_mut() {
                Some((subtopology, partitions)) if *subtopology == id.subtopology => partitions.push(id.partition),
                _ => list.push((Arc::clone(&id.subtopology), [id.partition].into())),
            }
        }
        grouped
    }

    /// Returns the lists in the form of responses and records.
    pub fn to_wire(&self) -> [Vec<TaskIds<'_>>; 3] {
        self.0.each_ref().map(|list| {
            list.iter().map(|(id, partitions)| TaskIds { subtopology_id: id, partitions: partitions.into() }).collect()
        })
    }

    /// Estimates the bytes that the lists need in a response.
    pub fn size(&self) -> usize {
        self.0.iter().flatten().map(|(id, partitions)| 128 + id.len() + 8 * partitions.len()).sum()
    }
}

/// Iterates over the tasks of one subtopology.
pub(super) fn tasks_of<'a>(
    role: Role,
    subtopology: &str,
    partitions: Array<'a, i32>,
) -> impl Iterator<Item = Task> + use<'a> {
    let subtopology: Arc<str> = subtopology.into();
    partitions
        .iter()
        .map(move |partition| Task { role, id: TaskId { subtopology: Arc::clone(&subtopology), partition } })
}

/// Returns the distinct tasks of the active, standby and warm-up lists, sorted.
pub fn from_wire<'a>(lists: [Array<'a, TaskIds<'a>>; 3]) -> Vec<Task> {
    let mut tasks = Vec::new();
    for (role, list) in ROLES.into_iter().zip(lists) {
        for ids in list {
            tasks.extend(tasks_of(role, ids.subtopology_id, ids.partitions));
        }
    }
    sorted(tasks)
}
