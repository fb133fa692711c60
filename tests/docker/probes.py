"""Requests to the containers."""

import base64
import contextlib
import json
import socket
from http.client import HTTPConnection, HTTPException
from typing import Any

from harness.tools import Json


def request(port: int, path: str, body: object = None) -> tuple[int, Any]:
    """Returns the status and the JSON body. The status is 0 if nothing answered with JSON."""
    connection = HTTPConnection("127.0.0.1", port, timeout=60)
    try:
        method, text = ("GET", None) if body is None else ("POST", json.dumps(body))
        connection.request(method, path, text, {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.status, json.load(response)
    except (OSError, HTTPException, ValueError):
        return 0, {}
    finally:
        connection.close()


def fetch(address: str, port: int, path: str = "/", body: str | None = None) -> str | None:
    """The text of a successful answer to a GET, or to a POST if there is a body."""
    with contextlib.suppress(OSError, HTTPException), contextlib.closing(HTTPConnection(address, port, 30)) as it:
        it.request("GET" if body is None else "POST", path, body)
        response = it.getresponse()
        return response.read().decode().strip() if response.status == 200 else None
    return None


def increment(port: int, address: str = "127.0.0.1") -> int | None:
    """The count that Redis acknowledges, if it does."""
    try:
        with socket.create_connection((address, port), timeout=60) as connection:
            connection.sendall(b"INCR count\r\n")
            reply = connection.makefile("rb").readline()
    except OSError:
        return None
    return int(reply[1:]) if reply.startswith(b":") and reply.endswith(b"\n") else None


def status(port: int) -> Json:
    return dict(request(port, "/status")[1])


def serves(port: int, after_incarnation: int = 0) -> int | None:
    """The node's incarnation, once it serves as a newer one."""
    it = status(port)
    is_ready = it.get("phase") == "serving" and it["leader_token"] and not it["muted"]
    return it["incarnation"] if is_ready and it["incarnation"] > after_incarnation else None


def stays_out(port: int) -> bool:
    return any(it["what"] == "a new adoption" for it in status(port).get("missing", []))


def kv(port: int, method: str, **fields: bytes) -> tuple[int, Any]:
    return request(port, f"/v3/kv/{method}", {name: base64.b64encode(it).decode() for name, it in fields.items()})
