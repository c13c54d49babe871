//! Certificate revocation lists (RFC 5280, section 5), from the file in `ssl.crl.location`.
//!
//! - A certificate is revoked if any list with its issuer's name has its serial number, even an overdue list.
//! - If there are lists with that name, the issuer must have signed one of them. A replaced list then refuses everyone.
//! - The certificates of an issuer without a list are not revoked.

use std::collections::HashSet;
use std::sync::OnceLock;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateRevocationListDer, UnixTime};
use rustls::{CertRevocationListError, CertificateError, Error};
use x509_parser::asn1_rs::FromDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::revocation_list::CertificateRevocationList;

use crate::certificate::unix_time;
use crate::der::{SEQUENCE, dotted};
use crate::settings::CRL_LOCATION;
use crate::signature::{Algorithm, PublicKey};
use crate::{Settings, SettingsError, name, stores};

/// The extension by which an entry of an indirect list names another issuer.
const CERTIFICATE_ISSUER: &str = "2.5.29.29";

/// The lists of a listener or client. The default revokes nothing.
#[derive(Debug, Default)]
pub(crate) struct RevocationLists(Vec<List>);

#[derive(Debug)]
struct List {
    /// In canonical form.
    issuer: Vec<u8>,
    serials: HashSet<Vec<u8>>,
    next_update: Option<UnixTime>,
    signed: Vec<u8>,
    algorithm: Algorithm,
    signature: Vec<u8>,
    /// The key that the signature was verified with. An intermediate's key is unknown until a peer presents it.
    signer: OnceLock<PublicKey>,
}

impl RevocationLists {
    /// Reads the file, if one is configured: one list in DER, or several in PEM.
    pub(crate) fn load(settings: &Settings) -> Result<Self, SettingsError> {
        let Some(path) = settings.get(CRL_LOCATION) else { return Ok(Self::default()) };
        stores::load(CRL_LOCATION, path, Self::parse)
    }

    fn parse(bytes: &[u8]) -> Result<Self, &'static str> {
        let mut lists = Vec::new();
        for der in CertificateRevocationListDer::pem_slice_iter(bytes) {
            lists.push(List::parse(&der.map_err(|_| "malformed PEM")?)?);
        }
        if lists.is_empty() && bytes.starts_with(&[SEQUENCE]) {
            lists.push(List::parse(bytes)?);
        }
        if lists.is_empty() { Err("contains no revocation list") } else { Ok(Self(lists)) }
    }

    /// Returns the earliest time by which a list's issuer has announced a newer one.
    pub(crate) fn next_update(&self) -> Option<UnixTime> {
        self.0.iter().filter_map(|list| list.next_update).min()
    }

    pub(crate) fn contains(&self, certificate: &X509Certificate<'_>) -> bool {
        self.of_issuer(certificate).any(|list| list.serials.contains(certificate.raw_serial()))
    }

    /// Checks a certificate whose signature was verified with `issuer_key`.
    pub(crate) fn check(&self, certificate: &X509Certificate<'_>, issuer_key: &PublicKey) -> Result<(), Error> {
        if self.contains(certificate) {
            return Err(CertificateError::Revoked.into());
        }
        let mut lists = self.of_issuer(certificate).peekable();
        if lists.peek().is_some() && !lists.any(|list| list.is_signed_by(issuer_key)) {
            return Err(CertRevocationListError::BadSignature.into());
        }
        Ok(())
    }

    fn of_issuer(&self, certificate: &X509Certificate<'_>) -> impl Iterator<Item = &List> {
        let issuer = if self.0.is_empty() { Vec::new() } else { name::canonical(certificate.issuer()) };
        self.0.iter().filter(move |list| list.issuer == issuer)
    }
}

impl List {
    fn parse(der: &[u8]) -> Result<Self, &'static str> {
        let Ok(([], list)) = CertificateRevocationList::from_der(der) else { return Err("malformed revocation list") };
        let algorithm = Algorithm::from_x509(&list.tbs_cert_list.signature).ok_or("unsupported signature algorithm")?;

        let mut serials = HashSet::new();
        for entry in list.iter_revoked_certificates() {
            if entry.iter_extensions().any(|extension| dotted(&extension.oid) == CERTIFICATE_ISSUER) {
                return Err("indirect revocation lists are not supported");
            }
            serials.insert(entry.raw_serial().to_vec());
        }
        Ok(Self {
            issuer: name::canonical(list.issuer()),
            serials,
            next_update: list.next_update().map(unix_time),
            signed: list.tbs_cert_list.as_ref().to_vec(),
            algorithm,
            signature: list.signature_value.data.to_vec(),
            signer: OnceLock::new(),
        })
    }

    fn is_signed_by(&self, key: &PublicKey) -> bool {
        if self.signer.get().is_none() && key.verify(self.algorithm, &self.signed, &self.signature) {
            self.signer.get_or_init(|| key.clone());
        }
        self.signer.get() == Some(key)
    }
}
