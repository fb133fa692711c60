"""The conversion of a volume of format 1. The last release cannot write one, so it comes from the sample of 0.5.0."""

import collections
import contextlib
import itertools
import json
import os
from collections.abc import Iterator
from unittest.mock import patch

from harness import clusters, guarded, tools
from harness.clusters import Cluster
from harness.guarded import Copy, Machines
from harness.kv_client import Gateway, b64
from harness.tools import until
from held_answers import Proxy

SAMPLE = tools.ROOT / "tests/compat/samples/0.5.0.tar.gz"
NAME = "format1"
MIGRATING = "migrating the volume"
MISMATCH, FAILED = 120, 125


@contextlib.contextmanager
def sample() -> Iterator[tuple[Cluster, Machines]]:
    with tools.scratch("format1-") as home:
        tools.run("tar", "-xzf", SAMPLE, "-C", home)
        with clusters.synod("--apps", 1, home=home) as cluster, guarded.machines(cluster) as machines:
            yield cluster, machines


def check_export(machines: Machines) -> None:
    """An export reads either format, and converts nothing."""
    expected = json.loads((machines.data / "expected.json").read_text())["volumes"]
    found = tools.run("env", "--chdir", machines.export(NAME), "sh", "-c", expected["command"])
    assert found.strip() == expected["format_1"].strip()


def old_records(cluster: Cluster, machines: Machines) -> tuple[Gateway, list[tools.Json]]:
    gateway = Gateway(machines.data / "agents/app1.sock", cluster.leader())
    prefix = f"synod/directory/{NAME}/records"
    return gateway, gateway.call("kv/range", key=b64(f"{prefix}/"), range_end=b64(f"{prefix}0")).get("kvs", [])


def a_small_quota_leaves_the_old_format() -> None:
    with patch.dict(os.environ, SYNOD_KV_APP_QUOTA="2"), sample() as (cluster, machines):
        machines.start(NAME, ["true"], "--no-wait").ends(FAILED).says("until the volume has")
        check_export(machines)
        assert old_records(cluster, machines)[1]


def a_damaged_volume_is_not_converted() -> None:
    with sample() as (cluster, machines):
        gateway, (*_, older, newest) = old_records(cluster, machines)
        gateway.call("kv/put", key=newest["key"], value=older["value"])
        machines.start(NAME, ["true"], "--no-wait").ends(MISMATCH).says("missing or damaged")
        gateway.call("kv/put", key=newest["key"], value=newest["value"])
        check_export(machines)


def kill_at(step: int, cluster: Cluster, machines: Machines) -> Copy | None:
    """Kills guard before it gets this response. Returns None if it needs fewer responses."""
    with contextlib.closing(Proxy(cluster.ports, step)) as proxy:
        copy = machines.through(proxy.ports).start(NAME, ["true"], "--no-wait", "--lease", "60s")
        until("the step", lambda: proxy.holds.is_set() or not copy.reader.is_alive(), every_s=0.01)
        if not proxy.holds.is_set():
            copy.ends(0)
            return None
        copy.kill()
        return copy


def has_migrated(copy: Copy) -> bool:
    return any(MIGRATING in line for line in copy.lines)


def a_migration_survives_a_kill_at_each_step() -> None:
    """It ends with the first kill that leaves no record of the old format."""
    steps, outcomes, has_records = itertools.count(1), collections.Counter(), True
    while has_records:
        with sample() as (cluster, machines):
            # A kill before the conversion does not use up the sample.
            while (killed := kill_at(next(steps), cluster, machines)) and not has_migrated(killed):
                outcomes["before"] += 1
            assert killed, "guard has ended before a kill could follow the conversion"
            check_export(machines)
            has_records = bool(old_records(cluster, machines)[1])
            again = machines.start(NAME, ["true"], "--no-wait").ends(0)
            assert "format 2" in again.says("is replicated")
            assert not old_records(cluster, machines)[1]
            check_export(machines)
            outcomes["during" if has_migrated(again) else "after"] += 1
    tools.say(f"Interruptions of the migration: {dict(outcomes)}")
    assert outcomes.keys() == {"before", "during", "after"}


TESTS = [
    a_small_quota_leaves_the_old_format,
    a_damaged_volume_is_not_converted,
    a_migration_survives_a_kill_at_each_step,
]
