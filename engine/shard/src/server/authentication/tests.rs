use alloc::vec;
use core::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use corelog_base::config::SaslListener;
use corelog_base::io::{Claims, Event, KerberosContext, Verification};
use corelog_base::types::ListenerId;
use corelog_wire::api::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, ScramCredentialDeletion,
    ScramCredentialUpsertion,
};
use corelog_wire::api::api_versions::ApiVersionsRequest;
use corelog_wire::api::create_delegation_token::{
    CreatableRenewers, CreateDelegationTokenRequest, CreateDelegationTokenResponse,
};
use corelog_wire::api::describe_delegation_token::{DescribeDelegationTokenRequest, DescribeDelegationTokenResponse};
use corelog_wire::api::describe_user_scram_credentials::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, UserName,
};
use corelog_wire::api::expire_delegation_token::{ExpireDelegationTokenRequest, ExpireDelegationTokenResponse};
use corelog_wire::api::list_groups::ListGroupsRequest;
use corelog_wire::api::renew_delegation_token::{RenewDelegationTokenRequest, RenewDelegationTokenResponse};
use corelog_wire::sasl::SecretBytes;
use corelog_wire::sasl::scram::ScramHash;

use super::*;
use crate::server::testing::{TestBroker, decode, on_shard};

const SCRAM: &str = "SCRAM-SHA-256";
const HASH: ScramHash = ScramHash::Sha256;
const HOUR_MS: i64 = 3_600_000;
const PLAIN_USERS: &str =
    "org.apache.kafka.common.security.plain.PlainLoginModule required user_a=hunter2 user_b=hunter2 user_c=hunter2;";
const SETTINGS: [(&str, &str); 10] = [
    ("listeners", "SASL_PLAINTEXT://:9092"),
    ("inter.broker.listener.name", "SASL_PLAINTEXT"),
    ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,OAUTHBEARER"),
    ("listener.name.sasl_plaintext.plain.sasl.jaas.config", PLAIN_USERS),
    ("sasl.oauthbearer.jwks.endpoint.url", "file:/keys"),
    ("sasl.oauthbearer.expected.issuer", "idp"),
    ("sasl.oauthbearer.expected.audience", "kafka"),
    ("corelog.sasl.initial.user", "admin"),
    ("corelog.sasl.initial.password", "hunter2"),
    ("delegation.token.secret.key", "hunter2"),
];

/// The server's message and session lifetime, or its error message.
type Reply = Result<(String, i64), String>;

struct Fixture {
    host: TestBroker,
    connections: u64,
}

impl Fixture {
    fn new(settings: &[(&str, &str)]) -> Self {
        let change =
            |config: &mut BrokerConfig| SETTINGS.iter().chain(settings).for_each(|it| config.set(it.0, it.1).unwrap());
        Self { host: TestBroker::with_shards(2, change), connections: 0 }
    }

    /// Opens a connection on the shard that does not own the metadata.
    fn open(&mut self) -> ConnectionId {
        self.connections += 1;
        self.host.open(on_shard(1, self.connections))
    }

    /// Returns the response after any delay.
    fn settle(&mut self, id: ConnectionId) -> Option<Vec<u8>> {
        self.host.commit();
        self.host.try_reply(id).or_else(|| {
            self.host.advance_ms(100);
            self.host.try_reply(id)
        })
    }

    fn call<'a, R: corelog_wire::message::Request<'a>>(&mut self, id: ConnectionId, request: &R) -> Vec<u8> {
        self.host.send(id, R::KEY.max_version(), request);
        self.settle(id).unwrap()
    }

    fn handshake(&mut self, id: ConnectionId, mechanism: &str) -> ErrorCode {
        let reply = self.call(id, &SaslHandshakeRequest { mechanism });
        decode::<SaslHandshakeResponse<'_>>(ApiKey::SaslHandshake, 1, &reply).error_code
    }

    /// Sends a SASL message. A bearer token is its subject and its times relative to now, such as `alice,0,1000`.
    /// A Kerberos ticket is its principal and the broker's reply. A wrap token is the principal and the message.
    fn send(&mut self, id: ConnectionId, message: &str) -> Reply {
        self.host.send(id, 2, &SaslAuthenticateRequest { auth_bytes: message.as_bytes() });
        if let Some((connection, verification)) = self.host.verifications.pop() {
            let result = match verification {
                Verification::SaltPassword { hash, password, salt, iterations } => {
                    Ok(Verified::SaltedPassword(hash.salt_password(password.expose(), &salt, iterations)))
                }
                Verification::Jwt { token, .. } => {
                    match str::from_utf8(token.expose()).unwrap().split(',').collect::<Vec<_>>()[..] {
                        [subject, from, to] => {
                            let [not_before_ms, expiry_ms] =
                                [from, to].map(|ms| self.host.now.wall_ms + ms.parse::<i64>().unwrap());
                            Ok(Verified::Claims(Claims { subject: subject.into(), not_before_ms, expiry_ms }))
                        }
                        _ => Err("forged".into()),
                    }
                }
                Verification::KerberosTicket { token, .. } => {
                    match str::from_utf8(token.expose()).unwrap().split(',').collect::<Vec<_>>()[..] {
                        [principal, reply] => Ok(Verified::KerberosContext(KerberosContext {
                            principal: principal.into(),
                            user: principal.strip_suffix("@HOME").map(String::from),
                            reply: reply.into(),
                            offer: "offer".into(),
                            exported: SecretBytes::new(principal),
                        })),
                        _ => Err("forged".into()),
                    }
                }
                Verification::KerberosWrap { context, token, .. } => {
                    let message = token.expose().strip_prefix(context.expose());
                    message.map(|message| Verified::Unwrapped(message.into())).ok_or_else(|| "forged".into())
                }
            };
            self.host.event(Event::Verified { connection, result: result.map(Box::new) });
        }
        let reply = self.settle(id).unwrap();
        let response: SaslAuthenticateResponse<'_> = decode(ApiKey::SaslAuthenticate, 2, &reply);
        if response.error_code.is_none() {
            return Ok((str::from_utf8(response.auth_bytes).unwrap().into(), response.session_lifetime_ms));
        }
        assert_eq!(response.error_code, ErrorCode::SASL_AUTHENTICATION_FAILED);
        assert!(self.host.closed.contains(&id));
        Err(response.error_message.unwrap().into())
    }

    fn begin(&mut self, mechanism: &str, message: &str) -> (ConnectionId, Reply) {
        let id = self.open();
        assert_eq!(self.handshake(id, mechanism), ErrorCode::NONE);
        (id, self.send(id, message))
    }

    fn plain(&mut self, user: &str) -> ConnectionId {
        let (id, reply) = self.begin("PLAIN", &format!("\0{user}\0hunter2"));
        reply.unwrap();
        id
    }

    /// Runs SCRAM. `echo` makes the final message, without its proof, from the nonce.
    fn scram_with(&mut self, bare: &str, password: &str, echo: impl Fn(&str) -> String) -> (ConnectionId, Reply) {
        let (id, reply) = self.begin(SCRAM, &format!("n,,{bare}"));
        let first = reply.unwrap().0;
        let [nonce, salt, "4096"] = first.split(',').map(|it| &it[2..]).collect::<Vec<_>>()[..] else {
            panic!("{first}")
        };
        let salted = HASH.salt_password(password.as_bytes(), &BASE64.decode(salt).unwrap(), 4096);
        let proof = HASH.client_proof(salted.expose(), format!("{bare},{first},{}", echo(nonce)).as_bytes());
        (id, self.send(id, &format!("{},p={}", echo(nonce), BASE64.encode(proof))))
    }

    fn scram(&mut self, user: &str, password: &str) -> Reply {
        self.scram_with(&format!("n={user},r=abc"), password, |nonce| format!("c=biws,r={nonce}")).1
    }

    fn token_login(&mut self, (id, hmac): &(String, Vec<u8>)) -> (ConnectionId, Reply) {
        self.scram_with(&format!("n={id},r=abc,tokenauth=true"), &BASE64.encode(hmac), |it| format!("c=biws,r={it}"))
    }

    /// Whether an ordinary request gets a response. Otherwise the connection must be closed.
    fn is_served(&mut self, id: ConnectionId) -> bool {
        self.host.send(id, 0, &ListGroupsRequest::default());
        let is_served = self.host.try_reply(id).is_some();
        assert_ne!(is_served, self.host.closed.contains(&id));
        is_served
    }

    fn has_logged(&self, text: &str) -> bool {
        self.host.messages.iter().any(|(_, line)| line.contains(text))
    }

    fn create_token(&mut self, id: ConnectionId, owner: Option<&str>) -> Result<(String, Vec<u8>), ErrorCode> {
        let renewers = [CreatableRenewers { principal_type: "User", principal_name: "b" }];
        let request = CreateDelegationTokenRequest {
            owner_principal_type: owner.and(Some("User")),
            owner_principal_name: owner,
            renewers: (&renewers).into(),
            max_lifetime_ms: 30 * HOUR_MS,
        };
        let reply = self.call(id, &request);
        let response: CreateDelegationTokenResponse<'_> = decode(ApiKey::CreateDelegationToken, 3, &reply);
        let token = (response.token_id.into(), response.hmac.into());
        if response.error_code.is_none() { Ok(token) } else { Err(response.error_code) }
    }

    /// Returns the remaining validity in hours.
    fn renew(&mut self, id: ConnectionId, hmac: &[u8]) -> Result<i64, ErrorCode> {
        let reply = self.call(id, &RenewDelegationTokenRequest { hmac, renew_period_ms: i64::MAX });
        let response: RenewDelegationTokenResponse = decode(ApiKey::RenewDelegationToken, 2, &reply);
        let hours = (response.expiry_timestamp_ms - self.host.now.wall_ms + HOUR_MS / 2) / HOUR_MS;
        if response.error_code.is_none() { Ok(hours) } else { Err(response.error_code) }
    }

    fn visible_tokens(&mut self, id: ConnectionId) -> usize {
        let reply = self.call(id, &DescribeDelegationTokenRequest { owners: None });
        decode::<DescribeDelegationTokenResponse<'_>>(ApiKey::DescribeDelegationToken, 3, &reply).tokens.len()
    }
}

#[test]
fn no_other_api_is_served_before_authentication() {
    let mut f = Fixture::new(&[]);
    let is_sasl = |api: &&ApiKey| matches!(api, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate);
    for api in ApiKey::ALL.iter().filter(|api| !is_sasl(api)) {
        for steps in 0..3 {
            let id = if steps == 2 { f.begin(SCRAM, "n,,n=admin,r=abc").0 } else { f.open() };
            assert!(steps != 1 || f.handshake(id, "PLAIN").is_none());
            f.host.send_bytes(id, [&api.key().to_be_bytes()[..], &api.max_version().to_be_bytes(), &[0; 64]].concat());
            assert!(f.host.closed.contains(&id) && f.host.try_reply(id).is_none(), "{api}");
        }
    }
    assert!(f.host.server_of(1).seen_sessions.is_empty() && f.host.authenticated.is_empty());
    assert_eq!(f.host.server_of(1).authenticator.clients.len(), 0);
}

#[test]
fn unauthenticated_connections_are_limited() {
    let mut f = Fixture::new(&[("corelog.sasl.pending.connections.max", "3")]);
    let authenticated = f.plain("a");
    let other = ConnectionId(on_shard(1, 100));
    f.host.open_session(other, Session::anonymous(SocketAddr::from(([10, 0, 0, 1], 1)), ListenerId(0)));
    let flood = [f.open(), f.open(), f.open(), f.open()];
    assert_eq!(f.host.closed, [flood[0], flood[1]].into());
    for _ in 0..=limits::UNAUTHENTICATED_API_VERSIONS_MAX {
        assert!(!f.host.closed.contains(&flood[2]));
        f.host.send(flood[2], 0, &ApiVersionsRequest::default());
    }
    f.host.advance_ms(9_999);
    assert_eq!(f.host.closed.len(), 3);
    f.handshake(flood[3], SCRAM);
    f.host.advance_ms(1);
    assert_eq!(f.host.closed.len(), 5);
    assert!(f.is_served(authenticated));
    assert_eq!(f.host.server_of(1).authenticator.pending_count, 0);
}

#[test]
fn failed_login_is_counted_as_an_error() {
    let mut f = Fixture::new(&[]);
    let id = f.host.open(1);
    f.handshake(id, "PLAIN");
    f.send(id, "\0a\0wrong").unwrap_err();
    let requests = f.host.shard().metrics().requests;
    let errors: Vec<_> = requests.iter().flat_map(|(api, stats)| stats.errors().map(move |it| (api, it))).collect();
    let failure = (ApiKey::SaslAuthenticate, (ErrorCode::SASL_AUTHENTICATION_FAILED, 1));
    assert_eq!(errors, [(ApiKey::SaslHandshake, (ErrorCode::NONE, 1)), failure]);
}

#[test]
fn api_versions_after_the_handshake_is_an_illegal_state() {
    use corelog_wire::api::api_versions::{ApiVersionsRequest, ApiVersionsResponse};

    let mut f = Fixture::new(&[]);
    let id = f.open();
    assert_eq!(f.handshake(id, "PLAIN"), ErrorCode::NONE);
    f.host.send(id, 0, &ApiVersionsRequest::default());
    let reply = f.settle(id).unwrap();
    assert_eq!(
        decode::<ApiVersionsResponse<'_>>(ApiKey::ApiVersions, 0, &reply).error_code,
        ErrorCode::ILLEGAL_SASL_STATE
    );
    assert!(f.host.closed.contains(&id));
}

#[test]
fn plain_checks_password_and_authorization_id() {
    let mut f = Fixture::new(&[]);
    let (id, reply) = f.begin("PLAIN", "a\0a\0hunter2");
    assert_eq!(reply, Ok((String::new(), 0)));
    assert!(f.is_served(id) && f.has_logged("event=login principal=\"User:a\""));
    assert_eq!(f.handshake(id, "PLAIN"), ErrorCode::ILLEGAL_SASL_STATE);
    let before = f.host.now.monotonic;
    let wrong = f.begin("PLAIN", "\0a\0hunter3").1;
    assert!(wrong.is_err() && f.host.now.monotonic > before, "the failure is delayed");
    assert_eq!(wrong, f.begin("PLAIN", "\0nobody\0hunter2").1);
    for message in ["b\0a\0hunter2", "\0a\0", "\0\0hunter2", "a\0hunter2", "\0a\0hunter2\0", ""] {
        assert!(f.begin("PLAIN", message).1.is_err(), "{message:?}");
    }
    let id = f.open();
    assert_eq!(f.handshake(id, "GSSAPI"), ErrorCode::UNSUPPORTED_SASL_MECHANISM);
    assert!(f.has_logged("GSSAPI is not enabled") && f.has_logged("user=\"nobody\"") && !f.has_logged("hunter"));
    assert!(!format!("{:?}", f.host.config()).contains("hunter2"));
}

#[test]
fn handshake_v0_uses_frames_without_a_header() {
    let mut f = Fixture::new(&[]);
    for (password, expected) in [("hunter2", Some(vec![])), ("x", None)] {
        let id = f.open();
        f.host.round_trip(id, 0, &SaslHandshakeRequest { mechanism: "PLAIN" });
        f.host.send_bytes(id, format!("\0a\0{password}").into_bytes());
        assert_eq!(f.settle(id), expected);
        assert_eq!(f.is_served(id), expected.is_some());
    }
}

#[test]
fn scram_hides_which_users_exist() {
    let mut f = Fixture::new(&[]);
    assert!(f.scram("admin", "hunter2").unwrap().0.starts_with("v="));
    assert_eq!(f.scram("admin", "wrong").unwrap_err(), f.scram("nobody", "wrong").unwrap_err());
    let challenge = |f: &mut Fixture, user: &str| {
        let first = f.begin(SCRAM, &format!("n,,n={user},r=abc")).1.unwrap().0;
        first.split_once(',').map(|(nonce, rest)| (String::from(nonce), String::from(rest))).unwrap()
    };
    let first = challenge(&mut f, "nobody");
    let second = challenge(&mut f, "nobody");
    assert!(first.0 != second.0 && first.1 == second.1 && first.1 != challenge(&mut f, "other").1);
    f.host.restart();
    assert_eq!(challenge(&mut f, "nobody").1, first.1);
}

#[test]
fn scram_checks_nonce_binding_and_authorization_id() {
    let mut f = Fixture::new(&[]);
    for (template, is_accepted) in
        [("c=biws,r=abcNONCE", true), ("c=biws,r=xNONCE", false), ("c=biws,r=abc", false), ("c=eSws,r=NONCE", false)]
    {
        let reply = f.scram_with("n=admin,r=abc", "hunter2", |nonce| template.replace("NONCE", nonce)).1;
        assert_eq!(reply.is_ok(), is_accepted, "{template}");
    }
    assert!(f.begin(SCRAM, "n,a=admin,n=admin,r=abc").1.is_ok());
    for first in ["n,a=root,n=admin,r=abc", "p=tls-unique,,n=admin,r=abc", "n,,m=x,n=admin,r=abc", "n,,n=admin,r="] {
        assert!(f.begin(SCRAM, first).1.is_err(), "{first}");
    }
}

#[test]
fn scram_credentials_change_as_in_kafka() {
    let mut f = Fixture::new(&[]);
    let id = f.plain("a");
    let salted = HASH.salt_password(b"new", b"salt", 4096);
    let upsert = |name, mechanism, iterations| ScramCredentialUpsertion {
        name,
        mechanism,
        iterations,
        salt: b"salt",
        salted_password: salted.expose(),
    };
    let upsertions = [
        upsert("", 1, 4096),
        upsert("few", 1, 4095),
        upsert("good", 1, 4096),
        upsert("many", 1, 16385),
        upsert("odd", 3, 4096),
        upsert("twice", 1, 4096),
        upsert("twice", 2, 4096),
    ];
    let deletions = ["admin", "nobody"].map(|name| ScramCredentialDeletion { name, mechanism: 1 });
    let request = AlterUserScramCredentialsRequest { deletions: (&deletions).into(), upsertions: (&upsertions).into() };
    let reply = f.call(id, &request);
    let response: AlterUserScramCredentialsResponse<'_> = decode(ApiKey::AlterUserScramCredentials, 0, &reply);
    let codes: Vec<_> = response.results.iter().map(|it| (it.user, it.error_code.0)).collect();
    let expected =
        [("", 93), ("admin", 0), ("few", 93), ("good", 0), ("many", 93), ("nobody", 91), ("odd", 33), ("twice", 92)];
    assert_eq!(codes, expected);
    assert!(f.has_logged("action=set_credential user=\"good\""));
    f.host.restart();
    assert!(f.scram("good", "new").is_ok() && f.scram("admin", "hunter2").is_err());
    let id = f.plain("a");
    let mut describe = |names: Option<&[&str]>| {
        let users: Option<Vec<_>> = names.map(|names| names.iter().map(|name| UserName { name }).collect());
        let reply = f.call(id, &DescribeUserScramCredentialsRequest { users: users.as_ref().map(Into::into) });
        let response: DescribeUserScramCredentialsResponse<'_> =
            decode(ApiKey::DescribeUserScramCredentials, 0, &reply);
        response
            .results
            .iter()
            .map(|it| (it.error_code.0, it.credential_infos.first().map(|it| it.mechanism)))
            .collect::<Vec<_>>()
    };
    assert_eq!([describe(None), describe(Some(&[]))], [[(0, Some(2)), (0, Some(1))]; 2]);
    assert_eq!(describe(Some(&["admin", "good", "admin", "nobody"])), [(92, None), (0, Some(1)), (91, None)]);
}

#[test]
fn sessions_expire_unless_the_same_user_authenticates_again() {
    let mut f = Fixture::new(&[("listener.name.sasl_plaintext.plain.connections.max.reauth.ms", "1000")]);
    assert_eq!(f.scram("admin", "hunter2").unwrap().1, 0);
    let [idle, renewed, other_user, other_mechanism, unfinished] = [(); 5].map(|()| f.plain("a"));
    f.host.advance_ms(999);
    assert!(f.is_served(idle) && f.handshake(unfinished, "PLAIN").is_none() && !f.is_served(unfinished));
    f.host.advance_ms(1);
    assert!(!f.is_served(idle));
    f.handshake(renewed, "PLAIN");
    assert_eq!(f.send(renewed, "\0a\0hunter2").unwrap().1, 1000);
    f.handshake(other_user, "PLAIN");
    assert!(f.send(other_user, "\0b\0hunter2").unwrap_err().contains("Cannot change principals"));
    assert_eq!(f.handshake(other_mechanism, SCRAM), ErrorCode::ILLEGAL_SASL_STATE);
    assert!(f.is_served(renewed) && f.host.closed.contains(&other_mechanism));
}

#[test]
fn bearer_tokens_are_valid_between_their_times() {
    let mut f = Fixture::new(&[]);
    let message = |header, token| format!("{header}\x01auth=Bearer {token}\x01x=y\x01\x01");
    for (token, lifetime_ms) in [("a,0,5000", 5000), ("a,30000,60000", 60000), ("a,-90000,-29000", 1000)] {
        let (id, reply) = f.begin("OAUTHBEARER", &message("n,a=a,", token));
        assert_eq!(reply, Ok((String::new(), lifetime_ms)));
        assert!(f.is_served(id));
        f.host.advance_ms(lifetime_ms as u64);
        assert!(!f.is_served(id));
    }
    for token in ["a,30001,60000", "a,-90000,-30000", "forged"] {
        let (id, reply) = f.begin("OAUTHBEARER", &message("n,,", token));
        assert_eq!(reply.unwrap().0, f.send(id, "\x01").unwrap_err(), "{token}");
        let id = f.begin("OAUTHBEARER", &message("n,,", token)).0;
        assert!(!f.is_served(id));
    }
    assert!(f.begin("OAUTHBEARER", &message("n,a=root,", "a,0,5000")).1.is_err());
}

#[test]
fn delegation_tokens_log_in_as_their_owner_until_they_expire() {
    let mut f = Fixture::new(&[("connections.max.idle.ms", "-1")]);
    let [owner, renewer, stranger] = ["a", "b", "c"].map(|user| f.plain(user));
    let token = f.create_token(owner, None).unwrap();
    let (session, reply) = f.token_login(&token);
    assert_eq!(reply.unwrap().1, 24 * HOUR_MS);
    assert!(f.is_served(session));
    assert_eq!(f.host.server_of(1).seen_sessions.last().unwrap().principal, Principal::User("a".into()));
    assert_eq!(f.create_token(session, None), Err(ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED));
    assert_eq!(f.renew(session, &token.1), Err(ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED));
    assert!(f.token_login(&(token.0.clone(), vec![0; 64])).1.is_err());
    assert!(f.scram(&token.0, &BASE64.encode(&token.1)).is_err(), "a token is no user");
    assert_eq!(f.renew(stranger, &token.1), Err(ErrorCode::DELEGATION_TOKEN_OWNER_MISMATCH));
    assert_eq!(f.renew(owner, b"other"), Err(ErrorCode::DELEGATION_TOKEN_NOT_FOUND));
    f.host.advance_ms(20 * HOUR_MS as u64);
    assert_eq!(f.renew(renewer, &token.1), Ok(10), "capped by the maximum lifetime");
    f.host.advance_ms(10 * HOUR_MS as u64);
    assert!(f.token_login(&token).1.is_err() && !f.is_served(session));
    assert_eq!((f.renew(owner, &token.1), f.visible_tokens(owner)), (Err(ErrorCode::DELEGATION_TOKEN_EXPIRED), 1));
    f.host.advance_ms(HOUR_MS as u64);
    assert_eq!(f.visible_tokens(owner), 0);
    let token = f.create_token(owner, None).unwrap();
    assert_eq!(f.host.image().credentials().tokens().len(), 1);
    let reply = f.call(owner, &ExpireDelegationTokenRequest { hmac: &token.1, expiry_time_period_ms: -1 });
    assert!(decode::<ExpireDelegationTokenResponse>(ApiKey::ExpireDelegationToken, 2, &reply).error_code.is_none());
    assert!(f.token_login(&token).1.is_err());
}

#[test]
fn tokens_of_other_users_need_acls() {
    let authorizer = ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
    let mut f = Fixture::new(&[authorizer, ("super.users", "User:a")]);
    let [root, renewer, stranger] = ["a", "b", "c"].map(|user| f.plain(user));
    assert_eq!(f.create_token(stranger, Some("a")), Err(ErrorCode::DELEGATION_TOKEN_AUTHORIZATION_FAILED));
    f.create_token(root, Some("d")).unwrap();
    assert_eq!([root, renewer, stranger].map(|id| f.visible_tokens(id)), [1, 1, 0]);
    f.create_token(stranger, Some("c")).unwrap();
    assert_eq!([root, stranger].map(|id| f.visible_tokens(id)), [2, 1]);
    let mut f = Fixture::new(&[("delegation.token.secret.key", "")]);
    let id = f.plain("a");
    assert_eq!(f.create_token(id, None), Err(ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED));
}

#[test]
fn gssapi_logs_in_only_after_an_authentic_choice() {
    let module = "com.sun.security.auth.module.Krb5LoginModule required principal=\"kafka/a\";";
    let mut f = Fixture::new(&[
        ("sasl.enabled.mechanisms", "GSSAPI"),
        ("listener.name.sasl_plaintext.gssapi.sasl.jaas.config", module),
        ("connections.max.reauth.ms", "5000"),
    ]);
    let offer = Ok(("offer".into(), 0));

    // Java asks for no reply, and sends an authorization id.
    let (id, reply) = f.begin("GSSAPI", "a@HOME,");
    assert_eq!(reply, offer);
    assert_eq!(f.send(id, "a@HOME\x01\0\0\0admin"), Ok((String::new(), 5000)));
    assert!(f.is_served(id) && f.has_logged("event=login principal=\"User:a\""));

    // librdkafka asks for one. Re-authentication is a full exchange, and keeps the user.
    for (user, is_accepted) in [("a", true), ("b", false)] {
        assert_eq!(f.handshake(id, "GSSAPI"), ErrorCode::NONE);
        assert_eq!(f.send(id, &format!("{user}@HOME,reply")), Ok(("reply".into(), 0)));
        assert_eq!(f.send(id, ""), offer);
        assert_eq!(f.send(id, &format!("{user}@HOME\x01\x01\0\0")).is_ok(), is_accepted);
    }

    let (id, _) = f.begin("GSSAPI", "a@HOME,");
    assert!(!f.is_served(id), "a ticket alone starts no session");
    for choice in ["b@HOME\x01\0\0\0", "a@HOME\x04\0\0\0", "a@HOME\x01", ""] {
        let (id, _) = f.begin("GSSAPI", "a@HOME,");
        assert!(f.send(id, choice).is_err(), "{choice:?}");
    }
    let (id, _) = f.begin("GSSAPI", "a@HOME,reply");
    assert!(f.send(id, "a@HOME\x01\0\0\0").is_err(), "the choice precedes the offer");
    assert!(f.begin("GSSAPI", "forged").1.is_err() && f.begin("GSSAPI", "@HOME,").1.is_err());
    assert!(f.begin("GSSAPI", "a@OTHER,").1.unwrap_err().contains("no rule") && f.has_logged("user=\"a@OTHER\""));
}

#[test]
fn settings_that_cannot_be_honoured_stop_startup() {
    let jaas = "listener.name.sasl_plaintext.plain.sasl.jaas.config";
    let configured = |key, value| {
        let mut config = BrokerConfig::default();
        SETTINGS.into_iter().chain([(key, value)]).for_each(|(key, value)| config.set(key, value).unwrap());
        config
    };
    for (key, value, expected) in [
        ("sasl.enabled.mechanisms", "PLAIN,GSSAPI", "no Kerberos principal is defined"),
        ("sasl.enabled.mechanisms", "", "no mechanism is enabled"),
        (jaas, "", "no users are defined"),
        (jaas, "com.example.Ldap required secret=hunter2;", "cannot run the login module com.example.Ldap"),
        (jaas, "a required user_a=hunter2", "invalid JAAS configuration"),
        ("sasl.server.callback.handler.class", "com.example.Ldap", "cannot run the Java class"),
        ("sasl.oauthbearer.jwks.endpoint.url", "", "tokens without a signature are never accepted"),
        ("sasl.oauthbearer.expected.issuer", "", "allow.unverified.issuer"),
        ("sasl.oauthbearer.expected.audience", "", "allow.unverified.audience"),
        ("corelog.sasl.initial.password", "", "must be set together"),
    ] {
        let error = configured(key, value).validate().unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
    let mut config = configured(jaas, "");
    let own = PLAIN_USERS.replace("user_a", "user_own");
    config
        .sasl
        .set_jaas_file(&format!("KafkaServer {{ {PLAIN_USERS} }}; sasl_plaintext.KafkaServer {{ {own} }};"))
        .unwrap();
    assert!(SaslListener::all(&config).unwrap()[0].as_ref().unwrap().plain_users.contains_key("own"));
}

#[test]
fn session_survives_a_move() {
    let mut f = Fixture::new(&[("corelog.connection.move.requests", "1"), ("connections.max.reauth.ms", "10000")]);
    let is_on_shard_0 = |f: &mut Fixture, name: &str| {
        let topic = f.host.create_topic(name, 1, &[]);
        f.host.shard().topology().initially_owns(topic, 0)
    };
    let topic = (0..).map(|number| format!("t{number}")).find(|name| is_on_shard_0(&mut f, name)).unwrap();
    let [renewed, impostor, expired] = [(); 3].map(|()| {
        let id = f.plain("a");
        f.host.send_produce(id, &topic, 1, &crate::server::testing::batch(&["x"]));
        f.host.commit();
        f.host.moved[&id]
    });
    assert!(f.is_served(expired));
    assert_eq!(f.host.server().seen_sessions.last().unwrap().principal, Principal::User("a".into()));
    f.host.advance_ms(5_000);
    for (id, user) in [(renewed, "a"), (impostor, "b")] {
        assert_eq!(f.handshake(id, "PLAIN"), ErrorCode::NONE);
        assert_eq!(f.send(id, &format!("\0{user}\0hunter2")).is_ok(), id == renewed);
    }
    f.host.advance_ms(6_000);
    assert_eq!([f.is_served(renewed), f.is_served(expired)], [true, false]);
}
