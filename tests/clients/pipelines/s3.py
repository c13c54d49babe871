"""SeaweedFS, and a proxy that records the requests to it and injects faults."""

import http.client
import itertools
import os
import re
import shutil
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness import CACHE, Process, free_port

KEY, SECRET, BUCKET = "testkey", "testsecret", "test"
LOST_RESPONSE_PERIOD = 17


class SeaweedFs(Process):
    def __init__(self, directory):
        (directory / "seaweedfs").mkdir()
        self.port = free_port()
        weed = shutil.which("weed") or CACHE / "seaweedfs-4.18/bin/weed"
        command = ["env", f"AWS_ACCESS_KEY_ID={KEY}", f"AWS_SECRET_ACCESS_KEY={SECRET}", weed, "server", "-dir=seaweedfs"]
        command += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=30"]
        command += ["-s3", f"-s3.port={self.port}", f"-s3.port.grpc={free_port()}", "-s3.port.iceberg=0"]
        command += [f"-{part}.port{kind}={free_port()}" for part in ("master", "volume", "filer") for kind in ("", ".grpc")]
        super().__init__(directory, "seaweedfs", command)

    def request(self, method, query=""):
        """Sends a request for the bucket. Returns the response, or None after a failure."""
        command = ["curl", "-sf", "--noproxy", "*", "-m", "30", "-X", method, "--aws-sigv4", "aws:amz:us-east-1:s3", "-u", f"{KEY}:{SECRET}"]
        command += ["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", f"http://127.0.0.1:{self.port}/{BUCKET}{query}"]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        return None if result.returncode else result.stdout

    def keys(self, prefix):
        """Returns up to 1,000 keys, or None after a failure."""
        listing = self.request("GET", f"?list-type=2&prefix={prefix}")
        return listing and re.findall("<Key>(.*?)</Key>", listing)


class Proxy(ThreadingHTTPServer):
    """Drops the responses to some writes, and sends the objects under slow/ at one byte in five seconds."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, store_port):
        super().__init__(("127.0.0.1", free_port()), Forwarder)
        self.store_port = store_port
        self.requests = []
        self.writes = itertools.count(1)
        self.lost_responses = 0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def set_environment(self):
        """Directs the processes that start from now on to this proxy."""
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]
        os.environ.update(AWS_ACCESS_KEY_ID=KEY, AWS_SECRET_ACCESS_KEY=SECRET, NO_PROXY="127.0.0.1")
        os.environ["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{self.server_port}"

    def handle_error(self, request, client_address):
        """Either side may be killed, which closes the connection."""


class Forwarder(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def forward(self):
        proxy = self.server
        proxy.requests.append((self.command, self.path, {name.lower() for name in self.headers}))
        store = http.client.HTTPConnection("127.0.0.1", proxy.store_port)
        store.request(self.command, self.path, self.rfile.read(int(self.headers.get("content-length", 0))), dict(self.headers))
        response = store.getresponse()
        body = response.read()
        store.close()
        if self.command == "PUT" and next(proxy.writes) % LOST_RESPONSE_PERIOD == 0:
            proxy.lost_responses += 1
            self.close_connection = True
            return

        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("content-length", len(body))
        self.end_headers()
        if self.command != "GET" or not self.path.startswith(f"/{BUCKET}/slow/"):
            self.wfile.write(body)
            return
        for byte in body:
            self.wfile.write(bytes([byte]))
            time.sleep(5)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward

    def log_message(self, *_):
        pass
