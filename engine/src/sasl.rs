//! The `sasl` thread, which runs the shards' [`Verification`]s: password hashing, token signatures and Kerberos tickets.
//!
//! Its queue is bounded. A verification that does not fit fails, and so does the login.

mod jwks;
mod jwt;
mod kerberos;
mod keys;

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};
use std::{io, thread};

use corelog_base::config::{BrokerConfig, ConfigError, SaslListener};
use corelog_base::io::{Verification, Verified};
use corelog_base::types::{ConnectionId, ListenerId};
pub use jwt::verify;
pub use keys::KeySet;
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::stats::JwksStats;

/// Verifications that may wait, for all shards together.
const QUEUED_MAX: usize = 4096;
/// Limit on their tokens and passwords.
const QUEUED_BYTES_MAX: usize = 8 << 20;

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
    /// The Kerberos library, the keytab or the rules of a listener are unusable.
    #[error("cannot use GSSAPI on listener {0}: {1}")]
    Kerberos(String, String),
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] io::Error),
}

struct Job {
    connection: ConnectionId,
    verification: Box<Verification>,
    results: Sender<Outcome>,
    wakeup: Arc<EventFd>,
    charge: Charge,
}

/// A job's part of the queued bytes, until it is dropped.
struct Charge {
    bytes: usize,
    total: Arc<AtomicUsize>,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// A node's SASL settings for its reactors. The threads end with the last clone.
#[derive(Clone, Debug, Default)]
pub struct Sasl {
    /// By listener: the largest frame before authentication, or `None` without SASL.
    pub(crate) frame_bytes_max: Vec<Option<usize>>,
    jobs: Option<SyncSender<Job>>,
    queued_bytes: Arc<AtomicUsize>,
    /// By listener name.
    providers: BTreeMap<String, jwks::Provider>,
}

/// The verifiers of one listener, for the mechanisms that it enables.
#[derive(Default)]
struct Mechanisms {
    oauth: Option<jwks::Provider>,
    kerberos: Option<kerberos::Service>,
}

impl Sasl {
    /// Loads the OAuth keys, checks the keytabs and starts the threads, if a listener uses SASL.
    ///
    /// # Errors
    /// See [`SaslError`]. An unreachable JWKS endpoint is no error: tokens are refused until it responds.
    pub fn start(config: &BrokerConfig) -> Result<Self, SaslError> {
        let listeners = SaslListener::all(config)?;
        let frame_bytes_max = listeners.iter().map(|it| Some(it.as_ref()?.frame_bytes_max)).collect();
        if listeners.iter().all(Option::is_none) {
            return Ok(Self::default());
        }

        let mut mechanisms = Vec::new();
        let mut providers = BTreeMap::new();
        for (id, settings) in (0..=u8::MAX).zip(listeners) {
            let Some(settings) = settings else {
                mechanisms.push(Mechanisms::default());
                continue;
            };
            let listener = config.listeners.get(ListenerId(id));
            let kerberos = settings.kerberos.as_ref().map(kerberos::Service::start).transpose();
            let kerberos = kerberos.map_err(|error| SaslError::Kerberos(listener.name.clone(), error))?;
            let oauth = settings.oauth.map(jwks::Provider::start).transpose()?;
            providers.extend(oauth.clone().map(|provider| (listener.name.clone(), provider)));
            mechanisms.push(Mechanisms { oauth, kerberos });
        }

        let (jobs, queue) = mpsc::sync_channel::<Job>(QUEUED_MAX);
        thread::Builder::new().name("sasl".to_owned()).spawn(move || {
            for Job { connection, verification, results, wakeup, charge } in queue {
                drop(charge);
                // The reactor may have stopped.
                let _ = results.send((connection, run(&mechanisms, *verification)));
                let _ = wakeup.write(1);
            }
        })?;
        Ok(Self { frame_bytes_max, jobs: Some(jobs), queued_bytes: Arc::default(), providers })
    }

    /// Returns the state of the OAuth keys, by listener name.
    pub(crate) fn jwks_stats(&self) -> BTreeMap<String, JwksStats> {
        self.providers.iter().map(|(listener, provider)| (listener.clone(), provider.stats())).collect()
    }

    /// Runs a verification on the thread, and blocks until it is done.
    pub(crate) fn verify_and_wait(&self, verification: Verification) -> Result<Verified, String> {
        let verifier = self.verifier().map_err(|error| error.to_string())?.expect("a listener uses SASL");
        verifier.submit(ConnectionId(0), Box::new(verification));
        drop(verifier.sender);
        verifier.results.recv().map_err(|error| error.to_string())?.1
    }

    /// Connects a reactor to the thread, if there is one.
    pub(crate) fn verifier(&self) -> io::Result<Option<Verifier>> {
        let Some(jobs) = self.jobs.clone() else { return Ok(None) };
        let wakeup = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?);
        let (sender, results) = mpsc::channel();
        Ok(Some(Verifier { jobs, queued_bytes: Arc::clone(&self.queued_bytes), sender, results, wakeup }))
    }
}

fn run(mechanisms: &[Mechanisms], verification: Verification) -> Result<Verified, String> {
    let kerberos = |id: ListenerId| mechanisms[usize::from(id.0)].kerberos.as_ref().ok_or("GSSAPI is not enabled");
    match verification {
        Verification::SaltPassword { hash, password, salt, iterations } => {
            Ok(Verified::SaltedPassword(hash.salt_password(password.expose(), &salt, iterations)))
        }
        Verification::Jwt { listener, token } => {
            let provider = mechanisms[usize::from(listener.0)].oauth.as_ref().ok_or("OAUTHBEARER is not enabled")?;
            provider.verify(token.expose()).map(Verified::Claims)
        }
        Verification::KerberosTicket { listener, token } => {
            kerberos(listener)?.accept(token.expose()).map(Verified::KerberosContext)
        }
        Verification::KerberosWrap { listener, context, token } => {
            kerberos(listener)?.unwrap_token(&context, token.expose()).map(Verified::Unwrapped)
        }
    }
}

/// One reactor's link to the `sasl` thread. Each connection has at most one result in it.
pub(crate) struct Verifier {
    jobs: SyncSender<Job>,
    queued_bytes: Arc<AtomicUsize>,
    sender: Sender<Outcome>,
    results: Receiver<Outcome>,
    wakeup: Arc<EventFd>,
}

impl Verifier {
    /// Queues a verification without blocking.
    pub(crate) fn submit(&self, connection: ConnectionId, verification: Box<Verification>) {
        let bytes = match &*verification {
            Verification::SaltPassword { password, salt, .. } => password.expose().len() + salt.len(),
            Verification::Jwt { token, .. } | Verification::KerberosTicket { token, .. } => token.expose().len(),
            Verification::KerberosWrap { context, token, .. } => context.expose().len() + token.expose().len(),
        };
        let fits = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= QUEUED_BYTES_MAX;
        let charge = Charge { bytes, total: Arc::clone(&self.queued_bytes) };
        let job =
            Job { connection, verification, results: self.sender.clone(), wakeup: Arc::clone(&self.wakeup), charge };
        if !fits || self.jobs.try_send(job).is_err() {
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

#[cfg(test)]
mod tests {
    use corelog_wire::sasl::SecretBytes;

    use super::*;

    #[test]
    fn queue_is_bounded_in_bytes() {
        let (jobs, queue) = mpsc::sync_channel(QUEUED_MAX);
        let verifier = Sasl { jobs: Some(jobs), ..Sasl::default() }.verifier().unwrap().unwrap();
        for _ in 0..2 {
            for connection in 0..10 {
                let token = SecretBytes::new(vec![b'a'; QUEUED_BYTES_MAX / 8]);
                verifier
                    .submit(ConnectionId(connection), Box::new(Verification::Jwt { listener: ListenerId(0), token }));
            }
            let refused: Vec<_> =
                std::iter::from_fn(|| verifier.poll()).map(|(id, result)| (id.0, result.is_err())).collect();
            assert_eq!((refused, queue.try_iter().count()), (vec![(8, true), (9, true)], 8));
        }
    }
}
