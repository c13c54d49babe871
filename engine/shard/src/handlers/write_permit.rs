//! The order of changes: requests that change metadata are decided one after the other.
//!
//! A handler that is about to change metadata looks at [`super::Call::turn`], and answers [`super::Outcome::NotYet`] while
//! changes are under way on which its own might have to build. Who is next is the front's to say.

use alloc::string::ToString;
use core::net::IpAddr;

use bytes::Bytes;
use corelog_replication::controller::Rejection;
use corelog_wire::error_code::ErrorCode;

use super::{Call, deadline_us};
use crate::limits;

/// Whether a request may change metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// It may: everything before it is decided and in force.
    Now,
    /// Others are before it.
    Later,
    /// It may not any more: its time is up, and the client is told so.
    Missed,
}

/// A request that waits for its turn. Nothing of it is done.
#[derive(Debug)]
pub(crate) struct Unstarted {
    pub(crate) frame: Bytes,
    pub(crate) peer: IpAddr,
    /// When it was taken up.
    pub(crate) since_us: u64,
}

impl Call<'_> {
    /// Until when a client waits that is willing to wait so long for topics to be changed.
    pub(super) fn deadline_of_change_us(&self, timeout_ms: i32) -> u64 {
        deadline_us(self.since_us, i64::from(timeout_ms).max(limits::CREATION_WAIT_MS_MIN as i64))
    }
}

/// Why nothing was done for a request that missed its turn.
pub(super) fn missed_turn() -> Rejection {
    let message = "earlier changes are still under way, and nothing was done".to_string();
    Rejection { code: ErrorCode::REQUEST_TIMED_OUT, message }
}
