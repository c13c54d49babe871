//! The store of named connection settings.
//!
//! A profile is a file of Kafka client properties with `bootstrap.servers`, so Kafka's tools can read it too. It may hold
//! passwords, and only its owner can read it.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use corelog_client::address::Address;
use corelog_client::security::Properties;
use corelog_engine::config::read_properties;

pub(crate) const BOOTSTRAP_KEY: &str = "bootstrap.servers";

const EXTENSION: &str = "properties";

/// The file with the name of the profile in use.
const CURRENT: &str = "current";

/// Parses the name of a profile, which becomes part of a path.
pub(crate) fn name(text: &str) -> Result<String, String> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text.chars().all(is_valid) {
        Ok(text.to_owned())
    } else {
        Err("expected letters, digits, '-', '_' and '.', starting with a letter or digit".to_owned())
    }
}

/// Returns the bootstrap brokers of a profile.
pub(crate) fn bootstrap(properties: &Properties) -> Result<Vec<Address>, String> {
    let servers = properties.get(BOOTSTRAP_KEY).ok_or_else(|| format!("{BOOTSTRAP_KEY} is missing"))?;
    servers.split(',').map(|it| it.trim().parse().map_err(|error| format!("{BOOTSTRAP_KEY}: {error}"))).collect()
}

/// The directory `corelog/profiles` in the user's configuration directory.
pub(crate) struct Profiles {
    dir: PathBuf,
}

impl Profiles {
    /// Finds the directory, which need not exist.
    pub(crate) fn locate() -> Result<Self, String> {
        let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let base = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
        Ok(Self { dir: base.ok_or("profiles need HOME or XDG_CONFIG_HOME")?.join("corelog/profiles") })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.{EXTENSION}"))
    }

    /// Returns the path of a profile that must exist.
    pub(crate) fn existing(&self, name: &str) -> Result<PathBuf, String> {
        let path = self.path(name);
        if !path.exists() {
            return Err(format!("profile {name} does not exist; see `corelog profile list`"));
        }
        Ok(path)
    }

    pub(crate) fn read(&self, name: &str) -> Result<Properties, String> {
        read_properties(&self.existing(name)?).map_err(|error| error.to_string())
    }

    pub(crate) fn all(&self) -> Result<BTreeMap<String, Properties>, String> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeMap::new()),
            entries => entries.map_err(|error| failure(&self.dir, &error))?,
        };

        let mut all = BTreeMap::new();
        for entry in entries {
            let path = entry.map_err(|error| failure(&self.dir, &error))?.path();
            if path.extension().is_some_and(|it| it == EXTENSION)
                && let Some(name) = path.file_stem().and_then(|it| it.to_str())
            {
                all.insert(name.to_owned(), self.read(name)?);
            }
        }
        Ok(all)
    }

    pub(crate) fn write(&self, name: &str, properties: &Properties) -> Result<(), String> {
        let lines = properties.iter().map(|(key, value)| format!("{}={}\n", escape(key, true), escape(value, false)));
        self.replace(&self.path(name), &lines.collect::<String>())
    }

    pub(crate) fn delete(&self, name: &str) -> Result<(), String> {
        let path = self.existing(name)?;
        if self.current()?.as_deref() == Some(name) {
            self.set_current(None)?;
        }
        fs::remove_file(&path).map_err(|error| failure(&path, &error))
    }

    /// Returns the profile of commands that name no cluster.
    pub(crate) fn current(&self) -> Result<Option<String>, String> {
        let path = self.dir.join(CURRENT);
        match fs::read_to_string(&path) {
            Ok(text) if text.trim().is_empty() => Ok(None),
            Ok(text) => name(text.trim()).map(Some).map_err(|error| format!("{}: {error}", path.display())),
            // A service account may have inherited the home directory of another user.
            Err(_) if !path.exists() => Ok(None),
            Err(error) => Err(failure(&path, &error)),
        }
    }

    pub(crate) fn set_current(&self, name: Option<&str>) -> Result<(), String> {
        self.replace(&self.dir.join(CURRENT), &format!("{}\n", name.unwrap_or_default()))
    }

    /// Replaces a file atomically.
    fn replace(&self, path: &Path, text: &str) -> Result<(), String> {
        let temporary = self.dir.join(format!(".{}.new", std::process::id()));
        let write = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            fs::rename(&temporary, path)
        };
        write().map_err(|error| failure(path, &error))
    }
}

fn failure(path: &Path, error: &io::Error) -> String {
    format!("{}: {error}", path.display())
}

/// Escapes a key or value for a properties file.
fn escape(text: &str, is_key: bool) -> String {
    let mut escaped = String::new();
    for (position, c) in text.chars().enumerate() {
        match c {
            '\n' => escaped += "\\n",
            '\\' => escaped += "\\\\",
            ' ' | '=' | ':' | '#' | '!' if is_key || position == 0 => escaped.extend(['\\', c]),
            // Java reads these files as ISO-8859-1.
            '\0'..='\x1f' | '\x7f'..='\u{ffff}' => escaped += &format!("\\u{:04x}", u32::from(c)),
            _ => escaped.push(c),
        }
    }
    escaped
}
