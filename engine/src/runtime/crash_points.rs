//! Crash injection and a wall clock offset for tests. A release build contains neither.
//!
//! Every modifying disk step defines crash points, named after the moment, the operation and the kind of file. The
//! crash tests compare their list of names with the points actually reached. Hits are counted across all threads.
//! Nothing happens unless the environment variables below are set.

use std::collections::HashMap;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, OnceLock, PoisonError};

use corelog_base::io::{FileId, Step};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::open_file::OpenFile;

/// A Cargo feature would make the tests build the broker a second time.
const IS_ENABLED: bool = cfg!(debug_assertions);

/// `NAME:N` kills the process at the Nth hit of a point, for example `after dsync-write journal:3`.
pub const POINT_VARIABLE: &str = "CORELOG_CRASH_POINT";
/// Path of a file to which each point's name is appended on its first hit.
pub const HIT_LOG_VARIABLE: &str = "CORELOG_CRASH_POINT_LOG";
/// Path of a file that starts with the wall clock offset: milliseconds as a native-endian `i64`.
pub const CLOCK_VARIABLE: &str = "CORELOG_CLOCK_OFFSET";

/// Position of a crash point within its step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    Before,
    /// The step is partly done.
    During,
    /// The step is done, but its completion has not been delivered.
    After,
}

struct Injector {
    /// The point and hit count at which to crash.
    target: Option<(String, usize)>,
    hit_log: Option<File>,
    hits: Mutex<HashMap<String, usize>>,
}

impl Injector {
    fn from_environment() -> Option<Self> {
        let target = std::env::var(POINT_VARIABLE).ok().map(|text| {
            let parts = text.split_once(':').and_then(|(name, hit)| Some((name.to_owned(), hit.parse().ok()?)));
            parts.expect("crash point should have the form NAME:N")
        });
        let hit_log = std::env::var_os(HIT_LOG_VARIABLE)
            .map(|path| File::options().create(true).append(true).open(path).expect("open the crash point log"));
        (target.is_some() || hit_log.is_some()).then(|| Self { target, hit_log, hits: Mutex::default() })
    }

    fn hit(&self, name: String) {
        let mut hits = self.hits.lock().unwrap_or_else(PoisonError::into_inner);
        let is_target = |hit| self.target.as_ref().is_some_and(|(at, target_hit)| *at == name && *target_hit == hit);
        let hit = hits.get(&name).map_or(1, |hits| hits + 1);
        if hit == 1
            && let Some(mut hit_log) = self.hit_log.as_ref()
        {
            hit_log.write_all(format!("{name}\n").as_bytes()).expect("write the crash point log");
        }
        if is_target(hit) {
            // The held lock keeps other threads from passing a point.
            kill(Pid::this(), Signal::SIGKILL).expect("send SIGKILL to this process");
            loop {
                std::thread::park();
            }
        }
        hits.insert(name, hit);
    }
}

/// Records a hit, and kills the process if it is the configured one.
pub(crate) fn hit(phase: Phase, step: &Step, files: &HashMap<FileId, OpenFile>) {
    static INJECTOR: OnceLock<Option<Injector>> = OnceLock::new();
    if IS_ENABLED
        && let Some(injector) = INJECTOR.get_or_init(Injector::from_environment)
        && let Some(name) = name(phase, step, files)
    {
        injector.hit(name);
    }
}

pub(crate) fn clock_offset_ms() -> i64 {
    if !IS_ENABLED {
        return 0;
    }

    static OFFSET: OnceLock<Option<File>> = OnceLock::new();
    let open = || std::env::var_os(CLOCK_VARIABLE).map(|path| File::open(path).expect("open the clock offset file"));
    let Some(file) = OFFSET.get_or_init(open) else { return 0 };
    let mut offset = [0; 8];
    file.read_exact_at(&mut offset, 0).expect("read the clock offset");
    i64::from_ne_bytes(offset)
}

/// Returns the point's name, or `None` if the step modifies nothing.
fn name(phase: Phase, step: &Step, files: &HashMap<FileId, OpenFile>) -> Option<String> {
    if phase == Phase::During && !matches!(step, Step::Write { .. } | Step::RemoveDir { .. }) {
        return None;
    }
    let kind_of = |file: FileId| files.get(&file).map(|open| file_kind(&open.path));
    let operation = match step {
        Step::Open { path, mode, .. } if mode.create => format!("open {}", file_kind(path)),
        Step::Open { .. } | Step::Close { .. } | Step::Share { .. } | Step::Read { .. } => return None,
        Step::Write { file, durable: true, .. } => format!("dsync-write {}", kind_of(*file)?),
        Step::Write { file, durable: false, .. } => format!("write {}", kind_of(*file)?),
        Step::Sync { file } => format!("sync {}", kind_of(*file)?),
        Step::SyncAll { .. } => "sync file system".to_owned(),
        Step::SyncDir { path } => format!("sync {}", dir_kind(path)),
        Step::Allocate { file, .. } => format!("allocate {}", kind_of(*file)?),
        Step::SetLen { file, .. } => format!("truncate {}", kind_of(*file)?),
        Step::CreateDir { path, .. } => format!("create {}", dir_kind(path)),
        Step::Rename { from, .. } if file_kind(from) == "journal" => "rename journal".to_owned(),
        // Only files have the depth of `topics/PARTITION/FILE`.
        Step::Rename { from, .. } if from.matches('/').count() == 2 => format!("rename {}", file_kind(from)),
        Step::Rename { from, .. } => format!("rename {}", dir_kind(from)),
        Step::RemoveFile { path } => format!("remove {}", file_kind(path)),
        Step::RemoveDir { path } => format!("remove {}", dir_kind(path)),
    };
    let phase = match phase {
        Phase::Before => "before",
        Phase::During => "during",
        Phase::After => "after",
    };
    Some(format!("{phase} {operation}"))
}

/// Classifies a file by its path.
fn file_kind(path: &str) -> &'static str {
    let name = path.rsplit('/').next().unwrap_or(path);
    let is_metadata = path.starts_with("metadata/");
    match name.rsplit('.').next().unwrap_or(name) {
        "cleaned" if name.contains(".log.") => "cleaned segment",
        "cleaned" => "cleaned index",
        "log" => "segment",
        "index" => "index",
        "timeindex" => "time index",
        "txnindex" => "transaction index",
        "snapshot" => "producer snapshot",
        "metadata" => "partition metadata",
        "leader-epoch-checkpoint" => "leader epoch checkpoint",
        "superblock-a" => "superblock a",
        "superblock-b" => "superblock b",
        name if name.starts_with("journal-") && is_metadata => "metadata journal",
        name if name.starts_with("journal-") => "journal",
        name if name.starts_with("vacant-") => "vacancy marker",
        _ if path.starts_with("backlog/") => "archived journal",
        name if name.starts_with("checkpoint-") => "checkpoint",
        name if name.starts_with("snapshot-") => "metadata snapshot",
        _ => "unknown file",
    }
}

/// Classifies a directory by its path.
fn dir_kind(path: &str) -> &'static str {
    match path.split_once('/') {
        None if path.is_empty() => "data directory",
        None if path == "topics" => "topics directory",
        None if path == "backlog" => "archive",
        None if path == "metadata" => "metadata directory",
        None if path.starts_with("shard-") => "shard directory",
        Some(("topics", name)) if name.ends_with("-delete") => "deleted partition directory",
        Some(("topics", name)) if name.starts_with(".incarnation.") => "topics marker",
        Some(("topics", _)) => "partition directory",
        _ => "unknown directory",
    }
}
