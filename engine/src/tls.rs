//! The certificates of the node's TLS listeners, and their reloading.
//!
//! The `tls-reload` thread applies dynamic settings and watches the store files. A listener keeps its certificate until
//! a replacement has loaded and passed its checks. Established connections are unaffected.

pub(crate) mod channel;
pub(crate) mod handshakes;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use std::{io, thread};

use corelog_base::config::{TlsRole, TlsSettings};
use corelog_tls::{ClientTls, ServerTls, Settings, SettingsError};

use crate::stats::TlsStats;

/// Interval between checks for changed store files.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Config requests that may wait for their stores to be checked.
const CHECKS_MAX: usize = 16;

/// TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The settings of a listener are unusable.
    #[error("cannot use TLS on listener {0}: {1}")]
    Listener(String, SettingsError),
    /// The settings of peer connections are unusable.
    #[error("cannot use TLS between nodes with the settings of listener {0}: {1}")]
    Peer(String, SettingsError),
    /// A thread cannot be created.
    #[error("cannot start a thread for TLS: {0}")]
    System(#[from] io::Error),
}

/// The loaded settings of a listener.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) server: ServerTls,
    /// Present for peer connections.
    pub(crate) client: Option<ClientTls>,
    values: Settings,
    anonymous_client: OnceLock<Result<ClientTls, SettingsError>>,
}

impl Loaded {
    /// Returns the settings with which the console and the REST services connect to this listener. The first call reads the trust store.
    pub(crate) fn anonymous_client(&self) -> Result<ClientTls, String> {
        let client = self.anonymous_client.get_or_init(|| ClientTls::anonymous(&self.values, &self.server));
        client.clone().map_err(|error| error.to_string())
    }
}

/// A listener with TLS. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct TlsListener {
    pub(crate) role: TlsRole,
    name: Arc<str>,
    current: Arc<Mutex<Arc<Loaded>>>,
}

impl TlsListener {
    /// Returns the settings for a new connection. Not for reactors, which must not wait for a lock.
    pub(crate) fn current(&self) -> Arc<Loaded> {
        Arc::clone(&self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Arc<Loaded>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Receives the result of [`TlsService::check`].
type OnChecked = Box<dyn FnOnce(Result<(), String>) + Send>;

enum Command {
    Apply(Vec<TlsSettings>, Option<Sender<()>>),
    Check(Vec<TlsSettings>, OnChecked),
}

/// Handle to a node's TLS listeners. The default has none. The thread ends with the last clone.
#[derive(Clone, Debug, Default)]
pub struct TlsService {
    listeners: Vec<TlsListener>,
    commands: Option<Sender<Command>>,
    checks: Arc<AtomicUsize>,
}

impl TlsService {
    /// Loads the stores of `listeners` and starts watching them.
    ///
    /// # Errors
    /// If any listener's settings are unusable. An expired certificate only causes a warning, so that the node can start
    /// and receive a new one.
    pub fn start(listeners: Vec<TlsSettings>) -> Result<Self, TlsError> {
        let watched = listeners.into_iter().map(Watched::new).collect::<Result<Vec<_>, _>>()?;
        if watched.is_empty() {
            return Ok(Self::default());
        }
        let listeners = watched.iter().map(|it| it.listener.clone()).collect();
        let (commands, received) = mpsc::channel();
        thread::Builder::new().name("tls-reload".to_owned()).spawn(move || reload_loop(watched, &received))?;
        Ok(Self { listeners, commands: Some(commands), checks: Arc::default() })
    }

    /// Returns the listener whose role satisfies `is_wanted`.
    pub fn find(&self, is_wanted: impl Fn(&TlsRole) -> bool) -> Option<&TlsListener> {
        self.listeners.iter().find(|listener| is_wanted(&listener.role))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.listeners.is_empty()
    }

    /// Returns the deadlines of the current settings, by listener name.
    pub(crate) fn stats(&self) -> BTreeMap<String, TlsStats> {
        let mut stats = BTreeMap::new();
        for listener in &self.listeners {
            let server = &listener.current().server;
            let deadlines = TlsStats { certificate_expiry: server.expiry(), crl_next_update: server.crl_next_update() };
            stats.insert(listener.name.to_string(), deadlines);
        }
        stats
    }

    /// Switches to new settings, given in the original order. Failures are logged.
    pub(crate) fn apply(&self, listeners: Vec<TlsSettings>) {
        self.send(Command::Apply(listeners, None));
    }

    /// Like [`Self::apply`], but blocks until it is done.
    pub(crate) fn apply_and_wait(&self, listeners: Vec<TlsSettings>) {
        let (done, wait) = mpsc::channel();
        self.send(Command::Apply(listeners, Some(done)));
        let _ = wait.recv();
    }

    /// Checks in the background whether new settings could replace the current ones.
    pub(crate) fn check(&self, listeners: Vec<TlsSettings>, done: impl FnOnce(Result<(), String>) + Send + 'static) {
        let checks = Arc::clone(&self.checks);
        let is_admitted = checks.fetch_add(1, Ordering::Relaxed) < CHECKS_MAX;
        let done = move |result| {
            checks.fetch_sub(1, Ordering::Relaxed);
            done(result);
        };
        match is_admitted {
            true => self.send(Command::Check(listeners, Box::new(done))),
            false => done(Err("too many concurrent updates of TLS settings".to_owned())),
        }
    }

    fn send(&self, command: Command) {
        // The thread outlives every sender.
        let _ = self.commands.as_ref().map(|commands| commands.send(command));
    }
}

/// Inode, size and change time of each store file. Replacing a file or retargeting a symbolic link changes it.
type Fingerprint = Vec<Option<(u64, u64, i64, i64)>>;

/// The reload thread's state for one listener.
struct Watched {
    listener: TlsListener,
    /// The configured settings, even if they failed to load.
    settings: TlsSettings,
    /// The files at the last attempt to load them.
    fingerprint: Fingerprint,
}

impl Watched {
    fn new(settings: TlsSettings) -> Result<Self, TlsError> {
        let fingerprint = fingerprint(&settings);
        let loaded = load(&settings).map_err(|error| match settings.role {
            TlsRole::Peer { .. } => TlsError::Peer(settings.listener.clone(), error),
            TlsRole::Client(_) | TlsRole::Admin => TlsError::Listener(settings.listener.clone(), error),
        })?;
        if let Err(error) = loaded.server.check_validity() {
            tracing::warn!("clients will reject listener {}: {error}", settings.listener);
        }
        let listener = TlsListener {
            role: settings.role.clone(),
            name: settings.listener.as_str().into(),
            current: Arc::new(Mutex::new(Arc::new(loaded))),
        };
        Ok(Self { listener, settings, fingerprint })
    }

    /// Loads settings and checks that they may replace the current ones.
    fn load_replacement(&self, settings: &TlsSettings) -> Result<Loaded, SettingsError> {
        let loaded = load(settings)?;
        loaded.server.check_replaces(&self.listener.current().server, &values(settings))?;
        loaded.client.as_ref().map_or(Ok(()), |client| client.check_trusts(&loaded.server))?;
        Ok(loaded)
    }

    /// Reloads the stores if their files have changed.
    fn poll_files(&mut self) -> Result<(), SettingsError> {
        let fingerprint = fingerprint(&self.settings);
        if std::mem::replace(&mut self.fingerprint, fingerprint) == self.fingerprint {
            return Ok(());
        }
        self.install(self.load_replacement(&self.settings))
    }

    /// Switches to stored settings. Their names were compared when they were proposed.
    fn apply(&mut self, settings: TlsSettings) {
        if settings != self.settings {
            self.fingerprint = fingerprint(&settings);
            self.settings = settings;
            let _ = self.install(load(&self.settings));
        }
    }

    fn check(&mut self, settings: &TlsSettings) -> Result<(), String> {
        let result =
            if *settings == self.settings { self.poll_files() } else { self.load_replacement(settings).map(drop) };
        result.map_err(|error| {
            format!("Validation of dynamic config update of listener {} failed: {error}", settings.listener)
        })
    }

    fn install(&self, loaded: Result<Loaded, SettingsError>) -> Result<(), SettingsError> {
        let name = &self.settings.listener;
        let loaded =
            loaded.inspect_err(|error| tracing::warn!("listener {name} keeps its previous TLS settings: {error}"))?;
        tracing::info!("listener {name} reloaded its TLS settings");
        *self.listener.lock() = Arc::new(loaded);
        Ok(())
    }
}

fn reload_loop(mut watched: Vec<Watched>, commands: &Receiver<Command>) {
    loop {
        match commands.recv_timeout(WATCH_INTERVAL) {
            Ok(Command::Apply(listeners, _done)) => {
                watched.iter_mut().zip(listeners).for_each(|(it, new)| it.apply(new))
            }
            Ok(Command::Check(listeners, done)) => {
                done(watched.iter_mut().zip(&listeners).try_for_each(|(it, new)| it.check(new)));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        for listener in &mut watched {
            // A failure has been logged.
            let _ = listener.poll_files();
        }
    }
}

fn values(settings: &TlsSettings) -> Settings {
    settings.values.iter().collect()
}

fn load(settings: &TlsSettings) -> Result<Loaded, SettingsError> {
    let values = values(settings);
    let is_peer = matches!(settings.role, TlsRole::Peer { .. });

    let server = ServerTls::new(&values)?;
    let client = if is_peer { Some(ClientTls::new(&values)?) } else { None };
    Ok(Loaded { server, client, values, anonymous_client: OnceLock::new() })
}

fn fingerprint(settings: &TlsSettings) -> Fingerprint {
    let of = |path| std::fs::metadata(path).ok().map(|it| (it.ino(), it.size(), it.ctime(), it.ctime_nsec()));
    values(settings).files().map(Path::to_owned).map(of).collect()
}
