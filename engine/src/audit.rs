//! The audit log of a server outside the shards, with the same format and budgets as theirs.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use corelog_base::io::Action;
use corelog_base::types::{Instant, ListenerId, Principal, Session};
use corelog_shard::security::audit::{AuditLog, ServerEvent, WINDOW};

use crate::runtime::clock;

/// A handle to the audit log of one server.
#[derive(Clone, Debug)]
pub(crate) struct Audit {
    listener: &'static str,
    log: Arc<Mutex<AuditLog>>,
}

impl Audit {
    /// Creates a log whose lines name `listener`.
    pub(crate) fn new(listener: &'static str) -> Self {
        Self { listener, log: Arc::default() }
    }

    /// Writes an event of the client at `address`. Must be called within a Tokio runtime.
    pub(crate) fn record(&self, address: SocketAddr, principal: Principal, event: ServerEvent<'_>) {
        let session = Session { principal, ..Session::anonymous(address, ListenerId(0)) };
        let mut log = self.lock();
        let starts_window = log.next_deadline().is_none();
        log.record_server_event(Instant(clock::monotonic_us()), self.listener, &session, event);
        flush(&mut log);

        // The number of suppressed events is due at the end of the window, even if no event follows.
        if starts_window {
            let audit = self.clone();
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_micros(WINDOW.0)).await;
                flush(&mut audit.lock());
            });
        }
    }

    fn lock(&self) -> MutexGuard<'_, AuditLog> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn flush(log: &mut AuditLog) {
    let mut actions = Vec::new();
    log.poll(Instant(clock::monotonic_us()), &mut actions);
    for action in actions {
        if let Action::Log { level, message } = action {
            crate::log::log(level, &message);
        }
    }
}
