"""The machine on which the Docker engine runs. Only a disposable one may be changed."""

import json
import os
import shlex
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from harness.tools import Json, run, until

DISPOSABLE = "ON_DISPOSABLE_HOST"
IS_DISPOSABLE = DISPOSABLE in os.environ
TIMEOUT_S = 180
AGENT = Path("/run/dstack.sock")
INIT_SCRIPT = "/etc/init-script"
STARTED_AT = time.monotonic()
T = TypeVar("T")


def report(text: str) -> None:
    print(f"{time.monotonic() - STARTED_AT:6.1f} s  {text}", flush=True)


def eventually(what: str, attempt: Callable[[], T | None]) -> T:
    result = until(what, attempt, TIMEOUT_S)
    report(what)
    return result


def shell(script: str, stdin: str = "") -> str:
    """Runs a script among the engine's files, even if this process has its own mounts."""
    enter = ["nsenter", "--mount", "--target=1"] if IS_DISPOSABLE else []
    return run(*enter, "bash", "-ec", script, stdin=stdin, timeout_s=TIMEOUT_S)


def write(path: str, text: str) -> None:
    shell(f"mkdir -p {Path(path).parent}; cat >{path}", text)


def inspect(container: str) -> Json:
    return dict(json.loads(shell(f"docker container inspect {container}"))[0])


def logs(folder: Path) -> str:
    """The end of each log in the folder. On a disposable host, that of each container too."""
    texts = [f"--- {it}\n{it.read_text(errors='replace')[-4000:]}" for it in sorted(folder.rglob("*.log"))]
    if IS_DISPOSABLE:
        script = "docker ps -a; for it in $(docker ps -aq); do echo $it; docker logs -n 30 $it 2>&1; done"
        texts.append(shell(f"({script}) || true"))
    return "\n".join(texts)


def use_agent(socket: Path) -> None:
    """Makes it the guest agent of all containers. As on dstack, every user may open it."""
    assert IS_DISPOSABLE
    shell(f"chmod 666 {socket}; ln -sfn {socket} {AGENT}")


def _replace_engine(script: str) -> None:
    """The host starts a new engine when the old one has ended."""
    assert IS_DISPOSABLE
    shell(f"old=$(cat /run/docker.pid); {script}; while [ -e /proc/$old ]; do sleep 0.1; done")
    until("the engine answers", lambda: shell("docker version"))


def restart_engine() -> None:
    _replace_engine("kill $old")
    report("the engine has restarted")


def reboot() -> None:
    """Kills the engine and its containers, and runs the init script before the next engine. No write is lost."""
    pids = "$(docker inspect --format '{{.State.Pid}}' $(docker ps --quiet))"
    # Process 1 is the loop that starts the engine, so a stopped engine holds it up.
    _replace_engine(f"pids={pids}; kill -STOP $old; kill -9 $pids; bash {INIT_SCRIPT}; kill -9 $old")
    assert not shell("docker ps --all --quiet"), "the init script has left a container"
    report("the machine has rebooted")


class Project:
    """A compose file on a disposable host, with its variables."""

    def __init__(self, name: str, text: str, variables: dict[str, str]) -> None:
        assert IS_DISPOSABLE
        self._folder = f"/srv/{name}"
        self._env = shlex.join(["env", *(f"{name}={value}" for name, value in variables.items())])
        write(f"{self._folder}/compose.yaml", text)

    def override(self, services: Json) -> None:
        write(f"{self._folder}/compose.override.yaml", json.dumps({"services": services}))

    def compose(self, arguments: str) -> str:
        return shell(f"cd {self._folder}; {self._env} docker compose --progress plain {arguments}")

    def up(self, service: str = "") -> None:
        self.compose(f"up --detach --no-build --quiet-pull --remove-orphans {service}")

    def remove(self) -> None:
        self.compose("down --volumes")
