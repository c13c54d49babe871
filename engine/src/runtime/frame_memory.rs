//! Lock-free buffer pool and node-wide memory budget for request frames above 16 KiB.
//!
//! Invariants:
//! - Buffers in use plus cached buffers never exceed the budget. A buffer counts until its last reference is dropped.
//! - Large buffers take at most half of the general budget, so they cannot starve ordinary requests.
//! - A *reserve* for one maximum-size frame is granted to one waiter at a time, so that partially received frames
//!   cannot deadlock.
//! - A buffer may be dropped on any thread. Reactors with waiters are then notified.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};

use bytes::Bytes;
use corelog_wire::buffer::{ALIGN, AlignedBuf};

use super::notifier::Bell;
use super::provided::CHUNK_BYTES;
use super::slot::Slot;

/// The first buffer of a frame on a connection that has not sent a large one before.
pub(crate) const FIRST_BYTES: usize = 64 * 1024;
/// Largest frame of a client with default settings.
pub(crate) const ORDINARY_BYTES: usize = 1024 * 1024 + FIRST_BYTES;
/// Upper limit on the initial buffer, regardless of the connection's history.
pub(crate) const TRUSTED_BYTES: usize = 4 * ORDINARY_BYTES;
/// Smallest size class.
const CLASS_BYTES_MIN: usize = 32 * 1024;
/// Number of size classes: two per doubling, up to [`ORDINARY_BYTES`].
const CLASSES: usize = 12;
/// Cached buffers per size class.
const KEPT_MAX: usize = 64;

const _: () = assert!(CHUNK_BYTES <= CLASS_BYTES_MIN && FIRST_BYTES >= CLASS_BYTES_MIN);
const _: () = assert!(ORDINARY_BYTES <= class_bytes(CLASSES - 1) && ORDINARY_BYTES > class_bytes(CLASSES - 2));

/// The part of the budget that a buffer is charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Share {
    Ordinary,
    Large,
    Lane,
}

/// One reactor's handle to the pool.
pub(crate) struct FrameMemory {
    shelf: Arc<Shelf>,
    /// This reactor's index in the pool.
    host: usize,
    lane_bytes: usize,
}

struct Shelf {
    /// The general budget in bytes, excluding the reserve.
    limit: usize,
    reserved: Reserved,
    /// Bytes cached in `classes`.
    kept: AtomicUsize,
    classes: [[Slot<AlignedBuf>; KEPT_MAX]; CLASSES],
    lane_lent: AtomicBool,
    hosts: Vec<Borrower>,
}

/// Total and large-buffer usage in units of [`ALIGN`], packed into one atomic so that they change together.
#[derive(Default)]
struct Reserved(AtomicU64);

/// Wait state of one reactor.
struct Borrower {
    /// Memory was freed while it had waiters.
    freed: AtomicBool,
    /// It has connections waiting for memory.
    waits: AtomicBool,
    /// `None` on a single-shard node.
    bell: Option<Arc<Bell>>,
}

/// A frame buffer, charged to the budget until dropped.
pub(crate) struct FrameBuffer {
    memory: Option<Box<AlignedBuf>>,
    share: Share,
    shelf: Arc<Shelf>,
}

impl FrameMemory {
    /// Creates a pool for one reactor. `frame_bytes_max` is capped at half of `budget`.
    pub(crate) fn new(budget: usize, frame_bytes_max: usize) -> Self {
        let [alone] =
            Self::shared(budget, frame_bytes_max, vec![None]).try_into().ok().expect("one handle per reactor");
        alone
    }

    /// Like [`FrameMemory::new`], with one handle per notifier.
    pub(crate) fn shared(budget: usize, frame_bytes_max: usize, bells: Vec<Option<Arc<Bell>>>) -> Vec<Self> {
        let lane_bytes = frame_bytes_max.min(budget / 2).max(CHUNK_BYTES);
        let borrower = |bell| Borrower { freed: AtomicBool::new(false), waits: AtomicBool::new(false), bell };
        let shelf = Arc::new(Shelf {
            limit: budget.saturating_sub(lane_bytes).max(ORDINARY_BYTES),
            reserved: Reserved::default(),
            kept: AtomicUsize::new(0),
            classes: std::array::from_fn(|_| std::array::from_fn(|_| Slot::default())),
            lane_lent: AtomicBool::new(false),
            hosts: bells.into_iter().map(borrower).collect(),
        });
        (0..shelf.hosts.len()).map(|host| Self { shelf: Arc::clone(&shelf), host, lane_bytes }).collect()
    }

    /// The largest frame that can be received.
    pub(crate) fn frame_bytes_max(&self) -> usize {
        self.lane_bytes
    }

    /// Whether memory was freed since the last call while this reactor had waiters.
    pub(crate) fn freed(&self) -> bool {
        self.shelf.hosts[self.host].freed.swap(false, Ordering::Acquire)
    }

    /// Sets whether this reactor has waiters. Retry the allocation afterwards, because earlier frees are not reported.
    pub(crate) fn wait(&self, waits: bool) {
        self.shelf.hosts[self.host].waits.store(waits, Ordering::Relaxed);
        // Either the retry sees the freed memory, or the freeing thread sees the flag.
        fence(Ordering::SeqCst);
    }

    /// Bytes in use by all reactors, excluding the reserve.
    pub(crate) fn lent(&self) -> usize {
        self.shelf.reserved.all().saturating_sub(self.shelf.kept.load(Ordering::Relaxed))
    }

    /// Allocates at least `capacity` bytes if the budget allows.
    pub(crate) fn lend(&self, capacity: usize) -> Option<FrameBuffer> {
        let shelf = &self.shelf;
        let lent = |memory, share| FrameBuffer { memory: Some(memory), share, shelf: Arc::clone(shelf) };
        let class = class_of(capacity);
        if let Some(memory) = class.and_then(|class| shelf.take(class)) {
            return Some(lent(memory, Share::Ordinary));
        }
        let size = class.map_or(capacity.next_multiple_of(ALIGN), class_bytes);
        let share = if class.is_some() { Share::Ordinary } else { Share::Large };
        if !shelf.reserve(size, share) {
            return None;
        }
        let memory = AlignedBuf::with_capacity(size);
        assert_eq!(memory.capacity(), size);
        Some(lent(Box::new(memory), share))
    }

    /// Allocates from the reserve if it is free.
    pub(crate) fn lend_lane(&self, capacity: usize) -> Option<FrameBuffer> {
        assert!(capacity <= self.lane_bytes, "a frame of {capacity} bytes exceeds the reserve of {}", self.lane_bytes);
        if self.shelf.lane_lent.swap(true, Ordering::Acquire) {
            return None;
        }
        let memory = Some(Box::new(AlignedBuf::with_capacity(capacity)));
        Some(FrameBuffer { memory, share: Share::Lane, shelf: Arc::clone(&self.shelf) })
    }
}

impl Reserved {
    fn all(&self) -> usize {
        Self::halves(self.0.load(Ordering::Relaxed)).0
    }

    /// Unpacks total and large-buffer bytes.
    fn halves(units: u64) -> (usize, usize) {
        ((units >> 32) as usize * ALIGN, (units & u64::from(u32::MAX)) as usize * ALIGN)
    }

    fn units(bytes: usize, share: Share) -> u64 {
        let units = (bytes / ALIGN) as u64;
        units << 32 | if share == Share::Large { units } else { 0 }
    }

    /// Whether `bytes` more would respect the cap on large buffers.
    fn is_within_share(&self, bytes: usize, share: Share, limit: usize) -> bool {
        let (_, large) = Self::halves(self.0.load(Ordering::Relaxed));
        share != Share::Large || large + bytes <= limit / 2
    }

    /// Charges `bytes` if the limits allow.
    fn add(&self, bytes: usize, share: Share, limit: usize) -> bool {
        let add = |units| {
            let (all, large) = Self::halves(units + Self::units(bytes, share));
            (all <= limit && large <= limit / 2).then(|| units + Self::units(bytes, share))
        };
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    fn subtract(&self, bytes: usize, share: Share) {
        self.0.fetch_sub(Self::units(bytes, share), Ordering::Relaxed);
    }
}

impl Shelf {
    /// Charges `size` bytes, evicting cached buffers as needed, largest first.
    fn reserve(&self, size: usize, share: Share) -> bool {
        let mut has_freed = false;
        let is_reserved = loop {
            if self.reserved.add(size, share, self.limit) {
                break true;
            }
            let may_help = self.reserved.is_within_share(size, share, self.limit);
            let kept = (0..CLASSES).rev().filter(|_| may_help).find_map(|class| self.take(class));
            let Some(memory) = kept else { break false };
            let freed = memory.capacity();
            drop(memory);
            self.reserved.subtract(freed, Share::Ordinary);
            has_freed = true;
        };
        if has_freed {
            // Eviction may have freed a surplus that another reactor is waiting for.
            self.tell();
        }
        is_reserved
    }

    /// Takes a cached buffer, which remains charged.
    fn take(&self, class: usize) -> Option<Box<AlignedBuf>> {
        let memory = self.classes[class].iter().filter(|slot| !slot.is_empty()).find_map(Slot::take)?;
        self.kept.fetch_sub(memory.capacity(), Ordering::Relaxed);
        Some(memory)
    }

    /// Caches a buffer. Returns a buffer if the cache is full.
    fn keep(&self, class: usize, memory: Box<AlignedBuf>) -> Option<Box<AlignedBuf>> {
        let size = memory.capacity();
        self.kept.fetch_add(size, Ordering::Relaxed);
        let mut left = Some(memory);
        let mut free = self.classes[class].iter().filter(|slot| slot.is_empty());
        while left.is_some()
            && let Some(slot) = free.next()
        {
            // If another thread filled the slot first, continue with its buffer.
            left = slot.replace(left);
        }
        if left.is_some() {
            self.kept.fetch_sub(size, Ordering::Relaxed);
        }
        left
    }

    /// Notifies the reactors that have waiters.
    fn tell(&self) {
        // Pairs with the fence in `set_waiting`.
        fence(Ordering::SeqCst);
        for host in self.hosts.iter().filter(|host| host.waits.load(Ordering::Relaxed)) {
            host.freed.swap(true, Ordering::Release);
            if let Some(bell) = &host.bell {
                bell.notify();
            }
        }
    }
}

impl FrameBuffer {
    /// Converts to [`Bytes`]. The buffer is released with the last reference.
    pub(crate) fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }

    /// Leaks the memory: the kernel may still write to it.
    pub(crate) fn leak(mut self) {
        std::mem::forget(self.memory.take());
    }
}

impl Deref for FrameBuffer {
    type Target = AlignedBuf;

    fn deref(&self) -> &AlignedBuf {
        self.memory.as_ref().expect("memory is present until drop")
    }
}

impl DerefMut for FrameBuffer {
    fn deref_mut(&mut self) -> &mut AlignedBuf {
        self.memory.as_mut().expect("memory is present until drop")
    }
}

impl AsRef<[u8]> for FrameBuffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for FrameBuffer {
    fn drop(&mut self) {
        let Some(mut memory) = self.memory.take() else { return };
        let size = memory.capacity();
        // Free the memory before releasing its budget.
        match self.share {
            // Not cached, because the cache is charged to the general budget.
            Share::Lane => {
                drop(memory);
                self.shelf.lane_lent.store(false, Ordering::Release);
            }
            Share::Large => {
                drop(memory);
                self.shelf.reserved.subtract(size, Share::Large);
            }
            Share::Ordinary => {
                memory.clear();
                let class = class_of(size).expect("ordinary buffers have a class");
                if self.shelf.keep(class, memory).is_some() {
                    self.shelf.reserved.subtract(size, Share::Ordinary);
                }
            }
        }
        self.shelf.tell();
    }
}

/// Returns the smallest size class that holds `capacity` bytes, or `None` for a large buffer.
fn class_of(capacity: usize) -> Option<usize> {
    (0..CLASSES).find(|&class| class_bytes(class) >= capacity)
}

/// 32 KiB, 48 KiB, 64 KiB, 96 KiB, 128 KiB and so on.
const fn class_bytes(class: usize) -> usize {
    let power = CLASS_BYTES_MIN << (class / 2);
    power + if class.is_multiple_of(2) { 0 } else { power / 2 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;

    #[test]
    fn classes_cover_every_size_up_to_the_largest() {
        assert_eq!(class_bytes(CLASSES - 1), 3 * MIB / 2);
        for capacity in [1, CLASS_BYTES_MIN, CLASS_BYTES_MIN + 1, 65 * 1024, MIB, MIB + 1, 3 * MIB / 2] {
            let class = class_of(capacity).unwrap();
            assert!(class_bytes(class) >= capacity && (class == 0 || class_bytes(class - 1) < capacity));
        }
        assert_eq!(class_of(3 * MIB / 2 + 1), None);
    }

    #[test]
    fn buffer_is_reused_after_last_reference() {
        let memory = FrameMemory::new(64 * MIB, 8 * MIB);
        memory.wait(true);
        let mut buffer = memory.lend(40_000).unwrap();
        assert_eq!((buffer.capacity(), memory.lent()), (48 * 1024, 48 * 1024));
        buffer.extend_from_slice(b"frame");
        let address = buffer.as_ptr();
        let frame = buffer.freeze();
        let part = frame.slice(1..3);
        drop(frame);
        assert_eq!((&part[..], memory.lent(), memory.freed()), (&b"ra"[..], 48 * 1024, false));
        drop(part);
        assert_eq!((memory.lent(), memory.freed(), memory.freed()), (0, true, false));
        memory.wait(false);
        let again = memory.lend(48 * 1024).unwrap();
        assert_eq!((again.as_ptr(), again.len()), (address, 0));
    }

    #[test]
    fn free_notifies_waiting_reactors() {
        let bells: Vec<_> = (0..3).map(|_| Arc::new(Bell::new().unwrap())).collect();
        let hosts = FrameMemory::shared(8 * MIB, 2 * MIB, bells.iter().cloned().map(Some).collect());
        let lent: Vec<_> = std::iter::from_fn(|| hosts[0].lend(MIB)).collect();
        assert_eq!((lent.len(), hosts[1].lent()), (6, 6 * MIB));
        assert!(hosts[1].lend(MIB).is_none());
        hosts[1].wait(true);
        drop(lent);
        assert_eq!([0, 1, 2].map(|host: usize| hosts[host].freed()), [false, true, false]);
        assert_eq!([0, 1, 2].map(|host: usize| bells[host].answer()), [false, true, false]);
        let buffer = hosts[1].lend(MIB).unwrap();
        hosts[1].wait(false);
        std::thread::spawn(move || drop(buffer)).join().unwrap();
        assert!(!hosts[1].freed() && !bells[1].answer());
    }

    #[test]
    fn cached_buffers_count_against_the_budget() {
        let memory = FrameMemory::new(12 * MIB, 4 * MIB);
        let small: Vec<_> = std::iter::from_fn(|| memory.lend(FIRST_BYTES)).collect();
        assert_eq!(small.len(), 8 * MIB / FIRST_BYTES);
        drop(small);
        assert_eq!((memory.lent(), memory.shelf.reserved.all()), (0, KEPT_MAX * FIRST_BYTES));
        let larger: Vec<_> = std::iter::from_fn(|| memory.lend(MIB)).collect();
        assert_eq!((larger.len(), memory.shelf.reserved.all()), (8, 8 * MIB));
    }

    #[test]
    fn concurrent_use_preserves_the_budget() {
        let hosts = FrameMemory::shared(8 * MIB, 2 * MIB, vec![None, None, None]);
        std::thread::scope(|scope| {
            for (host, seed) in hosts.iter().zip(1_usize..) {
                scope.spawn(move || {
                    let mut lent = std::collections::VecDeque::new();
                    for turn in 0..20_000 {
                        lent.extend(host.lend((turn * seed * 40_009) % (2 * MIB) + 1));
                        assert!(host.shelf.reserved.all() <= host.shelf.limit);
                        if lent.len() > 3 || turn % 3 == 0 {
                            lent.pop_front();
                        }
                    }
                });
            }
        });
        assert_eq!(hosts[0].lent(), 0);
        let all: Vec<_> = std::iter::from_fn(|| hosts[0].lend(MIB)).collect();
        assert_eq!(all.len(), 6, "cached buffers are evicted");
    }

    #[test]
    fn large_frames_do_not_starve_ordinary_ones() {
        let memory = FrameMemory::new(40 * MIB, 20 * MIB);
        let large: Vec<_> = std::iter::from_fn(|| memory.lend(5 * MIB)).collect();
        assert_eq!(large.len(), 2, "half of 20 MiB");
        assert!(memory.lend(MIB).is_some());
        assert_eq!(memory.frame_bytes_max(), 20 * MIB);
    }

    #[test]
    fn reserve_serves_one_frame_at_a_time() {
        let memory = FrameMemory::new(8 * MIB, 100 * MIB);
        assert_eq!(memory.frame_bytes_max(), 4 * MIB);
        let lane = memory.lend_lane(4 * MIB).unwrap();
        assert!(memory.lend_lane(1).is_none());
        drop(lane);
        assert!(memory.lend_lane(4 * MIB).is_some());
        assert_eq!(memory.lent(), 0);
    }
}
