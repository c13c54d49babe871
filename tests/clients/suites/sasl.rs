//! SASL with the Java, librdkafka, Go and Node clients, Kafka's tools and the `corelog` command.

use crate::node::{Node, is_kafka, small};
use crate::output::{Output, eventually, sorted};
use crate::suite::{CONSOLE_PRODUCER, Process, Suite};

#[derive(Clone, Copy)]
struct Credential {
    /// A SASL mechanism, or `TOKEN` for SCRAM with a delegation token.
    mechanism: &'static str,
    user: &'static str,
    /// For OAUTHBEARER, the name of a token file of `sasl_support.py`, or [`PASSWORD`] to ask the provider.
    secret: &'static str,
}

const PASSWORD: &str = "hunter2";
const ADMIN: Credential = Credential { mechanism: "SCRAM-SHA-512", user: "admin", secret: PASSWORD };
const PLAIN: Credential = Credential { mechanism: "PLAIN", user: "pat", secret: PASSWORD };
const SCRAM_256: Credential = Credential { mechanism: "SCRAM-SHA-256", user: "sam", secret: PASSWORD };
const SCRAM_512: Credential = Credential { mechanism: "SCRAM-SHA-512", user: "sam", secret: PASSWORD };
const OAUTH: Credential = Credential { mechanism: "OAUTHBEARER", user: "olive", secret: "good" };
const TOKEN: Credential = Credential { mechanism: "TOKEN", user: "$token", secret: "$hmac" };

/// A right and a wrong credential for each mechanism.
const CREDENTIALS: [(Credential, Credential); 5] = [
    (PLAIN, PLAIN.with("wrong")),
    (SCRAM_256, SCRAM_256.with("wrong")),
    (SCRAM_512, Credential { user: "nobody", ..SCRAM_512 }),
    (OAUTH, OAUTH.with("expired")),
    (TOKEN, TOKEN.with("wrong")),
];

impl Credential {
    const fn with(self, secret: &'static str) -> Self {
        Self { secret, ..self }
    }

    /// Returns the option for a file with the client properties.
    fn config(self, suite: &Suite) -> String {
        let Self { mechanism, user, secret } = self;
        let password = format!(r#"required username="{user}" password="{secret}""#);
        let login = match mechanism {
            "PLAIN" => format!("plain.PlainLoginModule {password};"),
            "TOKEN" => format!("scram.ScramLoginModule {password} tokenauth=true;"),
            "OAUTHBEARER" => {
                let (options, url) = match secret {
                    PASSWORD => (r#"clientId="olive" clientSecret="hunter2" $trust"#, "$provider/token".to_owned()),
                    file => ("", format!("file://$dir/{file}")),
                };
                format!(
                    "oauthbearer.OAuthBearerLoginModule required {options};\n\
                     sasl.oauthbearer.token.endpoint.url={url}\n\
                     sasl.login.callback.handler.class=$security.oauthbearer.OAuthBearerLoginCallbackHandler"
                )
            }
            _ => format!("scram.ScramLoginModule {password};"),
        };

        // A client in the background may be reading an existing file.
        let file = format!("{mechanism}-{user}-{secret}").replace('$', "");
        if !suite.path(&file).exists() {
            let protocol = format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}");
            suite.write(&file, protocol.replace("TOKEN", "SCRAM-SHA-256") + "\nsasl.jaas.config=$security." + &login);
        }
        format!("--command-config {file}")
    }

    fn corelog(self, suite: &Suite, command: &str) -> Output {
        suite.run(format!("corelog {command} -b $broker {}", self.config(suite)))
    }

    fn tool(self, suite: &Suite, class: &str, options: &str) -> Output {
        suite.tool(format!("{class} --bootstrap-server $broker {} {options}", self.config(suite)))
    }

    fn is_accepted(self, suite: &Suite) -> bool {
        self.corelog(suite, "topic list").is_success
    }

    fn is_refused(self, suite: &Suite) -> bool {
        self.corelog(suite, "topic list").has_failed_with("authentication failed")
    }
}

#[test]
#[ignore = "full tier"]
fn mechanisms() {
    let suite = &Suite::new();
    suite.install("go");
    suite.install("node");
    let _provider = suite.spawn("exec python $clients/sasl_support.py provider $dir");
    let node = start(suite);
    eventually(true, || ADMIN.is_accepted(suite));
    ADMIN.corelog(suite, "topic create logins --partitions 1").succeeds();
    users(suite);
    delegation_tokens(suite);

    // Clients re-authenticate a few hundred milliseconds before the expiry, so a stall of the machine can expire a
    // session. A client that does not re-authenticate fails every attempt.
    let mut values = short_sessions(suite);
    let expired_sessions = || node.log().matches("session has expired").count();
    let mut expired_before = 0;
    for _ in 0..3 {
        expired_before = expired_sessions();
        values.extend(long_sessions(suite));
        if expired_sessions() == expired_before {
            break;
        }
    }
    let options = format!("--topic logins --partition 0 --offset earliest --max-messages {}", values.len());
    assert_eq!(sorted(TOKEN.tool(suite, "consumer.ConsoleConsumer", &options).succeeds().lines()), sorted(values));

    let expire = "--expire --expiry-time-period -1 --hmac $hmac";
    SCRAM_256.tool(suite, "DelegationTokenCommand", expire).shows("^Completed expire operation");
    eventually(true, || TOKEN.is_refused(suite));
    ADMIN.corelog(suite, "user delete sam 2>&1").prints("deleted user sam");
    eventually(true, || SCRAM_512.is_refused(suite));
    if is_kafka() {
        return;
    }

    // A key that leaves the key set is no longer accepted.
    suite.write("jwks", suite.read("rotated-jwks"));
    eventually(true, || OAUTH.with("rotated").is_accepted(suite));
    assert!(OAUTH.is_refused(suite));

    assert_eq!(expired_sessions(), expired_before, "a client lets its session expire");
    node.assert_logs(r#"event=login principal="User:olive""#);
    node.assert_logs(r#"event=login_failed.*user="nobody""#);
    let configs = ADMIN.tool(suite, "ConfigCommand", "--describe --all --entity-type brokers --entity-name 1");
    configs.shows("delegation.token.secret.key=null sensitive=true");

    let visible = node.log() + &configs.stdout + &suite.run("corelog dump data/metadata/journal-0000").succeeds();
    for secret in [PASSWORD, &suite.expand("$hmac"), &suite.read("good")] {
        assert!(!visible.contains(secret), "{secret} is in the log, the configs or the dump");
        suite.run(format!("! grep -rlaF -e {secret} data/metadata 2>&1")).prints("");
    }
}

fn start(suite: &Suite) -> Node {
    eventually(true, || suite.path("port").metadata().is_ok_and(|file| file.len() > 0));
    suite.set("provider", format!("https://127.0.0.1:{}", suite.read("port")));
    suite.set("trust", r#"ssl.truststore.type=PEM ssl.truststore.location="$dir/provider.pem""#);
    let files = ["jwks", "good", "expired", "forged", "issuer", "audience"].map(|name| format!("file://$dir/{name}"));
    let urls = files.join(",") + ",$provider/jwks,$provider/token";
    suite.set("JAVA_TOOL_OPTIONS", format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={urls}"));

    let jaas = r#"KafkaServer {
        $security.plain.PlainLoginModule required user_pat="hunter2"; // a comment
        $security.scram.ScramLoginModule required;
    };"#;
    suite.set("security", "org.apache.kafka.common.security");
    suite.write("jaas.conf", jaas);
    suite.set("KAFKA_OPTS", "-Djava.security.auth.login.config=$dir/jaas.conf");

    suite.reserve_ports(&["main_port", "expiring_port", "controller"]);
    suite.set("broker", "127.0.0.1:$main_port");
    suite.set("expiring", "127.0.0.1:$expiring_port");
    let options = small()
        .argument("--log=debug,glommio=error")
        .set("corelog.sasl.initial.user", "admin")
        .environment("KAFKA_CORELOG_SASL_INITIAL_PASSWORD", PASSWORD);
    let format_options = "--add-scram 'SCRAM-SHA-512=[name=admin,password=hunter2]'";
    Node::start(suite, include_str!("../configs/sasl.properties"), options, format_options)
}

fn users(suite: &Suite) {
    let configs = |options| ADMIN.tool(suite, "ConfigCommand --entity-type users", options);
    configs("--alter --entity-name sam=x,y --add-config SCRAM-SHA-256=[iterations=8192,password=hunter2]")
        .prints("Completed updating config for user sam=x,y.");
    configs("--alter --entity-name sam --add-config SCRAM-SHA-256=[iterations=20000,password=hunter2]")
        .fails("UnacceptableCredentialException");
    configs("--alter --entity-name sam --delete-config SCRAM-SHA-512").fails("ResourceNotFoundException");

    ADMIN.corelog(suite, "user create sam <<<hunter2 2>&1").prints("created user sam");
    eventually(true, || SCRAM_512.is_accepted(suite));
    ADMIN.corelog(suite, "user create sam <<<other").fails("already exists");
    configs("--describe --entity-name sam").shows("'sam' are (SCRAM-SHA-(256|512)=iterations=4096(, |$)){2}");
    assert_eq!(ADMIN.corelog(suite, "user list").find("^(sam=.*)"), ["sam=x,y SCRAM-SHA-256 8192"]);
}

/// Creates the token of [`TOKEN`].
fn delegation_tokens(suite: &Suite) {
    let tokens = |credential: Credential, options| credential.tool(suite, "DelegationTokenCommand", options);
    let row = r"^([^ ]{22} [^ ]{88}) User:sam User:sam \[User:pat\] ";
    let created = tokens(SCRAM_256, "--create --max-life-time-period -1 --renewer-principal User:pat");
    created.shows(row);

    let created = created.find(row);
    let (token, hmac) = created[0].split_once(' ').expect("two columns");
    suite.set("token", token);
    suite.set("hmac", hmac);
    eventually(true, || TOKEN.is_accepted(suite));

    assert_eq!(tokens(SCRAM_256, "--describe --owner-principal User:sam").find(row), created);
    tokens(PLAIN, "--renew --renew-time-period -1 --hmac $hmac").shows("^Completed renew operation");
    tokens(ADMIN, "--renew --renew-time-period -1 --hmac $hmac").fails("DelegationTokenOwnerMismatchException");
    tokens(TOKEN, "--create --max-life-time-period -1").fails("UnsupportedByAuthenticationException");
}

/// Logs in without re-authentication. Returns the produced values.
fn short_sessions(suite: &Suite) -> Vec<String> {
    let mut values = Vec::new();
    let mut next_value = |value: String| {
        suite.write("value", format!("{value}\n"));
        values.push(value);
    };

    for right in [PLAIN, SCRAM_256, SCRAM_512, OAUTH, OAUTH.with(PASSWORD), TOKEN] {
        next_value(format!("java-{}", right.mechanism));
        right.tool(suite, CONSOLE_PRODUCER, "--topic logins <value").succeeds();
    }
    let wrong_tokens = ["forged", "issuer", "audience"].map(|name| OAUTH.with(name));
    for wrong in CREDENTIALS.map(|(_, wrong)| wrong).into_iter().chain(wrong_tokens) {
        wrong.tool(suite, "TopicCommand", "--list").fails("Authentication failed|invalid_token");
    }

    // librdkafka before 2.6.1 sends a SCRAM nonce that Kafka 4 refuses.
    let for_kcat: &[_] = if is_kafka() { &[PLAIN] } else { &[PLAIN, SCRAM_256, SCRAM_512] };
    for Credential { mechanism, user, secret } in for_kcat {
        next_value(format!("kcat-{mechanism}"));
        let login = format!("-X sasl.mechanism={mechanism} -X sasl.username={user} -X sasl.password={secret}");
        suite
            .run(format!("kcat -P -b $broker -t logins -X security.protocol=SASL_PLAINTEXT {login} <value"))
            .succeeds();
    }

    assert!(OAUTH.with(PASSWORD).is_accepted(suite));
    assert!(OAUTH.with("unsigned").is_refused(suite));
    suite
        .run("python $clients/sasl_support.py raw $broker")
        .prints("handshake v0: b'' 0 34\nshort wrong message: None\nGSSAPI: 33\nno login: None\nlarge frame: None");
    values
}

/// Produces with each client for longer than a session lasts. Returns the values in the topic `logins`.
fn long_sessions(suite: &Suite) -> Vec<String> {
    let mut values = Vec::new();
    let mut producers = Vec::new();
    for client in ["confluent", "go", "node", "corelog"] {
        for (right, wrong) in CREDENTIALS {
            // These clients have no delegation tokens, and kafkajs does not read the error of OAUTHBEARER.
            let wrong = match (client, right.mechanism) {
                ("confluent" | "node", "TOKEN") => continue,
                ("node", "OAUTHBEARER") => Credential { user: "nobody", ..PLAIN },
                _ => wrong,
            };
            let value = format!("{client}-{}", right.mechanism);
            producers.push((login(suite, client, right, &value), value.clone()));
            login(suite, client, wrong, &value).wait().shows("^refused$|^corelog: .*authentication failed");
            values.extend([value.clone(), value]);
        }
    }

    let target = format!("--bootstrap-server $expiring {}", SCRAM_256.config(suite));
    let mut bench = suite.spawn(format!("corelog bench end-to-end {target} --rate 100 --duration 4"));
    let java = "ProducerPerformance --topic renewals --num-records 10 --throughput 2 --record-size 100000";
    suite.tool(format!("{java} {target}")).shows("^10 records sent");
    bench.wait().succeeds();
    for (producer, value) in &mut producers {
        assert_eq!(producer.wait().succeeds(), "produced", "{value}");
    }
    values
}

/// Starts a client that produces `value` twice, further apart than the lifetime of a session.
///
/// It prints `produced` or `refused`. Instead of the latter, `corelog` prints its error.
fn login(suite: &Suite, client: &str, credential: Credential, value: &str) -> Process {
    let Credential { mechanism, user, secret } = credential;
    let secret = if mechanism == "OAUTHBEARER" { &format!("$(<{secret})") } else { secret };
    let arguments = format!("{mechanism} {user} {secret} {value}");
    suite.spawn(match client {
        "confluent" => format!("python $clients/sasl_support.py confluent $expiring {arguments}"),
        "go" => format!("$cache/go-client $expiring sasl {arguments}"),
        "node" => format!("node $cache/node/sasl.js $expiring {arguments}"),
        _ => {
            let input = format!("<(echo {value}; sleep 3.5; echo {value})");
            format!("corelog produce logins -b $expiring {} < {input} 2>&1; echo produced", credential.config(suite))
        }
    })
}
