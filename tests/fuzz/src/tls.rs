//! Fuzz targets for certificates, key stores, principal mapping rules and TLS sessions.

use std::sync::LazyLock;

use corelog_tls::stores::Store;
use corelog_tls::{Certificate, ClientTls, PrincipalRules, ServerTls, Session, encrypted_bytes_max};

static IDENTITY: LazyLock<rcgen::CertifiedKey<rcgen::KeyPair>> =
    LazyLock::new(|| rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("generate a certificate"));

static SIDES: LazyLock<(ClientTls, ServerTls)> = LazyLock::new(|| {
    let settings = [
        ("ssl.keystore.key", IDENTITY.signing_key.serialize_pem()),
        ("ssl.keystore.certificate.chain", IDENTITY.cert.pem()),
        ("ssl.truststore.certificates", IDENTITY.cert.pem()),
        ("ssl.client.auth", "requested".to_owned()),
    ];
    let settings = settings.into_iter().collect();
    (ClientTls::new(&settings).expect("valid settings"), ServerTls::new(&settings).expect("valid settings"))
});

/// Formats the subject of a DER certificate.
pub fn certificate(input: &[u8]) {
    if let Ok(certificate) = Certificate::parse(input) {
        assert!(!certificate.subject().contains('\0'));
    }
}

/// Reads a store of any format. Without a store password, the checksum of a JKS store does not guard its parser.
pub fn key_store(input: &[u8]) {
    let _ = Store::parse(input, None, Some("password")).map(|store| store.identity());
}

/// Applies the rules in the first line to the rest.
pub fn principal_rules(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let (rules, subject) = text.split_once('\n').unwrap_or((&text, ""));
    let name = PrincipalRules::parse(rules).ok().and_then(|rules| rules.apply(subject));
    assert!(name.is_none_or(|name| name.len() < 1 << 16));
}

/// Runs as many flights of a handshake as the first byte says, then feeds the rest to the server in pieces whose size is
/// the second. The input must never yield plaintext.
pub fn session(input: &[u8]) {
    let [flights, size, input @ ..] = input else { return };
    let mut client = SIDES.0.connect("localhost").expect("a host");
    let mut server = SIDES.1.accept().expect("a session");
    let forward =
        |from: &mut Session, to: &mut Session| to.decrypt(&from.take_output(), |_| {}).expect("a valid flight");
    for _ in 0..flights % 3 {
        forward(&mut client, &mut server);
        forward(&mut server, &mut client);
    }
    for piece in input.chunks(usize::from(*size) + 1) {
        let result = server.decrypt(piece, |_| panic!("unauthenticated plaintext"));
        server.take_output();
        if !server.is_handshaking() {
            let encrypted = server.encrypt(b"x", &mut [0; encrypted_bytes_max(1)]);
            assert!(result.is_ok() || encrypted.is_err(), "a failed session still encrypts");
        }
    }
    server.close();
}

/// Returns seeds as (target, name, input).
pub fn seeds() -> Vec<(&'static str, String, Vec<u8>)> {
    let der = IDENTITY.cert.der().to_vec();
    let field = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
    let key = field(
        &[b"\x30\x40\x30\x0e\x06\x0a\x2b\x06\x01\x04\x01\x2a\x02\x11\x01\x01\x05\0\x04\x2e", &[7; 46][..]].concat(),
    );
    let header = b"\xfe\xed\xfe\xed\0\0\0\x02\0\0\0\x01\0\0\0\x01\0\x01a\0\0\0\0\0\0\0\0";
    let hello = SIDES.0.connect("localhost").expect("a host").take_output();
    let seeds = [
        ("key_store", "jks", [&header[..], &key, b"\0\0\0\x01\0\x05X.509", &field(&der), &[0; 20]].concat()),
        ("key_store", "pem", (IDENTITY.signing_key.serialize_pem() + &IDENTITY.cert.pem()).into()),
        ("principal_rules", "all", b"RULE:^CN=(?<a>.*),O=(.*)$/${a}\\/$2/L, DEFAULT\nCN=a,O=b".into()),
        ("tls_session", "hello", [&[0, 9], &hello[..]].concat()),
        ("tls_session", "record", [&[2, 9, 23, 3, 3, 0, 20], &[0; 20][..]].concat()),
        ("tls_certificate", "self-signed", der),
    ];
    seeds.map(|(target, name, input)| (target, name.to_owned(), input)).into()
}
