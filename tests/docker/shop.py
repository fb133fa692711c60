"""Two copies of examples/shop take orders behind a gateway, through one fault after another."""

import contextlib
import json
import re
import socket
import sys
import threading
import time
from collections.abc import Callable
from http.client import HTTPException, HTTPResponse
from pathlib import Path
from typing import Any

import images
import machine
from copies import Copy, Stage
from harness.tools import ROOT, running
from machine import eventually, report

PORT = 8000
VOLUMES = "/synod/data/synod-application/volumes"
FIRST_START_COMMITS_MAX = 200
# Neither Docker Compose may read anything into it.
PASSWORD = "a$b ${c} \"d' #e"


def connect() -> tuple[socket.socket, list[str]]:
    """A connection through the gateway, and the addresses of the copies that have accepted it."""
    connection, line = socket.create_connection(("127.0.0.1", PORT), timeout=60), b""
    while not line.endswith(b"\n") and (byte := connection.recv(1)):
        line += byte
    return connection, line.decode().split()


def ask(method: str, path: str, body: str = "") -> tuple[list[str], str | None]:
    """The copies that have accepted, and the body of a successful answer."""
    accepted: list[str] = []
    with contextlib.suppress(OSError, HTTPException):
        connection, accepted = connect()
        with connection:
            connection.sendall(f"{method} {path} HTTP/1.0\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
            response = HTTPResponse(connection)
            response.begin()
            return accepted, response.read().decode() if response.status == 200 else None
    return accepted, None


class Shop:
    def __init__(self, stage: Stage) -> None:
        text = (ROOT / "examples/shop/compose.yaml").read_text()
        for image in ("nginx:1.28", "postgres:17", "redis:8.2"):
            images.pull(image)
        text = text.replace("registry.example/shop:1", images.example("shop")).replace("redis:8", "redis:8.2")
        manifest = stage.protect("shop", text, dotenv=f"POSTGRES_PASSWORD={PASSWORD}")
        self._stage = stage
        self.holder, self.standby = (Copy(stage, it, manifest) for it in (1, 2))
        self._acknowledged: list[str] = []
        # The copies that have accepted each connection.
        self._accepted: list[list[str]] = []
        self._is_done = threading.Event()

    def run(self) -> None:
        self.start_late_and_reboot()
        self.start_again()
        gateway = [sys.executable, Path(__file__).with_name("first_to_accept.py"), PORT]
        with running([*gateway, self.standby.address, self.holder.address]):
            self.take_orders_through_faults()

    def take_orders_through_faults(self) -> None:
        self.add_standby_and_customer()
        self.kill_guard()
        for service in ("db", "queue", "web", "worker", "proxy"):
            self.kill_service(service)
        self.freeze_and_fail_over()
        self.fail_over("a kill of the engine", lambda: self.holder.shell("kill -9 $(cat /run/synod/engine.pid)"))
        self.freeze_and_resume()
        self.fail_over("a stop", self.stop_and_start)
        self.finish()

    def start_late_and_reboot(self) -> None:
        copy = self.holder
        with self._stage.cut_off():
            copy.up()
            eventually("guard has waited in vain", lambda: machine.inspect(copy.container)["RestartCount"])
        eventually("the first start has begun", lambda: "db is creating" in copy.health())
        # The signal keeps the first start from ending before the reboot.
        wait = f"until [ -s {VOLUMES}/db/PG_VERSION ]; do sleep 0.02; done; docker kill --signal=STOP shop-db-1"
        copy.shell(f"{wait}; touch {VOLUMES}/db/half; sync {VOLUMES}/db")
        assert "db is creating" in copy.health()
        machine.reboot()

    def start_again(self) -> None:
        copy = self.holder
        copy.up()
        eventually("the first start has begun again", lambda: "db is creating" in copy.health())
        began = time.monotonic()
        eventually("the database is complete", lambda: (it := copy.health()) and "db is creating" not in it)
        commits, seconds = copy.metric("commits_total"), time.monotonic() - began
        report(f"PostgreSQL's first start took {commits:.0f} commits in {seconds:.0f} s")
        # Guard also commits once a second in the background.
        assert commits - seconds < FIRST_START_COMMITS_MAX
        copy.awaits("serving")
        assert copy.shell(f"cd {VOLUMES}; test ! -e db/half; stat -c %u uploads uploads/*") == "1000\n1000"
        assert copy.shell("docker exec shop-web-1 sh -c 'echo \"$PGPASSWORD$SYNOD_VARIABLES_SECRET\"'") == PASSWORD

    def add_standby_and_customer(self) -> None:
        self.standby.up()
        assert eventually("the image's file is served", lambda: ask("GET", "/uploads/welcome")[1]) == "Welcome\n"
        assert re.fullmatch(r"[0-9a-f]{40}\.gateway\.example", eventually("the shop answers", self._state)["domain"])
        threading.Thread(target=self._order, daemon=True).start()
        self._settle(0)

    def _order(self) -> None:
        while not self._is_done.wait(0.3):
            name = f"order{len(self._accepted)}"
            accepted, answer = ask("POST", f"/orders/{name}", name)
            self._accepted.append(accepted)
            if answer:
                self._acknowledged.append(name)

    def _state(self) -> Any:
        return json.loads(ask("GET", "/orders")[1] or "null")

    def _await_order(self) -> None:
        # An order that is under way may be from before the fault.
        count = len(self._acknowledged) + 1
        eventually("the shop takes orders", lambda: len(self._acknowledged) > count)

    def _settle(self, since: int) -> None:
        """Checks that only the holder has accepted since that connection, and that nothing is lost."""
        self._await_order()
        self.holder.awaits("serving")
        self.standby.awaits("standby")
        # The worker learns of an order from Redis, reads its upload, and writes its size to PostgreSQL.
        expected = {name: len(name) for name in list(self._acknowledged)}.items()
        what = f"all {len(expected)} orders are complete"
        eventually(what, lambda: (it := self._state()) and expected <= it["orders"].items())
        assert all(it in ([], [self.holder.address]) for it in self._accepted[since:]), self._accepted[since:]

    def kill_service(self, service: str) -> None:
        since, inspect = len(self._accepted), f"docker inspect shop-{service}-1 --format"
        self.holder.shell(f"kill -9 $({inspect} '{{{{.State.Pid}}}}')")
        eventually(f"{service} has restarted", lambda: self.holder.shell(f"{inspect} '{{{{.RestartCount}}}}'") != "0")
        self._settle(since)

    def _change_roles(self, what: str, began: float) -> int:
        """Returns the number of the first connection that only the new holder may accept."""
        # Guard still has the lease, and its ports, for a moment after its engine has ended.
        eventually("the holder has given up", lambda: not self.holder.health().startswith(("serving", "unhealthy")))
        since = len(self._accepted) + 1
        self.holder, self.standby = self.standby, self.holder
        self.holder.awaits("serving")
        report(f"the failover after {what} took {time.monotonic() - began:.0f} s")
        return since

    def fail_over(self, what: str, fault: Callable[[], object]) -> None:
        began = time.monotonic()
        fault()
        self._settle(self._change_roles(what, began))

    def kill_guard(self) -> None:
        began = time.monotonic()
        machine.shell(f"kill -9 {self.holder.pid()}")
        # Docker restarts this copy before its lease ends, and either copy could then take the next one.
        with self._stage.cut_off(self.holder):
            since = self._change_roles("a kill of guard", began)
        self._settle(since)

    def stop_and_start(self) -> None:
        self.holder.project.compose("stop")
        assert machine.inspect(self.holder.container)["State"]["ExitCode"] == 0
        self.holder.up()

    def _await_freeze(self, idle: socket.socket) -> None:
        with idle:
            eventually("the holder is frozen", lambda: self.holder.health().startswith("frozen"))
            # The proxy is stopped, so only guard can have ended this connection.
            assert idle.recv(1) == b""
        assert self.holder.address not in ask("GET", "/orders")[0]

    def freeze_and_fail_over(self) -> None:
        (idle, _), began = connect(), time.monotonic()
        with self._stage.cut_off(self.holder):
            self._await_freeze(idle)
            since = self._change_roles("a freeze", began)
            self._await_order()
        self._settle(since)

    def freeze_and_resume(self) -> None:
        since, pid, (idle, _) = len(self._accepted), self.holder.pid(), connect()
        with self._stage.cut_off(self.standby):
            with self._stage.cut_off(self.holder):
                self._await_freeze(idle)
            self.holder.awaits("serving")
        self._settle(since)
        assert self.holder.pid() == pid

    def finish(self) -> None:
        self._is_done.set()
        assert all(len(it) <= 1 for it in self._accepted), self._accepted
        # Each of the five containers has one writable layer, and the earlier runs have left none.
        assert self.holder.shell("ls /var/lib/docker/synod/engine/overlay2 | grep -c init") == "5"
        report(f"{len(self._acknowledged)} of {len(self._accepted)} orders were acknowledged, and none is lost")
        for copy in (self.standby, self.holder):
            copy.project.remove()
