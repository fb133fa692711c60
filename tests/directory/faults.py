"""Four programs write while they are killed, moved and cloned, and while Synod loses its leader."""

import collections
import contextlib
import os
import random
import re
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import clusters
import programs
from guarded import Copy, Machines

# With their weights. A move waits for the lease, and a failover for an election.
KINDS = {"failover": 1, "kill program": 3, "kill guard": 3, "clone": 3, "move": 1}
FENCED = 122


class Application:
    def __init__(self, machines: Machines, name: str, app: int, seed: int) -> None:
        self.machines, self.name, self.app = machines, name, app
        self.random = random.Random(f"{seed} {name}")
        self.acknowledged: dict[int, str] = {}
        self.copy = self.start()

    def start(self, *options: str, **where: object) -> Copy:
        program = [sys.executable, "-S", programs.__file__, self.name]
        return self.machines.start(self.name, program, "--lease", "2s", *options, app=self.app, **where)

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
                # Guard inherits the orphans.
                while old.process.poll() is None:
                    with contextlib.suppress(OSError):
                        for pid in clusters.children(old.process.pid):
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
                self.copy.says("found ")
                old.ends(FENCED)
        self.check(old)
        self.copy.says("ack ")

    def check(self, old: Copy) -> None:
        for number, token in re.findall(r"ack (\d+) (\w{8})", "\n".join(old.lines)):
            assert int(number) not in self.acknowledged, f"{self.name} acknowledged {number} twice"
            self.acknowledged[int(number)] = token
        _, found, token = self.copy.says("found ").split()
        last = max(self.acknowledged)
        assert int(found) in (last, last + 1), f"{self.name} acknowledged {last}, and then found {found}"
        assert self.acknowledged.get(int(found), token) == token, f"{self.name} found a fork"


def fail_over(cluster: clusters.Cluster, applications: list[Application]) -> None:
    port = cluster.leader()
    node = cluster.ports.index(port) + 1
    cluster.experiment(f"kill {node}")
    cluster.leader()
    for application in applications:
        application.writes()
    cluster.experiment(f"start {node}")
    clusters.wait_for("the node", lambda: clusters.request(port, "/counter?consistency=linearizable"))


def run(cluster: clusters.Cluster, machines: Machines, seed: int, count: int) -> None:
    # Every kind occurs, and the last fault reloads the data.
    kinds = random.Random(seed).choices(list(KINDS), list(KINDS.values()), k=count - len(KINDS)) + list(KINDS)
    applications = [Application(machines, name, app, seed) for app, name in enumerate(programs.PROGRAMS, 2)]
    with ThreadPoolExecutor(len(applications)) as pool:
        list(pool.map(Application.writes, applications))
        for kind in kinds:
            if kind == "failover":
                fail_over(cluster, applications)
            else:
                list(pool.map(Application.suffer, applications, [kind] * len(applications)))
    clusters.say(f"Faults for each program: {dict(collections.Counter(kinds))}")
    clusters.say(f"Acknowledged writes: { {it.name: len(it.acknowledged) for it in applications} }")
