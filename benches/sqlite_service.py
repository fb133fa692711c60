"""sqlite_service.py PORT: inserts one row for each byte that a client sends, and answers after the commit."""

import socketserver
import sqlite3
import sys
import threading

DATABASE = sqlite3.connect("rows.db", check_same_thread=False, isolation_level=None)
DATABASE.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL; CREATE TABLE IF NOT EXISTS rows(value)")
LOCK = threading.Lock()


class Handler(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        while self.request.recv(1):
            with LOCK:
                DATABASE.execute("INSERT INTO rows VALUES (randomblob(100))")
            self.request.sendall(b"1")


class Server(socketserver.ThreadingTCPServer):
    request_queue_size = 128


Server(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
