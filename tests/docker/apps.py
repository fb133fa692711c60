"""Single services of the examples, from what `synod compose protect` writes for `--dir` and `--sidecar`."""

import functools
import re
import threading
from collections.abc import Callable
from pathlib import Path

import copies
import images
import machine
from copies import Stage
from harness.tools import ROOT
from machine import Project, eventually
from probes import increment, request


def _protected(stage: Stage, name: str, image: str, *flags: str) -> Project:
    """Installs the example's measured file as dstack does. Only its image is another."""
    text, count = re.subn(r"image: \S+", f"image: {image}", (ROOT / "examples" / name / "compose.yaml").read_text())
    assert count == 1
    manifest = stage.protect(name, text, *flags)
    return Project(name, manifest["docker_compose_file"], stage.variables(manifest))


def _sign(height: int, message: str) -> int | None:
    """The status, unless the signer or its sidecar is still starting."""
    code = request(9000, "/sign", {"height": height, "message": message})[0]
    return None if code in (0, 503) else code


def _users(container: str, program: str) -> list[str]:
    rows = [it.split() for it in machine.shell(f"docker top {container} -o pid,uid,comm").splitlines()]
    return [row[1] for row in rows if row[2] == program]


def both(folder: Path) -> None:
    with copies.stage(folder) as stage:
        signer = functools.partial(_protected, stage, "signer", images.example("signer"), "--sidecar")
        projects = [_protected(stage, "guestbook", images.example("guestbook"), "--dir=/data"), signer()]
        for project in projects:
            project.up()
        entries = eventually("the guestbook takes an entry", lambda: request(8000, "/", "Hello")[1])
        assert _users("guestbook-guestbook-1", "python3") == ["1000"]
        assert eventually("the signer answers", functools.partial(_sign, 1, "block A")) == 200

        machine.restart_engine()
        assert eventually("the guestbook is back", lambda: request(8000, "/")[1]) == entries
        assert eventually("the signer is back", functools.partial(_sign, 1, "block B")) == 409
        assert eventually("the signer takes the next height", functools.partial(_sign, 2, "block B")) == 200

        # No init script runs here, so Docker Compose itself must see the change.
        policy = folder / "strict.toml"
        published = (stage.cluster.data / "policy.toml").read_text()
        policy.write_text(f"min_evaluation_number = 9999\n{published}")
        signer(f"--policy={policy}").up()
        eventually("the sidecar applies a changed policy", lambda: request(2379, "/counters/signer")[0] == 502)
        for project in projects:
            project.remove()


def _interrupt_writes(what: str, acknowledged: int, fault: Callable[[], object]) -> int:
    """Causes the fault among increments, and returns the count once Redis is back."""
    seen = [acknowledged]

    def write() -> None:
        while value := increment(6379):
            seen.append(value)

    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    eventually("Redis takes writes", lambda: len(seen) > 10)
    fault()
    writer.join()
    count = eventually(f"Redis is back after {what}", lambda: increment(6379))
    assert seen == sorted(set(seen)) and count > seen[-1], (seen, count)
    return count


def redis(folder: Path) -> None:
    with copies.stage(folder) as stage:
        project, container = _protected(stage, "redis", images.pull("redis:8.2"), "--dir=/data"), "redis-redis-1"
        project.override({"redis": {"ports": ["6379:6379"]}})
        project.up()
        count = eventually("Redis answers", lambda: increment(6379))
        assert _users(container, "redis-server") == ["999"]
        eventually("guard is healthy", lambda: machine.inspect(container)["State"]["Health"]["Status"] == "healthy")

        # After `docker kill`, the engine would not restart the container.
        kill = functools.partial(machine.shell, f"kill -9 {machine.inspect(container)['State']['Pid']}")
        count = _interrupt_writes("a kill", count, kill)

        def boot_with_an_old_binary() -> None:
            (binary,) = machine.shell("ls /var/lib/docker/volumes/redis_synod-guard/_data/synod-*").split()
            machine.shell(f"rm {binary}; install /bin/false {binary}")
            machine.reboot()
            project.up()

        _interrupt_writes("a reboot", count, boot_with_an_old_binary)
        project.remove()
