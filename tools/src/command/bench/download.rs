//! Measures downloads from an object store without a broker.

use std::time::{Duration, Instant};

use corelog_base::store::{StoreRequest, StoreResponse};
use corelog_engine::remote::StoreClient;
use corelog_perf::s3_server::S3Server;
use corelog_perf::{Error, Result};
use corelog_tiering::format::OBJECT_BYTES_MAX;

/// The chunks are downloaded again until this much time has passed.
const DURATION_MIN: Duration = Duration::from_secs(3);

/// Returns the bytes per second at which `parallelism` requests download the chunks at `url`, from `server` if it is given.
pub(super) fn rate(url: &str, server: Option<&S3Server>, parallelism: usize) -> Result<f64> {
    let client = match server {
        Some(server) => StoreClient::with_variables(url, server.variables()),
        None => StoreClient::new(url),
    };
    let client = client.map_err(|error| Error::Process(error.to_string()))?;
    let mut requests = Vec::new();
    let mut directories = vec![String::new()];
    while let Some(directory) = directories.pop() {
        let listing = client.run(StoreRequest::List(directory.clone())).map_err(Error::Process)?;
        for key in listing.into_names().iter().map(|name| format!("{directory}{name}")) {
            if key.ends_with('/') {
                directories.push(key);
            } else if key.ends_with(".log") {
                requests.push(StoreRequest::Get { key, bytes_max: OBJECT_BYTES_MAX });
            }
        }
    }

    let start_time = Instant::now();
    let mut bytes = 0;
    let mut failure = None;
    while start_time.elapsed() < DURATION_MIN {
        client.run_all(requests.clone(), parallelism, |_, result| match result {
            Ok(StoreResponse::Data(data)) => bytes += data.len(),
            other => failure = other.err(),
        });
    }

    if let Some(error) = failure {
        return Err(Error::Process(error));
    }
    Ok(bytes as f64 / start_time.elapsed().as_secs_f64())
}
