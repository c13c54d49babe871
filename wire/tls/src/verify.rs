//! The checks of a peer in a handshake: its chain, its host name and its signature.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, SignatureScheme};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use crate::certificate::{alternative_names, has_dns_name, parse_fields};
use crate::name;
use crate::path::{Role, Trust};
use crate::signature::{Algorithm, Curve, Hash, PublicKey};

/// Limit on the issuer names in a certificate request, which must fit a handshake message. Above it, none are sent.
const HINT_BYTES_MAX: usize = 24 << 10;

/// The signature schemes in order of preference (RFC 8446, section 4.2.3).
const SCHEMES: [(SignatureScheme, Algorithm); 13] = [
    (SignatureScheme::ECDSA_NISTP384_SHA384, Algorithm::EcdsaDer(Hash::Sha384)),
    (SignatureScheme::ECDSA_NISTP256_SHA256, Algorithm::EcdsaDer(Hash::Sha256)),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Algorithm::EcdsaDer(Hash::Sha512)),
    (SignatureScheme::ED25519, Algorithm::Ed25519),
    (SignatureScheme::RSA_PSS_SHA512, Algorithm::rsa_pss(Hash::Sha512)),
    (SignatureScheme::RSA_PSS_SHA384, Algorithm::rsa_pss(Hash::Sha384)),
    (SignatureScheme::RSA_PSS_SHA256, Algorithm::rsa_pss(Hash::Sha256)),
    (SignatureScheme::RSA_PKCS1_SHA512, Algorithm::RsaPkcs1(Hash::Sha512)),
    (SignatureScheme::RSA_PKCS1_SHA384, Algorithm::RsaPkcs1(Hash::Sha384)),
    (SignatureScheme::RSA_PKCS1_SHA256, Algorithm::RsaPkcs1(Hash::Sha256)),
    // rustls has no names for the schemes of keys that are restricted to PSS, and offers them only in TLS 1.3.
    (SignatureScheme::Unknown(0x080b), Algorithm::rsa_pss(Hash::Sha512)),
    (SignatureScheme::Unknown(0x080a), Algorithm::rsa_pss(Hash::Sha384)),
    (SignatureScheme::Unknown(0x0809), Algorithm::rsa_pss(Hash::Sha256)),
];

/// Verifies the certificates of clients or of servers against a trust store.
#[derive(Debug)]
pub(crate) struct Verifier {
    pub(crate) trust: Trust,
    /// The issuers by which clients choose their certificate.
    hints: Vec<DistinguishedName>,
    /// Whether a client needs a certificate, or a server's certificate needs the host name.
    is_strict: bool,
}

impl Verifier {
    pub(crate) fn new(trust: Trust, is_strict: bool) -> Arc<Self> {
        let mut hints: Vec<_> = trust.issuer_names().into_iter().map(DistinguishedName::from).collect();
        if hints.iter().map(|name| name.as_ref().len()).sum::<usize>() > HINT_BYTES_MAX {
            hints.clear();
        }
        Arc::new(Self { trust, hints, is_strict })
    }
}

type Signature = Result<HandshakeSignatureValid, Error>;

/// Verifies the signature with which a peer proves that it has the key of the certificate `der`.
fn verify_handshake(message: &[u8], der: &[u8], signed: &DigitallySignedStruct, is_tls13: bool) -> Signature {
    let unadvertised = || PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into();
    let Some(&(scheme, algorithm)) = SCHEMES.iter().find(|(scheme, _)| *scheme == signed.scheme) else {
        return Err(unadvertised());
    };
    let key = PublicKey::from_x509(parse_fields(der)?.public_key()).ok_or(CertificateError::BadSignature)?;

    let is_for_pss_keys = matches!(scheme, SignatureScheme::Unknown(_));
    let fits_version = match (&key, algorithm) {
        // TLS 1.3 has no PKCS #1 signatures, and ties each curve to one hash.
        (_, Algorithm::RsaPkcs1(_)) => !is_tls13,
        (PublicKey::Ecdsa(curve, _), Algorithm::EcdsaDer(hash)) if is_tls13 => {
            matches!(
                (curve, hash),
                (Curve::P256, Hash::Sha256) | (Curve::P384, Hash::Sha384) | (Curve::P521, Hash::Sha512)
            )
        }
        _ => true,
    };
    if !fits_version || is_for_pss_keys != matches!(key, PublicKey::RsaPss(_)) {
        return Err(unadvertised());
    }

    if !key.verify(algorithm, message, signed.signature()) {
        return Err(CertificateError::BadSignature.into());
    }
    Ok(HandshakeSignatureValid::assertion())
}

/// Checks that a certificate is valid for a host (RFC 2818).
fn verify_name(leaf: &X509Certificate<'_>, host: &ServerName<'_>) -> Result<(), CertificateError> {
    let mut dns_names = Vec::new();
    let mut addresses = Vec::new();
    for name in alternative_names(leaf) {
        match *name {
            GeneralName::DNSName(name) => dns_names.push(name.to_owned()),
            GeneralName::IPAddress(octets) => {
                addresses.extend(<[u8; 4]>::try_from(octets).map(IpAddr::from));
                addresses.extend(<[u8; 16]>::try_from(octets).map(IpAddr::from));
            }
            _ => {}
        }
    }
    if !has_dns_name(leaf) {
        dns_names.extend(name::common_name(leaf.subject()).filter(|name| name.parse::<IpAddr>().is_err()));
    }

    let is_match = match host {
        ServerName::DnsName(host) => dns_names.iter().any(|pattern| name::matches_host(pattern, host.as_ref())),
        ServerName::IpAddress(address) => addresses.contains(&IpAddr::from(*address)),
        _ => false,
    };
    if is_match {
        return Ok(());
    }
    // The names end up in logs.
    let dns_names = dns_names.iter().map(|name| format!("DnsName({name:?})"));
    let presented = dns_names.chain(addresses.iter().map(|address| format!("IpAddress({address})"))).collect();
    Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented })
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.trust.verify(Role::Server, leaf, intermediates, now)?;
        if self.is_strict {
            verify_name(&parse_fields(leaf)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        by: &DigitallySignedStruct,
    ) -> Signature {
        verify_handshake(message, der, by, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        by: &DigitallySignedStruct,
    ) -> Signature {
        verify_handshake(message, der, by, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        SCHEMES.map(|(scheme, _)| scheme).into()
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_strict
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.verify(Role::Client, leaf, intermediates, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        by: &DigitallySignedStruct,
    ) -> Signature {
        verify_handshake(message, der, by, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        by: &DigitallySignedStruct,
    ) -> Signature {
        verify_handshake(message, der, by, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        SCHEMES.map(|(scheme, _)| scheme).into()
    }
}
