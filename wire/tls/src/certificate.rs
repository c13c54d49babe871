//! The fields of an X.509 certificate that Kafka's behaviour depends on.

use std::fmt::Write;

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::{Decode, Encode, Tag, Tagged};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};
use x509_cert::{TbsCertificate, Version};

/// The attribute types that RFC 2253 names.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// A parsed certificate, which is not necessarily valid or trusted.
#[derive(Clone, Debug)]
pub struct Certificate {
    pub(crate) der: CertificateDer<'static>,
    pub(crate) parsed: x509_cert::Certificate,
}

impl Certificate {
    /// Parses a DER certificate.
    ///
    /// # Errors
    /// [`CertificateError::BadEncoding`].
    pub fn parse(der: &[u8]) -> Result<Self, CertificateError> {
        let parsed = x509_cert::Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
        Ok(Self { der: der.to_vec().into(), parsed })
    }

    /// Returns the DER encoding.
    pub fn der(&self) -> &CertificateDer<'static> {
        &self.der
    }

    /// Returns the subject as Java's `X500Principal.getName()` does (RFC 2253), such as `CN=alice,O=Example\, Inc.`.
    pub fn subject(&self) -> String {
        let names = self.fields().subject().iter_rdn();
        let mut names: Vec<_> = names.map(|it| it.iter().map(format_attribute).collect::<Vec<_>>().join("+")).collect();
        names.reverse();
        names.join(",")
    }

    /// Checks the validity period.
    ///
    /// # Errors
    /// If the certificate has expired or is not valid yet.
    pub fn check_validity(&self, now: UnixTime) -> Result<(), CertificateError> {
        let validity = self.fields().validity();
        let [not_before, not_after] =
            [validity.not_before, validity.not_after].map(|time| UnixTime::since_unix_epoch(time.to_unix_duration()));
        if now < not_before {
            return Err(CertificateError::NotValidYetContext { time: now, not_before });
        }
        if now > not_after { Err(CertificateError::ExpiredContext { time: now, not_after }) } else { Ok(()) }
    }

    pub(crate) fn fields(&self) -> &TbsCertificate {
        self.parsed.tbs_certificate()
    }

    /// Whether the certificate has version 1, which has no extensions.
    pub(crate) fn is_version_1(&self) -> bool {
        self.fields().version() == Version::V1 && self.fields().extensions().is_none()
    }

    /// Whether the certificate may issue others when it is in a trust store.
    pub(crate) fn is_authority(&self) -> bool {
        match self.fields().get_extension::<BasicConstraints>() {
            Ok(Some((_, constraints))) => constraints.ca,
            Ok(None) | Err(_) => self.is_version_1() && self.fields().subject() == self.fields().issuer(),
        }
    }

    pub(crate) fn alternative_names(&self) -> Vec<GeneralName> {
        self.fields().get_extension::<SubjectAltName>().ok().flatten().map(|(_, names)| names.0).unwrap_or_default()
    }

    /// Returns the most specific common name.
    pub(crate) fn common_name(&self) -> Option<String> {
        self.fields().subject().iter().filter(|attribute| keyword(attribute) == Some("CN")).last().and_then(text)
    }
}

fn keyword(attribute: &AttributeTypeAndValue) -> Option<&'static str> {
    let oid = attribute.oid.to_string();
    KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword)
}

/// Decodes a string value. Nothing is replaced, so that different names stay different.
fn text(attribute: &AttributeTypeAndValue) -> Option<String> {
    let bytes = attribute.value.value();
    let utf8 = || String::from_utf8(bytes.to_vec()).ok();
    match attribute.value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String => utf8(),
        Tag::TeletexString => utf8().or_else(|| Some(bytes.iter().copied().map(char::from).collect())),
        Tag::BmpString => match bytes.as_chunks() {
            (units, []) => char::decode_utf16(units.iter().copied().map(u16::from_be_bytes)).map(Result::ok).collect(),
            _ => None,
        },
        _ => None,
    }
}

fn format_attribute(attribute: &AttributeTypeAndValue) -> String {
    let keyword = keyword(attribute);
    let mut out = keyword.map_or_else(|| attribute.oid.to_string(), str::to_owned) + "=";
    let Some(value) = keyword.and_then(|_| text(attribute)) else {
        out.push('#');
        for byte in attribute.value.to_der().unwrap_or_default() {
            let _ = write!(out, "{byte:02x}");
        }
        return out;
    };
    const PADDING: [char; 2] = [' ', '\r'];
    let unpadded = value.len() - value.trim_start_matches(PADDING).len()..value.trim_end_matches(PADDING).len();
    for (at, character) in value.char_indices() {
        match character {
            '\0' => out.push_str("\\00"),
            _ if ",=+<>#;\"\\".contains(character) || !unpadded.contains(&at) => out.extend(['\\', character]),
            _ => out.push(character),
        }
    }
    out
}
