//! Admission of HTTP clients: the Host check, HTTP credentials (RFC 7617, RFC 6750) and the SASL login.

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use corelog_client::address::Address;
use corelog_client::client::ClientConfig;
use corelog_client::connection::ConnectionError;
use corelog_client::driver::Driver;
use corelog_client::security::Security;
use corelog_client::security::sasl::{Credential, Sasl, entropy};
use corelog_tls::ClientTls;
use corelog_wire::sasl::{Mechanism, SecretBytes};
use http::uri::Authority;
use http::{HeaderMap, StatusCode, header};

/// The WWW-Authenticate header of a response with status 401.
pub const CHALLENGE: &str = "Basic realm=\"Corelog\", charset=\"UTF-8\"";
/// Limit on a response from a broker.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Limit on the users whose last login method is remembered.
const REMEMBERED_MAX: usize = 1_024;
/// Headers that reveal a proxy, besides those that start with one of [`PROXY_HEADER_PREFIXES`].
const PROXY_HEADERS: [&str; 3] = ["via", "x-real-ip", "x-originating-ip"];
const PROXY_HEADER_PREFIXES: [&str; 5] = ["forwarded", "x-forwarded", "x-original-", "x-envoy-", "cf-"];

/// Returns the current TLS settings for connections to a listener, or the reason why there are none.
pub type TlsSource = Box<dyn Fn() -> Result<ClientTls, String> + Send + Sync>;

/// A Kafka listener of this node.
pub struct Listener {
    /// The advertised host and port.
    pub advertised: (String, u16),
    /// The local address, which is used instead because a container may be unable to reach its advertised one.
    pub socket: SocketAddr,
    /// Present if the listener uses TLS.
    pub tls: Option<TlsSource>,
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Listener").field(&self.socket).finish_non_exhaustive()
    }
}

/// The way in which HTTP clients are connected to the broker.
#[derive(Debug)]
pub enum Access {
    /// No listener authenticates clients. Users are `User:ANONYMOUS`.
    Anonymous {
        /// The listener to use.
        listener: Listener,
        /// Whether ACLs apply. They can then only tell clients apart by address, so users must be local.
        has_acls: bool,
    },
    /// Users log in on one of these listeners, with one of its mechanisms. They are tried in order.
    Sasl(Vec<(Listener, Vec<Mechanism>)>),
    /// Nobody can be admitted, for the given reason.
    Refused(&'static str),
}

/// Properties of an HTTP connection.
#[derive(Clone, Copy, Debug)]
pub struct Transport {
    /// Whether both ends have loopback addresses.
    pub is_loopback: bool,
    /// Whether it uses TLS.
    pub is_encrypted: bool,
}

/// The contents of an Authorization header.
#[derive(Debug, PartialEq, Eq)]
enum Login {
    Password(String, SecretBytes),
    Token(SecretBytes),
}

impl Login {
    /// A browser cannot send a bearer token, so the password of an empty user name also counts as one.
    fn parse(headers: &HeaderMap) -> Option<Self> {
        let (scheme, value) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        match &*scheme.to_ascii_lowercase() {
            "bearer" => Some(Self::Token(SecretBytes::new(value.trim()))),
            "basic" => match String::from_utf8(BASE64_STANDARD.decode(value.trim()).ok()?).ok()?.split_once(':')? {
                ("", token) => Some(Self::Token(SecretBytes::new(token))),
                (user, password) => Some(Self::Password(user.to_owned(), SecretBytes::new(password))),
            },
            _ => None,
        }
    }

    fn user(&self) -> &str {
        match self {
            Self::Password(user, _) => user,
            Self::Token(_) => "OAuth token",
        }
    }

    fn credential(&self, mechanism: Mechanism) -> Option<Credential> {
        match (self, mechanism) {
            (Self::Password(user, password), Mechanism::Plain) => {
                Some(Credential::Plain(user.clone(), password.clone()))
            }
            (Self::Password(user, password), Mechanism::Scram(hash)) => {
                Some(Credential::Scram(hash, user.clone(), password.clone()))
            }
            (Self::Token(token), Mechanism::OAuthBearer) => {
                let token = String::from_utf8_lossy(token.expose()).into_owned();
                Some(Credential::OAuthBearer(Box::new(move || Ok(token.clone())), Vec::new()))
            }
            (Self::Password(..), Mechanism::OAuthBearer)
            | (Self::Token(_), Mechanism::Plain | Mechanism::Scram(_))
            | (_, Mechanism::Gssapi) => None,
        }
    }
}

/// Returns the user name in the credentials of a request, without verifying them. For a token, it is `OAuth token`.
pub fn claimed_user(headers: &HeaderMap) -> Option<String> {
    Login::parse(headers).map(|login| login.user().to_owned())
}

/// The reason that a request is not admitted.
#[derive(Debug)]
pub struct Denial {
    /// 401, 403 or 503.
    pub status: StatusCode,
    /// One or more sentences for the user.
    pub message: String,
}

impl Denial {
    fn forbidden(message: &str) -> Self {
        Self { status: StatusCode::FORBIDDEN, message: message.to_owned() }
    }

    fn unavailable(message: impl fmt::Display) -> Self {
        Self { status: StatusCode::SERVICE_UNAVAILABLE, message: message.to_string() }
    }

    pub(crate) fn unauthorized() -> Self {
        let message = "Log in with your Kafka user name and password. For OAuth, leave the user name empty and enter \
                       the token as the password.";
        Self { status: StatusCode::UNAUTHORIZED, message: message.to_owned() }
    }
}

/// A connected Kafka client, and the user for whom it acts.
#[derive(Debug)]
pub struct Session {
    /// The client. Responses above 16 MiB fail.
    pub driver: Driver,
    /// The name given at login, or `None` for an anonymous user.
    pub user: Option<String>,
    /// Whether the user is anonymous and on this machine.
    pub is_local: bool,
    /// The time by which the request must be answered.
    pub deadline: Instant,
    /// When the service last confirmed that the user may see what it has cached. It lasts from one request to the next.
    pub authorized_at: Option<Instant>,
    /// The method and path of each call by which the current request has changed the schema registry, for the audit log.
    pub registry_changes: Vec<String>,
    pub(crate) is_reusable: bool,
}

impl Session {
    /// Creates the session of an anonymous user who may be anywhere.
    pub fn new(driver: Driver, deadline: Instant) -> Self {
        Self {
            driver,
            user: None,
            is_local: false,
            deadline,
            authorized_at: None,
            registry_changes: Vec::new(),
            is_reusable: true,
        }
    }

    /// Returns the time until the deadline.
    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Keeps the client from serving another request.
    pub fn discard(&mut self) {
        self.is_reusable = false;
    }
}

/// Applies the access rules. It keeps no credentials.
#[derive(Debug)]
pub struct Gate {
    access: Access,
    config: ClientConfig,
    /// Whether an anonymous user on loopback may use any host name, and then counts as remote.
    pub(crate) allows_any_host: bool,
    /// By user, the index of the listener and mechanism that last succeeded. Trying it first avoids failed logins.
    remembered: Mutex<HashMap<String, usize>>,
}

impl Gate {
    /// Creates a gate whose clients have `config`, apart from its addresses and security settings.
    pub fn new(access: Access, config: ClientConfig) -> Self {
        Self { access, config, allows_any_host: false, remembered: Mutex::default() }
    }

    pub(crate) fn needs_login(&self) -> bool {
        matches!(self.access, Access::Sasl(_))
    }

    /// Applies the rules that need no broker. Returns [`Session::is_local`].
    pub(crate) fn check(&self, headers: &HeaderMap, transport: Transport) -> Result<bool, Denial> {
        match &self.access {
            Access::Refused(reason) => Err(Denial::forbidden(reason)),
            Access::Anonymous { has_acls, .. } => {
                let is_local = match is_local(headers, transport) {
                    Err(_) if self.allows_any_host => false,
                    result => result?,
                };
                if *has_acls && !is_local {
                    return Err(Denial::forbidden(
                        "The broker has ACLs but no authentication, so this is available only on loopback.",
                    ));
                }
                Ok(is_local)
            }
            // Without a challenge, a browser neither asks for a password nor sends one.
            Access::Sasl(_) if !transport.is_loopback && !transport.is_encrypted => Err(Denial::forbidden(
                "Passwords are not accepted over plain HTTP from other machines. Set \
                 corelog.admin.security.protocol=SSL, or connect through an SSH tunnel.",
            )),
            Access::Sasl(_) => Ok(false),
        }
    }

    /// Connects to the broker on behalf of the user of a request. Blocks until at most `deadline`.
    ///
    /// # Errors
    /// If the rules refuse the request, the credentials are wrong or the broker does not respond.
    pub fn admit(&self, headers: &HeaderMap, transport: Transport, deadline: Instant) -> Result<Session, Denial> {
        let is_local = self.check(headers, transport)?;
        match &self.access {
            Access::Refused(reason) => Err(Denial::forbidden(reason)),
            Access::Anonymous { listener, .. } => Ok(Session { is_local, ..self.connect(listener, None, deadline)? }),
            Access::Sasl(listeners) => self.log_in(listeners, headers, deadline),
        }
    }

    fn log_in(
        &self,
        listeners: &[(Listener, Vec<Mechanism>)],
        headers: &HeaderMap,
        deadline: Instant,
    ) -> Result<Session, Denial> {
        let mut error = Denial::unauthorized();
        let Some(login) = Login::parse(headers) else { return Err(error) };

        let remembered = || self.remembered.lock().unwrap_or_else(PoisonError::into_inner);
        let methods = listeners.iter().flat_map(|(listener, all)| all.iter().map(move |it| (listener, *it)));
        let mut methods: Vec<_> = methods.enumerate().collect();
        let last = remembered().get(login.user()).copied();
        methods.sort_by_key(|(index, _)| Some(*index) != last);

        for (index, (listener, mechanism)) in methods {
            let Some(credential) = login.credential(mechanism) else { continue };
            let sasl = Sasl::new(credential, entropy().map_err(Denial::unavailable)?);
            match self.connect(listener, Some(sasl), deadline) {
                Ok(session) => {
                    let mut remembered = remembered();
                    if remembered.len() == REMEMBERED_MAX {
                        remembered.clear();
                    }
                    remembered.insert(login.user().to_owned(), index);
                    return Ok(Session { user: Some(login.user().to_owned()), ..session });
                }
                Err(denial) if denial.status == StatusCode::UNAUTHORIZED => {}
                Err(other) => error = other,
            }
        }
        Err(error)
    }

    fn connect(&self, listener: &Listener, sasl: Option<Sasl>, deadline: Instant) -> Result<Session, Denial> {
        let tls = listener.tls.as_ref().map(|source| source()).transpose().map_err(Denial::unavailable)?;
        let address = Address::new(&listener.advertised.0, listener.advertised.1);
        let security = Security { tls, sasl };
        let mut driver =
            Driver::new(ClientConfig { bootstrap: vec![address.clone()], security, ..self.config.clone() });
        driver.resolve_as(address, listener.socket);
        driver.client_mut().0.limit_responses(RESPONSE_BYTES_MAX);

        match driver.connect(deadline.saturating_duration_since(Instant::now())) {
            Ok(()) => Ok(Session::new(driver, deadline)),
            Err(error) if error.0.iter().any(|(_, it)| matches!(it, ConnectionError::Authentication(_))) => {
                Err(Denial::unauthorized())
            }
            Err(error) if error.0.is_empty() => Err(Denial::unavailable("The connection to the broker timed out.")),
            Err(error) => Err(Denial::unavailable(format!("Cannot connect: {error}."))),
        }
    }
}

/// Returns whether an anonymous user is on this machine.
///
/// Fails for a loopback connection under another name: any web site can make its own name resolve to loopback (DNS
/// rebinding), and could then read the responses.
fn is_local(headers: &HeaderMap, transport: Transport) -> Result<bool, Denial> {
    let is_loopback = |host: &str| {
        host.eq_ignore_ascii_case("localhost")
            || host.trim_matches(['[', ']']).parse().is_ok_and(|it: IpAddr| it.is_loopback())
    };
    let host = headers.get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    if transport.is_loopback && !host.is_some_and(|it| is_loopback(it.host()) && !it.as_str().contains('@')) {
        return Err(Denial::forbidden("The Host header must be localhost or a loopback address."));
    }
    Ok(transport.is_loopback && !headers.keys().any(|name| is_proxy_header(name.as_str())))
}

/// `name` is in lower case.
fn is_proxy_header(name: &str) -> bool {
    PROXY_HEADERS.contains(&name)
        || PROXY_HEADER_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || name.ends_with("client-ip")
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOPBACK: Transport = Transport { is_loopback: true, is_encrypted: false };
    const REMOTE: Transport = Transport { is_loopback: false, is_encrypted: false };

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn only_loopback_names_on_loopback_connections_are_local() {
        let check = |pairs: &[_], transport| is_local(&headers(pairs), transport).ok();
        for host in ["localhost", "LOCALHOST:9644", "127.0.0.1:9644", "127.1.0.2", "[::1]:9644"] {
            assert_eq!(check(&[("host", host)], LOOPBACK), Some(true), "{host}");
            assert_eq!(check(&[("host", host)], REMOTE), Some(false), "{host}");
            assert_eq!(check(&[("host", host), ("x-forwarded-for", "10.0.0.1")], LOOPBACK), Some(false), "{host}");
        }
        for host in ["", "a.example", "localhost.a.example", "127.0.0.1.a.example", "a@localhost", "0.0.0.0:9644"] {
            assert_eq!(check(&[("host", host)], LOOPBACK), None, "{host}");
            assert_eq!(check(&[("host", host), ("x-forwarded-for", "10.0.0.1")], LOOPBACK), None, "{host}");
        }
        assert_eq!(check(&[], LOOPBACK), None);
        let forwarded = ["Forwarded", "Via", "X-Forwarded-Proto", "X-Forwarded-Server", "X-Forwarded-Port"];
        for name in forwarded.into_iter().chain(["X-Real-IP", "CF-Connecting-IP", "True-Client-IP", "X-Client-IP"]) {
            assert_eq!(check(&[("host", "localhost"), (name, "1")], LOOPBACK), Some(false), "{name}");
        }
        assert_eq!(check(&[("host", "localhost"), ("user-agent", "curl")], LOOPBACK), Some(true));
    }

    #[test]
    fn passwords_are_requested_only_over_tls_or_loopback() {
        let gate = Gate::new(Access::Sasl(Vec::new()), ClientConfig::new(Vec::new()));
        let status = |transport| gate.admit(&HeaderMap::new(), transport, Instant::now()).err().unwrap().status;
        assert_eq!(status(REMOTE), StatusCode::FORBIDDEN);
        assert_eq!(status(LOOPBACK), StatusCode::UNAUTHORIZED);
        assert_eq!(status(Transport { is_encrypted: true, ..REMOTE }), StatusCode::UNAUTHORIZED);
    }

    #[test]
    fn parses_authorization_headers() {
        let parse = |value: &str| Login::parse(&headers(&[("authorization", value)]));
        let basic = |text: &str| parse(&format!("basic {}", BASE64_STANDARD.encode(text)));
        assert_eq!(basic("zoë:a:b"), Some(Login::Password("zoë".into(), SecretBytes::new("a:b"))));
        assert_eq!(basic(":a.b.c"), Some(Login::Token(SecretBytes::new("a.b.c"))));
        assert_eq!(parse("Bearer a.b.c"), Some(Login::Token(SecretBytes::new("a.b.c"))));
        assert_eq!([basic("alice"), parse("Basic !"), parse("Basic"), parse("Digest a")], [None, None, None, None]);
    }
}
