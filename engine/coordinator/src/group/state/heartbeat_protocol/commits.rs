//! Validates the members that commit or fetch offsets.

use corelog_wire::error_code::ErrorCode;

use super::{HeartbeatGroup, Protocol};
use crate::group::requests::Committer;

impl<P: Protocol> HeartbeatGroup<P> {
    /// Validates the sender of an offset commit. `units` has the unit of each partition, if there is one. An earlier
    /// epoch is accepted for units that the member has held since then (KIP-1251).
    pub(crate) fn check_commit(
        &self,
        committer: &Committer<'_>,
        mut units: impl Iterator<Item = Option<P::Unit>>,
    ) -> Result<(), ErrorCode> {
        let Committer { member_id, instance_id, generation: epoch, producer, .. } = *committer;
        let is_anonymous = member_id.is_empty() && instance_id.is_none();
        // An admin client or a consumer with manual assignment, or a TxnOffsetCommit without member fields (KIP-447).
        if epoch < 0 && (self.members().is_empty() || (producer.is_some() && is_anonymous)) {
            return Ok(());
        }

        let (_, member) = self.find(member_id, None)?;
        let is_classic = P::is_classic(&member.profile.details);
        if !is_classic && producer.is_none() && !committer.knows_member_epochs() {
            return Err(ErrorCode::UNSUPPORTED_VERSION);
        }

        let was_held =
            |unit: Option<P::Unit>| unit.and_then(|it| member.current.held_since(&it)).is_some_and(|it| it <= epoch);
        if epoch == member.current.epoch || (epoch < member.current.epoch && units.all(was_held)) {
            return Ok(());
        }
        Err(stale_epoch_error(is_classic || !committer.knows_member_epochs()))
    }

    /// Validates the sender of an OffsetFetch request. A member needs its exact epoch.
    pub(crate) fn check_fetch(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        if member_id.is_none() && epoch < 0 {
            return Ok(());
        }
        let (_, member) = self.find(member_id.unwrap_or_default(), None)?;
        if epoch != member.current.epoch {
            return Err(stale_epoch_error(P::is_classic(&member.profile.details)));
        }
        Ok(())
    }
}

fn stale_epoch_error(is_classic: bool) -> ErrorCode {
    if is_classic { ErrorCode::ILLEGAL_GENERATION } else { ErrorCode::STALE_MEMBER_EPOCH }
}
