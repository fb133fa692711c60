#!/usr/bin/env python3
"""Measures volumes whose bucket or cluster is far away: large files beside rclone, and `--commit-on reply`.

It needs root, PostgreSQL, SeaweedFS's `weed` and `rclone`.
"""

import contextlib
import os
import re
import socket
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from clusters import Cluster, say
from directory import ONE_WAY_MS, delayed_port
from harness import seaweedfs
from harness.guarded import Machines
from harness.postgres import FIRST_PORT, Database, sql
from harness.tools import run, running, until
from volume import CLIENTS, MIB, SECONDS, WARM_UP_SECONDS, load, main, pgbench_template, synchronous_pair

BUCKET_ONE_WAY_MS = 15
FILE_MIB = 256
BRANCHES = 16
TRANSFER = """CREATE FUNCTION transfer() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  account int := ceil(random() * {branches} * 100000);
  teller int := ceil(random() * {branches} * 10);
  branch int := ceil(random() * {branches});
BEGIN
  UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = account;
  UPDATE pgbench_tellers SET tbalance = tbalance + 1 WHERE tid = teller;
  UPDATE pgbench_branches SET bbalance = bbalance + 1 WHERE bid = branch;
  INSERT INTO pgbench_history VALUES (teller, branch, account, 1, now());
END $$"""
REQUEST = """CREATE PROCEDURE request(commits int) LANGUAGE plpgsql AS $$
BEGIN FOR n IN 1..commits LOOP PERFORM transfer(); COMMIT; END LOOP; END $$"""


@contextlib.contextmanager
def rclone(folder: Path, port: int) -> Iterator[Path]:
    """An encrypted mount without a cache, so that closing a file waits for its upload."""
    store = {"TYPE": "s3", "PROVIDER": "SeaweedFS", "ENDPOINT": f"http://127.0.0.1:{port}", "NO_CHECK_BUCKET": "true"}
    store |= {"ACCESS_KEY_ID": seaweedfs.KEY_ID, "SECRET_ACCESS_KEY": seaweedfs.SECRET}
    crypt = {"TYPE": "crypt", "REMOTE": f"store:{seaweedfs.NAME}/rclone", "PASSWORD": run("rclone", "obscure", "key")}
    variables = [f"RCLONE_CONFIG_STORE_{name}={it}" for name, it in store.items()]
    variables += [f"RCLONE_CONFIG_CRYPT_{name}={it}" for name, it in crypt.items()]
    with running(["env", *variables, "rclone", "--config=", "mount", "crypt:", folder]):
        until("rclone's mount", folder.is_mount)
        yield folder


def write_s(path: Path, data: bytes) -> float:
    started = time.monotonic()
    with path.open("wb", buffering=0) as file:
        for offset in range(0, len(data), MIB):
            file.write(data[offset : offset + MIB])
        os.fsync(file.fileno())
    return time.monotonic() - started


def read_s(path: Path, expected: bytes) -> float:
    started = time.monotonic()
    with path.open("rb", buffering=0) as file:
        pieces = list(iter(lambda: file.read(MIB), b""))
    elapsed = time.monotonic() - started
    assert b"".join(pieces) == expected
    return elapsed


def files(_: Cluster, machines: Machines, bucket: seaweedfs.Bucket, scale: float) -> None:
    data, port = os.urandom(max(1, round(FILE_MIB * scale)) * MIB), delayed_port(bucket.port, BUCKET_ONE_WAY_MS)
    options = ["--bucket", f"http://127.0.0.1:{port}/{seaweedfs.NAME}", "--commit-on=fsync"]
    ours, theirs = [], []
    # Each mount has an empty disk.
    for measure in (write_s, read_s):
        copy = machines.mount("files", *options)
        ours.append(measure(copy.folder / "file", data))
        copy.stop()
        with rclone(machines.empty("rclone"), port) as folder:
            theirs.append(measure(folder / "file", data))
    say(f"| {len(data) // MIB} MiB, bucket {2 * BUCKET_ONE_WAY_MS} ms away | volume | `rclone mount` | ratio |")
    say("|---|--:|--:|--:|")
    for work, own, other in zip(("Write and sync", "Cold read"), ours, theirs, strict=True):
        say(f"| {work} | {len(data) / own / 1e6:.1f} MB/s | {len(data) / other / 1e6:.1f} MB/s | {other / own:.2f} |")


def sqlite_rate(machines: Machines, mode: str, port: int, scale: float) -> float:
    program = [sys.executable, "-IS", Path(__file__).with_name("sqlite_service.py"), port]
    copy = machines.start(f"sqlite-{mode}", program, f"--commit-on={mode}")
    until("the service", lambda: socket.create_connection(("127.0.0.1", port))).close()
    began = time.monotonic() + WARM_UP_SECONDS * scale
    ends = began + SECONDS * scale

    def ask(_: int) -> int:
        count = 0
        with socket.create_connection(("127.0.0.1", port)) as service:
            while time.monotonic() < ends:
                service.sendall(b"1")
                assert service.recv(1)
                count += time.monotonic() > began
        return count

    with ThreadPoolExecutor(CLIENTS) as pool:
        rate = sum(pool.map(ask, range(CLIENTS))) / (time.monotonic() - began)
    copy.stop()
    return rate


def postgres_rates(machines: Machines, port: int, scale: float) -> list[float]:
    """For requests with one commit, and with five."""
    rates, script = [], machines.root / "request.sql"
    for commits in (1, 5):
        script.write_text(f"CALL request({commits});")
        for seconds in (WARM_UP_SECONDS, SECONDS):
            report = run(*load(port, CLIENTS, seconds * scale, f"--file={script}"))
        rates.append(float(re.findall(r"tps = ([\d.]+)", report)[0]))
    return rates


def replies(cluster: Cluster, machines: Machines, bucket: seaweedfs.Bucket, scale: float) -> None:
    far = machines.through(map(delayed_port, cluster.ports))
    database, branches, port = Database(far, "replies", bucket.flags), max(1, round(BRANCHES * scale)), FIRST_PORT - 2
    template = pgbench_template(machines, port, branches, TRANSFER.format(branches=branches), REQUEST)
    with synchronous_pair(machines, template, port, delayed_port(port)):
        standby = postgres_rates(machines, port, scale)
    database.start("--import", template).ready().stop()
    cluster.experiment(f"delay {ONE_WAY_MS}")
    rows = []
    for number, (for_sqlite, for_postgres) in enumerate([("write", "fsync"), ("reply", "reply")]):
        inserts = sqlite_rate(far, for_sqlite, port - 1 - number, scale)
        holder = database.start(commit_on=for_postgres).ready()
        until("PostgreSQL", lambda: sql([holder.port], "SELECT count(*) FROM pgbench_accounts"))  # noqa: B023
        rows.append([inserts, *postgres_rates(machines, holder.port, scale)])
        holder.stop()
    names = ["SQLite, one insert", "PostgreSQL, one commit", "PostgreSQL, five commits"]
    heading = f"requests a second, {CLIENTS} clients, {2 * ONE_WAY_MS} ms round trip"
    say(f"| {heading} | calls wait | `reply` | ratio | synchronous standby | `reply` against it |")
    say("|---|--:|--:|--:|--:|--:|")
    for name, waiting, held, peer in zip(names, *rows, [None, *standby], strict=True):
        against = f"{peer:,.0f} | {held / peer:.2f}" if peer else "|"
        say(f"| {name} | {waiting:,.0f} | {held:,.0f} | {held / waiting:.1f} | {against} |")


if __name__ == "__main__":
    main(__doc__, {"files": files, "replies": replies})
