//! Delayed operations: requests that wait in the purgatory.
//!
//! An operation implements [`DelayedOperation`], plus [`TryComplete`] for each event it waits for. The
//! `delayed_operations!` table generates the [`Delayed`] enum, which dispatches to them without boxing.
//!
//! Omissions fail to compile: registering for an event with [`Wait`] requires the `TryComplete` implementation, and the
//! implementation and the table entry require each other.

use alloc::string::String;
use alloc::vec::Vec;
use core::marker::PhantomData;

use corelog_base::limits;
use corelog_base::types::{Instant, ShardId};
use corelog_coordinator::group::state::classic::{JoinResponse, SyncResponse};
use corelog_coordinator::share;
use corelog_coordinator::transaction::TransactionOutcome;
use corelog_metadata::controller::Rejection;
use corelog_metadata::quorum::ProposalId;
use corelog_partition::rpc::CallOutput;
use corelog_partition::{AckPoint, Fetched, FoundOffset, PartitionId, ReadId};
use corelog_wire::error_code::ErrorCode;

use super::response::Frame;
use super::{Delayed, Env, HandlerResult, Services, SubResponse};
use crate::context::Context;
use crate::fetch_session::FetchPartition;
use crate::fetch_watches::Change;

/// A request that cannot complete immediately. Ends with exactly one of `on_complete` and `on_cancel`.
pub(crate) trait DelayedOperation: Sized {
    /// Builds the result, after the operation has completed or expired.
    fn on_complete(self, services: &mut Services, cx: &mut Context<'_>) -> HandlerResult;

    /// Releases resources when the result is no longer wanted.
    fn on_cancel(self, _: &mut Env<'_>) {}

    /// Lets the operation read records. Called whenever its response would be the next to be sent.
    fn poll_read(&mut self, _: &mut Env<'_>, _: ReadBudget) -> ReadStatus {
        ReadStatus::Idle
    }

    /// Returns the record bytes that the operation holds. They are charged to the read memory.
    fn held_bytes(&self) -> usize {
        0
    }
}

/// The reaction of a delayed operation to the event `E`.
pub(crate) trait TryComplete<E>: DelayedOperation + Routed<E> {
    fn try_complete(&mut self, env: &mut Env<'_>, event: E) -> Status;
}

/// Marks that the table routes `E` to the operation. Implemented only by the table.
#[diagnostic::on_unimplemented(message = "add `{E}` to the entry for `{Self}` in `delayed_operations!`")]
pub(crate) trait Routed<E> {}

/// An operation that merges results from other shards. Implemented only by the table.
pub(crate) trait Gather {
    type Results;

    /// Wraps the results of a sub-request for its origin.
    fn sub_response(results: Self::Results) -> SubResponse;
}

/// The state of an operation after an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Pending,
    /// The long poll is over: drop the deadline and the watches, and call [`DelayedOperation::poll_read`].
    ReadyToRead,
    /// Call [`DelayedOperation::poll_read`]. An operation whose deadline has passed may set a new one.
    Poll(Option<Instant>),
    Complete,
}

impl Status {
    pub(crate) fn complete_if(is_complete: bool) -> Self {
        if is_complete { Self::Complete } else { Self::Pending }
    }
}

/// The state of the shard's read memory and of the operation's connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadBudget {
    pub(crate) used_bytes: usize,
    /// Soft limit. Connections without unsent responses may make small reads up to twice this.
    pub(crate) limit_bytes: usize,
    /// The connection has unsent responses in memory.
    pub(crate) is_sending: bool,
    /// The client has already sent its next fetch, so it may not be reading. It is held to the soft limit.
    pub(crate) is_pipelining: bool,
    /// The connection has an unsent zero-copy response.
    pub(crate) is_splicing: bool,
}

impl ReadBudget {
    /// Returns the memory below the soft limit that is not in use.
    pub(crate) fn free_bytes(self) -> usize {
        self.limit_bytes.saturating_sub(self.used_bytes)
    }

    /// Returns a fraction of the free memory, so that a few slow consumers cannot take all of it.
    pub(crate) fn fair_bytes(self) -> usize {
        (self.free_bytes() / limits::READ_MEMORY_DIVISOR).max(limits::SMALL_READ_BYTES)
    }

    /// Returns how much an operation may read, or `None` if it must wait for memory.
    ///
    /// `has_records` is whether its request already holds records, on any shard.
    pub(crate) fn grant(self, has_records: bool) -> Option<usize> {
        if self.used_bytes < self.limit_bytes {
            Some(self.fair_bytes())
        } else if !self.is_sending && !self.is_pipelining && self.used_bytes < self.limit_bytes.saturating_mul(2) {
            // Stalled consumers must not starve the others.
            Some(limits::SMALL_READ_BYTES)
        } else if !self.is_sending && has_records {
            // Those records are released only by responding, so waiting could deadlock.
            Some(0)
        } else {
            None
        }
    }
}

/// The result of [`DelayedOperation::poll_read`].
#[derive(Debug)]
pub(crate) enum ReadStatus {
    /// No read was started.
    Idle,
    /// Poll again when read memory is released.
    NeedsMemory,
    /// Waits for other shards, until the deadline, and for disk reads, each with its entry index and maximum size.
    Started {
        reads: Vec<(ReadId, usize, usize)>,
        deadline: Option<Instant>,
    },
    Complete,
}

/// The deadline passed.
pub(crate) struct Expired;
/// The operation's appends reached the required durability.
pub(crate) struct Acknowledged;
/// A metadata proposal was applied on all shards, or rejected.
pub(crate) struct ProposalResult(pub(crate) ProposalId, pub(crate) Result<(), Rejection>);
/// A shard responded to its sub-request.
pub(crate) struct Gathered<T: Gather>(pub(crate) ShardId, pub(crate) T::Results);
/// The timestamp lookup for the entry with this index finished.
pub(crate) struct LookupDone(pub(crate) usize, pub(crate) Result<Option<FoundOffset>, ErrorCode>);
/// The engine loaded new key stores and trust stores, or failed with this message.
pub(crate) struct TlsChecked(pub(crate) Result<(), String>);
/// The join phase of a rebalance ended.
pub(crate) struct GroupJoined(pub(crate) JoinResponse);
/// The sync phase of a rebalance ended.
pub(crate) struct GroupSynced(pub(crate) SyncResponse);
/// The coordinator's write for the entry with this index became durable or failed.
pub(crate) struct GroupWritten(pub(crate) usize, pub(crate) Result<(), ErrorCode>);
/// The transaction coordinator finished the operation.
pub(crate) struct TransactionChanged(pub(crate) TransactionOutcome);
/// The call for the entry with this index returned.
pub(crate) struct CallCompleted(pub(crate) usize, pub(crate) ErrorCode);
/// Like [`CallCompleted`], with the output.
pub(crate) struct CallReturned(pub(crate) usize, pub(crate) ErrorCode, pub(crate) Option<CallOutput>);
/// A shard sent a message about its share partitions.
pub(crate) struct ShareReplied(pub(crate) ShardId, pub(crate) share::Reply);
/// The high watermark or log start offset may have advanced for the entry with this index.
pub(crate) struct NewRecords(pub(crate) usize);
/// The partition of the fetch's entry with this index changed.
pub(crate) struct PartitionChanged(pub(crate) usize, pub(crate) Change);
/// An idle partition of the fetch's session changed.
pub(crate) struct PartitionActivated(pub(crate) FetchPartition, pub(crate) Change);
/// A partition was removed or changed its role, a fetch lost its session, memory is short, or shutdown began.
pub(crate) struct Interrupted;
/// A shard started reading from disk for its sub-fetch.
pub(crate) struct RemoteReading(pub(crate) ShardId);
/// A shard has no read memory for its sub-fetch.
pub(crate) struct RemoteBlocked(pub(crate) ShardId);
/// The origin of a sub-fetch holds records until the sub-fetch responds.
pub(crate) struct OriginHasRecords;

/// The disk read for entry `index` finished.
pub(crate) struct ReadDone {
    pub(crate) index: usize,
    pub(crate) result: Result<Fetched, ErrorCode>,
}

/// Any event for a delayed operation.
pub(crate) enum Trigger {
    Expired(Expired),
    Acknowledged(Acknowledged),
    ProposalResult(ProposalResult),
    Gathered(ShardId, SubResponse),
    LookupDone(LookupDone),
    TlsChecked(TlsChecked),
    GroupJoined(GroupJoined),
    GroupSynced(GroupSynced),
    GroupWritten(GroupWritten),
    TransactionChanged(TransactionChanged),
    CallCompleted(CallCompleted),
    CallReturned(CallReturned),
    ShareReplied(ShareReplied),
    NewRecords(NewRecords),
    Interrupted(Interrupted),
    RemoteReading(RemoteReading),
    RemoteBlocked(RemoteBlocked),
    OriginHasRecords(OriginHasRecords),
    PartitionChanged(PartitionChanged),
    PartitionActivated(PartitionActivated),
    ReadDone(ReadDone),
}

/// The events that an operation waits for. Built with [`Wait`].
#[derive(Debug, Default)]
pub(crate) struct Registrations {
    /// On the monotonic clock.
    pub(crate) deadline: Option<Instant>,
    pub(crate) ack: Option<AckPoint>,
    /// Partitions to watch, each with its entry index in the request.
    pub(crate) partitions: Vec<(PartitionId, usize)>,
    /// Timestamp lookups, each with its entry index in the request.
    pub(crate) lookups: Vec<(ReadId, usize)>,
    pub(crate) proposals: Vec<ProposalId>,
    /// Shards to send the request to.
    pub(crate) shards: Vec<ShardId>,
    /// Approximate bytes held while waiting.
    pub(crate) weight: usize,
}

/// Builds [`Registrations`], allowing only the events that `T` handles.
pub(crate) struct Wait<T>(Registrations, PhantomData<T>);

macro_rules! registrations {
    ($($field:ident: $type:ty where T: [$($bound:tt)*];)*) => {$(
        pub(crate) fn $field(mut self, $field: $type) -> Self where T: $($bound)* {
            self.0.$field = $field;
            self
        }
    )*};
}

impl<T: Into<Delayed>> Wait<T> {
    /// `weight` is the approximate number of bytes that the operation holds.
    pub(crate) fn new(weight: usize) -> Self {
        Self(Registrations { weight, ..Registrations::default() }, PhantomData)
    }

    registrations! {
        deadline: Option<Instant> where T: [TryComplete<Expired>];
        ack: Option<AckPoint> where T: [TryComplete<Acknowledged>];
        partitions: Vec<(PartitionId, usize)> where T: [TryComplete<NewRecords> + TryComplete<Interrupted>];
        lookups: Vec<(ReadId, usize)> where T: [TryComplete<LookupDone>];
        proposals: Vec<ProposalId> where T: [TryComplete<ProposalResult>];
        shards: Vec<ShardId> where T: [Gather + TryComplete<Gathered<T>>];
    }

    #[inline]
    pub(crate) fn delay(self, operation: T) -> HandlerResult {
        HandlerResult::Delay(operation.into(), self.0)
    }
}

/// A request that another shard handles entirely.
#[derive(Debug, Default)]
pub(crate) struct Forwarded(Option<Frame>);

impl DelayedOperation for Forwarded {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        HandlerResult::Respond(self.0.expect("set before completion"))
    }
}

impl TryComplete<Gathered<Self>> for Forwarded {
    fn try_complete(&mut self, _: &mut Env<'_>, Gathered(_, response): Gathered<Self>) -> Status {
        self.0 = Some(response);
        Status::Complete
    }
}

/// Generates [`Delayed`] and [`SubResponse`] from entries of the form `Name(Type): [events] gathers Results;`.
macro_rules! delayed_operations {
    ($($name:ident($type:ty): [$($event:ident),*] $(gathers $results:ty)?;)*) => {
        /// Any delayed operation.
        #[derive(Debug)]
        #[allow(clippy::large_enum_variant, reason = "boxing would allocate for every Produce and Fetch")]
        pub(crate) enum Delayed {
            $($name($type),)*
        }

        /// The results of a sub-request, most of them paired with their entry index in the request.
        #[derive(Debug)]
        pub(crate) enum SubResponse {
            $($($name($results),)?)*
        }

        impl Delayed {
            /// Delivers an event. Broadcast and stale events that the operation does not wait for are ignored.
            #[inline]
            pub(crate) fn try_complete(&mut self, env: &mut Env<'_>, trigger: Trigger) -> Status {
                match self {$(
                    Self::$name(operation) => match trigger {
                        $(Trigger::$event(event) => operation.try_complete(env, event),)*
                        $(Trigger::Gathered(from, SubResponse::$name(results)) => {
                            let results: $results = results;
                            operation.try_complete(env, Gathered::<$type>(from, results))
                        })?
                        _ => Status::Pending,
                    },
                )*}
            }
        }

        impl DelayedOperation for Delayed {
            #[inline]
            fn on_complete(self, services: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
                match self { $(Self::$name(operation) => operation.on_complete(services, cx),)* }
            }

            fn on_cancel(self, env: &mut Env<'_>) {
                match self { $(Self::$name(operation) => operation.on_cancel(env),)* }
            }

            #[inline]
            fn poll_read(&mut self, env: &mut Env<'_>, budget: ReadBudget) -> ReadStatus {
                match self { $(Self::$name(operation) => operation.poll_read(env, budget),)* }
            }

            #[inline]
            fn held_bytes(&self) -> usize {
                match self { $(Self::$name(operation) => operation.held_bytes(),)* }
            }
        }

        $(
            impl From<$type> for Delayed {
                fn from(operation: $type) -> Self {
                    Self::$name(operation)
                }
            }
            $(impl Routed<delayed::$event> for $type {})*
            $(
                impl Routed<Gathered<Self>> for $type {}
                impl Gather for $type {
                    type Results = $results;

                    fn sub_response(results: $results) -> SubResponse {
                        SubResponse::$name(results)
                    }
                }
            )?
        )*
    };
}
pub(super) use delayed_operations;
