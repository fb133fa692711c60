#!/usr/bin/env python3
"""Measures how long writes stop under each fault, for three nodes of Synod and of etcd.

Synod has the settings of app-compose.yaml, on a chain with 2 s blocks. etcd has its defaults, and must be on the PATH.
"""

import argparse
import contextlib
import itertools
import json
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import clusters
import providers
from harness.kv_client import b64
from providers import NODES, request

BLOCK_S = 2
PUT = json.dumps({"key": b64("outage"), "value": b64("x")})
PUT_EVERY_S = 0.025
# A row gives up if writes have not resumed this long after its last step.
RESUME_WITHIN_S = 40
# Writes go on for this long afterwards, so that a second pause is seen too.
AFTERMATH_S = 3 * BLOCK_S
LIFETIME_S = 30
GWEI = 10**9


def within(seconds: float, condition: Callable[[], object]) -> bool:
    with contextlib.suppress(clusters.GaveUp):
        return bool(clusters.until("the condition", condition, seconds, 0.1))
    return False


class Store:
    """Three nodes, and a client that sends puts to the running ones in turn without waiting for the answers."""

    def __init__(self, ports: range, processes: dict[int, "subprocess.Popen[bytes]"]) -> None:
        self.ports, self.processes = ports, processes
        # Since when each node has been running and ready.
        self.running = dict.fromkeys(NODES, 0.0)
        self.acknowledged: list[float] = []
        self.failed: list[float] = []
        self.began = 0.0

    def launch(self, node: int) -> None:
        raise NotImplementedError

    def roles(self) -> list[int]:
        """The leader, and then its followers."""
        leader = self.ports.index(clusters.Cluster(self.ports, []).leader()) + 1
        return sorted(NODES, key=lambda node: node != leader)

    def send(self, number: signal.Signals, *nodes: int) -> None:
        for node in nodes:
            self.running.pop(node, None)
            self.processes[node].send_signal(number)
        if number in (signal.SIGTERM, signal.SIGKILL):
            for node in nodes:
                self.processes[node].wait(clusters.STOP_WITHIN_S)

    def restart(self, number: signal.Signals, *nodes: int) -> None:
        self.send(number, *nodes)
        for node in nodes:
            self.launch(node)
        self.await_ready(*nodes)

    def await_ready(self, *nodes: int) -> None:
        """A node counts as running from its first acknowledged put."""

        def are_ready() -> bool:
            for node in nodes:
                if node not in self.running and self.put(node):
                    self.running[node] = time.monotonic()
            return all(node in self.running for node in nodes)

        within(RESUME_WITHIN_S, are_ready)

    def put(self, node: int) -> bool:
        sent = time.monotonic()
        is_done = "header" in request(self.ports[node - 1], "POST", "/v3/kv/put", PUT)
        if is_done:
            self.acknowledged.append(time.monotonic())
        elif self.running.get(node, sent) < sent:
            self.failed.append(sent)
        return is_done

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        done = threading.Event()

        def write() -> None:
            with ThreadPoolExecutor(256) as pool:
                for turn in itertools.count():
                    if done.wait(PUT_EVERY_S):
                        return
                    if nodes := list(self.running):
                        pool.submit(self.put, nodes[turn % len(nodes)])

        sender = threading.Thread(target=write)
        sender.start()
        try:
            yield
        finally:
            done.set()
            sender.join()

    def begin(self) -> None:
        """Starts the measurement. A row calls this again if its first steps only prepare the fault."""
        self.began = time.monotonic()

    def measure(self, fault: Callable[[Any], None]) -> str:
        clusters.until("the first puts", lambda: all(map(self.put, NODES)))
        with self.writing():
            time.sleep(BLOCK_S)
            self.begin()
            fault(self)
            # Answers that were already on their way do not count.
            last_step = time.monotonic() + 0.2
            has_resumed = within(RESUME_WITHIN_S, lambda: self.acknowledged[-1] > last_step)
            time.sleep(AFTERMATH_S * has_resumed)
            ended = time.monotonic()
        times = [self.began, *sorted(at for at in self.acknowledged if self.began < at < ended), ended]
        gap, until = max((after - before, after) for before, after in itertools.pairwise(times))
        note = ", not resumed" if until == ended and gap > 1 else ""
        if exited := sum(self.processes[node].poll() is not None for node in self.running):
            note += f", {exited} exited"
        return f"{gap:.2f} s{note} | {sum(at >= self.began for at in self.failed)}"


class Etcd(Store):
    def __init__(self, first_port: int, folder: Path, stack: contextlib.ExitStack) -> None:
        super().__init__(range(first_port, first_port + len(NODES)), {})
        self.folder, self.stack = folder, stack
        for node in NODES:
            self.launch(node)

    def launch(self, node: int) -> None:
        command = clusters.etcd_command(self.folder, self.ports, self.ports[node - 1])
        with (self.folder / "etcd.log").open("ab") as log:
            self.processes[node] = self.stack.enter_context(clusters.running(command, stdout=log, stderr=log))
        self.stack.callback(self.processes[node].kill)


class Endpoint(providers.CountingProxy):
    """While it is down, it closes every connection."""

    is_up = True

    def verify_request(self, *_: Any) -> bool:
        return self.is_up


class Synod(Store):
    def __init__(self, cluster: providers.Testnet, row: "Row", stack: contextlib.ExitStack) -> None:
        super().__init__(range(cluster.port + 2, cluster.port + 2 + len(NODES)), cluster.nodes)
        self.cluster, self.stack = cluster, stack
        self.rpc = self.endpoint()
        cluster.endpoints = {node: [self.rpc.server_port] for node in NODES}
        cluster.options = list(row.options)
        if row.lifetime_s:
            policy = cluster.folder / "policy.toml"
            policy.write_text(f"same_as_own = true\nmax_age_s = {row.lifetime_s}\n")
            cluster.options += ["--policy", str(policy)]
        cluster.start()
        cluster.settled()

    def endpoint(self) -> Endpoint:
        endpoint = self.stack.enter_context(Endpoint(self.cluster.port))
        self.stack.callback(endpoint.shutdown)
        return endpoint

    def launch(self, node: int) -> None:
        self.cluster.start_node(node)

    def status(self, node: int) -> Any:
        return self.cluster.api(node, "GET", "/status")

    def stop_blocks(self) -> None:
        self.cluster.chain("evm_setIntervalMining", 0)

    def set_balances(self, wei: int) -> None:
        for node in NODES:
            self.cluster.chain("anvil_setBalance", self.status(node)["wallet_address"], hex(wei))

    def hold_base_fee(self, wei: int) -> None:
        """Empty blocks would lower it again."""
        done = threading.Event()

        def hold() -> None:
            while not done.wait(0.2):
                self.cluster.chain("anvil_setNextBlockBaseFeePerGas", hex(wei))

        threading.Thread(target=hold).start()
        self.stack.callback(done.set)
        time.sleep(BLOCK_S + 0.5)

    def adopt(self, node: int) -> None:
        """Sends the transaction of `synod contract adopt` from the owner's account."""
        status, chain = self.status(node), self.cluster.chain
        selector = chain("web3_sha3", "0x" + b"adopt(uint256,address,address)".hex())[:10]
        words = (node, int(status["wallet_address"], 16), int(status["instance_id"], 16))
        data = selector + "".join(f"{word:064x}" for word in words)
        owner = chain("eth_accounts")[node - 1]
        if not chain("eth_sendTransaction", {"from": owner, "to": status["chain"]["contract"], "data": data}):
            raise RuntimeError(f"The chain refused the adoption of node {node}.")


def silent(store: Store) -> None:
    store.send(signal.SIGSTOP, store.roles()[0])


def stop(store: Store) -> None:
    store.send(signal.SIGTERM, store.roles()[0])


def kill(store: Store) -> None:
    store.send(signal.SIGKILL, store.roles()[0])


def rolling(store: Store) -> None:
    for node in reversed(NODES):
        store.restart(signal.SIGTERM, node)
        time.sleep(BLOCK_S)


def pause(store: Store) -> None:
    leader = store.roles()[0]
    store.send(signal.SIGSTOP, leader)
    time.sleep(10)
    store.send(signal.SIGCONT, leader)
    store.await_ready(leader)


def restart_all(store: Store) -> None:
    store.restart(signal.SIGKILL, *NODES)


def dead_and_restart(store: Store) -> None:
    leader, dead, _ = store.roles()
    store.send(signal.SIGKILL, dead)
    time.sleep(5)
    store.restart(signal.SIGTERM, leader)


def no_rpc(synod: Synod) -> None:
    synod.rpc.is_up = False
    kill(synod)


def no_blocks(synod: Synod) -> None:
    synod.stop_blocks()
    kill(synod)


def no_gas(synod: Synod) -> None:
    synod.set_balances(0)
    kill(synod)


def halted_hand_over(synod: Synod) -> None:
    synod.restart(signal.SIGKILL, max(NODES))
    if synod.roles()[0] == max(NODES):
        raise RuntimeError("The highest node leads already, so no hand-over is due.")
    synod.stop_blocks()
    synod.begin()
    time.sleep(12)


def halted_pause(synod: Synod) -> None:
    synod.stop_blocks()
    pause(synod)


def expired(synod: Synod) -> None:
    synod.rpc.is_up = False
    time.sleep(LIFETIME_S + 2 * BLOCK_S)
    synod.rpc.is_up = True

    def is_done(node: int) -> bool:
        return synod.processes[node].poll() is not None or synod.status(node).get("incarnation", 0) > 1

    if not within(2 * RESUME_WITHIN_S, lambda: all(map(is_done, synod.running))):
        raise RuntimeError("The nodes neither registered again nor exited.")


def expired_and_dead(synod: Synod) -> None:
    synod.send(signal.SIGKILL, synod.roles()[1])
    expired(synod)


def base_fee(synod: Synod) -> None:
    synod.set_balances(9_700_000 * GWEI)
    synod.hold_base_fee(5 * GWEI)
    restart_all(synod)


def crash_loop(synod: Synod) -> None:
    """At this fee a few registrations spend the default budget."""
    synod.set_balances(10 * GWEI * GWEI)
    synod.hold_base_fee(200 * GWEI)
    followers = synod.roles()[1:]

    def are_stuck() -> bool:
        statuses = {node: synod.status(node) for node in followers}
        for node, status in statuses.items():
            if status.get("incarnation"):
                synod.send(signal.SIGKILL, node)
                synod.launch(node)
        return all("budget" in status.get("summary", "") for status in statuses.values())

    clusters.until("the budgets to be spent", are_stuck)
    synod.begin()
    for node in followers:
        synod.adopt(node)
    synod.await_ready(*followers)


def no_intel(synod: Synod) -> None:
    service = synod.endpoint()
    service.is_up = False
    synod.cluster.options += ["--collateral", f"http://127.0.0.1:{service.server_port}"]
    restart_all(synod)


class Row(NamedTuple):
    title: str
    synod: Callable[[Synod], None]
    # The part of the fault that can happen to etcd.
    etcd: Callable[[Store], None] | None = None
    options: tuple[str, ...] = ()
    lifetime_s: int | None = None


ROWS = {
    row.synod.__name__.replace("_", "-"): row
    for row in (
        Row("The leader goes silent", silent, silent),
        Row("Graceful stop of the leader", stop, stop),
        Row("Rolling restart", rolling, rolling),
        Row("The leader dies", kill, kill),
        Row("The leader dies while the RPC is down", no_rpc),
        Row("The leader dies while blocks have stopped", no_blocks),
        Row("The leader dies while no wallet has gas", no_gas),
        Row("Blocks stop while a hand-over is due", halted_hand_over, options=("--preempt-after", "8")),
        Row("Blocks stop while the leader pauses for 10 s", halted_pause, pause),
        Row("The chain returns after registrations have expired", expired, lifetime_s=LIFETIME_S),
        Row("Registrations have expired, and one node is dead", expired_and_dead, lifetime_s=LIFETIME_S),
        Row("The base fee rises to 5 gwei and all restart", base_fee, restart_all),
        Row("Two nodes crash until their gas budgets are spent; timed from the owners' refill", crash_loop),
        Row("Intel's service is down and all restart", no_intel),
        Row("One node is dead and the leader restarts cleanly", dead_and_restart, dead_and_restart),
    )
}


def run(row: Row, build: providers.Build, anvil: str, port: int) -> str:
    with clusters.scratch("synod-outage-") as folder, contextlib.ExitStack() as stack:
        cluster = providers.Testnet(build, BLOCK_S, anvil, port, str(folder), threading.Event())
        stack.callback(cluster.close)
        ours = Synod(cluster, row, stack).measure(row.synod)
    with clusters.scratch("etcd-outage-") as folder, contextlib.ExitStack() as stack:
        theirs = Etcd(port, folder, stack).measure(row.etcd) if row.etcd else "– | –"
    return f"| {row.title} | {ours} | {theirs} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"any of {', '.join(ROWS)} (default: all)")
    parser.add_argument("--binary", metavar="BINARY[=COMPOSE]")
    parser.add_argument("--jobs", type=int, default=3, help="rows that run side by side (default: 3)")
    parser.add_argument("--scale", type=float, default=100, help="percent of the rows to run (default: 100)")
    args = parser.parse_args()
    if unknown := set(args.rows) - set(ROWS):
        parser.error(f"unknown row {', '.join(sorted(unknown))}; choose from {', '.join(ROWS)}")
    rows = [ROWS[name] for name in args.rows or ROWS]
    rows = rows[: max(1, round(len(rows) * args.scale / 100))]
    build, anvil = providers.build_of(args.binary or clusters.synod_binary()), providers.find_anvil()
    version = subprocess.check_output(["etcd", "--version"], text=True).splitlines()[0]
    clusters.say(
        f"The longest time without an acknowledged put, and the puts that a running node refused or left unanswered "
        f"for 5 s. One put is sent every {PUT_EVERY_S * 1000:.0f} ms, and none is retried.\n\n"
        f"{providers.described([build])[0]}\n- {version}\n\n"
        "| fault | Synod: no writes for | failed | etcd: no writes for | failed |\n|---|---|---|---|---|"
    )
    ports = itertools.count(clusters.free_ports(providers.PORTS * len(rows)), providers.PORTS)
    with ThreadPoolExecutor(args.jobs) as pool:
        for line in pool.map(lambda row, port: run(row, build, anvil, port), rows, ports):
            clusters.say(line)


if __name__ == "__main__":
    main()
