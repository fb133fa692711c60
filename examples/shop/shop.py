"""A web shop that knows nothing of Synod. usage: shop.py web | worker

POST /orders/NAME saves the body as an upload, adds a row to PostgreSQL, and queues a job in Redis. The worker reads the
upload, and writes its size to the row. GET /orders lists the rows.
"""

import contextlib
import json
import os
import re
import signal
import socket
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import psycopg2  # type: ignore[import-untyped]

UPLOADS = Path("/uploads")
UPLOAD_BYTES_MAX = 1 << 20


def sql(statement: str, *values: object) -> list[Any]:
    with contextlib.closing(psycopg2.connect(host="db", user="postgres")) as db, db, db.cursor() as cursor:
        cursor.execute(statement, values)
        return list(cursor) if cursor.description else []


def redis(command: str) -> str | None:
    """Sends an inline command whose answer is a number, one line of text or nothing."""
    with socket.create_connection(("queue", 6379)) as connection, connection.makefile() as answer:
        connection.sendall(f"{command}\r\n".encode())
        line = answer.readline().strip()
        if not line.startswith((":", "$")):
            raise OSError(f"Redis answered {line!r}")
        if line == "$-1":
            return None
        return answer.readline().strip() if line.startswith("$") else line[1:]


class Shop(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.answer({"domain": os.environ["SHOP_DOMAIN"], "orders": dict(sql("SELECT name, size FROM orders"))})

    def do_POST(self) -> None:
        path, size = re.fullmatch(r"/orders/(\w+)", self.path, re.ASCII), int(self.headers["Content-Length"] or 0)
        if not path or not 0 <= size <= UPLOAD_BYTES_MAX:
            return self.send_error(400)
        (UPLOADS / path[1]).write_bytes(self.rfile.read(size))
        sql("INSERT INTO orders VALUES (%s) ON CONFLICT DO NOTHING", path[1])
        redis(f"RPUSH jobs {path[1]}")
        self.answer({"ordered": path[1]})

    def answer(self, body: object) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(text := json.dumps(body).encode())))
        self.end_headers()
        self.wfile.write(text)


def web() -> None:
    sql("CREATE TABLE IF NOT EXISTS orders (name text PRIMARY KEY, size int)")
    server = ThreadingHTTPServer(("", 8000), Shop)
    Path("/tmp/ready").touch()
    server.serve_forever()


def worker() -> None:
    """A job leaves the queue only after its result is committed."""
    Path("/tmp/ready").touch()
    while True:
        try:
            while name := redis("LINDEX jobs 0"):
                sql("UPDATE orders SET size = %s WHERE name = %s", len((UPLOADS / name).read_bytes()), name)
                redis("LPOP jobs")
        except (OSError, psycopg2.Error) as why:
            print(why, file=sys.stderr)
        time.sleep(1)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    {"web": web, "worker": worker}[sys.argv[1]]()
