"""A small client of etcd's JSON gateway, for scripts that hold many connections."""

import base64
import http.client
import json
import resource
import sys
from collections.abc import Iterable
from typing import Any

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
    connection.request("POST", f"/v3/{path}", "".join(map(json.dumps, messages)).encode())
    return connection


def next_result(stream: http.client.HTTPResponse) -> Any:
    line = stream.readline()
    return json.loads(line or "{}").get("result") or sys.exit(f"A stream ended early: {line!r}")
