//! A broker behind a proxy, with which a test orders the requests of a command against other events, or delays them.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

use corelog_wire::api_key::ApiKey;

use super::cluster::Cluster;

type Hook = Box<dyn Fn(ApiKey) + Send + Sync>;

/// A broker that advertises the address of its proxy.
pub(crate) struct Proxied {
    pub(crate) cluster: Cluster,
    hook: Arc<OnceLock<Hook>>,
}

impl Proxied {
    /// Starts the broker and the proxy. The hook sees only the requests that have `client_id`.
    pub(crate) fn spawn(client_id: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut cluster = Cluster::spawn(&["--advertise", &address]);
        let broker = std::mem::replace(&mut cluster.bootstrap, address);

        let hook = Arc::new(OnceLock::new());
        let shared = hook.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(broker) = TcpStream::connect(&broker) else { return };
                let hook = shared.clone();
                std::thread::spawn(move || forward(client, broker, client_id, &hook));
            }
        });
        Self { cluster, hook }
    }

    /// Calls `hook` before each request is forwarded, on the thread of its connection.
    pub(crate) fn before_request(&self, hook: impl Fn(ApiKey) + Send + Sync + 'static) {
        assert!(self.hook.set(Box::new(hook)).is_ok(), "there is one hook");
    }
}

fn forward(mut client: TcpStream, mut broker: TcpStream, client_id: &str, hook: &OnceLock<Hook>) {
    client.set_nodelay(true).unwrap();
    broker.set_nodelay(true).unwrap();
    let mut from = broker.try_clone().unwrap();
    let mut to = client.try_clone().unwrap();
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Both);
    });

    while let Ok(frame) = read_frame(&mut client) {
        // The length, API key, version, correlation id and length of the client id come first.
        if let Some(hook) = hook.get()
            && frame[14..].starts_with(client_id.as_bytes())
        {
            hook(ApiKey::from_key(i16::from_be_bytes([frame[4], frame[5]])).unwrap());
        }
        if broker.write_all(&frame).is_err() {
            break;
        }
    }
    let _ = broker.shutdown(Shutdown::Both);
}

/// Reads a request with its length prefix.
fn read_frame(client: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let mut length = [0; 4];
    client.read_exact(&mut length)?;
    let mut frame = length.to_vec();
    frame.resize(4 + u32::from_be_bytes(length) as usize, 0);
    client.read_exact(&mut frame[4..])?;
    Ok(frame)
}

/// Starts a proxy of `broker` that delays each direction by `one_way`, and returns its address.
pub(crate) fn delay(broker: SocketAddr, one_way: Duration) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(broker) = TcpStream::connect(broker) else { continue };
            pass_delayed(client.try_clone().unwrap(), broker.try_clone().unwrap(), one_way);
            pass_delayed(broker, client, one_way);
        }
    });
    address
}

fn pass_delayed(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            let _ = sender.send((Instant::now() + delay, buffer[..count].to_vec()));
        }
    });
    std::thread::spawn(move || {
        let _ = to.set_nodelay(true);
        for (due_at, bytes) in receiver {
            std::thread::sleep(due_at.saturating_duration_since(Instant::now()));
            let _ = to.write_all(&bytes);
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
