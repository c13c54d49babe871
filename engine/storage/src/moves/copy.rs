//! Copies the files of a growing log to its future directory, oldest segment first.
//!
//! Written blocks and sealed segments never change, so they need no lock. The rest of the unsealed segments, and the other
//! files of those, are copied under the lock. Everything is read twice, because the source is removed, and a bad read
//! would then be permanent. Batches are not verified: the scrubber and reads do that, as in the source.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::cmp::Ordering;

use bytes::Bytes;
use corelog_base::io::{EIO, ENOENT, EWOULDBLOCK, IoError, IoResult, OpenMode, Step};
use corelog_base::types::Offset;
use corelog_wire::buffer::{ALIGN, AlignedBuf};

use crate::log::partition_log::PartitionLog;
use crate::log::segment::Segment;
use crate::paths::{self, SEGMENT_EXTENSIONS};
use crate::submit::Io;
use crate::writeback::steps::write_small_file;

/// The largest read, in bytes.
pub(super) const CHUNK_BYTES: u64 = 1 << 20;

/// The next operation, or the one in flight.
#[derive(Debug, Default)]
enum CopyStep {
    #[default]
    Idle,
    /// Reading up to `len` bytes at the cursor. With `ends_file`, no more are needed.
    Reading {
        len: u64,
        ends_file: bool,
    },
    /// `data` is to be written at the cursor.
    Writing {
        data: Bytes,
        ends_file: bool,
    },
    /// Removing the oldest copied segment, which the log no longer has.
    Removing,
    /// Writing the leader epochs, which is the last step.
    Finishing,
    Finished,
}

/// The state of one copy.
#[derive(Debug, Default)]
pub(super) struct FileCopier {
    /// The cursor's segment. It may lie before the next segment to copy.
    segment: Offset,
    /// The cursor's file, as an index into [`SEGMENT_EXTENSIONS`].
    file: usize,
    /// The cursor's position in bytes, a multiple of the block size.
    position: u64,
    /// The segments that may have files in the future directory.
    copied: VecDeque<Offset>,
    step: CopyStep,
}

/// Returns the length of the part of a segment's file that write-back will not write again.
fn written_len(log: &PartitionLog, segment: &Segment) -> u64 {
    let written = log.written_point();
    match segment.base_offset.cmp(&written.segment) {
        Ordering::Less => segment.len,
        Ordering::Equal => written.position,
        Ordering::Greater => 0,
    }
}

impl FileCopier {
    /// Returns the bytes of segments in the copy, and the offsets from its first incomplete segment to the log end.
    pub(super) fn progress(&self, log: &PartitionLog) -> (u64, i64) {
        let complete = log.segments.iter().take_while(|segment| segment.base_offset < self.segment);
        let partial = if self.file == 0 { self.position } else { log.segments[log.segment_of(self.segment)].len };
        let bytes = complete.map(|segment| segment.len).sum::<u64>() + partial;
        (bytes, (log.log_end - self.segment.max(log.log_start)).max(0))
    }

    /// Returns the next operation, or `None` if the copy has caught up. With `is_locked`, it is then complete.
    pub(super) fn next_steps(
        &mut self,
        log: &PartitionLog,
        future: &str,
        is_locked: bool,
        chunk_bytes: u64,
        io: &mut Io<'_>,
    ) -> Option<Vec<Step>> {
        match &self.step {
            CopyStep::Writing { data, ends_file } => return Some(self.write_steps(data, *ends_file, future, io)),
            CopyStep::Finished => return None,
            CopyStep::Idle | CopyStep::Reading { .. } | CopyStep::Removing | CopyStep::Finishing => {}
        }

        if let Some(&deleted) = self.copied.front().filter(|base| **base < log.segments[0].base_offset) {
            self.step = CopyStep::Removing;
            let remove = |extension| Step::RemoveFile { path: paths::file(future, deleted, extension) };
            return Some(SEGMENT_EXTENSIONS.map(remove).into());
        }

        while let Some(segment) = self.seek(log) {
            let is_sealed = segment.base_offset < log.written_point().segment;
            let is_final = is_locked || is_sealed;
            let end = match self.file {
                0 => written_len(log, segment),
                _ if is_final => u64::MAX,
                _ => 0,
            };
            if !is_final && self.position >= end {
                self.step = CopyStep::Idle;
                return None;
            }
            if end == 0 && !is_sealed {
                // Write-back will create the file.
                self.next_file();
                continue;
            }

            // The throttle does not apply under the lock.
            let chunk_bytes = if is_locked { CHUNK_BYTES } else { chunk_bytes.next_multiple_of(io.block as u64) };
            let len = chunk_bytes.min(end.saturating_sub(self.position));
            self.step = CopyStep::Reading { len, ends_file: is_final && self.position + len >= end };

            let file = io.ids.file();
            let path = paths::file(&log.dir(), self.segment, SEGMENT_EXTENSIONS[self.file]);
            let mode = if self.file == 0 { OpenMode::READ } else { OpenMode::READ_BUFFERED };
            let read =
                Step::Read { file, offset: self.position, len: (len.max(1) as usize).next_multiple_of(io.block) };
            return Some(vec![Step::Open { file, path, mode }, read.clone(), read, Step::Close { file }]);
        }

        assert!(is_locked, "the active segment is completed only under the lock");
        let mut steps = Vec::new();
        let epochs = log.epochs.to_checkpoint_file(log.flushed.offset);
        write_small_file(format!("{future}/leader-epoch-checkpoint"), epochs.into_bytes(), io.ids, &mut steps);
        self.step = CopyStep::Finishing;
        Some(steps)
    }

    /// Moves the cursor to the first segment that the log has at or after it.
    fn seek<'a>(&mut self, log: &'a PartitionLog) -> Option<&'a Segment> {
        let at = log.segments.partition_point(|segment| segment.base_offset < self.segment);
        let segment = log.segments.get(at)?;
        if segment.base_offset != self.segment {
            self.segment = segment.base_offset;
            self.file = 0;
            self.position = 0;
        }
        Some(segment)
    }

    fn next_file(&mut self) {
        self.step = CopyStep::Idle;
        self.position = 0;
        self.file += 1;
        if self.file == SEGMENT_EXTENSIONS.len() {
            self.file = 0;
            self.segment = self.segment + 1;
        }
    }

    fn write_steps(&self, data: &Bytes, ends_file: bool, future: &str, io: &mut Io<'_>) -> Vec<Step> {
        let file = io.ids.file();
        let is_direct = self.file == 0;
        let path = paths::file(future, self.segment, SEGMENT_EXTENSIONS[self.file]);
        let mut steps = vec![Step::Open { file, path, mode: OpenMode { direct: is_direct, ..OpenMode::WRITE } }];

        if !data.is_empty() {
            let len = if is_direct { data.len().next_multiple_of(io.block) } else { data.len() };
            let mut buffer = AlignedBuf::with_capacity_and_align(len, io.block.max(ALIGN));
            buffer.extend_from_slice(data);
            buffer.pad_with_zeros_to(len);
            steps.push(Step::Write { file, offset: self.position, data: [buffer.freeze()].into(), durable: false });
        }
        if ends_file {
            steps.push(Step::SetLen { file, len: self.position + data.len() as u64 });
        }

        // The kernel may forget the error of a buffered write once the file is closed.
        if ends_file || !is_direct {
            steps.push(Step::Sync { file });
        }
        steps.push(Step::Close { file });
        steps
    }

    /// Handles the result of the last operation, and returns the number of bytes that it has written. After an error,
    /// [`Self::next_steps`] repeats the operation.
    pub(super) fn handle_completion(&mut self, log: &PartitionLog, result: IoResult) -> Result<u64, IoError> {
        match &self.step {
            &CopyStep::Reading { len, ends_file } => self.handle_read(log, len, ends_file, result)?,
            CopyStep::Writing { data, ends_file } => {
                result?;
                let bytes = data.len() as u64;
                if *ends_file {
                    self.next_file();
                } else {
                    self.position += bytes;
                    self.step = CopyStep::Idle;
                }
                return Ok(bytes);
            }
            CopyStep::Removing => {
                result?;
                self.copied.pop_front();
            }
            CopyStep::Finishing => {
                result?;
                self.step = CopyStep::Finished;
            }
            CopyStep::Idle | CopyStep::Finished => unreachable!("no operation is in flight"),
        }
        Ok(0)
    }

    fn handle_read(&mut self, log: &PartitionLog, len: u64, ends_file: bool, result: IoResult) -> Result<(), IoError> {
        let data = match result {
            Ok(mut reads) => {
                // The rest of the last block may have been written meanwhile.
                reads.iter_mut().for_each(|data| data.truncate(len as usize));
                if reads[0] != reads[1] {
                    let path = paths::file(&log.dir(), self.segment, SEGMENT_EXTENSIONS[self.file]);
                    return Err(IoError { step: 0, errno: EWOULDBLOCK, what: format!("two reads of {path} differ") });
                }
                reads.pop()
            }
            Err(error) if error.errno == ENOENT => None,
            Err(error) => return Err(error),
        };

        // Only the records that the log still has must exist. All other files are optional or can be rebuilt.
        let is_short = data.as_ref().map_or(0, Bytes::len) < len as usize;
        let is_deleted = self.segment < log.segments[0].base_offset
            || log.segments[log.segment_of(self.segment)].next_offset <= log.log_start;
        if is_short && self.file == 0 && !is_deleted {
            let what = format!("{} is missing or truncated", log.segment_path(self.segment));
            return Err(IoError { step: 0, errno: EIO, what });
        }

        // Unless the log has files, a directory of its name belongs to another topic.
        let data = if log.may_have_files() { data } else { None };
        let Some(data) = data else {
            self.next_file();
            return Ok(());
        };
        if self.copied.back() != Some(&self.segment) {
            self.copied.push_back(self.segment);
        }
        self.step = CopyStep::Writing { data, ends_file: ends_file || is_short };
        Ok(())
    }
}
