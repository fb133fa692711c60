#!/usr/bin/env python3
"""Measures trades, increments and puts beside their peers, and prints one table.

SYNOD_BINARY and KV_LOAD name the programs. Each run starts new servers, and the two sides of a row take turns.
"""

import argparse
import contextlib
import json
import os
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import astuple, dataclass
from functools import partial
from pathlib import Path

import clusters
import postgres
from clusters import Cluster, say

import kv

RUNS = 3
SECONDS = 8
LIST_LEN = 64
ROUND_TRIP_MS = 50
# The number of connections that a node accepts grows with this.
HTTP_RATE = 1_000_000
WRK_SCRIPT = Path(__file__).with_name("load.lua")
PROFILED_FUNCTIONS = 15


@dataclass
class Result:
    per_s: float
    p50_ms: float
    p99_ms: float
    servers_us: float
    client_us: float
    memory_mb: float


@dataclass
class Load:
    seconds: int
    is_profiled: bool = False


Side = Callable[[Load], Result]


def client_cpu_s() -> float:
    return sum(os.times()[2:4])


def measure(cluster: Cluster, load: Load, run: Callable[[], dict[str, float]]) -> Result:
    """`run` makes the load, and returns its `operations`, `per_s`, `p50_ms` and `p99_ms`."""
    with profile(cluster.pids, load.seconds) if load.is_profiled else contextlib.nullcontext():
        servers_s, client_s = sum(map(clusters.cpu_s, cluster.pids)), client_cpu_s()
        found = run()
        servers_s, client_s = sum(map(clusters.cpu_s, cluster.pids)) - servers_s, client_cpu_s() - client_s
    servers_us, client_us = (seconds * 1e6 / found["operations"] for seconds in (servers_s, client_s))
    memory_mb = max(clusters.memory_mb(pid, "VmHWM") for pid in cluster.pids)
    return Result(found["per_s"], found["p50_ms"], found["p99_ms"], servers_us, client_us, memory_mb)


@contextlib.contextmanager
def profile(pids: Sequence[int], seconds: int) -> Iterator[None]:
    """Samples the processes with perf, and prints where they spent their CPU time."""
    with clusters.scratch("perf-") as folder:
        samples = str(folder / "perf.data")
        record = ["perf", "record", "-q", "-e", "cpu-clock", "-F", "999", "-o", samples, "-p", ",".join(map(str, pids))]
        with subprocess.Popen([*record, "--", "sleep", str(seconds)]):
            yield
        for key in ("dso", "comm", "sym"):
            report = ["perf", "report", "-i", samples, "--stdio", "--no-children", "--sort", key, "-t", "|"]
            shares = re.findall(r"^ *([\d.]+%) *\|(.+?) *$", subprocess.check_output(report, text=True), re.MULTILINE)
            say("".join(f"    {share:>7} {name[:110]}\n" for share, name in shares[:PROFILED_FUNCTIONS]))


@contextlib.contextmanager
def synod() -> Iterator[tuple[Cluster, int]]:
    """Also yields the leader's port. The last node takes over soon after the start, which no run should include."""
    with clusters.synod("--http-rate", HTTP_RATE) as cluster:
        port = cluster.ports[-1]
        clusters.wait_for("the last node to lead", lambda: clusters.request(port, "/status")["is_leader"])
        clusters.wait_for("a first increment", lambda: clusters.request(port, "/increment", {}))
        yield cluster, port


def wrk(port: int, path: str, clients: int, seconds: int, *arguments: object) -> dict[str, float]:
    command = ["wrk", "--threads", 1, "--connections", clients, "--duration", seconds, "--timeout", 30]
    command += ["--script", WRK_SCRIPT, f"http://127.0.0.1:{port}{path}", "--", *arguments]
    found: dict[str, float] = json.loads(subprocess.check_output([str(word) for word in command]).splitlines()[-1])
    if found["errors"] or not found["requests"]:
        sys.exit(f"{found['errors']} of {found['requests']} requests to {path} failed.")
    return found | {"operations": found["requests"], "per_s": found["requests"] / found["seconds"]}


def trades(list_len: int, load: Load) -> Result:
    def run() -> dict[str, float]:
        found = wrk(port, "/trades", 64, load.seconds, "POST", 1, list_len)
        if found["settled"] != found["requests"] * list_len:
            sys.exit(f"Only {found['settled']} of {found['requests'] * list_len} trades settled.")
        return found | {"operations": found["settled"], "per_s": found["settled"] / found["seconds"]}

    with synod() as (cluster, port):
        return measure(cluster, load, run)


def transfers(sql: str, load: Load) -> Result:
    with postgres.server() as server:
        servers_s, client_s = server.cpu_s(), client_cpu_s()
        with subprocess.Popen(server.transfers(sql, 64, load.seconds), stdout=subprocess.PIPE, text=True) as pgbench:
            time.sleep(load.seconds / 2)
            memory_mb = server.memory_mb()
            output, _ = pgbench.communicate()
        client_s = client_cpu_s() - client_s
        rate = re.search(r"^tps = ([\d.]+)", output, re.MULTILINE)
        if pgbench.returncode != 0 or not rate:
            sys.exit(f"pgbench failed:\n{output}")
        servers_s = server.cpu_s() - servers_s
        latencies = server.latencies_ms()
    count = len(latencies)
    p50_ms, p99_ms = latencies[count // 2], latencies[count * 99 // 100]
    return Result(float(rate[1]), p50_ms, p99_ms, servers_s * 1e6 / count, client_s * 1e6 / count, memory_mb)


def increments(clients: int, round_trip_ms: int, load: Load) -> Result:
    def run() -> dict[str, float]:
        before = clusters.request(port, "/counter")["value"]
        found = wrk(port, "/increment", clients, load.seconds, "POST")
        counted = clusters.request(cluster.ports[0], "/counter?consistency=linearizable")["value"] - before
        if counted < found["requests"]:
            sys.exit(f"The counter rose by {counted}, but {found['requests']} increments were acknowledged.")
        if found["p50_ms"] < round_trip_ms:
            sys.exit("The delay between the nodes did not take effect.")
        return found

    with synod() as (cluster, port):
        if round_trip_ms:
            cluster.experiment(f"delay {round_trip_ms // 2}")
            # Lets the nodes measure the new round trip.
            wrk(port, "/increment", clients, 3, "POST")
        return measure(cluster, load, run)


def livez(load: Load) -> Result:
    with synod() as (cluster, port):
        return measure(cluster, load, lambda: wrk(port, "/livez", 256, load.seconds, "GET"))


def puts(system: str, clients: int, library: str, load: Load) -> Result:
    def run() -> dict[str, float]:
        found = kv.load(cluster, "put", range(kv.KEYS), load.seconds, clients, library)
        return found | {"operations": found["requests"]}

    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(synod())[0] if system == "Synod" else stack.enter_context(clusters.etcd())
        kv.load(cluster, "fill", range(kv.KEYS), 0)
        return measure(cluster, load, run)


def ceiling(library: str, load: Load) -> Result:
    """The client against a responder that does no work. Both are one process, whose time counts as the client's."""
    command, before_s = [kv.LOAD, "-", "ceiling", 256, 0, kv.KEYS, load.seconds, library], client_cpu_s()
    found = json.loads(subprocess.check_output([str(word) for word in command]))
    client_us = (client_cpu_s() - before_s) * 1e6 / found["requests"]
    return Result(found["per_s"], found["p50_ms"], found["p99_ms"], 0, client_us, 0)


@dataclass
class Row:
    """The goal applies to the first peer. A row without peers has a goal for its latency, in round trips."""

    work: str
    goal: float
    ours: Side
    peers: dict[str, Side]


def grpc_row(library: str) -> Row:
    peers: dict[str, Side] = {"etcd": partial(puts, "etcd", 256, library), "ceiling": partial(ceiling, library)}
    return Row(f"gRPC puts, 256 clients on `{library}`", 3, partial(puts, "Synod", 256, library), peers)


TRANSFERS: dict[str, Side] = {
    "PostgreSQL, five statements": partial(transfers, postgres.TRANSACTION),
    "PostgreSQL, one function call": partial(transfers, postgres.FUNCTION_CALL),
}
ROWS = {
    "trades": Row("trades, 64 clients", 2, partial(trades, 1), TRANSFERS),
    "lists": Row(f"trades, 64 clients, lists of {LIST_LEN}", 5, partial(trades, LIST_LEN), TRANSFERS),
    "lone": Row("increments, 1 client", 1.5, partial(increments, 1, 0), {"etcd": partial(puts, "etcd", 1, "h2")}),
    "http": Row("increments, 256 connections", 0.8, partial(increments, 256, 0), {"`GET /livez`": livez}),
    "puts": grpc_row("h2"),
    "stock-puts": grpc_row("etcd-client"),
    "distant": Row(
        f"increments, 256 clients, {ROUND_TRIP_MS} ms round trip", 1.3, partial(increments, 256, ROUND_TRIP_MS), {}
    ),
}


def show(rows: Sequence[Row], results: dict[Side, list[Result]]) -> None:
    say("| work | system | per second | range | p50 | p99 | servers' CPU | client's CPU | memory | ratio | goal |")
    say("|---|---|---|---|---|---|---|---|---|---|---|")
    medians = {
        side: Result(*map(statistics.median, zip(*map(astuple, runs), strict=True))) for side, runs in results.items()
    }

    def cells(side: Side) -> str:
        rates, median = [run.per_s for run in results[side]], medians[side]
        servers = f"{median.servers_us:,.0f} µs" if median.servers_us else "–"
        memory = f"{median.memory_mb:.0f} MB" if median.memory_mb else "–"
        return (
            f"{median.per_s:,.0f} | {min(rates):,.0f} to {max(rates):,.0f} | {median.p50_ms:.2f} ms "
            f"| {median.p99_ms:.2f} ms | {servers} | {median.client_us:,.0f} µs | {memory}"
        )

    for row in rows:
        ours = medians[row.ours]
        verdict = "|" if row.peers else f"p50 {ours.p50_ms / ROUND_TRIP_MS:.2f} round trips | at most {row.goal}"
        say(f"| {row.work} | Synod | {cells(row.ours)} | {verdict} |")
        for number, (name, peer) in enumerate(row.peers.items()):
            if peer in medians:
                goal = row.goal if number == 0 else ""
                say(f"| | {name} | {cells(peer)} | {ours.per_s / medians[peer].per_s:.2f} | {goal} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=100.0, help="percent of the full duration")
    parser.add_argument("--runs", type=int, help=f"runs of each side (default: {RUNS}, or 1 below full scale)")
    parser.add_argument("--only", choices=ROWS, action="append", help="measure this row; repeat it for several")
    parser.add_argument("--no-peers", action="store_true", help="measure only Synod's side")
    parser.add_argument("--profile", action="store_true", help="add a run of Synod's side under perf")
    arguments = parser.parse_args()
    seconds = max(1, round(SECONDS * arguments.scale / 100))
    runs = arguments.runs or (RUNS if arguments.scale >= 100 else 1)
    rows = [ROWS[name] for name in arguments.only or ROWS]
    sides = (side for row in rows for side in (row.ours, *([] if arguments.no_peers else row.peers.values())))
    results: dict[Side, list[Result]] = {side: [] for side in sides}
    for _ in range(runs):
        for side, found in results.items():
            found.append(side(Load(seconds)))
    etcd = subprocess.check_output(["etcd", "--version"], text=True).splitlines()[0]
    say(f"{etcd}, {postgres.version()}. Medians of {runs} × {seconds} s. CPU time is for each operation.\n")
    show(rows, results)
    for row in rows if arguments.profile else []:
        say(f"\nCPU time of the nodes by library, thread and function: {row.work}\n")
        row.ours(Load(seconds, is_profiled=True))


if __name__ == "__main__":
    main()
