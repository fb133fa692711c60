"""Runs the node or the guard of a Docker Compose file, with the local binary in place of the image."""

import os
import shlex
import signal
import subprocess
import threading
from contextlib import suppress
from pathlib import Path

import yaml  # type: ignore[import-untyped]
from harness import application
from harness.engine import interpolate
from harness.tools import ROOT, SYNOD, children

# The binary is linked dynamically, so it needs more than the image holds.
ROOT_FILE_SYSTEM = """
mkdir -p /run/container && mount -t tmpfs container /run/container && cd /run/container
share() {
  if [ -d "$1" ]; then mkdir -p ".$2"; else mkdir -p ".${2%/*}" && : > ".$2"; fi
  mount --rbind "$1" ".$2"
}
for path in /lib /lib64 /usr /dev /proc /sys /etc/hosts; do [ ! -e $path ] || share $path $path; done
"""


class Container:
    def __init__(self, compose: str, variables: dict[str, str], namespace: str, disk: Path, socket: Path) -> None:
        *installer, service = yaml.safe_load(compose)["services"].values()
        self._restart, self._is_application = service.get("restart", "no"), bool(installer)
        self._log = disk / "node.log"
        if self._is_application:
            command, self._environment = application.container(service, variables, disk, socket)
            self._command = ["nsenter", f"--net=/run/netns/{namespace}", *command]
            return
        if service.get("network_mode") != "host":
            raise ValueError("the stand-in has only host networking")
        # SYNOD_DATA_DIR and the entry point are those of the Dockerfile.
        self._environment = {"PATH": os.environ["PATH"], "SYNOD_DATA_DIR": "/data"} | {
            name: interpolate(str(value), variables) for name, value in service["environment"].items()
        }
        lines = [["share", str(SYNOD), "/synod"]]
        for volume in service["volumes"]:
            source, target = volume.split(":")
            if source == "/var/run/dstack.sock":
                lines.append(["share", str(socket), target])
            elif "/" not in source or source.startswith("/dstack/persistent/"):
                folder = disk / (source[1:] if "/" in source else f"volumes/{source}")
                # Docker creates a missing bind mount with mode 0755. A volume takes its mode from the image.
                folder.mkdir(mode=0o755 if "/" in source else 0o700, parents=True, exist_ok=True)
                lines.append(["share", str(folder), target])
            else:
                raise ValueError(f"the stand-in guest has no {source}")
        lines.append(["exec", "chroot", ".", "/synod", "node", *service.get("command", [])])
        script = ROOT_FILE_SYSTEM + "\n".join(map(shlex.join, lines))
        self._command = ["nsenter", f"--net=/run/netns/{namespace}", "unshare", "--mount", "sh", "-euc", script]

    def set_surroundings(self, names: Path | None, clock_offset_s: int) -> None:
        """Applies the host's DNS and clock."""
        if names:
            self._command[-1] = shlex.join(["mount", "--bind", str(names), "/etc/hosts"]) + self._command[-1]
        if clock_offset_s:
            # The archive's static program would ignore LD_PRELOAD.
            self._command[-1] = self._command[-1].replace(str(SYNOD), str(ROOT / "target/debug/synod"))
            (library,) = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
            self._environment |= {"LD_PRELOAD": str(library), "FAKETIME": f"{clock_offset_s:+}"}
            self._environment["FAKETIME_DONT_FAKE_MONOTONIC"] = "1"

    def _terminate(self, process: "subprocess.Popen[bytes]") -> None:
        if not self._is_application:
            return process.terminate()
        with suppress(OSError):
            for guard in children(process.pid):
                os.kill(guard, signal.SIGTERM)

    def run(self, shutdown: threading.Event, power_cut: threading.Event) -> None:
        """Follows the restart policy until the guest shuts down."""
        while True:
            with self._log.open("a") as log:
                node = subprocess.Popen(
                    self._command,
                    env=self._environment,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                )
            while node.poll() is None and not shutdown.wait(0.2):
                pass
            if not power_cut.is_set():
                self._terminate(node)
            while node.poll() is None and not power_cut.wait(0.05):
                pass
            node.kill()
            has_failed = node.wait() != 0
            stays_down = self._restart == "no" or (self._restart == "on-failure" and not has_failed)
            if shutdown.wait(None if stays_down else 2):
                return
