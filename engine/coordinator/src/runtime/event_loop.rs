//! The loop that loads a coordinator's partitions and applies the events of its [`Runtime`].

use alloc::format;

use corelog_base::io::LogLevel;
use corelog_base::types::Now;
use corelog_partition::{LogEvents, PartitionId, ReadOwner};
use corelog_wire::error_code::ErrorCode;

use super::{Event, Records, Runtime, Waiter, Write};
use crate::context::Context;

/// The state that a coordinator keeps in an internal topic. `index` is a partition of that topic.
pub(crate) trait StateMachine {
    /// The change that a record represents.
    type Change;

    fn runtime(&mut self) -> &mut Runtime<Self::Change>;

    /// Adds the empty state of a partition that this shard now leads.
    fn assign(&mut self, index: i32);

    /// Applies the next records of a loading partition. Returns the number of malformed records and batches.
    fn replay(&mut self, now: Now, index: i32, records: &Records) -> usize;

    /// Handles the end of a partition's log. From now on, the runtime accepts writes to it.
    fn handle_replayed(&mut self, index: i32);

    /// Does a bounded amount of any loading that remains after [`Self::handle_replayed`].
    fn restore(&mut self, _: &mut Context<'_>) {}

    /// Handles a write that was committed or, with an error, was not appended.
    fn handle_written(&mut self, cx: &mut Context<'_>, write: Write<Self::Change>, result: Result<(), ErrorCode>);

    /// Discards a partition that this shard no longer leads. The next leader may still commit the writes of `waiters`.
    fn unload(&mut self, cx: &mut Context<'_>, index: i32, waiters: &[Waiter]);

    /// Loads and unloads partitions to match the replicas' roles.
    #[inline]
    fn refresh(&mut self, cx: &mut Context<'_>) {
        if self.runtime().refresh(cx) {
            // Empty partitions finish loading immediately.
            self.load(cx);
        }
    }

    /// Does a bounded amount of loading.
    fn load(&mut self, cx: &mut Context<'_>) {
        self.runtime().load(cx);
        self.handle_events(cx);
        self.restore(cx);
    }

    /// Applies the runtime's events in order. Not inlined, because its callers run in every iteration of the shard.
    #[inline(never)]
    fn handle_events(&mut self, cx: &mut Context<'_>) {
        while let Some(event) = self.runtime().events.pop_front() {
            match event {
                Event::Assigned(index) => self.assign(index),
                Event::Replay(index, records) => {
                    let malformed = self.replay(cx.now, index, &records);
                    if malformed > 0 {
                        log_malformed(cx, self.runtime().topic, index, malformed);
                    }
                }
                Event::Replayed(index) => self.handle_replayed(index),
                Event::Committed(write) => self.handle_written(cx, write, Ok(())),
                Event::Failed(write, error) => self.handle_written(cx, write, Err(error)),
                Event::Unassigned(index, waiters) => self.unload(cx, index, &waiters),
            }
        }
    }

    /// Loads or unloads the partition whose leadership has changed, if it belongs to this coordinator.
    fn refresh_partition(&mut self, cx: &mut Context<'_>, id: PartitionId) {
        if self.runtime().handle_leadership_change(cx, id) {
            self.refresh(cx);
        }
    }

    /// Continues the loading of the partitions whose reads have finished.
    #[inline]
    fn handle_reads(&mut self, cx: &mut Context<'_>, events: &LogEvents, owner: ReadOwner) {
        for (read, result) in events.reads_of(owner) {
            self.runtime().handle_read(cx, *read, result);
            self.handle_events(cx);
        }
    }

    /// Applies the writes that have been committed and completes their requests.
    fn apply_committed(&mut self, cx: &mut Context<'_>) {
        self.runtime().poll_committed(cx);
        self.handle_events(cx);
    }
}

fn log_malformed(cx: &mut Context<'_>, topic: &str, index: i32, count: usize) {
    cx.log(LogLevel::Error, format!("skipped {count} malformed records or batches in {topic}-{index}"));
}
