//! The controller mutation quota (KIP-599), as it applies to one request that creates or deletes partitions.

use corelog_metadata::controller::Rejection;
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::ReplyTo;
use crate::quota::Client;

/// Charges the topics of a request to its client's quota.
pub(super) struct MutationQuota {
    client: Client,
    /// Whether the client understands a rejection. Older versions are only throttled.
    is_strict: bool,
    /// The longest throttle time so far.
    pub(super) throttle_ms: u32,
}

impl MutationQuota {
    /// `first_with_throttling` is the first version of the API that supports `THROTTLING_QUOTA_EXCEEDED`.
    pub(super) fn new(to: &ReplyTo, first_with_throttling: i16) -> Self {
        Self { client: to.client, is_strict: to.version >= first_with_throttling, throttle_ms: 0 }
    }

    /// Charges the creation or deletion of `partitions`.
    ///
    /// # Errors
    /// `THROTTLING_QUOTA_EXCEEDED` if the quota is exhausted and the request's version supports that error.
    pub(super) fn charge(&mut self, cx: &mut Context<'_>, partitions: usize) -> Result<(), Rejection> {
        let charge = cx.quotas.charge_mutations(self.client, partitions, self.is_strict, cx.now.monotonic);
        self.throttle_ms = self.throttle_ms.max(charge.throttle_ms);

        if charge.rejected {
            let message = "The throttling quota has been exceeded.".into();
            return Err(Rejection { code: ErrorCode::THROTTLING_QUOTA_EXCEEDED, message });
        }
        Ok(())
    }

    /// Returns the value of the response's field.
    pub(super) fn throttle_time_ms(&self) -> i32 {
        i32::try_from(self.throttle_ms).unwrap_or(i32::MAX)
    }
}
