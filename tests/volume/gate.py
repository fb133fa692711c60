"""`--commit-on reply`: an observer outside never sees anything that the next copy lacks."""

import contextlib
import itertools
import random
import select
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from harness import clusters, guarded, tools
from harness.guarded import FENCED, Copy
from harness.tools import until

CHANNELS = ["reply", "connection", "datagram", "log"]
FAULTS = ["kill", "kill of guard", "freeze", "takeover"]
# A program behind the gate reaches guard's loopback here.
GATEWAY = "192.0.0.1"
OBSERVER_PORT = 19000
FAILED, NOT_COMMITTED = 125, 124
# Each commit is under way for long enough that most faults hit one.
DELAY_S = 0.02
REPLY = "--commit-on=reply"


def background(work: Callable[..., object], *arguments: object) -> threading.Thread:
    def run() -> None:
        with contextlib.suppress(OSError):
            work(*arguments)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


class Route:
    """One machine's slow way to the nodes. While it is cut, requests wait in it."""

    def __init__(self, ports: Iterable[int]) -> None:
        self.is_open = threading.Event()
        self.is_open.set()
        self._servers = {it: socket.create_server(("127.0.0.1", 0)) for it in ports}
        self.ports = [it.getsockname()[1] for it in self._servers.values()]
        for pair in self._servers.items():
            background(self._accept, *pair)

    def close(self) -> None:
        for it in self._servers.values():
            it.shutdown(socket.SHUT_RDWR)
            it.close()

    def _accept(self, port: int, server: socket.socket) -> None:
        while True:
            background(self._connect, server.accept()[0], port)

    def _connect(self, guard: socket.socket, port: int) -> None:
        with guard, socket.create_connection(("127.0.0.1", port)) as node:
            background(self._answer, node, guard)
            while data := guard.recv(1 << 20):
                time.sleep(DELAY_S)
                self.is_open.wait()
                node.sendall(data)
            node.shutdown(socket.SHUT_RDWR)

    def _answer(self, node: socket.socket, guard: socket.socket) -> None:
        guard.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := node.recv(1 << 20):
            guard.sendall(data)


class Observer:
    """Records the lines that arrive. Each begins with its channel."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self._server = socket.create_server(("127.0.0.1", OBSERVER_PORT))
        self._datagrams = socket.socket(type=socket.SOCK_DGRAM)
        self._datagrams.bind(("127.0.0.1", OBSERVER_PORT))
        background(self._accept)
        background(self._receive)

    def close(self) -> None:
        for it in (self._server, self._datagrams):
            with it, contextlib.suppress(OSError):
                it.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        while True:
            background(self._read, self._server.accept()[0])

    def _read(self, connection: socket.socket) -> None:
        with connection:
            self.lines += connection.makefile().read().splitlines()

    def _receive(self) -> None:
        while data := self._datagrams.recv(100):
            self.lines.append(data.decode().strip())


class Talker:
    """One copy of talker.py, with a client for each channel."""

    def __init__(self, stage: "Stage", *options: str) -> None:
        self.port, self.route, self._observer = next(stage.ports), Route(stage.cluster.ports), stage.observer
        observer = GATEWAY if stage.mode == REPLY else "127.0.0.1"
        program = [sys.executable, "-IS", Path(__file__).with_name("talker.py"), self.port, observer, OBSERVER_PORT]
        machines = stage.machines.through(self.route.ports)
        self.copy = machines.start("talker", program, stage.mode, "--lease=2s", *options)

    def connect(self) -> socket.socket:
        address = ("127.0.0.1", self.port)
        return until("the program's port", lambda: socket.create_connection(address, tools.WAIT_S), every_s=0.02)

    def stored(self) -> set[str]:
        with self.connect() as it:
            it.sendall(b"all\n")
            return set(it.makefile().read().splitlines())

    def seen(self) -> set[str]:
        return {it for it in [*self._observer.lines, *self.copy.lines] if f" of {self.port} " in it}

    def talk(self) -> list[threading.Thread]:
        clients = [background(self._ask, it) for it in CHANNELS]
        until("a line on each channel", lambda: {it.split()[0] for it in self.seen()} == set(CHANNELS), every_s=0.02)
        return clients

    def _ask(self, channel: str) -> None:
        with self.connect() as it, it.makefile() as answers:
            for number in itertools.count():
                it.sendall(f"{channel} of {self.port} number {number}\n".encode())
                if not (answer := answers.readline()).endswith("\n"):
                    return
                if channel == "reply":
                    self._observer.lines.append(answer.strip())
                time.sleep(0.005)


class Stage:
    def __init__(self, cluster: clusters.Cluster, machines: guarded.Machines, mode: str) -> None:
        self.cluster, self.machines, self.mode = cluster, machines, mode
        self.observer, self.ports = Observer(), itertools.count(OBSERVER_PORT + 1)

    def replace(self, holder: Talker, fault: str) -> Talker:
        """Returns the next copy, once the holder has ended."""
        if fault == "kill":
            holder.copy.kill()
        elif fault == "kill of guard":
            holder.copy.process.kill()
        elif fault == "freeze":
            holder.route.is_open.clear()
        successor = Talker(self, *(["--no-wait"] if fault == "takeover" else []))
        successor.connect().close()
        holder.route.is_open.set()
        holder.copy.ends(-9 if fault.startswith("kill") else FENCED)
        holder.route.close()
        return successor


def find_leaks(mode: str, seed: int, count: int) -> set[str]:
    """Returns the lines that the observer has seen, and that a later copy lacks."""
    rng, seen, leaks = random.Random(seed), set(), set()
    with clusters.synod("--apps", 1) as cluster, guarded.machines(cluster) as machines:
        stage = Stage(cluster, machines, mode)
        holder = Talker(stage)
        for fault in itertools.islice(itertools.cycle(rng.sample(FAULTS, len(FAULTS))), count):
            clients = holder.talk()
            time.sleep(rng.uniform(0, 0.3))
            successor = stage.replace(holder, fault)
            for it in clients:
                it.join()
            seen |= holder.seen()
            leaks |= seen - successor.stored()
            holder = successor
        stage.observer.close()
    tools.say(f"{mode}: {count} faults, {len(seen)} lines seen, {len(leaks)} of them lost")
    return leaks


def run(seed: int, count: int) -> None:
    leaks = find_leaks(REPLY, seed, max(count, len(FAULTS)))
    assert not leaks, sorted(leaks)


def the_observer_notices_a_missing_gate() -> None:
    """In fsync mode too, the program's writes return at once. But nothing holds its output."""
    assert {it.split()[0] for it in find_leaks("--commit-on=fsync", 1, len(FAULTS))} == set(CHANNELS)


NETWORK = f"""
import socket
with socket.create_connection(("{GATEWAY}", {OBSERVER_PORT})) as it:
    for number in range(8):
        open("file", "a").write("changed")
        it.sendall(data := bytes([number]) * 500_000)
        assert it.recv(len(data), socket.MSG_WAITALL) == data
with socket.socket(type=socket.SOCK_DGRAM) as it:
    it.settimeout({tools.WAIT_S})
    it.sendto(data := bytes(range(251)) * 201, ("{GATEWAY}", {OBSERVER_PORT}))
    assert it.recvfrom(65535) == (data, ("{GATEWAY}", {OBSERVER_PORT}))
assert socket.socket().connect_ex(("{GATEWAY}", 1)) == 111
"""


def a_program_behind_the_gate_has_a_working_network() -> None:
    def echo(server: socket.socket, datagrams: socket.socket) -> None:
        with server.accept()[0] as it:
            while data := it.recv(500_000, socket.MSG_WAITALL):
                it.sendall(data)
        datagrams.sendto(*datagrams.recvfrom(65535))

    address = ("127.0.0.1", OBSERVER_PORT)
    with socket.create_server(address) as server, socket.socket(type=socket.SOCK_DGRAM) as datagrams:
        datagrams.bind(address)
        background(echo, server, datagrams)
        with clusters.synod("--apps", 1) as cluster, guarded.machines(cluster) as machines:
            machines.start("network", [sys.executable, "-c", NETWORK], REPLY).ends(0)


def the_agent_and_the_exit_code_wait_for_the_commit() -> None:
    with clusters.synod("--apps", 1) as cluster, guarded.machines(cluster) as machines:
        route, agent = Route(cluster.ports), cluster.data / "agents/app1.sock"
        ask = f"curl -sf -o /dev/null -m $1 --unix-socket {agent} http://agent/Info"
        # The exit code of curl goes past the gate, through a file outside the directory.
        outside = machines.empty("outside") / "code"
        script = f"ask() {{ {ask}; }}; ask 60 && echo ready; read go; echo new >file; ask 1; echo $? >{outside}"
        program = ["sh", "-c", f"{script}; echo last words; exit 3"]

        def end_while_cut_off(*options: str) -> Copy:
            copy = machines.through(route.ports).start("exit", program, REPLY, "--lease=60s", "--no-wait", *options)
            copy.says("ready")
            route.is_open.clear()
            print(file=copy.process.stdin, flush=True)
            assert until("curl to end", outside.read_text) == "28\n"
            outside.unlink()
            return copy

        copy = end_while_cut_off("--commit-timeout=2s").ends(NOT_COMMITTED)
        assert not any("last words" in it or "code 3" in it for it in copy.lines), copy.lines
        route.is_open.set()
        copy = end_while_cut_off()
        route.is_open.set()
        assert "last words" in copy.ends(3).lines


def a_process_outside_the_gate_waits_for_its_commit() -> None:
    with clusters.synod("--apps", 1) as cluster, guarded.machines(cluster) as machines:
        route = Route(cluster.ports)
        copy = machines.through(route.ports).mount("outside", REPLY, "--lease=60s")
        route.is_open.clear()
        writer = background((copy.folder / "file").write_text, "new")
        writer.join(1)
        assert writer.is_alive()
        route.is_open.set()
        writer.join()
        assert (copy.folder / "file").read_text() == "new"


WAYS_AROUND = """
import os, socket, sys, time
server = socket.create_server(("", 19001))
print("ready", flush=True)
print("client", server.accept()[1][0], flush=True)
sys.stdin.readline()
open("early", "w").close()
with open(f"/proc/{sys.argv[1]}/fd/1", "a") as log:
    print("through proc", file=log)
listener = socket.socket(socket.AF_UNIX)
listener.bind(f"{sys.argv[2]}/server.sock")
listener.listen()
client = listener.accept()[0]
open("order", "w").close()
client.sendall(b"stored")
"""


def no_output_finds_a_way_around_the_gate() -> None:
    with clusters.synod("--apps", 1) as cluster, guarded.machines(cluster) as machines:
        route, outside = Route(cluster.ports), machines.empty("outside")
        script = f'read guard; exec {sys.executable} -c "$0" $guard {outside}'
        copy = machines.through(route.ports).start("around", ["sh", "-c", script, WAYS_AROUND], REPLY, "--lease=60s")
        print(copy.process.pid, file=copy.process.stdin, flush=True)
        copy.says("ready")
        tools.run("ip", "address", "replace", "10.9.0.1/32", "dev", "lo")
        until("the port", lambda: socket.create_connection(("10.9.0.1", 19001))).close()
        copy.says("client 192.0.0.8")
        route.is_open.clear()
        print(file=copy.process.stdin, flush=True)
        copy.says("server.sock")
        with socket.socket(socket.AF_UNIX) as client:
            until("the listener", lambda: client.connect_ex(str(outside / "server.sock")) == 0)
            assert not select.select([client], [], [], 1)[0]
            assert "through proc" not in copy.lines
            route.is_open.set()
            assert client.recv(100) == b"stored"
        assert "through proc" in copy.ends(0).lines


def guard_refuses_where_it_cannot_hold_the_output() -> None:
    with clusters.synod("--apps", 1) as cluster, guarded.machines(cluster) as machines:
        for launcher, cause in [
            (["setpriv", "--bounding-set=-net_admin"], "NET_ADMIN"),
            (["sh", "-c", 'exec "$@" 7>&1', "sh"], "descriptor 7"),
        ]:
            copy = machines.running(*launcher, tools.synod_binary()).start("refused", ["echo", "started"], REPLY)
            assert cause in copy.ends(FAILED).lines[-1] and "started" not in copy.lines, copy.lines


TESTS = [
    a_program_behind_the_gate_has_a_working_network,
    the_agent_and_the_exit_code_wait_for_the_commit,
    a_process_outside_the_gate_waits_for_its_commit,
    no_output_finds_a_way_around_the_gate,
    guard_refuses_where_it_cannot_hold_the_output,
    the_observer_notices_a_missing_gate,
]
