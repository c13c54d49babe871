"""An OAuth provider and the Python clients of suites/sasl.rs.

usage: sasl_support.py provider DIR                                      write keys, tokens and DIR/port, and serve them
       sasl_support.py confluent HOST:PORT MECHANISM USER SECRET VALUE   see `login` in suites/sasl.rs
       sasl_support.py raw HOST:PORT                                     checks that need a bare socket
"""

import base64
import http.server
import json
import pathlib
import socket
import ssl
import struct
import subprocess
import sys
import time


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def openssl(*arguments, data=None):
    return subprocess.run(["openssl", *map(str, arguments)], input=data, capture_output=True, check=True).stdout


def provider(directory):
    directory = pathlib.Path(directory)
    for name in ("first", "second"):
        openssl("genrsa", "-out", directory / name, 2048)
    openssl("req", "-x509", "-key", directory / "first", "-out", directory / "provider.pem", "-subj", "/CN=authority")
    openssl("req", "-x509", "-key", directory / "second", "-out", directory / "server.pem", "-subj", "/CN=provider",
            "-CA", directory / "provider.pem", "-CAkey", directory / "first",
            "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE")

    def key_set(*names):
        modulus = lambda name: bytes.fromhex(openssl("rsa", "-in", directory / name, "-noout", "-modulus")[8:].decode())
        return json.dumps({"keys": [{"kty": "RSA", "kid": name, "n": encode(modulus(name)), "e": "AQAB"} for name in names]})

    def token(kid="first", key="first", alg="RS256", **claims):
        claims = {"sub": "olive", "iss": "provider", "aud": "brokers", "iat": int(time.time()) - 7200,
                  "exp": int(time.time()) + 3600, **claims}
        signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": alg, "kid": kid}, claims))
        signature = openssl("dgst", "-sha256", "-sign", directory / key, data=signed.encode())
        return f"{signed}.{encode(signature) if alg != 'none' else ''}"

    files = {
        "jwks": key_set("first"), "rotated-jwks": key_set("second"),
        "good": token(), "expired": token(exp=int(time.time()) - 3600), "forged": token(key="second"),
        "unsigned": token(alg="none"), "issuer": token(iss="other"), "audience": token(aud="other"),
        "rotated": token(kid="second", key="second"),
    }
    for name, text in files.items():
        (directory / name).write_text(text)

    class Handler(http.server.BaseHTTPRequestHandler):
        def respond(self, status, text):
            self.send_response(status)
            self.send_header("Content-Length", len(text))
            self.end_headers()
            self.wfile.write(text.encode())

        def do_GET(self):
            self.respond(200, (directory / "jwks").read_text())

        def do_POST(self):
            form = self.rfile.read(int(self.headers["Content-Length"]))
            is_known = self.headers["Authorization"] == "Basic " + base64.b64encode(b"olive:hunter2").decode()
            is_granted = is_known and b"grant_type=client_credentials" in form
            self.respond(*((200, json.dumps({"access_token": files["good"], "expires_in": 3600})) if is_granted else (401, "{}")))

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem", directory / "second")
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    (directory / "port").write_text(str(server.server_port))
    server.serve_forever()


def confluent(broker, mechanism, user, secret, value):
    from confluent_kafka import KafkaError, Producer

    outcomes = []
    config = {"bootstrap.servers": broker, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism, "log_level": 0,
              "enable.idempotence": True,
              "error_cb": lambda error: error.code() == KafkaError._AUTHENTICATION and outcomes.append("refused")}
    if mechanism == "OAUTHBEARER":
        config["oauth_cb"] = lambda _: (secret, time.time() + 3600)
    else:
        config.update({"sasl.username": user, "sasl.password": secret})
    producer = Producer(config)
    for pause in (0, 3.5):
        time.sleep(pause)
        outcomes.clear()
        producer.produce("logins", value, on_delivery=lambda error, _: outcomes.append(error or "produced"))
        while not outcomes:
            producer.poll(0.1)
        if outcomes[0] != "produced":
            break
    print(outcomes[0])


def raw(broker):
    host, port = broker.split(":")

    def exchange(*frames):
        """Sends each frame and returns the responses, with None for a closed connection."""
        with socket.create_connection((host, int(port)), timeout=60) as connection, connection.makefile("rb") as stream:
            for frame in frames:
                connection.sendall(struct.pack(">i", frame) if isinstance(frame, int) else struct.pack(">i", len(frame)) + frame)
                prefix = stream.read(4)
                yield stream.read(struct.unpack(">i", prefix)[0]) if prefix else None

    request = lambda key, version, body: struct.pack(">hhih", key, version, 7, -1) + body
    handshake = lambda version, name: request(17, version, struct.pack(">h", len(name)) + name)
    code = lambda response: response and struct.unpack(">h", response[4:6])[0]
    list_groups = request(16, 0, b"")
    _, last, served, again = exchange(handshake(0, b"PLAIN"), b"\0pat\0hunter2", list_groups, handshake(1, b"PLAIN"))
    print("handshake v0:", last, code(served), code(again))
    print("short wrong message:", list(exchange(handshake(0, b"PLAIN"), b"\0p\0x"))[1])
    print("GSSAPI:", code(*exchange(handshake(1, b"GSSAPI"))))
    print("no login:", *exchange(list_groups))
    print("large frame:", *exchange(1 << 20))


{"provider": provider, "confluent": confluent, "raw": raw}[sys.argv[1]](*sys.argv[2:])
