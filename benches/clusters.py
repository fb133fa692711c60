#!/usr/bin/env python3
"""Starts clusters of Synod and of etcd on loopback, for benchmarks and for tests with other programs.

`clusters.py COMMAND…` runs the command against a new Synod cluster, with the nodes' URLs as its last arguments.
"""

import contextlib
import http.server
import json
import os
import re
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parent.parent
NODES = 3
POLL_S = 0.2
WAIT_S = 120
STOP_WITHIN_S = 30
PROFILED_FUNCTIONS = 15

T = TypeVar("T")


@dataclass
class Cluster:
    """The client ports and process ids of the nodes, in the same order."""

    ports: range
    pids: list[int]
    # The output of `synod up`, which names its console.
    output: Path | None = None
    # With TLS, the certificate of the nodes' CA.
    ca: Path | None = None
    # With authentication, an administrator's Authorization header and the token of the user who sends the load.
    admin: str | None = None
    token: str | None = None

    def url(self, port: int) -> str:
        return f"{'https' if self.ca else 'http'}://127.0.0.1:{port}"

    def request(self, port: int, path: str, body: object = None) -> Any:
        return request(port, path, body, self.ca, self.admin)

    def experiment(self, command: str) -> None:
        """Runs a command of `synod up`'s prompt, such as `delay 25`."""
        output = self.output or sys.exit("This cluster has no console.")
        console = wait_for("the console", lambda: re.search(r"Console: http://[\d.]+:(\d+)", output.read_text()))
        request(int(console[1]), "/lab", {"command": command})

    def leader(self) -> int:
        """Waits for a leader, and returns its port."""

        def leads(port: int) -> bool:
            with contextlib.suppress(OSError):
                status = self.request(port, "/v3/maintenance/status", {})
                return bool(status.get("leader") == status["header"]["member_id"])
            return False

        return wait_for("a leader", lambda: next(filter(leads, self.ports), None))


def say(line: str) -> None:
    print(line, flush=True)


def synod_binary() -> str:
    """The binary that SYNOD_BINARY names. Without one, it builds the shipped profile and sets the variable."""
    if not os.environ.get("SYNOD_BINARY"):
        shipped = ["--profile", "dist", "--no-default-features", "--features", "demo,tls"]
        # Profiles and counts need the names of functions.
        symbols = {"CARGO_PROFILE_DIST_STRIP": "false", **os.environ}
        subprocess.run(["cargo", "build", "--locked", *shipped, "--bin", "synod"], cwd=ROOT, env=symbols, check=True)
        os.environ["SYNOD_BINARY"] = str(ROOT / "target/dist/synod")
    return os.path.abspath(os.environ["SYNOD_BINARY"])


def free_ports(count: int) -> int:
    """The first of `count` consecutive free ports."""
    return int(subprocess.check_output([ROOT / "scripts/ports.py", str(count)]))


def request(port: int, path: str, body: object = None, ca: Path | None = None, authorization: str | None = None) -> Any:
    """Sends a GET, or a POST if there is a body. By default it presents SYNOD_HTTP_TOKEN if that is set."""
    if not authorization and (token := os.environ.get("SYNOD_HTTP_TOKEN")):
        authorization = f"Bearer {token}"
    headers = {"Authorization": authorization} if authorization else {}
    data = None if body is None else json.dumps(body).encode()
    message = urllib.request.Request(f"{'https' if ca else 'http'}://127.0.0.1:{port}{path}", data, headers)
    context = ssl.create_default_context(cafile=ca) if ca else None
    with urllib.request.urlopen(message, timeout=30, context=context) as response:
        return json.load(response)


def wait_for(what: str, look: Callable[[], T | None]) -> T:
    """Polls until `look` returns a true value. A failed request counts as false."""
    deadline = time.monotonic() + WAIT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if found := look():
                return found
        time.sleep(POLL_S)
    sys.exit(f"Timed out after {WAIT_S} s while waiting for {what}.")


def memory_mb(pid: int, field: str = "VmRSS") -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{field}:")) * 1024 / 1e6


def cpu_s(pid: int, with_reaped: bool = False) -> float:
    """The time of all threads is exact. That of reaped children is in clock ticks."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    reaped_s = sum(map(int, fields[13:15])) / os.sysconf("SC_CLK_TCK") if with_reaped else 0
    # This is the clock that clock_getcpuclockid(3) returns.
    return time.clock_gettime(~pid << 3 | 2) + reaped_s


def children(pid: int) -> list[int]:
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    return sorted(int(child) for path in lists for child in path.read_text().split())


@contextlib.contextmanager
def running(command: Sequence[object], **options: Any) -> Iterator["subprocess.Popen[bytes]"]:
    process = subprocess.Popen([str(word) for word in command], stdin=subprocess.DEVNULL, **options)
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(STOP_WITHIN_S)
        except subprocess.TimeoutExpired:
            process.kill()


@contextlib.contextmanager
def scratch(prefix: str) -> Iterator[Path]:
    """A temporary directory. After a failure it prints the end of each `*.log` file in it."""
    with tempfile.TemporaryDirectory(prefix=prefix) as folder:
        try:
            yield Path(folder)
        except BaseException:
            for log in sorted(Path(folder).rglob("*.log")):
                print(f"--- {log.relative_to(folder)}\n{log.read_text(errors='replace')[-2000:]}", file=sys.stderr)
            raise


@contextlib.contextmanager
def synod(*options: object, binary: str | None = None) -> Iterator[Cluster]:
    """Runs `synod up` until every node serves linearizable reads."""
    binary = binary or synod_binary()
    first = free_ports(2 * NODES + 1)
    ports = range(first, first + NODES)
    with scratch("synod-") as folder, (folder / "up.log").open("wb") as log:
        command = [binary, "up", "--nodes", NODES, "--data-dir", folder / "data"]
        command += ["--base-http-port", first, "--rpc-port", first + NODES, "--udp-port-base", first + NODES, *options]
        with running(command, stdout=log, stderr=log) as up:
            wait_for("Synod", lambda: all(request(port, "/counter?consistency=linearizable") for port in ports))
            yield Cluster(ports, children(up.pid), folder / "up.log")


@contextlib.contextmanager
def settled_synod(*options: object) -> Iterator[Cluster]:
    """The last node takes over soon after the start, which no timed run should include."""
    with synod(*options) as cluster:
        wait_for("the last node to lead", lambda: request(cluster.ports[-1], "/status")["is_leader"])
        wait_for("a first increment", lambda: request(cluster.ports[-1], "/increment", {}))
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
        wait_for("the contract", (folder / "up/node.toml").read_text)
        shared = ["--config", folder / "up/node.toml", "--rpc", f"http://127.0.0.1:{rpc}", *options]
        pids = []
        for node, port in enumerate(ports, 1):
            own = ["--http-port", port, "--dstack-socket", folder / f"up/agents/{node}.sock"]
            pids.append(start(f"node{node}", *launcher, "node", node, *own, *shared))
        with contextlib.ExitStack() as relaying:
            for port, target in zip(relays, ports, strict=True):
                relaying.enter_context(relay(port, target))
            wait_for("every node to vote", lambda: all(map(is_voter, ports)))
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


def etcd_command(folder: Path, ports: range, port: int, scheme: str = "http") -> list[str]:
    peers = ",".join(f"n{port}={scheme}://127.0.0.1:{port + len(ports)}" for port in ports)
    client, peer = f"{scheme}://127.0.0.1:{port}", f"{scheme}://127.0.0.1:{port + len(ports)}"
    command = ["etcd", "--name", f"n{port}", "--data-dir", f"{folder}/{port}", "--initial-cluster", peers]
    command += ["--listen-client-urls", client, "--advertise-client-urls", client, "--log-level", "error"]
    command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
    return command


@contextlib.contextmanager
def etcd(*options: object, count: int = NODES, ca: Path | None = None) -> Iterator[Cluster]:
    """Runs etcd with its default settings, which sync each write on a majority."""
    first = free_ports(2 * count)
    ports = range(first, first + count)
    with scratch("etcd-") as folder, (folder / "etcd.log").open("ab") as log, contextlib.ExitStack() as stack:
        pids = []
        for port in ports:
            command = [*etcd_command(folder, ports, port, "https" if ca else "http"), *options]
            member = stack.enter_context(running(command, stdout=log, stderr=log))
            # The last members would wait in vain to hand over their leadership.
            stack.callback(member.kill)
            pids.append(member.pid)
        yield Cluster(ports, pids, ca=ca)


def main() -> None:
    if not sys.argv[1:] or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    with synod() as cluster:
        wait_for("`synod up`", lambda: cluster.output and re.search("(?m)^ready", cluster.output.read_text()))
        if code := subprocess.call([*sys.argv[1:], *(f"http://127.0.0.1:{port}" for port in cluster.ports)]):
            sys.exit(code)


if __name__ == "__main__":
    main()
