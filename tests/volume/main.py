"""The tests of volumes with real processes. `tests/volume/run` runs this file."""

import argparse
import os
import re
import time
from collections.abc import Callable
from unittest.mock import patch

import backlogs
import damage
import faults
import gate
import guide
import housekeeping
import journeys
import migration
import operations
import owner
import program_faults
import recoveries
import rollbacks
import stalls
import supervision
from harness import clusters, guarded, tools
from harness.tools import until

SharedTest = Callable[[clusters.Cluster, guarded.Machines], None]
# Each volume reserves a part of its application's quota, and the tests leave many behind.
QUOTAS = {"SYNOD_KV_APP_QUOTA": "512", "SYNOD_KV_ALL_APPS_QUOTA": "2048"}

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--full", action="store_true", help="all tests, with more faults and operations")
parser.add_argument("--faults", type=int, default=200, help="the size of the random tests with --full")
parser.add_argument("--seed", type=int, help="default: a new one with --full, and otherwise 1")
parser.add_argument("--only", default="", help="run the tests whose GROUP/NAME matches this regular expression")
arguments = parser.parse_args()
if arguments.full:
    tools.enter_own_network()
if arguments.seed is None:
    arguments.seed = tools.new_seed() if arguments.full else 1
tools.say(f"seed {arguments.seed}")


def random_operations(_: clusters.Cluster, machines: guarded.Machines) -> None:
    operations.compare(machines, arguments.seed, 25 * arguments.faults if arguments.full else 100)


def random_faults(cluster: clusters.Cluster, machines: guarded.Machines) -> None:
    kinds = program_faults.shuffled(arguments.seed, arguments.faults // 2) if arguments.full else program_faults.QUICK
    program_faults.run(cluster, machines, arguments.seed, program_faults.SMALL, kinds, "5s" if arguments.full else "2s")


def databases_survive_faults(cluster: clusters.Cluster, machines: guarded.Machines) -> None:
    # Most faults hit all six databases.
    kinds = program_faults.shuffled(arguments.seed, arguments.faults // 5)
    program_faults.run(cluster, machines, arguments.seed, program_faults.DATABASES, kinds, "5s")


def pgbench_survives_faults() -> None:
    faults.run(arguments.seed, arguments.faults)


def held_output_survives_faults() -> None:
    gate.run(arguments.seed, arguments.faults)


def wait_for_quotas(cluster: clusters.Cluster) -> None:
    """A new cluster has the default quotas until its first leader commits the configured ones, both in one entry."""
    wanted_bytes = int(QUOTAS["SYNOD_KV_ALL_APPS_QUOTA"]) << 20
    until("the configured quotas", lambda: cluster.status()["usage"]["apps_quota_bytes"] == wanted_bytes)


def is_chosen(group: str, test: Callable[..., None]) -> bool:
    return bool(re.search(arguments.only, f"{group}/{test.__name__}"))


def run(group: str, test: Callable[..., None], *given: object) -> None:
    started = time.monotonic()
    test(*given)
    tools.say(f"ok {group}/{test.__name__} ({time.monotonic() - started:.1f} s)")


def run_each(group: str, tests: list[Callable[[], None]]) -> int:
    """Each test starts its own cluster. Returns their number."""
    tests = [test for test in tests if is_chosen(group, test)]
    for test in tests:
        run(group, test)
    return len(tests)


def run_together(group: str, tests: list[SharedTest], **variables: str) -> int:
    """The tests share a new cluster. Returns their number."""
    tests = [test for test in tests if is_chosen(group, test)]
    if tests:
        with patch.dict(os.environ, QUOTAS | variables), clusters.synod("--apps", 9) as cluster:
            wait_for_quotas(cluster)
            for test in tests:
                with guarded.machines(cluster) as machines:
                    run(group, test, cluster, machines)
    return len(tests)


quick = [random_operations, *journeys.QUICK, *supervision.QUICK, random_faults]
count = run_together("programs", [*quick, *journeys.SLOW, *supervision.SLOW] if arguments.full else quick)
if arguments.full:
    quota = [journeys.a_full_quota_loses_nothing_and_can_be_freed]
    quota += [supervision.a_program_runs_although_the_quota_has_no_room_for_a_lease]
    count += run_together("quota", quota, SYNOD_KV_APP_QUOTA=str(journeys.QUOTA_MIB))
    count += sum(run_together("rollbacks", [test]) for test in rollbacks.ALL)
    count += run_each("migration", migration.TESTS)
    bucket = [*guide.TESTS, *damage.TESTS, *stalls.TESTS, *owner.TESTS, *recoveries.TESTS, *gate.TESTS, *backlogs.TESTS]
    bucket += housekeeping.TESTS
    count += run_each("bucket", [*bucket, held_output_survives_faults, pgbench_survives_faults])
    count += run_together("databases", [databases_survive_faults])
if not count:
    parser.error("no test has that name")
