"""A team runs a web application with PostgreSQL from day to day."""

import itertools
import os
import re
import threading
import time

import simulated
from access import app, piped
from images import PYTHON
from machine import eventually, report
from probes import fetch

SERVER = """
import http.server, os, psycopg2

class Orders(http.server.SimpleHTTPRequestHandler):
    def do_POST(self):
        name = self.rfile.read(int(self.headers["Content-Length"])).decode()
        db = psycopg2.connect(host="db", user="postgres", password="hunter2")
        with db:
            db.cursor().execute("insert into orders values (%s)", [name])
        db.close()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"stored")

os.chdir("/uploads")
http.server.ThreadingHTTPServer(("", 8000), Orders).serve_forever()
"""
FILE = """x-synod:
  owner-access: full
  owner-key: "{owner}"
  import: [./uploads]
  {settings}
services:
  db:
    image: postgres:17
    environment: {{ POSTGRES_PASSWORD: hunter2 }}
    healthcheck: {{ test: [CMD, pg_isready, -h, db] }}
    volumes: ["db:/var/lib/postgresql/data"]
  migrate:
    image: postgres:17
    entrypoint: [psql, "postgres://postgres:hunter2@db", -c, "{migration}"]
    tmpfs: /var/lib/postgresql/data
    depends_on: {{ db: {{ condition: service_healthy }} }}
  web:
    image: {python}
    init: true
    command: [python, /server.py]
    ports: ["8000:8000"]
    volumes: ["./uploads:/uploads", "./server.py:/server.py:ro"]
    depends_on: {{ migrate: {{ condition: service_completed_successfully }} }}
volumes:
  db:
"""
GOOD, BAD = "create table if not exists orders (name text)", "alter table orders drop column missing"
# A step that is taken, and not only planned.
WITHDRAWS = re.compile(r"\d/\d+ +withdraw compose hash")
DUMP = b"create table users (name text); insert into users values ('imported');"


def write(it, migration, settings=""):
    text = FILE.format(owner=simulated.OWNER, migration=migration, settings=settings, python=PYTHON)
    it.write({"compose.yaml": text, "server.py": SERVER})


def sql(it, text):
    return app(it, "exec", "db", "--", "psql", "-Upostgres", "-Atc", text)


class Customer(threading.Thread):
    """Sends orders to whichever copy takes them, and keeps those that were acknowledged."""

    def __init__(self, addresses):
        super().__init__(daemon=True)
        self.addresses, self.acknowledged, self.stop = addresses, [], threading.Event()

    def run(self):
        for number in itertools.count():
            if self.stop.wait(0.25):
                return
            if any(fetch(it, 8000, body=f"order-{number}") == "stored" for it in self.addresses):
                self.acknowledged.append((f"order-{number}", time.monotonic()))

    def await_order(self):
        count = len(self.acknowledged)
        eventually("an order is acknowledged", lambda: len(self.acknowledged) > count + 1)

    def report_pause(self, since):
        times = [it for _, it in self.acknowledged if it >= since]
        report(f"the longest pause was {max(b - a for a, b in itertools.pairwise(times)):.0f} s")


def follow(it, customer):
    customer.addresses = [it.address(copy) for copy in it.status()]
    customer.await_order()


def failed_upgrade(it, customer):
    hashes, began = {copy["compose_hash"] for copy in it.status().values()}, time.monotonic()
    customer.await_order()
    write(it, BAD)
    output = it.deploy(code=1)
    for text in ('column "missing"', "synod deploy --revert web", "synod app restore web"):
        assert text in output, output
    assert not WITHDRAWS.search(output) and "does not exist" in app(it, "logs", "migrate")
    assert WITHDRAWS.search(it.deploy("--revert=web"))
    follow(it, customer)
    customer.report_pause(began)
    assert {copy["compose_hash"] for copy in it.status().values()} == hashes
    write(it, GOOD)
    assert "withdraw" not in it.deploy("--plan")


def web_application(folder):
    """Existing files and a dump go in, an upgrade fails and is taken back, a dump comes out, and a copy is killed."""
    with simulated.deployment(folder, PYTHON, "postgres:17") as it:
        photo = os.urandom(500_000).hex()
        it.write({"uploads/2026/photo.txt": photo})
        write(it, GOOD)
        it.deploy()
        assert fetch(it.address(it.copy_that_is("serving")), 8000, "/2026/photo.txt") == photo
        assert piped(it, "db", "--", "psql", "-Upostgres", data=DUMP).returncode == 0
        sql(it, "insert into users values ('administrator')")

        customer = Customer([])
        customer.start()
        follow(it, customer)
        failed_upgrade(it, customer)
        assert "administrator" in app(it, "exec", "db", "--", "pg_dump", "-Upostgres")
        assert it.fail_over(8000, "/2026/photo.txt") == photo
        customer.await_order()
        customer.stop.set()
        customer.join()
        assert sql(it, "select name from users").split() == ["imported", "administrator"]
        assert {name for name, _ in customer.acknowledged} <= set(sql(it, "select name from orders").split())


def unattended(folder):
    """A file that declares its migrations backward compatible goes back by itself."""
    with simulated.deployment(folder, PYTHON, "postgres:17", copies=1) as it:
        it.write({"uploads/photo.txt": "photo"})
        write(it, GOOD)
        it.deploy()
        write(it, BAD, "migrations: backward-compatible")
        output = it.deploy(code=1)
        assert "the old version serves again" in output, output
        assert fetch(it.address(it.copy_that_is("serving")), 8000, body="order") == "stored"
        write(it, GOOD)
        assert "withdraw" not in it.deploy("--plan")
