//! Runs a [`StoreRequest`] with the `object_store` crate.

use std::error::Error;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use corelog_base::store::{StoreRequest, StoreResponse, StoreResult};
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, GetOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::task::JoinSet;

/// Bounds one operation with its retries. The client's own timeout does not bound a download that keeps being resumed.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Bounds a listing, which takes a request for every thousand names.
const LIST_TIMEOUT: Duration = Duration::from_secs(600);
/// The client's retries only bridge short failures. The shard retries for as long as it takes.
const RETRIES: usize = 3;
/// Objects that one request deletes at once.
const DELETIONS_MAX: usize = 16;
/// The size of the reads that compare a file with the written bytes.
const COMPARED_BYTES: usize = 256 << 10;

/// The store behind one URL.
pub(super) struct Bucket {
    url: String,
    /// The environment variables, of which the S3 client reads those that start with `AWS_`.
    variables: Vec<(String, String)>,
    /// The client of an `s3://` store. Set by the first request that can create it.
    s3: OnceLock<Arc<dyn ObjectStore>>,
}

/// Formats an error with those of its causes that its own message omits.
fn describe(error: impl Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let message = error.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        cause = error.source();
    }
    text.replace('\n', " ")
}

async fn bounded<T>(operation: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    within(TIMEOUT, operation).await
}

async fn within<T>(timeout: Duration, operation: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let result = tokio::time::timeout(timeout, operation).await;
    result.unwrap_or_else(|_| Err(format!("no complete response within {} s", timeout.as_secs())))
}

impl Bucket {
    pub(super) fn new(url: &str, variables: Vec<(String, String)>) -> Self {
        Self { url: url.to_owned(), variables, s3: OnceLock::new() }
    }

    pub(super) async fn run(&self, request: StoreRequest) -> StoreResult {
        self.run_in(self.store().await?, request).await
    }

    /// Returns the directory of a `file://` store.
    fn root(&self) -> Option<PathBuf> {
        self.url.strip_prefix("file://").map(PathBuf::from)
    }

    async fn run_in(&self, store: Arc<dyn ObjectStore>, request: StoreRequest) -> StoreResult {
        match request {
            StoreRequest::InStore { identity, request } => {
                self.check_identity(&store, &identity).await?;
                let response = Box::pin(self.run_in(Arc::clone(&store), (*request).clone())).await?;

                // A share can be unmounted, and mounted again, between any two system calls.
                if let Some(root) = self.root() {
                    self.check_identity(&store, &identity).await?;
                    if let StoreRequest::Put { key, data } = *request {
                        let check = tokio::task::spawn_blocking(move || check_stored(&root, &identity, &key, &data));
                        bounded(async { check.await.map_err(describe)? }).await?;
                    }
                }
                Ok(response)
            }
            StoreRequest::Put { key, data } => {
                bounded(async { store.put(&Path::from(key), data.into()).await.map_err(describe) }).await?;
                Ok(StoreResponse::Done)
            }
            StoreRequest::Get { key, bytes_max } => bounded(get(&store, Path::from(key), bytes_max)).await,
            StoreRequest::GetRange { key, range, object_bytes } => {
                bounded(get_range(&store, Path::from(key), range, object_bytes)).await
            }
            StoreRequest::List(directory) => {
                let (objects, directories) = list(&store, &Path::from(directory)).await?;
                let objects = objects.iter().filter_map(Path::filename).map(str::to_owned);
                let directories = directories.iter().filter_map(Path::filename).map(|name| format!("{name}/"));
                Ok(StoreResponse::Names(objects.chain(directories).collect()))
            }
            StoreRequest::Delete(key) if key.ends_with('/') => match self.root() {
                Some(root) => bounded(remove_directory(root, key)).await,
                None => delete_directory(&store, Path::from(key)).await,
            },
            StoreRequest::Delete(key) => delete(store, Path::from(key)).await,
        }
    }

    async fn check_identity(&self, store: &Arc<dyn ObjectStore>, identity: &str) -> Result<(), String> {
        bounded(async {
            match store.head(&Path::from(identity)).await {
                Ok(_) => Ok(()),
                Err(object_store::Error::NotFound { .. }) => Err(format!(
                    "{} is not this cluster's store, since it lacks {identity}; mount the store or correct the URL, or if \
                     the store is lost, create an empty object of that name",
                    self.url
                )),
                Err(error) => Err(describe(error)),
            }
        })
        .await
    }

    async fn store(&self) -> Result<Arc<dyn ObjectStore>, String> {
        // The client of a directory resolves symbolic links only once, so it is not kept.
        if let Some(root) = self.root() {
            let open = tokio::task::spawn_blocking(move || directory(&root));
            return bounded(async { open.await.map_err(describe)? }).await;
        }
        if let Some(store) = self.s3.get() {
            return Ok(Arc::clone(store));
        }

        let Some(location) = self.url.strip_prefix("s3://") else {
            return Err(format!("{} is neither s3://BUCKET/PREFIX nor file:///DIRECTORY", self.url));
        };
        let store = s3(location, &self.variables)?;
        Ok(Arc::clone(self.s3.get_or_init(|| store)))
    }
}

/// Creates the client for a `file://` store.
fn directory(root: &std::path::Path) -> Result<Arc<dyn ObjectStore>, String> {
    if !root.is_dir() {
        return Err(format!("the directory of file://{} does not exist", root.display()));
    }

    // Without the syncs, a power loss could take objects whose local segments are already deleted.
    let store = LocalFileSystem::new_with_prefix(root).map_err(describe)?;
    Ok(Arc::new(store.with_fsync(true).with_automatic_cleanup(true)))
}

/// Checks that a `file://` store has both the object `identity` and the object `key` with the contents `data`.
///
/// Both are opened through one descriptor of `root`, so they are in the same file system whatever is mounted meanwhile.
fn check_stored(root: &std::path::Path, identity: &str, key: &str, data: &[u8]) -> Result<(), String> {
    let failed = |name: &str, error: io::Error| {
        format!("file://{} may have been remounted during the write: {name}: {error}", root.display())
    };
    let directory = File::open(root).map_err(|error| failed(".", error))?;
    let open = |name: &str| match openat(&directory, name, OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty()) {
        Ok(descriptor) => Ok(File::from(descriptor)),
        Err(errno) => Err(failed(name, errno.into())),
    };

    open(identity)?;
    compare(open(key)?, data).map_err(|error| failed(key, error))
}

/// Fails unless `file` contains exactly `data`.
fn compare(mut file: File, data: &[u8]) -> io::Result<()> {
    if file.metadata()?.len() != data.len() as u64 {
        return Err(io::Error::other("the object has another size"));
    }

    let mut buffer = vec![0; data.len().min(COMPARED_BYTES)];
    for expected in data.chunks(COMPARED_BYTES) {
        let stored = &mut buffer[..expected.len()];
        file.read_exact(stored)?;
        if stored != expected {
            return Err(io::Error::other("the object has other contents"));
        }
    }
    Ok(())
}

/// Creates the client for `BUCKET/PREFIX` from the `AWS_` variables, or else with the instance's credentials.
fn s3(location: &str, variables: &[(String, String)]) -> Result<Arc<dyn ObjectStore>, String> {
    // This fails only if a provider is installed already.
    #[allow(deprecated, reason = "the broker uses ring throughout, which needs only a C compiler")]
    let _ = rustls::crypto::ring::default_provider().install_default();

    let mut builder = AmazonS3Builder::new();
    for (name, value) in variables {
        if name.starts_with("AWS_")
            && let Ok(key) = name.to_ascii_lowercase().parse()
        {
            builder = builder.with_config(key, value);
        }
    }

    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    builder = builder
        .with_bucket_name(bucket)
        .with_retry(RetryConfig { max_retries: RETRIES, retry_timeout: TIMEOUT, ..RetryConfig::default() })
        // Some servers fail a bulk deletion of a missing key.
        .with_config(AmazonS3ConfigKey::DisableBulkDelete, "true");

    // A bucket with Object Lock refuses a write without a checksum. The signature needs this hash anyway.
    if builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_none() {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }

    // The client refuses an http:// endpoint without saying why.
    if variables.iter().any(|(name, value)| name.starts_with("AWS_ENDPOINT") && value.starts_with("http://")) {
        builder = builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp), "true");
    }
    Ok(Arc::new(PrefixStore::new(builder.build().map_err(describe)?, Path::parse(prefix).map_err(describe)?)))
}

async fn get(store: &Arc<dyn ObjectStore>, path: Path, bytes_max: usize) -> StoreResult {
    let object = store.get(&path).await.map_err(describe)?;
    if object.meta.size > bytes_max as u64 {
        return Err(format!("the object has {} bytes, but at most {bytes_max} are expected", object.meta.size));
    }
    object.bytes().await.map(StoreResponse::Data).map_err(describe)
}

async fn get_range(store: &Arc<dyn ObjectStore>, path: Path, range: Range<usize>, object_bytes: usize) -> StoreResult {
    let options = GetOptions::new().with_range(Some(range.start as u64..range.end as u64));
    let part = store.get_opts(&path, options).await.map_err(describe)?;
    if part.meta.size != object_bytes as u64 {
        return Err(format!("the object has {} bytes, but {object_bytes} are expected", part.meta.size));
    }
    part.bytes().await.map(StoreResponse::Data).map_err(describe)
}

/// Returns the objects and the directories in a directory.
async fn list(store: &Arc<dyn ObjectStore>, directory: &Path) -> Result<(Vec<Path>, Vec<Path>), String> {
    let listing =
        within(LIST_TIMEOUT, async { store.list_with_delimiter(Some(directory)).await.map_err(describe) }).await?;
    Ok((listing.objects.into_iter().map(|object| object.location).collect(), listing.common_prefixes))
}

async fn delete(store: Arc<dyn ObjectStore>, path: Path) -> StoreResult {
    bounded(async {
        match store.delete(&path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(StoreResponse::Done),
            Err(error) => Err(describe(error)),
        }
    })
    .await
}

async fn delete_directory(store: &Arc<dyn ObjectStore>, directory: Path) -> StoreResult {
    let mut remaining = vec![directory];
    while let Some(directory) = remaining.pop() {
        let (objects, directories) = list(store, &directory).await?;
        remaining.extend(directories);
        for group in objects.chunks(DELETIONS_MAX) {
            let deletions: JoinSet<_> = group.iter().map(|path| delete(Arc::clone(store), path.clone())).collect();
            for result in deletions.join_all().await {
                result?;
            }
        }
    }
    Ok(StoreResponse::Done)
}

/// Deletes a directory of a `file://` store. The client would leave the temporary files of writes that a crash has ended.
async fn remove_directory(root: PathBuf, key: String) -> StoreResult {
    let remove = move || {
        let directory = root.join(key);
        if let Err(error) = std::fs::remove_dir_all(&directory)
            && error.kind() != ErrorKind::NotFound
        {
            return Err(describe(error));
        }

        // This succeeds after the last partition of a topic.
        if let Some(parent) = directory.parent().filter(|parent| *parent != root) {
            let _ = std::fs::remove_dir(parent);
        }
        Ok(StoreResponse::Done)
    };
    tokio::task::spawn_blocking(remove).await.map_err(describe)?
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDENTITY: &str = "1.identity";
    const KEY: &str = "topic/0/1.log";

    fn put(data: &'static [u8]) -> StoreRequest {
        let request = Box::new(StoreRequest::Put { key: KEY.into(), data: data.into() });
        StoreRequest::InStore { identity: IDENTITY.into(), request }
    }

    #[test]
    fn write_that_misses_a_remounted_share_fails() {
        let [share, mount_point] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        for root in [&share, &mount_point] {
            std::fs::write(root.path().join(IDENTITY), "").unwrap();
        }
        let bucket = Bucket::new(&format!("file://{}", share.path().display()), Vec::new());
        let runtime = crate::remote::runtime().unwrap();

        // As during a remount, this client finds the identity before and after a write that goes elsewhere.
        let remounted = directory(mount_point.path()).unwrap();
        let put_during_remount = |data| runtime.block_on(bucket.run_in(Arc::clone(&remounted), put(data)));
        assert!(put_during_remount(b"old").unwrap_err().contains("remounted"));

        runtime.block_on(bucket.run(put(b"old"))).unwrap();
        assert!(put_during_remount(b"new").unwrap_err().contains("other contents"));

        // The bare mount point has the object, but no identity.
        std::fs::remove_file(mount_point.path().join(IDENTITY)).unwrap();
        assert!(check_stored(mount_point.path(), IDENTITY, KEY, b"new").unwrap_err().contains(IDENTITY));
    }
}
