//! An S3 server that delays each request, to stand in for a distant object store.
//!
//! It implements only the requests that Corelog sends, on the loopback interface and without authentication. Objects are
//! files, so its directory is also a valid `file://` store.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

/// Separates the name of an unfinished upload from a random number, as in a `file://` store.
const UPLOAD_SEPARATOR: char = '#';

/// A running server. Dropping it closes its port.
#[derive(Debug)]
pub struct S3Server {
    address: SocketAddr,
    is_stopped: Arc<AtomicBool>,
}

impl S3Server {
    /// The URL of its one bucket.
    pub const URL: &str = "s3://bucket";

    /// Serves `directory` on a free port. Each request takes effect `latency` after it has arrived.
    ///
    /// # Errors
    /// If no port can be opened.
    pub fn start(directory: &Path, latency: Duration) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let server = Self { address: listener.local_addr()?, is_stopped: Arc::default() };

        let is_stopped = Arc::clone(&server.is_stopped);
        let bucket = Bucket { root: directory.to_owned(), latency };
        thread::spawn(move || {
            for stream in listener.incoming().take_while(|_| !is_stopped.load(Ordering::SeqCst)).flatten() {
                let bucket = bucket.clone();
                // An error closes the connection, and the client retries.
                thread::spawn(move || bucket.serve(&stream));
            }
        });
        Ok(server)
    }

    /// Returns the names and values of the environment variables that direct a client to this server.
    pub fn variables(&self) -> Vec<(String, String)> {
        let endpoint = format!("http://{}", self.address);
        let variables = [
            ("AWS_ENDPOINT_URL_S3", &*endpoint),
            ("AWS_ACCESS_KEY_ID", "unused"),
            ("AWS_SECRET_ACCESS_KEY", "unused"),
            ("NO_PROXY", "127.0.0.1"),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        // The connection wakes the accepting thread.
        self.is_stopped.store(true, Ordering::SeqCst);
        let _ = TcpStream::connect(self.address);
    }
}

struct Request {
    method: String,
    /// The object, or the directory of a listing. Corelog's keys need no escaping in a path or in XML.
    key: String,
    is_listing: bool,
    /// The first and the last byte to return.
    range: Option<(u64, u64)>,
    body: Vec<u8>,
}

impl Request {
    /// Returns `None` at the end of the connection, and for a malformed request.
    fn read(input: &mut BufReader<&TcpStream>) -> Option<Self> {
        let mut lines = input.lines();
        let request_line = lines.next()?.ok()?;
        let (method, target) = request_line.strip_suffix(" HTTP/1.1")?.split_once(" /bucket")?;
        let mut headers = BTreeMap::new();
        while let Some((name, value)) = lines.next()?.ok()?.split_once(": ") {
            headers.insert(name.to_ascii_lowercase(), value.to_owned());
        }

        let key = match target.split_once('?') {
            Some((_, query)) => {
                let prefix = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "prefix");
                prefix.unwrap_or_default().1.into_owned()
            }
            None => target.strip_prefix('/')?.to_owned(),
        };

        // A key must not lead out of the directory.
        if !Path::new(&key).components().all(|part| matches!(part, Component::Normal(_))) {
            return None;
        }

        let mut range = None;
        if let Some(text) = headers.get("range") {
            let (first, last) = text.strip_prefix("bytes=")?.split_once('-')?;
            range = Some((first.parse().ok()?, last.parse().ok()?));
        }

        let length: u32 = headers.get("content-length").map_or(Ok(0), |text| text.parse()).ok()?;
        let mut body = vec![0; length as usize];
        input.read_exact(&mut body).ok()?;
        Some(Self { method: method.to_owned(), key, is_listing: target.contains('?'), range, body })
    }
}

/// Writes the head of a response. Each of the `headers` ends with CRLF.
fn respond(mut stream: &TcpStream, status: &str, headers: &str, length: u64) -> io::Result<()> {
    stream
        .write_all(format!("HTTP/1.1 {status}\r\nETag: \"0\"\r\nContent-Length: {length}\r\n{headers}\r\n").as_bytes())
}

#[derive(Clone)]
struct Bucket {
    root: PathBuf,
    latency: Duration,
}

impl Bucket {
    fn serve(&self, stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut input = BufReader::new(stream);
        while let Some(request) = Request::read(&mut input) {
            thread::sleep(self.latency);

            let result = match request.method.as_str() {
                "GET" if request.is_listing => self.list(&request.key, stream),
                "GET" | "HEAD" => self.get(&request, stream),
                "PUT" => self.put(&request, stream),
                "DELETE" => self.delete(&request.key, stream),
                _ => respond(stream, "405 Method Not Allowed", "", 0),
            };
            match result {
                Err(error) if error.kind() == ErrorKind::NotFound => respond(stream, "404 Not Found", "", 0)?,
                other => other?,
            }
        }
        Ok(())
    }

    fn list(&self, prefix: &str, mut stream: &TcpStream) -> io::Result<()> {
        let mut objects = String::new();
        let mut directories = String::new();

        // The directory may not exist, and its entries may be deleted meanwhile.
        for entry in fs::read_dir(self.root.join(prefix)).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            let key = format!("{prefix}{}", entry.file_name().display());
            if metadata.is_dir() {
                directories += &format!("<CommonPrefixes><Prefix>{key}/</Prefix></CommonPrefixes>");
            } else if !key.contains(UPLOAD_SEPARATOR) {
                objects += &format!(
                    "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>{}</LastModified></Contents>",
                    metadata.len(),
                    humantime::format_rfc3339(metadata.modified()?)
                );
            }
        }

        let body = format!("<ListBucketResult>{objects}{directories}</ListBucketResult>");
        respond(stream, "200 OK", "", body.len() as u64)?;
        stream.write_all(body.as_bytes())
    }

    fn get(&self, request: &Request, mut stream: &TcpStream) -> io::Result<()> {
        let mut file = File::open(self.root.join(&request.key))?;
        let size = file.metadata()?.len();

        let mut length = size;
        match request.range {
            None => respond(stream, "200 OK", "", length)?,
            Some((first, last)) if first <= last && last < size => {
                length = last - first + 1;
                file.seek(SeekFrom::Start(first))?;
                respond(
                    stream,
                    "206 Partial Content",
                    &format!("Content-Range: bytes {first}-{last}/{size}\r\n"),
                    length,
                )?;
            }
            Some(_) => return respond(stream, "416 Range Not Satisfiable", "", 0),
        }

        if request.method == "GET" {
            io::copy(&mut BufReader::with_capacity(256 << 10, file.take(length)), &mut stream)?;
        }
        Ok(())
    }

    fn put(&self, request: &Request, stream: &TcpStream) -> io::Result<()> {
        let upload = self.root.join(format!("{}{UPLOAD_SEPARATOR}{}", request.key, fastrand::u64(..)));
        fs::create_dir_all(upload.parent().expect("the path is below the root"))?;
        fs::write(&upload, &request.body)?;
        fs::rename(&upload, self.root.join(&request.key))?;
        respond(stream, "200 OK", "", 0)
    }

    fn delete(&self, key: &str, stream: &TcpStream) -> io::Result<()> {
        let mut path = self.root.join(key);
        fs::remove_file(&path)?;

        // A bucket has no empty directories.
        while path.pop() && path != self.root && fs::remove_dir(&path).is_ok() {}
        respond(stream, "204 No Content", "", 0)
    }
}
