#!/usr/bin/env python3
"""The clusters that benchmarks measure. Import this module before `harness`, which it adds to the search path.

`clusters.py COMMAND…` runs the command against a new Synod cluster, with the nodes' URLs as its last arguments.
"""

import contextlib
import http.server
import json
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/support"))

from harness.clusters import NODES, Cluster, etcd, etcd_command, request, synod
from harness.tools import (
    POLL_S,
    ROOT,
    STOP_WITHIN_S,
    WAIT_S,
    GaveUp,
    children,
    cpu_s,
    free_ports,
    memory_mb,
    running,
    say,
    scratch,
    synod_binary,
    until,
)

__all__ = ["NODES", "Cluster", "etcd", "etcd_command", "request", "synod"]
__all__ += ["POLL_S", "ROOT", "STOP_WITHIN_S", "WAIT_S", "GaveUp", "children", "cpu_s", "free_ports", "memory_mb"]
__all__ += ["running", "say", "scratch", "synod_binary", "until"]

PROFILED_FUNCTIONS = 15
STEP_WITHIN_S = 180


class Processes:
    """A chain and nodes that a benchmark starts one by one. Setting `stop` interrupts its waits."""

    poll_s = 0.25

    def __init__(self, title: str, folder: Path, stop: threading.Event) -> None:
        self.title, self.folder, self.stop = title, folder, stop
        self.children: list[subprocess.Popen[bytes]] = []
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        # The group id of a process, by the name of its log.
        self.groups: dict[str, int] = {}

    def close(self) -> None:
        for child in reversed(self.children):
            child.kill()
            child.wait()

    def spawn(self, name: str, *command: object) -> subprocess.Popen[bytes]:
        with (self.folder / f"{name}.log").open("ab") as log:
            child = subprocess.Popen(
                list(map(str, command)),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={"HOME": str(self.folder)},
                group=self.groups.get(name),
            )
        self.children.append(child)
        return child

    def sleep(self, seconds: float) -> None:
        if self.stop.wait(seconds):
            raise InterruptedError

    def until(self, what: str, condition: Callable[[], Any], every_s: float | None = None) -> Any:
        def has_failed() -> bool:
            return self.stop.is_set() or any(child.poll() not in (None, -signal.SIGKILL) for child in self.children)

        try:
            return until(what, condition, STEP_WITHIN_S, every_s or self.poll_s, unless=has_failed)
        except GaveUp as why:
            if self.stop.is_set():
                raise InterruptedError from None
            logs = (
                f"\n{it.name}:\n{it.read_text(errors='replace')[-2000:]}" for it in sorted(self.folder.rglob("*.log"))
            )
            raise TimeoutError(f"{self.title}: {why}{''.join(logs)}") from why


@contextlib.contextmanager
def settled_synod(*options: object) -> Iterator[Cluster]:
    """The last node takes over soon after the start, which no timed run should include."""
    with synod(*options) as cluster:
        until("the last node to lead", lambda: request(cluster.ports[-1], "/status")["is_leader"])
        until("a first increment", lambda: request(cluster.ports[-1], "/increment", {}))
        yield cluster


@contextlib.contextmanager
def relay(port: int, target: int) -> Iterator[None]:
    """Answers GET requests with the JSON of another port."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            with contextlib.suppress(OSError):
                body = json.dumps(request(target, self.path)).encode()
                self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n" + body)

    with http.server.HTTPServer(("127.0.0.1", port), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


@contextlib.contextmanager
def separate_nodes(launcher: Sequence[object], count: int, *options: object) -> Iterator[tuple[Cluster, Path]]:
    """Runs each node as `LAUNCHER node`, with the chain and the agents of `synod up`, until all are voters.

    It also yields their working directory. `synod up` polls the nodes ten times a second to adopt them. It does so
    through relays that end after the start, so that no measurement includes that work.
    """
    first = free_ports(3 * count + 2)
    relays, ports, rpc = range(first, first + count), range(first + count, first + 2 * count), first + 2 * count
    with scratch("synod-") as folder, contextlib.ExitStack() as stack:

        def start(name: str, *command: object) -> int:
            log = stack.enter_context((folder / f"{name}.log").open("wb"))
            words = [*command, "--data-dir", folder / name, "--udp-port-base", rpc, "--multicast-port", rpc + count + 1]
            process = stack.enter_context(running(words, stdout=log, stderr=log, cwd=folder))
            stack.callback(process.kill)
            return process.pid

        start("up", synod_binary(), "up", "--no-nodes", "--nodes", count, "--base-http-port", first, "--rpc-port", rpc)
        until("the contract", (folder / "up/node.toml").read_text)
        shared = ["--config", folder / "up/node.toml", "--rpc", f"http://127.0.0.1:{rpc}", *options]
        pids = []
        for node, port in enumerate(ports, 1):
            own = ["--http-port", port, "--dstack-socket", folder / f"up/agents/{node}.sock"]
            pids.append(start(f"node{node}", *launcher, "node", node, *own, *shared))
        with contextlib.ExitStack() as relaying:
            for port, target in zip(relays, ports, strict=True):
                relaying.enter_context(relay(port, target))
            until("every node to vote", lambda: all(map(is_voter, ports)))
        yield Cluster(ports, pids), folder


def is_voter(port: int) -> bool:
    status = request(port, "/status")
    return bool(status["phase"] == "serving" and status.get("can_elect_without_chain"))


@contextlib.contextmanager
def quiet_synod(*options: object, wrapper: Sequence[object] = ()) -> Iterator[Cluster]:
    """Three nodes that elect as those of `synod up` do, but keep their leader, and that nothing polls."""
    with separate_nodes([*wrapper, synod_binary()], NODES, "--fast-elections", "--no-preempt", *options) as started:
        yield started[0]


@contextlib.contextmanager
def profile(pids: Sequence[int], seconds: float) -> Iterator[None]:
    """Samples the processes with perf, and prints where they spent their CPU time."""
    with scratch("perf-") as folder:
        samples = str(folder / "perf.data")
        record = ["perf", "record", "-q", "-e", "cpu-clock", "-F", "999", "-o", samples, "-p", ",".join(map(str, pids))]
        with subprocess.Popen([*record, "--", "sleep", str(seconds)]):
            yield
        for key in ("dso", "comm", "sym"):
            report = ["perf", "report", "-i", samples, "--stdio", "--no-children", "--sort", key, "-t", "|"]
            shares = re.findall(r"^ *([\d.]+%) *\|(.+?) *$", subprocess.check_output(report, text=True), re.MULTILINE)
            say("".join(f"    {share:>7} {name[:110]}\n" for share, name in shares[:PROFILED_FUNCTIONS]))


def main() -> None:
    if not sys.argv[1:] or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    with synod() as cluster:
        until("`synod up`", lambda: cluster.output and re.search("(?m)^ready", cluster.output.read_text()))
        if code := subprocess.call([*sys.argv[1:], *(f"http://127.0.0.1:{port}" for port in cluster.ports)]):
            sys.exit(code)


if __name__ == "__main__":
    main()
