//! Third-party clients and Apache Kafka's tools against broker processes. See `README.md` of this package.

mod admin;
mod cluster;
mod credentials;
mod exchange;
mod groups;
mod guides;
mod java;
mod kcat;
mod kerberos;
mod log_dirs;
mod migration;
mod node;
mod output;
mod pipelines;
mod sasl;
mod scenario;
mod scripts;
mod security;
mod suite;
