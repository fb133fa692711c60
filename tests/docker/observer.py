"""An observer outside a whole application never sees anything that the next copy lacks.

SYNOD_FAULTS sets the number of faults for each mode, and SYNOD_SEED repeats their order.
"""

import contextlib
import itertools
import json
import os
import random
import re
import socket
import sys
import time
from pathlib import Path

import copies
import images
import machine
from copies import OUTSIDE, Copy, Stage
from harness.tools import ROOT, new_seed, until
from machine import TIMEOUT_S, eventually, report

sys.path.append(str(ROOT / "tests/volume"))

from gate import CHANNELS, OBSERVER_PORT, Observer, Route, background

PORT = 8000
FAULTS = ["kill", "freeze", "pause"]
SCRIPT = json.dumps((ROOT / "tests/volume/talker.py").read_text())
FILE = f"""name: talker
services:
  web:
    image: {images.PYTHON}
    command: [python3, -IS, -c, {SCRIPT}, "{PORT}", {OUTSIDE}, "{OBSERVER_PORT}"]
    working_dir: /data
    init: true
    ports: ["{PORT}:{PORT}"]
    volumes: ["data:/data", "/etc/hostname:/etc/guest:ro"]
volumes:
  data:
x-synod:
  owner-access: logs
"""
REPLY = "  commit-on: reply\n"
# The program's writes return at once here too, but nothing holds its output.
WITHOUT_GATE = "  commit-on: write\n  volumes: {data: fsync}\n"


class Talker(Copy):
    """A copy of tests/volume/talker.py, with a slow way of its own to the nodes."""

    def __init__(self, stage: Stage, name: str, number: int, settings: str, lease: str) -> None:
        manifest = stage.protect(name, FILE + settings, guard=[f"--lease={lease}", f"--counter={name}"])
        self.route = Route(stage.cluster.ports)
        nodes = ",".join(f"https://{OUTSIDE}:{it}" for it in self.route.ports)
        super().__init__(stage, number, manifest, SYNOD_GUARD_NODES=nodes)
        self.up()

    def stored(self) -> set[str]:
        with socket.create_connection((self.address, PORT), TIMEOUT_S) as it:
            it.sendall(b"all\n")
            return set(it.makefile().read().splitlines())

    def talk(self, channel: str, tag: int, observer: Observer) -> None:
        with socket.create_connection((self.address, PORT), TIMEOUT_S) as it, it.makefile() as answers:
            for number in itertools.count():
                it.sendall(f"{channel} of {tag} number {number}\n".encode())
                if not (answer := answers.readline()).endswith("\n"):
                    return
                if channel == "reply":
                    observer.lines.append(answer.strip())
                time.sleep(0.005)

    def logged(self) -> set[str]:
        log = machine.shell(f"docker logs -n 2000 {self.container}; echo end")
        return set(re.findall(r"log of \d+ number \d+(?=\n)", log))

    def serves(self) -> bool:
        return self.health().startswith("serving")


def _replace(holder: Talker, standby: Talker, fault: str) -> None:
    pid = holder.pid()
    if fault == "freeze":
        holder.route.is_open.clear()
    else:
        machine.shell(f"docker {fault} {holder.container}")
    until("the takeover", standby.serves, TIMEOUT_S)
    holder.route.is_open.set()
    if fault == "pause":
        machine.shell(f"docker unpause {holder.container}")
    until("the end of the old copy", lambda: holder.pid() != pid, TIMEOUT_S)
    # Docker's own pause before a restart doubles each time.
    machine.shell(f"docker restart -t 0 {holder.container}")


def _find_leaks(stage: Stage, name: str, settings: str, count: int, rng: random.Random) -> set[str]:
    holder, seen, leaks = Talker(stage, name, 1, settings, "2s"), set(), set()
    holder.awaits("serving")
    standby = Talker(stage, name, 2, settings, "2s")
    with contextlib.closing(Observer()) as observer:
        for tag, fault in zip(range(count), itertools.cycle(rng.sample(FAULTS, len(FAULTS)))):
            until("the standby", lambda it=standby: it.health().startswith("standby"), TIMEOUT_S)
            clients = [background(holder.talk, it, tag, observer) for it in CHANNELS]
            until("a line", lambda tag=tag: f"connection of {tag} number 0" in observer.lines, every_s=0.02)
            time.sleep(rng.uniform(0, 0.3))
            _replace(holder, standby, fault)
            for it in clients:
                it.join()
            seen |= {*observer.lines, *holder.logged()}
            leaks |= seen - standby.stored()
            holder, standby = standby, holder
    assert {it.split()[0] for it in seen} == set(CHANNELS)
    report(f"{name}: {count} faults, {len(seen)} lines seen, {len(leaks)} of them lost")
    for it in (standby, holder):
        it.project.remove()
    return leaks


def faults(folder: Path) -> None:
    seed, count = int(os.environ.get("SYNOD_SEED", new_seed())), int(os.environ.get("SYNOD_FAULTS", len(FAULTS)))
    report(f"seed {seed}")
    images.pull(images.PYTHON)
    with copies.stage(folder) as stage:
        for name, settings in [("default", ""), ("reply", REPLY)]:
            leaks = _find_leaks(stage, name, settings, count, random.Random(seed))
            assert not leaks, sorted(leaks)
        assert _find_leaks(stage, "without-gate", WITHOUT_GATE, len(FAULTS), random.Random(seed))


def paused(folder: Path) -> None:
    """Without the cluster, a write returns, a sync does so only with `reply`, and nobody outside hears of it."""
    images.pull(images.PYTHON)
    script = "exec talker-web-1 sh -c 'echo new >/data/file; echo written; sync /data/file; echo synced'"
    with copies.stage(folder) as stage:
        for name, settings, expected in [("default", "", "written"), ("reply", REPLY, "written synced")]:
            copy = Talker(stage, name, 1, settings, "60s")
            copy.awaits("serving")
            copy.route.is_open.clear()
            inside = copy.shell(f"timeout 5 docker --host=unix:///run/synod/runner-only.sock {script} || true")
            assert (inside.split(), copy.shell(f"timeout 3 docker {script} || true")) == (expected.split(), "")
            copy.route.is_open.set()
            assert eventually("the command's output", lambda it=copy: it.shell(f"docker {script}")) == "written\nsynced"
            copy.project.remove()
