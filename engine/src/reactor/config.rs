//! Reactor settings.

use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use corelog_base::config::RemoteConfig;
use corelog_base::types::ListenerId;

use super::{ConnectionLimits, ConnectionQuota};
use crate::metrics::MetricsCollector;
use crate::net::distributor::ReactorInbox;
use crate::runtime::backend::BackendChoice;
use crate::runtime::ring::Features;
use crate::sasl::Sasl;
use crate::tls::TlsService;

/// Reactor settings. Limits apply per reactor unless they are described as node-wide.
#[derive(Clone, Debug)]
pub struct ReactorConfig {
    /// Core to pin the thread to.
    pub cpu: Option<usize>,
    /// `socket.request.max.bytes`. One request at a time may exceed `frame_memory_bytes`.
    pub request_bytes_max: usize,
    /// Node-wide budget for requests above 16 KiB, charged until the shard drops them.
    pub frame_memory_bytes: usize,
    /// Number of 16 KiB receive buffers. Must be a power of two.
    pub receive_buffers: u16,
    /// Connection memory limits and timeouts.
    pub connections: ConnectionLimits,
    /// Node-wide connection limit, applied in addition to `quota`.
    pub connections_max: usize,
    /// Node-wide connection quotas, which can change at run time.
    pub quota: ConnectionQuota,
    /// The backend and kernel features to use where available.
    pub features: Features,
    /// Decides whether a lack of locked memory causes a fallback to epoll or an error.
    pub backend_choice: BackendChoice,
    /// The name of each listener, in order, for metrics.
    pub listener_names: Vec<String>,
    /// The listener through which other brokers connect too.
    pub inter_broker_listener: Option<ListenerId>,
    /// The listeners that use TLS.
    pub tls: TlsService,
    /// The SASL limits and thread.
    pub sasl: Sasl,
    /// The object store of tiered storage.
    pub remote: RemoteConfig,
    /// Collector to report metrics to.
    pub metrics: Option<MetricsCollector>,
    /// The thread that tests the log directories, if there are several.
    pub log_dir_watch: Option<WatchSender>,
}

/// A message to the thread that tests the log directories.
pub(crate) enum WatchMessage {
    /// The first message: the inbox of the control plane, for `Event::LogDirTest`.
    Started(Arc<ReactorInbox>),
    /// See `Action::ReleaseOfflineDirs`.
    ReleaseOfflineDirs,
}

/// The channel to that thread. It has room for one message of each kind.
#[derive(Clone, Debug)]
pub struct WatchSender(pub(crate) SyncSender<WatchMessage>);

impl WatchSender {
    pub(crate) fn send(&self, message: WatchMessage) {
        // This fails only for a repeated message, or if the thread has ended.
        let _ = self.0.try_send(message);
    }
}

impl Default for ReactorConfig {
    fn default() -> Self {
        Self {
            cpu: None,
            request_bytes_max: 100 * 1024 * 1024,
            frame_memory_bytes: 256 * 1024 * 1024,
            receive_buffers: 128,
            connections: ConnectionLimits::default(),
            connections_max: 10_000,
            quota: ConnectionQuota::default(),
            features: Features::NEWEST,
            backend_choice: BackendChoice::Auto,
            listener_names: vec!["PLAINTEXT".to_owned()],
            inter_broker_listener: None,
            tls: TlsService::default(),
            sasl: Sasl::default(),
            remote: RemoteConfig::default(),
            log_dir_watch: None,
            metrics: None,
        }
    }
}
