"""Takes an owner's steps in random order while customers write, and compares the application with a model.

After each step, exit code 0 must have told the truth, no acknowledged data may be missing unless a restore has undone
it, and no secret may be public. The run goes on after such a fault, and lists them all at its end.
"""

import os
import random
import re
import shutil
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

import releases
import simulated
from harness.tools import Json, new_seed, run
from images import PYTHON
from machine import TIMEOUT_S, eventually, report
from releases import DEFECTS, Customers, Defect, Release
from simulated import NAME

STEPS = 6


@dataclass
class Data:
    """What the volume must have. An order that was never acknowledged may be there too."""

    files: dict[str, str]
    orders: set[str]

    def copy(self) -> "Data":
        return Data(dict(self.files), set(self.orders))


class Owner:
    def __init__(self, it: simulated.Deployment, rng: random.Random) -> None:
        self.it, self.rng, self.customers = it, rng, Customers(it)
        self.faults: list[str] = []
        self.step = "the first deployment"
        self.release = Release()
        # The release to which `--revert` leads.
        self.previous: Release | None = None
        self.data = Data({}, set())
        # The volume snapshots from before the upgrades, by number.
        self.snapshots: dict[int, Data] = {}
        # The snapshot that undoes a destructive job. Until it is restored, missing data is no fault of Synod's.
        self.rescue: int | None = None
        self._secrets: set[str] = set()
        self._leaked: set[str] = set()
        self._last_number, self._counted_orders = 1, 0

    def fault(self, text: str) -> None:
        self.faults.append(f"{self.step}: {text}")
        report(f"FAULT {self.faults[-1]}")

    def number(self) -> int:
        """A number that no release or file has yet."""
        self._last_number += 1
        return self._last_number

    def write(self, release: Release) -> None:
        self._secrets |= set(release.secrets)
        self.it.write(release.files())

    def add_file(self, folder: str) -> dict[str, str]:
        """Creates a local file, and returns it as the site would have it."""
        name, text = f"{folder}/{self.number()}.txt", self.rng.randbytes(100).hex()
        self.it.write({name: text})
        return {f"/mounts/{name}": text}

    def deploy(self, release: Release, *flags: str, succeeds: bool, files: dict[str, str] | None = None) -> bool:
        """Runs `synod deploy`. Exit code 0 claims that `release` serves and works, and has these new files."""
        done = self.it.try_deploy(*flags)
        if done.returncode != 0:
            if succeeds:
                raise AssertionError(f"{self.step}: exit code {done.returncode}:\n{done.stdout}")
            return False
        if lie := _difference(releases.look(self.it), release, files or {}):
            self.fault(f"synod deploy exited with 0, but {lie}")
        elif not succeeds:
            self.fault("synod deploy exited with 0 where it must refuse")
        return True

    def list_snapshots(self) -> set[int]:
        statuses = self.it.status().values()
        return {it["number"] for status in statuses for it in status.get("snapshots", [])}

    def roll_out(self, release: Release, files: dict[str, str] | None = None) -> None:
        """Upgrades to a release, which must leave a snapshot of the data that it has found. `files` are its import."""
        earlier, data = self.list_snapshots(), self.count_orders().copy()
        self.write(release)
        if files:
            # In an application that has served, the command leaves the import to the owner.
            self.it.deploy(code=3)
            self.it.synod("app", "import", NAME, f"bind-{release.imports[-1]}", release.imports[-1])
        self.deploy(release, succeeds=release.defect == "none", files=files)
        self.previous = self.release if self.release.defect == "none" else self.previous
        self.release = release
        self.data.files |= files or {}
        if taken := self.list_snapshots() - earlier:
            self.snapshots[min(taken)] = data
            self.rescue = min(taken) if release.defect == "job-destroys" else None
        else:
            self.fault("the upgrade has left no snapshot")

    def next_release(self, defect: Defect = "none") -> Release:
        return replace(self.release, number=self.number(), defect=defect)

    def attempt(self, release: Release, files: dict[str, str]) -> None:
        """Deploys a change that Synod must refuse, and leaves the local files for the caller to undo."""
        self.write(release)
        if self.deploy(release, succeeds=False, files=files):
            self.previous, self.release, self.snapshots = self.release, release, {}
        self.write(self.release)

    def count_orders(self) -> Data:
        new = self.customers.acknowledged[self._counted_orders :]
        self._counted_orders += len(new)
        self.data.orders |= set(new)
        return self.data

    def serves(self) -> bool:
        return self.release.defect not in ("crashes", "unhealthy")

    def check(self) -> None:
        for name, content in releases.public(self.it).items():
            if leaked := {it for it in self._secrets - self._leaked if it.encode() in content}:
                self.fault(f"a secret is public in {name}")
                self._leaked |= leaked
        if not self.serves():
            return
        self.customers.await_order()
        data = self.count_orders()
        seen = eventually("the site answers", lambda: releases.look(self.it))
        if seen["release"] != str(self.release.number):
            raise AssertionError(f"{self.step}: release {seen['release']} serves, and not {self.release.number}")
        if self.release.defect != "none" and (runs := seen["jobs"].count(f"began-{self.release.number}")) > 1:
            self.fault(f"a job that failed has run {runs} times")
        if self.rescue is None:
            self.check_data(data, seen)

    def check_data(self, data: Data, seen: Json) -> None:
        """Reports each loss once, by removing it from the model."""
        if lost := data.orders - set(seen["orders"]):
            self.fault(f"{len(lost)} acknowledged orders are missing, such as {min(lost)}")
            data.orders -= lost
        mounted = ("/data/", *(f"/mounts/{it}/" for it in self.release.folders))
        for path in [it for it in data.files if it.startswith(mounted)]:
            if seen["files"].get(path) != data.files[path]:
                self.fault(f"{path} is {'changed' if path in seen['files'] else 'missing'}")
                del data.files[path]


def _difference(seen: Json | None, release: Release, files: dict[str, str]) -> str | None:
    """Why the site is not a working `release` with these files."""
    if seen is None:
        return "no copy serves"
    if (seen["release"], seen["banner"], *seen["secrets"]) != (str(release.number), release.banner, *release.secrets):
        return f"release {seen['release']} serves with the banner {seen['banner']}, and not {release.number}"
    if f"done-{release.number}" not in seen["jobs"]:
        return "its job has not succeeded"
    if release.defect != "none":
        return f"the release has the defect {release.defect}"
    missing = [path for path, text in files.items() if seen["files"].get(path) != text]
    return f"{missing[0]} has not arrived" if missing else None


def upgrade(owner: Owner) -> None:
    """New variables, and perhaps a new read-only file and new secrets."""
    release = owner.next_release()
    if owner.rng.random() < 0.5:
        release = replace(release, banner=f"banner-{release.number}", secrets=Release().secrets)
    owner.roll_out(release)


def bad_upgrade(owner: Owner) -> None:
    defect = owner.rng.choice(DEFECTS)
    report(f"the defect is {defect}")
    owner.roll_out(owner.next_release(defect))


def deploy_again(owner: Owner) -> None:
    owner.deploy(owner.release, succeeds=owner.release.defect == "none")


def revert(owner: Owner) -> None:
    assert owner.previous
    owner.deploy(owner.previous, f"--revert={NAME}", succeeds=True)
    seen = eventually("the site answers", lambda: releases.look(owner.it))
    # Otherwise the exit code was false, and the model goes on with what serves.
    if seen["release"] == str(owner.previous.number):
        owner.release = owner.previous
    owner.previous = None
    owner.write(owner.release)


def restore(owner: Owner) -> None:
    number = owner.rng.choice(sorted(owner.snapshots)) if owner.rescue is None else owner.rescue
    before = owner.count_orders().copy()
    output = owner.it.synod("app", "restore", NAME, number, "--yes", f"--timeout={TIMEOUT_S}s")
    if not (undo := re.search(r"snapshot (\d+)", output)):
        owner.fault("synod app restore names no snapshot that undoes it")
    elif owner.rescue is None:
        owner.snapshots[int(undo[1])] = before
    # An order that was acknowledged during the command may be from before the stop.
    owner.count_orders()
    owner.data, owner.rescue = owner.snapshots[number].copy(), None
    if releases.look(owner.it) is None:
        owner.fault("synod app restore exited with 0, but no copy serves")


def new_import(owner: Owner) -> None:
    folder, release = f"archive{owner.number()}", owner.next_release()
    files = owner.add_file(folder) | owner.add_file(f"{folder}/inner")
    owner.roll_out(replace(release, folders=(*release.folders, folder), imports=(*release.imports, folder)), files)
    # They lack the new volume, so guard would wait for its import again.
    owner.snapshots.clear()


def late_import(owner: Owner) -> None:
    """Deploys an empty folder, and then asks for its import."""
    folder, release = f"late{owner.number()}", owner.next_release()
    (owner.it.folder / folder).mkdir()
    owner.roll_out(replace(release, folders=(*release.folders, folder)))
    files, release = owner.add_file(folder), owner.next_release()
    owner.attempt(replace(release, imports=(*release.imports, folder)), files)
    for path in (owner.it.folder / folder).iterdir():
        path.unlink()


def tidy(owner: Owner) -> None:
    """Deletes the local copy of a deployed upload, and upgrades."""
    owner.rng.choice(_uploads(owner)).unlink()
    owner.roll_out(owner.next_release())


def edit_upload(owner: Owner) -> None:
    """Adds or changes a file of a writable mount, which belongs to the service by now."""
    before = {it: it.read_text() for it in _uploads(owner)}
    if before and owner.rng.random() < 0.5:
        path = owner.rng.choice(sorted(before))
        path.write_text("edited")
        files = {f"/mounts/uploads/{path.name}": "edited"}
    else:
        files = owner.add_file("uploads")
    owner.attempt(owner.next_release(), files)
    for path in _uploads(owner):
        path.unlink()
    for path, text in before.items():
        path.write_text(text)


def _uploads(owner: Owner) -> list[Path]:
    return sorted((owner.it.folder / "uploads").iterdir())


def copy(owner: Owner) -> None:
    """Copies a file into each volume, and the volumes out. The job's service is down."""
    for folder in ("/data", "/data/inner"):
        name, text = f"{owner.number()}.txt", owner.rng.randbytes(50_000).hex()
        owner.it.write({f"outbox/{name}": text})
        owner.it.synod("app", "cp", NAME, f"outbox/{name}", f"{owner.rng.choice(['web', 'migrate'])}:{folder}")
        owner.data.files[f"{folder}/{name}"] = text
    for source in ("web:/data", "migrate:/data/inner", "migrate:/data"):
        saved, folder = owner.it.folder / "saved", source.partition(":")[2]
        done = subprocess.run(owner.it.command("app", "cp", NAME, source, saved), capture_output=True, check=False)
        if done.returncode != 0:
            # The volume of a service that is down does not show the one inside it.
            assert source == "migrate:/data" and b"/data/inner" in done.stderr, done
            continue
        found = {f"{folder}/{it.relative_to(saved)}": it.read_text() for it in saved.rglob("*.txt")}
        wanted = {path: text for path, text in owner.data.files.items() if path.startswith(f"{folder}/")}
        if missing := [path for path, text in wanted.items() if found.get(path) != text]:
            owner.fault(f"synod app cp {source} exited with 0, but has not saved {missing[0]}")
        shutil.rmtree(saved)


def kill(owner: Owner) -> None:
    """Kills the serving copy, and starts it again once the standby has taken over."""
    owner.it.copy_that_is("standby")
    container = owner.it.container(owner.it.copy_that_is("serving"))
    run("docker", "kill", container)
    owner.it.copy_that_is("serving")
    run("docker", "start", container)
    owner.it.copy_that_is("standby")


def stop(owner: Owner) -> None:
    """Stops everything. The cold start blocks the copies until the owner approves."""
    owner.it.synod("deploy", "--stop")
    owner.deploy(owner.release, succeeds=False)
    eventually("all are blocked", lambda: {it["state"] for it in owner.it.status().values()} == {"blocked"})
    owner.it.synod("app", "approve", NAME, "--yes", f"--timeout={TIMEOUT_S}s")
    deploy_again(owner)


def _works(owner: Owner) -> bool:
    return owner.release.defect == "none" and owner.rescue is None


# Each step, and when an owner would take it.
RULES: dict[Callable[[Owner], None], Callable[[Owner], object]] = {
    upgrade: lambda it: it.rescue is None,
    bad_upgrade: lambda it: it.rescue is None,
    deploy_again: lambda it: it.release.defect != "none",
    revert: lambda it: it.previous,
    restore: lambda it: it.snapshots and it.release.defect == "none",
    new_import: _works,
    late_import: _works,
    tidy: lambda it: _works(it) and _uploads(it),
    edit_upload: _works,
    copy: lambda it: it.serves() and it.rescue is None,
    kill: lambda it: it.serves(),
    stop: lambda it: it.serves(),
}
BY_NAME = {it.__name__: it for it in RULES}


def play(owner: Owner, order: list[str]) -> None:
    """Takes the named steps, or else random ones. It then repairs the application, so that its data is checked."""

    def take(step: Callable[[Owner], None]) -> None:
        owner.step = step.__name__
        assert RULES[step](owner), f"the step {owner.step} is not possible now"
        report(f"--- {owner.step}")
        step(owner)
        owner.check()

    for _ in range(3):
        owner.data.files |= owner.add_file("uploads")
    owner.write(owner.release)
    owner.deploy(owner.release, succeeds=True, files=owner.data.files)
    with owner.customers.ordering():
        owner.check()
        for name in order or [""] * STEPS:
            take(BY_NAME[name] if name else owner.rng.choice([it for it, may in RULES.items() if may(owner)]))
        if owner.release.defect != "none":
            take(revert)
        if owner.rescue is not None:
            take(restore)


def random_steps(folder: Path) -> None:
    seed, order = int(os.environ.get("SYNOD_SEED") or new_seed()), os.environ.get("SYNOD_STEPS", "")
    repeat = f"SYNOD_SEED={seed}{order and f' SYNOD_STEPS={order}'} tests/docker/main.py owner"
    report(f"Repeat this run with: {repeat}")
    with simulated.deployment(folder, PYTHON) as it:
        owner = Owner(it, random.Random(seed))
        try:
            play(owner, order.split(",") if order else [])
        finally:
            print(*(f"FAULT {it}" for it in owner.faults), f"Repeat this run with: {repeat}", sep="\n", flush=True)
    assert not owner.faults, "\n".join(owner.faults)
