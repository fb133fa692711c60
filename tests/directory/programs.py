"""Programs that count in the working directory, and know nothing of Synod.

Each checks its data and prints `found N TOKEN`. It then stores random tokens, and prints `ack N TOKEN` for each.
"""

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


PROGRAMS = {
    "journal": lambda: sqlite("PRAGMA journal_mode=DELETE"),
    "wal": lambda: sqlite("PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL"),
    "redis": redis,
    "rename": rename,
}

if __name__ == "__main__":
    number, token, store = PROGRAMS[sys.argv[1]]()
    os.write(1, f"found {number} {token}\n".encode())
    while True:
        number, token = number + 1, os.urandom(4).hex()
        store(number, token)
        os.write(1, f"ack {number} {token}\n".encode())
        # A later commit would hide an early acknowledgement, so some faults must find the program idle.
        time.sleep(random.choice((0, 0, 0.15)))
