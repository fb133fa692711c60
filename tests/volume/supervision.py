"""Guard as process 1: freezing, stopping, the program's rights, and the health server."""

import contextlib
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from harness import tools
from harness.clusters import Cluster
from harness.guarded import Copy, Machines
from harness.kv_client import Gateway, b64
from harness.tools import until

HEALTH = ("--health", "127.0.0.1:0")
CAP_SYS_ADMIN = 1 << 21
# A shell with job control would report a stopped child. Its workers fork all the time, in another session.
FORKING = [
    "bash",
    "-mc",
    """cd /; setsid -w sh -c 'while sleep 0.01; do sleep 0.2 & done' & echo "started $!"; wait $!; echo "ended $?" """,
]


def becomes(copy: Copy, state: str) -> None:
    until(state, lambda: copy.request("/health") == (200 if state == "serving" else 503, state))


def health_check(copy: Copy, *own_check: str) -> int:
    command = [tools.synod_binary(), "guard", "health", copy.address(), "--", *own_check]
    return subprocess.run(command, capture_output=True, check=False).returncode


def descendants(pid: int) -> dict[int, str]:
    """The state of each."""
    found = {}
    with contextlib.suppress(OSError):
        for child in tools.children(pid):
            found[child] = Path(f"/proc/{child}/status").read_text().split("State:")[1].split()[0]
            found |= descendants(child)
    return found


def is_stopped(copy: Copy) -> bool:
    states = set(descendants(copy.process.pid).values())
    # A parent waits in state D for a child of vfork.
    return "T" in states and states <= set("TZD")


@contextlib.contextmanager
def paused(cluster: Cluster, *nodes: int) -> Iterator[None]:
    cluster.order("pause", nodes)
    try:
        yield
    finally:
        cluster.order("resume", nodes)
        cluster.await_voters()


def a_standby_replaces_a_program_that_fails_beside_its_worker(_: Cluster, machines: Machines) -> None:
    first = machines.start("worker", ["sh", "-c", "sleep 600 & read line; echo kept >file; exit 3"], *HEALTH)
    becomes(first, "serving")
    second = machines.start("worker", ["sh", "-c", "cat file; exec cat"], *HEALTH)
    becomes(second, "standby")
    assert (health_check(first), health_check(second), second.request("/live")[0]) == (0, 0, 200)
    assert (health_check(first, "true"), health_check(first, "false"), health_check(second, "false")) == (0, 1, 0)
    assert 'synod_guard_state{state="standby"} 1' in second.request("/metrics")[1]
    assert first.process.stdin
    first.process.stdin.close()
    assert not first.ends(3).reader.is_alive(), "the worker has ended"
    first.says("code 3")
    assert health_check(first) == 1
    second.says("kept")
    becomes(second, "serving")


def the_program_gets_no_credentials_and_cannot_mount(_: Cluster, machines: Machines) -> None:
    secrets = [f"SYNOD_GUARD_{name}=http://127.0.0.1:1/secret" for name in ("BUCKET_KEY_ID", "BUCKET_SECRET", "RPC")]
    script = "env; grep ^Cap /proc/self/status; chown 7 .; exec setpriv --reuid 7 --regid 7 --clear-groups touch file"
    # Without CAP_SETPCAP, guard cannot change the bounding set.
    for options, sets in (
        (["--inh-caps", "+sys_admin", "--ambient-caps", "+sys_admin"], "Inh|Prm|Eff|Amb|Bnd"),
        (["--bounding-set", "-setpcap"], "Inh|Prm|Eff|Amb"),
    ):
        ((folder := machines.empty("rights")) / ".synod").mkdir()
        guard = ["env", "OTHER=kept", *secrets, "setpriv", *options, *machines.command("rights", folder)]
        copy = machines.spawn([*guard, "--", "env", "--chdir", folder, "sh", "-ec", script], folder).ends(0)
        output = "\n".join(copy.lines)
        assert "OTHER=kept" in output and "/secret" not in output
        masks = [int(mask, 16) for mask in re.findall(rf"Cap(?:{sets}):\s+(\w+)", output)]
        assert len(masks) == len(sets.split("|")) and not any(mask & CAP_SYS_ADMIN for mask in masks), output


def another_container_never_writes_beneath_a_shared_mount(_: Cluster, machines: Machines) -> None:
    root = machines.empty("shared")
    script = """mount -t tmpfs none "$0"; mount --make-shared "$0"; cd "$0"; mkdir data
        "$@" -- sh -c 'echo one >data/log'
        if unshare -m --propagation slave sh -c 'echo two >>data/log'; then exit 1; fi
        "$@" -- grep one data/log
        test "$(grep -c synod-cover /proc/self/mounts)" = 1"""
    container = ["unshare", "--pid", "--fork", "--mount-proc", "sh", "-ec", script, root]
    machines.spawn([*container, *machines.command("shared", root / "data")], root).ends(0)


def a_copy_without_its_lease_is_frozen_until_it_has_it_again(cluster: Cluster, machines: Machines) -> None:
    copy = machines.start("frozen", FORKING, *HEALTH)
    copy.says("started")
    with paused(cluster, 1, 2, 3):
        becomes(copy, "frozen")
        until("the freeze", lambda: is_stopped(copy))
        before = descendants(copy.process.pid)
        assert health_check(copy) == 1
        assert descendants(copy.process.pid).keys() == before.keys()
    becomes(copy, "serving")
    until("the program", lambda: "T" not in descendants(copy.process.pid).values())

    gateway, key = Gateway(machines.data / "agents/app1.sock", cluster.leader()), "synod/directory/frozen/holder"
    for method in ("kv/deleterange", "kv/put"):
        count = copy.metric("freezes_total")
        gateway.call(method, key=b64(key))
        until("the key", lambda: gateway.call("kv/range", key=b64(key)).get("kvs", [{}])[0].get("lease"))
        becomes(copy, "serving")
        assert copy.metric("freezes_total") <= count + 1
    assert not any("ended" in line or "Stopped" in line for line in copy.lines), copy.lines

    machines.mount("frozen", "--no-wait")
    assert not copy.ends(122).reader.is_alive()


def a_silent_follower_does_not_cost_the_lease(cluster: Cluster, machines: Machines) -> None:
    leader = cluster.ports.index(cluster.leader()) + 1
    follower = leader % 3 + 1
    # The client starts with the first node.
    order = ",".join(f"https://127.0.0.1:{cluster.ports[(follower + step - 1) % 3]}" for step in range(3))
    machines.flags[machines.flags.index("--node") + 1] = order
    copy = machines.mount("silent", *HEALTH)
    with paused(cluster, follower):
        gateway, key = Gateway(machines.data / "agents/app1.sock", cluster.ports[leader - 1]), "synod/directory/silent"
        held = gateway.call("kv/range", key=b64(f"{key}/holder"))["kvs"]
        # This lease outlasts the copy's, so its end shows that the copy's was renewed.
        lease = gateway.call("lease/grant", TTL=8)["ID"]
        gateway.call("kv/put", key=b64(f"{key}/timer"), lease=lease)
        until("the timer", lambda: not gateway.call("kv/range", key=b64(f"{key}/timer")).get("kvs"))
        assert gateway.call("kv/range", key=b64(f"{key}/holder"))["kvs"] == held
        assert copy.metric("freezes_total") == 0


def only_an_outage_cuts_a_shutdown_short(cluster: Cluster, machines: Machines) -> None:
    slow = "trap 'sleep 4; echo late >file; exit 0' TERM; echo started; while :; do sleep 0.1; done"
    copy = machines.start("slow", ["sh", "-c", slow], "--commit-timeout", "3s")
    copy.says("started")
    copy.process.terminate()
    copy.ends(0)

    writer = ["sh", "-c", "trap '' TERM; echo started; while :; do echo line >>log; sleep 0.1; done"]
    hasty = machines.start("hasty", writer, "--commit-timeout", "3s", *HEALTH)
    patient = machines.start("patient", writer, *HEALTH)
    for copy in (hasty, patient):
        copy.says("started")
    with paused(cluster, 1, 2, 3):
        for copy in (hasty, patient):
            becomes(copy, "frozen")
            copy.process.terminate()
        started = time.monotonic()
        assert not hasty.ends(124).reader.is_alive()
        assert time.monotonic() - started < 15
        patient.says("second signal")
        patient.process.terminate()
        patient.ends(124)


def a_program_runs_although_the_quota_has_no_room_for_a_lease(cluster: Cluster, machines: Machines) -> None:
    machines.start("cramped", ["touch", "file"], app=6).ends(0)
    gateway, count = Gateway(machines.data / "agents/app6.sock", cluster.leader()), 0
    for size in (1 << 19, 1 << 15, 1 << 11, 1 << 7, 0):
        with contextlib.suppress(tools.Refused):
            while count := count + 1:
                gateway.call("kv/put", key=b64(f"filler{count}"), value=b64("x" * size))
        gateway.call("maintenance/alarm", action="DEACTIVATE", alarm="NOSPACE")
    first = machines.mount("cramped", "--no-wait", *HEALTH, app=6)
    becomes(first, "serving")
    assert not gateway.call("kv/range", key=b64("synod/directory/cramped/holder")).get("kvs")
    machines.mount("cramped", "--no-wait", app=6)
    first.ends(122)
    gateway.call("kv/deleterange", key=b64("filler"), range_end=b64("filles"))


# With a WAL beside it, the file's pages look like those of a checkpoint.
QUICK = [a_standby_replaces_a_program_that_fails_beside_its_worker]
SLOW = [
    a_copy_without_its_lease_is_frozen_until_it_has_it_again,
    a_silent_follower_does_not_cost_the_lease,
    only_an_outage_cuts_a_shutdown_short,
]
if os.geteuid() == 0:
    SLOW += [the_program_gets_no_credentials_and_cannot_mount, another_container_never_writes_beneath_a_shared_mount]
else:
    print("SKIPPED the tests of capabilities and shared mounts: they need root", file=sys.stderr)
