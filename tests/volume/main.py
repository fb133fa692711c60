"""The tests of a volume with a bucket. `tests/volume/run` runs this file."""

import argparse
import re
import time

import backlogs
import damage
import faults
import gate
import guide
import owner
import recoveries
import stalls
from harness import tools

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--faults", type=int, default=200, help="how many the long tests must survive")
parser.add_argument("--seed", type=int, default=tools.new_seed(), help="default: a new one")
parser.add_argument("--only", default="", help="run the tests whose name matches this regular expression")
arguments = parser.parse_args()


def pgbench_survives_faults() -> None:
    tools.say(f"seed {arguments.seed}")
    faults.run(arguments.seed, arguments.faults)


def held_output_survives_faults() -> None:
    tools.say(f"seed {arguments.seed}")
    gate.run(arguments.seed, arguments.faults)


tests = [*guide.TESTS, *damage.TESTS, *stalls.TESTS, *owner.TESTS, *recoveries.TESTS, *gate.TESTS]
tests += [*backlogs.TESTS, held_output_survives_faults, pgbench_survives_faults]
tests = [test for test in tests if re.search(arguments.only, test.__name__)]
if not tests:
    parser.error("no test has that name")
tools.enter_own_network()
for test in tests:
    started = time.monotonic()
    test()
    tools.say(f"ok {test.__name__} ({time.monotonic() - started:.1f} s)")
