#!/usr/bin/env -S python3 -B
"""Runs compose files on a real Docker engine. README.md describes the checks.

usage: main.py [CHECK...]
       main.py --remove-host NAME    removes the host of a run with SYNOD_TEST_HOST=NAME that was killed
"""

import importlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
sys.path.append(str(Path(__file__).resolve().parents[1] / "support"))

import images
import machine
from harness.tools import ROOT, SIMULATOR, SYNOD, run

# The module and the function of each check. The function gets an empty folder.
CHECKS = {
    "failover": "journeys.failover",
    "typical": "journeys.typical",
    "conditions": "journeys.conditions",
    "restore": "journeys.restore",
    "files": "private_files.check",
    "upgrades": "upgrades.check",
    "trial": "whole.trial",
    "access-levels": "access.levels",
    "access-full": "access.full",
    "large-copy": "access.large_copy",
    "owner": "owner.random_steps",
}
# These restart the engine, change the firewall and files of the system, or need the packages of a stand-in image.
INVASIVE = {
    "address": "address.check",
    "shop": "whole.shop",
    "web-application": "daily.web_application",
    "guide": "guide.check",
    "unattended": "daily.unattended",
    "last-release": "last_release.upgrade",
    "parity": "parity.check",
    "adoption": "whole.adoption",
    "held": "whole.held",
    "observer": "observer.faults",
    "paused": "observer.paused",
    "time-applications": "timings.applications",
    "time-commands": "timings.commands",
    "examples": "apps.both",
    "redis": "apps.redis",
    "laptop": "laptop.cluster",
    "memory": "laptop.memory",
    # It leaves the process in a mount namespace of its own, so it comes last.
    "deployed": "deployed.node",
}
NEED_NODE = {"examples", "laptop", "memory", "deployed"}
TOOLS = ROOT.parent / "shared/tools"


def check(names: list[str]) -> None:
    for name in names:
        machine.report(f"=== {name}")
        module, function = (CHECKS | INVASIVE)[name].split(".")
        # The engine's image covers /tmp, and the name of a socket must be short.
        folder = Path(tempfile.mkdtemp(prefix="synod-", dir="/var/tmp"))
        try:
            getattr(importlib.import_module(module), function)(folder)
        except BaseException:
            print(machine.logs(folder), file=sys.stderr, flush=True)
            raise
        shutil.rmtree(folder)
    machine.report("passed")


def on_test_host(names: list[str]) -> int:
    """Starts a disposable host, and runs this script in it."""
    hosts = Path(os.environ["BOXES"])
    if not (hosts / "registry/docker/registry/v2/repositories/library/nginx").exists():
        shutil.rmtree(hosts / "system", ignore_errors=True)
        hosts.mkdir(parents=True, exist_ok=True)
        run(TOOLS / "box", "make")
        run(TOOLS / "box-images")
    variables = {"SYNOD_BINARY": SYNOD, "SIMULATOR_BINARY": SIMULATOR, machine.DISPOSABLE: 1}
    variables |= {it: os.environ[it] for it in ("SYNOD_FAULTS", "SYNOD_SEED", "SYNOD_STEPS") if it in os.environ}
    folders = {ROOT, SYNOD.parent, SIMULATOR.parent}
    if "SYNOD_RELEASED" in os.environ:
        variables["SYNOD_RELEASED"] = released = Path(os.environ["SYNOD_RELEASED"]).resolve()
        folders.add(released.parent)
    if NEED_NODE.intersection(names):
        import programs
        import yaml

        programs.install()
        images.install_node()
        shutil.copytree(Path(yaml.__file__).parent, images.PREPARED / "python/yaml", dirs_exist_ok=True)
        variables |= {"PYTHONPATH": images.PREPARED / "python", "PATH": f"/usr/sbin:/usr/bin:{images.NODE}/bin"}
    box, name = TOOLS / "box", os.environ.get("SYNOD_TEST_HOST", f"{ROOT.name}-{os.getpid()}")
    try:
        run(box, "start", name, *sorted(folders))
        words = ["env", *(f"{name}={it}" for name, it in variables.items()), "python3", "-B", Path(__file__).resolve()]
        return subprocess.call([box, "run", name, *words, *names], stdin=subprocess.DEVNULL)
    finally:
        run(box, "remove", name)


def on_own_engine(names: list[str]) -> None:
    for name in filter(INVASIVE.__contains__, names):
        print(f"SKIPPED docker {name}: it needs a disposable host, and {TOOLS} is missing", flush=True)
    if images.libraries(SYNOD):
        # Docker's dind image has no glibc.
        static = ["cargo", "rustc", "--locked", "--bin", "synod", "--", "-C", "target-feature=+crt-static"]
        subprocess.run(static, cwd=ROOT, check=True)
        assert not images.libraries(SYNOD), f"{SYNOD} is linked dynamically. Name a static binary in SYNOD_BINARY."
    check([it for it in names if it in CHECKS])


def has_engine() -> bool:
    return subprocess.getstatusoutput("docker info && docker compose version")[0] == 0


def main(typed: list[str]) -> None:
    cache = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"))
    os.environ.setdefault("BOXES", str(cache / "synod-ci/test-hosts"))
    if len(typed) == 2 and typed[0] == "--remove-host":
        if (TOOLS / "box").exists():
            run(TOOLS / "box", "remove", typed[1])
        return
    names = [it for it in CHECKS | INVASIVE if (it in typed if typed else not it.startswith("time-"))]
    if not set(typed) <= set(names):
        sys.exit(f"{__doc__}\nchecks: {' '.join(CHECKS | INVASIVE)}")
    if not SYNOD.exists():
        sys.exit(f"{SYNOD} does not exist. Run: cargo build --workspace --bins")
    if machine.IS_DISPOSABLE:
        check(names)
    elif (TOOLS / "box").exists() and os.geteuid() == 0:
        sys.exit(on_test_host(names))
    elif has_engine():
        on_own_engine(names)
    else:
        print("SKIPPED docker: this machine has no Docker engine, and cannot start a test host")


if __name__ == "__main__":
    main(sys.argv[1:])
