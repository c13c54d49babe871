//! The `sasl` thread, which runs the shards' [`Verification`]s: password hashing and token signatures.
//!
//! Its queue is bounded. A verification that does not fit fails, and so does the login.

mod jwks;
mod jwt;

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};
use std::thread;

use corelog_shard::config::{BrokerConfig, ConfigError};
use corelog_shard::io::{Verification, Verified};
use corelog_shard::types::ConnectionId;
use nix::sys::eventfd::{EfdFlags, EventFd};

pub use jwt::{KeySet, verify};

/// Verifications that may wait, for all shards together.
const QUEUED_MAX: usize = 4096;

/// The result of a verification for a connection.
type Outcome = (ConnectionId, Result<Verified, String>);

/// SASL could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum SaslError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The JWKS file, or the trust store for its URL, is unusable.
    #[error("sasl.oauthbearer.jwks.endpoint.url: {0}")]
    Jwks(String),
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] io::Error),
}

struct Job {
    connection: ConnectionId,
    verification: Box<Verification>,
    results: Sender<Outcome>,
    wakeup: Arc<EventFd>,
}

/// A node's SASL settings for its reactors. The threads end with the last clone.
#[derive(Clone, Debug, Default)]
pub struct Sasl {
    /// By listener: the largest frame before authentication, or `None` without SASL.
    pub(crate) frame_bytes_max: Vec<Option<usize>>,
    jobs: Option<SyncSender<Job>>,
}

impl Sasl {
    /// Loads the OAuth keys and starts the threads, if a listener uses SASL.
    ///
    /// # Errors
    /// See [`SaslError`]. An unreachable JWKS endpoint is no error: tokens are refused until it responds.
    pub fn start(config: &BrokerConfig) -> Result<Self, SaslError> {
        let listeners = config.sasl_listeners()?;
        let frame_bytes_max = listeners.iter().map(|it| Some(it.as_ref()?.frame_bytes_max)).collect();
        if listeners.iter().all(Option::is_none) {
            return Ok(Self::default());
        }
        let oauth = listeners.into_iter().map(|it| it.and_then(|it| it.oauth).map(jwks::Provider::start).transpose());
        let providers = oauth.collect::<Result<Vec<_>, _>>()?;
        let (jobs, queue) = mpsc::sync_channel::<Job>(QUEUED_MAX);
        thread::Builder::new().name("sasl".to_owned()).spawn(move || {
            for Job { connection, verification, results, wakeup } in queue {
                // The reactor may have stopped.
                let _ = results.send((connection, run(&providers, *verification)));
                let _ = wakeup.write(1);
            }
        })?;
        Ok(Self { frame_bytes_max, jobs: Some(jobs) })
    }

    /// Connects a reactor to the thread, if there is one.
    pub(crate) fn verifier(&self) -> io::Result<Option<Verifier>> {
        let Some(jobs) = self.jobs.clone() else { return Ok(None) };
        let wakeup = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?);
        let (sender, results) = mpsc::channel();
        Ok(Some(Verifier { jobs, sender, results, wakeup }))
    }
}

fn run(providers: &[Option<jwks::Provider>], verification: Verification) -> Result<Verified, String> {
    match verification {
        Verification::SaltPassword { hash, password, salt, iterations } => {
            Ok(Verified::SaltedPassword(hash.salt_password(password.expose(), &salt, iterations)))
        }
        Verification::Jwt { listener, token } => {
            let provider = providers[usize::from(listener.0)].as_ref().ok_or("OAUTHBEARER is not enabled")?;
            provider.verify(token.expose()).map(Verified::Claims)
        }
    }
}

/// One reactor's link to the `sasl` thread. Each connection has at most one result in it.
pub(crate) struct Verifier {
    jobs: SyncSender<Job>,
    sender: Sender<Outcome>,
    results: Receiver<Outcome>,
    wakeup: Arc<EventFd>,
}

impl Verifier {
    /// Queues a verification without blocking.
    pub(crate) fn submit(&self, connection: ConnectionId, verification: Box<Verification>) {
        let job = Job { connection, verification, results: self.sender.clone(), wakeup: Arc::clone(&self.wakeup) };
        if self.jobs.try_send(job).is_err() {
            let _ = self.sender.send((connection, Err("too many logins are in progress".to_owned())));
            let _ = self.wakeup.write(1);
        }
    }

    /// Returns the next result.
    pub(crate) fn poll(&self) -> Option<Outcome> {
        self.results.try_recv().ok()
    }

    /// Returns the eventfd that signals results. It is never reset, so it must be watched edge-triggered.
    pub(crate) fn descriptor(&self) -> RawFd {
        self.wakeup.as_raw_fd()
    }
}
