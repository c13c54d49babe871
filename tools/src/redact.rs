//! Removes secrets from settings that are shown or saved.

const REDACTED: &str = "(secret)";

/// Parts of the names of settings whose values are secret.
const SECRET_NAMES: [&str; 6] = ["password", "secret", "jaas", "credential", "initial.user", "assertion"];

/// Returns the value of a setting without its secrets. Brokers hide the values that they know to be sensitive, but not
/// those of client properties, nor credentials in URLs.
pub(crate) fn setting(key: &str, value: &str) -> String {
    let key = key.to_ascii_lowercase();
    if SECRET_NAMES.iter().any(|part| key.contains(part)) || key.ends_with(".key") || key.ends_with(".token") {
        return REDACTED.to_owned();
    }

    let Some((scheme, rest)) = value.split_once("://") else { return value.to_owned() };
    let (rest, query) = match rest.split_once('?') {
        Some((rest, _)) => (rest, format!("?{REDACTED}")),
        None => (rest, String::new()),
    };
    match rest.rsplit_once('@') {
        Some((_, location)) => format!("{scheme}://{REDACTED}@{location}{query}"),
        None => format!("{scheme}://{rest}{query}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_secrets_and_keeps_the_rest() {
        for (key, value, expected) in [
            ("sasl.jaas.config", "Module required password=x;", "(secret)"),
            ("ssl.keystore.key", "-----BEGIN", "(secret)"),
            ("sasl.oauthbearer.client.credentials.client.secret", "x", "(secret)"),
            ("a.url", "https://user:p@ss@host/path?sig=x", "https://(secret)@host/path?(secret)"),
            ("listeners", "A://a:1,B://b:2", "A://a:1,B://b:2"),
            ("ssl.keystore.location", "/etc/a.pem", "/etc/a.pem"),
        ] {
            assert_eq!(setting(key, value), expected);
        }
    }
}
