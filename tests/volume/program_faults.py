"""Programs write while they are killed, moved and cloned, and while Synod's nodes restart."""

import collections
import contextlib
import os
import random
import re
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import programs
from harness import clusters, tools
from harness.clusters import Cluster
from harness.guarded import FENCED, Copy, Machines

# A move waits for the lease, and a failover for an election.
QUICK = ["failover", "kill program", "kill guard", "clone", "move"]
DECK = ["failover", "node restart", "full restart", *["kill program", "kill guard", "clone"] * 3, "move", "move"]
SMALL = ["journal", "wal", "redis", "rename"]
DATABASES = ["postgres", "redis", "wal", "lmdb", "leveldb", "etcd"]
# Debian's packages of the databases' libraries are for this interpreter.
DEBIAN_PYTHON = "/usr/bin/python3"
# PostgreSQL's lock file and shared memory would reveal the other copy, and its processes leave their group.
CONTAINER = ["unshare", "--pid", "--ipc", "--mount-proc", "--kill-child"]
FOUND = "last stored: "


class Application:
    def __init__(self, machines: Machines, name: str, app: int, seed: int, lease: str) -> None:
        self.machines, self.name, self.app = machines, name, app
        self.random = random.Random(f"{seed} {name}")
        self.acknowledged: dict[int, str] = {}
        self.options = ["--lease", lease]
        if name == "postgres":
            machines.root.chmod(0o755)
            self.machines = machines.running(*CONTAINER, *machines.launcher)
            self.options += ["--commit-on", "fsync"]
        self.copy = self.start()

    def start(self, *options: str, **where: object) -> Copy:
        python = [sys.executable, "-S"] if self.name in SMALL else [DEBIAN_PYTHON]
        program = [*python, programs.__file__, self.name]
        return self.machines.start(self.name, program, *self.options, *options, app=self.app, **where)

    def writes(self) -> None:
        self.copy.says("ack ", len(self.copy.lines))

    def suffer(self, kind: str) -> None:
        old = self.copy
        if kind == "move":
            self.copy = self.start()
            self.copy.says("standby")
        time.sleep(self.random.uniform(0, 0.15))
        match kind:
            case "kill program":
                guard = tools.children(old.process.pid)[0] if self.name == "postgres" else old.process.pid
                (keeper,) = tools.children(guard)
                # The keeper inherits the orphans.
                while old.process.poll() is None:
                    with contextlib.suppress(OSError):
                        for pid in tools.children(keeper):
                            os.kill(pid, signal.SIGKILL)
                    time.sleep(0.01)
                old.ends(128 + signal.SIGKILL)
                self.copy = self.start(folder=old.folder)
            case "kill guard":
                old.kill()
                self.copy = self.start("--no-wait", folder=old.folder)
            case "move":
                old.kill()
            case "clone":
                self.copy = self.start("--no-wait")
                self.copy.says(FOUND)
                old.ends(FENCED)
        self.check(old)
        self.copy.says("ack ")

    def check(self, old: Copy) -> None:
        for number, token in re.findall(r"ack (\d+) (\w{8})", "\n".join(old.lines)):
            assert int(number) not in self.acknowledged, f"{self.name} acknowledged {number} twice"
            self.acknowledged[int(number)] = token
        found, token = self.copy.says(FOUND).partition(FOUND)[2].split()
        last = max(self.acknowledged)
        assert int(found) in (last, last + 1), f"{self.name} acknowledged {last}, and then found {found}"
        assert self.acknowledged.get(int(found), token) == token, f"{self.name} found a fork"


def restart(cluster: Cluster, kind: str, chance: random.Random, applications: list[Application]) -> None:
    leader = cluster.ports.index(cluster.leader()) + 1
    follower = chance.choice([it for it in clusters.ALL if it != leader])
    nodes = {"failover": [leader], "node restart": [follower], "full restart": clusters.ALL}[kind]
    cluster.order("kill", nodes)
    if kind == "full restart":
        cluster.order("start", nodes)
    cluster.leader()
    for application in applications:
        application.writes()
    if kind != "full restart":
        cluster.order("start", nodes)
    cluster.await_voters()


def shuffled(seed: int, count: int) -> list[str]:
    """Draws this many faults. A move follows them, which checks the writes around the last restart."""
    kinds = DECK * (count // len(DECK) + 1)
    return [*random.Random(seed).sample(kinds, count), "move"]


def run(cluster: Cluster, machines: Machines, seed: int, names: list[str], kinds: list[str], lease: str) -> None:
    applications = [Application(machines, name, app, seed, lease) for app, name in enumerate(names, 2)]
    chance, counts = random.Random(seed), collections.Counter()
    with ThreadPoolExecutor(len(applications)) as pool:
        list(pool.map(Application.writes, applications))
        for kind in kinds:
            if kind in ("failover", "node restart", "full restart"):
                restart(cluster, kind, chance, applications)
                counts[kind] += 1
            else:
                list(pool.map(Application.suffer, applications, [kind] * len(applications)))
                counts[kind] += len(applications)
    tools.say(f"{counts.total()} faults in all: {dict(counts)}")
    tools.say(f"Acknowledged writes: { {it.name: len(it.acknowledged) for it in applications} }")
