"""`synod app cp` and `synod app logs` give what Docker's own commands give for the same service, or refuse."""

import os
import re
import shutil
import stat
import subprocess
from pathlib import Path

import simulated
from harness.tools import run, running
from images import PYTHON
from machine import eventually, report
from simulated import NAME

FILE = """x-synod: {{ owner-access: full, owner-key: '{owner}' }}
services:
  up:
    image: {python}
    init: true
    command: [sh, /talk.sh]
    environment: {{ RELEASE: "{release}" }}
    ports: ["8000:8000"]
    volumes: [data:/data, inner:/data/nest/inner, fixed:/fixed:ro, ./talk.sh:/talk.sh:ro]
  down:
    image: {python}
    command: ["true"]
    logging: {{ driver: none }}
    volumes: [data:/data, inner:/data/nest/inner, fixed:/fixed:ro]
volumes: {{ data: , inner: , fixed: }}
"""
TALK = r"""printf '\033[1;31mstart\033[0m\t%s\n' "$RELEASE"
python -m http.server 8000 2>/dev/null &
trap 'echo "stop $RELEASE"; exit' TERM
wait
"""
# The same tree is in the service and on the owner's machine.
TREE = """
mkdir -p folder/shared nest/inner empty
echo file >file; echo deep >folder/shared/deep; echo inner >nest/inner/photo
mkfifo folder/pipe; ln -s shared/deep folder/link
ln -s file to-file; ln -s folder to-folder; ln -s missing dangling; ln -s $PWD/folder absolute
chmod 666 folder/shared/deep folder/pipe; chmod 1777 folder/shared
find . ! -type l -exec touch -d @1000000000 {} +
"""
RESET = f"rm -rf $(ls | grep -vx nest) $(ls -d nest/* | grep -vx nest/inner) nest/inner/*; {TREE}"
# It leaves out the times of the folders that exist before a copy, which Synod does not set.
LIST = """$(command -v python3 || command -v python) -c '
import os, pathlib, stat
for it in sorted(pathlib.Path().rglob("*")):
    found, is_new = it.lstat(), "new" in it.parts or "shared" in it.parts
    content = os.readlink(it) if it.is_symlink() else it.is_file() and it.read_text()
    print(it, stat.filemode(found.st_mode), repr(content), is_new and not it.is_symlink() and found.st_mtime == 1e9)
'"""
# The source, the destination, and the services for which Synod refuses what Docker does.
DOWNLOADS = [
    ("file", "new", ""),
    ("file", "to-file", ""),
    ("file", "dangling", ""),
    ("file", "to-folder", ""),
    ("file", "new/", ""),
    ("file", "new/.", ""),
    ("file", "device", ""),
    ("file/.", "new", ""),
    ("missing", "new", ""),
    ("folder", "new", ""),
    ("folder", "empty", ""),
    ("folder/.", "empty", ""),
    ("folder", "file", ""),
    ("to-file", "new", "up down"),
    ("to-folder/.", "new", "down"),
    ("absolute/shared", "new", "down"),
    ("nest", "new", "down"),
    ("nest/inner", "new", ""),
]
UPLOADS = [
    ("file", "new", ""),
    ("folder/shared/deep", "to-file", "down"),
    ("file", "absolute", "down"),
    ("file", "nest", ""),
    ("file", "../fixed", ""),
    ("folder", "empty", ""),
    ("folder/.", "new", ""),
    ("folder", "file", ""),
    ("to-file", "new", "up down"),
    ("nest", "", "down"),
]


def shell(folder: Path, script: str) -> str:
    return run("env", f"--chdir={folder}", "sh", "-ec", script)


def succeeds(command: list[str]) -> bool:
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def copies(it: simulated.Deployment) -> None:
    """Docker's command runs on the copy's private engine, so both commands see the same containers."""
    copy, local = it.copy_that_is("serving"), it.folder / "local"
    pid = run("docker", "inspect", "--format={{.State.Pid}}", it.container(copy))
    docker = ["docker", f"--host=unix:///proc/{pid}/root/run/synod/engine.sock"]

    def remote(script: str) -> str:
        return run(*docker, "exec", "--workdir=/data", "dstack-up-1", "sh", "-ec", script)

    def outcome(program: list[str], service: str, source: str, target: str, is_upload: bool) -> str | None:
        shutil.rmtree(local, ignore_errors=True)
        local.mkdir()
        shell(local, TREE)
        os.mknod(local / "device", stat.S_IFCHR | 0o666, os.makedev(1, 3))
        if is_upload:
            remote(f"{RESET}echo old >nest/inner/photo")
            is_copied = succeeds([*program, f"{local}/{source}", f"{service}:/data/{target}"])
            return remote(LIST) if is_copied else None
        is_copied = succeeds([*program, f"{service}:/data/{source}", f"{local}/{target}"])
        return shell(local, LIST) if is_copied else None

    remote(RESET)
    differences = []
    for cases, is_upload in ((DOWNLOADS, False), (UPLOADS, True)):
        for source, target, refusing in cases:
            for service in ("up", "down"):
                theirs = outcome([*docker, "cp"], f"dstack-{service}-1", source, target, is_upload)
                ours = outcome(it.command("app", "cp", NAME), service, source, target, is_upload)
                if ours != (None if service in refusing else theirs):
                    differences.append(f"{service}, {is_upload=}, {source} to {target}:\n{ours}\nDocker:\n{theirs}")
    assert not differences, "\n\n".join(differences)
    assert not succeeds(it.command("app", "cp", NAME, "/dev/stdin", "up:/data/new"))
    report("the copies are Docker's")


def check(folder: Path) -> None:
    with simulated.deployment(folder, PYTHON) as it:

        def deploy(release: int) -> None:
            text = FILE.format(owner=simulated.OWNER, python=PYTHON, release=release)
            it.write({"compose.yaml": text, "talk.sh": TALK})
            it.deploy()

        deploy(1)
        copies(it)
        it.synod("app", "logs", NAME, "down", code=1)
        output, command = folder / "followed.log", it.command("app", "logs", NAME, "--follow")

        def followed() -> list[str]:
            return re.findall(r"(?m) up \| (.*)$", output.read_text())

        with output.open("w") as log, running(command, stdout=log, stderr=log) as follower:
            eventually("the first line is shown", followed)
            deploy(2)
            it.fail_over(8000)
            eventually("the next copies' lines are shown", lambda: followed().count("start\t2") == 2)
            assert follower.poll() is None and followed().count("start\t1") == 1, output.read_text()
