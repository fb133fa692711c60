"""One seed, in namespaces of its own: the deployment, then each operation with its checks."""

import os
import random
import time
from contextlib import suppress
from pathlib import Path

import notes
import operations
import released
from availability import Period
from deployment import Deployment
from harness.tools import SYNOD, run, say
from world import World


def play(seed: int, order: list[str], released_binary: Path | None) -> None:
    assert os.getpid() == 1, "the test needs namespaces of its own. Start it with tests/lifecycle/run"
    run("ip", "link", "set", "lo", "up")
    notes.install_docker()
    voters = operations.first_voters(seed)
    world = World(Deployment(released_binary or SYNOD, voters), has_bucket=seed % 2 == 1)
    world.check(f"seed {seed}, start")
    say(f"ok      seed {seed}, start with {voters} voters")
    started = began = time.monotonic()
    steps = [(0, it) for it in released.STEPS] if released_binary else []
    steps += enumerate((operations.ALL[it] for it in order), 1)
    outages = []
    for number, operation in steps:
        step = f"seed {seed}, {number}/{len(order)} {operation.run.__name__}"
        try:
            if number == 1 and any(it.endswith("_application") for it in order):
                world.deploy_application()
                began = time.monotonic()
            # The choices within an operation do not depend on how the order was chosen.
            operation.run(world, random.Random(f"{seed} {number}"))
            done = time.monotonic()
            world.check(step)
            if number == len(order):
                world.guestbook.verify_snapshots()
        except Exception:
            say(f"FAILED  {step}\n        {Period(world.workloads, began)}")
            raise
        period = Period(world.workloads, began)
        found = period.outages(operation.interrupts, done)
        times = f"{done - began:.0f} s, checks {period.end - done:.0f} s"
        say(f"{'OUTAGE' if found else 'ok':8}{step} ({times})\n        {period}")
        outages += [f"\n  {step}: {it}" for it in found]
        began = period.end
    say(f"totals  seed {seed}: {world.totals()}\n        {Period(world.workloads, started)}")
    assert not outages, f"the operations do not explain these outages:{''.join(outages)}"
    if world.notes:
        operations.lose_every_disk(world)
        say(f"ok      seed {seed}, the loss of every disk, with all {len(world.notes.acknowledged)} notes")
    world.stop()
    # The simulator is an orphan, whose CPU time counts only once it is reaped.
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
