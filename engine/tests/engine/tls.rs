//! TLS connections on a reactor: framing, back-pressure, closing and limits.

use std::io::{Read, Write};
use std::net::TcpStream;

use corelog_base::config::{TlsRole, TlsSettings};
use corelog_base::types::ListenerId;
use corelog_engine::reactor::{ConnectionLimits, ReactorConfig};
use corelog_engine::runtime::ring::Features;
use corelog_engine::tls::TlsService;
use corelog_tls::{ClientTls, Session, Stream, encrypted_bytes_max};

use crate::echo::{EchoServer, HEAD, request};

struct Server {
    echo: EchoServer,
    client: ClientTls,
}

impl Server {
    fn start(version: &str, config: ReactorConfig) -> Self {
        let (tls, client) = service(version);
        Self { echo: EchoServer::start(ReactorConfig { tls, ..config }), client }
    }

    fn connect(&self) -> Stream {
        Stream::new(self.echo.connect().0, Some(self.client.connect("localhost").unwrap()))
    }

    /// Completes a handshake and returns its parts, for tests that control the records.
    fn connect_raw(&self) -> (TcpStream, Session) {
        let mut socket = self.echo.connect().0;
        let session = handshake(&mut socket, &self.client);
        (socket, session)
    }
}

/// Returns a listener's and a client's settings for mutual TLS.
pub(crate) fn service(version: &str) -> (TlsService, ClientTls) {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let values = [
        ("ssl.keystore.key", identity.signing_key.serialize_pem()),
        ("ssl.keystore.certificate.chain", identity.cert.pem()),
        ("ssl.truststore.certificates", identity.cert.pem()),
        ("ssl.client.auth", "required".to_owned()),
        ("ssl.enabled.protocols", version.to_owned()),
    ];
    let client = ClientTls::new(&values.iter().cloned().collect()).unwrap();
    let settings = TlsSettings { listener: "SSL".into(), role: TlsRole::Client(ListenerId(0)), values: values.into() };
    (TlsService::start(vec![settings]).unwrap(), client)
}

pub(crate) fn handshake(socket: &mut TcpStream, client: &ClientTls) -> Session {
    let mut session = client.connect("localhost").unwrap();
    loop {
        socket.write_all(&session.take_output()).unwrap();
        if !session.is_handshaking() {
            return session;
        }
        let mut buffer = [0; 4096];
        let count = socket.read(&mut buffer).unwrap();
        assert!(count > 0);
        session.decrypt(&buffer[..count], |_| {}).unwrap();
    }
}

pub(crate) fn framed(frame: &[u8]) -> Vec<u8> {
    [&(frame.len() as u32).to_be_bytes(), frame].concat()
}

pub(crate) fn encrypt(session: &mut Session, plaintext: &[u8]) -> Vec<u8> {
    let mut out = vec![0; encrypted_bytes_max(plaintext.len())];
    let length = session.encrypt(plaintext, &mut out).unwrap();
    out[..length].to_vec()
}

/// Returns the plaintext up to the end of the stream.
pub(crate) fn read_all(mut socket: &TcpStream, session: &mut Session) -> Vec<u8> {
    let mut received = Vec::new();
    let mut plaintext = Vec::new();
    socket.read_to_end(&mut received).unwrap();
    session.decrypt(&received, |bytes| plaintext.extend_from_slice(bytes)).unwrap();
    plaintext
}

/// Several clients pipeline frames of all sizes, with pauses, in records of random sizes. The frame memory is so small
/// that they wait for it.
#[test]
fn frames_survive_any_records_pauses_and_memory_waits() {
    for (features, version) in Features::ALL.into_iter().flat_map(|it| [(it, "TLSv1.2"), (it, "TLSv1.3")]) {
        let config = ReactorConfig { features, frame_memory_bytes: 4 << 20, ..ReactorConfig::default() };
        let server = Server::start(version, config);
        let client = |seed| {
            let mut random = fastrand::Rng::with_seed(seed);
            let sizes = [HEAD, 100, 16_379, 16_380, 16_384, 16_385, 20_000, 65_536, 65_537, 200_000, 1_300_000];
            let mut frames: Vec<_> = sizes.iter().flat_map(|size| b"EP".map(|it| request(it, *size))).collect();
            frames.push(request(b'M', 40_000));
            random.shuffle(&mut frames);
            frames.push(request(b'C', 30_000));
            let plaintext: Vec<u8> = frames.iter().map(|frame| framed(frame)).collect::<Vec<_>>().concat();
            let (socket, mut session) = server.connect_raw();
            let mut rest = &plaintext[..];
            let mut records = Vec::new();
            while !rest.is_empty() {
                let size = [random.usize(1..8), random.usize(1..20_000), 100_000][random.usize(..3)];
                records.extend(encrypt(&mut session, rest.split_off(..size.min(rest.len())).unwrap()));
            }
            std::thread::scope(|scope| {
                scope.spawn(|| (&socket).write_all(&records).unwrap());
                assert!(read_all(&socket, &mut session) == plaintext, "{features:?} {version} seed {seed}");
            });
            assert!(session.is_closed_by_peer(), "the broker sends close_notify");
        };
        std::thread::scope(|scope| (0..4).for_each(|seed| drop(scope.spawn(move || client(seed)))));
        let counts = server.echo.stop().connections;
        assert_eq!((counts.tls_handshakes, counts.faulty), (4, 0));
    }
}

#[test]
fn frames_before_close_notify_are_delivered() {
    for features in Features::ALL {
        let server = Server::start("TLSv1.3", ReactorConfig { features, ..ReactorConfig::default() });
        let (mut socket, mut session) = server.connect_raw();
        let plaintext = [framed(&request(b'E', 50_000)), framed(&request(b'E', 20))].concat();
        let records = encrypt(&mut session, &plaintext);
        session.close();
        socket.write_all(&[records, session.take_output()].concat()).unwrap();
        assert!(read_all(&socket, &mut session) == plaintext);
        assert_eq!(server.echo.stop().connections.faulty, 0);
    }
}

#[test]
fn corrupt_and_stalled_records_close_the_connection() {
    let connections = ConnectionLimits { input_stall_us: 100_000, ..ConnectionLimits::default() };
    let server = Server::start("TLSv1.3", ReactorConfig { connections, ..ReactorConfig::default() });
    let corruptions: [fn(&mut Vec<u8>); 3] = [|it| it[30] ^= 1, |it| it.truncate(3), |it| it.truncate(40_000)];
    for corrupt in corruptions {
        let (mut socket, mut session) = server.connect_raw();
        let mut records = encrypt(&mut session, &framed(&request(b'E', 50_000)));
        corrupt(&mut records);
        socket.write_all(&records).unwrap();
        let mut received = Vec::new();
        // The connection may be reset.
        let _ = socket.read_to_end(&mut received);
        assert!(received.len() < 100, "only an alert is sent");
    }
    let counts = server.echo.stop().connections;
    assert_eq!((counts.faulty, counts.frames), (3, 0));
}

#[test]
fn stalled_handshakes_do_not_lock_out_other_clients() {
    let server = Server::start("TLSv1.3", ReactorConfig::default());
    let stall = |_| {
        let mut socket = server.echo.connect().0;
        socket.write_all(&[22, 3, 1]).unwrap();
        socket
    };
    let stalled: Vec<_> = (0..300).map(stall).collect();
    let mut client = server.connect();
    let frame = framed(&request(b'E', 300_000));
    client.write_all(&frame).unwrap();
    let mut response = vec![0; frame.len()];
    client.read_exact(&mut response).unwrap();
    assert!(response == frame);
    assert_eq!((&stalled[0]).read(&mut [0]).unwrap(), 0, "the oldest handshake was ended");
    assert_eq!(server.echo.stop().connections.tls_handshakes, 1);
}

#[test]
fn common_name_is_subject_to_the_name_constraints_of_the_root() {
    let fields = |name: &str| {
        let mut fields = rcgen::CertificateParams::default();
        fields.distinguished_name.push(rcgen::DnType::CommonName, name);
        (fields, rcgen::KeyPair::generate().unwrap())
    };
    for (permitted, is_refused) in [(None, false), (Some("localhost"), false), (Some("example.test"), true)] {
        let (mut authority, authority_key) = fields("authority");
        let (mut leaf, key) = fields("localhost");
        authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        authority.name_constraints = permitted.map(|domain| rcgen::NameConstraints {
            permitted_subtrees: vec![rcgen::GeneralSubtree::DnsName(domain.to_owned())],
            excluded_subtrees: Vec::new(),
        });
        leaf.extended_key_usages.push(rcgen::ExtendedKeyUsagePurpose::ServerAuth);
        let trusted = authority.self_signed(&authority_key).unwrap().pem();
        let chain = leaf.signed_by(&key, &rcgen::Issuer::new(authority, authority_key)).unwrap().pem();
        let values = [("ssl.keystore.key", key.serialize_pem()), ("ssl.keystore.certificate.chain", chain)];
        let settings =
            TlsSettings { listener: "SSL".into(), role: TlsRole::Client(ListenerId(0)), values: values.into() };
        let tls = TlsService::start(vec![settings]).unwrap();
        let echo = EchoServer::start(ReactorConfig { tls, ..ReactorConfig::default() });
        let client = ClientTls::new(&[("ssl.truststore.certificates", trusted)].into_iter().collect()).unwrap();
        let server = Server { echo, client };
        let mut stream = server.connect();
        let result = stream.write_all(&framed(&request(b'E', HEAD))).and_then(|()| stream.flush());
        let result = result.and_then(|()| stream.read_exact(&mut [0; 4 + HEAD]));
        assert_eq!(result.is_err(), is_refused, "{result:?}");
        server.echo.stop();
    }
}
