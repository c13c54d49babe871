//! Computes target assignments and moves members towards them.
//!
//! A member first gives up the units that are not in its target, in its old epoch. Once it has confirmed that, it gets
//! the assignment epoch, and each unit of its target as soon as no other member claims it.
//!
//! A unit that stays with its member in another role changes that role within one assignment, as in Kafka 4.4.0. Kafka
//! Streams closes a task that is missing from an assignment, and must then restore its in-memory stores.

use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::types::Micros;

use super::records::RecordKey;
use super::{Current, GroupContext, HeartbeatGroup, Member, MemberId, MemberState, Protocol, epoch_of};

/// An assignment that costs more than this many budget units is followed by a pause of [`PAUSE_PER_UNIT`] for each,
/// even if the assignment interval is shorter.
const UNPACED_COST_MAX: usize = 2_000;
const PAUSE_PER_UNIT: Micros = Micros(4);

/// Sorted units, each with the member epoch in which it was assigned.
type HeldUnits<P> = Vec<(<P as Protocol>::Unit, i32)>;

impl<P: Protocol> HeartbeatGroup<P> {
    /// Computes the target assignment if it is out of date, the assignment interval has passed and the event loop
    /// iteration has time for it.
    pub(super) fn assign_if_due(&mut self, gx: &mut GroupContext<'_>) {
        let now = gx.cx.now;
        let interval = Micros::from_millis(P::timing(gx.config).assignment_interval_ms.unsigned_abs().into());
        let is_early = self.last_assignment.is_some_and(|(at, cost)| {
            let pause = Micros(cost.saturating_sub(UNPACED_COST_MAX) as u64 * PAUSE_PER_UNIT.0);
            now.monotonic < at.saturating_add(interval.max(pause))
        });
        if self.epoch <= self.assignment_epoch || is_early || *gx.budget == 0 {
            return;
        }

        // An assignment cannot be interrupted. It gets a budget without limit, which measures its cost.
        let mut left = usize::MAX;
        let targets = P::assign(self, &mut GroupContext { budget: &mut left, actions: gx.actions, ..*gx });
        let cost = usize::MAX - left;
        *gx.budget = gx.budget.saturating_sub(cost);
        let Some(targets) = targets else { return };

        assert_eq!(targets.len(), self.members.len(), "the assignor returns a target for each member");
        self.target_units = targets.iter().map(Vec::len).sum();
        for ((id, member), target) in self.members.iter_mut().zip(targets) {
            if member.target != target {
                member.target = target;
                self.dirty.insert(RecordKey::Target(Arc::clone(id)));
            }
        }

        self.assignment_epoch = self.epoch;
        self.assigned_at_ms = now.wall_ms;
        self.last_assignment = Some((now.monotonic, cost));
        self.dirty.insert(RecordKey::TargetEpoch);
        let epoch = self.epoch;
        let size = self.members.len();
        self.log(format_args!("has a target assignment for epoch {epoch} with {size} members"));
    }

    /// Moves a member one step towards its target. `owned` is `None` if the member reported no change. Returns whether
    /// its assigned units changed.
    pub(super) fn reconcile(&mut self, gx: &GroupContext<'_>, id: &MemberId, owned: Option<&[P::Unit]>) -> bool {
        let epoch = self.assignment_epoch;
        if self.members[id].is_reconciled(epoch) {
            return false;
        }

        let old = self.update(id, |protocol, member| {
            let next = next_step(protocol, member, epoch, owned);
            member.is_target_trimmed = false;
            core::mem::replace(&mut member.current, next)
        });

        let current = &self.members[id].current;
        let is_revoking = current.state == MemberState::Unrevoked;
        let continues_revocation = current.revoking.iter().any(|(unit, _)| epoch_of(&old.revoking, unit).is_some());
        if !continues_revocation {
            // Each revocation gets the full rebalance timeout.
            self.set_rebalancing(gx, id, false);
        }
        self.set_rebalancing(gx, id, is_revoking);

        let current = &self.members[id].current;
        if *current != old {
            self.dirty.insert(RecordKey::Current(Arc::clone(id)));
        }
        current.assigned != old.assigned
    }

    /// Revokes from all claimants the units that have several. These can come from a classic group, or from a write
    /// that was too large for one batch and was cut short.
    pub(crate) fn revoke_conflicts(&mut self) {
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            let has_conflict = self.update(&id, |protocol, Member { current, profile, .. }| {
                let before = current.revoking.len();
                let is_contested = |(unit, _): &mut (P::Unit, i32)| !protocol.is_available(unit, &profile.details);
                current.revoking.extend(current.assigned.extract_if(.., is_contested));
                let has_conflict = current.revoking.len() > before;
                if has_conflict {
                    current.revoking.sort_unstable();
                    current.state = MemberState::Unrevoked;
                }
                has_conflict
            });
            if has_conflict {
                self.dirty.insert(RecordKey::Current(id));
            }
        }
    }
}

/// Returns a member's next assignment on the way to its target of assignment epoch `epoch`.
fn next_step<P: Protocol>(protocol: &P, member: &Member<P>, epoch: i32, owned: Option<&[P::Unit]>) -> Current<P::Unit> {
    let Member { current, target, profile, .. } = member;
    let is_unconfirmed = is_in_use::<P>(&current.revoking, &current.assigned, owned);
    if is_unconfirmed && !member.is_target_trimmed {
        return current.clone();
    }

    // The member stays in its epoch until it has given up everything outside its target.
    let (kept, mut revoking) = split_assignment(protocol, member);
    if is_unconfirmed || is_in_use::<P>(&revoking, &kept, owned) {
        if is_unconfirmed {
            revoking.extend(current.revoking.iter().cloned());
            revoking.sort_unstable();
        }
        let epoch = current.epoch;
        return Current { epoch, previous_epoch: epoch, state: MemberState::Unrevoked, assigned: kept, revoking };
    }

    // It then gets the units of its target that no other member claims.
    let mut assigned = Vec::new();
    for unit in target {
        if let Some(since) = epoch_of(&kept, unit) {
            assigned.push((unit.clone(), since));
        } else if protocol.is_available(unit, &profile.details) {
            assigned.push((unit.clone(), epoch));
        }
    }
    let state = if assigned.len() == target.len() { MemberState::Stable } else { MemberState::Unreleased };

    // A replica stays for as long as its promotion has to wait.
    let is_waiting =
        |unit: &P::Unit| P::in_other_role(unit, target).is_some_and(|it| epoch_of(&assigned, it).is_none());
    let waiting: Vec<_> =
        kept.into_iter().filter(|(unit, _)| epoch_of(&assigned, unit).is_none() && is_waiting(unit)).collect();
    assigned.extend(waiting);
    assigned.sort_unstable();

    let previous_epoch = if epoch == current.epoch { current.previous_epoch } else { current.epoch };
    Current { epoch, previous_epoch, state, assigned, revoking: Vec::new() }
}

/// Returns the units that a member holds while it revokes, and those that it must revoke.
fn split_assignment<P: Protocol>(protocol: &P, member: &Member<P>) -> (HeldUnits<P>, HeldUnits<P>) {
    let Member { current, target, profile, .. } = member;
    let mut kept = Vec::new();
    let mut revoking = Vec::new();
    for held @ (unit, _) in &current.assigned {
        let successor = P::in_other_role(unit, target);
        let awaits_promotion = P::is_replica(unit) && successor.is_some();
        if awaits_promotion || target.binary_search(unit).is_ok() {
            kept.push(held.clone());
            continue;
        }

        // A demoted unit is revoked like any other, because its next owner waits for the confirmation.
        revoking.push(held.clone());
        if let Some(replica) = successor.filter(|it| protocol.is_available(it, &profile.details)) {
            kept.push((replica.clone(), current.epoch));
        }
    }

    kept.sort_unstable();
    (kept, revoking)
}

/// Returns whether a member that reports `owned` and may keep `kept` still uses any unit of `revoking`.
fn is_in_use<P: Protocol>(revoking: &[(P::Unit, i32)], kept: &[(P::Unit, i32)], owned: Option<&[P::Unit]>) -> bool {
    if !P::REVOKES {
        return false;
    }
    // A member that reports no change may still be using anything that it was given.
    let Some(owned) = owned else { return !revoking.is_empty() };

    revoking.iter().any(|(unit, _)| {
        let has_missed_promotion = P::in_other_role(unit, owned).is_some_and(|it| epoch_of(kept, it).is_none());
        has_missed_promotion || owned.binary_search(unit).is_ok()
    })
}
