//! Cross-thread wake-up that makes a system call only if the reactor is asleep.
//!
//! A sender publishes its data and then notifies. Invariants:
//! - The reactor clears the flag before reading the data, so a concurrent notification stays pending.
//! - No wake-up is lost. The sender sets `pending` and then reads `asleep`; the reactor sets `asleep` and then reads
//!   `pending`. These accesses are sequentially consistent, so either the reactor stays awake or the sender writes the
//!   eventfd, which the reactor always watches.
//! - The eventfd is written at most once per sleep.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::eventfd::{EfdFlags, EventFd};

/// Wakes one reactor. Aligned to avoid false sharing.
#[repr(align(128))]
pub(crate) struct Notifier {
    pending: AtomicBool,
    asleep: AtomicBool,
    event: EventFd,
}

impl Notifier {
    pub(crate) fn new() -> io::Result<Self> {
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        Ok(Self { pending: AtomicBool::new(false), asleep: AtomicBool::new(false), event })
    }

    /// Marks work as pending and wakes the reactor if it is asleep.
    pub(crate) fn notify(&self) {
        // A plain store would end the release sequence of an earlier notification, whose data the reactor could then miss.
        self.pending.swap(true, Ordering::SeqCst);
        if self.asleep.load(Ordering::SeqCst) && self.asleep.swap(false, Ordering::SeqCst) {
            // Fails only if the 64-bit counter overflows.
            let _ = self.event.write(1);
        }
    }

    /// Clears and returns the pending flag. The reactor must check its inputs afterwards.
    pub(crate) fn take_pending(&self) -> bool {
        self.pending.load(Ordering::Relaxed) && self.pending.swap(false, Ordering::SeqCst)
    }

    /// Announces that the reactor is about to sleep. Returns `false` if it must not.
    pub(crate) fn may_sleep(&self) -> bool {
        self.asleep.store(true, Ordering::SeqCst);
        let is_idle = !self.pending.load(Ordering::SeqCst);
        if !is_idle {
            self.awake();
        }
        is_idle
    }

    /// Announces that the reactor has woken up.
    pub(crate) fn awake(&self) {
        self.asleep.store(false, Ordering::Relaxed);
    }

    /// Returns the eventfd. It is never reset, so it must be watched edge-triggered.
    pub(crate) fn descriptor(&self) -> RawFd {
        self.event.as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::ring::{Features, Ring, Token};
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    #[test]
    fn notifications_coalesce_and_prevent_sleep() {
        let notifier = Notifier::new().unwrap();
        assert!(!notifier.take_pending());
        notifier.notify();
        notifier.notify();
        assert!(!notifier.may_sleep(), "notification is pending");
        assert_eq!((notifier.take_pending(), notifier.take_pending()), (true, false));
        assert_eq!(notifier.event.read().map_err(|_| ()), Err(()), "no write while awake");
        assert!(notifier.may_sleep());
        notifier.notify();
        notifier.notify();
        assert_eq!(notifier.event.read().unwrap(), 1, "written once for one sleep");
    }

    #[test]
    fn no_wakeup_is_lost() {
        for wanted in Features::ALL {
            let notifier = Arc::new(Notifier::new().unwrap());
            let sent = Arc::new(AtomicU64::new(0));
            let seen = Arc::new(AtomicU64::new(0));
            const NOTIFICATIONS: u64 = 20_000;
            let sender = {
                let notifier = Arc::clone(&notifier);
                let sent = Arc::clone(&sent);
                let seen = Arc::clone(&seen);
                std::thread::spawn(move || {
                    for count in 1..=NOTIFICATIONS {
                        sent.store(count, Ordering::Release);
                        notifier.notify();
                        // Usually wait for the acknowledgement, so that each notification races with the next sleep.
                        while count % 8 != 0 && seen.load(Ordering::Acquire) < count {
                            std::thread::park();
                        }
                    }
                })
            };
            let mut ring = Ring::new(wanted, 4).unwrap();
            ring.watch(notifier.descriptor(), Token::Wakeup);
            let mut completions = Vec::new();
            let mut sleeps = 0;
            while seen.load(Ordering::Relaxed) < NOTIFICATIONS {
                ring.drain(&mut completions);
                for completion in completions.drain(..) {
                    if !completion.more() {
                        ring.watch(notifier.descriptor(), Token::Wakeup);
                    }
                }
                if notifier.take_pending() {
                    seen.store(sent.load(Ordering::Acquire), Ordering::Release);
                    sender.thread().unpark();
                } else if notifier.may_sleep() {
                    let until = crate::runtime::clock::monotonic_us() + 20_000_000;
                    ring.submit_and_wait_until(Some(until)).unwrap();
                    assert!(crate::runtime::clock::monotonic_us() < until, "lost wake-up");
                    notifier.awake();
                    sleeps += 1;
                }
            }
            sender.join().unwrap();
            assert!(sleeps > 0);
        }
    }
}
