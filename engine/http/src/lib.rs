//! Logins and Kafka sessions for the web console and the REST services.
//!
//! Invariants:
//! - A request gets only a Kafka client that has logged in with that request's credentials.
//! - Passwords are accepted only over TLS or on loopback.
//! - The number of idle clients is bounded, and their credentials are verified again after a few seconds.

mod access;
mod console;
mod dispatcher;
mod origins;
mod service;

pub use access::{Access, CHALLENGE, Denial, Gate, Listener, Session, TlsSource, Transport, claimed_user};
pub use console::{LoggedIn, SAMPLE_INTERVAL, SAMPLES_MAX, WebConsole};
pub use dispatcher::{Admission, Dispatcher, REQUEST_TIMEOUT, REQUESTS_MAX};
pub use service::{Metric, Service, ServiceInfo};
