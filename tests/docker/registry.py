"""A private image registry on loopback, with the part of the OCI distribution API that a push and a pull need."""

import base64
import contextlib
import hashlib
import json
import threading
import uuid
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit


def _digest(body: bytes) -> str:
    return f"sha256:{hashlib.sha256(body).hexdigest()}"


class Server(ThreadingHTTPServer):
    def __init__(self, port: int, user: str, password: str) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.authorization = "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
        # Blobs and manifests by digest, manifests by path, and unfinished uploads by id.
        self.stored: dict[str, bytes] = {}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Server

    def _body(self) -> bytes:
        if self.headers["Transfer-Encoding"] != "chunked":
            return self.rfile.read(int(self.headers["Content-Length"] or 0))
        chunks = []
        while size := int(self.rfile.readline(), 16):
            chunks.append(self.rfile.read(size + 2)[:-2])
        self.rfile.readline()
        return b"".join(chunks)

    def _answer(self, status: int, body: bytes = b"", **headers: str) -> None:
        self.send_response(status)
        for name, value in (headers | {"Content_Length": str(len(body))}).items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    def _refuse(self, status: int, code: str, message: str, **headers: str) -> None:
        body = json.dumps({"errors": [{"code": code, "message": message}]}).encode()
        self._answer(status, body, Content_Type="application/json", **headers)

    def _handle(self) -> None:
        path, body, stored = urlsplit(self.path).path, self._body(), self.server.stored
        if self.headers["Authorization"] != self.server.authorization:
            return self._refuse(401, "UNAUTHORIZED", "authentication required", WWW_Authenticate='Basic realm="test"')
        match self.command, path.strip("/").split("/"):
            case _, ["v2"]:
                self._answer(200)
            case "POST", [*_, "uploads"]:
                self._answer(202, Location=f"{path}{uuid.uuid4()}")
            case "PATCH", [*_, "uploads", upload]:
                stored[upload] = stored.get(upload, b"") + body
                self._answer(202, Location=path, Range=f"0-{len(stored[upload]) - 1}")
            case "PUT", [*_, last]:
                body = stored.pop(last, b"") + body
                stored[_digest(body)] = stored[path] = body
                self._answer(201, Docker_Content_Digest=_digest(body))
            case _, [*_, kind, last] if found := stored.get(last) or stored.get(path):
                media = json.loads(found)["mediaType"] if kind == "manifests" else "application/octet-stream"
                self._answer(200, found, Content_Type=media, Docker_Content_Digest=_digest(found))
            case _:
                self._refuse(404, "MANIFEST_UNKNOWN", "manifest unknown")

    do_GET = do_HEAD = do_POST = do_PATCH = do_PUT = _handle

    def log_message(self, format: str, *args: object) -> None:
        pass


@contextlib.contextmanager
def private(port: int, user: str, password: str) -> Iterator[None]:
    with Server(port, user, password) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield
        server.shutdown()
