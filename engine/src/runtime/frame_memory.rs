//! Lock-free buffer pool and node-wide memory budget for request frames above 16 KiB.
//!
//! Each reactor has its own cache, to which its buffers return. Cached buffers stay charged, so a steady load writes to
//! nothing that all cores share.
//!
//! Invariants:
//! - Buffers in use plus cached buffers never exceed the budget, except for a frame in the reserve that is larger than
//!   half of it. A buffer counts until its last reference is dropped.
//! - Large buffers take at most half of the general budget, so they cannot starve ordinary requests.
//! - A *reserve* for one maximum-size frame is granted to one waiter at a time, so that partially received frames
//!   cannot deadlock.
//! - A buffer may be dropped on any thread. Reactors with waiters are then notified.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};

use bytes::Bytes;
use corelog_wire::buffer::{ALIGN, AlignedBuf};

use super::notifier::Notifier;
use super::provided::CHUNK_BYTES;
use super::slot::Slot;

/// The first buffer of a frame on a connection that has not sent a large one before.
pub(crate) const INITIAL_BUFFER_BYTES: usize = 64 * 1024;
/// Largest frame of a client with default settings.
pub(crate) const ORDINARY_BYTES: usize = 1024 * 1024 + INITIAL_BUFFER_BYTES;
/// Upper limit on the initial buffer, regardless of the connection's history.
pub(crate) const INITIAL_BUFFER_BYTES_MAX: usize = 4 * ORDINARY_BYTES;
/// Smallest size class.
const CLASS_BYTES_MIN: usize = 32 * 1024;
/// Number of size classes: two per doubling, up to [`ORDINARY_BYTES`].
const CLASSES: usize = 12;
/// Cached buffers per size class and reactor.
const CACHED_MAX: usize = 64;

const _: () = assert!(CHUNK_BYTES <= CLASS_BYTES_MIN && INITIAL_BUFFER_BYTES >= CLASS_BYTES_MIN);
const _: () = assert!(ORDINARY_BYTES <= class_bytes(CLASSES - 1) && ORDINARY_BYTES > class_bytes(CLASSES - 2));

/// The part of the budget that a buffer is charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BudgetClass {
    Ordinary,
    Large,
    Reserve,
}

/// One reactor's handle to the pool.
pub(crate) struct FrameMemory {
    home: Arc<Home>,
    reserve_bytes: usize,
}

/// A reactor's place in the pool. Buffers refer to this, so that each reactor has its own reference count.
#[repr(align(64))]
struct Home {
    pool: Arc<BufferPool>,
    reactor: usize,
}

struct BufferPool {
    /// The general budget in bytes, excluding the reserve.
    limit: usize,
    usage: Usage,
    reserve_in_use: AtomicBool,
    /// Indexed by reactor, like `reactors`.
    caches: Vec<Cache>,
    reactors: Vec<WaitState>,
}

/// The free buffers of one reactor.
#[repr(align(64))]
struct Cache {
    /// At least the bytes in `classes`.
    bytes: AtomicUsize,
    classes: [[Slot<AlignedBuf>; CACHED_MAX]; CLASSES],
}

/// Total and large-buffer usage in units of [`ALIGN`], packed into one atomic so that they change together.
#[derive(Default)]
struct Usage(AtomicU64);

/// Wait state of one reactor.
struct WaitState {
    /// Memory was freed while it had waiters.
    freed: AtomicBool,
    /// It has connections waiting for memory.
    has_waiters: AtomicBool,
    /// `None` on a single-shard node.
    notifier: Option<Arc<Notifier>>,
}

/// A frame buffer, charged to the budget until dropped.
pub(crate) struct FrameBuffer {
    memory: Option<Box<AlignedBuf>>,
    budget_class: BudgetClass,
    home: Arc<Home>,
}

impl FrameMemory {
    /// Creates a pool for one reactor. The reserve takes at most half of `budget`; the rest of it is in addition.
    pub(crate) fn new(budget: usize, frame_bytes_max: usize) -> Self {
        let [handle] =
            Self::shared(budget, frame_bytes_max, vec![None]).try_into().ok().expect("one handle per reactor");
        handle
    }

    /// Like [`FrameMemory::new`], with one handle per notifier.
    pub(crate) fn shared(budget: usize, frame_bytes_max: usize, notifiers: Vec<Option<Arc<Notifier>>>) -> Vec<Self> {
        let reserve_bytes = frame_bytes_max.max(CHUNK_BYTES);
        let wait_state =
            |notifier| WaitState { freed: AtomicBool::new(false), has_waiters: AtomicBool::new(false), notifier };
        let pool = Arc::new(BufferPool {
            limit: (budget - reserve_bytes.min(budget / 2)).max(ORDINARY_BYTES),
            usage: Usage::default(),
            caches: notifiers.iter().map(|_| Cache::new()).collect(),
            reserve_in_use: AtomicBool::new(false),
            reactors: notifiers.into_iter().map(wait_state).collect(),
        });
        (0..pool.reactors.len())
            .map(|reactor| Self { home: Arc::new(Home { pool: Arc::clone(&pool), reactor }), reserve_bytes })
            .collect()
    }

    /// The largest frame that can be received.
    pub(crate) fn frame_bytes_max(&self) -> usize {
        self.reserve_bytes
    }

    /// Whether memory was freed since the last call while this reactor had waiters.
    pub(crate) fn freed(&self) -> bool {
        // The flags of several reactors share a cache line, so the usual case only reads.
        let freed = &self.home.pool.reactors[self.home.reactor].freed;
        freed.load(Ordering::Relaxed) && freed.swap(false, Ordering::Acquire)
    }

    /// Sets whether this reactor has waiters. Retry the allocation afterwards, because earlier frees are not reported.
    pub(crate) fn set_waiting(&self, has_waiters: bool) {
        self.home.pool.reactors[self.home.reactor].has_waiters.store(has_waiters, Ordering::Relaxed);
        // Either the retry sees the freed memory, or the freeing thread sees the flag.
        fence(Ordering::SeqCst);
    }

    /// Bytes in use by all reactors, excluding the reserve.
    pub(crate) fn in_use(&self) -> usize {
        let cached = self.home.pool.caches.iter().map(|cache| cache.bytes.load(Ordering::Relaxed)).sum();
        self.home.pool.usage.all().saturating_sub(cached)
    }

    /// Allocates at least `capacity` bytes if the budget allows.
    pub(crate) fn allocate(&self, capacity: usize) -> Option<FrameBuffer> {
        let pool = &self.home.pool;
        let in_use =
            |memory, budget_class| FrameBuffer { memory: Some(memory), budget_class, home: Arc::clone(&self.home) };
        let class = class_of(capacity);
        if let Some(memory) = class.and_then(|class| pool.caches[self.home.reactor].take(class)) {
            return Some(in_use(memory, BudgetClass::Ordinary));
        }
        let size = class.map_or(capacity.next_multiple_of(ALIGN), class_bytes);
        let budget_class = if class.is_some() { BudgetClass::Ordinary } else { BudgetClass::Large };
        if !pool.usage.add(size, budget_class, pool.limit) {
            // Taking over another reactor's buffer is cheaper than evicting one.
            if let Some(memory) = class.and_then(|class| pool.take_from_any(class)) {
                return Some(in_use(memory, BudgetClass::Ordinary));
            }
            if !pool.charge(size, budget_class) {
                return None;
            }
        }
        let memory = AlignedBuf::with_capacity(size);
        assert_eq!(memory.capacity(), size);
        Some(in_use(Box::new(memory), budget_class))
    }

    /// Frees one cached buffer of each size class. Without regular calls, this reactor would keep the most that each class has
    /// ever needed.
    pub(crate) fn trim_cache(&self) {
        let pool = &self.home.pool;
        for class in 0..CLASSES {
            if let Some(memory) = pool.caches[self.home.reactor].take(class) {
                pool.free(memory);
                pool.notify_waiters();
            }
        }
    }

    /// Allocates from the reserve if it is free.
    pub(crate) fn allocate_reserve(&self, capacity: usize) -> Option<FrameBuffer> {
        assert!(
            capacity <= self.reserve_bytes,
            "a frame of {capacity} bytes exceeds the reserve of {}",
            self.reserve_bytes
        );
        if self.home.pool.reserve_in_use.swap(true, Ordering::Acquire) {
            return None;
        }
        let memory = Some(Box::new(AlignedBuf::with_capacity(capacity)));
        Some(FrameBuffer { memory, budget_class: BudgetClass::Reserve, home: Arc::clone(&self.home) })
    }
}

impl Usage {
    fn all(&self) -> usize {
        Self::unpack(self.0.load(Ordering::Relaxed)).0
    }

    /// Unpacks total and large-buffer bytes.
    fn unpack(units: u64) -> (usize, usize) {
        ((units >> 32) as usize * ALIGN, (units & u64::from(u32::MAX)) as usize * ALIGN)
    }

    fn units(bytes: usize, budget_class: BudgetClass) -> u64 {
        let units = (bytes / ALIGN) as u64;
        units << 32 | if budget_class == BudgetClass::Large { units } else { 0 }
    }

    /// Whether `bytes` more would respect the cap on large buffers.
    fn fits_class(&self, bytes: usize, budget_class: BudgetClass, limit: usize) -> bool {
        let (_, large) = Self::unpack(self.0.load(Ordering::Relaxed));
        budget_class != BudgetClass::Large || large + bytes <= limit / 2
    }

    /// Charges `bytes` if the limits allow.
    fn add(&self, bytes: usize, budget_class: BudgetClass, limit: usize) -> bool {
        let add = |units| {
            let (all, large) = Self::unpack(units + Self::units(bytes, budget_class));
            (all <= limit && large <= limit / 2).then(|| units + Self::units(bytes, budget_class))
        };
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    fn subtract(&self, bytes: usize, budget_class: BudgetClass) {
        self.0.fetch_sub(Self::units(bytes, budget_class), Ordering::Relaxed);
    }
}

impl BufferPool {
    /// Charges `size` bytes, evicting any reactor's cached buffers as needed, largest first.
    fn charge(&self, size: usize, budget_class: BudgetClass) -> bool {
        let mut has_freed = false;
        let is_reserved = loop {
            if self.usage.add(size, budget_class, self.limit) {
                break true;
            }

            // Cached buffers count as ordinary, so evicting them cannot help against the cap on large buffers.
            if !self.usage.fits_class(size, budget_class, self.limit) {
                break false;
            }

            let cached = (0..CLASSES).rev().find_map(|class| self.take_from_any(class));
            let Some(memory) = cached else { break false };
            self.free(memory);
            has_freed = true;
        };
        if has_freed {
            // Eviction may have freed a surplus that another reactor is waiting for.
            self.notify_waiters();
        }
        is_reserved
    }

    /// Frees a buffer that was cached, and then releases its budget.
    fn free(&self, memory: Box<AlignedBuf>) {
        let size = memory.capacity();
        drop(memory);
        self.usage.subtract(size, BudgetClass::Ordinary);
    }

    fn take_from_any(&self, class: usize) -> Option<Box<AlignedBuf>> {
        self.caches.iter().filter(|cache| cache.bytes.load(Ordering::Relaxed) > 0).find_map(|cache| cache.take(class))
    }

    /// Notifies the reactors that have waiters.
    fn notify_waiters(&self) {
        // Pairs with the fence in `set_waiting`.
        fence(Ordering::SeqCst);
        for reactor in self.reactors.iter().filter(|reactor| reactor.has_waiters.load(Ordering::Relaxed)) {
            reactor.freed.swap(true, Ordering::Release);
            if let Some(notifier) = &reactor.notifier {
                notifier.notify();
            }
        }
    }
}

impl Cache {
    fn new() -> Self {
        Self { bytes: AtomicUsize::new(0), classes: std::array::from_fn(|_| std::array::from_fn(|_| Slot::default())) }
    }

    /// Takes a cached buffer, which remains charged.
    fn take(&self, class: usize) -> Option<Box<AlignedBuf>> {
        let memory = self.classes[class].iter().filter(|slot| !slot.is_empty()).find_map(Slot::take)?;
        self.bytes.fetch_sub(memory.capacity(), Ordering::Relaxed);
        Some(memory)
    }

    /// Caches a buffer. Returns a buffer if the cache is full.
    fn put(&self, class: usize, memory: Box<AlignedBuf>) -> Option<Box<AlignedBuf>> {
        let size = memory.capacity();
        self.bytes.fetch_add(size, Ordering::Relaxed);
        let mut left = Some(memory);
        let mut free = self.classes[class].iter().filter(|slot| slot.is_empty());
        while left.is_some()
            && let Some(slot) = free.next()
        {
            // If another thread filled the slot first, continue with its buffer.
            left = slot.replace(left);
        }
        if left.is_some() {
            self.bytes.fetch_sub(size, Ordering::Relaxed);
        }
        left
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
        match self.budget_class {
            // Not cached, because the cache is charged to the general budget.
            BudgetClass::Reserve => {
                drop(memory);
                self.home.pool.reserve_in_use.store(false, Ordering::Release);
            }
            BudgetClass::Large => {
                drop(memory);
                self.home.pool.usage.subtract(size, BudgetClass::Large);
            }
            BudgetClass::Ordinary => {
                memory.clear();
                let class = class_of(size).expect("ordinary buffers have a class");
                if self.home.pool.caches[self.home.reactor].put(class, memory).is_some() {
                    self.home.pool.usage.subtract(size, BudgetClass::Ordinary);
                }
            }
        }
        self.home.pool.notify_waiters();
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
        memory.set_waiting(true);
        let mut buffer = memory.allocate(40_000).unwrap();
        assert_eq!((buffer.capacity(), memory.in_use()), (48 * 1024, 48 * 1024));
        buffer.extend_from_slice(b"frame");
        let address = buffer.as_ptr();
        let frame = buffer.freeze();
        let part = frame.slice(1..3);
        drop(frame);
        assert_eq!((&part[..], memory.in_use(), memory.freed()), (&b"ra"[..], 48 * 1024, false));
        drop(part);
        assert_eq!((memory.in_use(), memory.freed(), memory.freed()), (0, true, false));
        memory.set_waiting(false);
        let again = memory.allocate(48 * 1024).unwrap();
        assert_eq!((again.as_ptr(), again.len()), (address, 0));
    }

    #[test]
    fn each_reactor_reuses_its_own_buffers() {
        let reactors = FrameMemory::shared(64 * MIB, 2 * MIB, vec![None; 3]);
        let addresses = || {
            let fill = |reactor: &FrameMemory| [(); CACHED_MAX].map(|()| reactor.allocate(CLASS_BYTES_MIN).unwrap());
            let buffers: Vec<_> = reactors.iter().flat_map(fill).collect();
            buffers.iter().map(|buffer| buffer.as_ptr()).collect::<Vec<_>>()
        };
        assert_eq!(addresses(), addresses());
        assert_eq!(reactors[0].home.pool.usage.all(), 3 * CACHED_MAX * CLASS_BYTES_MIN, "none was freed");
    }

    #[test]
    fn free_notifies_waiting_reactors() {
        let notifiers: Vec<_> = (0..3).map(|_| Arc::new(Notifier::new().unwrap())).collect();
        let reactors = FrameMemory::shared(8 * MIB, 2 * MIB, notifiers.iter().cloned().map(Some).collect());
        let in_use: Vec<_> = std::iter::from_fn(|| reactors[0].allocate(MIB)).collect();
        assert_eq!((in_use.len(), reactors[1].in_use()), (6, 6 * MIB));
        assert!(reactors[1].allocate(MIB).is_none());
        reactors[1].set_waiting(true);
        drop(in_use);
        assert_eq!([0, 1, 2].map(|reactor: usize| reactors[reactor].freed()), [false, true, false]);
        assert_eq!([0, 1, 2].map(|reactor: usize| notifiers[reactor].take_pending()), [false, true, false]);
        let buffer = reactors[1].allocate(MIB).unwrap();
        reactors[1].set_waiting(false);
        std::thread::spawn(move || drop(buffer)).join().unwrap();
        assert!(!reactors[1].freed() && !notifiers[1].take_pending());
    }

    #[test]
    fn cached_buffers_count_against_the_budget() {
        let memory = FrameMemory::new(12 * MIB, 4 * MIB);
        let small: Vec<_> = std::iter::from_fn(|| memory.allocate(INITIAL_BUFFER_BYTES)).collect();
        assert_eq!(small.len(), 8 * MIB / INITIAL_BUFFER_BYTES);
        drop(small);
        assert_eq!((memory.in_use(), memory.home.pool.usage.all()), (0, CACHED_MAX * INITIAL_BUFFER_BYTES));
        let larger: Vec<_> = std::iter::from_fn(|| memory.allocate(MIB)).collect();
        assert_eq!((larger.len(), memory.home.pool.usage.all()), (8, 8 * MIB));
    }

    #[test]
    fn trimming_gradually_frees_the_buffers_of_a_burst() {
        let memory = FrameMemory::new(64 * MIB, 2 * MIB);
        let _in_use = memory.allocate(MIB).unwrap();
        drop([MIB, MIB, MIB, MIB / 2].map(|bytes| memory.allocate(bytes).unwrap()));

        for cached in [2 * MIB, MIB, 0, 0] {
            memory.trim_cache();
            assert_eq!((memory.in_use(), memory.home.pool.usage.all()), (MIB, MIB + cached));
        }
    }

    #[test]
    fn concurrent_use_preserves_the_budget() {
        let reactors = FrameMemory::shared(8 * MIB, 2 * MIB, vec![None, None, None]);
        std::thread::scope(|scope| {
            for (reactor, seed) in reactors.iter().zip(1_usize..) {
                scope.spawn(move || {
                    let mut in_use = std::collections::VecDeque::new();
                    for round in 0..20_000 {
                        in_use.extend(reactor.allocate((round * seed * 40_009) % (2 * MIB) + 1));
                        assert!(reactor.home.pool.usage.all() <= reactor.home.pool.limit);
                        if in_use.len() > 3 || round % 3 == 0 {
                            in_use.pop_front();
                        }
                        if round % 100 == 0 {
                            reactor.trim_cache();
                        }
                    }
                });
            }
        });
        assert_eq!(reactors[0].in_use(), 0);
        let all: Vec<_> = std::iter::from_fn(|| reactors[0].allocate(MIB)).collect();
        assert_eq!(all.len(), 6, "cached buffers are evicted");
    }

    #[test]
    fn large_frames_do_not_starve_ordinary_ones() {
        let memory = FrameMemory::new(40 * MIB, 20 * MIB);
        let large: Vec<_> = std::iter::from_fn(|| memory.allocate(5 * MIB)).collect();
        assert_eq!(large.len(), 2, "half of 20 MiB");
        assert!(memory.allocate(MIB).is_some());
        assert_eq!(memory.frame_bytes_max(), 20 * MIB);
    }

    #[test]
    fn reserve_serves_one_frame_at_a_time() {
        let memory = FrameMemory::new(8 * MIB, 100 * MIB);
        assert_eq!((memory.frame_bytes_max(), memory.home.pool.limit), (100 * MIB, 4 * MIB));
        let reserved = memory.allocate_reserve(10 * MIB).unwrap();
        assert!(memory.allocate_reserve(1).is_none());
        drop(reserved);
        assert!(memory.allocate_reserve(4 * MIB).is_some());
        assert_eq!(memory.in_use(), 0);
    }
}
