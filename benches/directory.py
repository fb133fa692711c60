#!/usr/bin/env python3
"""Measures a volume: commits and reads beside the local disk, a standby's start, and growth."""

import argparse
import asyncio
import contextlib
import os
import random
import sqlite3
import statistics
import threading
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import clusters
from clusters import Cluster, say
from harness import guarded
from harness.guarded import Machines
from harness.kv_client import Gateway

MODES = (("DELETE", "FULL"), ("WAL", "FULL"), ("WAL", "NORMAL"))
SECONDS = 8
# The rate limit allows a burst at first.
WARM_UP_SECONDS = 3
ONE_WAY_MS = 10
WRITERS = 16
MB = 1_000_000
WRITE_BYTES = 65_536


def commits_per_s(folder: Path, mode: str, synchronous: str, scale: float) -> float:
    with contextlib.closing(sqlite3.connect(folder / f"{mode}-{synchronous}.db", isolation_level=None)) as db:
        db.executescript(f"PRAGMA journal_mode={mode}; PRAGMA synchronous={synchronous}; CREATE TABLE t(v)")
        for seconds in (WARM_UP_SECONDS, SECONDS):
            started, count = time.monotonic(), 0
            while (elapsed := time.monotonic() - started) < seconds * scale:
                db.execute("INSERT INTO t VALUES (randomblob(100))")
                count += 1
        return count / elapsed


def append(path: Path, until: float) -> int:
    with path.open("ab", buffering=0) as file:
        count = 0
        while time.monotonic() < until:
            file.write(bytes(100))
            os.fsync(file.fileno())
            count += 1
        return count


def appends_per_s(folder: Path, writers: int, scale: float) -> float:
    paths = [folder / f"log{number}" for number in range(writers)]
    with ThreadPoolExecutor(writers) as pool:
        list(pool.map(Path.touch, paths))
        started = time.monotonic()
        count = sum(pool.map(append, paths, [started + SECONDS * scale] * writers))
    return count / (time.monotonic() - started)


def read_ms(folder: Path, scale: float) -> list[float]:
    """The median and the 99th percentile for opening and reading one file, while another is appended to."""
    (path := folder / "other").write_bytes(os.urandom(4096))
    times_ms: list[float] = []
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(append, folder / "busy", time.monotonic() + SECONDS * scale)
        while not writer.done() or len(times_ms) < 2:
            # A pause of random length keeps the reads out of step with the commits.
            time.sleep(random.uniform(0, 0.005))
            started = time.monotonic()
            with path.open("rb", buffering=0) as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                file.read()
            times_ms.append(1000 * (time.monotonic() - started))
        writer.result()
    return [statistics.median(times_ms), statistics.quantiles(times_ms, n=100, method="inclusive")[-1]]


def delayed_port(port: int, one_way_ms: int = ONE_WAY_MS) -> int:
    """Starts a proxy that delays each direction, for the rest of this process."""
    loop = asyncio.new_event_loop()

    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(MB):
                loop.call_later(one_way_ms / 1000, writer.write, data)
        loop.call_later(one_way_ms / 1000, writer.close)

    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_node, to_node = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(pump(reader, to_node), pump(from_node, writer))

    server = loop.run_until_complete(asyncio.start_server(connect, "127.0.0.1", 0))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return int(server.sockets[0].getsockname()[1])


def speed(cluster: Cluster, machines: Machines, scale: float) -> None:
    sqlite = [f"| SQLite {sqlite3.sqlite_version}, commits per second | {' | '.join(map(', '.join, MODES))} |"]
    files = [f"| synced appends per second | 1 writer | {WRITERS} writers | reading another file, ms: median | p99 |"]
    sqlite.append("|---|---|---|---|")
    files.append("|---|---|---|---|---|")

    def measure(place: str, folder: Path) -> None:
        sqlite.append(f"| {place} | {' | '.join(f'{commits_per_s(folder, *mode, scale):,.1f}' for mode in MODES)} |")
        figures = [appends_per_s(folder, 1, scale), appends_per_s(folder, WRITERS, scale), *read_ms(folder, scale)]
        files.append(f"| {place} | {' | '.join(f'{it:,.1f}' for it in figures)} |")

    def replicated(name: str, place: str, ports: Iterable[int]) -> None:
        guards = {"replicated": machines}
        if "SYNOD_RELEASED" in os.environ:
            guards["released guard"] = machines.released(os.path.abspath(os.environ["SYNOD_RELEASED"]))
        for number, (guard, its_machines) in enumerate(guards.items()):
            copy = its_machines.through(ports).mount(f"{name}{number}")
            measure(f"{guard}, {place}", copy.folder)
            copy.stop()

    clusters.until("the last node to lead", lambda: cluster.leader() == cluster.ports[-1])
    measure("local disk", machines.empty("local"))
    replicated("near", "loopback", cluster.ports)
    cluster.experiment(f"delay {ONE_WAY_MS}")
    replicated("far", f"{2 * ONE_WAY_MS} ms round trip between all machines", list(map(delayed_port, cluster.ports)))
    say("\n".join([*sqlite, "", *files]))


def standby(_: Cluster, machines: Machines, scale: float) -> None:
    data, first = os.urandom(int(100 * MB * scale)), machines.mount("large")
    started = time.monotonic()
    (first.folder / "data").write_bytes(data)
    say(f"\nWriting {len(data) / MB:.0f} MB took {time.monotonic() - started:.1f} s.")
    second = machines.start("large", ["sh", "-c", "echo mounted; exec cat"])
    second.says("standby")
    started = time.monotonic()
    first.kill()
    second.says("mounted")
    assert (second.folder / "data").read_bytes() == data
    say(f"A standby had served all of it {time.monotonic() - started:.1f} s after the kill, with the default lease.")
    say(f"Its guard's peak memory was {clusters.memory_mb(second.process.pid, 'VmHWM'):.0f} MB.")


def growth(cluster: Cluster, machines: Machines, scale: float) -> None:
    size, copy = int(20 * MB * scale), machines.mount("growth")
    gateway = Gateway(machines.data / "agents/app1.sock", cluster.leader())
    say(f"\nGuard takes {clusters.memory_mb(copy.process.pid):.0f} MB with an empty directory.\n")
    say(f"| random overwrites of {size / MB:.0f} MB | guard's peak memory | namespace's peak size, with history |")
    say("|---|---|---|")
    stored = 0
    with (copy.folder / "data").open("wb", buffering=0) as file:
        file.write(os.urandom(size))
        for times in range(1, 21):
            for number in range(size // WRITE_BYTES):
                os.pwrite(file.fileno(), os.urandom(WRITE_BYTES), random.randrange(size - WRITE_BYTES))
                if number % 32 == 0:
                    stored = max(stored, int(gateway.call("maintenance/status")["dbSize"]))
            if times in (5, 10, 20):
                memory = clusters.memory_mb(copy.process.pid, "VmHWM")
                say(f"| {times * size / MB:.0f} MB | {memory:.0f} MB | {stored / MB:.0f} MB |")


def main() -> None:
    parts = {"speed": speed, "standby": standby, "growth": growth}
    parser = argparse.ArgumentParser(description=__doc__, epilog="SYNOD_RELEASED adds an earlier release's guard.")
    parser.add_argument("--scale", type=float, default=100.0, help="percent of the full durations and sizes")
    parser.add_argument("--only", choices=parts, help="run one part")
    arguments = parser.parse_args()
    os.environ["SYNOD_BINARY"] = os.path.abspath(clusters.synod_binary())
    os.environ["SYNOD_KV_APP_QUOTA"] = "256"
    for name, part in parts.items():
        if arguments.only in (None, name):
            with clusters.synod("--apps", 1) as cluster, guarded.machines(cluster) as machines:
                part(cluster, machines, arguments.scale / 100)


if __name__ == "__main__":
    main()
