"""DER encoding, and keys and signatures by the openssl command. For certificate_forms.py and token_forms.py."""

import base64
import functools
import pathlib
import subprocess

# The verdicts on a credential. UNSUPPORTED means that Kafka accepts it and Corelog does not; docs/security.md lists these.
ACCEPTED, REFUSED, UNSUPPORTED = "accepted", "refused", "unsupported"


def openssl(*arguments, data=None):
    return subprocess.run(["openssl", *map(str, arguments)], input=data, capture_output=True, check=True).stdout


def der(tag, *parts):
    body = b"".join(parts)
    if len(body) < 128:
        return bytes([tag, len(body)]) + body
    length = len(body).to_bytes((len(body).bit_length() + 7) // 8, "big")
    return bytes([tag, 0x80 + len(length)]) + length + body


def children(value):
    """Returns the contents of each element of a constructed DER value."""
    def split(data):
        start = 2 + (data[1] - 0x80 if data[1] > 0x80 else 0)
        length = int.from_bytes(data[2:start], "big") if data[1] > 0x80 else data[1]
        return data[start:start + length], data[start + length:]

    rest, found = split(value)[0], []
    while rest:
        contents, rest = split(rest)
        found.append(contents)
    return found


def sequence(*parts):
    return der(0x30, *parts)


def integer(number):
    return der(2, number.to_bytes(number.bit_length() // 8 + 1, "big", signed=True))


def oid(text):
    first, second, *rest = map(int, text.split("."))
    body = b""
    for arc in (40 * first + second, *rest):
        groups = [arc >> shift & 0x7f for shift in range(0, max(arc.bit_length(), 1), 7)]
        body += bytes(0x80 | group for group in reversed(groups[1:])) + bytes(groups[:1])
    return der(6, body)


def pem(label, data):
    return f"-----BEGIN {label}-----\n{base64.encodebytes(data).decode()}-----END {label}-----\n"


class Key:
    """A key pair in the working directory. `kind` is a curve, Ed25519, Ed448, RSA-BITS, RSA-BITS-EXPONENT or PSS-BITS."""

    def __init__(self, kind, owner):
        self.kind = kind
        self.path = pathlib.Path(f"{owner}-{kind}.key")
        family, *numbers = kind.split("-")
        self.family = family if family in ("RSA", "PSS") else "EdDSA" if kind.startswith("Ed") else "EC"
        if self.family == "EC":
            algorithm, options = "EC", [f"ec_paramgen_curve:{kind}"]
        elif self.family == "EdDSA":
            algorithm, options = kind, []
        else:
            # More primes are found faster, and the public key does not show them.
            bits = int(numbers[0])
            primes = 5 if bits >= 8192 else 4 if bits >= 4096 else 3 if bits >= 1024 else 2
            algorithm = "RSA" if family == "RSA" else "RSA-PSS"
            options = [f"rsa_keygen_bits:{bits}", f"rsa_keygen_primes:{primes}", *(f"rsa_keygen_pubexp:{it}" for it in numbers[1:])]
        openssl("genpkey", "-algorithm", algorithm, *(part for it in options for part in ("-pkeyopt", it)), "-out", self.path)
        self.info = openssl("pkey", "-in", self.path, "-pubout", "-outform", "DER")
        self.public = children(self.info)[1][1:]

    def sign(self, message, digest, salt=None):
        """Signs with PSS padding if `salt`, a length in bytes, is given."""
        pathlib.Path("message").write_bytes(message)
        options = [] if self.family == "EdDSA" else ["-digest", digest]
        if salt is not None:
            options += ["-pkeyopt", "rsa_padding_mode:pss", "-pkeyopt", f"rsa_pss_saltlen:{salt}"]
        return openssl("pkeyutl", "-sign", "-rawin", "-in", "message", "-inkey", self.path, *options)


key = functools.cache(Key)


def report(name, verdicts, results, is_kafka):
    """Prints the line of a check, given the verdict and the result of each attempt. Returns whether they agree."""
    expected = [it if it != UNSUPPORTED else ACCEPTED if is_kafka else REFUSED for it in verdicts]
    print(f"ok      {results[0]}: {name}" if results == expected else f"FAILED  {name}: expected {expected}, got {results}")
    return results == expected
