"""One seed, in namespaces of its own: the deployment, then each operation with its checks."""

import os
import random
import time
from contextlib import suppress
from pathlib import Path

import operations
import released
from deployment import Deployment
from tools import SYNOD, run
from world import World


def play(seed: int, order: list[str], released_binary: Path | None) -> None:
    assert os.getpid() == 1, "the test needs namespaces of its own. Start it with tests/lifecycle/run"
    run("ip", "link", "set", "lo", "up")
    began = time.monotonic()

    def check(step: str) -> None:
        nonlocal began
        done = time.monotonic()
        world.check(f"seed {seed}, {step}")
        times = f"{done - began:.0f} s, checks {time.monotonic() - done:.0f} s"
        print(f"ok      seed {seed}, {step} ({times})", flush=True)
        began = time.monotonic()

    world = World(Deployment(released_binary or SYNOD), has_bucket=seed % 2 == 1)
    check("start")
    for step in released.STEPS if released_binary else []:
        step(world)
        check(step.__name__)
    for number, name in enumerate(order, 1):
        # The choices within an operation do not depend on how the order was chosen.
        operations.ALL[name].run(world, random.Random(f"{seed} {number}"))
        check(f"{number}/{len(order)} {name}")
    world.guestbook.verify_snapshots()
    print(f"passed  seed {seed}:", world.totals(), flush=True)
    world.stop()
    # The simulator is an orphan, whose CPU time counts only once it is reaped.
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
