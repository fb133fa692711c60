"""Small clients of etcd's JSON gateway."""

import base64
import http.client
import json
import os
import resource
import socket
import ssl
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from harness.tools import request

TXN_OPS = 128
# Reads of a whole store take turns on a small node.
WAIT_S = 600


def allow_many_files() -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def prefix(text: str) -> dict[str, object]:
    return {"key": b64(text), "range_end": b64(text[:-1] + chr(ord(text[-1]) + 1))}


def puts(keys: Iterable[str], value: str) -> dict[str, object]:
    encoded = b64(value)
    return {"success": [{"request_put": {"key": b64(key), "value": encoded}} for key in keys]}


def send(port: int, path: str, *messages: object) -> http.client.HTTPConnection:
    """Sends the messages on a new connection, and leaves the response to the caller."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_S)
    headers = {"Authorization": f"Bearer {token}"} if (token := os.environ.get("SYNOD_HTTP_TOKEN")) else {}
    connection.request("POST", f"/v3/{path}", "".join(map(json.dumps, messages)).encode(), headers)
    return connection


def next_result(stream: http.client.HTTPResponse) -> Any:
    line = stream.readline()
    return json.loads(line or "{}").get("result") or sys.exit(f"A stream ended early: {line!r}")


class Gateway:
    """The gateway in the namespace of an application of `synod up --apps`."""

    def __init__(self, agent: Path, port: int) -> None:
        self.port = port
        connection = http.client.HTTPConnection("localhost")
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect(str(agent))
        request = json.dumps({"subject": "test", "usage_client_auth": True})
        connection.request("POST", "/GetTlsKey", request, {"Content-Type": "application/json"})
        issued = json.load(connection.getresponse())
        connection.close()
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.check_hostname = False
        self.tls.verify_mode = ssl.CERT_NONE
        with tempfile.NamedTemporaryFile("w") as file:
            print(issued["key"], *issued["certificate_chain"], sep="\n", file=file, flush=True)
            self.tls.load_cert_chain(file.name)

    def call(self, path: str, **body: object) -> Any:
        return request(f"https://127.0.0.1:{self.port}/v3/{path}", body, self.tls)
