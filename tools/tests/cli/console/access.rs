//! The console's access rules with each kind of listener.

use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use rcgen::{PublicKeyData, SigningKey};
use serde_json::{Value, json};

use super::*;
use crate::tls::Certificates;

const PATHS: [&str; 6] = ["/", "/topics", "/topic?name=open", "/records?topic=open", "/groups", "/group?id=open"];

/// Pages that an anonymous visitor sees only on loopback, and a user only with ACLs beyond those of a consumer.
const PRIVILEGED_PATHS: [&str; 5] = ["/configs?node=1", "/acls", "/users", "/quotas", "/clients"];
const SCAN_PATHS: [&str; 2] = ["/search?text=c&topic=", "/tail?topic="];

fn statuses(broker: &Broker, headers: &str) -> [u16; 6] {
    PATHS.map(|path| get_with(broker, path, headers).status)
}

/// Creates a topic with one record, and a group with an offset in it.
fn populate(bootstrap: &str, name: &str) {
    run(bootstrap, &format!("topic create {name} --config retention.ms=-1"));
    produce(bootstrap, name, Compression::None, &[record(0, b"contents")]);
    run(bootstrap, &format!("group reset-offsets {name} --topic {name} --to earliest --execute"));
}

#[test]
fn without_authentication_records_need_a_local_visitor() {
    let mut broker = options().start();
    populate(&broker.bootstrap(), "open");
    assert!(broker.stdout().contains(&format!("; console at http://{}/;", broker.metrics())));
    assert_eq!(statuses(&broker, "Host: localhost:1\r\n"), [200; 6]);
    assert_eq!(statuses(&broker, "Host: rebound.example\r\n"), [403; 6]);
    assert_eq!(statuses(&broker, "X-Forwarded-For: 10.0.0.1\r\n"), [200, 200, 200, 403, 200, 200]);
    for path in PRIVILEGED_PATHS.map(str::to_owned).into_iter().chain(SCAN_PATHS.map(|it| format!("{it}open"))) {
        let statuses = ["", "X-Forwarded-For: 10.0.0.1\r\n"].map(|headers| get_with(&broker, &path, headers).status);
        assert_eq!(statuses, [200, 403], "{path}");
    }
    assert_eq!(get_with(&broker, "/node?id=1", "X-Forwarded-For: 10.0.0.1\r\n").column("log-dirs", 0), ["–"]);
    assert!(get(&broker, "/acls").body.contains("no authorizer"));
    assert_eq!(get_with(&broker, "/healthz", "Host: rebound.example\r\n").status, 200);

    assert!(broker.stop().success());
    broker.change_options(|options| options.set("authorizer.class.name", AUTHORIZER));
    broker.restart();
    assert_eq!(statuses(&broker, ""), [200, 200, 403, 403, 200, 404]);
    assert_eq!(statuses(&broker, "X-Forwarded-For: 10.0.0.1\r\n"), [403; 6]);

    assert!(broker.stop().success());
    broker.change_options(|options| options.argument("--no-console"));
    broker.restart();
    assert_eq!(statuses(&broker, ""), [200, 404, 404, 404, 404, 404]);
    assert!(!get(&broker, "/").body.contains("html"));
}

#[test]
fn client_certificates_disable_the_console() {
    let certificates = Certificates::new(&["broker"]);
    let broker = options()
        .set("listeners", "SSL://127.0.0.1:0,PLAINTEXT://127.0.0.1:0")
        .set("ssl.client.auth", "required")
        .set("ssl.keystore.location", &certificates.path("broker"))
        .set("ssl.truststore.location", &certificates.path("trusted"))
        .start();
    assert_eq!(statuses(&broker, ""), [403; 6]);
}

#[test]
fn sasl_users_are_subject_to_the_acls() {
    let files = Certificates::new(&["broker"]);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let jwks = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": BASE64_URL_SAFE_NO_PAD.encode(key.der_bytes())}]});
    let token = |audience: &str| {
        let claims = json!({"sub": "alice", "iss": "issuer", "aud": audience, "iat": 0, "exp": 9_000_000_000_u64});
        let signed =
            [json!({"alg": "EdDSA"}), claims].map(|it: Value| BASE64_URL_SAFE_NO_PAD.encode(it.to_string())).join(".");
        format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes()).unwrap()))
    };
    let plain = "org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=\"plain\";";
    // The open listener has full access, and nothing listens at the advertised address of the other.
    let broker = options()
        .set("listeners", "PLAINTEXT://127.0.0.1:0,SASL_SSL://0.0.0.0:0")
        .set("advertised.listeners", "PLAINTEXT://127.0.0.1:0,SASL_SSL://127.1.0.1:1")
        .set("ssl.keystore.location", &files.path("broker"))
        .set("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER")
        .set("listener.name.sasl_ssl.plain.sasl.jaas.config", plain)
        .set("sasl.oauthbearer.jwks.endpoint.url", &format!("file:{}", files.write("jwks", &jwks.to_string())))
        .set("sasl.oauthbearer.expected.issuer", "issuer")
        .set("sasl.oauthbearer.expected.audience", "kafka")
        .set("connection.failed.authentication.delay.ms", "0")
        .set("authorizer.class.name", AUTHORIZER)
        .set("super.users", "User:ANONYMOUS")
        .start();
    let run = |line: &str| run(&broker.bootstrap(), line);
    ["open", "secret"].into_iter().for_each(|name| populate(&broker.bootstrap(), name));
    run(&format!("user create alice --mechanism SCRAM-SHA-512 --password-file {}", files.write("password", "scram")));
    run("acl add --principal alice --consumer --topic open --group open");

    assert!(get(&broker, "/").head.contains("www-authenticate: basic"));
    assert_eq!(statuses(&broker, ""), [401; 6]);
    for refused in [basic("alice:wrong"), basic("ANONYMOUS:"), basic(&format!(":{}", token("other")))] {
        assert_eq!(get_with(&broker, "/records?topic=open", &refused).status, 401, "{refused}");
    }
    let bearer = format!("Authorization: Bearer {}\r\n", token("kafka"));
    for login in [basic("alice:plain"), basic("alice:scram"), basic(&format!(":{}", token("kafka"))), bearer] {
        let page = get_with(&broker, "/records?topic=open", &format!("{login}Host: proxy.example\r\n"));
        assert_eq!(page.column("records", 3), ["contents"], "{login}");
    }

    let get = |path: &str| get_with(&broker, path, &basic("alice:scram"));
    assert!(PATHS.map(get).iter().all(|page| page.status == 200 && !page.body.contains("secret")));
    let denied = ["/topic?name=secret", "/topic?name=missing", "/records?topic=secret", "/group?id=secret"];
    assert_eq!(denied.map(|path| get(path).status), [403, 403, 403, 404]);
    assert!(!get("/").body.contains("<svg") && get("/configs?topic=open").status == 403);
    assert_eq!(PRIVILEGED_PATHS.map(|path| get(path).status), [403; 5]);
    assert!(get("/quotas").body.contains("needs DescribeConfigs on the cluster"));
    run("acl add --principal alice --operation describe --cluster --topic secret");
    assert!(get("/").body.contains("<svg"));
    assert_eq!(denied.map(|path| get(path).status), [200, 403, 403, 403]);
    assert_eq!(PRIVILEGED_PATHS.map(|path| get(path).status), [403, 200, 200, 403, 200]);
    assert!(
        get("/clients?filter=sasl_ssl")
            .rows("clients")
            .iter()
            .any(|row| row.starts_with("corelog-console|User:alice|"))
    );
    assert_eq!(SCAN_PATHS.map(|path| get(&format!("{path}open")).column("records", 4)), [["contents"]; 2]);
    assert_eq!(SCAN_PATHS.map(|path| get(&format!("{path}secret")).status), [403; 2]);
    assert_eq!(get("/tail?topic=secret&paused=on&found=0_0").status, 403);

    // The console connects from 127.0.0.1, but the visitor could be anywhere.
    run("acl add --principal alice --operation read --topic secret --host 127.0.0.1");
    run("acl add --principal alice --deny --operation read --topic open --host 10.0.0.0/8");
    assert_eq!(["/records?topic=secret", "/records?topic=open"].map(|path| get(path).status), [403, 403]);

    run("user delete alice");
    assert_eq!(get("/").status, 401);
}
