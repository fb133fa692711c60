"""Stands in for the three calls of `docker` with which the simulated hosts and `synod deploy` run an application."""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from harness import application
from harness.tools import GaveUp, children, until

# In the deployment's folder.
PROJECTS = Path("simulator/docker")
STOP_GRACE_S = 80


def up(disk: Path, file: Path) -> None:
    """Restarts guard after a failure, until `down`."""
    services, variables = json.loads(file.read_text())["services"], dict(os.environ)
    (disk / "stop").unlink(missing_ok=True)
    program, folder = (it["source"] for it in services["network"]["volumes"])
    words = [folder if it == "/tunnel" else it for it in services["network"]["entrypoint"][1:]]
    network = subprocess.Popen(["unshare", "--net", "sh", "-ec", 'ip link set lo up; exec "$@"', "sh", program, *words])
    until("the network", lambda: os.readlink(f"/proc/{network.pid}/ns/net") != os.readlink("/proc/self/ns/net"))
    command, environment = application.container(services["application"], variables, disk, Path())
    while not (disk / "stop").exists():
        guard = subprocess.Popen(["nsenter", f"--net=/proc/{network.pid}/ns/net", *command], env=environment)
        (disk / "pid").write_text(str(guard.pid))
        if guard.wait() == 0:
            break
        time.sleep(1)
    network.kill()
    (disk / "pid").unlink()


def down(disk: Path) -> None:
    """Like Docker, it kills guard after the file's grace period."""
    (disk / "stop").touch()
    for how in (signal.SIGTERM, signal.SIGKILL):
        with suppress(OSError, GaveUp):
            for guard in children(int((disk / "pid").read_text())):
                os.kill(guard, how)
            until("the containers to stop", lambda: not (disk / "pid").exists(), STOP_GRACE_S)


def main(words: list[str]) -> int:
    match words:
        case ["compose", "--project-name", name, "--file", file, "up", "--force-recreate"]:
            (PROJECTS / name).mkdir(parents=True, exist_ok=True)
            up((PROJECTS / name).absolute(), Path(file))
        case ["compose", "--project-name", name, "down", *flags]:
            down(PROJECTS / name)
            if flags == ["--volumes"]:
                shutil.rmtree(PROJECTS / name)
        case _:
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
