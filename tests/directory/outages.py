"""What can happen to the nodes of `synod up`: restarts, lost disks, older disks, and a recovery."""

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Iterable
from pathlib import Path

import clusters
from clusters import Cluster
from guarded import data_of, until

NODES = (1, 2, 3)


def synod(*words: object, **variables: str) -> str:
    command = [clusters.synod_binary(), *map(str, words)]
    return subprocess.check_output(command, text=True, env=os.environ | variables, stderr=subprocess.DEVNULL).strip()


def succeeds(*words: object) -> bool:
    with contextlib.suppress(subprocess.CalledProcessError):
        synod(*words)
        return True
    return False


def order(cluster: Cluster, command: str, nodes: Iterable[int] = NODES) -> None:
    for node in nodes:
        cluster.experiment(f"{command} {node}")


def status(cluster: Cluster) -> dict:
    return clusters.wait_for("node 1", lambda: clusters.request(cluster.ports[0], "/status"))


def await_voters(cluster: Cluster) -> None:
    """A node that has restarted cannot vote at first, so another fault would be a cold start."""
    for port in cluster.ports:
        clusters.wait_for("the node", lambda port=port: clusters.request(port, "/counter?consistency=linearizable"))
        clusters.wait_for("the node's vote", lambda port=port: not clusters.request(port, "/status")["muted"])


def log_of(cluster: Cluster, node: int) -> Path:
    return data_of(cluster) / f"node{node}/log"


def lose_disks(cluster: Cluster, nodes: Iterable[int] = NODES) -> None:
    order(cluster, "kill")
    for node in nodes:
        shutil.rmtree(log_of(cluster, node))
    order(cluster, "start")


def copy_disks(cluster: Cluster) -> None:
    """The nodes must not have restarted. They stop too briefly for an election."""
    for pid in cluster.pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        for pid in cluster.pids:
            until("the stop", lambda pid=pid: "State:\tT" in Path(f"/proc/{pid}/status").read_text())
        for node in NODES:
            shutil.copytree(log_of(cluster, node), log_of(cluster, node).with_name("older"))
    finally:
        for pid in cluster.pids:
            os.kill(pid, signal.SIGCONT)


def roll_disks_back(cluster: Cluster) -> None:
    order(cluster, "kill")
    for node in NODES:
        shutil.rmtree(log := log_of(cluster, node))
        log.with_name("older").rename(log)
    order(cluster, "start")


def restore(cluster: Cluster, backup: Path) -> None:
    lose_disks(cluster)
    first = data_of(cluster) / "node1"
    clusters.wait_for("the restore", lambda: succeeds("snapshot", "restore", backup, "--yes", "--data-dir", first))
    recover(cluster)


def recover(cluster: Cluster) -> None:
    def has_recovered() -> bool:
        for node in (2, 3, 1):
            succeeds("recover", "--yes", "--data-dir", data_of(cluster) / f"node{node}")
        return status(cluster).get("recoveries") == 1

    clusters.wait_for("the recovery", has_recovered)
    await_voters(cluster)
