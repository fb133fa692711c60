#!/usr/bin/env python3
"""Times the commands that people type, on a small and a large store, beside etcdctl where it has such a command."""

import argparse
import base64
import contextlib
import json
import os
import re
import statistics
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import clusters
from clusters import Cluster, free_ports, say, scratch, synod_binary
from harness.tools import run

RUNS = 5
PIPED_LINES = 200
VALUE_BYTES = 1000
KEYS_PER_REQUEST = 100
SIZES = [1_000, 100_000]
SIMULATED = 3
CONTRACT = "0x5fbdb2315678afecb367f032d93f642f64180aa3"


def milliseconds(work: Callable[[], object], runs: int = RUNS) -> float:
    times = []
    for _ in range(runs):
        began = time.monotonic()
        work()
        times.append(1000 * (time.monotonic() - began))
    return statistics.median(times)


def row(name: str, ours: float, peer: float | None = None) -> None:
    say(f"| {name} | {ours:,.1f} | {'' if peer is None else f'{peer:,.1f}'} |")


def piped_line_ms(lines: list[str]) -> float:
    """The time from the answer to one `counter` to that of the next, with these lines in between."""
    with scratch("synod-") as folder:
        port = free_ports(10)
        command = [synod_binary(), "up", "--nodes=3", f"--data-dir={folder}/data", f"--base-http-port={port + 1}"]
        command += [f"--rpc-port={port + 4}", f"--udp-port-base={port + 5}"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as up:

            def send(text: str) -> None:
                assert up.stdin and up.stdout
                print(f"{text}\nput marker last-line\nget marker", file=up.stdin, flush=True)
                assert any("last-line" in it for it in up.stdout)

            send("increment")
            took = milliseconds(lambda: send("\n".join(lines * (PIPED_LINES // len(lines)))), 1)
            up.communicate()
    return took / PIPED_LINES


def fill(cluster: Cluster, count: int) -> None:
    def put(first: int) -> None:
        pairs = ((f"/k/{it}".encode(), os.urandom(VALUE_BYTES)) for it in range(first, first + KEYS_PER_REQUEST))
        puts = [{"key": base64.b64encode(key).decode(), "value": base64.b64encode(it).decode()} for key, it in pairs]
        cluster.request(cluster.ports[0], "/v3/kv/txn", {"success": [{"requestPut": it} for it in puts]})

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(put, range(0, count, KEYS_PER_REQUEST)))


def receipts(cluster: Cluster, folder: Path) -> None:
    synod, node = synod_binary(), f"127.0.0.1:{cluster.ports[0]}"
    os.environ.update(SYNOD_RPC=f"http://127.0.0.1:{cluster.ports[-1] + 1}", SYNOD_CONTRACT=CONTRACT)
    advice = subprocess.run([synod, "verify", node, "--json"], capture_output=True, check=False).stdout
    (policy := folder / "policy.toml").write_text(json.loads(advice)["advice"]["policy"])
    (members := folder / "members.json").write_text(run(synod, "contract", "members", "--json"))
    # A node gives one client new evidence only once a second.
    time.sleep(1)
    row("`verify` of a node", milliseconds(lambda: run(synod, "verify", node, "--policy", policy, code=SIMULATED), 1))
    revision = re.findall(r"\d+", run(synod, "kv", "put", "order", "paid", "--node", node))[0]
    fetch = [synod, "receipt", "revision", revision, "--node", node, "--format=2", "--output", folder / "receipt.json"]
    row("`receipt revision`", milliseconds(lambda: run(*fetch), 1))
    verify = [synod, "verify", fetch[-1], "--policy", policy, "--members", members, "--chain-id=31337"]
    row("`verify` of a receipt", milliseconds(lambda: run(*verify, code=SIMULATED)))
    del os.environ["SYNOD_RPC"], os.environ["SYNOD_CONTRACT"]


def store(count: int) -> None:
    with clusters.settled_synod() as ours, clusters.etcd() as peer, scratch("synod-") as folder:
        synod, node = synod_binary(), f"--node=127.0.0.1:{ours.ports[0]}"
        etcdctl, own = ["etcdctl", f"--endpoints=127.0.0.1:{peer.leader()}"], f"--data-dir={ours.data}/node1"

        def compare(name: str, words: list[object], other: list[object], runs: int = RUNS) -> None:
            def timed(*command: object) -> float:
                texts = list(map(str, command))
                return milliseconds(lambda: subprocess.run(texts, capture_output=True, check=True), runs)

            row(f"{name}, {count:,} keys", timed(synod, *words), timed(*etcdctl, *other) if other else None)

        fill(peer, count)
        compare("`kv import --switch`", ["kv", "import", f"--from=127.0.0.1:{peer.ports[0]}", "--switch", own], [], 1)
        compare("`kv put`", ["kv", "put", "key", "value", node], ["put", "key", "value"])
        compare("`kv get`", ["kv", "get", "key", node], ["get", "key"])
        compare("`kv get --prefix`", ["kv", "get", "/k/", "--prefix", node], ["get", "/k/", "--prefix"], 1)
        backup, other = folder / "synod.backup", folder / "etcd.db"
        compare("`snapshot save`", ["snapshot", "save", backup, own], ["snapshot", "save", other], 1)
        receipts(ours, folder)
        ours.lose_disks()
        restore: list[object] = ["snapshot", "restore", other, f"--data-dir={folder}/restored"]

        def has_restored() -> bool:
            """A node refuses until it has found that all disks are lost."""
            with contextlib.suppress(subprocess.CalledProcessError):
                compare("`snapshot restore`", ["snapshot", "restore", backup, "--yes", own], restore, 1)
                return True
            return False

        clusters.until("the restore", has_restored)


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    say("| milliseconds | Synod | etcdctl |\n|---|--:|--:|")
    row("A piped `increment`", piped_line_ms(["increment"]))
    row("A piped trade", piped_line_ms(["sell 2 0.01", "buy 2 0.01"]))
    row("A piped `put`", piped_line_ms(["put key value"]))
    for count in SIZES:
        store(count)


if __name__ == "__main__":
    main()
