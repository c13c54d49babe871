//! Aligned, fixed-capacity buffers for direct I/O.
//!
//! Owns the only unsafe code of this crate. Invariants:
//! - A `Region` never moves and is freed once, when its last owner is gone.
//! - In every buffer the bytes `0..len` are initialised and `len <= capacity`. No `&[u8]` ever covers a byte at or
//!   beyond `len`.
//! - [`AlignedBuf`] is the only owner of its region, so it may hand out `&mut [u8]`.
//! - [`AppendBuf`] is the only writer of its region, and it writes at or beyond `len` only. Bytes below `len` never
//!   change again, so any number of threads (and the kernel) may read them meanwhile.
#![allow(unsafe_code)]

use alloc::alloc::{Layout, alloc, alloc_zeroed, dealloc, handle_alloc_error};
use alloc::sync::Arc;
use core::cell::RefCell;
use core::fmt;
use core::mem::MaybeUninit;
use core::ops::{Deref, DerefMut, Range};
use core::ptr::NonNull;
use core::slice;

use bytes::Bytes;

/// The default alignment in bytes. Sufficient for direct I/O with logical blocks of up to 4 KiB.
pub const ALIGN: usize = 4096;

/// A heap allocation with a fixed address, size and alignment. May be uninitialised.
struct Region {
    start: NonNull<u8>,
    layout: Layout,
}

// SAFETY: A region is global-allocator memory with no thread affinity. It does not expose its bytes; the wrapping
// buffers keep readers and the single writer on disjoint ranges.
unsafe impl Send for Region {}
// SAFETY: `&Region` exposes only the address.
unsafe impl Sync for Region {}

impl Region {
    /// The layout of `capacity` bytes rounded up to a multiple of `align`.
    fn layout(capacity: usize, align: usize) -> Layout {
        assert!(align.is_power_of_two(), "alignment {align} is not a power of two");
        let size = capacity.checked_next_multiple_of(align).expect("a buffer's capacity fits the address space");
        Layout::from_size_align(size, align).expect("a buffer's capacity fits the address space")
    }

    fn uninitialised(capacity: usize, align: usize) -> Self {
        let layout = Self::layout(capacity, align);
        if layout.size() == 0 {
            return Self::empty(layout);
        }
        // SAFETY: The layout's size is not zero.
        let start = unsafe { alloc(layout) };
        Self { start: NonNull::new(start).unwrap_or_else(|| handle_alloc_error(layout)), layout }
    }

    fn zeroed(capacity: usize, align: usize) -> Self {
        let layout = Self::layout(capacity, align);
        if layout.size() == 0 {
            return Self::empty(layout);
        }
        // SAFETY: The layout's size is not zero.
        let start = unsafe { alloc_zeroed(layout) };
        Self { start: NonNull::new(start).unwrap_or_else(|| handle_alloc_error(layout)), layout }
    }

    /// Creates a zero-sized region with a dangling, aligned pointer.
    fn empty(layout: Layout) -> Self {
        assert_eq!(layout.size(), 0);
        let start = core::ptr::without_provenance_mut::<u8>(layout.align());
        Self { start: NonNull::new(start).expect("an alignment is not zero"), layout }
    }

    fn capacity(&self) -> usize {
        self.layout.size()
    }

    fn align(&self) -> usize {
        self.layout.align()
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        if self.layout.size() > 0 {
            // SAFETY: `start` came from the global allocator with this very layout and is freed here only.
            unsafe { dealloc(self.start.as_ptr(), self.layout) }
        }
    }
}

/// A uniquely owned aligned buffer of fixed capacity, for direct writes and reads.
///
/// Dereferences to its initialised bytes `0..len`. It never grows; exceeding the capacity panics.
pub struct AlignedBuf {
    region: Region,
    len: usize,
}

impl AlignedBuf {
    /// An empty buffer for at least `capacity` bytes, rounded up to a multiple of [`ALIGN`]. Its memory is not zeroed.
    /// A capacity of 0 allocates nothing.
    pub fn with_capacity(capacity: usize) -> Self {
        Self::with_capacity_and_align(capacity, ALIGN)
    }

    /// Like [`AlignedBuf::with_capacity`], with a custom power-of-two alignment.
    pub fn with_capacity_and_align(capacity: usize, align: usize) -> Self {
        Self { region: Region::uninitialised(capacity, align), len: 0 }
    }

    /// A buffer of `len` zeros; its capacity is `len` rounded up to a multiple of [`ALIGN`].
    pub fn zeroed(len: usize) -> Self {
        Self { region: Region::zeroed(len, ALIGN), len }
    }

    /// The number of initialised bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no byte is initialised.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The capacity in bytes, a multiple of the alignment.
    pub fn capacity(&self) -> usize {
        self.region.capacity()
    }

    /// The unused capacity in bytes.
    pub fn remaining(&self) -> usize {
        self.capacity() - self.len
    }

    /// The alignment of the first byte, in bytes.
    pub fn align(&self) -> usize {
        self.region.align()
    }

    /// The address of the first byte. Valid for reads of `len` bytes and for writes of `capacity` bytes as long as the
    /// buffer lives and nobody holds a slice of it.
    pub fn as_ptr(&self) -> *const u8 {
        self.region.start.as_ptr()
    }

    /// Like [`AlignedBuf::as_ptr`], for use as the destination of a read.
    pub fn as_mut_ptr(&mut self) -> *mut u8 {
        self.region.start.as_ptr()
    }

    /// Appends all of `bytes`. Panics if they do not fit.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        assert!(bytes.len() <= self.remaining(), "{} bytes do not fit, {} are left", bytes.len(), self.remaining());
        // SAFETY: The source is a live slice and the destination lies inside the region (checked above). They cannot
        // overlap because `&mut self` guarantees exclusive access to the region.
        unsafe { self.region.start.as_ptr().add(self.len).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
        self.len += bytes.len();
    }

    /// Appends zeros until `len` bytes are initialised. Panics if `len` is below the current length or over capacity.
    pub fn pad_with_zeros_to(&mut self, len: usize) {
        assert!(self.len <= len && len <= self.capacity(), "cannot pad {} to {len}", self.len);
        // SAFETY: `self.len..len` lies inside the region (checked above), and `&mut self` is the only access.
        unsafe { self.region.start.as_ptr().add(self.len).write_bytes(0, len - self.len) };
        self.len = len;
    }

    /// Shortens the buffer. Panics if `len` exceeds the current length.
    pub fn truncate(&mut self, len: usize) {
        assert!(len <= self.len, "cannot truncate {} to {len}", self.len);
        self.len = len;
    }

    /// Empties the buffer, keeping its allocation.
    pub fn clear(&mut self) {
        self.len = 0;
    }

    /// Returns the spare capacity. Call [`AlignedBuf::set_len`] after writing to it.
    pub fn spare_mut(&mut self) -> &mut [MaybeUninit<u8>] {
        let spare = self.remaining();
        // SAFETY: `len..capacity` lies inside the region, may be uninitialised as the type says, and `&mut self` is the
        // only access for as long as the slice lives.
        unsafe { slice::from_raw_parts_mut(self.region.start.as_ptr().add(self.len).cast(), spare) }
    }

    /// Sets the length.
    ///
    /// # Safety
    /// The bytes in `0..len` must be initialised.
    pub unsafe fn set_len(&mut self, len: usize) {
        assert!(len <= self.capacity(), "length {len} is over the capacity {}", self.capacity());
        self.len = len;
    }

    /// Converts to [`Bytes`] without copying.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: `0..len` is initialised and lies inside the region, which lives as long as `self`; writing needs
        // `&mut self`.
        unsafe { slice::from_raw_parts(self.region.start.as_ptr(), self.len) }
    }
}

impl DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: As for `deref`, and `&mut self` is the only access.
        unsafe { slice::from_raw_parts_mut(self.region.start.as_ptr(), self.len) }
    }
}

impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AlignedBuf").field("len", &self.len).field("capacity", &self.capacity()).finish()
    }
}

/// The minimum copy size for non-temporal stores.
const NON_TEMPORAL_BYTES_MIN: usize = 16 << 10;

/// Copies `len` bytes to memory that the CPU will not read soon. It uses non-temporal stores, which take half
/// the time because they skip loading the destination, and do not pollute the cache.
///
/// # Safety
/// As for [`core::ptr::copy_nonoverlapping`].
#[cfg(all(target_arch = "x86_64", not(miri)))]
unsafe fn copy_non_temporal(from: *const u8, to: *mut u8, len: usize) {
    use core::arch::x86_64::{__m128i, _mm_loadu_si128, _mm_sfence, _mm_stream_si128};
    const LINE: usize = 64;
    let first = to.align_offset(LINE).min(len);
    let lines = (len - first) / LINE;
    let rest = first + lines * LINE;
    // SAFETY: All offsets are below `len`, which the caller guarantees to be valid. Streaming stores are cache-line
    // aligned, and the fence orders them before later writes.
    unsafe {
        to.copy_from_nonoverlapping(from, first);
        for line in 0..lines {
            let from = from.add(first + line * LINE).cast::<__m128i>();
            let to = to.add(first + line * LINE).cast::<__m128i>();
            let line = [0, 1, 2, 3].map(|part| _mm_loadu_si128(from.add(part)));
            line.into_iter().enumerate().for_each(|(part, bytes)| _mm_stream_si128(to.add(part), bytes));
        }
        if lines > 0 {
            _mm_sfence();
        }
        to.add(rest).copy_from_nonoverlapping(from.add(rest), len - rest);
    }
}

/// Copies `len` bytes. Miri uses this too, because it cannot execute non-temporal stores.
///
/// # Safety
/// As for [`core::ptr::copy_nonoverlapping`].
#[cfg(any(not(target_arch = "x86_64"), miri))]
unsafe fn copy_non_temporal(from: *const u8, to: *mut u8, len: usize) {
    // SAFETY: Guaranteed by the caller.
    unsafe { to.copy_from_nonoverlapping(from, len) };
}

/// An aligned append-only chunk: one writer appends while any number of readers hold slices of what is published.
///
/// Published bytes never change, so slices stay valid while the chunk grows and after it is gone: the memory is freed
/// with the last of them.
pub struct AppendBuf {
    region: Arc<Region>,
    len: usize,
    /// A cached view of the published prefix. Slices are taken from it, so only the first slice after an append
    /// allocates.
    published: RefCell<Bytes>,
}

/// Owns a published prefix of a region, for [`Bytes::from_owner`].
struct Published {
    region: Arc<Region>,
    len: usize,
}

impl AsRef<[u8]> for Published {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: `len` is the writer's length at creation (see `AppendBuf::slice`), so these bytes are initialised,
        // inside the region and never written again. The `Arc` keeps the region alive.
        unsafe { slice::from_raw_parts(self.region.start.as_ptr(), self.len) }
    }
}

impl AppendBuf {
    /// An empty chunk for at least `capacity` bytes, rounded up to a multiple of [`ALIGN`]. Its memory is not zeroed.
    pub fn with_capacity(capacity: usize) -> Self {
        Self::with_capacity_and_align(capacity, ALIGN)
    }

    /// Like [`AppendBuf::with_capacity`], with a custom power-of-two alignment.
    pub fn with_capacity_and_align(capacity: usize, align: usize) -> Self {
        let region = Arc::new(Region::uninitialised(capacity, align));
        Self { region, len: 0, published: RefCell::default() }
    }

    /// Clears the chunk for reuse, which avoids page faults. Returns `false` and keeps the contents if a slice is still
    /// alive.
    pub fn reuse(&mut self) -> bool {
        self.published.take();
        let unshared = Arc::get_mut(&mut self.region).is_some();
        if unshared {
            self.len = 0;
        }
        unshared
    }

    /// The number of published bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether nothing is published yet.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The capacity in bytes, a multiple of the alignment.
    pub fn capacity(&self) -> usize {
        self.region.capacity()
    }

    /// The unused capacity in bytes.
    pub fn remaining(&self) -> usize {
        self.capacity() - self.len
    }

    /// The alignment of the first byte, in bytes.
    pub fn align(&self) -> usize {
        self.region.align()
    }

    /// The address of the first byte. Valid for reads of `len` bytes as long as the chunk or a slice of it lives.
    pub fn as_ptr(&self) -> *const u8 {
        self.region.start.as_ptr()
    }

    /// Appends as much of `bytes` as fits and returns the number of bytes appended.
    #[inline]
    pub fn append(&mut self, bytes: &[u8]) -> usize {
        let fits = bytes.len().min(self.remaining());
        // SAFETY: `len..len + fits` lies inside the region. Readers only ever see bytes below `len` (`slice` and `read`
        // check it), and `&mut self` is the only writer. The source may be a published part of this very region, which
        // lies below `len` and so does not overlap.
        unsafe {
            let to = self.region.start.as_ptr().add(self.len);
            if fits < NON_TEMPORAL_BYTES_MIN {
                to.copy_from_nonoverlapping(bytes.as_ptr(), fits);
            } else {
                copy_non_temporal(bytes.as_ptr(), to, fits);
            }
        }
        self.len += fits;
        fits
    }

    /// Publishes `count` zeros. Panics if they do not fit.
    pub fn append_zeros(&mut self, count: usize) {
        assert!(count <= self.remaining(), "{count} zeros do not fit, {} bytes are left", self.remaining());
        // SAFETY: As for `append`: inside the region, at or beyond `len`, by the only writer.
        unsafe { self.region.start.as_ptr().add(self.len).write_bytes(0, count) };
        self.len += count;
    }

    /// Pads an empty chunk with `count` zeros, for data that starts mid-block. Panics if the chunk is not empty or too
    /// small.
    pub fn skip(&mut self, count: usize) {
        assert!(self.is_empty(), "only an empty chunk can skip");
        self.append_zeros(count);
    }

    /// A view of published bytes, shared by reference count. Panics if `range` is not published.
    pub fn slice(&self, range: Range<usize>) -> Bytes {
        self.check_published(&range);
        if range.is_empty() {
            return Bytes::new();
        }
        let mut published = self.published.borrow_mut();
        if range.end > published.len() {
            *published = Bytes::from_owner(Published { region: Arc::clone(&self.region), len: self.len });
        }
        published.slice(range)
    }

    /// Published bytes, borrowed. Panics if `range` is not published.
    pub fn read(&self, range: Range<usize>) -> &[u8] {
        self.check_published(&range);
        // SAFETY: The range is published: initialised, inside the region, never written again.
        unsafe { slice::from_raw_parts(self.region.start.as_ptr().add(range.start), range.len()) }
    }

    fn check_published(&self, range: &Range<usize>) {
        assert!(
            range.start <= range.end && range.end <= self.len,
            "{range:?} is not published, only {} bytes are",
            self.len
        );
    }
}

impl fmt::Debug for AppendBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AppendBuf").field("len", &self.len).field("capacity", &self.capacity()).finish()
    }
}

#[cfg(test)]
mod tests {
    extern crate std;

    use alloc::vec;
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn capacity_is_rounded_up_and_memory_is_aligned() {
        for (requested, expected) in [(0, 0), (1, ALIGN), (ALIGN, ALIGN), (ALIGN + 1, 2 * ALIGN)] {
            let buf = AlignedBuf::with_capacity(requested);
            assert_eq!(buf.capacity(), expected);
            assert_eq!(buf.as_ptr() as usize % ALIGN, 0);
            assert!(buf.is_empty());
            let chunk = AppendBuf::with_capacity(requested);
            assert_eq!(chunk.capacity(), expected);
            assert_eq!(chunk.as_ptr() as usize % ALIGN, 0);
        }
        let buf = AlignedBuf::with_capacity_and_align(100, 512);
        assert_eq!((buf.capacity(), buf.align(), buf.as_ptr() as usize % 512), (512, 512, 0));
        let big = AppendBuf::with_capacity_and_align(100, 65536);
        assert_eq!((big.capacity(), big.align(), big.as_ptr() as usize % 65536), (65536, 65536, 0));
    }

    #[test]
    fn aligned_buf_operations() {
        let mut buf = AlignedBuf::with_capacity(10);
        buf.extend_from_slice(b"hello");
        buf.extend_from_slice(b"");
        assert_eq!(&*buf, b"hello");
        buf[0] = b'j';
        buf.pad_with_zeros_to(8);
        assert_eq!(&*buf, b"jello\0\0\0");
        buf.truncate(2);
        assert_eq!(&*buf, b"je");
        buf.pad_with_zeros_to(4);
        assert_eq!(&*buf, b"je\0\0");
        buf.clear();
        assert_eq!((buf.len(), buf.remaining()), (0, ALIGN));
        assert_eq!(&*AlignedBuf::zeroed(5), [0; 5]);
        assert_eq!(AlignedBuf::zeroed(0).len(), 0);
    }

    #[test]
    fn large_appends_at_any_alignment() {
        let source: Vec<u8> = (0..3 * NON_TEMPORAL_BYTES_MIN).map(|at| (at * 31 % 251) as u8).collect();
        for (skip, from, len) in [(0, 0, 0), (1, 3, 1), (0, 0, 64), (63, 1, 2), (64, 0, 127), (5, 7, 2_000)] {
            let len = NON_TEMPORAL_BYTES_MIN + len;
            let mut chunk = AppendBuf::with_capacity(4 * NON_TEMPORAL_BYTES_MIN);
            chunk.skip(skip);
            assert_eq!(chunk.append(&source[from..from + len]), len);
            assert_eq!(chunk.append(b"end"), 3);
            assert!(chunk.read(0..skip).iter().all(|byte| *byte == 0));
            assert_eq!(chunk.read(skip..skip + len), &source[from..from + len]);
            assert_eq!(chunk.read(skip + len..chunk.len()), b"end");
        }
    }

    #[test]
    fn set_len_exposes_spare_capacity() {
        let mut buf = AlignedBuf::with_capacity(ALIGN);
        buf.extend_from_slice(b"ab");
        let spare = buf.spare_mut();
        assert_eq!(spare.len(), ALIGN - 2);
        spare[0].write(b'c');
        // SAFETY: Two bytes were appended, the third was just written.
        unsafe { buf.set_len(3) };
        assert_eq!(&*buf, b"abc");
    }

    #[test]
    fn freeze_does_not_copy() {
        let mut buf = AlignedBuf::with_capacity(ALIGN);
        buf.extend_from_slice(&[7; 100]);
        let address = buf.as_ptr();
        let frozen = buf.freeze();
        assert_eq!(frozen.as_ptr(), address);
        let part = frozen.slice(10..20);
        drop(frozen);
        assert_eq!(&part[..], [7; 10]);
        assert!(AlignedBuf::with_capacity(0).freeze().is_empty());
    }

    #[test]
    fn buffers_move_between_threads() {
        let mut buf = AlignedBuf::with_capacity(ALIGN);
        buf.extend_from_slice(b"x");
        let sum = std::thread::spawn(move || buf.iter().map(|&byte| u64::from(byte)).sum::<u64>()).join().unwrap();
        assert_eq!(sum, u64::from(b'x'));
    }

    #[test]
    #[should_panic(expected = "do not fit")]
    fn overflow_panics() {
        AlignedBuf::with_capacity(ALIGN).extend_from_slice(&[0; ALIGN + 1]);
    }

    #[test]
    #[should_panic(expected = "cannot pad")]
    fn padding_stays_inside_the_capacity() {
        AlignedBuf::with_capacity(ALIGN).pad_with_zeros_to(ALIGN + 1);
    }

    #[test]
    fn append_stops_at_the_capacity() {
        let mut chunk = AppendBuf::with_capacity(ALIGN);
        let bytes: Vec<u8> = (0..ALIGN + 10).map(|i| i as u8).collect();
        assert_eq!(chunk.append(&bytes[..ALIGN - 4]), ALIGN - 4);
        assert_eq!(chunk.append(&bytes[ALIGN - 4..]), 4);
        assert_eq!(chunk.append(&bytes), 0);
        assert_eq!((chunk.len(), chunk.remaining()), (ALIGN, 0));
        assert_eq!(chunk.read(0..ALIGN), &bytes[..ALIGN]);
        assert!(chunk.slice(ALIGN..ALIGN).is_empty());
    }

    #[test]
    fn slices_survive_append_and_drop() {
        let mut chunk = AppendBuf::with_capacity(ALIGN);
        chunk.skip(512);
        chunk.append(b"first");
        let all = chunk.slice(0..517);
        let first = chunk.slice(512..517);
        let reading = first.as_ref();
        chunk.append(b"second");
        chunk.append_zeros(2);
        assert_eq!(reading, b"first");
        assert_eq!(chunk.read(512..525), b"firstsecond\0\0");
        let tail = chunk.slice(515..520);
        drop(chunk);
        assert_eq!(&all[..512], &vec![0; 512][..]);
        drop(all);
        assert_eq!((&first[..], &tail[..]), (&b"first"[..], &b"stsec"[..]));
    }

    #[test]
    fn concurrent_readers_see_published_bytes() {
        let mut chunk = AppendBuf::with_capacity(4 * ALIGN);
        let mut readers = Vec::new();
        for round in 0..8u8 {
            let start = chunk.len();
            chunk.append(&[round; 1000]);
            let slice = chunk.slice(start..chunk.len());
            readers.push(std::thread::spawn(move || slice.iter().all(|&byte| byte == round)));
        }
        assert!(readers.into_iter().all(|reader| reader.join().unwrap()));
    }

    #[test]
    #[should_panic(expected = "is not published")]
    fn unpublished_bytes_cannot_be_sliced() {
        let mut chunk = AppendBuf::with_capacity(ALIGN);
        chunk.append(b"abc");
        let _ = chunk.slice(0..4);
    }

    #[test]
    #[should_panic(expected = "is not published")]
    fn unpublished_bytes_cannot_be_read() {
        let _ = AppendBuf::with_capacity(ALIGN).read(0..1);
    }

    #[test]
    #[should_panic(expected = "only an empty chunk can skip")]
    fn skip_after_append_panics() {
        let mut chunk = AppendBuf::with_capacity(ALIGN);
        chunk.append(b"abc");
        chunk.skip(1);
    }

    #[test]
    fn reuse_requires_no_live_slices() {
        let mut chunk = AppendBuf::with_capacity(ALIGN);
        chunk.append(b"first");
        let slice = chunk.slice(0..5);
        assert!(!chunk.reuse());
        assert_eq!((chunk.len(), &slice[..]), (5, &b"first"[..]));
        drop(slice);
        assert!(chunk.reuse());
        chunk.append(b"other");
        assert_eq!(chunk.read(0..5), b"other");
    }
}
