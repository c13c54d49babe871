//! TLS for the broker and the client: Kafka's `ssl.*` settings, key stores and sessions, on rustls.
//!
//! See the crate's `README.md` for an overview.

mod certificate;
mod context;
pub mod http;
mod principal;
mod session;
mod settings;
pub mod stores;
mod stream;
mod verify;

pub use certificate::Certificate;
pub use context::{ClientTls, ServerTls};
pub use principal::PrincipalRules;
pub use session::{RECORD_BYTES_MAX, RECORD_HEADER_BYTES, Session, SessionError, encrypted_bytes_max};
pub use settings::{Settings, SettingsError};
pub use stream::Stream;
