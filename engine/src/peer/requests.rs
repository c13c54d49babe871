//! One request and its response after the handshake of a probe, for nodes that do not serve yet.
//!
//! Each is a big-endian u32 length and that many bytes. The other node is authenticated and authorized as for any peer connection.

use std::io;
use std::sync::Arc;

use corelog_base::config::Endpoint;
use corelog_base::io::PeerTarget;
use corelog_shard::recovery::log_copy::LogCopy;

use super::handshake::{self, HandshakeError, Hello, Role};
use super::link::Link;
use super::{Initiated, Shared, login, resolve, with_timeout};
use crate::tls::channel::{Channel, TlsChannel};

/// Enough for the metadata of a million replicas.
const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// Returns the response to a request.
pub(super) type Handler = Arc<dyn Fn(&[u8]) -> Vec<u8> + Send + Sync>;

async fn send(link: &mut Link<'_>, message: &[u8]) -> io::Result<()> {
    link.send(&[&(message.len() as u32).to_be_bytes(), message].concat()).await
}

async fn receive(link: &mut Link<'_>) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    link.receive(&mut length).await?;
    let length = u32::from_be_bytes(length) as usize;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::Error::other("the message is too large"));
    }

    let mut message = vec![0; length];
    link.receive(&mut message).await?;
    Ok(message)
}

/// Responds to the request, if the other node sends one.
pub(super) async fn serve(link: &mut Link<'_>, handler: Handler) -> io::Result<()> {
    // A plain probe ends here.
    let Ok(request) = receive(link).await else { return Ok(()) };
    send(link, &handler(&request)).await
}

/// Sends a request to the first address of `endpoint` that responds. If none does, returns the first error.
pub(super) async fn request(shared: &Shared, endpoint: &Endpoint, request: &[u8]) -> Result<Vec<u8>, HandshakeError> {
    let mut first_error = None;
    for address in resolve(endpoint).await? {
        for protection in shared.security.for_main_port() {
            let exchange = async {
                let mut stream = shared.dial(address).await?;
                let mut link = Link::connect(&mut stream, protection.tls.as_ref(), &endpoint.host).await?;
                let local = shared.hello()?;
                let key = shared.proof_key(link.session().and_then(corelog_tls::Session::peer_certificate));
                let remote = handshake::authenticate(&mut link, Role::Initiator, &local, &key).await?;
                handshake::negotiate(Role::Initiator, &local, &remote)?;
                login::initiate(&mut link, local.founding, protection.login.as_ref()).await?;

                send(&mut link, request).await?;
                Ok::<_, HandshakeError>(receive(&mut link).await?)
            };
            match with_timeout(shared.handshake_timeout(), exchange).await {
                Ok(response) => return Ok(response),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
    }
    Err(first_error.expect("a resolved name has an address, and there is a protection"))
}

/// Asks the control plane at each address of `endpoint` for its metadata log. The hello has no directory id, so the other node
/// does not take this one for a member of its quorum.
pub(super) async fn request_log(shared: &Shared, endpoint: &Endpoint, copy: &mut LogCopy) {
    for address in resolve(endpoint).await.unwrap_or_default() {
        let exchange = async {
            let local = Hello { target: Some(PeerTarget::Control), shard_count: 1, ..shared.hello()? };
            let Initiated { mut stream, session, remote, .. } =
                shared.initiate(address, &endpoint.host, &local, &shared.security.for_main_port()).await?;
            let peer = handshake::admit(Role::Initiator, &local, &remote)?;
            let mut link = match session {
                Some(session) => Link::Tls(TlsChannel::resume(&mut stream, session, Vec::new())),
                None => Link::Plain(&mut stream, Vec::new()),
            };

            link.send(&LogCopy::request(peer).ok_or_else(|| io::Error::other("the node runs an older release"))?)
                .await?;
            while !copy.handle_frame(peer, &receive(&mut link).await?) {}
            Ok::<_, HandshakeError>(())
        };
        if let Err(error) = with_timeout(shared.handshake_timeout(), exchange).await {
            shared.report(&format!("to {endpoint}"), &error);
        }
    }
}
