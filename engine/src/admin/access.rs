//! Selects the Kafka listeners through which the console and the REST services act.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use corelog_base::config::{BrokerConfig, SaslListener, TlsRole, TlsSettings};
use corelog_base::types::ListenerId;
use corelog_http::{Access, Listener, TlsSource};

use crate::tls::{TlsListener, TlsService};

/// Returns the way in which HTTP clients reach this node, and the TLS of the listener that they use, if any.
/// `bound` and `advertised` have an entry for each client listener that it serves.
///
/// If any listener authenticates clients, users must log in, even if another listener is open.
pub(crate) fn select(
    config: &BrokerConfig,
    bound: &[SocketAddr],
    advertised: &[(String, u16)],
    tls: &TlsService,
) -> (Access, Option<TlsListener>) {
    let tls_settings = TlsSettings::all(config);
    let sasl = SaslListener::all(config).expect("the configuration is valid");
    let client_auth = |index: usize| {
        let settings = tls_settings.iter().find(|it| it.role == TlsRole::Client(ListenerId(index as u8)));
        settings.and_then(|it| it.values.get("ssl.client.auth")).map_or("none", String::as_str)
    };
    let tls_of = |index: usize| tls.find(|role| *role == TlsRole::Client(ListenerId(index as u8))).cloned();
    let listener = |index: usize| {
        let mut socket = bound[index];
        if socket.ip().is_unspecified() {
            socket.set_ip(if socket.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
        }
        let tls = tls_of(index).map(|tls| Box::new(move || tls.current().anonymous_client()) as TlsSource);
        Listener { advertised: advertised[index].clone(), socket, tls }
    };
    // The other nodes are most likely to be reachable on the inter-broker listener.
    let inter_broker = config
        .values
        .explicit("inter.broker.listener.name")
        .or(config.values.explicit("security.inter.broker.protocol"));
    let inter_broker = inter_broker.unwrap_or("PLAINTEXT".into());
    let mut order: Vec<_> = (0..bound.len()).collect();
    order.sort_by_key(|index| !config.listeners.get(ListenerId(*index as u8)).name.eq_ignore_ascii_case(&inter_broker));

    let mut logins = Vec::new();
    let mut login_tls = None;
    for &index in order.iter().filter(|index| client_auth(**index) != "required") {
        let Some(sasl) = &sasl[index] else { continue };
        logins.push((listener(index), sasl.mechanisms.iter().map(|(mechanism, _)| *mechanism).collect()));
        login_tls = login_tls.or(tls_of(index));
    }

    match order.first() {
        None => (Access::Refused("This node is a dedicated controller. Use a broker."), None),
        Some(_) if !logins.is_empty() => (Access::Sasl(logins), login_tls),
        Some(_) if order.iter().any(|index| client_auth(*index) != "none") => {
            let reason = "The broker authenticates clients with certificates, which cannot be presented on behalf of an \
                          HTTP client. Add a SASL listener.";
            (Access::Refused(reason), None)
        }
        Some(&first) => {
            (Access::Anonymous { listener: listener(first), has_acls: config.authorizer.is_enabled }, tls_of(first))
        }
    }
}
