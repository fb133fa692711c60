#!/usr/bin/env python3
"""Measures the site in application/ under plain Docker, and as a whole application in each mode, on three nodes.

It needs root, a Docker engine, and a static `synod` or --synod-image.
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import re
import shutil
import socket
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import clusters
from clusters import Cluster, running, say, scratch, synod_binary, until
from directory import ONE_WAY_MS, delayed_port
from harness.tools import run

PLAIN = "plain Docker"
MODES = [PLAIN, "write", "fsync", "reply"]
CLIENTS = 32
SECONDS = 6
WARM_UP_SECONDS = 2
START_WITHIN_S = 1200
MIB = 1 << 20
FAR = f"{2 * ONE_WAY_MS} ms"
Rows = dict[str, float]


class Site:
    """One running copy, at its container's own address."""

    def __init__(self, container: str) -> None:
        self.container = container
        self.address = until("the container", lambda: self._networks()["IPAddress"])
        self.gateway = self._networks()["Gateway"]

    def _networks(self) -> dict[str, str]:
        (about,) = json.loads(run("docker", "container", "inspect", self.container))
        return dict(next(iter(about["NetworkSettings"]["Networks"].values())))

    def get(self, path: str) -> bytes:
        with contextlib.closing(HTTPConnection(self.address, 8000, START_WITHIN_S)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            if response.status != 200:
                raise HTTPException(f"{path} has status {response.status}")
            return response.read()

    def first_answer(self, path: str) -> bytes:
        deadline = time.monotonic() + START_WITHIN_S
        while time.monotonic() < deadline:
            with contextlib.suppress(OSError, HTTPException):
                return self.get(path)
            time.sleep(0.02)
        raise TimeoutError(f"{self.container} does not answer")

    def first_start_s(self) -> float:
        """From the beginning of the unpacking to the first page."""
        began = float(self.first_answer("/began"))
        seconds = time.time() - began
        self.get("/tables")
        return seconds

    def pages_per_s(self, page: str, clients: int) -> float:
        began = time.monotonic() + WARM_UP_SECONDS

        async def browse(client: int) -> int:
            (reader, writer), count = await asyncio.open_connection(self.address, 8000), 0
            while time.monotonic() < began + SECONDS:
                writer.write(f"GET /{page}/{client} HTTP/1.1\r\nHost: site\r\n\r\n".encode())
                head = await reader.readuntil(b"\r\n\r\n")
                assert head.startswith(b"HTTP/1.1 200"), head
                await reader.readexactly(int(re.findall(rb"Content-Length: (\d+)", head)[0]))
                count += began < time.monotonic() < began + SECONDS
            writer.close()
            return count

        async def browse_all() -> int:
            return sum(await asyncio.gather(*map(browse, range(clients))))

        return asyncio.run(browse_all()) / SECONDS

    def slowest_read_ms(self) -> float:
        slowest = 0.0
        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(self.get, "/write/20")
            while not writer.done():
                began = time.monotonic()
                self.get("/read")
                slowest = max(slowest, time.monotonic() - began)
                time.sleep(0.01)
            writer.result()
        return 1000 * slowest

    def own_download_mib_per_s(self) -> float:
        def send(server: socket.socket) -> None:
            with server.accept()[0] as peer:
                block = bytes(MIB)
                for _ in range(1024):
                    peer.sendall(block)

        with socket.create_server((self.gateway, 0)) as server:
            threading.Thread(target=send, args=[server], daemon=True).start()
            return float(self.get(f"/download/{self.gateway}:{server.getsockname()[1]}"))

    def download_beside_writers_mib_per_s(self) -> float:
        with ThreadPoolExecutor(1) as pool, socket.create_connection((self.address, 8000)) as peer:
            writers = pool.submit(self.pages_per_s, "postgres", 4)
            time.sleep(WARM_UP_SECONDS)
            began, count, buffer = time.monotonic(), 0, bytearray(MIB)
            peer.sendall(b"GET /send/100000 HTTP/1.0\r\n\r\n")
            while time.monotonic() < began + SECONDS / 2:
                count += peer.recv_into(buffer)
            rate = count / MIB / (time.monotonic() - began)
            writers.result()
        return rate


class Bench:
    def __init__(self, cluster: Cluster, folder: Path, options: list[str]) -> None:
        self.cluster, self.folder, self.options = cluster, folder, options
        self.deployment = cluster.data
        # This folder is on the copy's own disk, so the failover has no bucket.
        self.bucket = f"--bucket=/var/lib/docker/{folder.name}"

    def move_nodes_away(self) -> None:
        self.cluster.experiment(f"delay {ONE_WAY_MS}")
        self.deployment = self.folder / "far"
        self.deployment.mkdir()
        for item in self.cluster.data.iterdir():
            (self.deployment / item.name).symlink_to(item)
        text = (file := self.deployment / "guard.flags").read_text()
        for port in self.cluster.ports:
            text = text.replace(f":{port}", f":{delayed_port(port)}")
        file.unlink()
        file.write_text(text)

    @contextlib.contextmanager
    def site(self, mode: str, *guard: str, copy: int = 1) -> Iterator[Site]:
        file = self.folder / "compose.yaml"
        if mode == PLAIN:
            compose = ["docker", "compose", f"--file={file}"]
            run(*compose, "up", "--detach")
            try:
                yield Site("bench-web-1")
            finally:
                run(*compose, "down", "--volumes")
            return
        command = [synod_binary(), "compose", "try", file, f"--deployment={self.deployment}", *self.options]
        log = self.folder / f"copy{copy}.log"
        command += ["--", f"--commit-on={mode}", *guard]
        with log.open("w") as output, running(command, stdout=output, stderr=output) as process:
            until("the copy", lambda: "health and metrics" in log.read_text(), unless=process.poll)
            yield Site(f"synod-trial-bench-{copy}-application-1")

    def near(self, mode: str) -> Rows:
        with self.site(mode, self.bucket) as site:
            return {
                "First start that unpacks 3,000 files, s": site.first_start_s(),
                f"Pages a second with PostgreSQL, {CLIENTS} clients": site.pages_per_s("postgres", CLIENTS),
                "The same with SQLite": site.pages_per_s("sqlite", CLIENTS),
                "A service's download, MiB/s": site.own_download_mib_per_s(),
            }

    def failover(self, mode: str) -> Rows:
        with self.site(mode) as holder:
            holder.first_start_s()
            with self.site(mode, copy=2) as standby:
                until("the standby", lambda: "its standby" in (self.folder / "copy2.log").read_text())
                holder.pages_per_s("postgres", 1)
                began = time.monotonic()
                run("docker", "kill", holder.container)
                standby.first_answer("/postgres/0")
                return {"Failover with a 5 s lease, s": time.monotonic() - began}

    def far(self, mode: str) -> Rows:
        self.move_nodes_away()
        with self.site(mode, self.bucket) as site:
            return {
                f"First start at {FAR}, s": site.first_start_s(),
                f"Pages a second with PostgreSQL at {FAR}, one client": site.pages_per_s("postgres", 1),
                f"The same with {CLIENTS} clients": site.pages_per_s("postgres", CLIENTS),
                f"Slowest reading page during a write of 20 MiB at {FAR}, ms": site.slowest_read_ms(),
                f"A client's download beside writers at {FAR}, MiB/s": site.download_beside_writers_mib_per_s(),
            }


def measure(part: str, mode: str, image: str, options: list[str]) -> Rows:
    with clusters.settled_synod("--apps", 1) as cluster, scratch("synod-applications-") as folder:
        shutil.copytree(Path(__file__).with_name("application"), folder, dirs_exist_ok=True)
        file = folder / "compose.yaml"
        file.write_text(file.read_text().replace("IMAGE", image))
        rows: Rows = getattr(Bench(cluster, folder, options), part)(mode)
    print(f"{part}, {mode}:", *(f"{it:.1f}" for it in rows.values()), file=sys.stderr, flush=True)
    return rows


def print_table(columns: dict[str, Rows]) -> None:
    say(f"| | {' | '.join(it if it == PLAIN else f'`{it}`' for it in columns)} |\n|---|{'--:|' * len(columns)}")
    for row in {name: None for rows in columns.values() for name in rows}:
        figures = (it.get(row) for it in columns.values())
        cells = ("" if it is None else f"{it:,.{int(it < 30)}f}" for it in figures)
        say(f"| {row} | {' | '.join(cells)} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--image", required=True, help="an image with Python, gunicorn, psycopg2 and tar")
    parser.add_argument("--synod-image", help="Synod's image, if this `synod` is linked dynamically")
    parser.add_argument("--modes", nargs="+", choices=MODES, default=[PLAIN, "fsync", "reply"])
    parser.add_argument("--only", nargs="+", choices=["near", "failover", "far"], default=["near", "failover", "far"])
    arguments = parser.parse_args()
    os.environ["SYNOD_KV_APP_QUOTA"] = "1024"
    columns: dict[str, Rows] = {it: {} for it in arguments.modes}
    options = [f"--synod-image={arguments.synod_image}"] if arguments.synod_image else []
    for part, mode in itertools.product(arguments.only, arguments.modes):
        if (part, mode) != ("failover", PLAIN):
            columns[mode] |= measure(part, mode, arguments.image, options)
    print_table(columns)


if __name__ == "__main__":
    main()
