"""A light client that puts and reads at every node, and the checks of the history that it records."""

import base64
import contextlib
import itertools
import json
import os
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from clusters import ROOT
from harness.kv_client import b64, prefix
from providers import request

# Each node gets a request at this interval: four puts, then a read.
REQUEST_EVERY_S = 0.2
READ_EVERY = 5
# Every second put overwrites one of these keys. The others write a key of their own, which must exist at the end.
SHARED_KEYS = 4
PREFIX = "fault/"
# `request` waits for 5 s, and five nodes get 25 requests a second.
IN_FLIGHT_MAX = 160

# The input of tests/model/linearizable.rs, with times in microseconds since the start of the run.
Call = dict[str, Any]


def decoded(text: str) -> int:
    return int(base64.b64decode(text).decode().removeprefix(PREFIX))


class Client:
    """It never retries, and never waits for one answer before it sends the next request."""

    def __init__(self, ports: range, began: float) -> None:
        self.ports, self.began = ports, began
        self.history: list[Call] = []

    def now_us(self) -> int:
        return round((time.monotonic() - self.began) * 1e6)

    def call(self, port: int, key: int, value: int | None) -> None:
        """Puts the value, or reads if there is none."""
        name, called = {"key": b64(f"{PREFIX}{key}")}, self.now_us()
        if value is None:
            answer = request(port, "POST", "/v3/kv/range", json.dumps(name))
            found = next(iter(answer.get("kvs", [])), None)
        else:
            put = {**name, "value": b64(str(value)), "prev_kv": True}
            answer = request(port, "POST", "/v3/kv/put", json.dumps(put))
            found = answer.get("prev_kv")
        outcome = None
        if "header" in answer:
            outcome = {"returned": self.now_us(), "found": decoded(found["value"]) if found else None}
        action = "get" if value is None else {"put": value}
        self.history.append({"key": key, "action": action, "called": called, "outcome": outcome})

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        done = threading.Event()

        def send(pool: ThreadPoolExecutor) -> None:
            calls = []
            for turn in itertools.count():
                if done.wait(self.began + turn * REQUEST_EVERY_S / len(self.ports) - time.monotonic()):
                    break
                lap, place = divmod(turn, len(self.ports))
                value = None if (lap + place) % READ_EVERY == 0 else SHARED_KEYS + turn
                key = value if value and turn % 2 else turn // 2 % SHARED_KEYS
                calls.append(pool.submit(self.call, self.ports[place], key, value))
            for call in calls:
                call.result()

        with ThreadPoolExecutor(IN_FLIGHT_MAX) as pool:
            sender = pool.submit(send, pool)
            try:
                yield
            finally:
                done.set()
            sender.result()

    def read_all(self, port: int) -> int | None:
        """Adds a read of every key to the history. Returns the number of missing keys, or None without an answer."""
        called = self.now_us()
        answer = request(port, "POST", "/v3/kv/range", json.dumps(prefix(PREFIX)))
        if "header" not in answer:
            return None
        returned = self.now_us()
        stored = {decoded(pair["key"]): decoded(pair["value"]) for pair in answer.get("kvs", [])}
        written = {call["key"] for call in acknowledged_puts(self.history)}
        for key in written | set(stored):
            outcome = {"returned": returned, "found": stored.get(key)}
            self.history.append({"key": key, "action": "get", "called": called, "outcome": outcome})
        return len(written - set(stored))


def acknowledged_puts(history: list[Call]) -> list[Call]:
    return [call for call in history if call["action"] != "get" and call["outcome"]]


def verdict(history: list[Call]) -> str:
    """`linearizable`, `illegal` or `unknown`.

    Each call without an outcome can double the search, so those whose value nobody found are left out. They can take
    effect last, where nobody sees them.
    """
    found = {call["outcome"]["found"] for call in history if call["outcome"]}
    calls = [it for it in history if it["outcome"] or (it["action"] != "get" and it["action"]["put"] in found)]
    cargo = ["cargo", "run", "--quiet", "--locked", "-p", "synod-model", "--features", "porcupine"]
    command = [os.path.abspath(binary)] if (binary := os.environ.get("LINEARIZABLE")) else cargo
    return subprocess.check_output(command, input=json.dumps(calls), cwd=ROOT, text=True).strip()


def checker_finds_lost_write() -> bool:
    put = {"key": 0, "action": {"put": 1}, "called": 0, "outcome": {"returned": 1, "found": None}}
    read = {"key": 0, "action": "get", "called": 2, "outcome": {"returned": 3, "found": None}}
    return verdict([put, read]) == "illegal"
