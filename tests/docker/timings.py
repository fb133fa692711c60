"""Benchmarks that need an engine. They print tables, and fail only if a command does."""

import contextlib
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import images
import simulated
from harness.tools import ROOT, free_ports, run, running
from images import PYTHON
from machine import eventually, inspect
from probes import fetch
from simulated import NAME

SERVICES = """services:
  web:
    image: python:3.13-slim
    init: true
    command: [sh, -c, "seq 100000; cd /data; python -m http.server 8001 & exec python -m http.server 8000"]
    volumes: ["data:/data"]
PORTS
volumes:
  data:
"""
SETTINGS = f"x-synod: {{ tls: [8000], owner-access: full, owner-key: '{simulated.OWNER}' }}\n"
PLAIN = "timings-web-1"
LARGE_MIB = 256
SMALL_FILES = 2_000


def applications(_: Path) -> None:
    for image in (images.ENGINE, PYTHON, "postgres:17"):
        images.pull(image)
    options = [f"--image={PYTHON}", f"--synod-image={images.pull(images.synod())}"]
    subprocess.run([sys.executable, "-B", ROOT / "benches/applications.py", *options], check=True)


def row(name: str, runs: int, *works: Callable[[], object]) -> None:
    """Prints the median milliseconds of each work."""

    def milliseconds(work: Callable[[], object]) -> float:
        began = time.monotonic()
        work()
        return 1000 * (time.monotonic() - began)

    medians = (statistics.median(milliseconds(work) for _ in range(runs)) for work in works)
    print(f"| {name} |", *(f"{it:,.1f} |" for it in medians), flush=True)


def download(address: str, port: int, path: str) -> None:
    with contextlib.closing(HTTPConnection(address, port)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        assert response.status == 200
        while response.read(1 << 20):
            pass


def compare(it: simulated.Deployment) -> None:
    def app(command: str, *words: str) -> Callable[[], str]:
        return partial(it.synod, "app", command, NAME, *words)

    def docker(*words: str) -> Callable[[], str]:
        return partial(run, "env", f"--chdir={it.folder}", "docker", *words, with_errors=True)

    print("| milliseconds | Synod | Docker |\n|---|--:|--:|")
    row("`app status`", 5, app("status"), docker("ps"))
    row("`app logs`, 10 lines", 5, app("logs", "--tail=10"), docker("logs", "--tail=10", PLAIN))
    row("`app logs`, 100,000 lines", 1, app("logs", "--tail=100000"), docker("logs", PLAIN))
    row("`app exec`", 5, app("exec", "web", "true"), docker("exec", PLAIN, "true"))
    for name, runs, size in (("small", 5, "1 kB"), ("many", 1, f"{SMALL_FILES:,} files"), ("large", 1, "256 MiB")):
        row(f"`app cp` in, {size}", runs, app("cp", name, "web:/data"), docker("cp", name, f"{PLAIN}:/data"))
        copies = app("cp", f"web:/data/{name}", "ours"), docker("cp", f"{PLAIN}:/data/{name}", "plain")
        row(f"`app cp` out, {size}", runs, *copies)
    (network,) = inspect(PLAIN)["NetworkSettings"]["Networks"].values()
    for port, kind in ((8000, "a port under `tls`"), (8001, "an unpublished port")):
        own = free_ports(1)
        with running(it.command("connect", NAME, f"--port={port}", f"--listen={own}"), stdout=subprocess.DEVNULL):
            eventually("the port answers", partial(fetch, "127.0.0.1", own))
            for path, runs, size in (("/small", 21, "1 kB"), ("/large", 1, "256 MiB")):
                ends = ("127.0.0.1", own), (network["IPAddress"], port)
                row(f"`connect` to {kind}, {size}", runs, *(partial(download, *end, path) for end in ends))
    row("`app snapshot`", 1, app("snapshot", "--yes"))
    row("`app snapshots`", 5, app("snapshots"))
    number = it.status()[it.copy_that_is("serving")]["snapshots"][-1]["number"]
    row("`app restore`", 1, app("restore", str(number), "--yes"))


def commands(folder: Path) -> None:
    """The owner's commands beside those of Docker, on one copy and one node."""
    with simulated.deployment(folder, PYTHON, copies=1) as it:
        it.write({"compose.yaml": SERVICES.replace("PORTS", '    ports: ["8000:8000"]') + SETTINGS})
        it.write({"plain.yaml": SERVICES.replace("PORTS", "")})
        it.write({"small": "x" * 1000, "ours/.keep": "", "plain/.keep": ""})
        it.write({f"many/{number}": os.urandom(2000).hex() for number in range(SMALL_FILES)})
        (folder / "large").write_bytes(os.urandom(LARGE_MIB << 20))
        it.deploy()
        compose = ["docker", "compose", f"--file={folder}/plain.yaml", "--project-name=timings"]
        run(*compose, "up", "--detach")
        try:
            compare(it)
        finally:
            run(*compose, "down", "--volumes")
