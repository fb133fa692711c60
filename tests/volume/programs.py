"""Programs that count in the working directory, and know nothing of Synod.

Each checks its data and prints `last stored: N TOKEN`. It then stores random tokens, and prints `ack N TOKEN`.
Libraries are imported where they are used, because the gate lacks them and pays for every start.
"""

import base64
import json
import os
import random
import socket
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable

Opened = tuple[int, str, Callable[[int, str], None]]


def sqlite(pragmas: str) -> Opened:
    db = sqlite3.connect("db")
    db.executescript(f"""{pragmas}; PRAGMA cache_size=4; PRAGMA wal_autocheckpoint=40; BEGIN;
        CREATE TABLE IF NOT EXISTS log(n INTEGER PRIMARY KEY, token UNIQUE);
        CREATE TABLE IF NOT EXISTS pages(id INTEGER PRIMARY KEY, data); COMMIT""")
    assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    count, last, token = db.execute("SELECT count(*), max(n), token FROM log").fetchone()
    assert count == (last or 0)

    def store(number: int, token: str) -> None:
        with db:
            db.execute("INSERT INTO log VALUES (?, ?)", (number, token))
            # Some transactions spill out of the cache, and change the same pages twice.
            if number % 8 == 0:
                db.executemany("REPLACE INTO pages VALUES (? % 8, randomblob(3000))", zip(range(16)))

    return count, token, store


def redis() -> Opened:
    path = f"../redis-{os.getpid()}.sock"
    options = "--port 0 --appendonly yes --appendfsync always --loglevel warning"
    server = subprocess.Popen(["redis-server", "--unixsocket", path, *options.split()])
    connection = socket.socket(socket.AF_UNIX)
    while connection.connect_ex(path):
        assert server.poll() is None
        time.sleep(0.01)
    replies = connection.makefile()

    def call(command: str) -> str:
        connection.sendall(f"{command}\r\n".encode())
        reply = replies.readline().strip()
        return replies.readline().strip() if reply[0] == "$" and reply != "$-1" else reply

    def store(number: int, token: str) -> None:
        assert call(f"RPUSH log {token}") == f":{number}"
        if number % 25 == 0:
            call("BGREWRITEAOF")

    while (length := call("LLEN log")).startswith("-LOADING"):
        time.sleep(0.01)
    return int(length[1:]), call("LINDEX log -1"), store


def rename() -> Opened:
    def store(number: int, token: str) -> None:
        with open("state.tmp", "w") as file:
            json.dump([number, token], file)
        os.rename("state.tmp", "state.json")

    try:
        with open("state.json") as file:
            return *json.load(file), store
    except FileNotFoundError:
        return 0, "", store


def patiently(server: subprocess.Popen, error: type[Exception], attempt: Callable):
    while True:
        try:
            return attempt()
        except error:
            assert server.poll() is None
            time.sleep(0.1)


def padded(token: str) -> bytes:
    """Large enough to split pages, and to fill a memory table now and then."""
    return token.encode() + os.urandom(random.choice((0, 100, 9000)))


def last_of(pairs: list[tuple[bytes, bytes]]) -> tuple[int, str]:
    assert [int(key) for key, _ in pairs] == list(range(1, len(pairs) + 1)), "there is a gap"
    return len(pairs), pairs[-1][1][:8].decode() if pairs else ""


def postgres() -> Opened:
    import shutil
    from glob import glob

    import psycopg2

    tools = os.path.dirname(max(glob("/usr/lib/postgresql/*/bin/initdb")))
    shutil.chown(".", "postgres")
    if not os.path.exists("data"):
        subprocess.run([f"{tools}/initdb", "--data-checksums", "--wal-segsize=1", "data"], user="postgres", check=True)
    # A small WAL makes checkpoints frequent, and PostgreSQL then renames and reuses its segments.
    options = ["--listen_addresses=", f"--unix_socket_directories={os.getcwd()}", "--shared_buffers=1MB"]
    options += ["--min_wal_size=2MB", "--max_wal_size=2MB", "--dynamic_shared_memory_type=sysv"]
    server = subprocess.Popen([f"{tools}/postgres", "-D", "data", *options], user="postgres")
    connection = patiently(server, psycopg2.Error, lambda: psycopg2.connect(host=os.getcwd(), user="postgres"))
    connection.autocommit = True
    db = connection.cursor()
    db.execute("""CREATE TABLE IF NOT EXISTS log(n int PRIMARY KEY, value bytea);
        CREATE EXTENSION IF NOT EXISTS amcheck; SELECT * FROM verify_heapam('log', check_toast => true)""")
    assert db.fetchall() == []
    db.execute("SELECT bt_index_parent_check('log_pkey', true); SELECT n, value FROM log ORDER BY n")

    def store(number: int, token: str) -> None:
        db.execute("INSERT INTO log VALUES (%s, %s)", (number, padded(token)))

    return *last_of([(key, bytes(value)) for key, value in db.fetchall()]), store


def lmdb() -> Opened:
    import lmdb

    db = lmdb.open("data", map_size=1 << 30)

    def store(number: int, token: str) -> None:
        with db.begin(write=True) as transaction:
            transaction.put(b"%08d" % number, padded(token))

    with db.begin() as transaction:
        return *last_of(list(transaction.cursor())), store


def leveldb() -> Opened:
    import plyvel

    db = plyvel.DB("data", create_if_missing=True, paranoid_checks=True, write_buffer_size=1 << 16)
    pairs = list(db.iterator(verify_checksums=True))
    return *last_of(pairs), lambda number, token: db.put(b"%08d" % number, padded(token), sync=True)


def etcd() -> Opened:
    from urllib.request import urlopen

    # A clone runs beside the original, so each takes a loopback address of its own.
    host = socket.inet_ntoa((127 << 24 | os.getpid()).to_bytes(4))
    url = f"http://{host}:12379"
    options = ["--data-dir=data", "--logger=zap", "--log-level=error", "--snapshot-count=50"]
    options += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    server = subprocess.Popen(["etcd", *options, f"--listen-peer-urls=http://{host}:12380"])

    def call(method: str, **fields: bytes) -> dict:
        """etcd's requests time out while its disk waits."""
        body = json.dumps({name: base64.b64encode(it).decode() for name, it in fields.items()}).encode()
        return patiently(server, OSError, lambda: json.load(urlopen(f"{url}/v3/kv/{method}", body)))

    found = call("range", key=b"0", range_end=b"A").get("kvs", [])
    pairs = [(base64.b64decode(it["key"]), base64.b64decode(it["value"])) for it in found]
    return *last_of(pairs), lambda number, token: call("put", key=b"%08d" % number, value=padded(token))


PROGRAMS = {
    "journal": lambda: sqlite("PRAGMA journal_mode=DELETE"),
    "wal": lambda: sqlite("PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL"),
    "redis": redis,
    "rename": rename,
    "postgres": postgres,
    "lmdb": lmdb,
    "leveldb": leveldb,
    "etcd": etcd,
}

if __name__ == "__main__":
    number, token, store = PROGRAMS[sys.argv[1]]()
    os.write(1, f"last stored: {number} {token}\n".encode())
    while True:
        number, token = number + 1, os.urandom(4).hex()
        store(number, token)
        os.write(1, f"ack {number} {token}\n".encode())
        # A later commit would hide an early acknowledgement, so some faults must find the program idle.
        time.sleep(random.choice((0, 0, 0.15)))
