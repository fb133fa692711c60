"""An application of the deployment file with a standby and a bucket, and its client behind `synod connect`."""

import json
import os
import re
import shlex
import signal
import sys
from pathlib import Path

import docker
from deployment import FILES, Deployment
from harness import application
from harness.application import ask_notes
from harness.tools import SYNOD, Json, run, until
from service import Service
from workload import Workload, check_contains


def install_docker() -> None:
    """Call it before the simulator starts."""
    run("mount", "-t", "tmpfs", "none", "/run")
    Path("/run/bin").mkdir()
    command = shlex.join([sys.executable, "-B", docker.__file__])
    run("install", "/dev/stdin", "/run/bin/docker", stdin=f'#!/bin/sh\nexec {command} "$@"\n')
    os.environ["PATH"] = f"/run/bin:{os.environ['PATH']}"


class Notes(Workload):
    def __init__(self, deployment: Deployment) -> None:
        self._deployment, self._count = deployment, 0
        self.acknowledged: list[str] = []
        Path(".env").write_text("GREETING=hello\n")
        hosts = {"1": {"host": 1}, "2": {"host": 2}}
        self.table: Json = {"compose": "notes.yaml", "bucket": "notes-bucket", "host": hosts}
        deployment.file["app"] = {"notes": self.table}
        self.upgrade(1)
        super().__init__(Service("connect", lambda: [str(SYNOD), "connect", "notes"]))

    def upgrade(self, version: int) -> None:
        Path("notes.yaml").write_text(application.NOTES.replace('VERSION: "1"', f'VERSION: "{version}"'))
        self._deployment.apply()

    def write(self) -> None:
        self._count += 1
        ask_notes(f"note{self._count}", timeout_s=5)
        self.acknowledged.append(f"note{self._count}")

    def verify(self) -> None:
        expected = dict.fromkeys(self.acknowledged, True)
        check_contains(dict.fromkeys(ask_notes()["notes"], True), {**expected})
        if sorted(self.states().values()) != ["serving", "standby"]:
            raise OSError(f"the copies are {self.states()}")

    def states(self) -> dict[str, str]:
        statuses = json.loads(self._deployment.synod("app", "status", "notes", "--json"))
        return {name: it["state"] for name, it in statuses.items()}

    def upgrade_snapshots(self) -> list[int]:
        listed = json.loads(self._deployment.synod("app", "snapshots", "notes", "--json"))
        return [it["number"] for it in listed if it.get("written_by")]

    def crash_serving_copy(self) -> None:
        (name,) = (name for name, state in self.states().items() if state == "serving")
        (file,) = (it for it in (FILES / docker.PROJECTS).glob("*/pid") if it.parent.name.rpartition("-")[0] == name)
        os.kill(int(file.read_text()), signal.SIGKILL)

    def approve(self) -> None:
        """Signs one line. Guard lists the newest data first."""
        status = until("a question", lambda: run(SYNOD, "app", "status", "notes", code=1).partition("can sign:")[2])
        self._deployment.synod("app", "approve", "notes", "--yes", f"--choice={re.findall('[0-9a-f]{8}', status)[0]}")
