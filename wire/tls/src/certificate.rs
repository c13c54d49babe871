//! The fields of an X.509 certificate that Kafka's behaviour depends on.

use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::asn1_rs::FromDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

use crate::name;
use crate::signature::PublicKey;

/// A well-formed certificate, which is not necessarily valid or trusted.
#[derive(Clone, Debug)]
pub struct Certificate {
    der: CertificateDer<'static>,
}

impl Certificate {
    /// Parses a DER certificate.
    ///
    /// # Errors
    /// [`CertificateError::BadEncoding`].
    pub fn parse(der: &[u8]) -> Result<Self, CertificateError> {
        parse_fields(der)?;
        Ok(Self { der: der.to_vec().into() })
    }

    /// Returns the DER encoding.
    pub fn der(&self) -> &CertificateDer<'static> {
        &self.der
    }

    /// Returns the subject as Java's `X500Principal.getName()` does (RFC 2253), such as `CN=alice,O=Example\, Inc.`.
    pub fn subject(&self) -> String {
        name::format(self.fields().subject())
    }

    /// Returns the subject's key, unless its type or size is unsupported.
    pub fn public_key(&self) -> Option<PublicKey> {
        PublicKey::from_x509(self.fields().public_key())
    }

    /// Checks the validity period.
    ///
    /// # Errors
    /// If the certificate has expired or is not valid yet.
    pub fn check_validity(&self, now: UnixTime) -> Result<(), CertificateError> {
        check_validity(&self.fields(), now)
    }

    pub(crate) fn fields(&self) -> X509Certificate<'_> {
        parse_fields(&self.der).expect("the certificate was parsed before")
    }
}

pub(crate) fn parse_fields(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    match X509Certificate::from_der(der) {
        Ok(([], fields)) if fields.signature_algorithm == fields.tbs_certificate.signature => Ok(fields),
        _ => Err(CertificateError::BadEncoding),
    }
}

/// Converts a time. One before 1970 becomes the start of that year.
pub(crate) fn unix_time(time: ASN1Time) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0)))
}

pub(crate) fn check_validity(fields: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let not_before = unix_time(fields.validity().not_before);
    let not_after = unix_time(fields.validity().not_after);
    if now < not_before {
        return Err(CertificateError::NotValidYetContext { time: now, not_before });
    }
    if now > not_after { Err(CertificateError::ExpiredContext { time: now, not_after }) } else { Ok(()) }
}

pub(crate) fn alternative_names<'a>(fields: &'a X509Certificate<'_>) -> &'a [GeneralName<'a>] {
    match fields.subject_alternative_name() {
        Ok(Some(extension)) => &extension.value.general_names,
        Ok(None) | Err(_) => &[],
    }
}

/// Whether the certificate has a DNS name. If not, its common name stands in (RFC 2818).
pub(crate) fn has_dns_name(fields: &X509Certificate<'_>) -> bool {
    alternative_names(fields).iter().any(|name| matches!(name, GeneralName::DNSName(_)))
}
