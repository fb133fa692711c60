"""A small site, the releases that its owner deploys, and customers who write to it."""

import contextlib
import itertools
import json
import secrets
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Literal

import simulated
from harness.tools import Json
from images import PYTHON
from machine import eventually
from probes import fetch

PORT = 8000
# It never syncs, because the default mode must protect whatever it has confirmed.
SERVER = """
import http.server, json, os, pathlib, sys

def lines(path):
    return open(path).read().split() if os.path.exists(path) else []

class Site(http.server.BaseHTTPRequestHandler):
    def answer(self, text):
        self.send_response(200)
        self.send_header("Content-Length", len(text))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_POST(self):
        with open("/data/orders", "ab") as file:
            file.write(self.rfile.read(int(self.headers["Content-Length"])) + b"\\n")
        self.answer("stored")

    def do_GET(self):
        found = [it for top in ("/data", "/mounts") for it in pathlib.Path(top).rglob("*.txt")]
        self.answer(json.dumps({
            "release": os.environ["RELEASE"],
            "secrets": [os.environ["MNEMONIC"], os.environ["WEBHOOK"], open("/key.pem").read()],
            "banner": open("/banner").read(),
            "files": {str(it): it.read_text() for it in found},
            "orders": lines("/data/orders"),
            "jobs": lines("/data/jobs"),
        }))

    def log_message(*_):
        pass

if os.environ["DEFECT"] == "crashes":
    sys.exit("the release is broken")
http.server.ThreadingHTTPServer(("", 8000), Site).serve_forever()
"""
MIGRATION = """
echo "began-$RELEASE" >>/data/jobs
case $DEFECT in
  job-fails) exit 1 ;;
  job-destroys) rm -f /data/orders /data/*.txt; exit 1 ;;
esac
echo "done-$RELEASE" >>/data/jobs
"""
Defect = Literal["none", "job-fails", "job-destroys", "crashes", "unhealthy"]
DEFECTS: tuple[Defect, ...] = ("job-fails", "job-destroys", "crashes", "unhealthy")


def _secret() -> str:
    return secrets.token_hex(12)


@dataclass(frozen=True)
class Release:
    """All that the owner keeps under version control, and the secrets."""

    number: int = 1
    defect: Defect = "none"
    banner: str = "welcome"
    # The writable folders beside the compose file, which the site has under /mounts.
    folders: tuple[str, ...] = ("uploads",)
    imports: tuple[str, ...] = ()
    # In the compose file, in `.env`, and in a mounted file. No name says that they are secrets.
    secrets: tuple[str, ...] = field(default_factory=lambda: (_secret(), _secret(), _secret()))

    def files(self) -> dict[str, str]:
        variables = {"RELEASE": str(self.number), "DEFECT": self.defect}
        data = ["data:/data", "inner:/data/inner"]
        mounts = [f"./{it}:/{it}:ro" for it in ("server.py", "banner", "key.pem")]
        web = {
            "command": ["python", "/server.py"],
            "environment": variables | {"MNEMONIC": self.secrets[0], "WEBHOOK": "${HOOK}"},
            "healthcheck": {"test": "test $$DEFECT != unhealthy", "interval": "2s", "retries": 1},
            "ports": [f"{PORT}:{PORT}"],
            "volumes": data + mounts + [f"./{it}:/mounts/{it}" for it in self.folders],
        }
        # Nothing waits for the job, so the site takes orders even if it fails.
        job = {"command": ["sh", "/job.sh"], "environment": variables, "volumes": [*data, "./job.sh:/job.sh:ro"]}
        settings: Json = {"owner-access": "full", "owner-key": simulated.OWNER, "jobs": ["migrate"]}
        if self.imports:
            settings["import"] = [f"./{it}" for it in self.imports]
        services = {name: {"image": PYTHON, "init": True} | it for name, it in (("web", web), ("migrate", job))}
        compose = {"x-synod": settings, "services": services, "volumes": {"data": {}, "inner": {}}}
        return {
            "compose.yaml": json.dumps(compose, indent=2),
            ".env": f"HOOK={self.secrets[1]}\n",
            "key.pem": self.secrets[2],
            "banner": self.banner,
            "server.py": SERVER,
            "job.sh": MIGRATION,
        }


def look(it: simulated.Deployment) -> Json | None:
    """What a visitor sees now, or None if no copy serves. It does not wait."""
    serving = [name for name, status in it.status().items() if status["state"] == "serving"]
    text = fetch(it.address(serving[0]), PORT) if serving else None
    return dict(json.loads(text)) if text else None


class Customers:
    """Send orders to every copy, and keep those that were acknowledged, oldest first."""

    def __init__(self, it: simulated.Deployment) -> None:
        self.acknowledged: list[str] = []
        self._deployment, self._stop = it, threading.Event()

    def _order(self, copy: str) -> None:
        address = None
        for number in itertools.count():
            if self._stop.wait(0.1 if address else 2):
                return
            # An upgrade replaces the copy's containers.
            with contextlib.suppress(OSError, ValueError):
                address = address or self._deployment.address(copy)
            if address and fetch(address, PORT, body=f"{copy}-{number}") == "stored":
                self.acknowledged.append(f"{copy}-{number}")
            else:
                address = None

    def await_order(self) -> None:
        count = len(self.acknowledged)
        eventually("an order is acknowledged", lambda: len(self.acknowledged) > count)

    @contextlib.contextmanager
    def ordering(self) -> Iterator[None]:
        for copy in self._deployment.status():
            threading.Thread(target=self._order, args=[copy], daemon=True).start()
        try:
            yield
        finally:
            self._stop.set()


def public(it: simulated.Deployment) -> dict[str, bytes]:
    """What a host or a bucket's operator can read: the measured files, the CVMs' output and the bucket."""
    paths = [*(it.folder / "bucket").rglob("*"), *(it.folder / "deploy").rglob("*.log")]
    measured = list((it.folder / "deploy").rglob("app-compose.json"))
    assert measured, "the deployment has no measured file"
    found = {}
    for path in paths + measured:
        # It is a folder, or guard has just deleted it.
        with contextlib.suppress(IsADirectoryError, FileNotFoundError):
            found[str(path.relative_to(it.folder))] = path.read_bytes()
    return found
