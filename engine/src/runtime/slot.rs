//! Lock-free single-value slot. A preempted thread never blocks another.

use std::fmt;
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};

/// An atomic `Option<Box<T>>`.
pub(crate) struct Slot<T>(AtomicPtr<T>);

// SAFETY: The slot owns its value, which is `Send`.
unsafe impl<T: Send> Send for Slot<T> {}
// SAFETY: A shared reference only allows moving the value in or out, never borrowing it.
unsafe impl<T: Send> Sync for Slot<T> {}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self(AtomicPtr::new(ptr::null_mut()))
    }
}

impl<T> fmt::Debug for Slot<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Slot")
    }
}

impl<T> Slot<T> {
    /// Stores a value and returns the previous one.
    pub(crate) fn replace(&self, value: Option<Box<T>>) -> Option<Box<T>> {
        let new = value.map_or(ptr::null_mut(), Box::into_raw);
        // Release publishes the new value, and acquire makes the old one visible.
        let old = self.0.swap(new, Ordering::AcqRel);
        // SAFETY: Every pointer in the slot came from `Box::into_raw`, and the exchange gives it to one thread alone.
        (!old.is_null()).then(|| unsafe { Box::from_raw(old) })
    }

    /// The result may be stale immediately.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.load(Ordering::Relaxed).is_null()
    }

    pub(crate) fn take(&self) -> Option<Box<T>> {
        self.replace(None)
    }
}

impl<T> Drop for Slot<T> {
    fn drop(&mut self) {
        drop(self.take());
    }
}
