//! The effect of a panic: it aborts the process, unless it occurs while an HTTP client is served.
//!
//! A shard or the control plane must not outlive a broken invariant, nor unwind while the kernel uses its buffers. The HTTP
//! services are Kafka clients, and hold none of the broker's state.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{self, AssertUnwindSafe};
use std::pin::pin;
use std::task::Poll;

thread_local! {
    /// Whether the thread is within [`contain`].
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// Installs the panic hook of the process. `report_fatal` gets the message of a panic before the abort.
pub fn install_hook(report_fatal: fn(&str)) {
    panic::set_hook(Box::new(move |panic| {
        let message = format!("thread '{}' {panic}", std::thread::current().name().unwrap_or("<unnamed>"));
        if !IS_CONTAINED.get() {
            report_fatal(&message);
            std::process::abort();
        }
        tracing::error!("an HTTP request failed because of a bug: {message}");
    }));
}

/// Runs `work`, and returns `None` if it panics. State that it shares with other requests must be valid after unwinding.
pub(crate) fn contain<T>(work: impl FnOnce() -> T) -> Option<T> {
    let was_contained = IS_CONTAINED.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_CONTAINED.set(was_contained);
    result.ok()
}

/// Like [`contain`], for each poll of a future.
pub(crate) async fn contain_future<T>(work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    poll_fn(|cx| contain(|| work.as_mut().poll(cx).map(Some)).unwrap_or(Poll::Ready(None))).await
}

/// Like [`contain`], on a blocking thread of the runtime.
pub(crate) async fn contain_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    tokio::task::spawn_blocking(|| contain(work)).await.ok()?
}
