"""A GSSAPI client on a bare socket, with MIT's library and the tickets from kinit. See suites/kerberos.rs.

usage: kerberos_support.py exchanges|sessions|login PORT
"""

import ctypes
import socket
import struct
import sys
import time
from ctypes import byref, c_size_t, c_uint32, c_void_p

library = ctypes.CDLL("libgssapi_krb5.so.2")
MUTUAL, INTEGRITY = 2, 32


class Buffer(ctypes.Structure):
    _fields_ = [("length", c_size_t), ("value", c_void_p)]


def buffer(data):
    return byref(Buffer(len(data), ctypes.cast(data, c_void_p)))


def call(function, *arguments):
    """Calls a function. The argument `Buffer` stands for its output, which is returned."""
    output = Buffer()
    major = getattr(library, function)(byref(c_uint32()), *(byref(output) if it is Buffer else it for it in arguments))
    assert major >> 16 == 0, f"{function}: {major:#x}"
    return ctypes.string_at(output.value, output.length)


class Context:
    def __init__(self, is_mutual=False, service=b"kafka@localhost"):
        self.handle, self.name = c_void_p(), c_void_p()
        self.flags = INTEGRITY | MUTUAL * is_mutual
        call("gss_import_name", buffer(service), c_void_p.in_dll(library, "GSS_C_NT_HOSTBASED_SERVICE"), byref(self.name))

    def step(self, token=b""):
        return call("gss_init_sec_context", None, byref(self.handle), self.name, None, self.flags, 0, None, buffer(token),
                    None, Buffer, None, None)

    def wrap(self, message):
        return call("gss_wrap", self.handle, 0, 0, buffer(message), None, Buffer)

    def unwrap(self, token):
        return call("gss_unwrap", self.handle, buffer(token), Buffer, None, None)


class Refused(Exception):
    pass


class Connection:
    def __init__(self, port, has_headers=True):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self.stream = self.socket.makefile("rb")
        self.has_headers = has_headers

    def send(self, frame):
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)

    def exchange(self, frame):
        self.send(frame)
        prefix = self.stream.read(4)
        if not prefix:
            raise Refused("closed")
        return self.stream.read(struct.unpack(">i", prefix)[0])

    def request(self, key, version, body):
        response = self.exchange(struct.pack(">hhih", key, version, 7, -1) + body)
        correlation_id, error = struct.unpack(">ih", response[:6])
        assert correlation_id == 7
        if error:
            raise Refused(error)
        return response[6:]

    def handshake(self):
        self.request(17, int(self.has_headers), b"\0\x06GSSAPI")

    def authenticate(self, message):
        if not self.has_headers:
            return self.exchange(message)
        response = self.request(36, 1, struct.pack(">i", len(message)) + message)
        self.lifetime_ms = struct.unpack(">q", response[-8:])[0]
        return response[2 + max(struct.unpack(">h", response[:2])[0], 0) + 4:-8]

    def log_in(self, context, ticket=lambda token: token, choice=lambda context, offer: context.wrap(b"\1\0\0\0")):
        self.handshake()
        offer = self.authenticate(ticket(context.step()))
        if context.flags & MUTUAL:
            offer = self.authenticate(context.step(offer))
        assert context.unwrap(offer) == b"\1\1\0\0"
        (self.authenticate if self.has_headers else self.send)(choice(context, offer))
        return self

    def list_groups(self):
        self.request(16, 0, b"")
        return "served"


def outcome(action):
    try:
        return action()
    except Refused as refusal:
        return refusal


def altered(token):
    return token[:-1] + bytes([token[-1] ^ 1])


def exchanges(port):
    def attempt(label, context, has_headers=True, **changes):
        print(f"{label}:", outcome(lambda: Connection(port, has_headers).log_in(context, **changes).list_groups()))

    seen = []
    attempt("one-way", Context(), ticket=lambda token: seen.append(token) or token)
    attempt("mutual", Context(True))
    attempt("one-way without headers", Context(), False)
    attempt("mutual without headers", Context(True), False)
    attempt("replayed", Context(), ticket=lambda _: seen[0])
    attempt("altered ticket", Context(), ticket=altered)
    attempt("altered choice", Context(), choice=lambda context, _: altered(context.wrap(b"\1\0\0\0")))
    attempt("reflected offer", Context(), choice=lambda _, offer: offer)
    attempt("confidentiality", Context(), choice=lambda context, _: context.wrap(b"\4\0\0\0"))
    attempt("another service in the keytab", Context(service=b"other@localhost"))
    attempt("no token", Context(), ticket=lambda _: b"no token")


def sessions(port):
    connection = Connection(port).log_in(Context())
    print("lifetime:", connection.lifetime_ms)
    time.sleep(3.1)
    print("renewed:", outcome(connection.log_in(Context(True)).list_groups))
    time.sleep(3.1)
    print("expired:", outcome(connection.list_groups))


def login(port):
    print(outcome(lambda: Connection(port).log_in(Context()).list_groups()))


{"exchanges": exchanges, "sessions": sessions, "login": login}[sys.argv[1]](int(sys.argv[2]))
