#!/usr/bin/env python3
"""Measures trades and increments beside their peers, and prints one table.

SYNOD_BINARY names the program. Each run starts new servers, and the two sides of a row take turns.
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

RUNS = 3
SECONDS = 5
LIST_LEN = 64
ROUND_TRIP_MS = 50
# The number of connections that a node accepts grows with this.
HTTP_RATE = 1_000_000
WRK_SCRIPT = Path(__file__).with_name("load.lua")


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
    with clusters.profile(cluster.pids, load.seconds) if load.is_profiled else contextlib.nullcontext():
        servers_s, client_s = sum(map(clusters.cpu_s, cluster.pids)), client_cpu_s()
        found = run()
        servers_s, client_s = sum(map(clusters.cpu_s, cluster.pids)) - servers_s, client_cpu_s() - client_s
    servers_us, client_us = (seconds * 1e6 / found["operations"] for seconds in (servers_s, client_s))
    memory_mb = max(clusters.memory_mb(pid, "VmHWM") for pid in cluster.pids)
    return Result(found["per_s"], found["p50_ms"], found["p99_ms"], servers_us, client_us, memory_mb)


@contextlib.contextmanager
def synod() -> Iterator[tuple[Cluster, int]]:
    """Also yields the leader's port."""
    with clusters.settled_synod("--http-rate", HTTP_RATE) as cluster:
        yield cluster, cluster.ports[-1]


def wrk(port: int, path: str, clients: int, seconds: int, *arguments: object) -> dict[str, float]:
    command = ["wrk", "--threads", 1, "--connections", clients, "--duration", seconds, "--timeout", 30]
    command += ["--script", WRK_SCRIPT, f"http://127.0.0.1:{port}{path}", "--", *arguments]
    found: dict[str, float] = json.loads(subprocess.check_output([str(word) for word in command]).splitlines()[-1])
    if found["errors"] or not found["requests"]:
        sys.exit(f"{found['errors']} of {found['requests']} requests to {path} failed.")
    return found | {"operations": found["requests"], "per_s": found["requests"] / found["seconds"]}


def trades(clients: int, list_len: int, load: Load) -> Result:
    def run() -> dict[str, float]:
        found = wrk(port, "/trades", clients, load.seconds, "POST", 1, list_len)
        if found["settled"] != found["requests"] * list_len:
            sys.exit(f"Only {found['settled']} of {found['requests'] * list_len} trades settled.")
        return found | {"operations": found["settled"], "per_s": found["settled"] / found["seconds"]}

    with synod() as (cluster, port):
        return measure(cluster, load, run)


def transfers(sql: str, clients: int, load: Load) -> Result:
    with postgres.server() as server:
        command = server.transfers(sql, clients, load.seconds)
        servers_s, client_s = server.cpu_s(), client_cpu_s()
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as pgbench:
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


@dataclass
class Row:
    work: str
    ours: Side
    peers: dict[str, Side]


def peers(clients: int) -> dict[str, Side]:
    return {
        "PostgreSQL, five statements": partial(transfers, postgres.TRANSACTION, clients),
        "PostgreSQL, one function call": partial(transfers, postgres.FUNCTION_CALL, clients),
    }


TRANSFERS = peers(64)
ROWS = {
    "trades": Row("trades, 64 clients", partial(trades, 64, 1), TRANSFERS),
    "lists": Row(f"trades, 64 clients, lists of {LIST_LEN}", partial(trades, 64, LIST_LEN), TRANSFERS),
    "trade": Row("trades, 1 client", partial(trades, 1, 1), peers(1)),
    "lone": Row("increments, 1 client", partial(increments, 1, 0), {}),
    "http": Row("increments, 256 connections", partial(increments, 256, 0), {"`GET /livez`": livez}),
    "distant": Row(f"the same, {ROUND_TRIP_MS} ms round trip", partial(increments, 256, ROUND_TRIP_MS), {}),
}


def show(rows: Sequence[Row], results: dict[Side, list[Result]]) -> None:
    say("| work | system | per second | range | p50 | p99 | servers' CPU | client's CPU | memory | ratio |")
    say("|---|---|---|---|---|---|---|---|---|---|")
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
        say(f"| {row.work} | Synod | {cells(row.ours)} | |")
        for name, peer in row.peers.items():
            if peer in medians:
                say(f"| | {name} | {cells(peer)} | {ours.per_s / medians[peer].per_s:.2f} |")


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
    say(f"{postgres.version()}. Medians of {runs} × {seconds} s. CPU time is for each operation.\n")
    show(rows, results)
    for row in rows if arguments.profile else []:
        say(f"\nCPU time of the nodes by library, thread and function: {row.work}\n")
        row.ours(Load(seconds, is_profiled=True))


if __name__ == "__main__":
    main()
