#!/usr/bin/env python3
"""Starts clusters of Synod and of etcd on loopback, for benchmarks and for tests with other programs.

`clusters.py COMMAND…` runs the command against a new Synod cluster, with the nodes' URLs as its last arguments.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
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

    def experiment(self, command: str) -> None:
        """Runs a command of `synod up`'s prompt, such as `delay 25`."""
        output = self.output or sys.exit("This cluster has no console.")
        console = wait_for("the console", lambda: re.search(r"Console: http://[\d.]+:(\d+)", output.read_text()))
        request(int(console[1]), "/lab", {"command": command})

    def leader(self) -> int:
        """Waits for a leader, and returns its port."""

        def leads(port: int) -> bool:
            with contextlib.suppress(OSError):
                status = request(port, "/v3/maintenance/status", {})
                return bool(status.get("leader") == status["header"]["member_id"])
            return False

        return wait_for("a leader", lambda: next(filter(leads, self.ports), None))


def say(line: str) -> None:
    print(line, flush=True)


def synod_binary() -> str:
    """The binary that SYNOD_BINARY names. Without one, it builds the shipped profile and sets the variable."""
    if not os.environ.get("SYNOD_BINARY"):
        shipped = ["--profile", "dist", "--no-default-features", "--features", "demo,tls"]
        subprocess.run(["cargo", "build", "--locked", *shipped, "--bin", "synod"], cwd=ROOT, check=True)
        os.environ["SYNOD_BINARY"] = str(ROOT / "target/dist/synod")
    return os.path.abspath(os.environ["SYNOD_BINARY"])


def free_ports(count: int) -> int:
    """The first of `count` consecutive free ports."""
    return int(subprocess.check_output([ROOT / "scripts/ports.py", str(count)]))


def request(port: int, path: str, body: object = None) -> Any:
    """Sends a GET, or a POST if there is a body. It presents SYNOD_HTTP_TOKEN if that is set."""
    token = os.environ.get("SYNOD_HTTP_TOKEN")
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    data = None if body is None else json.dumps(body).encode()
    message = urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, headers)
    with urllib.request.urlopen(message, timeout=30) as response:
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
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11 : 15 if with_reaped else 13])) / os.sysconf("SC_CLK_TCK")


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


def etcd_command(folder: Path, ports: range, port: int) -> list[str]:
    peers = ",".join(f"n{port}=http://127.0.0.1:{port + len(ports)}" for port in ports)
    client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + len(ports)}"
    command = ["etcd", "--name", f"n{port}", "--data-dir", f"{folder}/{port}", "--initial-cluster", peers]
    command += ["--listen-client-urls", client, "--advertise-client-urls", client, "--log-level", "error"]
    command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
    return command


@contextlib.contextmanager
def etcd() -> Iterator[Cluster]:
    """Runs etcd with its default settings, which sync each write on a majority."""
    first = free_ports(2 * NODES)
    ports = range(first, first + NODES)
    with scratch("etcd-") as folder, (folder / "etcd.log").open("ab") as log, contextlib.ExitStack() as stack:
        pids = []
        for port in ports:
            member = stack.enter_context(running(etcd_command(folder, ports, port), stdout=log, stderr=log))
            # The last members would wait in vain to hand over their leadership.
            stack.callback(member.kill)
            pids.append(member.pid)
        yield Cluster(ports, pids)


def main() -> None:
    if not sys.argv[1:] or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    with synod() as cluster:
        wait_for("`synod up`", lambda: cluster.output and re.search("(?m)^ready", cluster.output.read_text()))
        if code := subprocess.call([*sys.argv[1:], *(f"http://127.0.0.1:{port}" for port in cluster.ports)]):
            sys.exit(code)


if __name__ == "__main__":
    main()
