"""The pages of the benchmark's site. A path is /PAGE/ARGUMENT."""

import os
import socket
import sqlite3
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import psycopg2  # type: ignore[import-untyped]

MIB = 1 << 20
BLOCK = os.urandom(MIB)
OWN = threading.local()
SQLITE_LOCK = threading.Lock()


def connection(name: str, connect: Callable[[], Any]) -> Any:
    if not hasattr(OWN, name):
        setattr(OWN, name, connect())
    return getattr(OWN, name)


def open_postgres() -> Any:
    db = psycopg2.connect(host="db", user="postgres", password="bench")
    db.autocommit = True
    return db.cursor()


def open_sqlite() -> sqlite3.Connection:
    db = sqlite3.connect("/data/site.db", isolation_level=None, timeout=60)
    db.execute("PRAGMA journal_mode=WAL")
    return db


def store(client: str, insert: Callable[[], object]) -> list[bytes]:
    """Writes a session file and a row."""
    Path(f"/data/sessions/{client}").write_bytes(BLOCK[:200])
    insert()
    return [BLOCK[:2000]]


def insert_into_sqlite() -> None:
    # Without this lock, the threads would sleep between their attempts to lock the database.
    with SQLITE_LOCK:
        connection("sqlite", open_sqlite).execute("INSERT INTO visits VALUES (1)")


def download(address: str) -> list[bytes]:
    """Returns MiB a second."""
    host, port = address.split(":")
    began, count, buffer = time.monotonic(), 0, bytearray(MIB)
    with socket.create_connection((host, int(port))) as peer:
        while length := peer.recv_into(buffer):
            count += length
    return [str(count / MIB / (time.monotonic() - began)).encode()]


def page(name: str, argument: str) -> list[bytes]:
    match name:
        case "began":
            return [Path("/tmp/began").read_bytes()]
        case "tables":
            for db in (connection("postgres", open_postgres), connection("sqlite", open_sqlite)):
                db.execute("CREATE TABLE IF NOT EXISTS visits (n int)")
        case "postgres":
            db = connection("postgres", open_postgres)
            return store(argument, lambda: db.execute("INSERT INTO visits VALUES (1)"))
        case "sqlite":
            return store(argument, insert_into_sqlite)
        case "read":
            return [Path("/data/files/1/1.php").read_bytes()]
        case "write":
            Path("/data/upload").write_bytes(BLOCK * int(argument))
        case "send":
            return [BLOCK] * int(argument)
        case "download":
            return download(argument)
    return []


def serve(request: dict[str, str], start: Callable[[str, list[tuple[str, str]]], object]) -> Iterable[bytes]:
    name, _, argument = request["PATH_INFO"][1:].partition("/")
    body = page(name, argument)
    start("200 OK", [("Content-Length", str(sum(map(len, body))))])
    return body
