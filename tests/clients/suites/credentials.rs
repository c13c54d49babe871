//! Generated certificates, OAuth tokens and key sets: a broker must accept and refuse the same ones as Kafka.
//! Then Corelog's readiness, revocation lists and expiry metrics.

use crate::node::{Node, is_kafka, small};
use crate::output::{Output, eventually};
use crate::suite::Suite;

/// Serves the key sets, with a certificate that is marked as an authority.
const PROVIDER: &str = "exec python $clients/token_forms.py serve $provider server-authority.pem";
const CLIENT: &str = "security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location=ca.pem\n";

#[test]
#[ignore = "full tier"]
fn verdicts() {
    let suite = &Suite::new();
    suite.check("python $clients/certificate_forms.py write");
    suite.check("mkdir tokens; cd tokens; python $clients/token_forms.py write");
    let servers = suite.read("servers");
    let servers: Vec<_> = servers.lines().map(|line| line.split_once(' ').expect("a verdict and a name")).collect();

    // Kafka does not start without its key set.
    suite.reserve_ports(&["provider"]);
    let _provider = is_kafka().then(|| suite.spawn(PROVIDER));
    let node = start(suite, servers.iter().map(|(_, name)| *name));
    if !is_kafka() {
        readiness(suite);
    }

    suite.set("system", if is_kafka() { "kafka" } else { "corelog" });
    suite.check("python $clients/certificate_forms.py check clients $mutual $system");
    suite.check("cd tokens; python $clients/token_forms.py check main $main $system");
    suite.check("cd tokens; python $clients/token_forms.py check anonymous $anonymous $system");

    suite.write("client", CLIENT);
    for (verdict, name) in servers {
        assert_eq!([java(suite, name), corelog(suite, name)], [verdict; 2], "{name}");
    }
    for version in ["TLSv1.2", "TLSv1.3"] {
        let identity = "ssl.keystore.type=PEM\nssl.keystore.location=client-p521.pem";
        suite.write("client", format!("{CLIENT}{identity}\nssl.enabled.protocols={version}\n"));
        assert_eq!([java(suite, "mutual"), corelog(suite, "mutual")], ["accepted"; 2], "{version}");
    }

    if !is_kafka() {
        revocation(suite, &node);
        expiry(suite);
    }
}

/// Starts a broker that also has a listener for each server certificate. The variable of its name has its port.
fn start<'a>(suite: &Suite, servers: impl Iterator<Item = &'a str>) -> Node {
    suite.reserve_ports(&["plaintext", "controller", "admin"]);
    suite.set("listeners", "PLAINTEXT://localhost:$plaintext");
    suite.set("protocols", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT");
    let mut properties = include_str!("../configs/credentials.properties").to_owned();
    let mut add_listener = |name: &str, protocol: &str, settings: &[&str]| {
        suite.reserve_ports(&[name]);
        suite.set("listeners", format!("$listeners,{}://localhost:${name}", name.to_uppercase()));
        suite.set("protocols", format!("$protocols,{}:{protocol}", name.to_uppercase()));
        for setting in settings {
            properties += &format!("listener.name.{name}.{setting}\n");
        }
    };

    suite.set("oauth", "org.apache.kafka.common.security.oauthbearer");
    let oauth = [
        "oauthbearer.sasl.server.callback.handler.class=$oauth.OAuthBearerValidatorCallbackHandler",
        "oauthbearer.sasl.jaas.config=$oauth.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub=x \
         ssl.truststore.type=PEM ssl.truststore.location=\"$dir/ca.pem\";",
    ];
    add_listener("main", "SASL_PLAINTEXT", &oauth);
    add_listener("anonymous", "SASL_PLAINTEXT", &oauth);
    add_listener("mutual", "SSL", &["ssl.client.auth=required"]);
    add_listener("revocation", "SSL", &["ssl.client.auth=required"]);
    for name in servers {
        add_listener(name, "SSL", &[&format!("ssl.keystore.location=$dir/server-{name}.pem")]);
    }

    // This URL redirects.
    suite.set("jwks", "https://localhost:$provider/moved/tokens/main.jwks");
    suite.set(
        "JAVA_TOOL_OPTIONS",
        "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=$jwks,file://$dir/tokens/anonymous.jwks",
    );
    let options = small().cores(1).argument("--metrics").argument(&suite.expand("127.0.0.1:$admin"));
    Node::start(suite, &properties, options.set("sasl.oauthbearer.jwks.endpoint.refresh.ms", "1000"), "")
}

fn java(suite: &Suite, listener: &str) -> &'static str {
    verdict(suite.tool(format!("TopicCommand --list --bootstrap-server localhost:${listener} --command-config client")))
}

fn corelog(suite: &Suite, listener: &str) -> &'static str {
    verdict(suite.run(format!("corelog topic list -b localhost:${listener} --command-config client")))
}

fn verdict(output: Output) -> &'static str {
    if output.is_success {
        return "accepted";
    }
    output.fails("SSL handshake failed|TLS failed");
    "refused"
}

fn get(suite: &Suite, path: &str) -> Output {
    suite.run(format!("curl -sS --noproxy '*' http://127.0.0.1:$admin/{path}"))
}

fn metric(suite: &Suite, name: &str, listener: &str) -> String {
    get(suite, "metrics").find(&format!(r#"^corelog_{name}.listener="{listener}". (.*)"#)).concat()
}

/// Returns the Unix time of the date that an openssl command prints.
fn unix_time(suite: &Suite, command: &str) -> String {
    suite.run(format!("openssl {command} -noout | cut -d= -f2 | date +%s -f -")).succeeds()
}

fn readiness(suite: &Suite) {
    let is_up = |listener| metric(suite, "jwks_up", listener);
    eventually("not ready: listener MAIN has no keys from its JWKS", || get(suite, "readyz").plain());
    assert_eq!([is_up("MAIN"), is_up("ANONYMOUS")], ["0", "1"]);

    let mut provider = suite.spawn(PROVIDER);
    eventually("ready", || get(suite, "readyz").plain());
    eventually("1", || is_up("MAIN"));

    // The keys that were loaded remain in use.
    provider.stop();
    eventually("0", || is_up("MAIN"));
    get(suite, "readyz").prints("ready");
}

fn revocation(suite: &Suite, node: &Node) {
    suite.check("python $clients/certificate_forms.py check revocation $revocation corelog");
    node.assert_logs("listener REVOCATION failed: .*Revoked");

    // From here on, the lists come from `openssl ca`.
    suite.write("index", "");
    suite.write("number", "01\n");
    suite.write("ca.conf", "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n");
    let ca = "openssl ca -config ca.conf -cert ca.pem -keyfile level0-P-256.key";
    let revoke = |file| suite.run(format!("{ca} -revoke {file}; {ca} -gencrl -crldays 7 -out list")).succeeds();

    // A changed list is reloaded, also in DER, and applies to its listener only.
    assert_eq!(corelog(suite, "revocation"), "accepted");
    revoke("client-p521.pem");
    suite.run("openssl crl -in list -outform DER -out next; mv next revoked.pem").succeeds();
    eventually("refused", || corelog(suite, "revocation"));
    assert_eq!(corelog(suite, "mutual"), "accepted");
    let next_update = unix_time(suite, "crl -in list -nextupdate");
    assert_eq!(metric(suite, "tls_crl_next_update_timestamp_seconds", "REVOCATION"), next_update);

    suite.write("revoked.pem", "corrupt\n");
    node.assert_logs("listener REVOCATION keeps its previous TLS settings: ssl.crl.location");
    assert_eq!(corelog(suite, "revocation"), "refused");

    // The client refuses a revoked broker.
    revoke("server-plain.pem");
    suite.write("client", suite.read("client") + "ssl.crl.location=list");
    assert_eq!([corelog(suite, "plain"), corelog(suite, "authority")], ["refused", "accepted"]);
}

fn expiry(suite: &Suite) {
    let rules = suite.run("cat $clients/../../tools/packaging/monitoring/alerts.yml");
    let mut alerted = rules.find("(corelog_(?:tls|jwks)_[a-z_]+)");
    let mut exported = get(suite, "metrics").find("^(corelog_(?:tls|jwks)_[a-z_]+)");
    alerted.dedup();
    exported.dedup();
    assert_eq!(alerted, exported);

    // The metric follows a reload, and covers the chain.
    let expiry = || metric(suite, "tls_certificate_expiry_timestamp_seconds", "PLAIN");
    assert_eq!(expiry(), unix_time(suite, "x509 -in server-plain.pem -enddate"));
    suite.run("mv renewed.pem server-plain.pem").succeeds();
    eventually(unix_time(suite, "x509 -in renewed-issuer.pem -enddate"), expiry);
}
