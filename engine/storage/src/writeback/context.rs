//! The parts of the store that write-back borrows.

use crate::LogEvents;
use crate::disk_space::DiskSpace;
use crate::job_slots::JobSlots;
use crate::journal::Journal;
use crate::log_table::LogTable;
use crate::read::Reads;
use crate::removal::Removals;
use crate::submit::Io;
use crate::tail_cache::TailCache;

pub(crate) struct WriteBackContext<'a> {
    pub(crate) io: Io<'a>,
    pub(crate) partitions: &'a mut LogTable,
    pub(crate) journal: &'a mut Journal,
    pub(crate) tails: &'a mut TailCache,
    pub(crate) disk: &'a mut DiskSpace,
    pub(crate) slots: &'a mut JobSlots,
    pub(crate) removals: &'a mut Removals,
    pub(crate) reads: &'a mut Reads,
    pub(crate) events: &'a mut LogEvents,
}
