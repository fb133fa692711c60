#!/usr/bin/env python3
"""Measures PostgreSQL in a volume with a bucket: its size limits, the bucket's growth, and pgbench.

It needs root, PostgreSQL, SeaweedFS's `weed`, and 15 GB of disk space.
"""

import argparse
import contextlib
import os
import random
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import clusters
import postgres
from clusters import Cluster, say
from directory import ONE_WAY_MS, delayed_port
from harness import guarded, seaweedfs
from harness.guarded import Machines
from harness.kv_client import Gateway
from harness.postgres import ENTRYPOINT, FIRST_PORT, MACHINE, READY, Database, Machine, client, sql
from harness.tools import enter_own_network, run

GB, MIB, PAGE_BYTES = 10**9, 1 << 20, 8_192
CLIENTS = 64
# With fewer branches than clients, pgbench measures row locks.
BRANCHES = 64
SECONDS, WARM_UP_SECONDS = 15, 5
# One row fills a page. Guard neither compresses nor deduplicates, and stores only zeros as holes.
BALLAST = """BEGIN; CREATE TABLE {name} (n int, filler text) WITH (autovacuum_enabled = off);
    ALTER TABLE {name} ALTER filler SET STORAGE PLAIN;
    INSERT INTO {name} SELECT n, repeat(md5(n::text), 250) FROM generate_series(0, {rows}) n; COMMIT"""
SAMPLE = """SELECT count(*) FROM {name} WHERE filler = repeat(md5(n::text), 250)
    AND ctid = ANY (ARRAY(SELECT format('(%s,1)', n * {rows} / 100)::tid FROM generate_series(0, 99) n))"""


class Peak:
    """Samples the namespace's size, for the rest of the cluster's life."""

    def __init__(self, cluster: Cluster, machines: Machines) -> None:
        self.bytes, self.gateway = 0, Gateway(machines.data / "agents/app1.sock", cluster.leader())
        threading.Thread(target=self.watch, daemon=True).start()

    def watch(self) -> None:
        while True:
            with contextlib.suppress(OSError):
                self.bytes = max(self.bytes, int(self.gateway.call("maintenance/status").get("dbSize", 0)))
            time.sleep(0.25)


def peak_mib(pid: int) -> float:
    return clusters.memory_mb(pid, "VmHWM") * 1e6 / MIB


def load(port: int, clients: int, seconds: float, *more: str) -> list[str]:
    # Connecting can use up a short time, and pgbench then reports no rate.
    limit = ["--time", round(seconds)] if seconds >= 1 else ["--transactions", 2]
    options = ["--client", clients, "--jobs", 2, *limit, "--protocol", "prepared"]
    return client("pgbench", [port], *options, *more, "--no-vacuum")


def fail_over(database: Database, holder: Machine, scale: float) -> tuple[Machine, str]:
    """Kills the holder under load. The standby has an empty disk."""
    standby = database.start()
    standby.copy.says("standby")
    with clusters.running(load(holder.port, 8, 3_600), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
        time.sleep(max(1, 10 * scale))
        memory, killed = peak_mib(holder.guard), time.monotonic()
        holder.copy.kill()
    standby.copy.says("is replicated")
    mounted_s = time.monotonic() - killed
    sql([holder.port, standby.ready().port], "SELECT sum(bbalance) FROM pgbench_branches")
    times = f"{mounted_s:.1f} s | {time.monotonic() - killed:.1f} s"
    shutil.rmtree(holder.copy.folder)
    return standby, f"{memory:.0f} MiB | {peak_mib(standby.guard):.0f} MiB | {times}"


def size(cluster: Cluster, machines: Machines, bucket: seaweedfs.Bucket, scale: float) -> None:
    # A new table then bypasses the WAL, which halves the time to fill it.
    database = Database(machines, "size", [*bucket.flags, "--cache-size=1GiB"], wal_level="minimal", max_wal_senders=0)
    holder, namespace = database.start().ready(), Peak(cluster, machines)
    run(*client("pgbench", [holder.port], "--initialize", "--init-steps=dtGvp", "--scale", max(1, round(8 * scale))))
    say("| database | filled at | namespace's peak | holder's peak memory | standby's | mounted after | first query |")
    say("|---|---|---|---|---|---|---|")
    for gigabytes in (1, 10):
        current = int(sql([holder.port], "SELECT pg_database_size('postgres')"))
        name, rows = f"ballast_{gigabytes}", max(100, int(gigabytes * GB * scale - current) // PAGE_BYTES)
        started = time.monotonic()
        sql([holder.port], BALLAST.format(name=name, rows=rows), "CHECKPOINT")
        rate = rows * PAGE_BYTES / 1e6 / (time.monotonic() - started)
        total = int(sql([holder.port], "SELECT pg_database_size('postgres')")) / GB
        holder, figures = fail_over(database, holder, scale)
        say(f"| {total:.2f} GB | {rate:.0f} MB/s | {namespace.bytes / MIB:.0f} MiB | {figures} |")
        assert sql([holder.port], SAMPLE.format(name=name, rows=rows)) == "100"


def growth(cluster: Cluster, machines: Machines, bucket: seaweedfs.Bucket, scale: float) -> None:
    options = ["--commit-on=fsync", "--keep-garbage=2s", "--keep-snapshots=0", "--keep-daily=0"]
    copy, pages = machines.mount("growth", *bucket.flags, *options), int(128 * MIB * scale) // PAGE_BYTES
    namespace, page = Peak(cluster, machines), os.urandom(PAGE_BYTES)
    say(
        f"| random overwrites of {pages * PAGE_BYTES / MIB:.0f} MiB | bucket | namespace's peak | guard's peak memory |"
    )
    say("|---|---|---|---|")
    with (copy.folder / "data").open("wb", buffering=0) as file:
        file.write(page * pages)
        for times in range(1, 13):
            for _ in range(pages):
                os.pwrite(file.fileno(), page, random.randrange(pages) * PAGE_BYTES)
            os.fsync(file.fileno())
            if times % 2 == 0:
                sizes = (times * pages * PAGE_BYTES, bucket.size_bytes(), namespace.bytes)
                say(f"| {' | '.join(f'{it / MIB:.0f} MiB' for it in sizes)} | {peak_mib(copy.process.pid):.0f} MiB |")


@contextlib.contextmanager
def plain(machines: Machines, template: Path | None, port: int, *settings: str) -> Iterator[Path]:
    """PostgreSQL on the local disk."""
    folder = machines.empty("plain")
    if template:
        subprocess.run(["cp", "-a", template / "data", folder], check=True)
    if any("primary_conninfo" in it for it in settings):
        (folder / "data/standby.signal").touch()
    os.sync()
    copy = machines.spawn([*MACHINE, "plain", ENTRYPOINT, folder, "-p", port, *settings], folder)
    copy.says(READY.removesuffix("connections"))
    yield folder
    if template:
        copy.kill()
        shutil.rmtree(folder)
    else:
        Machine("plain", port, copy).stop()


def pgbench_template(machines: Machines, port: int, branches: int, *statements: str) -> Path:
    """The folder of a stopped database with pgbench's tables."""
    with plain(machines, None, port, "--wal_level=minimal", "--max_wal_senders=0", "--max_wal_size=64MB") as template:
        run(*client("pgbench", [port], "--initialize", "--scale", branches))
        for it in statements:
            sql([port], it)
    # A standby cannot begin at a checkpoint of the minimal level.
    restart = machines.spawn([*MACHINE, "plain", ENTRYPOINT, template, "-p", port], template)
    Machine("plain", port, restart).ready().stop()
    return template


@contextlib.contextmanager
def synchronous_pair(machines: Machines, template: Path, port: int, port_for_standby: int) -> Iterator[None]:
    follows = f"--primary_conninfo=host=127.0.0.1 port={port_for_standby} user=postgres"
    with plain(machines, template, port, "--synchronous_standby_names=*"), plain(machines, template, port + 1, follows):
        clusters.until("the standby", lambda: sql([port], "SELECT sync_state FROM pg_stat_replication") == "sync")
        yield


def speed(cluster: Cluster, machines: Machines, bucket: seaweedfs.Bucket, scale: float) -> None:
    rates: list[float] = []

    def row(place: str, port: int) -> None:
        run(*load(port, CLIENTS, WARM_UP_SECONDS * scale))
        report = run(*load(port, CLIENTS, SECONDS * scale))
        rate, latency = (float(re.findall(rf"{name} = ([\d.]+)", report)[0]) for name in ("tps", "latency average"))
        rates.append(rate)
        say(f"| {place} | {rate:,.0f} | {rate / rates[0]:.0%} | {latency:.0f} ms |")

    database, branches = Database(machines, "speed", bucket.flags), max(1, round(BRANCHES * scale))
    port, far = FIRST_PORT - 2, f"{2 * ONE_WAY_MS} ms round trip"
    template = pgbench_template(machines, port, branches)

    say(f"{postgres.version()}, pgbench at scale {branches} with {CLIENTS} clients.\n")
    say("| storage | transactions per second | of the local disk's | average latency |")
    say("|---|---|---|---|")
    with plain(machines, template, port):
        row("local disk", port)
    for place, primary in (("loopback", port), (far, delayed_port(port))):
        with synchronous_pair(machines, template, port, primary):
            row(f"synchronous standby, {place}", port)

    holder = database.start("--import", template).ready()
    for place in ("loopback", far):
        if place == far:
            holder.stop()
            urls = ",".join(f"https://127.0.0.1:{delayed_port(it)}" for it in cluster.ports)
            machines.flags[machines.flags.index("--node") + 1] = urls
            cluster.experiment(f"delay {ONE_WAY_MS}")
            holder = database.start(folder=holder.copy.folder).ready()
        os.sync()
        before = [holder.metric(it) for it in ("commit_seconds_total", "commits_total")]
        row(f"volume, {place}", holder.port)
        seconds, commits = holder.metric("commit_seconds_total") - before[0], holder.metric("commits_total") - before[1]
        say(f"| one of guard's commits, {place} | | | {1000 * seconds / commits:.0f} ms |")


def main(description: str, parts: dict[str, Callable[[Cluster, Machines, seaweedfs.Bucket, float], None]]) -> None:
    """Runs each part with a new cluster and bucket."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--scale", type=float, default=100.0, help="percent of the full durations and sizes")
    parser.add_argument("--only", choices=parts, help="run one part")
    arguments = parser.parse_args()
    enter_own_network()
    os.environ["SYNOD_KV_APP_QUOTA"] = "256"
    say(re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())[0] + "\n")
    for name, part in parts.items():
        if arguments.only in (None, name):
            with (
                seaweedfs.bucket(has_tls=False) as bucket,
                clusters.settled_synod("--apps", 1) as cluster,
                guarded.machines(cluster) as machines,
            ):
                part(cluster, machines, bucket, arguments.scale / 100)
            say("")


if __name__ == "__main__":
    main(__doc__, {"size": size, "growth": growth, "speed": speed})
