"""A cluster and one directory, whose bucket is a folder that a test can change."""

import contextlib
import os
import random
import subprocess
from collections.abc import Iterator
from pathlib import Path

from harness import clusters, guarded
from harness.guarded import NEEDS_APPROVAL, Copy
from harness.tools import OWNER, OWNER_KEY, until

# The second development account.
OTHER_KEY = "59c6995e998f97a5a0044966f0945389dc9e86dae88c7a8412f4603b6b78690d"
FILE_BYTES = 1 << 20
# Each change is followed by a checkpoint.
EAGER = ["--snapshot-interval", "1s"]


def approval(refused: Copy, key: str = OWNER_KEY) -> list[str]:
    """The options that answer a refusal."""
    line = refused.ends(NEEDS_APPROVAL).says("Synod guard approval:")
    return ["--owner", OWNER, "--approval", guarded.sign(line, key)]


def contents(label: str, size: int = FILE_BYTES) -> bytes:
    return random.Random(label).randbytes(size)


def reader(path: Path) -> subprocess.Popen[bytes]:
    """A process that reads the whole file before it prints any of it."""
    command = ["dd", f"if={path}", "bs=4M", "iflag=fullblock", "status=none"]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=os.environ | {"LC_ALL": "C"})


def health(copy: Copy, reason: str) -> str:
    """Waits until the copy is stalled for this reason, and returns the text of /health."""

    def find() -> str:
        status, text = copy.request("/health")
        return text if status == 503 and text.startswith("stalled\n") and reason in text else ""

    return until(f"{reason!r} in /health", find, unless=lambda: copy.process.poll() is not None)


class Lab:
    def __init__(self, cluster: clusters.Cluster, machines: guarded.Machines) -> None:
        self.cluster, self.machines, self.bucket = cluster, machines, machines.empty("bucket")

    def start(self, program: list[str], *options: object, folder: Path | None = None) -> Copy:
        return self.machines.start("files", program, "--bucket", self.bucket, *options, folder=folder)

    def mount(self, *options: object, folder: Path | None = None) -> Copy:
        copy = self.start(["sh", "-c", "echo mounted; exec cat"], "--health=127.0.0.1:0", *options, folder=folder)
        copy.says("mounted")
        return copy

    def export(self, *options: object) -> dict[str, bytes]:
        return {it.name: it.read_bytes() for it in self.start([], "--export", *options).ends(0).folder.iterdir()}

    def snapshots(self) -> list[int]:
        return [int(line.split()[0]) for line in self.start([], "--snapshots").ends(0).lines if line[:1].isdigit()]

    def shows(self, state: str, *codes: str) -> None:
        """Waits until the only published volume has this state, and /volumes and /status list these conditions."""

        def is_shown() -> bool:
            leader = self.cluster.leader()
            volumes = [(it["state"], *it["conditions"]) for it in clusters.request(leader, "/volumes")["volumes"]]
            listed = [it["code"] for it in clusters.request(leader, "/status")["conditions"]]
            return volumes == [(state, *codes)] and [it for it in listed if it.startswith("volume_")] == list(codes)

        until(f"a volume that is {state} with {codes}", is_shown)

    def packs(self) -> set[Path]:
        return {it for it in self.bucket.glob("*/*/*/*-*") if "#" not in it.name}

    def store(self, copy: Copy, name: str, data: bytes) -> Path:
        """Writes a file, and returns its pack once the log no longer has it. The copy needs EAGER."""
        before = self.packs()
        with (copy.folder / name).open("wb", buffering=0) as file:
            file.write(data)
            os.fsync(file.fileno())
        until("a checkpoint", lambda: copy.metric("cluster_bytes") < len(data) / 8)
        return max(self.packs() - before, key=lambda it: it.stat().st_size)


@contextlib.contextmanager
def lab() -> Iterator[Lab]:
    with clusters.synod("--apps", 1) as cluster, guarded.machines(cluster) as machines:
        yield Lab(cluster, machines)
