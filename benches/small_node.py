#!/usr/bin/env python3
"""Checks that nodes with 1 GiB of memory survive a full store, large reads and 2,000 connections, on default settings.

The nodes run in a mount namespace whose /proc/meminfo reports 1 GiB. The check fails if a node's peak resident memory
reaches that, less a reserve for the kernel. SYNOD_BINARY names the program.
"""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import clusters
from clusters import Cluster, request, say
from harness.kv_client import TXN_OPS, allow_many_files, b64, next_result, prefix, puts, send

MEMORY_BYTES = 1 << 30
KERNEL_BYTES = 64 << 20
CONNECTIONS = 2_000
VALUE_BYTES = 4_000
WRITERS = 4
# Each asks for the whole store.
READERS = 3
STALLED_READERS = 3


def check_memory(cluster: Cluster, step: str) -> None:
    peaks = [clusters.memory_mb(pid, "VmHWM") for pid in cluster.pids]
    say(f"| {step} | {max(peaks):.0f} MB |")
    if max(peaks) * 1e6 >= MEMORY_BYTES - KERNEL_BYTES:
        sys.exit(f"A node would have run out of memory. The peaks in MB: {peaks}")


def fill(port: int, writer: int) -> None:
    """Writes new keys until the store is as large as the nodes' memory allows, which is less than the quota."""
    for batch in range(MEMORY_BYTES // VALUE_BYTES // TXN_OPS):
        keys = (f"data/{writer}/{batch}/{at}" for at in range(TXN_OPS))
        answer = json.load(send(port, "kv/txn", puts(keys, "v" * VALUE_BYTES)).getresponse())
        if "space exceeded" in answer.get("error", ""):
            return
    sys.exit(f"The store did not fill up. The last response: {str(answer)[:200]}")


def read_all(port: int) -> int:
    response = send(port, "kv/range", prefix("data/")).getresponse()
    return sum(map(len, iter(lambda: response.read(1 << 20), b"")))


def check(cluster: Cluster, threads: ThreadPoolExecutor) -> None:
    port, signal = cluster.leader(), {"key": b64("signal")}
    request(port, "/v3/kv/put", signal | {"value": b64("s" * 20_000)})
    say("| after | largest peak RSS |\n|---|---|")
    watch = {"create_request": signal | {"prev_kv": True}}
    connections = [send(port, "watch", watch) for _ in range(CONNECTIONS)]
    watches = [connection.getresponse() for connection in connections]
    if not all(next_result(stream)["created"] for stream in watches):
        sys.exit("A watch was refused.")
    check_memory(cluster, f"{CONNECTIONS:,} connections with a watch each")

    list(threads.map(fill, [port] * WRITERS, range(WRITERS)))
    count = int(request(port, "/v3/kv/range", prefix("data/") | {"count_only": True})["count"])
    check_memory(cluster, f"a full store of {count:,} keys")

    connections += [send(port, "kv/range", prefix("data/")) for _ in range(STALLED_READERS)]
    sizes = threads.map(read_all, [port] * READERS)
    request(port, "/v3/kv/deleterange", signal)
    for stream in watches:
        while "events" not in next_result(stream):
            pass
    if min(sizes) < count * VALUE_BYTES * 4 // 3:
        sys.exit("A read of the whole store is incomplete.")
    check_memory(cluster, f"{READERS} reads of all keys beside {STALLED_READERS} stalled ones, and an event for all")


@contextlib.contextmanager
def with_memory(memory_bytes: int) -> Iterator[None]:
    """Starts this script again in a mount namespace, whose /proc/meminfo then reports so much memory."""
    if sys.argv[1:] != ["--in-namespace"]:
        clusters.synod_binary()  # The compiler must not run in the namespace.
        user = [] if os.geteuid() == 0 else ["--map-root-user"]
        os.execvp("unshare", ["unshare", "--mount", *user, sys.executable, sys.argv[0], "--in-namespace"])
    with tempfile.NamedTemporaryFile("w") as meminfo:
        print(f"MemTotal: {memory_bytes >> 10} kB", file=meminfo, flush=True)
        subprocess.run(["mount", "--bind", meminfo.name, "/proc/meminfo"], check=True)
        yield


def main() -> None:
    allow_many_files()
    with with_memory(MEMORY_BYTES), ThreadPoolExecutor(WRITERS) as threads, clusters.synod() as cluster:
        check(cluster, threads)


if __name__ == "__main__":
    main()
