//! The Kerberos service of a listener: its keys, and the rules that turn principals into user names.

use corelog_base::config::KerberosConfig;
use corelog_base::io::{GSSAPI_OFFER, KerberosContext};
use corelog_tls::KerberosRules;
use corelog_wire::sasl::SecretBytes;

use crate::runtime::gssapi::Acceptor;

/// The ticket verifier of one listener.
pub(super) struct Service {
    acceptor: Acceptor,
    rules: KerberosRules,
}

impl Service {
    /// Loads the library and checks the keytab and the rules. Does not contact the KDC, and neither does a login.
    pub(super) fn start(config: &KerberosConfig) -> Result<Self, String> {
        let own_realm = config.principal.split_once('@').map(|(_, realm)| realm.to_owned());
        let Some(realm) = configured_realm().or_else(|| own_realm.clone()) else {
            return Err(format!("the principal {} has no realm, and krb5.conf no default_realm", config.principal));
        };
        let principal = match own_realm {
            Some(_) => config.principal.clone(),
            None => format!("{}@{realm}", config.principal),
        };

        let rules = KerberosRules::parse(&config.rules, &realm).map_err(|error| error.to_string())?;
        let acceptor = Acceptor::new(&principal, config.keytab.as_deref())?;
        tracing::info!("accepting Kerberos tickets for {principal}; the default realm is {realm}");
        Ok(Self { acceptor, rules })
    }

    pub(super) fn accept(&self, token: &[u8]) -> Result<KerberosContext, String> {
        let accepted = self.acceptor.accept(token, &GSSAPI_OFFER)?;
        Ok(KerberosContext {
            user: self.rules.apply(&accepted.principal),
            principal: accepted.principal,
            reply: accepted.reply,
            offer: accepted.wrapped,
            exported: SecretBytes::new(accepted.context),
        })
    }

    pub(super) fn unwrap_token(&self, context: &SecretBytes, token: &[u8]) -> Result<Vec<u8>, String> {
        self.acceptor.unwrap_token(context.expose(), token)
    }
}

/// Returns the default realm in the krb5.conf that Kafka's JVM would read, or else in that of the library.
fn configured_realm() -> Option<String> {
    let options = std::env::var("KAFKA_OPTS").unwrap_or_default();
    let option = options.split_whitespace().filter_map(|it| it.strip_prefix("-Djava.security.krb5.conf=")).next_back();
    let paths = match option {
        Some(path) => path.trim_matches(['"', '\'']).to_owned(),
        None => std::env::var("KRB5_CONFIG").unwrap_or_else(|_| "/etc/krb5.conf".to_owned()),
    };
    paths.split(':').find_map(|path| default_realm(&std::fs::read_to_string(path).ok()?))
}

/// Finds `default_realm` in the text of a krb5.conf. Included files are not read.
fn default_realm(text: &str) -> Option<String> {
    let mut section = "";
    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            section = line;
        } else if let Some((key, value)) = line.split_once('=')
            && section == "[libdefaults]"
            && key.trim() == "default_realm"
        {
            return Some(value.trim().trim_matches('"').to_owned());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_realm_is_read_from_its_section() {
        let text = "[appdefaults]\ndefault_realm = A\n[libdefaults]\n# default_realm = B\n\tdefault_realm=C.TEST \n";
        assert_eq!(default_realm(text).as_deref(), Some("C.TEST"));
        assert_eq!(default_realm("[libdefaults]\nrdns = false"), None);
    }
}
