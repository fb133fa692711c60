"""The simulator as a guest agent. The agents of one seed share one KMS, one quote root and one OS image."""

import base64
import functools
import json
import subprocess
import urllib.request
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

from harness.tools import SIMULATOR, run
from programs import sha256

SEED, PHALA_SEED = "rehearsal", "the default KMS of Phala"


class Agent:
    def __init__(self, hosts: list[int], *flags: str | Path, seed: str = SEED) -> None:
        seeds = [f"--instance-seed={sha256(f'host {host}')}" for host in hosts]
        shared = [f"--seed={sha256(seed)}", "--dstack-version=0.6", "--separate-processors"]
        self._process = subprocess.Popen(
            [SIMULATOR, *shared, *seeds, *flags], stdout=subprocess.PIPE, text=True, start_new_session=True
        )
        self.printed: dict[str, list[str]] = defaultdict(list)
        for line in self._process.stdout or []:
            if line == "ready\n":
                return
            name, _, values = line.partition("  ")
            self.printed[name] += values.split()[:1]
        raise RuntimeError(f"the simulator exited with code {self._process.wait()}")

    def stop(self) -> None:
        self._process.terminate()
        self._process.communicate()


@dataclass(frozen=True)
class World:
    """What an owner learns from the operators of the hosts and of the KMS, in hex."""

    quote_root: str
    os_image_hash: str
    kms_key: str
    kms_id: str
    devices: dict[int, str]


def describe(hosts: list[int], scratch: Path, seed: str = SEED) -> World:
    agent = Agent(hosts, "--dir", scratch, "--http=127.0.0.1:0", seed=seed)
    first = {name: values[0] for name, values in agent.printed.items() if values}
    with urllib.request.urlopen(f"{first['http']}/GetTlsKey?subject=probe") as response:
        root = json.load(response)["certificate_chain"][-1]
    agent.stop()
    pem = run("openssl", "x509", "-pubkey", "-noout", stdin=root)
    kms_id = base64.b64decode("".join(pem.splitlines()[1:-1])).hex()
    devices = dict(zip(hosts, agent.printed["processor"], strict=True))
    return World(first["quote root hash"], first["os image hash"], first["kms root public"], kms_id, devices)


@functools.cache
def phala_world() -> World:
    return describe([1], Path("/run/phala-agents"), PHALA_SEED)
