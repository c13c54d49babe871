//! The users and TLS settings that Bitnami's image derives from its own variables, such as `KAFKA_CLIENT_USERS`.
//!
//! They are defaults: a key that is set in any other way keeps its value.

use std::path::Path;

use corelog_base::config::{BrokerConfig, ConfigError, INITIAL_USERS_KEY, SecurityProtocol};
use corelog_wire::sasl::Mechanism;

use super::environment::{Environment, SECURITY_VARIABLES, value_or_file};
use super::{LoadError, read_text};

const MECHANISMS: &str = "sasl.enabled.mechanisms";
const CLIENT_PASSWORDS: &str = "KAFKA_CLIENT_PASSWORDS";

/// The directories to which certificates are mounted, highest precedence first.
const CERTIFICATE_DIRECTORIES: [&str; 2] = ["/bitnami/kafka/config/certs", "/opt/bitnami/kafka/config/certs"];

struct User {
    name: String,
    password: String,
}

/// The configuration and the variables that complete it.
struct Defaults<'a> {
    config: &'a mut BrokerConfig,
    /// Those of [`SECURITY_VARIABLES`] that are set, and `KAFKA_TLS_<LISTENER>_CLIENT_AUTH`.
    variables: Environment,
}

/// Sets the keys that the variables stand for, on the listeners that use SASL or TLS.
pub(super) fn apply(config: &mut BrokerConfig, environment: &Environment) -> Result<(), LoadError> {
    let mut variables = environment.clone();
    variables
        .retain(|name, value| name.starts_with("KAFKA_TLS_") && name.ends_with("_CLIENT_AUTH") && !value.is_empty());
    for name in SECURITY_VARIABLES {
        if let Some(value) = value_or_file(environment, name)? {
            variables.insert(name.to_owned(), value);
        }
    }

    let mut defaults = Defaults { config, variables };
    defaults.apply_sasl()?;
    defaults.apply_tls()
}

impl Defaults<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned()
    }

    fn is_set(&self, key: &str) -> bool {
        self.config.values.explicit(key).is_some() || self.config.values.prefixed_value(key).is_some()
    }

    /// Sets `key` unless it has a value.
    fn set(&mut self, key: &str, value: &str) -> Result<(), LoadError> {
        if self.is_set(key) { Ok(()) } else { self.config.set(key, value).map_err(LoadError::Validation) }
    }

    fn controller_listeners(&self) -> Vec<String> {
        let names = self.config.values.explicit("controller.listener.names").unwrap_or_default();
        names.split(',').filter(|name| !name.is_empty()).map(str::to_ascii_uppercase).collect()
    }

    /// Returns the names of the client and controller listeners whose protocol has a feature.
    fn listeners_with(&self, feature: fn(SecurityProtocol) -> bool) -> Vec<String> {
        let listeners = &self.config.listeners;
        let names = listeners.iter().map(|listener| listener.name.clone()).chain(self.controller_listeners());
        names.filter(|name| listeners.protocol_of(name).is_some_and(feature)).collect()
    }

    /// Returns the user of `KAFKA_<role>_USER` and `KAFKA_<role>_PASSWORD`, if the latter is set.
    fn node_user(&self, role: &str, default_name: &str) -> Option<User> {
        let name = self.variable(&format!("KAFKA_{role}_USER")).unwrap_or_else(|| default_name.to_owned());
        Some(User { name, password: self.variable(&format!("KAFKA_{role}_PASSWORD"))? })
    }

    fn client_users(&self) -> Result<Vec<User>, LoadError> {
        let list = |name| -> Vec<String> {
            let text = self.variable(name).unwrap_or_default().replace([',', ';'], " ");
            text.split_whitespace().map(str::to_owned).collect()
        };
        let names = list("KAFKA_CLIENT_USERS");
        let passwords = list(CLIENT_PASSWORDS);
        if names.len() != passwords.len() {
            let kind = "must have one password for each name in KAFKA_CLIENT_USERS".into();
            return Err(LoadError::Validation(ConfigError { key: CLIENT_PASSWORDS.to_owned(), kind }));
        }
        Ok(names.into_iter().zip(passwords).map(|(name, password)| User { name, password }).collect())
    }

    fn apply_sasl(&mut self) -> Result<(), LoadError> {
        let listeners = self.listeners_with(SecurityProtocol::is_sasl);
        if listeners.is_empty() {
            return Ok(());
        }

        let clients = self.client_users()?;
        let broker = self.node_user("INTER_BROKER", "user");
        let controller = self.node_user("CONTROLLER", "controller_user");
        if clients.is_empty() && broker.is_none() && controller.is_none() {
            return Ok(());
        }
        self.set(MECHANISMS, "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512")?;

        let broker_mechanism = self.config.values.explicit("sasl.mechanism.inter.broker.protocol").unwrap_or_default();
        let controller_mechanism =
            self.config.values.explicit("sasl.mechanism.controller.protocol").unwrap_or_default();
        let inter_broker = self.config.values.explicit("inter.broker.listener.name");
        let inter_broker = inter_broker.or_else(|| self.config.values.explicit("security.inter.broker.protocol"));
        for listener in listeners {
            if self.controller_listeners().contains(&listener) {
                if !controller_mechanism.is_empty() {
                    self.set(&format!("listener.name.{listener}.{MECHANISMS}"), &controller_mechanism)?;
                }
                self.set_login_modules(&listener, controller.as_ref(), &[])?;
            } else {
                let is_inter_broker = inter_broker.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(&listener));
                let own = if is_inter_broker { broker.as_ref() } else { None };
                self.set_login_modules(&listener, own, &clients)?;
            }
        }

        // PLAIN users are in the login modules, and SCRAM users in the metadata log.
        let enabled = self.config.values.explicit(MECHANISMS).unwrap_or_default();
        let mut credentials = Vec::new();
        let of_clients = clients.iter().map(|user| (Some(user), &enabled));
        let of_nodes = [(broker.as_ref(), &broker_mechanism), (controller.as_ref(), &controller_mechanism)];
        for (user, mechanisms) in of_clients.chain(of_nodes) {
            let Some(User { name, password }) = user else { continue };
            for mechanism in mechanisms.split(',').filter(|mechanism| mechanism.starts_with("SCRAM-")) {
                credentials.push(format!("{mechanism}=[name=\"{name}\",password=\"{password}\"]"));
            }
        }
        self.set(INITIAL_USERS_KEY, &credentials.join(","))
    }

    /// Sets the JAAS entries of a listener. Nodes log in as `own`, and PLAIN admits that user and `clients`.
    fn set_login_modules(&mut self, listener: &str, own: Option<&User>, clients: &[User]) -> Result<(), LoadError> {
        if self.config.sasl.has_jaas_file() || self.config.values.listener_value(listener, "sasl.jaas.config").is_some()
        {
            return Ok(());
        }

        let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
        let enabled = self.config.values.listener_value(listener, MECHANISMS).expect("the key has a default");
        for mechanism in enabled.list().iter().filter_map(|name| Mechanism::from_name(name)) {
            let mut options = Vec::new();
            if let Some(User { name, password }) = own {
                options.push(format!("username={} password={}", quoted(name), quoted(password)));
            }
            if mechanism == Mechanism::Plain {
                for User { name, password } in clients.iter().chain(own) {
                    options.push(format!("{}={}", quoted(&format!("user_{name}")), quoted(password)));
                }
            } else if !matches!(mechanism, Mechanism::Scram(_)) {
                continue;
            }

            let module = format!("{} required {};", mechanism.login_module(), options.join(" "));
            self.set(&format!("listener.name.{listener}.{mechanism}.sasl.jaas.config"), &module)?;
        }
        Ok(())
    }

    fn apply_tls(&mut self) -> Result<(), LoadError> {
        let listeners = self.listeners_with(SecurityProtocol::is_tls);
        let has_variable =
            self.variables.keys().any(|name| name.starts_with("KAFKA_TLS_") || name.contains("CERTIFICATE"));
        if listeners.is_empty() || !has_variable {
            return Ok(());
        }

        self.set("ssl.client.auth", &self.variable("KAFKA_TLS_CLIENT_AUTH").unwrap_or_else(|| "required".to_owned()))?;
        for listener in listeners {
            if let Some(mode) = self.variable(&format!("KAFKA_TLS_{listener}_CLIENT_AUTH")) {
                self.set(&format!("listener.name.{listener}.ssl.client.auth"), &mode)?;
            }
        }

        let kind = self.variable("KAFKA_TLS_TYPE").unwrap_or_else(|| "JKS".to_owned()).to_ascii_uppercase();
        let is_pem = kind == "PEM";
        self.set("ssl.keystore.type", &kind)?;
        self.set("ssl.truststore.type", &kind)?;

        let trusted = self.variable("KAFKA_TLS_TRUSTSTORE_FILE");
        let trusted =
            trusted.unwrap_or_else(|| mounted(if is_pem { "kafka.truststore.pem" } else { "kafka.truststore.jks" }));
        if !self.is_set("ssl.truststore.certificates") {
            self.set("ssl.truststore.location", &trusted)?;
        }
        if !is_pem {
            self.set("ssl.keystore.location", &mounted("kafka.keystore.jks"))?;
        } else if !self.is_set("ssl.keystore.location") && !self.is_set("ssl.keystore.key") {
            self.set("ssl.keystore.key", &read_text(Path::new(&mounted("kafka.keystore.key")))?)?;
            self.set("ssl.keystore.certificate.chain", &read_text(Path::new(&mounted("kafka.keystore.pem")))?)?;
        }

        if let Some(password) = self.variable("KAFKA_CERTIFICATE_PASSWORD") {
            self.set("ssl.key.password", &password)?;
            if !is_pem {
                self.set("ssl.keystore.password", &password)?;
                self.set("ssl.truststore.password", &password)?;
            }
        }
        Ok(())
    }
}

/// Returns the path of a mounted certificate file. For a missing one, it is the path that an error should name.
fn mounted(name: &str) -> String {
    let [preferred, other] = CERTIFICATE_DIRECTORIES.map(|directory| format!("{directory}/{name}"));
    if Path::new(&preferred).exists() { preferred } else { other }
}
