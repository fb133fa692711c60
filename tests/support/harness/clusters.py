"""Clusters of Synod and of etcd on loopback, and the faults that tests cause in them."""

import contextlib
import os
import re
import shutil
import signal
import ssl
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness import tools
from harness.tools import Json, children, free_ports, run, running, scratch, synod_binary, until

NODES = 3
ALL = range(1, NODES + 1)
# A deployment's value. The default on a development chain is 0.
ROLLBACK_TOLERANCE = 1


@dataclass
class Cluster:
    """The client ports and process ids of the nodes, in the same order. Faults need a cluster of `synod up`."""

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
        output = self.output
        assert output, "this cluster has no console"
        console = until("the console", lambda: re.search(r"Console: http://[\d.]+:(\d+)", output.read_text()))
        request(int(console[1]), "/lab", {"command": command})

    def leader(self) -> int:
        """Waits for a leader, and returns its port."""

        def leads(port: int) -> bool:
            with contextlib.suppress(OSError):
                status = self.request(port, "/v3/maintenance/status", {})
                return bool(status.get("leader") == status["header"]["member_id"])
            return False

        return until("a leader", lambda: next(filter(leads, self.ports), None))

    @property
    def data(self) -> Path:
        """The data directory of `synod up`."""
        assert self.output, "`synod up` has not started this cluster"
        return self.output.with_name("data")

    def status(self) -> Json:
        return dict(until("node 1", lambda: self.request(self.ports[0], "/status")))

    def order(self, command: str, nodes: Iterable[int] = ALL) -> None:
        """Runs a command of the prompt, such as `kill`, for each node."""
        for node in nodes:
            self.experiment(f"{command} {node}")

    def await_voters(self) -> None:
        """Waits until every node serves and votes. Before that, another fault could cause a cold start."""

        def votes(port: int) -> bool:
            self.request(port, "/counter?consistency=linearizable")
            return not self.request(port, "/status")["muted"]

        until("every node to vote", lambda: all(map(votes, self.ports)))

    def logs(self, nodes: Iterable[int] = ALL) -> list[Path]:
        return [self.data / f"node{node}/log" for node in nodes]

    def lose_disks(self, nodes: Iterable[int] = ALL) -> None:
        """Restarts all nodes, and these without their logs."""
        self.order("kill")
        for log in self.logs(nodes):
            shutil.rmtree(log)
        self.order("start")

    def copy_disks(self) -> None:
        """Saves the logs for `roll_disks_back`. The nodes must not have restarted."""
        copy_logs(self.pids, self.logs())

    def roll_disks_back(self) -> None:
        self.order("kill")
        roll_logs_back(self.logs())
        self.order("start")

    def restore(self, backup: Path) -> None:
        """Loses every disk, and recovers from the backup."""
        self.lose_disks()
        until("the restore", lambda: self._succeeds(1, "snapshot", "restore", backup))
        until("the restored log", lambda: self.status()["log"]["begins"] > 1)
        self.recover()

    def recover(self) -> None:
        def has_recovered() -> bool:
            for node in (2, 3, 1):
                self._succeeds(node, "recover")
            return self.status().get("recoveries") == 1

        until("the recovery", has_recovered)
        self.await_voters()

    def _succeeds(self, node: int, *words: object) -> bool:
        with contextlib.suppress(tools.CommandFailed):
            run(synod_binary(), *words, "--yes", "--data-dir", self.data / f"node{node}")
            return True
        return False


@contextlib.contextmanager
def stopped(pids: list[int], then: signal.Signals = signal.SIGCONT) -> Iterator[None]:
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        files = [Path(f"/proc/{pid}/status") for pid in pids]
        until("the stop", lambda: all("State:\tT" in it.read_text() for it in files), every_s=0.01)
        yield
    finally:
        for pid in pids:
            os.kill(pid, then)


def copy_logs(pids: list[int], logs: list[Path]) -> None:
    """Copies the logs of running nodes, which stop too briefly for an election."""
    with stopped(pids):
        for log in logs:
            shutil.copytree(log, log.with_name("older"))


def roll_logs_back(logs: list[Path]) -> None:
    for log in logs:
        shutil.rmtree(log)
        log.with_name("older").rename(log)


def check_tolerance(status: Json) -> None:
    found = status["rollback_tolerance"]
    assert found == str(ROLLBACK_TOLERANCE), f"expected the rollback tolerance {ROLLBACK_TOLERANCE}, found {found}"


def request(port: int, path: str, body: object = None, ca: Path | None = None, authorization: str | None = None) -> Any:
    """Sends a request to a port of loopback. By default it presents SYNOD_HTTP_TOKEN if that is set."""
    if not authorization and (token := os.environ.get("SYNOD_HTTP_TOKEN")):
        authorization = f"Bearer {token}"
    headers = {"Authorization": authorization} if authorization else {}
    tls = ssl.create_default_context(cafile=ca) if ca else None
    return tools.request(f"{'https' if ca else 'http'}://127.0.0.1:{port}{path}", body, tls, **headers)


@contextlib.contextmanager
def synod(*options: object, binary: str | None = None, home: Path | None = None) -> Iterator[Cluster]:
    """Runs `synod up` until every node votes. With `home`, the cluster keeps its data and ports for another start."""
    binary = binary or synod_binary()
    with contextlib.nullcontext(home) if home else scratch("synod-") as folder, (folder / "up.log").open("wb") as log:
        if not (saved := folder / "port").exists():
            saved.write_text(str(free_ports(2 * NODES + 1)))
        first = int(saved.read_text())
        command = [binary, "up", "--nodes", NODES, "--data-dir", folder / "data"]
        command += ["--base-http-port", first, "--rpc-port", first + NODES, "--udp-port-base", first + NODES, *options]
        variables = os.environ | {"SYNOD_ROLLBACK_TOLERANCE": str(ROLLBACK_TOLERANCE)}
        with running(command, stdout=log, stderr=log, env=variables) as up:
            cluster = Cluster(range(first, first + NODES), [], folder / "up.log")
            cluster.await_voters()
            check_tolerance(cluster.status())
            cluster.pids = children(up.pid)
            yield cluster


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
