//! Certificates, an OAuth token and a JAAS file for the nodes and clients of a test. `openssl` makes the keys.

use std::process::Command;

use corelog_client::security::{Properties, Security};
use tempfile::TempDir;

pub(crate) const PLAIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
pub(crate) const SCRAM_MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";

const SCRIPT: &str = r#"
key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 2'
openssl req -x509 $key -subj /CN=ca -keyout ca.key -out ca.pem
for name in node-1 node-2 node-3 node-4 node-5 admin alice; do
    openssl req -x509 $key -subj /CN=$name -CA ca.pem -CAkey ca.key -keyout $name.key -out $name.crt \
        -addext subjectAltName=DNS:$name -addext basicConstraints=CA:FALSE
    cat $name.key $name.crt >$name.pem
done

encode() { basenc --base64url -w0 | tr -d =; }
openssl genpkey -algorithm ed25519 -out provider.key
public=$(openssl pkey -in provider.key -pubout -outform DER | tail -c 32 | encode)
printf '{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"k","x":"%s"}]}' "$public" >jwks
claims='{"sub":"kafka","iss":"provider","aud":"kafka","iat":1,"exp":4000000000}'
printf %s.%s "$(printf '{"alg":"EdDSA","kid":"k"}' | encode)" "$(printf %s "$claims" | encode)" >signed
printf %s.%s "$(cat signed)" "$(openssl pkeyutl -sign -rawin -inkey provider.key -in signed | encode)" >token

cat >jaas.conf <<END
KafkaServer {
    org.apache.kafka.common.security.plain.PlainLoginModule required
        username="kafka" password="k" user_kafka="k" user_admin="admin-password";
    org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;
};
END
"#;

/// A directory with `ca.pem`, `node-N.pem`, `admin.pem`, `alice.pem`, `jwks`, `token` and `jaas.conf`.
pub(crate) struct Keys(TempDir);

impl Keys {
    pub(crate) fn generate() -> Self {
        let directory = TempDir::new().unwrap();
        let output = Command::new("sh").args(["-ec", SCRIPT]).current_dir(&directory).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Self(directory)
    }

    pub(crate) fn path(&self) -> &str {
        self.0.path().to_str().unwrap()
    }

    /// Returns the settings of a client that has the certificate of `user`, and the PLAIN password `USER-password`.
    pub(crate) fn client(&self, protocol: &str, user: &str) -> Security {
        let properties = [
            ("security.protocol", protocol.to_owned()),
            ("ssl.truststore.location", format!("{}/ca.pem", self.path())),
            ("ssl.keystore.location", format!("{}/{user}.pem", self.path())),
            ("ssl.endpoint.identification.algorithm", String::new()),
            ("sasl.mechanism", "PLAIN".to_owned()),
            ("sasl.username", user.to_owned()),
            ("sasl.password", format!("{user}-password")),
        ];
        let properties: Properties = properties.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        Security::from_properties(&properties).unwrap()
    }
}
