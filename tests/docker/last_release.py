"""A running application of the last release, whose binary SYNOD_RELEASED names, upgrades to this build."""

import contextlib
import os
import re
from dataclasses import replace
from pathlib import Path

import releases
import simulated
from harness.tools import SYNOD, run
from images import PYTHON
from machine import eventually, report
from releases import PORT, Customers, Release
from simulated import NAME

FILES = {"uploads/first.txt": "sent", "archive/old.txt": "imported"}


def check_data(it: simulated.Deployment, customers: Customers, files: dict[str, str]) -> None:
    customers.await_order()
    orders, seen = set(customers.acknowledged), eventually("the site answers", lambda: releases.look(it))
    assert seen["files"] == files, seen["files"]
    assert orders <= set(seen["orders"]), orders - set(seen["orders"])


def snapshots(it: simulated.Deployment) -> set[int]:
    return {snapshot["number"] for snapshot in it.status()[it.copy_that_is("serving")]["snapshots"]}


def all_run(it: simulated.Deployment, binary: Path) -> bool:
    """Whether each copy's guard has the version of this binary."""
    script = "for it in $(grep -l 'guard' /proc/[0-9]*/cmdline); do ${it%cmdline}exe --version; done; true"
    outputs = [run("docker", "exec", it.container(copy), "sh", "-c", script) for copy in it.status()]
    return all(set(re.findall(r"(?m)^synod .*", text)) == {run(binary, "--version")} for text in outputs)


def upgrade(folder: Path) -> None:
    if "SYNOD_RELEASED" not in os.environ:
        print("SKIPPED docker last-release: SYNOD_RELEASED names no binary", flush=True)
        return
    released, program = Path(os.environ["SYNOD_RELEASED"]), folder / "synod"
    program.touch()
    with contextlib.ExitStack() as stack:

        def install(binary: Path) -> None:
            """The simulator starts each guest from its own path, so a guest gets this binary at its next start."""
            # On a shared mount, the next binary would also cover this one at its original path.
            run("mount", "--bind", "--make-private", binary, program)
            stack.callback(run, "umount", "--lazy", program)

        install(released)
        with simulated.deployment(folder, PYTHON) as it:
            it.binary, release = program, Release(folders=("uploads", "archive"), imports=("archive",))
            it.write(FILES | release.files())
            it.deploy()
            it.synod("app", "exec", NAME, "web", "--", "sh", "-c", "printf written >/mounts/uploads/second.txt")
            files = {f"/mounts/{name}": text for name, text in (FILES | {"uploads/second.txt": "written"}).items()}
            customers = Customers(it)
            with customers.ordering():
                check_data(it, customers, files)
                install(SYNOD)
                # This build's commands work with the released guard.
                it.synod("app", "cp", NAME, "web:/mounts/uploads", "saved")
                assert all_run(it, released)
                earlier, orders = snapshots(it), set(customers.acknowledged)

                it.settings["image"] = f"synod@sha256:{'7' * 64}"
                it.deploy()
                assert all_run(it, SYNOD)
                check_data(it, customers, files)
                taken = min(snapshots(it) - earlier)
                measured = (folder / "deploy/apps" / NAME / "app-compose.json").read_text()
                assert not any(secret in measured for secret in release.secrets)
                report("the application runs on this build")

                # The owner tidies the local folder, and the next upgrade and a failover keep the deployed files.
                (folder / "uploads/first.txt").unlink()
                it.write(replace(release, number=2).files())
                it.deploy()
                it.fail_over(PORT)
                check_data(it, customers, files)
            it.synod("app", "restore", NAME, taken, "--yes")
            seen = eventually("the site answers", lambda: releases.look(it))
            assert seen["files"] == files and orders <= set(seen["orders"]), "the snapshot lacks the released data"
