#!/usr/bin/env -S python3 -B
"""Runs the compose files under a real Docker engine, in a Debian guest. CONTRIBUTING.md lists the checks.

usage: main.py [laptop] [memory] [deployed] [examples] [redis] [shop] [adoption] [trial] [held] [simulated]
"""

import contextlib
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
sys.path.append(str(Path(__file__).resolve().parents[1] / "support"))

import apps
import deployed
import laptop
import programs
import simulated
import whole
from harness import tools
from images import Images
from machine import Machine, report
from rehearsal import Site

CHECKS: dict[str, Callable[[Site, Machine, Images], None]] = {
    "laptop": lambda _, machine, images: laptop.cluster(machine, images),
    "memory": lambda _, machine, images: laptop.memory(machine, images),
    "deployed": deployed.node,
    "examples": apps.both,
    "redis": apps.redis,
    "shop": whole.shop,
    "adoption": whole.adoption,
    "trial": whole.trial,
    "held": whole.held,
    "simulated": simulated.application,
}
IMAGE = tools.ROOT / "target/image/layers"
PREPARED = tools.ROOT / "target/docker/prepared"
WORK = tools.ROOT / "target/docker/run"


def check(names: list[str]) -> None:
    site, machine = Site("dstack", WORK), Machine(PREPARED, WORK)
    images = Images(PREPARED, IMAGE, WORK)
    machine.boot()
    try:
        for name in filter(names.__contains__, CHECKS):
            report(f"=== {name}")
            CHECKS[name](site, machine, images)
    except Exception:
        with contextlib.suppress(tools.CommandFailed):
            print(machine.logs(), flush=True)
        raise
    report("passed")


def main(names: list[str]) -> None:
    if names[0] == "inside":
        return check(names[1:])
    if not set(names) <= CHECKS.keys():
        sys.exit(__doc__)
    if not IMAGE.exists():
        sys.exit(f"{IMAGE} does not exist. Run scripts/image first.")
    programs.install()
    subprocess.run([Path(__file__).with_name("prepare"), PREPARED], check=True)
    subprocess.run([Path(__file__).with_name("prepare-application"), whole.PREPARED], check=True)
    shutil.rmtree(WORK, ignore_errors=True)
    WORK.mkdir()
    if tools.isolated(WORK, __file__, "inside", *names):
        sys.exit(f"The guest's console and the other logs are in {WORK}.")
    shutil.rmtree(WORK)


if __name__ == "__main__":
    main(sys.argv[1:] or list(CHECKS))
