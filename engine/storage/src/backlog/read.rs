//! Reads byte ranges of segments from the journal, for any number of logs at once.
//!
//! The batches of one log are scattered, but those of many logs are adjacent. A *round* therefore sorts all that its requests
//! need by its place in the journal, and merges neighbours into large reads. It reads the spans' extent lists first, and then
//! the batches. In between, it may [rebuild](super::rebuild) the lists that it could not read.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::io::{FileId, IoError, IoResult, OpId, Step, StorageTask, is_data_error};
use corelog_wire::buffer::{ALIGN, AlignedBuf};

use super::files::SpanFiles;
use super::rebuild::{LogName, LostList, Rebuild};
use crate::journal::extent::Content;
use crate::journal::{Extent, Geometry, Journal};
use crate::log::backlog::Span;
use crate::scheduler::OPERATION_COST;
use crate::submit::Io;

/// Extents are merged into reads of up to this size.
const READ_BYTES_MAX: u64 = 1 << 20;
/// Limits on the reads in flight. A single read may be larger.
const IN_FLIGHT_BYTES_MAX: u64 = 3 << 20;
const IN_FLIGHT_MAX: usize = 32;

/// A range of a segment, and the consecutive spans that have it.
#[derive(Debug)]
pub(crate) struct RangeRequest {
    pub(crate) spans: Vec<Span>,
    pub(crate) range: Range<u64>,
}

/// The result of a [`RangeRequest`].
#[derive(Debug)]
pub(crate) struct RangeData {
    /// The segment's bytes from the block that has the start of the range, as a direct read of its file would return them.
    /// Those before the range, and those that could not be read, are zero.
    pub(crate) bytes: Bytes,
    /// In [`Mode::Copy`], the other files of the spans, as far as they could be read.
    pub(crate) files: SpanFiles,
    pub(crate) has_all_files: bool,
    /// Whether all batches were read and, in [`Mode::Copy`], verified.
    pub(crate) is_intact: bool,
    /// A failure that says nothing about the data, such as a lack of memory. The bytes are then incomplete.
    pub(crate) error: Option<IoError>,
}

/// The purpose of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Each result has the whole range, padded to a block. The batches are verified.
    Copy,
    /// Each result ends with a flushed batch, before or after the end of its range. The caller verifies the batches. Requests
    /// get no result once the round has about `budget` bytes.
    Fetch { budget: u64 },
}

/// An extent that a request needs.
#[derive(Clone, Copy, Debug)]
struct Wanted {
    extent: Extent,
    request: usize,
    /// For a list or files, the index of their span. For a batch, its position in the segment.
    at: u64,
}

impl Wanted {
    fn location(&self) -> (u64, u32) {
        (self.extent.ordinal, self.extent.position)
    }
}

/// One read of a journal file.
#[derive(Debug)]
pub(crate) struct MergedRead {
    ordinal: u64,
    /// Whole blocks of the file.
    range: Range<u64>,
    /// Empty for a read of the rebuild.
    members: Vec<Wanted>,
    is_retry: bool,
}

/// A request and its partial result.
#[derive(Debug)]
struct Progress {
    request: RangeRequest,
    /// The extents of each span, once its list is read.
    lists: Vec<Option<Vec<Extent>>>,
    /// Set if unreadable lists are to be rebuilt.
    log: Option<LogName>,
    files: SpanFiles,
    has_all_files: bool,
    /// The bytes from the start of the range's first block. `None` if the request is left to a later round.
    buffer: Option<AlignedBuf>,
    /// The buffer's final length. It grows as reads complete, so that no poll faults in the memory of a whole round.
    len: usize,
    is_intact: bool,
    error: Option<IoError>,
}

/// The reads for a set of requests. It performs no I/O itself.
#[derive(Debug)]
pub(crate) struct Round {
    mode: Mode,
    block: u64,
    requests: Vec<Progress>,
    has_lists: bool,
    /// Set by [`Self::rebuild_lists`], until the rebuild starts.
    geometry: Option<Geometry>,
    rebuild: Option<Rebuild>,
    queued: VecDeque<MergedRead>,
    in_flight: usize,
    in_flight_bytes: u64,
}

impl Round {
    pub(crate) fn new(requests: Vec<RangeRequest>, mode: Mode, block: usize) -> Self {
        let mut lists = Vec::new();
        let mut progress = Vec::with_capacity(requests.len());
        for (index, request) in requests.into_iter().enumerate() {
            for (at, span) in (0..).zip(&request.spans) {
                lists.push(Wanted { extent: span.list, request: index, at });
                if mode == Mode::Copy {
                    lists.extend(span.files().map(|extent| Wanted { extent, request: index, at }));
                }
            }
            progress.push(Progress::new(request));
        }

        let block = block as u64;
        Self {
            mode,
            block,
            requests: progress,
            has_lists: false,
            geometry: None,
            rebuild: None,
            queued: merge(lists, block),
            in_flight: 0,
            in_flight_bytes: 0,
        }
    }

    /// Has the unreadable lists of the request with this index rebuilt. That reads all journal files of their spans.
    pub(crate) fn rebuild_lists(&mut self, request: usize, log: LogName, geometry: &Geometry) {
        self.requests[request].log = Some(log);
        self.geometry.get_or_insert_with(|| geometry.clone());
    }

    /// Returns the next read to start, if the limits allow one. `file_of` finds the journal file with an ordinal.
    pub(crate) fn poll_read(&mut self, file_of: impl Fn(u64) -> Option<FileId>) -> Option<(MergedRead, Step)> {
        loop {
            if !self.has_lists && self.queued.is_empty() && self.in_flight == 0 && !self.queue_rebuild(&file_of) {
                self.has_lists = true;
                self.queue_batches();
            }
            if self.in_flight >= IN_FLIGHT_MAX || self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX {
                return None;
            }

            let read = self.queued.pop_front()?;
            let Some(file) = file_of(read.ordinal) else {
                // The loss of the file was accepted at startup.
                for wanted in read.members {
                    self.requests[wanted.request].record_loss(wanted.extent.content);
                }
                continue;
            };

            let len = read.range.end - read.range.start;
            self.in_flight += 1;
            self.in_flight_bytes += len;
            let step = Step::Read { file, offset: read.range.start, len: len as usize };
            return Some((read, step));
        }
    }

    /// Handles the result of a read.
    pub(crate) fn handle_read(&mut self, read: MergedRead, result: Result<Bytes, IoError>) {
        self.in_flight -= 1;
        self.in_flight_bytes -= read.range.end - read.range.start;

        if let Some(rebuild) = &mut self.rebuild {
            return rebuild.handle_read(result.as_deref().ok());
        }

        let data: &[u8] = result.as_deref().unwrap_or_default();
        for wanted in read.members {
            let extent = wanted.extent;
            let start = (u64::from(extent.position) - read.range.start) as usize;
            let payload = data.get(start..start + extent.len as usize);
            let needs_check = self.mode == Mode::Copy || extent.content == Content::List;
            let is_intact = payload.is_some_and(|payload| !needs_check || extent.matches(payload));

            if !is_intact && !read.is_retry {
                // One bad block fails a whole read, so each extent gets one of its own.
                self.queued.push_back(MergedRead { is_retry: true, ..MergedRead::of(wanted, self.block) });
                continue;
            }

            let progress = &mut self.requests[wanted.request];
            if !is_intact {
                progress.record_loss(extent.content);
            }
            if let Err(error) = &result
                && !is_data_error(error)
            {
                progress.error = Some(error.clone());
            }
            let Some(payload) = payload else { continue };
            match extent.content {
                Content::Batch | Content::Fragment | Content::LastFragment => {
                    progress.store(wanted.at, payload, self.block);
                }
                Content::List if is_intact => progress.lists[wanted.at as usize] = Extent::decode_list(payload),
                Content::Files if is_intact => progress.files.merge(SpanFiles::decode(payload).unwrap_or_default()),
                Content::List | Content::Files => {}
            }
        }
    }

    /// Returns whether all reads are done. Call [`Self::poll_read`] first.
    pub(crate) fn is_complete(&self) -> bool {
        self.has_lists && self.queued.is_empty() && self.in_flight == 0
    }

    /// Returns the result of each request, or `None` for one that must be repeated in a later round.
    pub(crate) fn finish(self) -> Vec<Option<RangeData>> {
        assert!(self.is_complete(), "no read is outstanding");
        self.requests.into_iter().map(Progress::finish).collect()
    }

    /// Queues the next read for the lists that are rebuilt. Returns false if there is none, and the lists are final.
    fn queue_rebuild(&mut self, file_of: impl Fn(u64) -> Option<FileId>) -> bool {
        if let Some(geometry) = self.geometry.take() {
            self.rebuild = Some(Rebuild::new(&geometry, self.lost_lists()));
        }
        let Some(mut rebuild) = self.rebuild.take() else { return false };

        while let Some((ordinal, range)) = rebuild.search.next_read() {
            if file_of(ordinal).is_some() {
                self.queued.push_back(MergedRead { ordinal, range, members: Vec::new(), is_retry: false });
                self.rebuild = Some(rebuild);
                return true;
            }
            rebuild.search.skip_file();
        }

        for lost in rebuild.into_lists() {
            let list = &mut self.requests[lost.request].lists[lost.index];
            *list = lost.finish();
        }
        false
    }

    /// Returns the unreadable lists that are to be rebuilt.
    fn lost_lists(&self) -> BTreeMap<LogName, Vec<LostList>> {
        let mut lost: BTreeMap<LogName, Vec<LostList>> = BTreeMap::new();
        for (request, progress) in self.requests.iter().enumerate() {
            let Some(log) = progress.log else { continue };
            for (index, span) in progress.request.spans.iter().enumerate() {
                if progress.lists[index].is_none() {
                    lost.entry(log).or_default().push(LostList::new(request, index, *span));
                }
            }
        }
        lost
    }

    /// Chooses the batches to read, and allocates the results.
    fn queue_batches(&mut self) {
        let mut wanted: Vec<Vec<Wanted>> = Vec::with_capacity(self.requests.len());
        for (index, progress) in self.requests.iter_mut().enumerate() {
            wanted.push(progress.extents(index, self.mode));
        }

        let admitted = match self.mode {
            Mode::Copy => wanted.len(),
            Mode::Fetch { budget } => limit_to_budget(&mut wanted, budget),
        };

        for (progress, wanted) in self.requests.iter_mut().zip(&wanted).take(admitted) {
            let range = &progress.request.range;
            let start = range.start - range.start % self.block;
            let end = match (self.mode, wanted.last()) {
                (Mode::Copy, _) => range.end.next_multiple_of(self.block),
                (Mode::Fetch { .. }, Some(last)) => last.at + u64::from(last.extent.len),
                // The list is lost. Zeros make the caller find an invalid batch, as in a corrupt segment.
                (Mode::Fetch { .. }, None) if !progress.is_intact => range.start + self.block,
                (Mode::Fetch { .. }, None) => start,
            };

            progress.len = (end - start) as usize;
            progress.buffer = Some(AlignedBuf::with_capacity_and_align(progress.len, (self.block as usize).max(ALIGN)));
        }

        self.queued = merge(wanted.concat(), self.block);
    }
}

impl Progress {
    fn new(request: RangeRequest) -> Self {
        Self {
            lists: alloc::vec![None; request.spans.len()],
            request,
            log: None,
            files: SpanFiles::default(),
            has_all_files: true,
            buffer: None,
            len: 0,
            is_intact: true,
            error: None,
        }
    }

    /// Records that an extent is unreadable.
    fn record_loss(&mut self, content: Content) {
        match content {
            Content::Batch | Content::Fragment | Content::LastFragment => self.is_intact = false,
            Content::Files => self.has_all_files = false,
            // Its batches are lost only if it is still missing when they are chosen.
            Content::List => {}
        }
    }

    /// Returns the extents that overlap the range, in log order.
    fn extents(&mut self, index: usize, mode: Mode) -> Vec<Wanted> {
        let RangeRequest { spans, range } = &self.request;
        let mut wanted: Vec<Wanted> = Vec::new();
        let mut covered = range.start;

        for (span, list) in spans.iter().zip(&self.lists) {
            let Some(list) = list else {
                self.is_intact = false;
                if mode == Mode::Copy {
                    continue;
                }
                break;
            };

            let mut end = u64::from(span.start);
            for &extent in list {
                let at = end;
                end += u64::from(extent.len);

                // The previous span may have listed this batch too.
                if end <= covered {
                    continue;
                }
                let is_within_batch = wanted.last().is_some_and(|last| last.extent.content == Content::Fragment);
                let is_needed = match mode {
                    Mode::Copy => at < range.end,
                    Mode::Fetch { .. } => at < u64::from(span.end) && (at < range.end || is_within_batch),
                };
                if !is_needed {
                    break;
                }

                wanted.push(Wanted { extent, request: index, at });
                covered = end;
            }
        }
        wanted
    }

    /// Copies the part of `payload`, which is at `position` of the segment, that the result has room for.
    fn store(&mut self, position: u64, payload: &[u8], block: u64) {
        let buffer = self.buffer.as_mut().expect("only admitted requests have reads");
        let start = self.request.range.start - self.request.range.start % block;

        let payload = &payload[start.saturating_sub(position) as usize..];
        let from = position.saturating_sub(start) as usize;
        let to = self.len.min(from + payload.len());

        // Reads complete in any order.
        if buffer.len() == from {
            buffer.extend_from_slice(&payload[..to - from]);
        } else {
            buffer.pad_with_zeros_to(to.max(buffer.len()));
            buffer[from..to].copy_from_slice(&payload[..to - from]);
        }
    }

    fn finish(mut self) -> Option<RangeData> {
        let mut buffer = self.buffer.take()?;
        buffer.pad_with_zeros_to(self.len);
        let Self { files, has_all_files, is_intact, error, .. } = self;
        Some(RangeData { bytes: buffer.freeze(), files, has_all_files, is_intact, error })
    }
}

impl MergedRead {
    fn of(wanted: Wanted, block: u64) -> Self {
        let Extent { ordinal, position, .. } = wanted.extent;
        let start = u64::from(position) / block * block;
        let end = wanted.extent.end().next_multiple_of(block).max(start + block);
        Self { ordinal, range: start..end, members: [wanted].into(), is_retry: false }
    }

    /// Returns the most unwanted bytes that are worth reading to save an operation.
    ///
    /// A volume limits bytes and operations separately. Once its reads are as large as [`OPERATION_COST`], only bytes count.
    fn gap_max(&self, block: u64) -> u64 {
        if self.range.end - self.range.start < OPERATION_COST { OPERATION_COST } else { block }
    }
}

/// Sorts extents by their place in the journal, and merges those that are close to each other.
fn merge(mut wanted: Vec<Wanted>, block: u64) -> VecDeque<MergedRead> {
    wanted.sort_unstable_by_key(Wanted::location);

    let mut reads: VecDeque<MergedRead> = VecDeque::new();
    for wanted in wanted {
        let end = wanted.extent.end().next_multiple_of(block);
        match reads.back_mut() {
            Some(last)
                if last.ordinal == wanted.extent.ordinal
                    && u64::from(wanted.extent.position) <= last.range.end + last.gap_max(block)
                    && end <= last.range.start + READ_BYTES_MAX =>
            {
                last.range.end = last.range.end.max(end);
                last.members.push(wanted);
            }
            _ => reads.push_back(MergedRead::of(wanted, block)),
        }
    }
    reads
}

/// Shortens the extents of each request, so that reading all of them costs about `budget`. Returns the number of requests
/// that keep at least their first batch. The later ones keep nothing.
///
/// The oldest part of the journal is preferred. The logs of one reader thus advance through it together, and share reads.
fn limit_to_budget(wanted: &mut [Vec<Wanted>], budget: u64) -> usize {
    let mut admitted = 0;
    let mut first_bytes = 0;
    while admitted < wanted.len() && first_bytes < budget {
        let extents = &wanted[admitted];
        first_bytes += extents[..batch_end(extents, 0)].iter().map(|it| u64::from(it.extent.len)).sum::<u64>();
        admitted += 1;
    }
    for extents in &mut wanted[admitted..] {
        extents.clear();
    }

    let mut all = wanted.concat();
    all.sort_unstable_by_key(Wanted::location);

    let mut cost = 0;
    let mut previous: Option<Extent> = None;
    for next in all {
        let gap = match previous {
            Some(previous) if previous.ordinal == next.extent.ordinal => {
                u64::from(next.extent.position).saturating_sub(previous.end())
            }
            _ => OPERATION_COST,
        };
        cost += gap.min(OPERATION_COST) + u64::from(next.extent.len);
        previous = Some(next.extent);

        if cost > budget {
            for extents in wanted.iter_mut() {
                let before = extents.iter().take_while(|it| it.location() < next.location()).count();
                extents.truncate(batch_end(extents, before.saturating_sub(1)));
            }
            break;
        }
    }
    admitted
}

/// Returns the index after the batch to which the extent at `index` belongs.
fn batch_end(extents: &[Wanted], index: usize) -> usize {
    let fragments = extents[index..].iter().take_while(|it| it.extent.content == Content::Fragment).count();
    extents.len().min(index + fragments + 1)
}

/// A round whose reads are operations of a running store.
#[derive(Debug)]
pub(crate) struct RunningRound {
    round: Round,
    task: StorageTask,
    in_flight: BTreeMap<OpId, MergedRead>,
}

impl RunningRound {
    /// Creates a round whose completions are routed to `task`.
    pub(crate) fn new(round: Round, task: StorageTask) -> Self {
        Self { round, task, in_flight: BTreeMap::new() }
    }

    /// Starts further reads. Returns whether the round is complete.
    pub(crate) fn poll(&mut self, journal: &Journal, io: &mut Io<'_>) -> bool {
        while let Some((read, step)) = self.round.poll_read(|ordinal| journal.file_of(ordinal)) {
            self.in_flight.insert(io.submit(self.task, [step].into()), read);
        }
        self.round.is_complete()
    }

    pub(crate) fn owns(&self, op: OpId) -> bool {
        self.in_flight.contains_key(&op)
    }

    /// Returns whether no read is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns the bytes of the reads in flight and of the results.
    pub(crate) fn memory(&self) -> usize {
        let buffers = self.round.requests.iter().filter_map(|progress| progress.buffer.as_ref());
        self.round.in_flight_bytes as usize + buffers.map(|buffer| buffer.len()).sum::<usize>()
    }

    pub(crate) fn handle_completion(&mut self, op: OpId, result: IoResult) {
        let read = self.in_flight.remove(&op).expect("the read is in flight");
        self.round.handle_read(read, result.map(|mut reads| reads.pop().unwrap_or_default()));
    }

    /// See [`Round::finish`].
    pub(crate) fn finish(self) -> Vec<Option<RangeData>> {
        self.round.finish()
    }
}
