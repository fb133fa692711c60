#!/usr/bin/env python3
"""Measures Synod's key-value store beside etcd, with the same gRPC client (benches/src/kv_load/).

It prints the rates of three members, the work that they do for each request, and the rates as deployed.
SYNOD_BINARY, SYNOD_IMAGE_BINARY and KV_LOAD name the programs. `etcd` comes from the PATH.
"""

import argparse
import contextlib
import json
import os
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass

import clusters
import counts
import deployed
from clusters import Cluster, say

Systems = Mapping[str, Callable[[], contextlib.AbstractContextManager[Cluster]]]
Result = dict[str, float]

SYSTEMS: Systems = {"Synod": clusters.quiet_synod, "etcd": clusters.etcd}
DEPLOYED: Systems = {"Synod": deployed.synod, "etcd": deployed.etcd}
LOAD = os.environ.get("KV_LOAD", str(clusters.ROOT / "target/benches/release/kv_load"))
CLIENTS = 256
RUNS = 3
SECONDS = 3
ROUND_TRIP_MS = 20
KEYS = range(10_000)
# The nodes finish their start before an idle run.
REST_S = 2
# The fast counts take this many times the requests of callgrind.
KERNEL_FACTOR = 5


@dataclass(frozen=True)
class Work:
    operation: str
    clients: int = CLIENTS
    value_bytes: int = 256
    keys: range = KEYS
    is_at_leader: bool = False


@dataclass(frozen=True)
class Row:
    title: str
    work: Work
    # The requests that callgrind counts. An idle node's are seconds.
    requests: int


ROWS = {
    "puts": Row("Puts of 256 bytes, 256 clients", Work("put"), 5_120),
    "leader": Row("The same at the leader", Work("put", is_at_leader=True), 5_120),
    "stock": Row("The same with `etcd-client`, at all members", Work("stock-put"), 5_120),
    "lone": Row("One client at the leader", Work("put", 1, is_at_leader=True), 400),
    "swaps": Row("Compare-and-put of 4 kB, 64 clients", Work("swap", 64, 4_000), 1_280),
    "large": Row("Puts of 64 kB, 16 clients", Work("put", 16, 64_000, range(1_000)), 160),
    "gets": Row("Linearizable gets, 256 clients", Work("get"), 10_240),
    "lists": Row("Lists of 500 keys, 16 clients", Work("list", 16, keys=range(500)), 320),
    "watch": Row("Events for 1,000 watchers of one prefix", Work("watch", 16, keys=range(16)), 64),
    "idle": Row("An idle node, for each second", Work("idle"), 5),
}
# The rows that each part leaves out, unless --only names them. The stock client has no TLS.
PARTS = {"rates": (), "counts": ("leader", "stock", "watch"), "loopback": ("watch",), "distant": ("watch",)}
COUNTS = {
    "system_calls": "system calls",
    "wake_ups": "wake-ups",
    "written_bytes": "bytes written",
    "disk_bytes": "bytes to disk",
    "allocations": "allocations",
    "instructions": "instructions without SHA-256",
    "sha_instructions": "SHA-256's",
    "hashed_bytes": "bytes hashed",
}


class Overloaded(Exception):
    """The nodes have refused requests that the measurement needs."""


def run_client(endpoints: str, work: Work, length: float | str, cluster: Cluster | None = None) -> Result:
    """The result includes the CPU time of the nodes and of the client, for each request."""
    cluster = cluster or Cluster(range(0), [])
    command = [LOAD, endpoints, work.operation, work.clients, work.keys.start, work.keys.stop, length, work.value_bytes]
    credentials = {"KV_LOAD_CA": cluster.ca, "KV_LOAD_TOKEN": cluster.token}
    environment = {**os.environ, **{name: str(value) for name, value in credentials.items() if value}}
    nodes_s, client_s = sum(map(clusters.cpu_s, cluster.pids)), sum(os.times()[2:4])
    result: Result = json.loads(subprocess.check_output([str(word) for word in command], env=environment))
    needs_all = work.operation == "fill" or isinstance(length, str)
    if not result["requests"] or (needs_all and result["refused"]):
        raise Overloaded(f"{result['refused']} requests were refused")
    result["nodes_us"] = (sum(map(clusters.cpu_s, cluster.pids)) - nodes_s) * 1e6 / result["requests"]
    result["client_us"] = (sum(os.times()[2:4]) - client_s) * 1e6 / result["requests"]
    result["memory_mb"] = max((clusters.memory_mb(pid, "VmHWM") for pid in cluster.pids), default=0)
    return result


def idle(cluster: Cluster, seconds: float) -> Result:
    """A second of one node counts as a request."""
    started, nodes_s = time.monotonic(), sum(map(clusters.cpu_s, cluster.pids))
    time.sleep(seconds)
    requests = (time.monotonic() - started) * len(cluster.pids)
    return {
        "requests": requests,
        "nodes_us": (sum(map(clusters.cpu_s, cluster.pids)) - nodes_s) * 1e6 / requests,
        "memory_mb": max(clusters.memory_mb(pid, "VmHWM") for pid in cluster.pids),
    }


def endpoints_of(cluster: Cluster, work: Work) -> str:
    leader = cluster.leader()
    return ",".join(map(cluster.url, [leader] if work.is_at_leader else cluster.ports))


def load(cluster: Cluster, work: Work, seconds: float = 0) -> Result:
    if work.operation == "idle":
        return idle(cluster, seconds)
    return run_client(endpoints_of(cluster, work), work, seconds, cluster)


def prepare(cluster: Cluster, work: Work) -> None:
    """Writes the keys that the work reads. Otherwise a few other keys make the nodes open their connections."""
    keys = work.keys if work.operation in ("get", "list") else range(work.keys.stop, work.keys.stop + CLIENTS)
    load(cluster, Work("fill", keys=keys))
    if work.operation == "idle":
        time.sleep(REST_S)


def measure(system: str, work: Work, seconds: float, is_profiled: bool = False, systems: Systems = SYSTEMS) -> Result:
    with systems[system]() as cluster:
        prepare(cluster, work)
        with clusters.profile(cluster.pids, seconds) if is_profiled else contextlib.nullcontext():
            return load(cluster, work, seconds)


def compare(row: Row, systems: Systems, seconds: float, runs: int) -> list[str]:
    """Each run starts a new cluster, and the systems take turns."""
    turns = [{name: measure(name, row.work, seconds, systems=systems) for name in systems} for _ in range(runs)]

    def median(system: str, name: str) -> float:
        return statistics.median(turn[system][name] for turn in turns)

    def both(name: str, digits: int = 0) -> str:
        is_known = name in turns[0]["Synod"]
        return " / ".join(f"{median(system, name):,.{digits}f}" for system in systems) if is_known else "–"

    is_idle = row.work.operation == "idle"
    figure = "nodes_us" if is_idle else "per_s"
    ratios = [turn["Synod"][figure] / turn["etcd"][figure] for turn in turns]
    ratio = f"{median('Synod', figure) / median('etcd', figure):.2f}{' of the CPU time' * is_idle}"
    ratio += f" ({min(ratios):.1f} to {max(ratios):.1f})" * (runs > 1)
    refused = " / ".join(f"{sum(turn[system].get('refused', 0) for turn in turns):,}" for system in systems)
    cells = [both("per_s"), ratio, both("p99_ms", 1), both("nodes_us", 1), both("idle_percent"), both("memory_mb")]
    return [row.title, *cells, "–" if is_idle else refused]


def say_row(*cells: str) -> None:
    say(f"| {' | '.join(cells)} |")


def say_head(caption: str, *columns: str) -> None:
    say(f"\n{caption}\n")
    say_row("work", *columns)
    say("|---" * (1 + len(columns)) + "|")


def rates(title: str, systems: Systems, rows: Mapping[str, Row], seconds: float, runs: int) -> None:
    columns = ["per second", "ratio", "p99, ms", "CPU, µs", "cores idle, %", "memory, MB", "refused"]
    has_ceiling = systems is SYSTEMS
    caption = f"{title}. {f'Medians of {runs} runs' if runs > 1 else 'One run'} of {seconds:g} s."
    say_head(caption, *columns, *["client's ceiling"] * has_ceiling)
    for row in rows.values():
        cells = compare(row, systems, seconds, runs)
        if has_ceiling:
            is_idle = row.work.operation == "idle"
            cells.append("–" if is_idle else f"{run_client('-', row.work, seconds / 4)['per_s']:,.0f}")
        say_row(*cells)


def fixed_load(cluster: Cluster, work: Work, requests: float) -> counts.Load:
    """Prepares the cluster, so that only the requests remain to be counted."""
    prepare(cluster, work)
    if work.operation == "idle":
        return lambda: idle(cluster, requests)["requests"]
    endpoints = endpoints_of(cluster, work)
    return lambda: run_client(endpoints, work, f"{max(1, round(requests))}x", cluster)["requests"]


def count(name: str, row: Row, share: float) -> list[str]:
    found: dict[str, counts.Counts] = {}
    is_idle, keep = row.work.operation == "idle", clusters.ROOT / "target/benchmarks" / name
    for system, start in SYSTEMS.items():
        with start() as cluster:
            send = fixed_load(cluster, row.work, row.requests * share * (1 if is_idle else KERNEL_FACTOR))
            found[system] = counts.in_kernel(cluster.pids, send)
    if shutil.which("valgrind"):
        with counts.under_callgrind(is_idle) as cluster:
            try:
                send = fixed_load(cluster, row.work, row.requests * share)
                found["Synod"] |= counts.in_user_space(cluster.pids, send, keep, is_idle)
            except Overloaded as why:
                print(f"SKIPPED callgrind for {name}: {why}. It needs an idle machine.", file=sys.stderr)

    def cell(key: str) -> str:
        # Subtracting the work of timers can leave a small negative count.
        values = [max(0, its[key]) for its in found.values() if key in its]
        return " / ".join(f"{value:,.0f}" if value >= 1_000 else f"{value:#.3g}".rstrip(".") for value in values) or "–"

    return [row.title, *map(cell, COUNTS)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=100.0, help="percent of the full duration")
    parser.add_argument("--only", choices=ROWS, action="append", help="measure this row; repeat it for several")
    parser.add_argument("--part", choices=PARTS, action="append", help="print this table; repeat it for several")
    parser.add_argument("--profile", action="store_true", help="add a run of Synod under perf")
    arguments = parser.parse_args()
    # A smaller scale first drops the repeats, and then shortens the one run.
    share, runs = min(1, RUNS * arguments.scale / 100), RUNS if arguments.scale >= 100 else 1
    seconds, parts = max(0.2, SECONDS * share), arguments.part or PARTS
    rows = {
        part: {name: ROWS[name] for name in arguments.only or ROWS if arguments.only or name not in PARTS[part]}
        for part in PARTS
    }
    version = subprocess.check_output(["etcd", "--version"], text=True).splitlines()[0]
    say(f"{version}. Each pair is Synod / etcd.")
    if "rates" in parts:
        rates("Three members", SYSTEMS, rows["rates"], seconds, runs)
    if "counts" in parts:
        say_head("Work for each request, summed over three members.", *COUNTS.values())
        for name, row in rows["counts"].items():
            say_row(*count(name, row, share))
    for part, title in (("loopback", "on loopback"), ("distant", f"with a {ROUND_TRIP_MS} ms round trip")):
        rows[part].pop("stock", None)
        if part == "distant" and part in parts and os.geteuid() != 0:
            say(f"\nThe table {title} needs root.")
        elif part in parts:
            # These may build, which the delayed network does not allow.
            stands_in = deployed.image_binary() == clusters.synod_binary()
            title += ", but not the image's build" * stands_in
            with deployed.round_trip(ROUND_TRIP_MS, LOAD) if part == "distant" else contextlib.nullcontext():
                rates(f"As deployed, {title}", DEPLOYED, rows[part], seconds, 1)
    for row in rows["rates"].values() if arguments.profile else []:
        say(f"\nCPU time of the nodes by library, thread and function: {row.title}\n")
        measure("Synod", row.work, seconds, is_profiled=True)


if __name__ == "__main__":
    main()
