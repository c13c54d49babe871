//! A sans-I/O TLS session on the unbuffered API of rustls.
//!
//! The caller supplies the buffers. Between calls, a session holds only an incomplete record or handshake message, and
//! protocol messages that are waiting to be sent. After an error it only yields its alert.

use std::fmt;

use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, InsufficientSizeError, UnbufferedStatus};
use rustls::{CommonState, ContentType};

/// Size of a record's header, which ends with the 16-bit length of the rest.
pub const RECORD_HEADER_BYTES: usize = 5;
/// Maximum plaintext in one record.
pub const RECORD_BYTES_MAX: usize = 16 << 10;
/// Upper bound on a record's header, nonce and tag.
const RECORD_OVERHEAD_BYTES: usize = 29;
/// Limit on the input of a handshake, and on the input that is held between calls.
const INPUT_BYTES_MAX: usize = 64 << 10;
/// Limit on the unsent responses to key updates and renegotiation requests.
const CONTROL_BYTES_MAX: usize = 256;

/// The fatal alert by which a plaintext Kafka client recognizes a TLS listener.
const UNEXPECTED_MESSAGE: [u8; 7] = [21, 3, 3, 0, 2, 2, 10];

/// Returns the space that [`Session::encrypt`] needs for `plaintext_bytes`.
pub const fn encrypted_bytes_max(plaintext_bytes: usize) -> usize {
    plaintext_bytes + plaintext_bytes.div_ceil(RECORD_BYTES_MAX) * RECORD_OVERHEAD_BYTES + 2 * CONTROL_BYTES_MAX
}

/// An error that ends a session.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SessionError {
    /// The first bytes are not a TLS record.
    #[error("the other side does not use TLS; check its security.protocol")]
    NotTls,
    /// The connection ended during the handshake.
    #[error("connection closed during the TLS handshake; the other side may not use TLS, or rejected the certificate")]
    Closed,
    /// The other side violated the protocol, sent an alert or has an unacceptable certificate.
    #[error("{0}")]
    Protocol(#[from] rustls::Error),
    /// A size limit was exceeded.
    #[error("too many bytes of TLS protocol messages")]
    TooLarge,
    /// The session cannot send: it is not established, has failed or has exhausted its keys.
    #[error("the TLS session is not open")]
    NotOpen,
    /// The host cannot be named in a certificate.
    #[error("{0} is not a valid host name for TLS")]
    HostName(String),
    /// The certificate's subject has no user name.
    #[error("no rule of ssl.principal.mapping.rules matches {0:?}")]
    NoRule(String),
}

enum Side {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

/// The action to take once all complete records have been processed.
enum Intent<'a> {
    Read,
    Encrypt(&'a [u8], &'a mut [u8]),
    Close,
}

/// One side of a TLS connection.
pub struct Session {
    side: Side,
    /// Received bytes that rustls has not consumed.
    input: Vec<u8>,
    state: State,
}

#[derive(Default)]
struct State {
    /// Handshake messages and alerts to send.
    output: Vec<u8>,
    handshake_bytes: usize,
    is_closed_by_peer: bool,
    has_failed: bool,
}

impl Session {
    pub(crate) fn server(connection: UnbufferedServerConnection) -> Self {
        Self { side: Side::Server(connection), input: Vec::new(), state: State::default() }
    }

    pub(crate) fn client(connection: UnbufferedClientConnection) -> Result<Self, SessionError> {
        let mut session = Self { side: Side::Client(connection), input: Vec::new(), state: State::default() };
        session.process(&mut [], &mut |_| {}, Intent::Read)?;
        Ok(session)
    }

    fn common(&self) -> &CommonState {
        match &self.side {
            Side::Client(connection) => connection,
            Side::Server(connection) => connection,
        }
    }

    /// Whether the handshake needs more input.
    pub fn is_handshaking(&self) -> bool {
        self.common().is_handshaking()
    }

    /// Whether the other side has sent `close_notify`.
    pub fn is_closed_by_peer(&self) -> bool {
        self.state.is_closed_by_peer
    }

    /// Returns the other side's verified certificate in DER, once the handshake is complete.
    pub fn peer_certificate(&self) -> Option<&[u8]> {
        Some(self.common().peer_certificates()?.first()?)
    }

    /// Returns the received bytes that do not yet form a record or handshake message: at most 64 KiB.
    pub fn incomplete_input(&self) -> &[u8] {
        &self.input
    }

    /// Takes the handshake messages and alerts to send. Otherwise they precede the next encrypted data.
    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.state.output)
    }

    /// Processes `received` and passes the plaintext of each complete record to `sink`.
    ///
    /// # Errors
    /// See [`Self::decrypt_in_place`].
    pub fn decrypt(&mut self, received: &[u8], sink: impl FnMut(&[u8])) -> Result<(), SessionError> {
        self.decrypt_in_place(&mut [&self.input, received].concat(), sink)
    }

    /// Like [`Self::decrypt`] without a copy. `buffer` holds [`Self::incomplete_input`] followed by the new bytes, and is
    /// overwritten.
    ///
    /// # Errors
    /// If the input is invalid or too large. [`Self::take_output`] may then return an alert.
    pub fn decrypt_in_place(&mut self, buffer: &mut [u8], mut sink: impl FnMut(&[u8])) -> Result<(), SessionError> {
        assert!(buffer.len() >= self.input.len(), "the buffer starts with the incomplete input");
        let was_handshaking = self.is_handshaking();
        if was_handshaking {
            let is_record = |byte: &u8| matches!(ContentType::from(*byte), ContentType::Handshake | ContentType::Alert);
            if self.state.handshake_bytes == 0 && !buffer.first().is_none_or(is_record) {
                self.state.output.extend(UNEXPECTED_MESSAGE);
                return Err(self.fail(SessionError::NotTls));
            }
            self.state.handshake_bytes += buffer.len() - self.input.len();
        }
        let (consumed, _) = self.process(buffer, &mut sink, Intent::Read)?;
        self.input = if self.state.is_closed_by_peer { Vec::new() } else { buffer[consumed..].to_vec() };
        if self.input.len() > INPUT_BYTES_MAX
            || self.is_handshaking() && self.state.handshake_bytes > INPUT_BYTES_MAX
            || !was_handshaking && self.state.output.len() > CONTROL_BYTES_MAX
        {
            return Err(self.fail(SessionError::TooLarge));
        }
        if self.is_handshaking() && self.is_closed_by_peer() { Err(self.fail(SessionError::Closed)) } else { Ok(()) }
    }

    /// Encrypts `plaintext` into `out`, which needs [`encrypted_bytes_max`], and returns the bytes written. The output of
    /// the handshake must have been taken.
    ///
    /// # Errors
    /// [`SessionError::NotOpen`].
    pub fn encrypt(&mut self, plaintext: &[u8], out: &mut [u8]) -> Result<usize, SessionError> {
        let control = self.take_output();
        let (start, rest) = out.split_at_mut(control.len());
        start.copy_from_slice(&control);
        Ok(control.len() + self.write(Intent::Encrypt(plaintext, rest))?)
    }

    /// Queues `close_notify` for [`Self::take_output`], unless the session has failed.
    pub fn close(&mut self) {
        // A failed session has queued its own alert.
        let _ = self.write(Intent::Close);
    }

    fn write(&mut self, intent: Intent<'_>) -> Result<usize, SessionError> {
        // rustls keeps positions within an incomplete handshake message, so it needs the input here too.
        let mut input = std::mem::take(&mut self.input);
        let (consumed, written) =
            self.process(&mut input, &mut |_| unreachable!("no complete record is held"), intent)?;
        input.drain(..consumed);
        self.input = input;
        Ok(written)
    }

    fn fail(&mut self, error: SessionError) -> SessionError {
        self.state.has_failed = true;
        self.input = Vec::new();
        error
    }

    /// Runs rustls until it needs more input. Returns the bytes consumed and the bytes encrypted.
    fn process(
        &mut self,
        input: &mut [u8],
        sink: &mut dyn FnMut(&[u8]),
        mut intent: Intent<'_>,
    ) -> Result<(usize, usize), SessionError> {
        if self.state.has_failed {
            return Err(SessionError::NotOpen);
        }
        let mut consumed = 0;
        let mut first_error = None;
        loop {
            let (discard, result) = match &mut self.side {
                Side::Client(it) => self.state.step(it.process_tls_records(&mut input[consumed..]), sink, &mut intent),
                Side::Server(it) => self.state.step(it.process_tls_records(&mut input[consumed..]), sink, &mut intent),
            };
            consumed += discard;
            match (result, first_error) {
                (Ok(Some(written)), None) => return Ok((consumed, written)),
                (Ok(None), None) => first_error = None,
                // Collect the alert.
                (Err(error), None) | (Ok(None), Some(error)) if self.common().wants_write() => {
                    first_error = Some(error)
                }
                (Err(error), None) | (_, Some(error)) => return Err(self.fail(error)),
            }
        }
    }
}

impl State {
    /// Handles one state of rustls. Returns the input to discard and, in a final state, the bytes encrypted.
    fn step<Data>(
        &mut self,
        UnbufferedStatus { mut discard, state }: UnbufferedStatus<'_, '_, Data>,
        sink: &mut dyn FnMut(&[u8]),
        intent: &mut Intent<'_>,
    ) -> (usize, Result<Option<usize>, SessionError>) {
        let result = state.map_err(SessionError::from).and_then(|state| {
            match (state, intent) {
                (ConnectionState::ReadTraffic(mut traffic), _) => {
                    while let Some(record) = traffic.next_record().transpose()? {
                        discard += record.discard;
                        sink(record.payload);
                    }
                }
                (ConnectionState::EncodeTlsData(data), _) => self.queue(data)?,
                (ConnectionState::TransmitTlsData(data), _) => data.done(),
                (ConnectionState::PeerClosed, _) => self.is_closed_by_peer = true,
                (ConnectionState::WriteTraffic(mut traffic), Intent::Encrypt(plaintext, out)) => {
                    return traffic.encrypt(plaintext, out).map(Some).map_err(|_| SessionError::NotOpen);
                }
                (ConnectionState::WriteTraffic(mut traffic), Intent::Close) => {
                    let mut alert = [0; encrypted_bytes_max(0)];
                    let length = traffic.queue_close_notify(&mut alert).map_err(|_| SessionError::NotOpen)?;
                    self.output.extend_from_slice(&alert[..length]);
                    return Ok(Some(0));
                }
                (_, Intent::Read) => return Ok(Some(0)),
                (_, Intent::Encrypt(..) | Intent::Close) => return Err(SessionError::NotOpen),
            }
            Ok(None)
        });
        (discard, result)
    }

    fn queue<Data>(&mut self, mut data: EncodeTlsData<'_, Data>) -> Result<(), SessionError> {
        if let Err(EncodeError::InsufficientSize(InsufficientSizeError { required_size })) = data.encode(&mut []) {
            let start = self.output.len();
            self.output.resize(start + required_size, 0);
            data.encode(&mut self.output[start..]).map_err(|_| SessionError::NotOpen)?;
        }
        Ok(())
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("suite", &self.common().negotiated_cipher_suite()).finish_non_exhaustive()
    }
}
