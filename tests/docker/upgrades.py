"""What guard and `synod deploy` do around a change of the version: the snapshot, the job and the way back."""

import json
import re
from pathlib import Path

import simulated
from harness.tools import run
from images import PYTHON
from machine import eventually
from probes import fetch
from simulated import NAME

# The migration of release 2 fails at its first attempt.
COMPOSE = """x-python: &python
  image: python:3.13-slim
  init: true
  environment: {{RELEASE: "{release}"}}
  volumes: ["data:/data"]
services:
  migrate:
    <<: *python
    command: [sh, -c, 'echo $$RELEASE >>/data/runs; [ $$RELEASE != 2 ] || [ $$(grep -c 2 /data/runs) -gt 1 ]']
  web:
    <<: *python
    command: [python, -m, http.server, "8000", -d, /data]
    ports: ["8000:8000"]
    depends_on:
      migrate: {{condition: service_completed_successfully}}
volumes:
  data:
"""


def _runs(it: simulated.Deployment) -> str:
    """The release of each run of the migration, in order."""
    address = it.address(it.copy_that_is("serving"))
    return eventually("the runs", lambda: fetch(address, 8000, "/runs")).replace("\n", "")


def _waiting_copy(it: simulated.Deployment, besides: str = "") -> str:
    def find() -> str | None:
        jobs = {name: copy.get("services", {}).get("failed_jobs") for name, copy in it.status().items()}
        return next((name for name in jobs if jobs[name] == ["migrate"] and name != besides), None)

    return eventually("a copy waits for the owner", find)


def _upgrade_snapshots(it: simulated.Deployment) -> list[int]:
    return [own["number"] for own in json.loads(it.synod("app", "snapshots", NAME, "--json")) if own["written_by"]]


def check(folder: Path) -> None:
    """A failed job survives a failover without a second run. The owner repeats it, reverts, and restores."""
    with simulated.deployment(folder, PYTHON) as it:
        it.write({"compose.yaml": COMPOSE.format(release=1)})
        it.deploy()
        assert "No earlier version" in it.deploy("--revert=web", code=1)
        assert not _upgrade_snapshots(it)

        it.write({"compose.yaml": COMPOSE.format(release=2)})
        assert "synod app retry web migrate" in it.deploy(code=1)
        (before,) = _upgrade_snapshots(it)
        first = _waiting_copy(it)
        eventually("the alert", lambda: "synod app retry" in it.synod("check", "--deployment=deploy", code=1) or None)
        it.copy_that_is("standby")
        run("docker", "restart", "--time=0", it.container(first))
        _waiting_copy(it, besides=first)
        assert "synod app retry web migrate" in it.deploy(code=1)
        it.synod("app", "retry", NAME, "web", code=1)
        it.synod("app", "retry", NAME, "migrate")
        assert "withdraw compose hash" in it.deploy()
        assert (_runs(it), _upgrade_snapshots(it)) == ("122", [before])

        output = it.deploy("--revert=web")
        assert "go back: RELEASE" in output and re.search(rf"synod app restore web {before} ", output), output
        assert _runs(it) == "1221" and len(_upgrade_snapshots(it)) == 2
        assert "No earlier version" in it.deploy("--revert=web", code=1)
        it.synod("app", "restore", NAME, before, "--yes")
        assert _runs(it) == "11"
