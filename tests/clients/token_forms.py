"""Forms of OAuth tokens and key sets, with Kafka's verdict on each. See suites/credentials.rs.

usage: token_forms.py write                          write the tokens and SET.jwks to the working directory
       token_forms.py check SET PORT corelog|kafka   log in with each token of a key set
       token_forms.py serve PORT KEY_STORE           serve the working directory over HTTPS; /moved/X redirects to /X
"""

import base64
import hashlib
import hmac
import http.server
import json
import pathlib
import socket
import ssl
import struct
import sys
import time

from certificate_forms import Certificate
from signing import ACCEPTED, REFUSED, UNSUPPORTED, children, key, report

# The value of a member that is left out.
ABSENT = object()
CURVE_BYTES = {"P-256": 32, "secp256k1": 32, "P-384": 48, "P-521": 66}
NOW = int(time.time())
RSA = "RSA-2048"
sets = {}
cases = {}


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def present(members):
    return {name: value for name, value in members.items() if value is not ABSENT}


def jwk(kind=RSA, owner="provider", **members):
    pair = key(kind, owner)
    if pair.family == "RSA":
        modulus, exponent = children(pair.public)
        public = {"kty": "RSA", "n": encode(modulus.lstrip(b"\0")), "e": encode(exponent)}
    elif pair.family == "EC":
        size = CURVE_BYTES[kind]
        public = {"kty": "EC", "crv": kind, "x": encode(pair.public[1:1 + size]), "y": encode(pair.public[1 + size:])}
    else:
        public = {"kty": "OKP", "crv": kind, "x": encode(pair.public)}
    return present({**public, **members})


def token(kid=RSA, kind=RSA, alg="RS256", owner="provider", header={}, edit=lambda text: text, encoding=encode, **claims):
    """Returns a token. `edit` changes the JSON text of the header and of the claims."""
    claims = {"sub": "olive", "iss": "provider", "aud": "brokers", "iat": NOW - 60, "exp": NOW + 3600, **claims}
    parts = ({"alg": alg, "kid": kid, **header}, claims)
    message = ".".join(encoding(edit(json.dumps(present(part), ensure_ascii=False)).encode()) for part in parts).encode()
    pair, bits = key(kind, owner), alg[2:5]
    if alg.startswith("HS"):
        signature = hmac.digest(pair.public, message, f"sha{bits}")
    else:
        signature = pair.sign(message, f"sha{bits}", int(bits) // 8 if alg.startswith("PS") else None)
    if pair.family == "EC":
        signature = b"".join(part.lstrip(b"\0").rjust(CURVE_BYTES[kind], b"\0") for part in children(signature))
    return f"{message.decode()}.{encoding(signature)}"


def publish(*keys, group="main"):
    sets.setdefault(group, []).extend(keys)


def case(verdict, label, text, user="olive", group="main"):
    cases.setdefault(group, []).append((label, verdict, text, user))


def algorithms():
    for verdict, kind, names in (
        (ACCEPTED, RSA, "RS256 RS384 RS512 PS256 PS384 PS512"),
        (ACCEPTED, "RSA-2048-3", "RS256"),
        (ACCEPTED, "RSA-4096", "RS512 PS512"),
        (REFUSED, "RSA-2047", "RS256"),
        (REFUSED, "RSA-1024", "RS256 PS256"),
        (ACCEPTED, "P-256", "ES256"),
        (ACCEPTED, "P-384", "ES384"),
        (ACCEPTED, "P-521", "ES512"),
        (REFUSED, "secp256k1", "ES256K"),
        (ACCEPTED, "Ed25519", "EdDSA"),
        (UNSUPPORTED, "Ed448", "EdDSA"),
    ):
        publish(jwk(kind, kid=kind))
        for alg in names.split():
            case(verdict, f"{alg} with {kind}", token(kind, kind, alg))
            case(REFUSED, f"{alg} with {kind}, signed by another key", token(kind, kind, alg, owner="stranger"))
    for kind, alg in (("P-256", "ES384"), ("P-384", "ES256"), ("P-521", "ES256"), ("P-256", "RS256"), ("Ed25519", "Ed25519")):
        case(REFUSED, f"{alg} with {kind}", token(kind, kind, alg))
    case(REFUSED, "HS256 with a public key as the secret", token(alg="HS256"))
    publish({"kty": "oct", "kid": "shared", "k": encode(key(RSA, "provider").public)})
    case(UNSUPPORTED, "HS256 with a published secret", token("shared", alg="HS256"))
    case(REFUSED, "algorithm none", token(header={"alg": "none"}).rpartition(".")[0] + ".")
    case(REFUSED, "algorithm in lower case", token(header={"alg": "rs256"}))
    case(REFUSED, "no algorithm", token(header={"alg": ABSENT}))
    case(REFUSED, "no signature", token().rpartition(".")[0] + ".")
    case(REFUSED, "four parts", token() + ".AAAA")


def headers():
    for verdict, label, header in (
        (ACCEPTED, "type at+jwt", {"typ": "at+jwt"}),
        (ACCEPTED, "private members", {"ver": 1, "tenant": {"id": [1]}}),
        (ACCEPTED, "a certificate chain of 12 KB", {"x5c": ["A" * 3000] * 4}),
        (ACCEPTED, "a key URL", {"jku": "https://example.test/keys"}),
        (REFUSED, "a critical member", {"crit": ["ver"], "ver": 1}),
        (REFUSED, "content type JWT", {"cty": "JWT"}),
        (ACCEPTED, "content type json", {"cty": "json"}),
        (REFUSED, "an unknown key id", {"kid": "unknown"}),
        (REFUSED, "a numeric key id", {"kid": 1}),
    ):
        case(verdict, f"header with {label}", token(header=header))
    case(REFUSED, "header with its own key", token(ABSENT, owner="stranger", header={"jwk": jwk(owner="stranger")}))
    case(REFUSED, "header with a repeated member", token(edit=lambda text: text.replace('"kid"', '"alg": "RS256", "kid"')))
    case(ACCEPTED, "JSON with line breaks", token(edit=lambda text: text.replace(", ", ",\r\n")))
    case(REFUSED, "Base64 with padding", token(encoding=lambda data: base64.urlsafe_b64encode(data).decode()))
    case(REFUSED, "standard Base64 alphabet", token(note="???>>>???", encoding=lambda data: base64.b64encode(data).decode()))


def claims():
    groups = lambda count: [f"/departments/engineering/team-{it:05}" for it in range(count)]
    for verdict, label, members in (
        (ACCEPTED, "1,500 groups", {"groups": groups(1500)}),
        (ACCEPTED, "9,000 groups", {"groups": groups(9000)}),
        (REFUSED, "11,000 groups", {"groups": groups(11000)}),
        (ACCEPTED, "several audiences", {"aud": ["other", "brokers"]}),
        (REFUSED, "another audience", {"aud": "other"}),
        (REFUSED, "an empty list of audiences", {"aud": []}),
        (REFUSED, "a number among the audiences", {"aud": ["brokers", 1]}),
        (REFUSED, "no audience", {"aud": ABSENT}),
        (REFUSED, "another issuer", {"iss": "provider/"}),
        (REFUSED, "a list of issuers", {"iss": ["provider"]}),
        (REFUSED, "no issuer", {"iss": ABSENT}),
        (REFUSED, "no subject", {"sub": ABSENT}),
        (REFUSED, "a numeric subject", {"sub": 1}),
        (REFUSED, "a blank subject", {"sub": " "}),
        (REFUSED, "no expiry", {"exp": ABSENT}),
        (REFUSED, "a past expiry", {"exp": NOW - 3600}),
        (REFUSED, "an expiry as text", {"exp": str(NOW + 3600)}),
        (ACCEPTED, "fractional times", {"exp": NOW + 3600.5, "iat": NOW - 60.5, "nbf": NOW - 60.5}),
        (ACCEPTED, "an expiry in 290 years", {"exp": NOW + 290 * 365 * 86400}),
        (REFUSED, "an expiry in the year 9999", {"exp": 253402300799}),
        (REFUSED, "an expiry beyond 64 bits of milliseconds", {"exp": 1 << 62}),
        (REFUSED, "no time of issue", {"iat": ABSENT}),
        (REFUSED, "a time of issue as text", {"iat": str(NOW)}),
        (REFUSED, "a negative time of issue", {"iat": -1}),
        (ACCEPTED, "a future time of issue", {"iat": NOW + 1800}),
        (REFUSED, "a time of issue after the expiry", {"iat": NOW + 7200}),
        (REFUSED, "a future start", {"nbf": NOW + 1800}),
        (REFUSED, "a start as text", {"nbf": "0"}),
        (ACCEPTED, "a start of null", {"nbf": None}),
        (REFUSED, "a numeric id", {"jti": 1}),
        (ACCEPTED, "scopes as text", {"scope": "read write read"}),
        (ACCEPTED, "a list of scopes", {"scope": ["read", "write"]}),
        (ACCEPTED, "a numeric scope", {"scope": 1}),
        (REFUSED, "an empty scope", {"scope": ""}),
        (REFUSED, "a repeated scope", {"scope": ["read", "read "]}),
        (REFUSED, "a number among the scopes", {"scope": ["read", 1]}),
        (ACCEPTED, "a number of 40 digits", {"account": 10**39}),
    ):
        case(verdict, label, token(**members), user="")
    for label, subject, user in (("non-ASCII", "Zoë", "Zoë"), ("padded", " olive\t", "olive"), ("long", "o" * 1000, "o" * 1000)):
        case(ACCEPTED, f"{label} subject", token(sub=subject), user="" if label == "non-ASCII" else user)
    case(REFUSED, "another authorization id", token(), user="admin")
    case(REFUSED, "repeated claim", token(edit=lambda text: text.replace('"iss"', '"sub": "olive", "iss"')))
    case(REFUSED, "repeated member of a claim", token(a={"b": 1}, edit=lambda text: text.replace('"b"', '"b": 1, "b"')))


def keys():
    modulus = children(key(RSA, "provider").public)[0]
    for verdict, label, members in (
        (ACCEPTED, "use: sig", {"use": "sig"}),
        (REFUSED, "use: enc", {"use": "enc"}),
        (ACCEPTED, "operation: verify", {"key_ops": ["verify"]}),
        (REFUSED, "operation: encrypt", {"key_ops": ["encrypt"]}),
        (ACCEPTED, "the token's algorithm", {"alg": "RS256"}),
        (ACCEPTED, "another algorithm", {"alg": "RS512"}),
        (ACCEPTED, "an unknown algorithm", {"alg": "RSA256"}),
        (ACCEPTED, "members of null", {"use": None, "alg": None, "x5t": None}),
        (ACCEPTED, "private members", {"issuer": {"id": 1}}),
        (ACCEPTED, "a sign byte", {"n": encode(modulus)}),
        (ACCEPTED, "standard Base64", {"n": base64.b64encode(modulus[1:]).decode()}),
        (ACCEPTED, "a padded exponent", {"e": "AAEAAQ"}),
        (REFUSED, "no exponent", {"e": ABSENT}),
        (REFUSED, "an unknown type", {"kty": "future"}),
    ):
        publish(jwk(kid=label, **members))
        case(verdict, f"key with {label}", token(label))

    point = key("P-521", "provider").public
    for label, fit in (("short", lambda it: it.lstrip(b"\0")), ("padded", lambda it: b"\0" + it)):
        publish(jwk("P-521", kid=label, x=encode(fit(point[1:67])), y=encode(fit(point[67:]))))
        case(ACCEPTED, f"key with {label} coordinates", token(label, "P-521", "ES512"))

    def certificate(owner):
        return "".join(Certificate(None, None, kind=RSA, owner=owner).pem.splitlines()[1:-1])

    own = certificate("provider")
    publish(jwk(kid="certified", x5c=[own]), jwk(kid="miscertified", x5c=[certificate("stranger")]))
    case(ACCEPTED, "key with its certificate", token("certified"))
    case(REFUSED, "key with another key's certificate", token("miscertified"))
    for member, digest in (("x5t", hashlib.sha1), ("x5t#S256", hashlib.sha256)):
        thumbprint = encode(digest(base64.b64decode(own)).digest())
        publish(jwk(kid=member, **{member: "AAAA"}))
        case(ACCEPTED, f"{member} of the key", token(member, header={member: "AAAA"}))
        case(REFUSED, f"{member} of another key", token(member, header={member: "BBBB"}))
        case(ACCEPTED, f"{member} of the key's certificate", token("certified", header={member: thumbprint}))
        case(REFUSED, f"{member} of another certificate", token("certified", header={member: "BBBB"}))
        case(ACCEPTED, f"{member} that the key lacks", token(header={member: "BBBB"}))

    publish(jwk(kid="twice"), jwk(owner="second", kid="twice"), jwk("P-256", kid="twice"))
    case(ACCEPTED, "first of two keys with one id", token("twice"))
    case(REFUSED, "second of two keys with one id", token("twice", owner="second"))
    case(ACCEPTED, "key of another type with the same id", token("twice", "P-256", "ES256"))
    publish(jwk(kid="by algorithm", alg="RS512"), jwk(owner="second", kid="by algorithm", alg="RS256"))
    case(ACCEPTED, "two keys with one id, chosen by algorithm", token("by algorithm", owner="second"))
    publish(jwk(kid="mismatched", alg="RS512"), jwk(owner="second", kid="mismatched", alg="RS384"))
    case(REFUSED, "two keys with one id and other algorithms", token("mismatched"))
    publish(*(jwk("Ed25519", "stranger", kid=f"tenant-{it}") for it in range(1000)), jwk(kid="last"))
    case(ACCEPTED, "last of 1,000 keys", token("last"))

    publish(jwk(), jwk(owner="second"), jwk("P-256"), jwk("P-384"), group="anonymous")
    for verdict, label, text in (
        (ACCEPTED, "first key", token(ABSENT)),
        (REFUSED, "second key", token(ABSENT, owner="second")),
        (ACCEPTED, "key chosen by curve", token(ABSENT, "P-384", "ES384")),
        (REFUSED, "token with a key id", token("some")),
    ):
        case(verdict, f"keys without ids: {label}", text, group="anonymous")


def write():
    for group in (algorithms, headers, claims, keys):
        group()
    for group, members in sets.items():
        pathlib.Path(f"{group}.jwks").write_text(json.dumps({"keys": members}))
    pathlib.Path("tokens.json").write_text(json.dumps(cases))


def attempt(port, text, user):
    message = f"n,{'a=' + user if user else ''},\x01auth=Bearer {text}\x01\x01".encode()
    with socket.create_connection(("127.0.0.1", port), timeout=60) as connection, connection.makefile("rb") as stream:
        def call(api, body):
            connection.sendall(struct.pack(">ihhih", 10 + len(body), api, 1, 7, -1) + body)
            prefix = stream.read(4)
            return prefix and stream.read(struct.unpack(">i", prefix)[0])[4:]

        assert call(17, b"\0\x0bOAUTHBEARER")[:2] == b"\0\0"
        try:
            response = call(36, struct.pack(">i", len(message)) + message)
        except ConnectionError:
            return REFUSED
        # Success has no error code, and an empty challenge before the session lifetime.
        return ACCEPTED if response[:2] == b"\0\0" and response[-12:-8] == bytes(4) else REFUSED


def check(group, port, system):
    passed = [report(label, [verdict], [attempt(int(port), text, user)], system == "kafka")
              for label, verdict, text, user in json.loads(pathlib.Path("tokens.json").read_text())[group]]
    sys.exit(not all(passed))


def serve(port, store):
    class Handler(http.server.SimpleHTTPRequestHandler):
        def do_GET(self):
            if not self.path.startswith("/moved/"):
                return super().do_GET()
            self.send_response(302)
            self.send_header("Location", self.path.removeprefix("/moved"))
            self.send_header("Content-Length", 0)
            self.end_headers()

    server = http.server.ThreadingHTTPServer(("127.0.0.1", int(port)), Handler)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(store)
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    server.serve_forever()


{"write": write, "check": check, "serve": serve}[sys.argv[1]](*sys.argv[2:])
