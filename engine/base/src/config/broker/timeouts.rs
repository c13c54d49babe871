//! The timeouts between the nodes of a cluster.
//!
//! The defaults are shorter than Kafka's, for a fast fail-over. So that no combination of settings makes a healthy node
//! look dead, also if the nodes are configured differently:
//! - Settings only lengthen a timeout, and only shorten the interval of the messages that it waits for.
//! - A timeout grows with those that it must outlast, and with the session, which says how slow the nodes may be.

use super::{BrokerConfig, ReplicationConfig};
use crate::config::key::{I32_MAX, I32_MIN, keys};
use crate::config::{ConfigKey, Value};
use crate::types::Micros;

/// Longest heartbeat interval. A broker does not know the controller's session timeout, so it must fit the shortest.
const HEARTBEAT_INTERVAL_MS_MAX: u64 = 250;
const SESSION_MS_MIN: u64 = 2 * HEARTBEAT_INTERVAL_MS_MAX;
const ELECTION_MS_MIN: u64 = 300;
/// Longest election timeout that follows from the session. With its jitter, it reaches Kafka's fetch timeout.
const DERIVED_ELECTION_MS_MAX: u64 = 1_000;
const CONTROL_SILENCE_MS_MIN: u64 = 3_000;
const CONTROLLER_WAIT_MS_MIN: u64 = 5_000;
/// Least time that a controller gets to commit a request.
const COMMIT_MS_MIN: u64 = 10_000;
const REPLICA_SOCKET_MS_MIN: u64 = 5_000;
const CONNECTION_SETUP_MS_MIN: u64 = 2_000;

/// The values of Kafka's timeout keys, in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TimeoutKeys {
    quorum_election_ms: u64,
    quorum_fetch_ms: u64,
    quorum_request_ms: u64,
    request_ms: u64,
    replica_socket_ms: u64,
    connection_setup_ms: u64,
}

impl ReplicationConfig {
    /// Returns the interval between a node's heartbeats.
    #[must_use]
    pub fn heartbeat_interval(&self) -> Micros {
        Micros::from_millis(self.heartbeat_interval_ms.min(HEARTBEAT_INTERVAL_MS_MAX))
    }

    /// Returns the time without a heartbeat after which the controller fences a broker.
    #[must_use]
    pub fn session_timeout(&self) -> Micros {
        Micros::from_millis(self.session_timeout_ms.max(SESSION_MS_MIN))
    }

    /// Returns the least time without a leader after which a voter campaigns. Jitter adds up to the same again.
    #[must_use]
    pub fn election_timeout(&self) -> Micros {
        let derived = (self.session_timeout_ms / 10).clamp(ELECTION_MS_MIN, DERIVED_ELECTION_MS_MAX);
        Micros::from_millis(derived.max(self.timeouts.quorum_election_ms).max(self.timeouts.quorum_fetch_ms))
    }

    /// Returns the time without input after which a control connection is replaced. Half a session leaves the other
    /// half for connecting again.
    #[must_use]
    pub fn control_silence_timeout(&self) -> Micros {
        let derived = (self.session_timeout_ms / 2).max(2 * self.election_timeout().as_millis());
        Micros::from_millis(derived.max(self.timeouts.quorum_request_ms).max(CONTROL_SILENCE_MS_MIN))
    }

    /// Returns how long a request or a controlled shutdown waits for an active controller. It covers two elections.
    #[must_use]
    pub fn controller_wait(&self) -> Micros {
        Micros::from_millis((4 * self.election_timeout().as_millis()).max(CONTROLLER_WAIT_MS_MIN))
    }

    /// Returns the time within which a request to the controller is decided, including [`Self::controller_wait`].
    #[must_use]
    pub fn controller_response_timeout(&self) -> Micros {
        let derived = self.controller_wait().as_millis() + self.session_timeout_ms.max(COMMIT_MS_MIN);
        Micros::from_millis(derived.max(self.timeouts.request_ms))
    }

    /// Returns the time without input after which a follower first replaces its connection to a leader.
    #[must_use]
    pub fn replica_socket_timeout(&self) -> Micros {
        Micros::from_millis(self.timeouts.replica_socket_ms.max(self.session_timeout_ms).max(REPLICA_SOCKET_MS_MIN))
    }

    /// Returns the time allowed for a TCP connection to one address of another node.
    #[must_use]
    pub fn connection_setup_timeout(&self) -> Micros {
        Micros::from_millis(self.timeouts.connection_setup_ms.max(CONNECTION_SETUP_MS_MIN))
    }
}

/// Kafka accepts negative values for some of these keys.
fn millis(value: &Value) -> u64 {
    u64::try_from(value.number()).unwrap_or(0)
}

/// The broker keys for timeouts between nodes.
pub(super) const TIMEOUT_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "controller.quorum.election.timeout.ms", Int(0, I32_MAX) => Some("300"),
        "Least time that a candidate waits for votes. The quorum uses the longer of this and its fetch timeout.",
        |config, value| config.replication.timeouts.quorum_election_ms = millis(value);
    "controller.quorum.fetch.timeout.ms", Int(0, I32_MAX) => Some("300"),
        "Least time without leader contact after which a voter starts an election, or a leader without a majority \
         resigns.",
        |config, value| config.replication.timeouts.quorum_fetch_ms = millis(value);
    "controller.quorum.request.timeout.ms", Int(0, I32_MAX) => Some("2000"),
        "Least time without input after which a connection within the quorum is replaced.",
        |config, value| config.replication.timeouts.quorum_request_ms = millis(value);
    "request.timeout.ms", Int(I32_MIN, I32_MAX) => Some("15000"),
        "Least time that a broker waits for the controller's response to a request.",
        |config, value| config.replication.timeouts.request_ms = millis(value);
    "replica.socket.timeout.ms", Int(I32_MIN, I32_MAX) => Some("5000"),
        "Least time without input after which a follower replaces its connection to a leader.",
        |config, value| config.replication.timeouts.replica_socket_ms = millis(value);
    "socket.connection.setup.timeout.ms", Long(i64::MIN, i64::MAX) => Some("2000"),
        "Least time allowed for a TCP connection to another node, without the name lookup and the handshake.",
        |config, value| config.replication.timeouts.connection_setup_ms = millis(value);
};

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns all intervals and timeouts in milliseconds, in the order of their definitions.
    fn timeouts(settings: &[(&str, &str)]) -> [u64; 8] {
        let mut config = BrokerConfig::default();
        for (key, value) in settings {
            config.set(key, value).unwrap();
        }
        let it = config.replication;
        let all = [
            it.heartbeat_interval(),
            it.session_timeout(),
            it.election_timeout(),
            it.control_silence_timeout(),
            it.controller_wait(),
            it.controller_response_timeout(),
            it.replica_socket_timeout(),
            it.connection_setup_timeout(),
        ];
        all.map(Micros::as_millis)
    }

    #[test]
    fn timeouts_grow_with_the_settings() {
        let session = "broker.session.timeout.ms";
        assert_eq!(timeouts(&[]), [250, 3_000, 300, 3_000, 5_000, 15_000, 5_000, 2_000]);
        assert_eq!(timeouts(&[("broker.heartbeat.interval.ms", "4000")]), timeouts(&[]));
        assert_eq!(timeouts(&[(session, "1")]), [250, 500, 300, 3_000, 5_000, 15_000, 5_000, 2_000]);
        assert_eq!(timeouts(&[(session, "18000")]), [250, 18_000, 1_000, 9_000, 5_000, 23_000, 18_000, 2_000]);
        for key in ["controller.quorum.fetch.timeout.ms", "controller.quorum.election.timeout.ms"] {
            assert_eq!(timeouts(&[(key, "4000")]), [250, 3_000, 4_000, 8_000, 16_000, 26_000, 5_000, 2_000]);
        }

        let others = [
            "controller.quorum.request.timeout.ms",
            "request.timeout.ms",
            "replica.socket.timeout.ms",
            "socket.connection.setup.timeout.ms",
        ];
        assert_eq!(timeouts(&others.map(|key| (key, "0"))), timeouts(&[]));
        assert_eq!(
            timeouts(&others.map(|key| (key, "60000"))),
            [250, 3_000, 300, 60_000, 5_000, 60_000, 60_000, 60_000]
        );
    }
}
