"""Runs SeaweedFS as an S3 bucket on loopback. `weed` must be on the PATH."""

import contextlib
import json
import os
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from harness import tools
from harness.tools import until

KEY_ID, SECRET = "THE-KEY-ID", "the/secret+of+the+bucket"
NAME = "volumes"
SERVICES = ("master.", "volume.", "filer.", "s3.")
CERTIFICATES = """
new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
$new -subj /CN=CA -keyout ca.key -out ca.pem
$new -subj /CN=bucket -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key \
  -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE
"""


class Bucket:
    def __init__(self, folder: Path, has_tls: bool) -> None:
        self.folder, self.master = folder, tools.free_ports(2 * len(SERVICES))
        self.port = self.master + 2 * SERVICES.index("s3.")
        user = {"name": "guard", "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}]}
        (folder / "s3.json").write_text(json.dumps({"identities": [user | {"actions": ["Read", "Write", "List"]}]}))
        (folder / "data").mkdir()
        self.command = ["weed", "server", "-dir=data", "-ip=127.0.0.1", "-master.telemetry=false", "-volume.max=100"]
        self.command += ["-master.volumeSizeLimitMB=1000", "-volume.preStopSeconds=0", "-s3", "-s3.config=s3.json"]
        self.command += ["-s3.port.iceberg=0", "-master.electionTimeout=1s"]
        for port, service in zip(range(self.master, self.port + 1, 2), SERVICES, strict=True):
            self.command += [f"-{service}port={port}", f"-{service}port.grpc={port + 1}"]
        # Guard's options.
        self.flags: list[object] = ["--bucket", f"{'https' if has_tls else 'http'}://127.0.0.1:{self.port}/{NAME}"]
        if has_tls:
            subprocess.run(["sh", "-ec", CERTIFICATES], cwd=folder, check=True, capture_output=True)
            self.command += ["-s3.cert.file=server.pem", "-s3.key.file=server.key"]
            self.flags += ["--bucket-ca", folder / "ca.pem"]
        self.start()

    def start(self) -> None:
        with (self.folder / "weed.log").open("ab") as log:
            self.process = subprocess.Popen(self.command, cwd=self.folder, stdout=log, stderr=log)

    def wait(self) -> None:
        def listens() -> bool:
            with socket.create_connection(("127.0.0.1", self.port)):
                return True

        until("SeaweedFS", listens)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        for port in range(self.master, self.port + 2):
            for path in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                path.unlink()

    def shell(self, command: str) -> str:
        shell = ["weed", "shell", f"-master=127.0.0.1:{self.master}.{self.master + 1}"]
        return subprocess.run(shell, input=command, text=True, capture_output=True, timeout=60, check=False).stdout

    def size_bytes(self) -> int:
        """Of the objects. SeaweedFS frees the space of deleted ones later."""
        return int(self.shell(f"fs.du /buckets/{NAME}").rpartition("logical size:")[2].split()[0])


@contextlib.contextmanager
def bucket(has_tls: bool = True) -> Iterator[Bucket]:
    """Also gives the credentials to every guard that this process starts."""
    os.environ.update(SYNOD_GUARD_BUCKET_KEY_ID=KEY_ID, SYNOD_GUARD_BUCKET_SECRET=SECRET)
    with tempfile.TemporaryDirectory(prefix="seaweedfs-") as folder:
        started = Bucket(Path(folder), has_tls)
        try:
            started.wait()
            until("the bucket", lambda: "created" in started.shell(f"s3.bucket.create -name {NAME}"))
            yield started
        finally:
            started.kill()
