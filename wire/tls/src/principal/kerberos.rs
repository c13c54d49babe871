//! `sasl.kerberos.principal.to.local.rules`: maps a Kerberos principal to a user name.

use regex::bytes::Regex;

use super::{NAME_BYTES_MAX, compile, compile_whole, replace};
use crate::SettingsError;

const KEY: &str = "sasl.kerberos.principal.to.local.rules";
/// The syntax of a rule other than `DEFAULT`.
const SYNTAX: &str = concat!(
    r"\ARULE:\[(?<components>\d+):(?<format>[^\]]*)\](?:\((?<filter>[^)]*)\))?",
    r"(?:s/(?<pattern>[^/]*)/(?<replacement>[^/]*)/(?<repeat>g)?)?/?(?<case>[LU])?\z",
);

/// A list of `RULE:[components:format](filter)s/pattern/replacement/g/L` and `DEFAULT`. The first rule that fits applies.
#[derive(Debug)]
pub struct KerberosRules {
    rules: Vec<Rule>,
    default_realm: String,
}

#[derive(Debug)]
enum Rule {
    /// Maps the principals of the default realm to their first component.
    Default,
    Custom(CustomRule),
}

#[derive(Debug)]
struct CustomRule {
    components: usize,
    /// Text in which `$0` is the realm, and `$1` and `$2` are the components.
    format: String,
    filter: Option<Regex>,
    substitution: Option<(Regex, String)>,
    is_repeated: bool,
    change_case: Option<fn(&str) -> String>,
}

impl KerberosRules {
    /// Parses the rules.
    ///
    /// # Errors
    /// If a rule is malformed, or a pattern uses lookaround or backreferences.
    pub fn parse(texts: &[String], default_realm: &str) -> Result<Self, SettingsError> {
        let syntax = compile(SYNTAX).expect("the pattern is valid");
        let mut rules = Vec::new();
        for text in texts {
            rules.push(match text.trim() {
                "DEFAULT" => Rule::Default,
                text => Rule::Custom(CustomRule::parse(&syntax, text)?),
            });
        }
        Ok(Self { rules, default_realm: default_realm.to_owned() })
    }

    /// Returns the user name for `NAME@REALM` or `NAME/HOST@REALM`, or `None` if the rules give none.
    pub fn apply(&self, principal: &str) -> Option<String> {
        // An escaped separator would make two principals look the same.
        if principal.len() > NAME_BYTES_MAX || principal.contains('\\') {
            return None;
        }
        let (name, realm) = principal.split_once('@')?;
        let parts: Vec<_> = [realm].into_iter().chain(name.split('/')).collect();
        if parts.len() > 3 || realm.contains(['/', '@']) {
            return None;
        }

        for rule in &self.rules {
            match rule {
                Rule::Default if realm == self.default_realm => return Some(parts[1].to_owned()),
                Rule::Custom(rule) if rule.components == parts.len() - 1 => {
                    let text = format(&rule.format, &parts)?;
                    if rule.filter.as_ref().is_none_or(|filter| filter.is_match(text.as_bytes())) {
                        return rule.finish(text);
                    }
                }
                Rule::Default | Rule::Custom(_) => {}
            }
        }
        None
    }
}

impl CustomRule {
    fn parse(syntax: &Regex, text: &str) -> Result<Self, SettingsError> {
        let malformed =
            || SettingsError::new(KEY, format!("expected DEFAULT or RULE:[n:format](filter)s/from/to/ at {text}"));
        let invalid = |error: regex::Error| SettingsError::new(KEY, error);
        let captures = syntax.captures(text.as_bytes()).ok_or_else(malformed)?;
        let part = |name| captures.name(name).map(|found| &text[found.range()]);

        let pattern = part("pattern").map(compile).transpose().map_err(invalid)?;
        let change_case: Option<fn(&str) -> String> = match part("case") {
            Some("L") => Some(str::to_lowercase),
            Some(_) => Some(str::to_uppercase),
            None => None,
        };
        Ok(Self {
            components: part("components").and_then(|count| count.parse().ok()).ok_or_else(malformed)?,
            format: part("format").unwrap_or_default().to_owned(),
            filter: part("filter").map(compile_whole).transpose().map_err(invalid)?,
            substitution: pattern.zip(part("replacement").map(str::to_owned)),
            is_repeated: part("repeat").is_some(),
            change_case,
        })
    }

    /// Turns a formatted principal into the user name. As in Kafka, a separator that remains refuses the principal.
    fn finish(&self, mut name: String) -> Option<String> {
        if let Some((pattern, replacement)) = &self.substitution {
            name = String::from_utf8(replace(pattern, name.as_bytes(), replacement, self.is_repeated)?).ok()?;
        }
        if name.contains(['/', '@']) {
            return None;
        }
        Some(self.change_case.map(|change| change(&name)).unwrap_or(name))
    }
}

/// Replaces each `$N` with `parts[N]`. Returns `None` if there is no such part.
fn format(template: &str, parts: &[&str]) -> Option<String> {
    let mut pieces = template.split('$');
    let mut out = pieces.next()?.to_owned();
    for piece in pieces {
        let rest = piece.trim_start_matches(|it: char| it.is_ascii_digit());
        let index: usize = piece[..piece.len() - rest.len()].parse().ok()?;
        out.extend([*parts.get(index)?, rest]);
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(rules: &str) -> Result<KerberosRules, SettingsError> {
        KerberosRules::parse(&rules.split(',').map(String::from).collect::<Vec<_>>(), "HOME")
    }

    /// The results are those of `KerberosShortNamer` in Kafka 4.4.0.
    #[test]
    fn maps_like_kafka() {
        for (rules, principal, expected) in [
            ("DEFAULT", "alice@HOME", Some("alice")),
            ("DEFAULT", "alice/host@HOME", Some("alice")),
            ("DEFAULT", "alice@OTHER", None),
            ("DEFAULT", "alice@home", None),
            ("DEFAULT", "a/b/c@HOME", None),
            ("DEFAULT", "a@b@HOME", None),
            ("RULE:[1:$1]", "alice@OTHER", Some("alice")),
            ("RULE:[1:$1]", "alice/host@OTHER", None),
            ("RULE:[1:$1@$0](.*@OTHER)s/@.*//,DEFAULT", "alice@OTHER", Some("alice")),
            ("RULE:[1:$1@$0](.*@OTHER)s/@.*//,DEFAULT", "alice@OTHERS", None),
            ("RULE:[1:$1@$0](.*@OTHER)s/@.*//,DEFAULT", "bob@HOME", Some("bob")),
            ("RULE:[1:$1@$0],DEFAULT", "alice@HOME", None),
            ("RULE:[2:$1-$2.$0]", "kafka/a.test@HOME", Some("kafka-a.test.HOME")),
            ("RULE:[2:$1/$2],DEFAULT", "kafka/a@HOME", None),
            ("RULE:[1:$2],DEFAULT", "alice@HOME", None),
            ("RULE:[1:$x],DEFAULT", "alice@HOME", None),
            (r"RULE:[1:$1](App\..*)s/App\.(.*)/$1/g", "App.Orders@HOME", Some("Orders")),
            ("RULE:[1:$1]s/a/x/", "banana@HOME", Some("bxnana")),
            ("RULE:[1:$1]s/a/x/g", "banana@HOME", Some("bxnxnx")),
            ("RULE:[1:$1]s/a/x/g/U", "banana@HOME", Some("BXNXNX")),
            ("RULE:[1:$1]s/a/x/L", "BaNaNa@HOME", Some("bxnana")),
            ("RULE:[1:$1]/L", "Alice@HOME", Some("alice")),
            ("RULE:[1:$1](ali)", "alice@HOME", None),
        ] {
            assert_eq!(parse(rules).unwrap().apply(principal).as_deref(), expected, "{rules} {principal}");
        }
    }

    #[test]
    fn malformed_rules_are_rejected() {
        for rules in ["default", "DEFAULT/L", "RULE:[:$1]", "RULE:[1:$1]x", "RULE:[1:$1]((a))", "RULE:[1:$1]s/(/b/"] {
            assert!(parse(rules).is_err(), "{rules}");
        }
    }
}
