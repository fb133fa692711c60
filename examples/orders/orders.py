"""The web application of docs/start/production.md. It knows nothing of Synod. usage: orders.py [SQL_FILE]

POST adds the request's text as an order, and GET lists the orders. With a file, it only runs that file's statements.
The variables PGHOST, PGUSER and PGPASSWORD name the database.
"""

import json
import sys
from contextlib import closing
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg2  # type: ignore[import-untyped]

ITEM_BYTES_MAX = 200


def query(statement: str, item: str | None = None) -> list[str]:
    """Commits the statement, and returns the first column of its result."""
    with closing(psycopg2.connect("")) as connection:
        connection.autocommit = True
        rows = connection.cursor()
        rows.execute(statement, None if item is None else [item])
        return [row[0] for row in rows] if rows.description else []


class Orders(BaseHTTPRequestHandler):
    timeout = 10

    def do_GET(self) -> None:
        body = json.dumps(query("SELECT item FROM orders ORDER BY id")) + "\n"
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(body.encode())

    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "")
        if not length.isdecimal() or not 0 < int(length) <= ITEM_BYTES_MAX:
            return self.send_error(HTTPStatus.BAD_REQUEST, f"Send 1 to {ITEM_BYTES_MAX} bytes")
        query("INSERT INTO orders (item) VALUES (%s)", self.rfile.read(int(length)).decode(errors="replace"))
        self.do_GET()


if len(sys.argv) > 1:
    query(Path(sys.argv[1]).read_text(encoding="utf-8-sig"))
else:
    ThreadingHTTPServer(("", 8000), Orders).serve_forever()
