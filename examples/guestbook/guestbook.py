"""A guestbook on SQLite. It knows nothing of Synod; docs/applications/one-program.md runs it in a volume.

POST adds the request's text. POST and GET answer with the newest entries.
"""

import argparse
import contextlib
import json
import sqlite3
import threading
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

ENTRY_BYTES_MAX = 4096


class Guestbook(BaseHTTPRequestHandler):
    timeout = 10
    lock = threading.Lock()
    db: sqlite3.Connection

    def do_GET(self) -> None:
        with self.lock:
            rows = self.db.execute("SELECT id, text FROM entries ORDER BY id DESC LIMIT 100").fetchall()
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps([{"id": number, "text": text} for number, text in rows]).encode() + b"\n")

    def do_POST(self) -> None:
        try:
            text = self.read_text()
            with self.lock, self.db:
                self.db.execute("INSERT INTO entries (text) VALUES (?)", (text,))
        except ValueError:
            self.send_error(HTTPStatus.BAD_REQUEST, f"Send 1 to {ENTRY_BYTES_MAX} bytes of UTF-8")
        except sqlite3.OperationalError as error:
            self.send_error(HTTPStatus.INSUFFICIENT_STORAGE, str(error))
        else:
            self.do_GET()

    def read_text(self) -> str:
        length = int(self.headers.get("Content-Length", 0))
        if not 0 < length <= ENTRY_BYTES_MAX or len(body := self.rfile.read(length)) != length:
            raise ValueError(length)
        return body.decode()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("database")
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, default=8000)
    arguments = parser.parse_args()
    Guestbook.db = sqlite3.connect(arguments.database, check_same_thread=False)
    Guestbook.db.execute("PRAGMA journal_mode=WAL")
    Guestbook.db.execute("CREATE TABLE IF NOT EXISTS entries (id INTEGER PRIMARY KEY, text TEXT NOT NULL)")
    with ThreadingHTTPServer((arguments.host, arguments.port), Guestbook) as server:
        print(f"Listening on http://{arguments.host}:{arguments.port}", flush=True)
        with contextlib.suppress(KeyboardInterrupt):
            server.serve_forever()


if __name__ == "__main__":
    main()
