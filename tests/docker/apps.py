"""The examples run in the guest as an application of the deployed cluster, from what `synod compose protect` writes."""

import contextlib
import functools
import json
import re
import threading
from collections.abc import Callable, Iterator
from urllib.parse import urlsplit

import deployed
import gateway
import network
from agent import Agent
from harness.tools import OWNER, ROOT, SYNOD, run
from images import Images
from machine import AGENT, Machine, Project, eventually
from probes import increment, request
from rehearsal import Site


@contextlib.contextmanager
def _application(site: Site, machine: Machine, images: Images) -> Iterator[None]:
    if not site.fleet.cvms:
        deployed.deploy(site, images)
    agent = Agent([4], "--socket", AGENT, "--app-id", deployed.APP)
    machine.copy_host_names()
    yield
    agent.stop()


def _protected(site: Site, machine: Machine, name: str, image: str, *flags: str) -> Project:
    """Installs the example's measured file as dstack does. Only its image is another."""
    folder = site.folder / f"protected-{name}"
    folder.mkdir(exist_ok=True)
    text, count = re.subn(r"image: \S+", f"image: {image}", (ROOT / "examples" / name / "compose.yaml").read_text())
    assert count == 1
    (folder / "compose.yaml").write_text(text)
    run(SYNOD, "compose", "protect", folder / "compose.yaml", f"--deployment={site.folder}/deploy", *flags)
    run(SYNOD, "compose", folder / "app-compose.json")
    manifest = json.loads((folder / "app-compose.json").read_text())
    machine.write("/etc/init-script", manifest["init_script"])
    variables = {it: ",".join(gateway.RPC_URLS) for it in manifest["allowed_envs"] if it.endswith("_RPC")}
    variables["SYNOD_VARIABLES_SECRET"] = (folder / "variables.secret").read_text().strip()
    return Project(machine, name, manifest["docker_compose_file"], variables)


def _guarded(site: Site, machine: Machine, name: str, image: str, ports: list[str], health_port: int) -> Project:
    flags = ["--dir=/data", f"--owner={OWNER}", "--"]
    # The default lease can run out while the emulated processor is busy.
    flags += ["--lease=30s", f"--health=0.0.0.0:{health_port}"]
    project = _protected(site, machine, name, image, *flags)
    # The site has no DNS, and a bridged container does not see the guest's hosts file.
    nodes = (site.folder / "deploy/endpoints").read_text().strip().split(",")
    hosts = {urlsplit(it).hostname: network.ADDRESS for it in [*nodes, *gateway.RPC_URLS]}
    project.override({name: {"extra_hosts": hosts, "ports": ports}})
    return project


def _sign(height: int, message: str) -> int | None:
    """The status, unless the signer or its sidecar is still starting."""
    code = request(9000, "/sign", {"height": height, "message": message})[0]
    return None if code in (0, 503) else code


def _users(machine: Machine, container: str, program: str) -> list[str]:
    rows = [it.split() for it in machine.shell(f"docker top {container} -o pid,uid,comm").splitlines()]
    return [row[1] for row in rows if row[2] == program]


def both(site: Site, machine: Machine, images: Images) -> None:
    with _application(site, machine, images):
        signer = functools.partial(_protected, site, machine, "signer", images.example("signer"), "--sidecar")
        projects = [_guarded(site, machine, "guestbook", images.example("guestbook"), [], 9180), signer()]
        for project in projects:
            project.up()
        entries = eventually("the guestbook takes an entry", lambda: request(8000, "/", "Hello")[1])
        assert _users(machine, "guestbook-guestbook-1", "python3") == ["1000"]
        assert eventually("the signer answers", functools.partial(_sign, 1, "block A")) == 200

        machine.restart_engine()
        assert eventually("the guestbook is back", lambda: request(8000, "/")[1]) == entries
        assert eventually("the signer is back", functools.partial(_sign, 1, "block B")) == 409
        assert eventually("the signer takes the next height", functools.partial(_sign, 2, "block B")) == 200

        # No init script runs here, so Docker Compose itself must see the change.
        policy = site.folder / "strict.toml"
        published = (site.folder / "deploy/policy.toml").read_text()
        policy.write_text(published.replace("min_evaluation_number = ", "min_evaluation_number = 9999"))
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


def redis(site: Site, machine: Machine, images: Images) -> None:
    with _application(site, machine, images):
        project, container = _guarded(site, machine, "redis", images.redis(), ["6379:6379"], 9181), "redis-redis-1"
        project.up()
        count = eventually("Redis answers", lambda: increment(6379))
        assert _users(machine, container, "redis-server") == ["999"]
        eventually("guard is healthy", lambda: machine.inspect(container)["State"]["Health"]["Status"] == "healthy")

        # After `docker kill`, the engine would not restart the container.
        kill = functools.partial(machine.shell, f"kill -9 {machine.inspect(container)['State']['Pid']}")
        count = _interrupt_writes("a kill", count, kill)

        def boot_with_an_old_binary() -> None:
            (binary,) = machine.shell("ls /var/lib/docker/volumes/redis_synod-guard/_data/synod-*").split()
            machine.shell(f"rm {binary}; install /bin/false {binary}; sync")
            machine.cut_power()
            machine.boot()
            assert not machine.shell("docker ps --all --quiet"), "the init script has left a container"
            machine.copy_host_names()
            project.up()

        _interrupt_writes("a power cut", count, boot_with_an_old_binary)
        project.remove()
