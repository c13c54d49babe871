//! Resolves `${PROVIDER:[PATH:]KEY}` in static settings with Kafka's built-in config providers (KIP-421, KIP-887).
//!
//! The providers' `param.*` restrictions are not applied. They protect against dynamic values, which are never resolved.

use std::collections::BTreeMap;
use std::path::Path;

use corelog_base::config::ConfigErrorKind;

use super::properties::properties;
use super::{Environment, Setting, read_text};

const PACKAGE: &str = "org.apache.kafka.common.config.provider.";

/// The configured providers.
pub(super) struct Providers<'a> {
    /// Class names by provider name.
    classes: BTreeMap<&'a str, &'a str>,
    environment: &'a Environment,
}

impl<'a> Providers<'a> {
    pub(super) fn new(settings: &'a [Setting], environment: &'a Environment) -> Self {
        let value = |key: &str| settings.iter().find(|setting| setting.key == key).map(|setting| setting.value.trim());
        let names = value("config.providers").unwrap_or_default().split(',').map(str::trim);
        let classes = names.filter_map(|name| Some((name, value(&format!("config.providers.{name}.class"))?)));
        Self { classes: classes.collect(), environment }
    }

    /// Replaces the references to configured providers in `text`. Other text, and the replacements, stay as they are.
    pub(super) fn resolve(&self, mut text: &str) -> Result<String, ConfigErrorKind> {
        let mut resolved = String::new();
        while let Some((before, rest)) = text.split_once("${")
            && let Some((reference, after)) = rest.split_once('}')
        {
            resolved.push_str(before);
            match reference.split_once(':').and_then(|(name, target)| Some((self.classes.get(name)?, target))) {
                Some((class, target)) => {
                    let failed = |reason| format!("cannot resolve ${{{reference}}}: {reason}");
                    resolved.push_str(&self.look_up(class, target).map_err(failed)?);
                }
                None => resolved.extend(["${", reference, "}"]),
            }
            text = after;
        }
        Ok(resolved + text)
    }

    fn look_up(&self, class: &str, target: &str) -> Result<String, String> {
        let (path, key) = target.split_once(':').unwrap_or(("", target));
        let read = |path: &Path| read_text(path).map_err(|error| error.to_string());
        match class.strip_prefix(PACKAGE) {
            Some("EnvVarConfigProvider") => self.environment.get(key).cloned().ok_or("the variable is not set".into()),
            Some("DirectoryConfigProvider") => read(&Path::new(path).join(key)),
            Some("FileConfigProvider") => {
                let found = properties(&read(Path::new(path))?).flatten().filter(|property| property.key == key).last();
                found.map(|property| property.value).ok_or("the file has no such key".into())
            }
            _ => Err(format!("{class} is not supported; use Kafka's EnvVar, File or Directory provider")),
        }
    }
}
