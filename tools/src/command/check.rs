//! `corelog check`: verifies system requirements. `corelog start` runs the same checks.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use corelog_base::config::BrokerConfig;
use corelog_base::types::SHARDS_MAX;
use corelog_engine::broker::conversion::{self, Findings};
use corelog_engine::runtime::backend::{BACKEND_VARIABLE, BackendChoice};
use corelog_engine::runtime::preflight::{CheckResult, check_system};
use corelog_engine::{config, remote};
use corelog_storage::superblock;

use crate::data_dir::entries_with_prefix;
use crate::exit::{Failure, HELP};
use crate::size;

/// Name of the disk space check.
const FREE_SPACE: &str = "free space";

#[derive(Debug, Args)]
#[command(after_help = format!(
    "The checks modify nothing, apart from a test object in the object store. Linux-only.md explains the others.\n\n\
     Examples:\n  corelog check\n  corelog check --data-dir /var/lib/corelog --cores 4\n  corelog check --config server.properties\n\n{HELP}"
))]
pub(crate) struct Check {
    /// Data directory to check; it need not exist yet
    #[arg(long, value_name = "DIR", default_value = "./corelog-data")]
    data_dir: PathBuf,
    /// Check a node with this server.properties instead. If Kafka has its directories, also check whether they can be adopted
    #[arg(long, value_name = "FILE", conflicts_with = "data_dir")]
    config: Option<PathBuf>,
    /// Number of cores to check for [default: all, limited to one per 64 MiB of memory]
    #[arg(long, value_name = "N", value_parser = cores)]
    cores: Option<u32>,
    /// I/O backend: auto, io-uring or epoll. `auto` falls back to epoll where io_uring is unavailable
    #[arg(long, value_name = "BACKEND", env = BACKEND_VARIABLE, default_value = "auto")]
    io_backend: BackendChoice,
    /// Also check the object store of tiered storage, with the AWS_ variables of the environment
    #[arg(long, value_name = "URL")]
    remote_storage: Option<String>,
}

/// Parses `--cores`.
pub(super) fn cores(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(0) => Err("at least 1 core is required".to_owned()),
        Ok(cores) if cores > SHARDS_MAX => Err(format!("at most {SHARDS_MAX} cores are supported")),
        Ok(cores) => Ok(cores),
        Err(_) => Err("expected a number of cores".to_owned()),
    }
}

impl Check {
    /// Prints the result of each check and fails if any check failed. `load_config` reads `--config` as the broker would.
    pub(crate) fn run(self, load_config: fn(&Path) -> Result<BrokerConfig, Failure>) -> Result<(), Failure> {
        let config = match &self.config {
            Some(file) => load_config(file)?,
            None => {
                let mut config = config::load(None, &[], &[]).map_err(|error| Failure::new(error.to_string()))?;
                config.log_dirs.data_dir = self.data_dir.to_string_lossy().into_owned();
                config
            }
        };
        let mut results = run_checks(&config, self.cores, self.io_backend);
        results.extend(self.remote_storage.as_deref().map(object_store));

        let adoption = match self.config {
            Some(_) => conversion::check_adoption(&config, shards(&config, self.cores))
                .map_err(|error| Failure::new(error.to_string()))?,
            None => None,
        };

        for CheckResult { name, ok, observed, remediation } in &results {
            if *ok {
                print_line(format_args!("ok       {name}: {observed}"));
            } else {
                print_line(format_args!("MISSING  {name}: {observed}\n         fix: {remediation}"));
            }
        }

        if let Some((summary, findings)) = adoption {
            print_line(format_args!("Kafka    {summary}"));
            print_findings(&findings);
            if !findings.blockers.is_empty() {
                return Err(Failure::new("this node cannot be adopted"));
            }
            print_line(format_args!(
                "ok       adoption: possible with `corelog start --adopt`, once Kafka has stopped"
            ));
        }

        match results.iter().filter(|finding| !finding.ok).count() {
            0 => Ok(()),
            missing => Err(Failure::new(format!("{missing} of {} checks failed", results.len()))),
        }
    }
}

/// Ignores a closed pipe: the exit status still reports the result.
pub(super) fn print_line(line: std::fmt::Arguments<'_>) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Prints the result of examining a node before its conversion.
pub(super) fn print_findings(findings: &Findings) {
    findings.changes.iter().for_each(|change| print_line(format_args!("changes  {change}")));
    findings.blockers.iter().for_each(|blocker| print_line(format_args!("BLOCKED  {blocker}")));
}

/// Fails if a system requirement is not met.
///
/// Low disk space is tolerated on a node that has run before, so that the broker can serve reads and apply retention.
pub(crate) fn require(config: &BrokerConfig, cores: Option<u32>, backend: BackendChoice) -> Result<(), Failure> {
    // A node that has run before can do without the directories other than that of its superblock.
    let mut config = config.clone();
    let first =
        config.log_dirs.paths().find(|dir| superblock::PATHS.iter().any(|name| Path::new(dir).join(name).exists()));
    let has_run = first.is_some();
    if let Some(first) = first.map(str::to_owned) {
        config.log_dirs.data_dir = first;
        config.log_dirs.others.clear();
    }

    let mut missing = Vec::new();
    for CheckResult { name, ok, observed, remediation } in run_checks(&config, cores, backend) {
        let is_tolerated = name == FREE_SPACE && has_run;
        if !ok && !is_tolerated {
            missing.push(format!("{name}: {observed} (fix: {remediation})"));
        }
    }
    if !missing.is_empty() {
        return Err(Failure::new(format!("this machine cannot run the broker: {}", missing.join("; "))));
    }
    Ok(())
}

fn run_checks(config: &BrokerConfig, cores: Option<u32>, backend: BackendChoice) -> Vec<CheckResult> {
    let mut results = Vec::new();
    let shards = shards(config, cores);
    for dir in config.log_dirs.paths().map(Path::new) {
        results.extend(check_system(dir, backend, shards));
        let journals = shards.div_ceil(config.log_dirs.count().into());
        results.push(free_space(&with_existing_file_sizes(config, dir), journals, dir));
    }
    results.extend(config::machine_memory().map(|machine| memory(config.memory.total, machine)));
    results
}

fn passed(name: &'static str, observed: String) -> CheckResult {
    CheckResult { name, ok: true, observed, remediation: String::new() }
}

fn failed(name: &'static str, observed: String, remediation: &str) -> CheckResult {
    CheckResult { name, ok: false, observed, remediation: remediation.to_owned() }
}

/// Checks the bucket and the credentials. A broker starts without this check, since it serves local data in any case.
fn object_store(url: &str) -> CheckResult {
    let name = "object store";
    match remote::check(url) {
        Ok(()) => passed(name, format!("{url}: list, write, read, delete")),
        Err(problem) => failed(name, problem.observed, problem.remediation),
    }
}

/// Checks that the memory budget fits the machine or container.
fn memory(budget: u64, machine: u64) -> CheckResult {
    let observed = format!("{} for the broker, {} total", size::show(budget), size::show(machine));
    if budget > machine {
        return failed("memory", observed, "lower --memory, or omit it to use the default");
    }
    passed("memory", observed)
}

/// Returns the number of shards that the broker would start.
pub(crate) fn shards(config: &BrokerConfig, cores: Option<u32>) -> u32 {
    let given = || std::thread::available_parallelism().map_or(1, usize::from);
    cores.unwrap_or_else(|| config.shards_for(given()))
}

/// Checks that there is space for the missing journal files, plus a reserve for checkpoints and deletions.
fn free_space(config: &BrokerConfig, shards: u32, data_dir: &Path) -> CheckResult {
    // The data directory need not exist yet.
    let at = data_dir.ancestors().find(|path| path.exists() && !path.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let space = match nix::sys::statvfs::statvfs(at) {
        Ok(space) => space,
        Err(errno) => {
            let observed = format!("{}: {}", at.display(), errno.desc());
            return failed(FREE_SPACE, observed, "use a data directory that this user can access");
        }
    };
    if space.blocks() == 0 {
        return passed(FREE_SPACE, format!("{}: not reported by this file system", at.display()));
    }

    let reserve = 2 * config.journal.file_bytes * u64::from(shards);
    let needed = initial_journal_bytes(config, shards).saturating_sub(allocated_in(data_dir, shards)) + reserve;
    let free = space.blocks_available().saturating_mul(space.fragment_size());
    let observed = format!("{}: {} free", at.display(), size::show(free));
    if free >= needed {
        return passed(FREE_SPACE, format!("{observed}, {} needed", size::show(needed)));
    }

    let remediation = format!(
        "free up disk space ({} needed for the journals and a reserve with --cores {shards}), lower --cores, use \
         another --data-dir, or lower corelog.journal.file.bytes before the first start",
        size::show(needed)
    );
    failed(FREE_SPACE, observed, &remediation)
}

/// Returns the total size of the journal files created at startup. Journals grow later on demand.
fn initial_journal_bytes(config: &BrokerConfig, shards: u32) -> u64 {
    2 * config.journal.file_bytes * u64::from(shards) + 2 * config.journal.metadata_file_bytes
}

/// Overrides the configured journal file sizes with those on disk, which are fixed when the directory is created.
fn with_existing_file_sizes(config: &BrokerConfig, data_dir: &Path) -> BrokerConfig {
    // Retired and partly prepared files are shorter.
    let file_size = |dir: &Path| journal_file_sizes(dir).max().filter(|size| *size > 0);

    let mut config = config.clone();
    if let Some(shard) = entries_with_prefix(data_dir, "shard-").first()
        && let Some(size) = file_size(shard)
    {
        config.journal.file_bytes = size;
    }
    if let Some(size) = file_size(&data_dir.join("metadata")) {
        config.journal.metadata_file_bytes = size;
    }
    config
}

/// Returns the total size of the reusable journal files. Changing the shard count creates new shard journals.
fn allocated_in(data_dir: &Path, shards: u32) -> u64 {
    let mut total = allocated(&data_dir.join("metadata"));
    let shard_dirs = entries_with_prefix(data_dir, "shard-");
    if shard_dirs.len() == shards as usize {
        total += shard_dirs.iter().map(|dir| allocated(dir)).sum::<u64>();
    }
    total
}

/// Returns the total size of the journal files in a directory.
fn allocated(dir: &Path) -> u64 {
    journal_file_sizes(dir).sum()
}

fn journal_file_sizes(dir: &Path) -> impl Iterator<Item = u64> {
    entries_with_prefix(dir, "journal-").into_iter().filter_map(|path| Some(path.symlink_metadata().ok()?.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_budget_must_fit_machine() {
        assert!(memory(4 << 30, 4 << 30).ok);
        let found = memory(5 << 30, 4 << 30);
        assert!(!found.ok && found.observed == "5 GiB for the broker, 4 GiB total", "{found:?}");
        assert!(found.remediation.contains("--memory"));
    }

    #[test]
    fn journal_must_fit_disk() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = BrokerConfig::default();
        let found = free_space(&config, 1, &dir.path().join("not/there/yet"));
        assert!(found.ok && found.remediation.is_empty(), "{found:?}");
        assert!(found.observed.starts_with(&dir.path().display().to_string()), "{found:?}");
        config.journal.file_bytes = 1 << 60;
        let found = free_space(&config, 1, dir.path());
        assert!(!found.ok && found.remediation.contains("free up disk space"), "{found:?}");
        assert!(require(&config, Some(1), BackendChoice::Auto).is_err());
    }

    #[test]
    fn full_disk_does_not_prevent_restart() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = BrokerConfig::default();
        config.log_dirs.data_dir = dir.path().to_str().unwrap().to_owned();
        // Larger than the disk.
        config.journal.file_bytes = 1 << 42;
        assert!(require(&config, Some(1), BackendChoice::Auto).is_err());
        for (dir, len) in [("shard-0", config.journal.file_bytes), ("metadata", config.journal.metadata_file_bytes)] {
            let dir = Path::new(&config.log_dirs.data_dir).join(dir);
            std::fs::create_dir(&dir).unwrap();
            for name in ["journal-0000", "journal-0001"] {
                std::fs::File::create(dir.join(name)).unwrap().set_len(len).unwrap();
            }
        }
        std::fs::write(dir.path().join(superblock::PATHS[0]), []).unwrap();
        assert!(!free_space(&config, 1, dir.path()).ok, "`corelog check` should still fail");
        require(&config, Some(1), BackendChoice::Auto).unwrap_or_else(|failure| panic!("{failure}"));
        config.journal.file_bytes = 1 << 43;
        require(&config, Some(1), BackendChoice::Auto)
            .unwrap_or_else(|failure| panic!("the files keep their length: {failure}"));

        // Recovery needs less than this check wants, and refuses the change itself if the new journals do not fit.
        require(&config, Some(2), BackendChoice::Auto).unwrap_or_else(|failure| panic!("{failure}"));
        let rejected = free_space(&config, 2, dir.path()).remediation;
        assert!(rejected.contains("with --cores 2") && rejected.contains("lower --cores"), "{rejected}");
    }

    #[test]
    fn existing_journal_files_count_as_allocated() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("journal-0000"), [0; 4096]).unwrap();
        std::fs::write(dir.path().join("checkpoint-a"), [0; 4096]).unwrap();
        assert_eq!(allocated(dir.path()), 4096);
        assert_eq!(allocated(&dir.path().join("missing")), 0);
    }
}
