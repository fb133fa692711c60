"""Finds and runs the programs that a site needs."""

import functools
import hashlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[2]
HERE = ROOT / "tests/providers"
SYNOD = Path(os.environ.get("SYNOD_BINARY", ROOT / "target/debug/synod")).resolve()
SIMULATOR = Path(os.environ.get("SIMULATOR_BINARY", ROOT / "target/debug/dstack-simulator")).resolve()
FOUNDRY = ROOT / "contracts/node_modules/.bin"
TIMEOUT_S = 300

Json = dict[str, Any]
T = TypeVar("T")


def run(*command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{command} exited with code {done.returncode}: {done.stderr}")
    return done.stdout.strip()


def until(what: str, attempt: Callable[[], T | None], timeout_s: float = TIMEOUT_S) -> T:
    """Returns the first true result. A failed connection counts as a false one."""
    deadline, error = time.monotonic() + timeout_s, None
    while time.monotonic() < deadline:
        try:
            if result := attempt():
                return result
        except OSError as why:
            error = why
        time.sleep(0.1)
    raise AssertionError(f"timed out while waiting for {what}") from error


def isolated(folder: Path, script: str, *words: str) -> int:
    """Runs a script in new namespaces, without the caller's credentials. Its end kills all that it started."""
    user = [] if os.geteuid() == 0 else ["--map-root-user"]
    unshare = ["unshare", *user, "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    environment = {
        "HOME": str(folder),
        "PATH": f"{os.environ['PATH']}:/usr/sbin",
        "PYTHONPATH": os.pathsep.join(sys.path),
        "TERM": os.environ.get("TERM", "dumb"),
        "SYNOD_BINARY": str(SYNOD),
        "SIMULATOR_BINARY": str(SIMULATOR),
    }
    return subprocess.call([*unshare, sys.executable, "-B", script, *words], cwd=folder, env=environment)


def sha256(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def install() -> None:
    """Runs before a site starts, because a site has no network."""
    for binary in (SYNOD, SIMULATOR):
        if not binary.exists():
            raise SystemExit(f"{binary} does not exist. Run: cargo build --workspace --bins")
    if not (FOUNDRY / "anvil").exists():
        run("npm", "--prefix", ROOT / "contracts", "ci", "--ignore-scripts", "--no-audit", "--no-fund")
    bytecode()


@functools.cache
def bytecode() -> dict[str, str]:
    """The creation code of each contract in StandIns.sol."""
    source = "tests/providers/StandIns.sol"
    sources = {name: {"content": (ROOT / name).read_text()} for name in (source, "contracts/src/IAppAuth.sol")}
    settings = {"evmVersion": "cancun", "outputSelection": {source: {"*": ["evm.bytecode.object"]}}}
    request = json.dumps({"language": "Solidity", "sources": sources, "settings": settings})
    cache = ROOT / f"target/providers/{sha256(request)}.json"
    if not cache.exists():
        output = run(ROOT / "contracts/tools/solc", "--standard-json", stdin=request)
        assert "contracts" in json.loads(output), output
        cache.parent.mkdir(parents=True, exist_ok=True)
        cache.write_text(output)
    contracts = json.loads(cache.read_text())["contracts"][source]
    return {name: "0x" + it["evm"]["bytecode"]["object"] for name, it in contracts.items()}
