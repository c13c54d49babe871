//! Reads byte ranges of segments from the journal, for any number of logs at once.
//!
//! The batches of one log are scattered, but those of many logs are adjacent. A *round* therefore sorts all that its requests
//! need by its place in the journal, and merges neighbours into large reads. It reads the nodes of merged spans, the extent
//! lists, and then the batches. It may [rebuild](super::rebuild) the lists that it could not read.

mod plan;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::{Range, RangeInclusive};

use bytes::Bytes;
use corelog_base::io::{
    ENOENT, FileId, IoError, IoResult, OpId, OpenMode, SharedFile, Step, StorageTask, is_data_error,
};
use corelog_base::types::{Instant, Offset};
use corelog_wire::buffer::{ALIGN, AlignedBuf};

use self::plan::Plan;
use super::files::SpanFiles;
use super::rebuild::{LogName, LostList, Rebuild};
use crate::journal::extent::Content;
use crate::journal::{Extent, Geometry, Journal, JournalFile, JournalId};
use crate::log::backlog::{Backlog, Span};
use crate::log::span_tree;
use crate::scheduler::OPERATION_COST;
use crate::submit::Io;

/// Limit on the bytes that a round has in flight, as a multiple of [`Mode::read_bytes_max`].
const IN_FLIGHT_FULL_READS_MAX: u64 = 2;
/// The size up to which extent lists are merged into one read.
const LIST_READ_BYTES_MAX: u64 = 64 << 10;
/// The [costs](RunningRound::poll_step) of a byte of an extent list, of an operation without its bytes, and of a step of the plan.
const LIST_BYTE_COST: usize = 4;
const READ_COST: usize = 8 << 10;
const PLAN_STEP_COST: usize = 128 << 10;
/// A stretch has room for about this many small batches, however far apart they are.
const STRETCH_BATCHES_MIN: u64 = 16;
/// The unit of read-ahead. A fetch merges reads only within one.
pub(crate) const REGION_BYTES: u64 = 1 << 20;
/// The cost that the fetches, and that the copier, may have per iteration. A produce request waits for several iterations.
const ITERATION_COST: RangeInclusive<usize> = 128 << 10..=1 << 20;
/// The longer the iterations take for other work, the more is allowed, so that a busy shard still serves its readers.
const COST_PER_MICROSECOND: usize = 64;
/// The most journal files that a round has open.
const OPEN_FILES_MAX: usize = 2;

/// A range of a segment, and the consecutive spans that have it.
#[derive(Debug)]
pub(crate) struct RangeRequest {
    pub(crate) spans: Vec<Span>,
    pub(crate) range: Range<u64>,
    /// Limits on the spans whose lists are read: their number, and the position before which they start.
    spans_max: usize,
    listed_end: u64,
}

impl RangeRequest {
    /// Requests `range` of a segment, as far as `spans_max` lists have it.
    pub(crate) fn for_fetch(backlog: &Backlog, segment: Offset, range: Range<u64>, spans_max: usize) -> Self {
        Self { spans: backlog.spans_of(segment, range.clone(), spans_max), listed_end: range.end, range, spans_max }
    }

    /// Requests the files with which `span` begins, and no batch. If it is merged, the result has descendants in its place, of
    /// which the first is not.
    pub(crate) fn for_files(span: Span) -> Self {
        Self { spans: [span].into(), range: 0..0, spans_max: 1, listed_end: 0 }
    }

    /// Requests the next write to a log's segment: the span with index `at`, and further ones up to `bytes_max`. If that
    /// span is merged, this is [`Self::for_files`].
    pub(crate) fn for_copy(backlog: &Backlog, at: usize, bytes_max: u64) -> Self {
        let first = backlog.spans()[at];
        if first.is_merged() {
            return Self::for_files(first);
        }

        let mut spans = Vec::from([first]);
        let mut range = first.unwritten();
        for span in backlog.spans().range(at..).take(span_tree::UNMERGED).skip(1) {
            if span.segment != first.segment || span.is_merged() || span.unwritten().end > range.start + bytes_max {
                break;
            }
            spans.push(*span);
            range.end = span.unwritten().end;
        }
        Self { spans_max: spans.len(), listed_end: range.end, spans, range }
    }

    /// Returns the spans whose lists are read.
    fn listed(&self) -> &[Span] {
        &self.spans[..self.spans.len().min(self.spans_max)]
    }
}

/// The result of a [`RangeRequest`].
#[derive(Debug, Default)]
pub(crate) struct RangeData {
    /// The first span of the request. If the log no longer has it, a failure says nothing about the data.
    pub(crate) requested: Option<Span>,
    /// The spans of the request, with descendants in place of those whose nodes were read.
    pub(crate) spans: Vec<Span>,
    /// The segment's bytes from the block that has the start of the range, as a direct read of its file would return them.
    /// Those before the range, and those that could not be read, are zero.
    pub(crate) bytes: Bytes,
    /// In [`Mode::Copy`], the other files of the spans, as far as they could be read.
    pub(crate) files: SpanFiles,
    pub(crate) has_all_files: bool,
    /// Whether all batches were read and, in [`Mode::Copy`], verified.
    pub(crate) is_intact: bool,
    /// Whether all of them also match their extents' checksums, which implies a valid CRC.
    pub(crate) is_verified: bool,
    /// A failure that says nothing about the data, such as a lack of memory. The bytes are then incomplete.
    pub(crate) error: Option<IoError>,
}

impl RangeData {
    /// Returns whether the read has failed after its span was replaced, so that its node may be gone. It must be repeated.
    pub(crate) fn is_outdated(&self, backlog: &Backlog) -> bool {
        !self.is_intact && self.requested.is_some_and(|span| backlog.position(&[span]).is_none())
    }
}

/// The purpose of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Each result has the whole range, padded to a block. The batches are verified.
    Copy,
    /// Each result has whole flushed batches, from one stretch of the journal. The caller verifies them.
    Fetch(Stretch),
}

impl Mode {
    /// Returns the size up to which extents are merged into one read. The kernel copies cached pages in the event loop.
    fn read_bytes_max(self) -> u64 {
        match self {
            Self::Copy => 1 << 20,
            Self::Fetch(_) => 256 << 10,
        }
    }

    /// Returns the position up to which extents are merged into a read from `start`.
    fn read_end_max(self, start: u64, content: Content) -> u64 {
        let end = start + if content == Content::List { LIST_READ_BYTES_MAX } else { self.read_bytes_max() };
        match self {
            Self::Copy => end,
            Self::Fetch(_) => end.min((start + 1).next_multiple_of(REGION_BYTES)),
        }
    }

    /// Returns the most reads in flight. With more, one consumer of a large group outruns the read-ahead of the others.
    fn in_flight_max(self) -> usize {
        match self {
            Self::Copy => 32,
            Self::Fetch(_) => 8,
        }
    }
}

/// Limits on the part of the journal that a fetch reads, which starts at the oldest batch that any request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stretch {
    /// Its length in bytes, including the gaps between the batches.
    pub(crate) len_max: u64,
    /// The total size of the results.
    pub(crate) bytes_max: u64,
    /// Whether the first request gets one batch, whatever its size and place.
    pub(crate) min_one_batch: bool,
}

/// A journal file, and a position in it.
type Location = (JournalFile, u32);

/// An extent that a request needs.
#[derive(Clone, Copy, Debug)]
struct Wanted {
    journal: JournalId,
    extent: Extent,
    request: usize,
    /// For a list or files, the index of their span. For a batch, its position in the segment.
    at: u64,
}

impl Wanted {
    fn file(&self) -> JournalFile {
        (self.journal, self.extent.ordinal)
    }

    fn location(&self) -> Location {
        (self.file(), self.extent.position)
    }
}

/// One read of a journal file.
#[derive(Debug)]
pub(crate) struct MergedRead {
    pub(crate) file: JournalFile,
    /// Whole blocks of the file.
    pub(crate) range: Range<u64>,
    /// Empty for a read of the rebuild.
    members: Vec<Wanted>,
    is_retry: bool,
    /// Whether it goes through the page cache, which may have pages from an earlier use of the file.
    is_cached: bool,
}

/// Consecutive extents of a span's list.
#[derive(Debug, Default)]
struct ListPart {
    /// The size of the extents before them.
    skipped_bytes: u64,
    extents: Vec<Extent>,
}

impl ListPart {
    /// Decodes the extents that a round may need of `range`, which is relative to the first. With many partitions, a fetch needs
    /// a tenth of each list. Returns `None` if the list is malformed.
    fn decode(list: &[u8], range: Range<u64>, mode: Mode) -> Option<Self> {
        let mut part = Self::default();
        let mut end = 0;
        let mut stretch_len = 0;
        for extent in Extent::listed_in(list) {
            let extent = extent?;
            end += u64::from(extent.len);
            if end <= range.start {
                part.skipped_bytes = end;
                continue;
            }

            // A stretch that also has the batches of other logs ends no later.
            let mut is_last = end >= range.end;
            if let (Mode::Fetch(stretch), Some(previous)) = (mode, part.extents.last()) {
                stretch_len += stretch.gap(previous.end(), extent);
                is_last |= stretch_len >= stretch.len_max;
            }

            part.extents.push(extent);
            if is_last && extent.content != Content::Fragment {
                break;
            }
        }
        Some(part)
    }
}

/// A request and its partial result.
#[derive(Debug)]
struct Progress {
    request: RangeRequest,
    requested: Option<Span>,
    /// The copies of its next node that were tried.
    node_attempts: u8,
    /// The extents of each span, once its list is read.
    lists: Vec<Option<ListPart>>,
    /// Set if unreadable lists are to be rebuilt.
    log: Option<LogName>,
    files: SpanFiles,
    has_all_files: bool,
    /// The bytes from the start of the range's first block. It is allocated and filled as reads complete, so that no poll faults in
    /// the memory of a whole round.
    buffer: Option<AlignedBuf>,
    /// The buffer's final length. `None` if the request gets no batch.
    len: Option<usize>,
    is_intact: bool,
    has_unchecked: bool,
    error: Option<IoError>,
}

/// The reads for a set of requests. It performs no I/O itself.
#[derive(Debug)]
pub(crate) struct Round {
    mode: Mode,
    block: u64,
    requests: Vec<Progress>,
    has_nodes: bool,
    has_lists: bool,
    /// Set by [`Self::rebuild_lists`], until the rebuild starts.
    geometry: Option<Geometry>,
    rebuild: Option<Rebuild>,
    /// Set between the reads of the lists and those of the batches.
    plan: Option<Plan>,
    queued: VecDeque<MergedRead>,
    in_flight: usize,
    in_flight_bytes: u64,
}

impl Round {
    pub(crate) fn new(requests: Vec<RangeRequest>, mode: Mode, block: usize) -> Self {
        let block = block as u64;
        Self {
            mode,
            block,
            requests: requests.into_iter().map(Progress::new).collect(),
            has_nodes: false,
            has_lists: false,
            geometry: None,
            rebuild: None,
            plan: None,
            queued: VecDeque::new(),
            in_flight: 0,
            in_flight_bytes: 0,
        }
    }

    /// Has the unreadable lists of the request with this index rebuilt. That reads all journal files of their spans.
    pub(crate) fn rebuild_lists(&mut self, request: usize, log: LogName, geometry: &Geometry) {
        self.requests[request].log = Some(log);
        self.geometry.get_or_insert_with(|| geometry.clone());
    }

    /// Returns the next read to start, if the limits allow one. Its journal file `exists`.
    pub(crate) fn poll_read(&mut self, exists: impl Fn(JournalFile) -> bool) -> Option<MergedRead> {
        while self.peek_read(&exists).is_none() {
            if !self.advance_plan() {
                return None;
            }
        }
        Some(self.start_read())
    }

    /// Takes a step in choosing the batches. Returns false if the round is at another stage.
    fn advance_plan(&mut self) -> bool {
        let is_planning = self.plan.is_some();
        if let Some(plan) = self.plan.take_if(|plan| plan.advance(&mut self.requests)) {
            self.queued = plan.finish(&mut self.requests);
        }
        is_planning
    }

    /// Returns the read that [`Self::start_read`] would start, if the limits allow one. Its journal file `exists`.
    fn peek_read(&mut self, exists: impl Fn(JournalFile) -> bool) -> Option<&mut MergedRead> {
        loop {
            if !self.has_nodes && self.queued.is_empty() && self.in_flight == 0 {
                self.queue_lists();
            }
            if !self.has_lists && self.queued.is_empty() && self.in_flight == 0 && !self.queue_rebuild(&exists) {
                self.has_lists = true;
                self.plan = Some(Plan::new(self.mode, self.block));
            }
            let bytes_max = IN_FLIGHT_FULL_READS_MAX * self.mode.read_bytes_max();
            if self.in_flight >= self.mode.in_flight_max() || self.in_flight_bytes >= bytes_max {
                return None;
            }

            // The loss of a file may have been accepted at startup.
            let Some(lost) = self.queued.pop_front_if(|read| !exists(read.file)) else {
                return self.queued.front_mut();
            };
            for wanted in lost.members {
                self.requests[wanted.request].record_loss(wanted.extent.content);
            }
        }
    }

    fn start_read(&mut self) -> MergedRead {
        let read = self.queued.pop_front().expect("a read is queued");
        self.in_flight += 1;
        self.in_flight_bytes += read.len();
        read
    }

    /// Handles the result of a read.
    pub(crate) fn handle_read(&mut self, read: MergedRead, result: Result<Bytes, IoError>) {
        self.in_flight -= 1;
        self.in_flight_bytes -= read.len();
        let error = result.as_ref().err().filter(|error| !is_data_error(error));

        if let Some(rebuild) = &mut self.rebuild {
            if error.is_some() {
                self.requests.iter_mut().for_each(|progress| progress.error = error.cloned());
            }
            return rebuild.handle_read(result.as_deref().ok());
        }

        let data: &[u8] = result.as_deref().unwrap_or_default();
        for wanted in read.members {
            let extent = wanted.extent;
            let start = (u64::from(extent.position) - read.range.start) as usize;
            let payload = data.get(start..start + extent.len as usize);
            let needs_check = read.is_cached || self.mode == Mode::Copy || extent.content == Content::List;
            let is_intact = payload.is_some_and(|payload| !needs_check || extent.matches(payload));

            if !is_intact && !read.is_retry {
                // One bad block fails a whole read, so each extent gets one of its own. It bypasses the page cache.
                self.queued.push_back(MergedRead { is_retry: true, ..MergedRead::of(wanted, self.block) });
                continue;
            }

            let progress = &mut self.requests[wanted.request];
            progress.has_unchecked |= !needs_check;
            if !is_intact {
                progress.record_loss(extent.content);
            }
            if error.is_some() {
                progress.error = error.cloned();
            }
            let Some(payload) = payload else { continue };
            match extent.content {
                Content::Batch | Content::Fragment | Content::LastFragment => {
                    progress.store(wanted.at, payload, self.block);
                }
                Content::List if is_intact && !self.has_nodes => {
                    progress.handle_node(wanted.at as usize, payload, self.mode)
                }
                Content::List if is_intact => progress.handle_list(wanted.at as usize, payload, self.mode),
                Content::Files if is_intact => progress.files.merge(SpanFiles::decode(payload).unwrap_or_default()),
                Content::List | Content::Files => {}
            }
        }
    }

    /// Returns whether all reads are done. Call [`Self::poll_read`] first.
    pub(crate) fn is_complete(&self) -> bool {
        self.has_lists && self.plan.is_none() && self.queued.is_empty() && self.in_flight == 0
    }

    /// Returns the result of each request, or `None` for one that a fetch has no batch for.
    pub(crate) fn finish(self) -> Vec<Option<RangeData>> {
        assert!(self.is_complete(), "no read is outstanding");
        self.requests.into_iter().map(|progress| progress.finish(self.block)).collect()
    }

    /// Queues the next node of each request that needs one. Once none does, queues the extent lists.
    fn queue_lists(&mut self) {
        let mut wanted = Vec::new();
        for (request, progress) in self.requests.iter_mut().enumerate() {
            wanted.extend(progress.next_node(request, self.mode));
        }

        self.has_nodes = wanted.is_empty();
        if self.has_nodes {
            for (request, progress) in self.requests.iter_mut().enumerate() {
                for (at, span) in (0..).zip(progress.request.listed()) {
                    let files = if self.mode == Mode::Copy { span.files() } else { None };
                    for extent in [span.list].into_iter().chain(files) {
                        wanted.push(Wanted { journal: span.journal, extent, request, at });
                    }
                    progress.lists.push(None);
                }
            }
        }

        // A pass journals the lists of all logs together, and a reader of several logs or its group soon needs the neighbours.
        // Up to this size, a read brings them into the page cache at no cost to the device.
        let is_pool = self.mode != Mode::Copy && self.requests.len() > 1;
        let unit = if is_pool { self.block.max(OPERATION_COST) } else { self.block };

        wanted.sort_unstable_by_key(Wanted::location);
        for wanted in wanted {
            push_merged(&mut self.queued, wanted, self.mode, unit);
        }
    }

    /// Queues the next read for the lists that are rebuilt. Returns false if there is none, and the lists are final.
    fn queue_rebuild(&mut self, exists: impl Fn(JournalFile) -> bool) -> bool {
        if let Some(geometry) = self.geometry.take() {
            self.rebuild = Some(Rebuild::new(&geometry, self.lost_lists()));
        }
        let Some(mut rebuild) = self.rebuild.take() else { return false };

        while let Some((file, range)) = rebuild.search.next_read() {
            if exists(file) {
                self.queued.push_back(MergedRead {
                    file,
                    range,
                    members: Vec::new(),
                    is_retry: false,
                    is_cached: false,
                });
                self.rebuild = Some(rebuild);
                return true;
            }
            rebuild.search.skip_file();
        }

        for lost in rebuild.into_lists() {
            let list = &mut self.requests[lost.request].lists[lost.index];
            *list = lost.finish().map(|extents| ListPart { skipped_bytes: 0, extents });
        }
        false
    }

    /// Returns the unreadable lists that are to be rebuilt.
    fn lost_lists(&self) -> BTreeMap<LogName, Vec<LostList>> {
        let mut lost: BTreeMap<LogName, Vec<LostList>> = BTreeMap::new();
        for (request, progress) in self.requests.iter().enumerate() {
            let Some(log) = progress.log else { continue };
            for (index, span) in progress.request.listed().iter().enumerate() {
                if progress.lists[index].is_none() && !span_tree::is_lost(span) {
                    lost.entry(log).or_default().push(LostList::new(request, index, *span));
                }
            }
        }
        lost
    }
}

impl Progress {
    fn new(request: RangeRequest) -> Self {
        Self {
            lists: Vec::new(),
            requested: request.spans.first().copied(),
            node_attempts: 0,
            request,
            log: None,
            files: SpanFiles::default(),
            has_all_files: true,
            buffer: None,
            len: None,
            is_intact: true,
            has_unchecked: false,
            error: None,
        }
    }

    /// Returns the next copy to try of the first node that is needed.
    fn next_node(&mut self, request: usize, mode: Mode) -> Option<Wanted> {
        loop {
            let at = self.request.listed().iter().position(Span::is_merged)?;
            let span = self.request.spans[at];
            let copies = [(span.list.ordinal, span.list.position), span.mirror];
            if let Some(&(ordinal, position)) = copies.get(usize::from(self.node_attempts)) {
                self.node_attempts += 1;
                let extent = Extent { ordinal, position, ..span.list };
                return Some(Wanted { journal: span.journal, extent, request, at: at as u64 });
            }
            self.replace_span(at, span_tree::lost_children(&span), mode);
        }
    }

    fn handle_list(&mut self, at: usize, list: &[u8], mode: Mode) {
        let RangeRequest { spans, range, .. } = &self.request;
        let start = u64::from(spans[at].start);
        self.lists[at] =
            ListPart::decode(list, range.start.saturating_sub(start)..range.end.saturating_sub(start), mode);
    }

    fn handle_node(&mut self, at: usize, node: &[u8], mode: Mode) {
        if let Some(children) = span_tree::decode(&self.request.spans[at], node) {
            self.replace_span(at, children, mode);
        }
    }

    fn replace_span(&mut self, at: usize, children: Vec<Span>, mode: Mode) {
        let RangeRequest { spans, range, listed_end, .. } = &mut self.request;
        spans.splice(at..=at, children);
        if mode != Mode::Copy {
            spans.retain(|span| u64::from(span.end) > range.start && u64::from(span.start) < *listed_end);
        }
        self.node_attempts = 0;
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
        let RangeRequest { spans, range, .. } = &self.request;
        let mut wanted: Vec<Wanted> = Vec::new();
        let mut covered = range.start;

        for (span, list) in spans.iter().zip(core::mem::take(&mut self.lists)) {
            let Some(list) = list else {
                self.is_intact = false;
                if mode == Mode::Copy {
                    continue;
                }
                break;
            };

            let mut end = u64::from(span.start) + list.skipped_bytes;
            wanted.reserve(list.extents.len());
            for extent in list.extents {
                let at = end;
                end += u64::from(extent.len);

                // The previous span may have listed this batch too.
                if end <= covered {
                    continue;
                }
                let is_within_batch = wanted.last().is_some_and(|last| last.extent.content == Content::Fragment);
                let is_needed = match mode {
                    Mode::Copy => at < range.end,
                    // The previous list may have been decoded only in part.
                    Mode::Fetch(_) if at > covered && !wanted.is_empty() => false,
                    Mode::Fetch(_) => at < u64::from(span.end) && (at < range.end || is_within_batch),
                };
                if !is_needed {
                    break;
                }

                wanted.push(Wanted { journal: span.journal, extent, request: index, at });
                covered = end;
            }
        }
        wanted
    }

    /// Copies the part of `payload`, which is at `position` of the segment, that the result has room for.
    fn store(&mut self, position: u64, payload: &[u8], block: u64) {
        let len = self.len.expect("a request with reads has a result");
        let buffer = self.buffer.get_or_insert_with(|| result_buffer(len, block));
        let start = self.request.range.start - self.request.range.start % block;

        let payload = &payload[start.saturating_sub(position) as usize..];
        let from = position.saturating_sub(start) as usize;
        let to = len.min(from + payload.len());

        // Reads complete in any order.
        if buffer.len() == from {
            buffer.extend_from_slice(&payload[..to - from]);
        } else {
            buffer.pad_with_zeros_to(to.max(buffer.len()));
            buffer[from..to].copy_from_slice(&payload[..to - from]);
        }
    }

    fn finish(mut self, block: u64) -> Option<RangeData> {
        let len = self.len?;
        let mut buffer = self.buffer.take().unwrap_or_else(|| result_buffer(len, block));
        buffer.pad_with_zeros_to(len);
        let is_verified = self.is_intact && !self.has_unchecked;
        let Self { request, requested, files, has_all_files, is_intact, error, .. } = self;
        Some(RangeData {
            requested,
            spans: request.spans,
            is_verified,
            bytes: buffer.freeze(),
            files,
            has_all_files,
            is_intact,
            error,
        })
    }
}

fn result_buffer(len: usize, block: u64) -> AlignedBuf {
    AlignedBuf::with_capacity_and_align(len, (block as usize).max(ALIGN))
}

impl MergedRead {
    fn of(wanted: Wanted, block: u64) -> Self {
        let start = u64::from(wanted.extent.position) / block * block;
        let end = wanted.extent.end().next_multiple_of(block).max(start + block);
        Self { file: wanted.file(), range: start..end, members: [wanted].into(), is_retry: false, is_cached: false }
    }

    pub(crate) fn len(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Returns the [cost](RunningRound::poll_step) of handling its result.
    fn cost(&self) -> usize {
        let weight = |extent: Extent| if extent.content == Content::List { LIST_BYTE_COST } else { 1 };
        self.members.iter().map(|wanted| wanted.extent.len as usize * weight(wanted.extent)).sum()
    }

    pub(crate) fn step(&self, file: FileId) -> Step {
        Step::Read { file, offset: self.range.start, len: self.len() as usize }
    }

    /// Returns the most unwanted bytes that are worth reading to save an operation.
    ///
    /// A volume limits bytes and operations separately. Once its reads are as large as [`OPERATION_COST`], only bytes count.
    fn gap_max(&self, block: u64) -> u64 {
        if self.len() < OPERATION_COST { OPERATION_COST } else { block }
    }
}

/// Adds an extent to the last of `reads` if it follows closely, or else to a new one.
fn push_merged(reads: &mut VecDeque<MergedRead>, wanted: Wanted, mode: Mode, block: u64) {
    let end = wanted.extent.end().next_multiple_of(block);
    match reads.back_mut() {
        Some(last)
            if last.file == wanted.file()
                && (last.range.start..=last.range.end + last.gap_max(block))
                    .contains(&wanted.extent.position.into())
                && end <= mode.read_end_max(last.range.start, wanted.extent.content) =>
        {
            last.range.end = last.range.end.max(end);
            last.members.push(wanted);
        }
        _ => reads.push_back(MergedRead::of(wanted, block)),
    }
}

impl Stretch {
    /// Returns the length that the bytes between `end` and the extent `next` add to the stretch.
    fn gap(self, end: u64, next: Extent) -> u64 {
        u64::from(next.position).abs_diff(end).min(self.len_max / STRETCH_BATCHES_MIN)
    }
}

/// The [cost](RunningRound::poll_step) that is left to a task in this iteration of the shard.
#[derive(Debug, Default)]
pub(crate) struct CpuBudget {
    remaining: usize,
    renewed_at: Instant,
}

impl CpuBudget {
    /// Begins an iteration.
    pub(crate) fn renew(&mut self, now: Instant) {
        // Unless work was left over, the shard may have slept.
        let busy_us = if self.is_spent() { now.saturating_duration_since(self.renewed_at).0 as usize } else { 0 };
        self.remaining =
            busy_us.saturating_mul(COST_PER_MICROSECOND).clamp(*ITERATION_COST.start(), *ITERATION_COST.end());
        self.renewed_at = now;
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.remaining == 0
    }

    pub(crate) fn charge(&mut self, cost: usize) {
        self.remaining = self.remaining.saturating_sub(cost);
    }
}

/// The way in which a journal file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileKey {
    file: JournalFile,
    /// Its slot, unless it is archived. An open that ends after it has left the slot may have found the slot's next file.
    slot: Option<u32>,
    /// Whether it is read through the page cache.
    is_cached: bool,
}

/// An operation that opens a journal file.
#[derive(Debug)]
struct Opening {
    op: OpId,
    key: FileKey,
    file: FileId,
    path: String,
}

/// A round whose reads are operations of a running store.
///
/// It opens the journal files itself, one after the other, and each is closed after its last read.
#[derive(Debug)]
pub(crate) struct RunningRound {
    round: Round,
    task: StorageTask,
    in_flight: BTreeMap<OpId, (MergedRead, SharedFile)>,
    /// The reads that have completed or were found in memory. They count as in flight until a step handles them.
    results: VecDeque<(MergedRead, Result<Bytes, IoError>)>,
    opening: Option<Opening>,
    /// The last file that was not found in its slot, because it is being archived.
    renamed: Option<JournalFile>,
    /// The file that was opened last.
    file: Option<(FileKey, SharedFile)>,
    /// Every open file holds one reference.
    open_files: Arc<()>,
}

impl RunningRound {
    /// Creates a round whose completions are routed to `task`. Only [`StorageTask::Read`] uses the page cache.
    pub(crate) fn new(round: Round, task: StorageTask) -> Self {
        Self {
            round,
            task,
            in_flight: BTreeMap::new(),
            results: VecDeque::new(),
            opening: None,
            renamed: None,
            file: None,
            open_files: Arc::default(),
        }
    }

    /// Takes all steps that need no completion. Returns whether the round is complete.
    pub(crate) fn poll(&mut self, journal: &Journal, io: &mut Io<'_>) -> bool {
        loop {
            self.poll_step(journal, io, |_, _| None);
            if !self.has_step() {
                return self.is_complete();
            }
        }
    }

    /// Handles one result or a part of the plan, and starts further reads. `before_read` may return the cached bytes of each.
    ///
    /// Returns the *cost*: the bytes of batches that take as much CPU time to verify and copy.
    pub(crate) fn poll_step(
        &mut self,
        journal: &Journal,
        io: &mut Io<'_>,
        mut before_read: impl FnMut(&MergedRead, &mut Io<'_>) -> Option<Bytes>,
    ) -> usize {
        let mut cost = 0;
        if let Some((read, result)) = self.results.pop_front() {
            cost += read.cost();
            self.round.handle_read(read, result);
        } else if self.round.advance_plan() && self.round.plan.is_some() {
            cost += PLAN_STEP_COST;
        }

        while self.opening.is_none()
            && let Some(next) = self.round.peek_read(|file| journal.has_file(file))
        {
            // A commit would have to wait for the kernel's read-ahead in its file, and then drop those pages.
            next.is_cached = self.task == StorageTask::Read && !next.is_retry && journal.is_file_complete(next.file);
            let slot = if self.renamed == Some(next.file) { None } else { journal.slot_of(next.file) };
            let key = FileKey { file: next.file, slot, is_cached: next.is_cached };
            let Some((_, file)) = self.file.as_ref().filter(|(open, _)| *open == key) else {
                self.open(key, journal, io);
                break;
            };

            let read = self.round.start_read();
            if let Some(bytes) = before_read(&read, io)
                && read.is_cached
            {
                self.results.push_back((read, Ok(bytes)));
            } else {
                // The kernel copies cached pages during the submission.
                cost += READ_COST + if read.is_cached { read.len() as usize / 2 } else { 0 };
                self.in_flight.insert(io.submit(self.task, [read.step(file.id())].into()), (read, file.clone()));
            }
        }
        cost
    }

    /// Returns whether another step would make progress without a completion.
    pub(crate) fn has_step(&self) -> bool {
        !self.results.is_empty() || self.round.plan.is_some()
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.round.is_complete()
    }

    /// Opens the file of the next read, unless the reads in flight keep too many others open.
    fn open(&mut self, key: FileKey, journal: &Journal, io: &mut Io<'_>) {
        self.file = None;
        if Arc::strong_count(&self.open_files) > OPEN_FILES_MAX {
            return;
        }

        let FileKey { file: (id, ordinal), slot, is_cached } = key;
        let path = slot.map_or_else(|| id.archive_path(ordinal), |slot| journal.geometry().path(slot));
        let mode = if is_cached { OpenMode::READ_BUFFERED } else { OpenMode::READ };
        let file = io.ids.file();
        let op = io.submit(self.task, [Step::Open { file, path: path.clone(), mode }, Step::Share { file }].into());
        self.opening = Some(Opening { op, key, file, path });
    }

    pub(crate) fn owns(&self, op: OpId) -> bool {
        self.in_flight.contains_key(&op) || self.opening.as_ref().is_some_and(|opening| opening.op == op)
    }

    /// Returns whether no operation is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.opening.is_none()
    }

    /// Returns the bytes of the reads in flight and of the results.
    pub(crate) fn memory(&self) -> usize {
        let buffers = self.round.requests.iter().filter_map(|progress| progress.buffer.as_ref());
        self.round.in_flight_bytes as usize + buffers.map(|buffer| buffer.len()).sum::<usize>()
    }

    pub(crate) fn handle_completion(&mut self, op: OpId, result: IoResult) {
        let result = result.map(|mut reads| reads.pop().unwrap_or_default());
        let Some(Opening { key, file, path, .. }) = self.opening.take_if(|opening| opening.op == op) else {
            let (read, _) = self.in_flight.remove(&op).expect("the read is in flight");
            return self.results.push_back((read, result));
        };

        if let Ok(lease) = result {
            self.file = Some((key, SharedFile::new(file, path, lease, Arc::clone(&self.open_files))));
        } else if key.slot.is_some() && result.as_ref().is_err_and(|error| error.errno == ENOENT) {
            self.renamed = Some(key.file);
        } else {
            let read = self.round.start_read();
            self.round.handle_read(read, result);
        }
    }

    /// See [`Round::finish`].
    pub(crate) fn finish(self) -> Vec<Option<RangeData>> {
        self.round.finish()
    }
}
