//! Fuzz targets for the input of unauthenticated clients, and for the documents that SASL depends on.

use corelog_base::config::{BrokerConfig, SaslListener};
use corelog_engine::sasl::{KeySet, verify};
use corelog_shard::shard::Event;
use corelog_wire::api::sasl_authenticate::SaslAuthenticateRequest;
use corelog_wire::api::sasl_handshake::SaslHandshakeRequest;
use corelog_wire::sasl::{Mechanism, jaas};

use crate::{disk, node};

const PASSWORD: &str = "hunter2";
/// Separates the parts of an input. It cannot occur in UTF-8.
const SEPARATOR: u8 = 0xfe;
/// An RSA, a P-256 and an Ed25519 key. Nobody has their private keys.
const KEYS: &str = r#"{"keys":[{"kty":"RSA","kid":"r","n":"AQAB","e":"AQAB"},
    {"kty":"EC","kid":"e","crv":"P-256","x":"AQAB","y":"AQAB"},{"kty":"OKP","crv":"Ed25519","x":"AQAB"}]}"#;

fn config() -> BrokerConfig {
    let mut config = node::config();
    for (key, value) in [
        ("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT"),
        ("sasl.enabled.mechanisms", &Mechanism::CLIENT.map(Mechanism::name).join(",")),
        ("sasl.jaas.config", &format!("{} required user_a={PASSWORD};", Mechanism::Plain.login_module())),
        ("sasl.oauthbearer.jwks.endpoint.url", "file:unused"),
        ("sasl.oauthbearer.expected.issuer", "provider"),
        ("sasl.oauthbearer.expected.audience", "brokers"),
        ("delegation.token.secret.key", "key"),
    ] {
        config.set(key, value).expect("the setting is valid");
    }
    config
}

/// Plays a new connection. The first byte selects the mechanism and the framing; the parts of the rest are SASL messages,
/// or arbitrary frames. Without the password, the connection must end unauthenticated.
pub fn connection(input: &[u8]) {
    let Some((mode, messages)) = input.split_first() else { return };
    let mut node = node::start_with(disk::with_files(&[]), &config(), 1, false).expect("the disk is empty");
    let connection = node.connect();
    let framing = mode / 4 % 4;
    if framing < 3 {
        let mechanism = Mechanism::CLIENT[usize::from(mode % 4)].name();
        node.send(connection, i16::from(framing > 0), &SaslHandshakeRequest { mechanism });
    }
    for message in messages.split(|byte| *byte == SEPARATOR).take(8) {
        match framing {
            1 => node.send(connection, i16::from(mode / 16 % 3), &SaslAuthenticateRequest { auth_bytes: message }),
            _ => node.event(Event::Frame { connection, frame: message.to_vec().into() }),
        }
        node.run_until_idle();
    }
    node.advance_time_us(11_000_000);
    node.run_until_idle();
    let knows_password = messages.windows(PASSWORD.len()).any(|window| window == PASSWORD.as_bytes());
    assert!(knows_password || (node.authenticated.is_empty() && node.closed == [connection]));
}

/// Verifies the first part as a token, against fixed keys. Then does so against the second part as a key set.
pub fn bearer_token(input: &[u8]) {
    let listeners = SaslListener::all(&config()).expect("the settings are valid");
    let config = listeners[0].as_ref().and_then(|listener| listener.oauth.as_ref()).expect("OAUTHBEARER is enabled");
    let mut parts = input.split(|byte| *byte == SEPARATOR);
    let token = parts.next().unwrap_or_default();
    assert!(verify(token, &KeySet::parse(KEYS.as_bytes()).expect("the keys are valid"), config).is_err());
    if let Some(Ok(keys)) = parts.next().map(KeySet::parse) {
        let _ = verify(token, &keys, config);
    }
}

/// Parses a login module. If it is valid, it must be the same inside a file.
pub fn jaas(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let _ = jaas::parse_file(&text);
    // An unterminated comment would swallow the end of the section.
    if let Ok(module) = jaas::parse_module(&text)
        && !text.contains("/*")
    {
        assert_eq!(jaas::parse_file(&format!("S {{ {text}\n}};")).expect("the file is valid")["S"], [module]);
    }
}

/// Returns the seeds as (target, name, input).
pub fn seeds() -> Vec<(&'static str, String, Vec<u8>)> {
    let join = |parts: &[&str]| parts.iter().map(|part| part.as_bytes()).collect::<Vec<_>>().join(&SEPARATOR);
    let exchanges: [&[&str]; 4] = [
        &["a\0a\0hunter2"],
        &["n,a=a=2Cb,n=a=2Cb,r=abc", "c=biws,r=abc,p=AAAA"],
        &["y,,n=id,r=abc,tokenauth=true", "c=eSws,r=abc,x=y,p=AAAA"],
        &["n,a=a,\x01auth=Bearer a.b.c\x01x=y\x01\x01", "\x01"],
    ];
    let connection = |mode: u8| [vec![mode], join(exchanges[usize::from(mode % 4)])].concat();
    let mut seeds: Vec<_> = (0..48).map(|mode| ("sasl_connection", mode.to_string(), connection(mode))).collect();
    // The headers name RS256, ES256 and EdDSA.
    for header in ["eyJhbGciOiJSUzI1NiJ9", "eyJhbGciOiJFUzI1NiJ9", "eyJhbGciOiJFZERTQSJ9"] {
        seeds.push(("sasl_bearer_token", header.to_owned(), join(&[&format!("{header}.e30.AQAB"), KEYS])));
    }
    seeds.push(("jaas", "module".to_owned(), br#"a.B required k="v\101\n" /* c */ x=y; // d"#.into()));
    seeds
}
