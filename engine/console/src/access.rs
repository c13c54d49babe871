//! Admission of visitors: the Host check, HTTP credentials (RFC 7617, RFC 6750) and the SASL login.

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use base64::prelude::{BASE64_STANDARD, Engine};
use corelog_client::address::Address;
use corelog_client::connection::ConnectionError;
use corelog_client::driver::Unreachable;
use corelog_client::security::Security;
use corelog_client::security::sasl::{Credential, Sasl, entropy};
use corelog_tls::ClientTls;
use corelog_wire::sasl::{Mechanism, SecretBytes};
use http::uri::Authority;
use http::{HeaderMap, StatusCode, header};

use crate::page::PageError;
use crate::session::Session;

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

/// The way in which the console connects to the broker.
#[derive(Debug)]
pub enum Access {
    /// No listener authenticates clients. Visitors are `User:ANONYMOUS`.
    Anonymous {
        /// The listener to use.
        listener: Listener,
        /// Whether ACLs apply. They can then only tell clients apart by address, so visitors must be local.
        has_acls: bool,
    },
    /// Visitors log in on one of these listeners, with one of its mechanisms. They are tried in order.
    Sasl(Vec<(Listener, Vec<Mechanism>)>),
    /// The console cannot act for a visitor, for the given reason.
    Refused(&'static str),
}

/// Properties of a visitor's connection.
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

/// Applies the access rules. It keeps no credentials: every page logs in again.
#[derive(Debug)]
pub(crate) struct Gate {
    access: Access,
    /// By user, the index of the listener and mechanism that last succeeded. Trying it first avoids failed logins.
    remembered: Mutex<HashMap<String, usize>>,
}

impl Gate {
    pub(crate) fn new(access: Access) -> Self {
        Self { access, remembered: Mutex::default() }
    }

    /// Connects to the broker on behalf of a visitor.
    pub(crate) fn admit(
        &self,
        headers: &HeaderMap,
        transport: Transport,
        received: Instant,
    ) -> Result<Session, PageError> {
        match &self.access {
            Access::Refused(reason) => Err(PageError::forbidden(reason)),
            Access::Anonymous { listener, has_acls } => {
                let is_local = is_local(headers, transport)?;
                if *has_acls && !is_local {
                    return Err(PageError::forbidden(
                        "The broker has ACLs but no authentication, so the console is available only on loopback.",
                    ));
                }
                let mut session = connect(listener, None, received)?.map_err(PageError::unavailable)?;
                session.may_show_records = is_local;
                Ok(session)
            }
            // Without a challenge, the browser neither asks for a password nor sends one.
            Access::Sasl(_) if !transport.is_loopback && !transport.is_encrypted => Err(PageError::forbidden(
                "The console does not accept passwords over plain HTTP from other machines. Set \
                 corelog.admin.security.protocol=SSL, or connect through an SSH tunnel.",
            )),
            Access::Sasl(listeners) => self.log_in(listeners, headers, received),
        }
    }

    fn log_in(
        &self,
        listeners: &[(Listener, Vec<Mechanism>)],
        headers: &HeaderMap,
        received: Instant,
    ) -> Result<Session, PageError> {
        let mut error = PageError::new(
            StatusCode::UNAUTHORIZED,
            "Log in with your Kafka user name and password. For OAuth, leave the user name empty and enter the token \
             as the password.",
        );
        let Some(login) = Login::parse(headers) else { return Err(error) };
        let remembered = || self.remembered.lock().unwrap_or_else(PoisonError::into_inner);
        let methods = listeners.iter().flat_map(|(listener, all)| all.iter().map(move |it| (listener, *it)));
        let mut methods: Vec<_> = methods.enumerate().collect();
        let last = remembered().get(login.user()).copied();
        methods.sort_by_key(|(index, _)| Some(*index) != last);
        for (index, (listener, mechanism)) in methods {
            let Some(credential) = login.credential(mechanism) else { continue };
            let sasl = Sasl::new(credential, entropy().map_err(PageError::unavailable)?);
            match connect(listener, Some(sasl), received)? {
                Ok(mut session) => {
                    let mut remembered = remembered();
                    if remembered.len() == REMEMBERED_MAX {
                        remembered.clear();
                    }
                    remembered.insert(login.user().to_owned(), index);
                    session.user = Some(login.user().to_owned());
                    session.may_show_records = true;
                    return Ok(session);
                }
                Err(Refusal::Credentials) => {}
                Err(other) => error = PageError::unavailable(other),
            }
        }
        Err(error)
    }
}

/// The reason that a connection to this node failed.
enum Refusal {
    Credentials,
    Other(Unreachable),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Other(error) if !error.0.is_empty() => write!(f, "The console cannot connect: {error}."),
            Self::Other(_) | Self::Credentials => f.write_str("The console's connection to the broker timed out."),
        }
    }
}

fn connect(listener: &Listener, sasl: Option<Sasl>, received: Instant) -> Result<Result<Session, Refusal>, PageError> {
    let tls = listener.tls.as_ref().map(|source| source()).transpose().map_err(PageError::unavailable)?;
    let address = Address::new(&listener.advertised.0, listener.advertised.1);
    Ok(Session::connect(address, listener.socket, Security { tls, sasl }, received).map_err(|error| {
        match error.0.iter().any(|(_, it)| matches!(it, ConnectionError::Authentication(_))) {
            true => Refusal::Credentials,
            false => Refusal::Other(error),
        }
    }))
}

/// Returns whether an anonymous visitor is on this machine.
///
/// Fails for a loopback connection under another name: any web site can make its own name resolve to loopback (DNS
/// rebinding), and could then read the pages.
fn is_local(headers: &HeaderMap, transport: Transport) -> Result<bool, PageError> {
    let is_loopback = |host: &str| {
        host.eq_ignore_ascii_case("localhost")
            || host.trim_matches(['[', ']']).parse().is_ok_and(|it: IpAddr| it.is_loopback())
    };
    let host = headers.get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    if transport.is_loopback && !host.is_some_and(|it| is_loopback(it.host()) && !it.as_str().contains('@')) {
        return Err(PageError::forbidden("The Host header must be localhost or a loopback address."));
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
        let gate = Gate::new(Access::Sasl(Vec::new()));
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
