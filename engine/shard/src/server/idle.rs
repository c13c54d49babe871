//! Connections on which nothing happens for `connections.max.idle.ms` are closed.
//!
//! Invariant: there is one look ahead for each connection that is open, and none for others.

use alloc::format;

use super::{Context, Front};
use crate::config::BrokerConfig;
use crate::io::LogLevel;
use crate::types::ConnectionId;

impl Front {
    /// Looks at a connection again when it could have been idle for too long, if the last thing happened then.
    pub(super) fn watch_idle(&mut self, config: &BrokerConfig, id: ConnectionId, last_us: u64) {
        if let (Some(idle_us), Some(connection)) = (idle_us(config), self.connections.get_mut(&id)) {
            let at_us = last_us.saturating_add(idle_us);
            connection.set_idle_check(at_us);
            self.idle_checks.insert((at_us, id));
        }
    }

    /// Closes those that have been idle for too long.
    pub(super) fn close_idle(&mut self, cx: &mut Context<'_>) {
        let now_us = cx.now.monotonic_us;
        let Some(idle_us) = idle_us(cx.config) else { return };
        while let Some(&(at_us, id)) = self.idle_checks.first() {
            if at_us > now_us {
                break;
            }
            self.idle_checks.pop_first();
            let Some(connection) = self.connections.get(&id).filter(|connection| !connection.is_closing()) else {
                continue;
            };
            // While a client is held back nobody notices that it is gone, and nobody else would let go of its connection.
            let is_idle = connection.is_idle() || connection.is_only_held_back();
            let last_us = if is_idle { connection.last_active_us() } else { now_us };
            if last_us.saturating_add(idle_us) > now_us {
                self.watch_idle(cx.config, id, last_us);
                continue;
            }
            let message = format!("closing the connection from {}: idle for too long", connection.peer());
            cx.log(LogLevel::Debug, message);
            self.close(cx, id);
        }
    }
}

fn idle_us(config: &BrokerConfig) -> Option<u64> {
    Some(config.connections_idle_ms_max?.saturating_mul(1_000))
}
