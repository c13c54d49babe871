//! Tests that the object store allows all that a broker does with it.

use std::time::SystemTime;

use bytes::Bytes;
use corelog_base::store::{StoreRequest, StoreResponse};

use super::StoreClient;

/// The reason that a store is unusable.
#[derive(Debug)]
pub struct BucketProblem {
    /// The operation that failed, with the store's message.
    pub observed: String,
    /// The likely fix.
    pub remediation: &'static str,
}

/// Lists the store, and writes, reads and deletes one small object in it.
///
/// # Errors
/// The first of these that fails.
pub fn check(url: &str) -> Result<(), BucketProblem> {
    let problem = |action: &str, error: String| BucketProblem {
        remediation: remediation(url, &error),
        observed: format!("cannot {action} {url}: {error}"),
    };
    let client = StoreClient::new(url).map_err(|error| problem("open", error.to_string()))?;
    let run = |action, request| client.run(request).map_err(|error| problem(action, error));

    // Only a listing tells a missing bucket from a missing object, and some servers create the bucket on a write.
    run("list", StoreRequest::List(String::new()))?;

    let nanos = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    let key = format!("check-{}-{nanos}", std::process::id());
    let data = Bytes::from(key.clone());
    run("write to", StoreRequest::Put { key: key.clone(), data: data.clone() })?;
    let stored = run("read from", StoreRequest::Get { key: key.clone(), bytes_max: data.len() });
    run("delete from", StoreRequest::Delete(key))?;
    match stored? {
        StoreResponse::Data(stored) if stored == data => Ok(()),
        _ => Err(problem("read from", "it returned other bytes than were written".to_owned())),
    }
}

/// Derives the fix from the message, since `object_store` has no error types for the failures of a listing.
fn remediation(url: &str, error: &str) -> &'static str {
    let has = |words: &[&str]| words.iter().any(|word| error.contains(word));
    if url.starts_with("file://") {
        "create or mount the directory, and let this user write to it"
    } else if !url.starts_with("s3://") {
        "use s3://BUCKET/PREFIX or file:///DIRECTORY"
    } else if has(&["/latest/api/token", "/latest/meta-data"]) {
        "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the instance a role; ~/.aws/credentials is not read"
    } else if has(&["invalid peer certificate"]) {
        "set SSL_CERT_FILE to a file with the certificate of the server's CA, and check the host name"
    } else if has(&["NoSuchBucket"]) {
        "create the bucket, or correct its name"
    } else if has(&["SignatureDoesNotMatch", "InvalidAccessKeyId", "ExpiredToken"]) {
        "correct AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN"
    } else if has(&["AccessDenied", "Forbidden"]) {
        "allow s3:ListBucket, s3:GetObject, s3:PutObject and s3:DeleteObject for these credentials"
    } else {
        "check AWS_REGION, AWS_ENDPOINT_URL and the network"
    }
}
