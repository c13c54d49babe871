//! Certification paths (RFC 5280, section 6), built and validated by rustls-webpki.
//!
//! webpki reads only the certificates that are usual on the public web. It therefore gets a normalized copy of each:
//! - The copy has version 3 and canonical names. That of a leaf is not marked as an authority.
//! - It has the validity period, the path length, the names and the name constraints of the original.
//! - Its key is the original's encoded key, and its serial number and signature are the original's index in the chain.
//!   [`Originals`] verifies the original's signature when webpki asks about the copy's.
//!
//! webpki ignores the other extensions or is stricter than Java, so [`check_extensions`] applies Java's rules to them.
//! A chain that requires an explicit policy is refused. `docs/decisions/0009-certificate-validation.md` gives the reasons.

#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use pkcs8::der::Encode;
use pkcs8::der::asn1::GeneralizedTime;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, DnsName, InvalidSignature, SignatureVerificationAlgorithm, TrustAnchor,
    UnixTime,
};
use rustls::{CertificateError, Error, OtherError};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::asn1_rs::FromDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::x509::{SubjectPublicKeyInfo, X509Version};

use crate::certificate::{alternative_names, check_validity, has_dns_name, parse_fields, unix_time};
use crate::der::{BIT_STRING, BOOLEAN, INTEGER, OBJECT_IDENTIFIER, OCTET_STRING, SEQUENCE, contents, dotted, tagged};
use crate::revocation::RevocationLists;
use crate::signature::{Algorithm, PublicKey};
use crate::{Certificate, name};

/// Java's limit on the certificates that a peer sends.
const CHAIN_LENGTH_MAX: usize = 10;
/// The algorithm identifier of all keys and signatures in copies. webpki only compares it.
const PLACEHOLDER: &[u8] = &[5, 0];

const KEY_USAGE: &str = "2.5.29.15";
const ALTERNATIVE_NAMES: &str = "2.5.29.17";
const BASIC_CONSTRAINTS: &str = "2.5.29.19";
const NAME_CONSTRAINTS: &str = "2.5.29.30";
const POLICY_CONSTRAINTS: &str = "2.5.29.36";
const EXTENDED_KEY_USAGE: &str = "2.5.29.37";
const NETSCAPE_TYPE: &str = "2.16.840.1.113730.1.1";
const ANY_POLICY: &str = "2.5.29.32.0";

/// The use of a certificate in a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Client,
    Server,
    Issuer,
}

/// A refusal for which rustls has no error.
#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
enum Refusal {
    ChainTooLong,
    EmptySubject,
    ExplicitPolicyRequired,
    InvalidPolicyMapping,
    UnsupportedKey,
    UnsupportedSignatureAlgorithm,
}

impl From<Refusal> for CertificateError {
    fn from(refusal: Refusal) -> Self {
        Self::Other(OtherError(Arc::new(refusal)))
    }
}

/// Trusted certificates and revocation lists.
#[derive(Debug)]
pub(crate) struct Trust {
    certificates: Vec<Certificate>,
    anchors: Vec<TrustAnchor<'static>>,
    /// The key of each anchor.
    anchor_keys: Vec<PublicKey>,
    revoked: RevocationLists,
    /// Whether the authorities are the system's. As in Java, they may not sign with SHA-1.
    is_public: bool,
}

impl Trust {
    pub(crate) fn new(mut certificates: Vec<Certificate>, revoked: RevocationLists, is_public: bool) -> Self {
        // A path ends at a trusted certificate, so its revocation would go unnoticed.
        certificates.retain(|certificate| !revoked.contains(&certificate.fields()));

        let mut anchors = Vec::new();
        let mut anchor_keys = Vec::new();
        for fields in certificates.iter().map(Certificate::fields).filter(is_authority) {
            let Some(key) = PublicKey::from_x509(fields.public_key()) else { continue };
            // Malformed constraints become ones that webpki refuses.
            let constraints = extension(&fields, NAME_CONSTRAINTS).map(|it| contents(it.value).unwrap_or(&[0]));
            anchors.push(TrustAnchor {
                subject: name::canonical(fields.subject()).into(),
                subject_public_key_info: copy_key(&fields).into(),
                name_constraints: constraints.map(|it| it.to_vec().into()),
            });
            anchor_keys.push(key);
        }
        Self { certificates, anchors, anchor_keys, revoked, is_public }
    }

    /// Returns the encoded name of each issuer whose certificates may be accepted.
    pub(crate) fn issuer_names(&self) -> Vec<Vec<u8>> {
        let mut names = Vec::new();
        for fields in self.certificates.iter().map(Certificate::fields) {
            let issuer = if is_authority(&fields) { fields.subject() } else { fields.issuer() };
            names.push(issuer.as_raw().to_vec());
        }
        names
    }

    /// Verifies the chain of a peer, but not its host name.
    pub(crate) fn verify(
        &self,
        role: Role,
        leaf: &[u8],
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if intermediates.len() >= CHAIN_LENGTH_MAX {
            return Err(CertificateError::from(Refusal::ChainTooLong).into());
        }

        let is_trusted = |der: &[u8]| self.certificates.iter().any(|trusted| **trusted.der() == *der);
        let fields = parse_fields(leaf)?;
        check_validity(&fields, now)?;
        if is_trusted(leaf) {
            return Ok(());
        }
        self.check_certificate(&fields, role)?;

        // An unusable certificate matters only if there is no path without it.
        let mut chain = vec![fields];
        let mut unusable = None;
        for der in intermediates.iter().filter(|der| !is_trusted(der)) {
            match parse_fields(der).and_then(|fields| self.check_certificate(&fields, Role::Issuer).map(|()| fields)) {
                Ok(fields) => chain.push(fields),
                Err(error) => unusable = unusable.or(Some(error)),
            }
        }
        match (self.find_path(role, &chain, now), unusable) {
            (Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)), Some(error)) => Err(error.into()),
            (result, _) => result,
        }
    }

    /// Applies the rules that do not depend on other certificates.
    fn check_certificate(&self, fields: &X509Certificate<'_>, role: Role) -> Result<(), CertificateError> {
        if !has_well_formed_signature(fields) {
            return Err(CertificateError::BadEncoding);
        }
        PublicKey::from_x509(fields.public_key()).ok_or(Refusal::UnsupportedKey)?;
        match Algorithm::from_x509(&fields.signature_algorithm) {
            Some(algorithm) if !(self.is_public && algorithm.uses_sha1()) => {}
            _ => return Err(Refusal::UnsupportedSignatureAlgorithm.into()),
        }

        // RFC 5280, section 4.2.1.6.
        let has_subject = fields.subject().iter().next().is_some();
        if !has_subject && !extension(fields, ALTERNATIVE_NAMES).is_some_and(|names| names.critical) {
            return Err(Refusal::EmptySubject.into());
        }
        check_extensions(fields, role)
    }

    /// Searches for a valid path from `chain[0]` to an anchor.
    fn find_path(&self, role: Role, chain: &[X509Certificate<'_>], now: UnixTime) -> Result<(), Error> {
        let is_constrained = chain[1..].iter().any(|issuer| extension(issuer, NAME_CONSTRAINTS).is_some());
        let mut copies = Vec::new();
        for (index, fields) in (0..).zip(chain) {
            let role = if index == 0 { role } else { Role::Issuer };
            // Java applies only the constraints of intermediates to a subject. Those of an anchor also apply to a
            // server's, because its common name may serve as the host name.
            let implied = if is_constrained || role == Role::Server { implied_names(fields, role) } else { Vec::new() };
            copies.push(copy(fields, index, role, &implied).ok_or(CertificateError::BadEncoding)?.into());
        }

        let leaf = EndEntityCert::try_from(&copies[0]).map_err(convert)?;
        let originals = Originals(chain);
        // The copies have no extended key usage, so any purpose passes.
        let usage = KeyUsage::client_auth();
        let path = leaf.verify_for_usage(&[&originals], &self.anchors, &copies[1..], now, usage, None, None);
        self.check_revocation(&path.map_err(convert)?, chain)
    }

    fn check_revocation(&self, path: &VerifiedPath<'_>, chain: &[X509Certificate<'_>]) -> Result<(), Error> {
        let mut certificate = &chain[0];
        for copy in path.intermediate_certificates() {
            let issuer = &chain[usize::from(copy.serial()[0])];
            let key = PublicKey::from_x509(issuer.public_key()).expect("the key has verified a signature");
            self.revoked.check(certificate, &key)?;
            certificate = issuer;
        }
        let anchor = self.anchors.iter().position(|anchor| anchor == path.anchor()).expect("the anchor is trusted");
        self.revoked.check(certificate, &self.anchor_keys[anchor])
    }
}

/// Checks the encoding of the part that the signature does not cover, where x509-parser ignores some errors.
fn has_well_formed_signature(fields: &X509Certificate<'_>) -> bool {
    let signed = fields.tbs_certificate.as_ref();
    let signature = tagged(BIT_STRING, &[&[0], &fields.signature_value.data]);
    let Some(rest) = contents(fields.as_raw()).and_then(|all| all.strip_prefix(signed)) else { return false };
    let Some(algorithm) = rest.strip_suffix(&*signature).and_then(contents) else { return false };
    algorithm.starts_with(&[OBJECT_IDENTIFIER])
}

/// Whether a certificate may issue others when it is in a trust store.
fn is_authority(fields: &X509Certificate<'_>) -> bool {
    if fields.version() == X509Version::V1 {
        return name::canonical(fields.subject()) == name::canonical(fields.issuer());
    }
    fields.is_ca() && fields.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
}

fn extension<'a>(fields: &'a X509Certificate<'_>, oid: &str) -> Option<&'a X509Extension<'a>> {
    fields.extensions().iter().find(|extension| dotted(&extension.oid) == oid)
}

/// Checks that the extensions are understood and allow the role.
fn check_extensions(fields: &X509Certificate<'_>, role: Role) -> Result<(), CertificateError> {
    let allow = |is_allowed: bool| if is_allowed { Ok(()) } else { Err(CertificateError::InvalidPurpose) };
    let mut seen = HashSet::new();
    for extension in fields.extensions() {
        if !seen.insert(extension.oid.as_bytes()) {
            return Err(CertificateError::BadEncoding);
        }

        match (extension.parsed_extension(), role) {
            (ParsedExtension::KeyUsage(usage), Role::Issuer) => allow(usage.key_cert_sign())?,
            (ParsedExtension::KeyUsage(usage), _) => allow(usage.digital_signature())?,
            (ParsedExtension::ExtendedKeyUsage(usage), Role::Client) => allow(usage.any || usage.client_auth)?,
            (ParsedExtension::ExtendedKeyUsage(usage), Role::Server) => allow(usage.any || usage.server_auth)?,
            (ParsedExtension::ExtendedKeyUsage(_), Role::Issuer) => {}
            (ParsedExtension::NSCertType(kind), Role::Client) if !extension.critical => allow(kind.ssl_client())?,
            (ParsedExtension::NSCertType(kind), Role::Server) if !extension.critical => allow(kind.ssl_server())?,
            (ParsedExtension::NSCertType(_), Role::Issuer) if !extension.critical => {}

            // Unless an explicit policy is required, policies cannot invalidate a path.
            (ParsedExtension::PolicyConstraints(constraints), _) if constraints.require_explicit_policy.is_some() => {
                return Err(Refusal::ExplicitPolicyRequired.into());
            }
            (ParsedExtension::PolicyConstraints(_) | ParsedExtension::InhibitAnyPolicy(_), _) => {}
            (ParsedExtension::CertificatePolicies(all), _) if all.iter().all(|it| it.policy_qualifiers.is_none()) => {}
            (ParsedExtension::PolicyMappings(mapped), _) => {
                let mut all =
                    mapped.mappings.iter().flat_map(|it| [&it.issuer_domain_policy, &it.subject_domain_policy]);
                if all.any(|policy| dotted(policy) == ANY_POLICY) {
                    return Err(Refusal::InvalidPolicyMapping.into());
                }
            }

            // These are in the copy.
            (
                ParsedExtension::BasicConstraints(_)
                | ParsedExtension::SubjectAlternativeName(_)
                | ParsedExtension::NameConstraints(_),
                _,
            ) => {}

            _ if extension.critical => return Err(CertificateError::UnhandledCriticalExtension),
            // A restriction that cannot be read must not be skipped.
            _ => {
                if let KEY_USAGE | EXTENDED_KEY_USAGE | NETSCAPE_TYPE | POLICY_CONSTRAINTS | ALTERNATIVE_NAMES
                | NAME_CONSTRAINTS = dotted(&extension.oid).as_str()
                {
                    return Err(CertificateError::BadEncoding);
                }
            }
        }
    }
    Ok(())
}

/// Returns the parts of the subject that name constraints apply to, encoded as alternative names.
fn implied_names(fields: &X509Certificate<'_>, role: Role) -> Vec<u8> {
    const EMAIL: u8 = 0x81;
    const DNS: u8 = 0x82;
    const ADDRESS: u8 = 0x87;

    let names = alternative_names(fields);
    let mut implied = Vec::new();
    if names.is_empty() {
        implied.extend(fields.subject().iter_email().flat_map(|email| tagged(EMAIL, &[email.as_slice()])));
    }

    let Some(common_name) = name::common_name(fields.subject()) else { return implied };
    let is_label = |label: &str| {
        label.starts_with(|it: char| it.is_ascii_alphanumeric())
            && label.chars().all(|it| it.is_ascii_alphanumeric() || it == '-')
    };
    let may_match_host =
        role == Role::Server && (common_name.contains('*') || DnsName::try_from(&*common_name).is_ok());
    let is_dns_name = may_match_host || common_name.split('.').all(is_label);
    match common_name.parse() {
        Ok(_) if names.iter().any(|name| matches!(name, GeneralName::IPAddress(_))) => {}
        Ok(IpAddr::V4(address)) => implied.extend(tagged(ADDRESS, &[&address.octets()])),
        Ok(IpAddr::V6(address)) => implied.extend(tagged(ADDRESS, &[&address.octets()])),
        Err(_) if is_dns_name && !has_dns_name(fields) => implied.extend(tagged(DNS, &[common_name.as_bytes()])),
        Err(_) => {}
    }
    implied
}

/// Encodes the normalized copy of a certificate.
fn copy(fields: &X509Certificate<'_>, index: u8, role: Role, implied_names: &[u8]) -> Option<Vec<u8>> {
    let mut extensions = Vec::new();
    let mut add = |oid: &str, value: &[u8]| {
        let oid = pkcs8::ObjectIdentifier::new(oid).expect("the identifier is valid");
        let parts = [tagged(OBJECT_IDENTIFIER, &[oid.as_bytes()]), tagged(OCTET_STRING, &[value])];
        extensions.extend(tagged(SEQUENCE, &[&parts.concat()]));
    };

    let names = extension(fields, ALTERNATIVE_NAMES).map_or(Some(&[][..]), |names| contents(names.value))?;
    if !names.is_empty() || !implied_names.is_empty() {
        add(ALTERNATIVE_NAMES, &tagged(SEQUENCE, &[names, implied_names]));
    }
    if role == Role::Issuer
        && fields.version() == X509Version::V3
        && let Ok(Some(constraints)) = fields.basic_constraints()
        && constraints.value.ca
    {
        let length = constraints.value.path_len_constraint.unwrap_or(u32::MAX).min(CHAIN_LENGTH_MAX as u32) as u8;
        let parts = [tagged(BOOLEAN, &[&[0xff]]), tagged(INTEGER, &[&[length]])];
        add(BASIC_CONSTRAINTS, &tagged(SEQUENCE, &[&parts.concat()]));
    }
    if let Some(constraints) = extension(fields, NAME_CONSTRAINTS) {
        add(NAME_CONSTRAINTS, constraints.value);
    }

    let time =
        |time| GeneralizedTime::from_unix_duration(Duration::from_secs(unix_time(time).as_secs())).ok()?.to_der().ok();
    let algorithm = tagged(SEQUENCE, &[PLACEHOLDER]);
    let signed = [
        // Version 3.
        tagged(0xa0, &[&tagged(INTEGER, &[&[2]])]),
        tagged(INTEGER, &[&[index]]),
        algorithm.clone(),
        tagged(SEQUENCE, &[&name::canonical(fields.issuer())]),
        tagged(SEQUENCE, &[&time(fields.validity().not_before)?, &time(fields.validity().not_after)?]),
        tagged(SEQUENCE, &[&name::canonical(fields.subject())]),
        tagged(SEQUENCE, &[&copy_key(fields)]),
        tagged(0xa3, &[&tagged(SEQUENCE, &[&extensions])]),
    ];
    Some(tagged(SEQUENCE, &[&tagged(SEQUENCE, &[&signed.concat()]), &algorithm, &tagged(BIT_STRING, &[&[0, index]])]))
}

/// Returns the contents of a copy's SubjectPublicKeyInfo.
fn copy_key(fields: &X509Certificate<'_>) -> Vec<u8> {
    [tagged(SEQUENCE, &[PLACEHOLDER]), tagged(BIT_STRING, &[&[0], fields.public_key().raw])].concat()
}

/// The signature algorithm of the copies of a chain.
#[derive(Debug)]
struct Originals<'a>(&'a [X509Certificate<'a>]);

impl SignatureVerificationAlgorithm for Originals<'_> {
    fn verify_signature(&self, issuer_key: &[u8], _copy: &[u8], index: &[u8]) -> Result<(), InvalidSignature> {
        let original = &self.0[usize::from(index[0])];
        let (_, key) = SubjectPublicKeyInfo::from_der(issuer_key).map_err(|_| InvalidSignature)?;
        let key = PublicKey::from_x509(&key).ok_or(InvalidSignature)?;
        let algorithm = Algorithm::from_x509(&original.signature_algorithm).ok_or(InvalidSignature)?;
        let is_valid = key.verify(algorithm, original.tbs_certificate.as_ref(), &original.signature_value.data);
        if is_valid { Ok(()) } else { Err(InvalidSignature) }
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        AlgorithmIdentifier::from_slice(PLACEHOLDER)
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        AlgorithmIdentifier::from_slice(PLACEHOLDER)
    }
}

/// Converts an error. Its variant selects the alert that the peer receives.
fn convert(error: webpki::Error) -> CertificateError {
    match error {
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer,
        webpki::Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        webpki::Error::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        webpki::Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        webpki::Error::InvalidCertValidity => CertificateError::Expired,
        error => CertificateError::Other(OtherError(Arc::new(error))),
    }
}
