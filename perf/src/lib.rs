//! Load generator, measurements and reports for Kafka-compatible brokers; the library behind `corelog bench`.

mod child;
pub mod compare;
pub mod cost;
mod decoded;
mod error;
pub mod file;
pub mod histogram;
pub mod launcher;
pub mod load;
pub mod machine;
pub mod merge;
pub mod metrics;
pub mod number;
pub mod outcome;
pub mod report;
pub mod run;
pub mod s3_server;
pub mod server;
pub mod suite;
pub mod terminal;
#[cfg(test)]
mod test_data;
pub mod verdict;
mod warnings;
pub mod workload;

pub use error::{Error, Result};
