//! Certificate verification.
//!
//! Chains are verified by rustls-webpki. Three cases that it rejects are common with Kafka, because Java accepts them:
//! - A certificate that is itself in the trust store, even if it is marked as an authority.
//! - A version 1 certificate, as `openssl x509 -req` creates. Its issuer must be in the trust store.
//! - A server certificate without DNS names, whose common name is then compared with the host name, unless name
//!   constraints apply to it.
//!
//! As in Java, a trusted certificate can issue others only if it is an authority.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::NameConstraints;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::spki::AlgorithmIdentifierOwned;

use crate::Certificate;

/// Limit on the issuer names in a certificate request, which must fit a handshake message. Above it, none are sent.
const HINT_BYTES_MAX: usize = 24 << 10;

/// Verifies the certificates of clients or of servers against a trust store.
#[derive(Debug)]
pub(crate) struct Verifier {
    trusted: Vec<Certificate>,
    roots: Arc<RootCertStore>,
    /// `None` if no trusted certificate is an authority.
    clients: Option<Arc<dyn ClientCertVerifier>>,
    hints: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
    /// Whether a client needs a certificate, or a server's certificate needs the host name.
    is_strict: bool,
}

impl Verifier {
    pub(crate) fn new(trusted: Vec<Certificate>, provider: &Arc<CryptoProvider>, is_strict: bool) -> Arc<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().filter(|it| it.is_authority()).map(|it| it.der.clone()));
        let roots = Arc::new(roots);
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider)).build().ok();
        // Clients choose their certificate by its issuer.
        let issuer =
            |it: &Certificate| if it.is_authority() { it.fields().subject() } else { it.fields().issuer() }.to_der();
        let mut hints: Vec<_> = trusted.iter().filter_map(|it| issuer(it).ok()).map(DistinguishedName::from).collect();
        if hints.iter().map(|name| name.as_ref().len()).sum::<usize>() > HINT_BYTES_MAX {
            hints.clear();
        }
        let algorithms = provider.signature_verification_algorithms;
        Arc::new(Self { trusted, roots, clients, hints, algorithms, is_strict })
    }

    /// Verifies a server's chain, but not its name.
    pub(crate) fn verify_server_chain(
        &self,
        leaf: &Certificate,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.verify_directly(leaf, now)? {
            return Ok(());
        }
        let parsed = ParsedCertificate::try_from(&leaf.der)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all)
    }

    /// Verifies a trusted or version 1 certificate. Returns `false` for any other.
    fn verify_directly(&self, leaf: &Certificate, now: UnixTime) -> Result<bool, CertificateError> {
        leaf.check_validity(now)?;
        if self.trusted.iter().any(|trusted| trusted.der == leaf.der) {
            return Ok(true);
        }
        if !leaf.is_version_1() {
            return Ok(false);
        }
        let signed = leaf.fields().to_der().map_err(|_| CertificateError::BadEncoding)?;
        let signature = leaf.parsed.signature().as_bytes().ok_or(CertificateError::BadEncoding)?;
        let has_signed = |issuer: &Certificate| {
            let algorithms = self.algorithms.all.iter().copied();
            let algorithms = algorithms.filter(|it| is_algorithm(leaf.fields().signature(), &it.signature_alg_id()));
            issuer.fields().subject() == leaf.fields().issuer()
                && issuer.is_authority()
                && !has_name_constraints(issuer)
                && is_signed_by(issuer, algorithms, &signed, signature)
        };
        if self.trusted.iter().any(has_signed) { Ok(true) } else { Err(CertificateError::UnknownIssuer) }
    }

    /// Whether a certificate of the chain, or a trusted issuer of one, may have name constraints.
    fn is_constrained(&self, leaf: &Certificate, intermediates: &[CertificateDer<'_>]) -> bool {
        let is_constrained = |it: &Certificate| {
            let mut issuers = self.trusted.iter().filter(|issuer| issuer.fields().subject() == it.fields().issuer());
            has_name_constraints(it) || issuers.any(has_name_constraints)
        };
        is_constrained(leaf)
            || !intermediates.iter().all(|der| Certificate::parse(der).is_ok_and(|it| !is_constrained(&it)))
    }

    fn verify_tls12(&self, message: &[u8], der: &[u8], signed: &DigitallySignedStruct) -> Signature {
        let algorithms = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = algorithms.flat_map(|(_, algorithms)| algorithms.iter().copied());
        match is_signed_by(&Certificate::parse(der)?, algorithms, message, signed.signature()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13(&self, message: &[u8], der: &[u8], signed: &DigitallySignedStruct) -> Signature {
        let key = Certificate::parse(der)?.fields().subject_public_key_info().to_der();
        let key = key.map_err(|_| CertificateError::BadEncoding)?;
        verify_tls13_signature_with_raw_key(message, &key.into(), signed, &self.algorithms)
    }
}

type Signature = Result<HandshakeSignatureValid, Error>;

fn has_name_constraints(certificate: &Certificate) -> bool {
    !matches!(certificate.fields().get_extension::<NameConstraints>(), Ok(None))
}

/// Compares an algorithm identifier with the contents of an encoded one.
fn is_algorithm(algorithm: &AlgorithmIdentifierOwned, contents: &[u8]) -> bool {
    algorithm.to_der().is_ok_and(|der| AnyRef::from_der(&der).is_ok_and(|any| any.value() == contents))
}

fn is_signed_by(
    signer: &Certificate,
    algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = signer.fields().subject_public_key_info();
    algorithms
        .filter(|algorithm| is_algorithm(&key.algorithm, &algorithm.public_key_alg_id()))
        .any(|algorithm| algorithm.verify_signature(key.subject_public_key.raw_bytes(), message, signature).is_ok())
}

/// Checks that a certificate is valid for a host (RFC 2818). Name constraints are not checked against the common name,
/// so it does not count if `is_constrained`.
fn verify_name(leaf: &Certificate, name: &ServerName<'_>, is_constrained: bool) -> Result<(), Error> {
    let has_dns_name = leaf.alternative_names().iter().any(|it| matches!(it, GeneralName::DnsName(_)));
    let common_name = leaf.common_name().filter(|it| !has_dns_name && !is_constrained && it.parse::<IpAddr>().is_err());
    if let ServerName::DnsName(host) = name
        && let Some(common_name) = &common_name
    {
        let (host, pattern) = match (host.as_ref().split_once('.'), common_name.strip_prefix("*.")) {
            (Some((_, domain)), Some(pattern)) => (domain, pattern),
            _ => (host.as_ref(), common_name.as_str()),
        };
        if host.eq_ignore_ascii_case(pattern) {
            return Ok(());
        }
    }
    if leaf.is_version_1() {
        let presented = common_name.into_iter().collect();
        return Err(CertificateError::NotValidForNameContext { expected: name.to_owned(), presented }.into());
    }
    verify_server_name(&ParsedCertificate::try_from(&leaf.der)?, name)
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
        let leaf = Certificate::parse(leaf)?;
        self.verify_server_chain(&leaf, intermediates, now)?;
        if self.is_strict {
            verify_name(&leaf, name, self.is_constrained(&leaf, intermediates))?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        by: &DigitallySignedStruct,
    ) -> Signature {
        self.verify_tls12(message, der, by)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        by: &DigitallySignedStruct,
    ) -> Signature {
        self.verify_tls13(message, der, by)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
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
        if self.verify_directly(&Certificate::parse(leaf)?, now)? {
            return Ok(ClientCertVerified::assertion());
        }
        self.clients.as_ref().ok_or(CertificateError::UnknownIssuer)?.verify_client_cert(leaf, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        by: &DigitallySignedStruct,
    ) -> Signature {
        self.verify_tls12(message, der, by)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        by: &DigitallySignedStruct,
    ) -> Signature {
        self.verify_tls13(message, der, by)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
