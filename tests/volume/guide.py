"""Runs the commands of docs/applications/postgres.md and docs/applications/volumes.md, on the shipped settings."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from harness import clusters, tools
from harness.guarded import NEEDS_APPROVAL, Copy
from harness.postgres import READY
from harness.tools import OWNER, until

# Distributions let every user open /dev/fuse, but a machine without udev does not. Only this namespace sees the change.
PRIVATE_MOUNTS = """mount -t tmpfs none /dev/shm
mknod -m 666 /dev/shm/fuse c 10 229
mount --bind /dev/shm/fuse /dev/fuse
exec "$@"
"""
# It stands in for an engine that has pulled the image.
DOCKER = f"""#!/bin/sh
echo '[{{"RepoDigests": ["postgres@sha256:{"17" * 32}", "docker@sha256:{"26" * 32}"], "Config": {{}}}}]'
"""


class Reader:
    """Types into terminals. All of them end with the shell that holds their namespaces."""

    def __init__(self, home: Path, user: str, path: str) -> None:
        page = (tools.ROOT / path).read_text().replace("/tmp/", f"{home}/").replace("\\\n", "")
        # The test does not wait for a minute.
        page = page.replace("--snapshot-interval 1m", "--snapshot-interval 2s")
        blocks = re.findall(r"<!-- run by tests/volume/guide.py -->\n```sh\n(.*?)\n```", page, re.DOTALL)
        self.commands = iter("\n".join(blocks).splitlines())
        self.home, self.user, self.page = home, user, page
        # The user may not be able to read the repository.
        shutil.copytree(tools.ROOT / "examples/postgres", home / "examples/postgres")
        (home / "bin").mkdir()
        shutil.copy(tools.synod_binary(), home / "bin/synod")
        (home / "bin/docker").write_text(DOCKER)
        (home / "bin/docker").chmod(0o755)
        home.chmod(0o755)
        subprocess.run(["chown", "-R", user, home], check=True)
        self.variables = {"HOME": home, "DATA": home / "cluster", "PATH": f"{home}/bin:/usr/bin:/bin"}
        self.variables["SYNOD_ROLLBACK_TOLERANCE"] = clusters.ROLLBACK_TOLERANCE
        unshare = ["unshare", "--pid", "--ipc", "--fork", "--kill-child", "--mount-proc", "sh", "-ec", PRIVATE_MOUNTS]
        self.machine = Copy([*unshare, "sh", "sh", "-c", "echo started; sleep infinity & wait"], home / "bin")
        self.machine.says("started")

    def start(self, command: str | None = None) -> Copy:
        """Runs the page's next command, unless it gets another."""
        enter = ["nsenter", "--all", "--target", tools.children(self.machine.process.pid)[0], "--wd"]
        user = ["setpriv", "--reuid", self.user, "--clear-groups", "env", "-i", "--default-signal"]
        variables = [f"{name}={value}" for name, value in self.variables.items()]
        return Copy([*enter, *user, *variables, "bash", "-c", command or next(self.commands)], self.home / "bin")

    def run(self, command: str | None = None) -> str:
        return "\n".join(self.start(f"set -o pipefail; {command or next(self.commands)}").ends(0).lines)

    def assign(self) -> None:
        command = next(self.commands)
        name = re.findall(r"(\w+)=", command)[0]
        self.variables[name] = self.run(f"{command}\necho ${name}").splitlines()[-1]


def send(copy: Copy, number: int) -> None:
    os.kill(tools.children(copy.process.pid)[0], number)


def stop(copy: Copy) -> None:
    send(copy, signal.SIGINT)
    copy.ends(0)


@contextlib.contextmanager
def reading(user: str, path: str = "docs/applications/postgres.md") -> Iterator[Reader]:
    with tempfile.TemporaryDirectory(prefix="synod-guide-") as home:
        reader = Reader(Path(home), user, path)
        try:
            yield reader
        finally:
            reader.machine.kill()


def follow(reader: Reader) -> None:
    reader.start().says("ready")
    (first := reader.start()).says(READY)
    (second := reader.start()).says("standby")
    reader.assign()
    reader.run()
    send(first, signal.SIGKILL)
    second.says(READY)
    assert re.search(r"tea +\| +5434", reader.run())
    (first := reader.start("examples/postgres/guard ~/first 5433")).says("standby")
    stop(second)
    first.says(READY)
    stop(first)

    def last_snapshot(command: str) -> str:
        return reader.run(command).splitlines()[-1].split()[0]

    start, listing = next(reader.commands), next(reader.commands)
    earlier = last_snapshot(listing)
    (first := reader.start(start)).says(READY)
    until("a new snapshot", lambda: last_snapshot(listing) != earlier)
    reader.variables["N"] = last_snapshot(listing)
    reader.run()
    reader.run()
    (exported := reader.start(next(reader.commands).removesuffix("&"))).says(READY)
    reader.run()
    assert reader.run("psql $DB -Atc 'SELECT item FROM orders' -c 'DROP TABLE orders'").startswith("tea")
    stop(exported)
    stop(first)

    reader.start().ends(NEEDS_APPROVAL)
    reader.assign()
    reader.assign()
    (first := reader.start()).says(READY)
    assert reader.run("psql $DB -Atc 'SELECT item FROM orders'") == "tea"
    stop(first)

    reader.variables["OWNER"] = OWNER
    reader.run("ln -s $DATA deploy")
    reader.run("echo POSTGRES_PASSWORD=tulip >examples/postgres/.env")
    protect = "synod compose protect examples/postgres/compose.yaml --deployment deploy --owner $OWNER"
    reader.run(f"{protect} --synod-image synod@sha256:{'04' * 32}")
    reader.run("synod compose examples/postgres/app-compose.json")
    written = json.loads((reader.home / "examples/postgres/app-compose.json").read_text())
    assert "--compose=" in written["docker_compose_file"] and "SYNOD_FILES_1" in written["allowed_envs"]
    assert next(reader.commands, None) is None, "the page has a command that this test does not run"


def the_guide_runs_as_root() -> None:
    with reading("root") as reader:
        follow(reader)


def the_guide_runs_as_an_ordinary_user() -> None:
    with reading("nobody") as reader:
        follow(reader)


def the_directory_page_shows_real_output() -> None:
    with reading("nobody", "docs/applications/volumes.md") as reader:
        reader.start().says("ready")
        output = reader.run("\n".join(["set -e", *reader.commands]))
        shown = re.findall(r"guide.py -->\n```sh\n[^`]*```\n\n```console\n([^`]*)\n```", reader.page)
        pattern = ".*".join(map(re.escape, "…".join(shown).split("…")))
        assert shown and re.search(pattern, output, re.DOTALL), output


TESTS = [the_guide_runs_as_root, the_guide_runs_as_an_ordinary_user, the_directory_page_shows_real_output]
