"""One machine's path to the bucket, on which a test can lose, alter and refuse objects."""

import contextlib
import http.client
import ssl
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness import seaweedfs, tools

ERRORS = {"missing": (404, "NoSuchKey"), "refused": (403, "AccessDenied")}
INVERTED = bytes(range(255, -1, -1))


@dataclass
class Damage:
    """A fault of the packs of file data that were written after a Unix time. Index packs are smaller in the tests."""

    fault: str
    since_s: int = 0
    min_bytes: int = 1 << 20

    def applies(self, path: str, size_bytes: int) -> bool:
        created, dash, _ = path.rpartition("/")[2].partition("-")
        return size_bytes >= self.min_bytes and bool(dash) and int(created, 16) >= self.since_s


class Proxy(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, bucket: seaweedfs.Bucket) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.bucket, self.tls = bucket, ssl.create_default_context(cafile=bucket.folder / "ca.pem")
        # The test CA has no key usage.
        self.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self.flags = ["--bucket", f"http://127.0.0.1:{self.server_port}/{seaweedfs.NAME}"]
        self.refused_methods: set[str] = set()
        # Requests whose path has this text are refused.
        self.refused_text: str | None = None
        self.damage: Damage | None = None


class Handler(BaseHTTPRequestHandler):
    server: Proxy

    def log_message(self, *_: object) -> None:
        pass

    def handle(self) -> None:
        # The tests kill both guard and the bucket.
        with contextlib.suppress(OSError, http.client.HTTPException):
            super().handle()

    def relay(self) -> None:
        length = int(self.headers.get("Content-Length", 0))
        if len(body := self.rfile.read(length)) < length:
            return
        text = self.server.refused_text
        if self.command in self.server.refused_methods or (text and text in self.path):
            self.fail("refused")
            return
        port, tls = self.server.bucket.port, self.server.tls
        with contextlib.closing(
            http.client.HTTPSConnection("127.0.0.1", port, timeout=tools.WAIT_S, context=tls)
        ) as to:
            to.request(self.command, self.path, body, dict(self.headers))
            response = to.getresponse()
            data = response.read()
        size_bytes = int(response.getheader("Content-Range", "/0").partition("/")[2])
        if (damage := self.server.damage) and damage.applies(self.path, size_bytes):
            if damage.fault in ERRORS:
                self.fail(damage.fault)
                return
            data = data.translate(INVERTED)
        self.answer(response.status, [it for it in response.getheaders() if it[0] != "Transfer-Encoding"], data)

    def fail(self, fault: str) -> None:
        status, code = ERRORS[fault]
        self.answer(status, [], f"<Error><Code>{code}</Code></Error>".encode())

    def answer(self, status: int, headers: list[tuple[str, str]], data: bytes) -> None:
        self.send_response_only(status)
        for header in headers:
            self.send_header(*header)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(data)

    do_GET = do_HEAD = do_PUT = do_DELETE = relay


@contextlib.contextmanager
def proxy(bucket: seaweedfs.Bucket) -> Iterator[Proxy]:
    with Proxy(bucket) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
