"""The tests of `synod guard --replicate` with real processes. `tests/directory/run` runs this file."""

import argparse
import os
import re
import time

import clusters
import faults
import guarded
import journeys
import operations
import supervision

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--full", action="store_true", help="200 faults, more operations, and the slow journeys")
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--only", default="", help="run the tests whose name matches this regular expression")
arguments = parser.parse_args()


def random_operations(_: clusters.Cluster, machines: guarded.Machines) -> None:
    operations.compare(machines, arguments.seed, 5_000 if arguments.full else 100)


def random_faults(cluster: clusters.Cluster, machines: guarded.Machines) -> None:
    faults.run(cluster, machines, arguments.seed, 200 if arguments.full else len(faults.KINDS))


os.environ["SYNOD_KV_APP_QUOTA"] = str(journeys.QUOTA_MIB)
tests = [random_operations, *journeys.QUICK, *supervision.QUICK, random_faults]
tests += [*supervision.SLOW, *journeys.SLOW] if arguments.full else []
tests = [test for test in tests if re.search(arguments.only, test.__name__)]
if not tests:
    parser.error("no test has that name")
with clusters.synod("--apps", 9) as cluster:
    for test in tests:
        started = time.monotonic()
        with guarded.machines(cluster) as machines:
            test(cluster, machines)
        clusters.say(f"ok {test.__name__} ({time.monotonic() - started:.1f} s)")
