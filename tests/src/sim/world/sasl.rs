//! SASL in the simulation: the clients' credentials, misbehaving connections, the verification thread and a checker.
//!
//! The checker sees only the frames. It requires that:
//! - A request gets a response only if it arrived during a session, except for ApiVersions and the SASL requests.
//! - A falsified credential starts no session.
//! - A session expires if `connections.max.reauth.ms` or a bearer token requires it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use corelog_base::io::{Claims, Verification, Verified};
use corelog_base::types::ConnectionId;
use corelog_client::connection::Response;
use corelog_client::security::sasl::{Credential, Sasl};
use corelog_shard::shard::Event;
use corelog_wire::api::sasl_authenticate::SaslAuthenticateResponse;
use corelog_wire::api_key::ApiKey;
use corelog_wire::sasl::scram::ScramHash;
use corelog_wire::sasl::{Mechanism, SecretBytes, derive};

use super::super::plan::Plan;
use super::super::random::Random;
use super::super::workload::PROBER;
use super::{SimEvent, World, link_of};

const USER: &str = "alice";
const PASSWORD: &str = "secret";
/// A bearer token is its expiry, followed by this signature.
const SIGNATURE: &str = ".signed";
const TOKEN_LIFETIME_MS: i64 = 8_000;
/// Large enough for the clock faults, so that they do not lock the clients out.
const CLOCK_SKEW_SECONDS: i64 = 100_000_000;
/// A Metadata request for all topics, with a correlation id that no client uses.
const INTRUSION: &[u8] = &[0, 3, 0, 1, 0xff, 0xff, 0xff, 0xff, 0, 0, 0xff, 0xff, 0xff, 0xff];

impl Plan {
    /// Makes the client listeners require SASL. The clients use all their mechanisms.
    #[must_use]
    pub fn with_sasl(mut self) -> Self {
        let lifetime_ms = *Random::for_stream(self.seed, 2).one_of(&[0, 3_000, 20_000]);
        let users =
            format!("{} required user_{USER}={PASSWORD} user_{PROBER}={PASSWORD};", Mechanism::Plain.login_module());
        for config in self.nodes.iter_mut().map(|node| &mut node.config) {
            let mut authorizer = config.authorizer.clone();
            authorizer.super_users = [format!("User:{USER}")].into();
            for (key, value) in [
                ("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT"),
                ("sasl.enabled.mechanisms", &Mechanism::CLIENT.map(Mechanism::name).join(",")),
                ("sasl.jaas.config", &users),
                ("sasl.oauthbearer.jwks.endpoint.url", "file:unused"),
                ("sasl.oauthbearer.expected.issuer", "provider"),
                ("sasl.oauthbearer.expected.audience", "brokers"),
                ("sasl.oauthbearer.clock.skew.seconds", &CLOCK_SKEW_SECONDS.to_string()),
                ("corelog.sasl.initial.user", USER),
                ("corelog.sasl.initial.password", PASSWORD),
                ("connections.max.reauth.ms", &lifetime_ms.to_string()),
            ] {
                // Setting a key would recompute the limits that the plan has overridden.
                let memory = config.memory;
                let request_bytes_max = config.network.request_bytes_max;
                let journal = config.journal;
                let topic_defaults = config.topic_defaults.clone();
                config.set(key, value).expect("the setting is valid");
                config.memory = memory;
                config.network.request_bytes_max = request_bytes_max;
                config.journal = journal;
                config.topic_defaults = topic_defaults;
            }
            config.authorizer = authorizer;
        }
        self
    }
}

/// How a connection deviates from the protocol during the fault phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Misbehaviour {
    /// Replaces a SASL request with an ordinary one.
    Intrudes,
    /// Alters the password, proof or token.
    Falsifies,
    /// Is not told the session lifetime, so it does not re-authenticate.
    IgnoresLifetime,
}

/// The checker's state for a connection.
#[derive(Default)]
struct Observed {
    /// API, version and arrival time by correlation id.
    requests: BTreeMap<[u8; 4], (ApiKey, i16, u64)>,
    /// The end of the latest session on the node's monotonic clock.
    session_end_us: u64,
    is_falsified: bool,
    is_bearer: bool,
    verified: Option<Result<Box<Verified>, String>>,
}

/// The SASL state of a run.
pub(super) struct SaslState {
    credentials: [Sasl; 4],
    /// The credential of the only client that is not a super user.
    pub(super) prober: Sasl,
    /// The time of the token provider.
    wall_ms: Arc<AtomicI64>,
    lifetime_max_ms: i64,
    links: BTreeMap<u64, Observed>,
}

impl SaslState {
    /// Returns `None` unless the plan uses SASL.
    pub(super) fn new(plan: &Plan) -> Option<Self> {
        let lifetime_max_ms = plan.nodes[0].config.values.explicit("connections.max.reauth.ms")?.parse().ok()?;
        let wall_ms = Arc::new(AtomicI64::new(super::START_TIME_MS));
        let clock = Arc::clone(&wall_ms);
        let token = move || Ok(format!("{}{SIGNATURE}", clock.load(Ordering::Relaxed) + TOKEN_LIFETIME_MS));
        let credentials = [
            Credential::Plain(USER.into(), SecretBytes::new(PASSWORD)),
            Credential::Scram(ScramHash::Sha256, USER.into(), SecretBytes::new(PASSWORD)),
            Credential::Scram(ScramHash::Sha512, USER.into(), SecretBytes::new(PASSWORD)),
            Credential::OAuthBearer(Box::new(token), Vec::new()),
        ];
        let login = |credential| Sasl::new(credential, derive(&plan.seed.to_le_bytes(), &[]));
        let prober = login(Credential::Plain(PROBER.into(), SecretBytes::new(PASSWORD)));
        Some(Self { credentials: credentials.map(login), prober, wall_ms, lifetime_max_ms, links: BTreeMap::new() })
    }

    /// Returns the credential of the client with this sequence number.
    pub(super) fn credential(&self, number: usize) -> Sasl {
        self.credentials[number % self.credentials.len()].clone()
    }

    pub(super) fn forget(&mut self, link: u64) {
        self.links.remove(&link);
    }
}

impl World {
    fn misbehaves(&mut self, kind: Misbehaviour) -> bool {
        let does = !self.history.is_healed && self.random.chance(4);
        if does {
            self.report.increment(&format!("sasl: {kind:?}"));
        }
        does
    }

    /// Records a request that arrives at a node, and returns it with any misbehaviour applied.
    pub(super) fn observe_request(&mut self, link: u64, node: usize, frame: Bytes) -> Bytes {
        if self.sasl.is_none() {
            return frame;
        }
        let api_of = |frame: &[u8]| ApiKey::from_key(i16::from_be_bytes([frame[0], frame[1]])).expect("a known API");
        let api = api_of(&frame);
        let mut frame = frame.to_vec();
        let find = |frame: &[u8], text: &str| frame.windows(text.len()).position(|window| window == text.as_bytes());
        let secret = [PASSWORD, SIGNATURE, ",p="].iter().find_map(|text| find(&frame, text)).map(|at| at + 4);
        let mut is_falsified = false;
        if let Some(at) = secret
            && api == ApiKey::SaslAuthenticate
            && self.misbehaves(Misbehaviour::Falsifies)
        {
            frame[at] = if frame[at] == b'A' { b'B' } else { b'A' };
            is_falsified = true;
        } else if matches!(api, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
            && self.misbehaves(Misbehaviour::Intrudes)
        {
            frame = INTRUSION.into();
        }
        let now = self.now(node);
        let wall_ms = self.wall_ms();
        let sasl = self.sasl.as_mut().expect("checked above");
        sasl.wall_ms.store(wall_ms, Ordering::Relaxed);
        let observed = sasl.links.entry(link).or_default();
        observed.is_falsified |= is_falsified;
        let request = (api_of(&frame), i16::from_be_bytes([frame[2], frame[3]]), now.monotonic.0);
        observed.requests.insert(*frame[4..].first_chunk().expect("a correlation id"), request);
        frame.into()
    }

    /// Checks a response that a node sends, and returns it with any misbehaviour applied.
    pub(super) fn observe_response(&mut self, link: u64, node: usize, pieces: Vec<Bytes>) -> Vec<Bytes> {
        let now_us = self.now(node).monotonic.0;
        let Some(SaslState { links, lifetime_max_ms, .. }) = &mut self.sasl else { return pieces };
        let observed = links.get_mut(&link).expect("a response follows a request");
        let correlation_id = pieces[0][4..].first_chunk().expect("a correlation id");
        let (api, version, arrived_us) = observed.requests.remove(correlation_id).expect("one response per request");
        match api {
            ApiKey::ApiVersions => return pieces,
            ApiKey::SaslHandshake if observed.session_end_us == u64::MAX => return pieces,
            ApiKey::SaslHandshake => observed.session_end_us = 0,
            ApiKey::SaslAuthenticate => {}
            _ if arrived_us < observed.session_end_us => return pieces,
            _ => self.history.fail(format!("node {node} served {api} outside a SASL session")),
        }
        let raw = Response { api, version, frame: pieces[0].slice(4..) };
        let response = (api == ApiKey::SaslAuthenticate).then(|| raw.decode::<SaslAuthenticateResponse<'_>>());
        let Some(response) = response.map(|it| it.expect("a valid response")).filter(|it| it.error_code.is_none())
        else {
            return pieces;
        };
        if !response.auth_bytes.is_empty() && !response.auth_bytes.starts_with(b"v=") {
            return pieces;
        }
        let lifetime_ms = response.session_lifetime_ms;
        let is_bounded = *lifetime_max_ms > 0 || observed.is_bearer;
        if observed.is_falsified {
            self.history.fail(format!("node {node} accepted a falsified credential"));
        } else if is_bounded != (lifetime_ms > 0) || (*lifetime_max_ms > 0 && lifetime_ms > *lifetime_max_ms) {
            self.history.fail(format!("node {node} granted a session of {lifetime_ms} ms"));
        }
        observed.session_end_us = if is_bounded { now_us + lifetime_ms as u64 * 1_000 } else { u64::MAX };
        self.report.increment(if is_bounded { "sasl: expiring session" } else { "sasl: unlimited session" });
        if !is_bounded || !self.misbehaves(Misbehaviour::IgnoresLifetime) {
            return pieces;
        }
        // The lifetime is the last field before the empty tagged fields.
        let mut frame = pieces[0].to_vec();
        let length = pieces[0].len();
        frame[length - 9..].fill(0);
        vec![frame.into()]
    }

    /// Plays the verification thread.
    pub(super) fn verify(&mut self, connection: ConnectionId, verification: Verification) {
        let link = link_of(connection);
        let delay_us = self.latency();
        let Some(observed) = self.sasl.as_mut().and_then(|sasl| sasl.links.get_mut(&link)) else { return };
        let Verification::Jwt { token, .. } = verification else { panic!("no client uses a delegation token") };
        let expiry_ms = str::from_utf8(token.expose()).ok().and_then(|it| it.strip_suffix(SIGNATURE)?.parse().ok());
        let claims = |expiry_ms| Verified::Claims(Claims { subject: USER.into(), not_before_ms: i64::MIN, expiry_ms });
        observed.is_bearer = true;
        observed.verified = Some(expiry_ms.map(claims).map(Box::new).ok_or_else(|| "wrong signature".to_owned()));
        self.schedule_in(delay_us, SimEvent::Verified { link });
    }

    pub(super) fn deliver_verified(&mut self, link: u64) {
        let result = self.sasl.as_mut().and_then(|sasl| sasl.links.get_mut(&link)?.verified.take());
        if let Some((result, entry)) = result.zip(self.links.get(&link)) {
            let node = entry.node;
            let connection = entry.broker_connection;
            self.deliver(node, usize::from(connection.shard().0), Event::Verified { connection, result });
        }
    }
}
