"""Helpers for the scripts that record a release."""

import subprocess
import sys
import tarfile
import time
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
APP = "0x" + "01" * 20
# The first account of the development chain.
OWNER = "0xf39Fd6e51aad88F6F4ce6aB8827279cffFb92266"
TIMEOUT_S = 180


def run(folder: Path, *command: str | Path) -> str:
    return subprocess.check_output(command, cwd=folder, text=True, stdin=subprocess.DEVNULL, timeout=TIMEOUT_S)


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"Timed out waiting for {what}.")
        time.sleep(0.2)


def archive(folder: Path, target: Path, skipped: tuple[str, ...]) -> None:
    """Leaves out the names with a skipped suffix. Fails if another file names the folder that the recording ran in."""

    def portable(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        if member.name.endswith(skipped):
            return None
        if member.isfile() and bytes(folder.parent) in (folder.parent / member.name).read_bytes():
            sys.exit(f"{member.name} holds a local path. Leave it out, or record it with a relative path.")
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        return member

    with tarfile.open(target, "w:gz") as output:
        output.add(folder, folder.name, filter=portable)
