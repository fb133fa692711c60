#!/usr/bin/env python3
"""Checks that the four nodes of a deployment's template fit into CVMs of one vCPU and 2 GB, with every quota full.

All nodes share one processor, and /proc/meminfo reports what the guest's system leaves of 2 GB. The check fails if a
node's peak resident memory reaches that, or if the load causes an election. SYNOD_BINARY names the program.
"""

import os
import sys
import time
from collections.abc import Callable

import clusters
from clusters import request, say
from deployment import Deployment, deployed
from harness.kv_client import TXN_OPS, Gateway, prefix, puts
from small_node import VALUE_BYTES, read_all, with_memory

MEMORY_BYTES = (2048 - 512) << 20


def fill(transact: Callable[[dict[str, object]], object]) -> None:
    for batch in range(MEMORY_BYTES // VALUE_BYTES // TXN_OPS):
        try:
            transact(puts((f"data/{batch}/{at}" for at in range(TXN_OPS)), "v" * VALUE_BYTES))
        except OSError as why:
            if "space exceeded" in str(why):
                return
            raise
    sys.exit("The store did not fill up.")


def check(deployment: Deployment) -> None:
    leader, began = deployment.leader(), time.monotonic()
    port = deployment.port(leader)
    term = request(port, "/status")["term"]
    application = Gateway(deployment.folder / "simulator/app1.sock", port)

    def report(step: str) -> None:
        nonlocal began
        peak = max(clusters.memory_mb(pid, "VmHWM") for pid in deployment.pids())
        say(f"| {step} | {peak:.0f} MB | {time.monotonic() - began:.0f} s |")
        began = time.monotonic()
        if peak * 1e6 >= MEMORY_BYTES:
            sys.exit("A node would have run out of memory.")
        if (deployment.leader(), request(port, "/status")["term"]) != (leader, term):
            sys.exit("The load has caused an election.")

    say("| after | largest peak RSS | time |\n|---|---|---|")
    fill(lambda body: application.call("kv/txn", **body))
    fill(lambda body: request(port, "/v3/kv/txn", body))
    counted = prefix("data/") | {"count_only": True}
    answers = (request(port, "/v3/kv/range", counted), application.call("kv/range", **counted))
    shared, private = (int(it["count"]) * VALUE_BYTES for it in answers)
    report(f"{shared >> 20} MiB of shared values, and {private >> 20} MiB of an application")
    if read_all(port) < shared * 4 // 3:
        sys.exit("A read of the whole store is incomplete.")
    report("a read of all shared keys")
    follower = next(it for it in deployment.file["node"] if it != leader)
    deployment.file["node"][follower]["host"] = "5"
    deployment.apply("--yes")
    report("the replacement of a host, whose node copies the store and signs")


def main() -> None:
    with with_memory(MEMORY_BYTES):
        os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
        with deployed(4, kv_app_quota="256MiB") as deployment:
            check(deployment)


if __name__ == "__main__":
    main()
