"""POST adds an order, the worker completes it, and GET lists all. usage: orders.py migration | web | worker"""

import contextlib
import json
import signal
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg2


def sql(statement, *values):
    with contextlib.closing(psycopg2.connect(host="db", user="postgres")) as db, db, db.cursor() as cursor:
        cursor.execute(statement, values)
        return list(cursor) if cursor.description else []


class Orders(BaseHTTPRequestHandler):
    def do_GET(self):
        text = json.dumps(dict(sql("SELECT name, is_done FROM orders")))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(text.encode())

    def do_POST(self):
        sql("INSERT INTO orders VALUES (%s, false)", self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.do_GET()


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
match sys.argv[1]:
    case "migration":
        sql("CREATE TABLE IF NOT EXISTS orders (name text PRIMARY KEY, is_done boolean)")
    case "web":
        server = ThreadingHTTPServer(("", 8000), Orders)
        Path("/tmp/ready").touch()
        server.serve_forever()
    case "worker":
        while True:
            sql("UPDATE orders SET is_done = true WHERE NOT is_done")
            time.sleep(1)
