"""Forms of certificates, with Kafka's verdict on each. See suites/credentials.rs.

usage: certificate_forms.py write                            write the certificates and trusted.pem to the working directory
       certificate_forms.py check SET PORT corelog|kafka     present each client certificate of a set, with TLS 1.2 and 1.3
"""

import itertools
import json
import pathlib
import socket
import ssl
import struct
import sys
import time

from signing import ACCEPTED, REFUSED, UNSUPPORTED, der, integer, key, oid, pem, report, sequence

DAY = 86400
UTF8, PRINTABLE, TELETEX, IA5, BMP = 0x0c, 0x13, 0x14, 0x16, 0x1e
NULL = der(5)
CLIENT, SERVER, ANY_PURPOSE = "1.3.6.1.5.5.7.3.2", "1.3.6.1.5.5.7.3.1", "2.5.29.37.0"
SIGNATURE, ENCIPHERMENT, AGREEMENT, CERTIFICATE_SIGNING = 0, 2, 4, 5
UUID_OID = "2.25.329800735698586629295641978511506172918"
# By digest: its identifier, and those of RSA and ECDSA signatures with it.
DIGESTS = {
    "md5": (None, "1.2.840.113549.1.1.4", None),
    "sha1": ("1.3.14.3.2.26", "1.2.840.113549.1.1.5", "1.2.840.10045.4.1"),
    "sha224": ("2.16.840.1.101.3.4.2.4", "1.2.840.113549.1.1.14", "1.2.840.10045.4.3.1"),
    "sha256": ("2.16.840.1.101.3.4.2.1", "1.2.840.113549.1.1.11", "1.2.840.10045.4.3.2"),
    "sha384": ("2.16.840.1.101.3.4.2.2", "1.2.840.113549.1.1.12", "1.2.840.10045.4.3.3"),
    "sha512": ("2.16.840.1.101.3.4.2.3", "1.2.840.113549.1.1.13", "1.2.840.10045.4.3.4"),
    "sha3-256": (None, "2.16.840.1.101.3.4.3.14", None),
}
numbers = itertools.count(1)
trusted = []
cases = {"clients": [], "revocation": []}


def name(common, tag=UTF8, extra=()):
    value = common.encode("utf-16-be" if tag == BMP else "utf-8")
    return sequence(*(der(0x31, sequence(oid(kind), text)) for kind, text in (*extra, ("2.5.4.3", der(tag, value)))))


def moment(days):
    return der(0x17, time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() + days * DAY)).encode())


def extension(identifier, value, critical=False):
    return sequence(oid(identifier), der(1, b"\xff") if critical else b"", der(4, value))


def bits(*positions):
    return der(3, bytes([7 - max(positions), sum(0x80 >> it for it in positions)]))


def authority(length=None, critical=True):
    return extension("2.5.29.19", sequence(der(1, b"\xff"), b"" if length is None else integer(length)), critical)


def usage(*positions):
    return extension("2.5.29.15", bits(*positions), True)


def purposes(*identifiers, critical=False):
    return extension("2.5.29.37", sequence(*map(oid, identifiers)), critical)


def names(*entries, critical=False):
    return extension("2.5.29.17", sequence(*entries), critical)


def policies(critical, qualifier=False):
    qualifiers = sequence(sequence(oid("1.3.6.1.5.5.7.2.1"), der(IA5, b"http://example.test"))) if qualifier else b""
    return extension("2.5.29.32", sequence(sequence(oid("1.3.6.1.4.1.32473.1"), qualifiers)), critical)


def constraints(permitted=None, excluded=None):
    subtrees = (der(tag, sequence(base)) for tag, base in ((0xa0, permitted), (0xa1, excluded)) if base)
    return extension("2.5.29.30", sequence(*subtrees), True)


def dns(text):
    return der(0x82, text.encode())


def email(text):
    return der(0x81, text.encode())


def uri(text):
    return der(0x86, text.encode())


def address(*octets):
    return der(0x87, bytes(octets))


NO_AUTHORITY = extension("2.5.29.19", sequence())


def signed(fields, signer, digest="sha256", salt=None, parameters=NULL, corrupt=False):
    """Returns a certificate or revocation list. `fields` makes its contents from the signature algorithm."""
    if salt is not None:
        hashing = sequence(oid(DIGESTS[digest][0]), NULL)
        mask = sequence(oid("1.2.840.113549.1.1.8"), hashing)
        algorithm = sequence(oid("1.2.840.113549.1.1.10"), sequence(der(0xa0, hashing), der(0xa1, mask), der(0xa2, integer(salt))))
    elif signer.family == "RSA":
        algorithm = sequence(oid(DIGESTS[digest][1]), parameters)
    else:
        algorithm = sequence(oid({"Ed25519": "1.3.101.112", "Ed448": "1.3.101.113"}.get(signer.kind) or DIGESTS[digest][2]))
    contents = sequence(*fields(algorithm))
    signature = signer.sign(contents + b"x" * corrupt, digest, salt)
    return sequence(contents, algorithm, der(3, b"\0", signature))


class Certificate:
    """A certificate, self-signed unless it has an issuer. With `extensions=None` it has version 1."""

    def __init__(self, issuer, extensions, kind="P-256", subject=None, owner=None, issuer_name=None, serial=None,
                 start=None, end=None, unique_ids=b"", **signing):
        number = next(numbers)
        self.issuer = issuer
        self.depth = issuer.depth + 1 if issuer else 0
        self.key = key(kind, owner or f"level{self.depth}")
        self.subject = subject or name(f"holder {number}")
        self.serial = integer(number if serial is None else serial)
        version = b"" if extensions is None else der(0xa0, integer(2))
        validity = sequence(start or moment(-2), end or moment(30))
        last = unique_ids + (der(0xa3, sequence(*extensions)) if extensions else b"")
        issuer_name = issuer_name or (issuer or self).subject
        fields = lambda algorithm: (version, self.serial, algorithm, issuer_name, validity, self.subject, self.key.info, last)
        self.pem = pem("CERTIFICATE", signed(fields, (issuer or self).key, **signing))

    def chain(self):
        """Returns the certificate and its issuers, without the root."""
        return [self] + (self.issuer.chain() if self.issuer and self.issuer.issuer else [])

    def write(self, path, chain=None):
        pathlib.Path(path).write_text(self.key.path.read_text() + "".join(it.pem for it in chain or self.chain()))


def trust(certificate):
    trusted.append(certificate)
    return certificate


def root(*extensions, **options):
    return trust(Certificate(None, [authority(), *extensions], **options))


def middle(issuer, *extensions, **options):
    return Certificate(issuer, [authority(), *extensions], **options)


def leaf(issuer, *extensions, **options):
    return Certificate(issuer, [NO_AUTHORITY, *extensions], **options)


def case(verdict, label, certificate, chain=None, group="clients"):
    """`verdict` is a list if it differs between TLS 1.2 and 1.3."""
    path = f"client-{next(numbers)}.pem"
    certificate.write(path, chain)
    cases[group].append((label, verdict if isinstance(verdict, list) else [verdict] * 2, path))


def algorithms(ca):
    for verdict, kinds in (
        (ACCEPTED, "P-256 P-384 P-521 Ed25519 RSA-1024 RSA-2047 RSA-2048 RSA-2048-3 RSA-3072 RSA-4096 RSA-8192"),
        (REFUSED, "RSA-768 P-224 secp256k1 brainpoolP256r1"),
    ):
        for kind in kinds.split():
            case(verdict, f"{kind} key", leaf(ca, kind=kind))
            issuer = middle(ca, kind=kind)
            case(verdict, f"issuer with a {kind} key", leaf(issuer))
            case(REFUSED, f"issuer with a {kind} key, wrong signature", leaf(issuer, corrupt=True))

    case([UNSUPPORTED, ACCEPTED], "key for PSS only", leaf(ca, kind="PSS-2048"))
    issuer = middle(ca, kind="PSS-2048")
    case(ACCEPTED, "issuer with a key for PSS only", leaf(issuer, salt=32))
    case(REFUSED, "issuer with a key for PSS only, wrong signature", leaf(issuer, salt=32, corrupt=True))
    case(UNSUPPORTED, "issuer with an Ed448 key", leaf(middle(ca, kind="Ed448")))

    for kind in ("P-256", "P-384", "P-521", "RSA-2048"):
        issuer = root(kind=kind)
        for digest in ("sha1", "sha256", "sha384", "sha512"):
            case(ACCEPTED, f"signed by {kind} with {digest}", leaf(issuer, digest=digest))
            case(REFUSED, f"signed by {kind} with {digest}, wrong signature", leaf(issuer, digest=digest, corrupt=True))

    rsa = root(kind="RSA-2048")
    case(REFUSED, "signed with md5", leaf(rsa, digest="md5"))
    case([UNSUPPORTED, REFUSED], "signed with sha224", leaf(rsa, digest="sha224"))
    case(REFUSED, "signed with sha3-256", leaf(rsa, digest="sha3-256"))
    case(ACCEPTED, "RSA signature algorithm without parameters", leaf(rsa, parameters=b""))
    for digest, salt in (("sha256", 32), ("sha384", 48), ("sha512", 64), ("sha256", 222), ("sha256", 0), ("sha512", 32)):
        case(ACCEPTED, f"PSS with {digest} and a salt of {salt}", leaf(rsa, digest=digest, salt=salt))
        case(REFUSED, f"PSS with {digest} and a salt of {salt}, wrong signature", leaf(rsa, digest=digest, salt=salt, corrupt=True))
    case(ACCEPTED, "root that is self-signed with md5", leaf(root(kind="RSA-2048", digest="md5")))
    case(REFUSED, "root with a RSA-768 key", leaf(root(kind="RSA-768")))


def fields(ca):
    case(ACCEPTED, "version 1", Certificate(ca, None))
    case(ACCEPTED, "version 1 below an intermediate", Certificate(middle(ca), None))
    case(ACCEPTED, "version 3 without extensions", Certificate(ca, []))
    case(ACCEPTED, "marked as an authority, as by openssl req -x509", middle(ca))
    case(ACCEPTED, "marked as an authority, below a path length of 0", middle(Certificate(ca, [authority(0)])))
    for label, serial in (("0", 0), ("negative", -5), ("of 32 bytes", 1 << 250)):
        case(ACCEPTED, f"serial number {label}", leaf(ca, serial=serial))
    case(ACCEPTED, "valid from 1950 to 9999", leaf(ca, start=der(0x17, b"500101000000Z"), end=der(0x18, b"99991231235959Z")))
    case(ACCEPTED, "generalized time before 2050", leaf(ca, start=der(0x18, b"20000101000000Z")))
    case(REFUSED, "expired", leaf(ca, end=moment(-1)))
    case(REFUSED, "not valid yet", leaf(ca, start=moment(1)))
    case(REFUSED, "expired version 1", Certificate(ca, None, end=moment(-1)))
    case(ACCEPTED, "unique identifiers", leaf(ca, unique_ids=der(0x81, b"\0a") + der(0x82, b"\0b")))
    for label, tag in (("printable", PRINTABLE), ("Teletex", TELETEX), ("BMP", BMP), ("IA5", IA5)):
        case(ACCEPTED, f"{label} subject", leaf(ca, subject=name("someone", tag)))
    case(ACCEPTED, "subject with a private attribute", leaf(ca, subject=name("a", extra=[(UUID_OID, der(UTF8, b"b"))])))
    case(ACCEPTED, "no subject, critical alternative name", leaf(ca, names(uri("spiffe://a/b"), critical=True), subject=sequence()))
    case(REFUSED, "no subject, non-critical alternative name", leaf(ca, names(uri("spiffe://a/b")), subject=sequence()))
    case(REFUSED, "no subject, no alternative name", leaf(ca, subject=sequence()))


def leaf_extensions(ca):
    netscape = lambda *positions, critical=False: extension("2.16.840.1.113730.1.1", bits(*positions), critical)
    principal = der(0xa0, oid("1.3.6.1.4.1.311.20.2.3"), der(0xa0, der(UTF8, b"a@example.test")))
    point = sequence(sequence(der(0xa0, der(0xa0, uri("http://example.test/crl")))))
    for verdict, label, *extensions in (
        (ACCEPTED, "key usage: signature", usage(SIGNATURE)),
        (REFUSED, "key usage: encipherment", usage(ENCIPHERMENT)),
        (REFUSED, "key usage: agreement", usage(AGREEMENT)),
        (REFUSED, "key usage: certificate signing", usage(CERTIFICATE_SIGNING)),
        (REFUSED, "non-critical key usage: encipherment", extension("2.5.29.15", bits(ENCIPHERMENT))),
        (ACCEPTED, "purpose: client", purposes(CLIENT)),
        (ACCEPTED, "critical purposes: server, client", purposes(SERVER, CLIENT, critical=True)),
        (ACCEPTED, "purpose: any", purposes(ANY_PURPOSE)),
        (ACCEPTED, "purposes: private, client", purposes(UUID_OID, CLIENT)),
        (REFUSED, "purpose: server", purposes(SERVER)),
        (REFUSED, "purpose: private", purposes(UUID_OID)),
        (ACCEPTED, "Netscape type: client", netscape(0)),
        (REFUSED, "Netscape type: server", netscape(1)),
        (REFUSED, "critical Netscape type: client", netscape(0, critical=True)),
        (ACCEPTED, "private extension", extension(UUID_OID, NULL)),
        (REFUSED, "critical private extension", extension(UUID_OID, NULL, True)),
        (REFUSED, "critical key identifier", extension("2.5.29.14", der(4, b"id"), True)),
        (ACCEPTED, "distribution point", extension("2.5.29.31", point)),
        (REFUSED, "critical distribution point", extension("2.5.29.31", point, True)),
        (REFUSED, "repeated extension", extension(UUID_OID, NULL), extension(UUID_OID, NULL)),
        (ACCEPTED, "policy with a qualifier", policies(False, qualifier=True)),
        (ACCEPTED, "critical policy", policies(True)),
        (REFUSED, "critical policy with a qualifier", policies(True, qualifier=True)),
        (ACCEPTED, "alternative names of every kind",
         names(dns("a.test"), email("a@b.test"), uri("spiffe://a/b"), address(10, 0, 0, 1), principal, der(0xa4, name("c")))),
        (ACCEPTED, "alternative name that is no host name", names(dns("my service_1"))),
        (ACCEPTED, "1,000 alternative names", names(*(dns(f"host-{it}.example.test") for it in range(1000)))),
    ):
        case(verdict, label, leaf(ca, *extensions))


def chains(ca):
    def below(count):
        issuer = ca
        for _ in range(count):
            issuer = middle(issuer)
        return leaf(issuer)

    for verdict, count in ((ACCEPTED, 1), (ACCEPTED, 6), (UNSUPPORTED, 7), (REFUSED, 10)):
        case(verdict, f"{count} intermediates", below(count))
    end, second, first = below(2).chain()
    case(ACCEPTED, "chain with its root", end, [end, second, first, ca])
    case(ACCEPTED, "chain out of order", end, [end, first, second])
    case(ACCEPTED, "chain with an unrelated certificate", end, [end, second, first, Certificate(None, None)])
    case(REFUSED, "chain without an intermediate", end, [end, second])
    stranger = Certificate(None, [authority()], owner="stranger")
    end = leaf(stranger)
    case(REFUSED, "unknown root", end, [end, stranger])
    impostor = Certificate(None, [authority()], owner="stranger", subject=ca.subject)
    end = leaf(impostor)
    case(REFUSED, "root with a trusted name and another key", end, [end, impostor])

    case(REFUSED, "issuer that is no authority", leaf(leaf(ca)))
    case(REFUSED, "issuer without basic constraints", leaf(Certificate(ca, [usage(CERTIFICATE_SIGNING)])))
    case(REFUSED, "issuer of version 1", leaf(Certificate(ca, None)))
    case(ACCEPTED, "issuer with non-critical basic constraints", leaf(Certificate(ca, [authority(critical=False)])))
    case(REFUSED, "expired issuer", leaf(middle(ca, end=moment(-1))))
    case(REFUSED, "issuer with a wrong signature", leaf(middle(ca, corrupt=True)))
    case(REFUSED, "path length exceeded", leaf(middle(Certificate(ca, [authority(0)]))))
    case(ACCEPTED, "path length of 1,000", leaf(middle(Certificate(ca, [authority(1000)]))))
    policy_constraints = lambda tag, critical=True: extension("2.5.29.36", sequence(der(tag, b"\0")), critical)
    mapping = lambda target: extension("2.5.29.33", sequence(sequence(oid("1.3.6.1.4.1.32473.1"), oid(target))), True)
    for verdict, label, *extensions in (
        (ACCEPTED, "key usage: certificate signing", usage(CERTIFICATE_SIGNING)),
        (REFUSED, "key usage: signature", usage(SIGNATURE)),
        (ACCEPTED, "purpose: server", purposes(SERVER)),
        (ACCEPTED, "critical purpose: any", purposes(ANY_PURPOSE, critical=True)),
        (REFUSED, "a critical private extension", extension(UUID_OID, NULL, True)),
        (ACCEPTED, "a critical policy", policies(True)),
        (ACCEPTED, "a policy mapping", policies(False), mapping("1.3.6.1.4.1.32473.2")),
        (REFUSED, "a mapping to any policy", policies(False), mapping("2.5.29.32.0")),
        (ACCEPTED, "any policy inhibited", extension("2.5.29.54", integer(0), True)),
        (ACCEPTED, "policy mapping inhibited", policy_constraints(0x81)),
        (REFUSED, "an explicit policy required and absent", policy_constraints(0x80)),
        (REFUSED, "an explicit policy required and absent, non-critical", policy_constraints(0x80, False)),
    ):
        case(verdict, f"issuer with {label}", leaf(middle(ca, *extensions)))
    issuer = middle(ca, policies(False), policy_constraints(0x80))
    case(UNSUPPORTED, "issuer with an explicit policy required and present", leaf(issuer, policies(False)))

    issuer = middle(ca, subject=name("Issuing CA"))
    for verdict, label, spelling in (
        (ACCEPTED, "as a printable string", name("Issuing CA", PRINTABLE)),
        (ACCEPTED, "in another case and spacing", name(" issuing  ca")),
        (REFUSED, "as a BMP string", name("Issuing CA", BMP)),
        (REFUSED, "without its space", name("IssuingCA")),
    ):
        case(verdict, f"issuer's name {label}", leaf(issuer, issuer_name=spelling))


def name_constraints(ca):
    within = middle(ca, constraints(permitted=dns("example.test")))
    case(ACCEPTED, "permitted DNS name", leaf(within, names(dns("a.example.test"))))
    case(REFUSED, "DNS name that is not permitted", leaf(within, names(dns("a.other.test"))))
    case(ACCEPTED, "permitted common name", leaf(within, subject=name("a.example.test")))
    case(REFUSED, "common name that is not permitted", leaf(within, subject=name("alice")))
    case(ACCEPTED, "constrained common name that is no host name", leaf(within, subject=name("Alice Smith")))
    case(ACCEPTED, "any common name beside a permitted DNS name", leaf(within, names(dns("example.test")), subject=name("alice")))
    case(REFUSED, "version 1 with a common name that is not permitted", Certificate(within, None, subject=name("alice")))
    case(REFUSED, "authority with a DNS name that is not permitted", middle(within, names(dns("other.test"))))
    outside = middle(ca, constraints(excluded=dns("example.test")))
    case(ACCEPTED, "DNS name that is not excluded", leaf(outside, names(dns("a.other.test"))))
    case(REFUSED, "excluded DNS name", leaf(outside, names(dns("a.example.test"))))
    network = middle(ca, constraints(permitted=address(10, 0, 0, 0, 255, 0, 0, 0)))
    case(ACCEPTED, "permitted address", leaf(network, names(address(10, 1, 2, 3))))
    case(REFUSED, "address that is not permitted", leaf(network, names(address(11, 1, 2, 3))))
    case(REFUSED, "common name with an address that is not permitted", leaf(network, subject=name("11.1.2.3")))

    mail = middle(ca, constraints(permitted=email("example.test")))
    case(ACCEPTED, "email constraint, no email address", leaf(mail))
    case(UNSUPPORTED, "permitted email address", leaf(mail, names(email("a@example.test"))))
    case(REFUSED, "email address that is not permitted", leaf(mail, names(email("a@other.test"))))
    subject = name("a b", extra=[("1.2.840.113549.1.9.1", der(IA5, b"a@other.test"))])
    case(REFUSED, "subject with an email address that is not permitted", leaf(mail, subject=subject))
    domain = middle(ca, constraints(permitted=uri("example.test")))
    case(UNSUPPORTED, "permitted URI", leaf(domain, names(uri("spiffe://example.test/a"))))
    case(REFUSED, "URI that is not permitted", leaf(domain, names(uri("spiffe://other.test/a"))))
    company = ("2.5.4.10", der(UTF8, b"Example"))
    directory = middle(ca, constraints(permitted=der(0xa4, sequence(der(0x31, sequence(oid(company[0]), company[1]))))))
    case(UNSUPPORTED, "permitted subject", leaf(directory, subject=name("a", extra=[company])))
    case(REFUSED, "subject that is not permitted", leaf(directory))
    constrained = root(constraints(permitted=dns("example.test")))
    case(ACCEPTED, "common name below a constrained root", leaf(constrained, subject=name("alice")))
    case(UNSUPPORTED, "DNS name that the root does not permit", leaf(constrained, names(dns("a.test"))))


def trust_stores(ca):
    case(ACCEPTED, "root of version 1", leaf(trust(Certificate(None, None))))
    case(ACCEPTED, "expired root", leaf(root(end=moment(-1))))
    case(ACCEPTED, "root with a critical private extension", leaf(root(extension(UUID_OID, NULL, True))))
    case(ACCEPTED, "root with a path length of 0 above an intermediate", leaf(middle(trust(Certificate(None, [authority(0)])))))
    case(REFUSED, "root that is no authority", leaf(trust(leaf(None))))
    case(REFUSED, "root without basic constraints", leaf(trust(Certificate(None, [usage(CERTIFICATE_SIGNING)]))))
    case(REFUSED, "root with key usage: signature", leaf(root(usage(SIGNATURE))))
    stranger = Certificate(None, [authority()], owner="stranger")
    end = leaf(trust(middle(stranger)))
    case(ACCEPTED, "trusted intermediate without its root", end, [end])
    old, new = (root(subject=name("rekeyed"), owner=owner) for owner in ("old", "new"))
    case(ACCEPTED, "first of two roots with one name", leaf(old))
    case(ACCEPTED, "second of two roots with one name", leaf(new))

    case(ACCEPTED, "trusted itself", trust(leaf(stranger)))
    case(ACCEPTED, "trusted itself, self-signed authority", root())
    case(ACCEPTED, "trusted itself, version 1", trust(Certificate(None, None)))
    case(ACCEPTED, "trusted itself, P-521", root(kind="P-521", digest="sha512"))
    case(UNSUPPORTED, "trusted itself, expired", trust(leaf(None, end=moment(-1))))
    case(ACCEPTED, "trusted itself, purpose: server", trust(leaf(None, purposes(SERVER))))
    case(ACCEPTED, "trusted itself, key usage: certificate signing", root(usage(CERTIFICATE_SIGNING)))
    case(ACCEPTED, "trusted itself, critical private extension", root(extension(UUID_OID, NULL, True)))
    case(UNSUPPORTED, "trusted itself, RSA-768", root(kind="RSA-768"))
    pinned = trust(leaf(None))
    case(REFUSED, "renewal of a trusted certificate with the same key", leaf(None, subject=pinned.subject))
    case(REFUSED, "name of a trusted certificate with another key", leaf(None, subject=pinned.subject, owner="stranger"))
    case(REFUSED, "key of a trusted certificate with another name", leaf(None))


def revocation():
    """Kafka has no setting for revocation lists, so these verdicts are those of docs/security.md."""
    lists = []

    def revoke(issuer, *certificates, version=integer(1), end=30, **signing):
        entries = sequence(*(sequence(it.serial, moment(-1)) for it in certificates)) if certificates else b""
        contents = lambda algorithm: (version, algorithm, issuer.subject, moment(-2), moment(end), entries)
        lists.append(pem("X509 CRL", signed(contents, issuer.key, **signing)))

    def check(verdict, label, certificate, chain=None):
        case(verdict, label, certificate, chain, group="revocation")

    ca = root()
    good, bad, stored = middle(ca), middle(ca), trust(middle(ca))
    revoked = {"listed": leaf(ca), "listed, version 1": Certificate(ca, None), "listed and trusted itself": trust(leaf(ca)),
               "listed, with the issuer's name in another case": leaf(ca, issuer_name=ca.subject.replace(b"holder", b"HOLDER"))}
    revoke(ca, bad, stored, *revoked.values())
    for label, certificate in revoked.items():
        check(REFUSED, label, certificate)
    later = leaf(ca)
    revoke(ca, later)
    check(REFUSED, "listed in the issuer's second list", later)
    check(ACCEPTED, "not listed", leaf(ca))
    check(ACCEPTED, "issuer without a list", leaf(good))
    check(REFUSED, "issuer listed", leaf(bad))
    end = leaf(stored)
    check(REFUSED, "issuer listed and trusted itself", end, [end])
    check(ACCEPTED, "serial number that another issuer lists", leaf(good, serial=int.from_bytes(later.serial[2:], "big")))

    for label, kind, options in (
        ("of an intermediate", "P-256", {}),
        ("of version 1", "P-256", {"version": b""}),
        ("that is overdue", "P-256", {"end": -1}),
        ("signed by P-521", "P-521", {"digest": "sha512"}),
        ("signed with PSS", "RSA-2048", {"salt": 222}),
    ):
        issuer = middle(ca, kind=kind)
        end = leaf(issuer)
        revoke(issuer, end, **options)
        check(REFUSED, f"in a list {label}", end)
        check(ACCEPTED, f"not in a list {label}", leaf(issuer))
    issuer = middle(ca)
    revoke(issuer, corrupt=True)
    check(REFUSED, "not in a list with a wrong signature", leaf(issuer))
    pathlib.Path("revoked.pem").write_text("".join(lists))


def servers(ca):
    """Writes the key stores of listeners. Each line of the file `servers` has the verdict of a client, and the name."""
    host = names(dns("localhost"))
    within = lambda domain: middle(ca, constraints(permitted=dns(domain)))
    forms = (
        (ACCEPTED, "plain", leaf(ca, host)),
        (ACCEPTED, "p521", leaf(middle(ca, kind="P-521"), host, kind="P-521", digest="sha512")),
        (ACCEPTED, "authority", middle(ca, host)),
        (ACCEPTED, "version1", Certificate(middle(ca), None, subject=name("localhost"))),
        (ACCEPTED, "permitted", leaf(within("localhost"), subject=name("localhost"))),
        (REFUSED, "notpermitted", leaf(within("example.test"), subject=name("localhost"))),
        (REFUSED, "othername", leaf(ca, names(dns("example.test")), subject=name("localhost"))),
        (REFUSED, "forclients", leaf(ca, host, purposes(CLIENT))),
        (REFUSED, "nosignature", leaf(ca, host, usage(AGREEMENT))),
    )
    for _, label, certificate in forms:
        certificate.write(f"server-{label}.pem")
    # Its intermediate expires before it does.
    issuer = middle(ca, end=moment(3))
    leaf(issuer, host, subject=forms[0][2].subject).write("renewed.pem")
    pathlib.Path("renewed-issuer.pem").write_text(issuer.pem)
    pathlib.Path("servers").write_text("".join(f"{verdict} {label}\n" for verdict, label, _ in forms))


def write():
    ca = root()
    for group in (algorithms, fields, leaf_extensions, chains, name_constraints, trust_stores, servers):
        group(ca)
    revocation()
    leaf(ca, kind="P-521").write("client-p521.pem")
    pathlib.Path("ca.pem").write_text(ca.pem)
    pathlib.Path("trusted.pem").write_text("".join(it.pem for it in trusted))
    pathlib.Path("certificates.json").write_text(json.dumps(cases))


def attempt(port, path, version):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.minimum_version = context.maximum_version = version
    context.set_ciphers("DEFAULT@SECLEVEL=0")
    context.load_cert_chain(path)
    with socket.create_connection(("127.0.0.1", port), timeout=60) as plain:
        try:
            with context.wrap_socket(plain) as connection:
                # ApiVersions.
                connection.sendall(struct.pack(">ihhih", 10, 18, 0, 7, -1))
                return ACCEPTED if connection.recv(4) else REFUSED
        except (ssl.SSLError, ConnectionError):
            return REFUSED


def check(group, port, system):
    passed = []
    for label, verdicts, path in json.loads(pathlib.Path("certificates.json").read_text())[group]:
        results = [attempt(int(port), path, version) for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)]
        passed.append(report(label, verdicts, results, system == "kafka"))
    sys.exit(not all(passed))


if __name__ == "__main__":
    {"write": write, "check": check}[sys.argv[1]](*sys.argv[2:])
