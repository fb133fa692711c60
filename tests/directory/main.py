"""The tests of `synod guard` with real processes. `tests/directory/run` runs this file."""

import argparse
import os
import re
import sys
import time
from collections.abc import Callable

import basic_operations
import faults
import journeys
import operations
import releases
import rollbacks
import supervision
from harness import clusters, guarded, tools
from harness.tools import until

Test = Callable[[clusters.Cluster, guarded.Machines], None]
# Each directory of format 2 reserves a part of its application's quota, and the tests leave many behind.
QUOTAS = {"SYNOD_KV_APP_QUOTA": "512", "SYNOD_KV_ALL_APPS_QUOTA": "2048"}

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--full", action="store_true", help="all tests, on both formats, with more faults and operations")
parser.add_argument("--seed", type=int, help="default: a new one with --full, and otherwise 1")
parser.add_argument("--only", default="", help="run the tests whose GROUP/NAME matches this regular expression")
arguments = parser.parse_args()
if arguments.seed is None:
    arguments.seed = tools.new_seed() if arguments.full else 1
tools.say(f"seed {arguments.seed}")


def random_operations(_: clusters.Cluster, machines: guarded.Machines) -> None:
    operations.compare(machines, arguments.seed, 5_000 if arguments.full else 100)


def random_basic_operations(_: clusters.Cluster, machines: guarded.Machines) -> None:
    basic_operations.compare(machines, arguments.seed, 5_000)


def random_faults(cluster: clusters.Cluster, machines: guarded.Machines) -> None:
    kinds = faults.shuffled(arguments.seed, decks=7) if arguments.full else faults.QUICK
    faults.run(cluster, machines, arguments.seed, faults.SMALL, kinds, "5s" if arguments.full else "2s")


def databases_survive_200_faults(cluster: clusters.Cluster, machines: guarded.Machines) -> None:
    faults.run(cluster, machines, arguments.seed, faults.DATABASES, faults.shuffled(arguments.seed, decks=3), "5s")


def wait_for_quotas(cluster: clusters.Cluster) -> None:
    """A new cluster has the default quotas until its first leader commits the configured ones, both in one entry."""
    wanted_bytes = int(QUOTAS["SYNOD_KV_ALL_APPS_QUOTA"]) << 20
    until("the configured quotas", lambda: cluster.status()["usage"]["apps_quota_bytes"] == wanted_bytes)


def run(group: str, tests: list[Test], binary: str | None = None, **variables: str) -> int:
    """The tests share a new cluster. Returns their number."""
    tests = [test for test in tests if re.search(arguments.only, f"{group}/{test.__name__}")]
    if tests:
        os.environ.update(QUOTAS | variables)
        with clusters.synod("--apps", 9, binary=binary) as cluster:
            wait_for_quotas(cluster)
            for test in tests:
                started = time.monotonic()
                with guarded.machines(cluster) as machines:
                    test(cluster, machines)
                tools.say(f"ok {group}/{test.__name__} ({time.monotonic() - started:.1f} s)")
        for name in variables:
            del os.environ[name]
    return len(tests)


both = [*journeys.QUICK, *supervision.QUICK, random_faults]
if not arguments.full:
    count = run("format2", [random_operations, *both])
else:
    small = {"SYNOD_KV_APP_QUOTA": str(journeys.QUOTA_MIB)}
    quota = [journeys.a_full_quota_loses_nothing_and_can_be_freed]
    quota += [supervision.a_program_runs_although_the_quota_has_no_room_for_a_lease]
    both += journeys.BOTH_FORMATS
    count = run("format2", [random_operations, *both, *supervision.SLOW, *journeys.FORMAT_2])
    count += run("format2", quota, **small)
    both += [supervision.a_copy_without_its_lease_is_frozen_until_it_has_it_again]
    tests = [random_basic_operations, *both, *quota, *journeys.FORMAT_1]
    count += run("format1", tests, SYNOD_MAX_FEATURE_LEVEL="3", **small)
    count += sum(run("rollbacks", [test]) for test in rollbacks.ALL)
    if released := os.environ.get("SYNOD_RELEASED"):
        count += run("releases", releases.OLD_CLUSTER, released) + run("releases", releases.NEW_CLUSTER)
    else:
        print("SKIPPED releases: SYNOD_RELEASED does not name the binary of release 0.3.0", file=sys.stderr)
    count += run("databases", [databases_survive_200_faults])
if not count:
    parser.error("no test has that name")
