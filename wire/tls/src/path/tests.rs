//! Compares the verdicts on ordinary chains with those of webpki, which gets the originals and its own algorithms.

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    Issuer, KeyPair, NameConstraints, SignatureAlgorithm, date_time_ymd,
};

use super::*;

/// A day in 2027.
const NOW: Duration = Duration::from_secs(1_800_000_000);

// The positions in a chain. Each certificate is issued by the next one.
const LEAF: usize = 0;
const LOWER: usize = 1;
const UPPER: usize = 2;
const ROOT: usize = 3;

static ALGORITHMS: [&SignatureAlgorithm; 3] =
    [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519];

/// Returns the fields of a valid chain.
fn fields() -> [CertificateParams; 4] {
    let mut chain = ["The leaf", "Lower CA", "Upper CA", "Root CA"].map(|name| {
        let mut fields = CertificateParams::default();
        fields.distinguished_name.push(DnType::CommonName, name);
        fields.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        fields
    });
    chain[LEAF].is_ca = IsCa::ExplicitNoCa;
    chain[LEAF].subject_alt_names.push(rcgen::SanType::DnsName("broker.example.com".try_into().unwrap()));
    chain
}

/// Signs a chain with new keys.
fn sign(fields: &[CertificateParams; 4], algorithm: &'static SignatureAlgorithm) -> [CertificateDer<'static>; 4] {
    let keys = [(); 4].map(|()| KeyPair::generate_for(algorithm).unwrap());
    std::array::from_fn(|at| {
        let above = ROOT.min(at + 1);
        let issuer = Issuer::from_params(&fields[above], &keys[above]);
        fields[at].signed_by(&keys[at], &issuer).unwrap().into()
    })
}

/// Returns whether a chain that ends with its trusted root is valid. Panics if webpki disagrees.
#[track_caller]
fn verdict(role: Role, chain: &[CertificateDer<'_>]) -> bool {
    let [leaf, intermediates @ .., root] = chain else { panic!("a chain has a leaf and a root") };
    let now = UnixTime::since_unix_epoch(NOW);
    let trust = Trust::new(vec![Certificate::parse(root).unwrap()], RevocationLists::default(), false);
    let ours = trust.verify(role, leaf, intermediates, now);

    #[allow(deprecated, reason = "the broker uses ring throughout")]
    let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms.all;
    let anchors = [webpki::anchor_from_trusted_cert(root).unwrap()];
    let usage = if role == Role::Server { KeyUsage::server_auth() } else { KeyUsage::client_auth() };
    let theirs = EndEntityCert::try_from(leaf)
        .and_then(|leaf| leaf.verify_for_usage(algorithms, &anchors, intermediates, now, usage, None, None).map(drop));

    assert_eq!(ours.is_ok(), theirs.is_ok(), "{role:?}: {ours:?}, but webpki returns {theirs:?}");
    ours.is_ok()
}

/// Checks the verdict on a chain whose certificate at position `at` has a `change`.
#[track_caller]
fn check(at: usize, is_valid: bool, change: impl FnOnce(&mut CertificateParams)) {
    let mut fields = fields();
    change(&mut fields[at]);
    for algorithm in ALGORITHMS {
        let chain = sign(&fields, algorithm);
        for role in [Role::Client, Role::Server] {
            assert_eq!(verdict(role, &chain), is_valid, "position {at}, {algorithm:?}, {role:?}");
        }
    }
}

#[test]
fn validity_periods() {
    for at in LEAF..=ROOT {
        check(at, true, |it| it.not_after = date_time_ymd(2028, 1, 1));
        check(at, at == ROOT, |it| it.not_after = date_time_ymd(2026, 1, 1));
        check(at, at == ROOT, |it| it.not_before = date_time_ymd(2028, 1, 1));
    }
}

#[test]
fn basic_constraints() {
    for at in [LOWER, UPPER] {
        check(at, false, |it| it.is_ca = IsCa::NoCa);
        check(at, false, |it| it.is_ca = IsCa::ExplicitNoCa);
        check(at, at == LOWER, |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)));
        check(at, true, |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(1)));
    }
}

#[test]
fn name_constraints() {
    for at in LOWER..=ROOT {
        for (domain, has_leaf) in [("example.com", true), ("example.org", false)] {
            let subtrees = vec![GeneralSubtree::DnsName(domain.to_owned())];
            let permitted = NameConstraints { permitted_subtrees: subtrees.clone(), excluded_subtrees: Vec::new() };
            let excluded = NameConstraints { permitted_subtrees: Vec::new(), excluded_subtrees: subtrees };
            check(at, has_leaf, |it| it.name_constraints = Some(permitted));
            check(at, !has_leaf, |it| it.name_constraints = Some(excluded));
        }
    }
}

#[test]
fn unknown_extensions() {
    for at in LEAF..ROOT {
        for is_critical in [false, true] {
            let mut extension = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
            extension.set_criticality(is_critical);
            check(at, !is_critical, |it| it.custom_extensions.push(extension));
        }
    }
}

#[test]
fn purposes() {
    for (purpose, expected) in [
        (ExtendedKeyUsagePurpose::ClientAuth, [true, false]),
        (ExtendedKeyUsagePurpose::ServerAuth, [false, true]),
        (ExtendedKeyUsagePurpose::CodeSigning, [false, false]),
    ] {
        let mut fields = fields();
        fields[LEAF].extended_key_usages.push(purpose);
        let chain = sign(&fields, ALGORITHMS[0]);
        assert_eq!([Role::Client, Role::Server].map(|role| verdict(role, &chain)), expected);
    }
}

#[test]
fn missing_reordered_and_forged_certificates() {
    for algorithm in ALGORITHMS {
        let chain = sign(&fields(), algorithm);
        let forged = sign(&fields(), algorithm);
        let select = |positions: &[usize]| positions.iter().map(|at| chain[*at].clone()).collect::<Vec<_>>();
        assert!(verdict(Role::Client, &select(&[LEAF, LOWER])));
        assert!(verdict(Role::Client, &select(&[LEAF, ROOT, UPPER, LOWER, ROOT])));
        assert!(!verdict(Role::Client, &select(&[LEAF, LOWER, ROOT])));
        assert!(!verdict(Role::Client, &select(&[LEAF, UPPER, ROOT])));

        // A forged certificate has the same names. It must not pass on the signature of the real one beside it.
        for at in LEAF..=ROOT {
            let mut mixed = chain.to_vec();
            mixed[at] = forged[at].clone();
            assert!(!verdict(Role::Client, &mixed), "position {at}");

            mixed.insert(ROOT, chain[at].clone());
            assert_eq!(verdict(Role::Client, &mixed), at == LOWER || at == UPPER, "position {at}");
        }
    }
}

/// The copies omit some fields, which the signature must still cover.
#[test]
fn every_changed_byte_is_refused() {
    let chain = sign(&fields(), &rcgen::PKCS_ED25519);
    for at in LEAF..ROOT {
        for position in 0..chain[at].len() {
            let mut bytes = chain[at].to_vec();
            bytes[position] ^= 1;
            let mut changed = chain.clone();
            changed[at] = bytes.into();
            assert!(!verdict(Role::Client, &changed), "byte {position} at position {at}");
        }
    }
}
