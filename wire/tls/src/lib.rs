//! TLS for the broker and the client: Kafka's `ssl.*` settings, key stores and sessions, on rustls.
//!
//! See the crate's `README.md` for an overview.

mod certificate;
mod context;
mod der;
pub mod http;
mod name;
mod path;
mod principal;
mod revocation;
mod session;
mod settings;
pub mod signature;
pub mod stores;
mod stream;
mod verify;

pub use certificate::Certificate;
pub use context::{ClientTls, ServerTls};
pub use principal::PrincipalRules;
pub use principal::kerberos::KerberosRules;
pub use session::{RECORD_BYTES_MAX, RECORD_HEADER_BYTES, Session, SessionError, encrypted_bytes_max};
pub use settings::{Settings, SettingsError};
pub use stream::Stream;
