//! PEM text (RFC 7468). Line breaks are optional, because properties files remove them from inline values.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::PrivateKeyDer;

use super::{Store, StoreError, pkcs12};

/// Reads all certificates, in order, and the private keys. Other blocks and surrounding text are ignored.
pub(super) fn parse(text: &str, key_password: Option<&str>) -> Result<Store, StoreError> {
    let mut keys = Vec::new();
    let mut certificates = Vec::new();
    for block in text.split("-----BEGIN ").skip(1) {
        let (label, rest) = block.split_once("-----").ok_or(StoreError::Malformed)?;
        let (body, _) = rest.split_once("-----END ").ok_or(StoreError::Malformed)?;
        let der = || STANDARD.decode(body.split_whitespace().collect::<String>()).map_err(|_| StoreError::Malformed);
        match (label, key_password) {
            ("CERTIFICATE", _) => certificates.push(der()?),
            (_, None) => {}
            _ if body.contains("Proc-Type:") => return Err(StoreError::Encryption),
            ("PRIVATE KEY", _) => keys.push(PrivateKeyDer::Pkcs8(der()?.into())),
            ("RSA PRIVATE KEY", _) => keys.push(PrivateKeyDer::Pkcs1(der()?.into())),
            ("EC PRIVATE KEY", _) => keys.push(PrivateKeyDer::Sec1(der()?.into())),
            ("ENCRYPTED PRIVATE KEY", Some(password)) => keys.push(pkcs12::decrypt_key(&der()?, password)?),
            _ => {}
        }
    }
    if !text.contains("-----BEGIN ") {
        return Err(StoreError::Malformed);
    }
    Ok(Store { keys: keys.into_iter().take(1).map(|key| (key, certificates.clone())).collect(), trusted: certificates })
}
