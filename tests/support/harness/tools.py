"""Commands, HTTP requests, processes and waiting. A failure that may pass is an `OSError`, which `until` retries."""

import contextlib
import http.client
import json
import os
import secrets
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[3]
# The binaries of the suites. Benchmarks call `synod_binary`, whose default is an optimised build.
SYNOD = Path(os.environ.get("SYNOD_BINARY", ROOT / "target/debug/synod")).resolve()
SIMULATOR = Path(os.environ.get("SIMULATOR_BINARY", ROOT / "target/debug/dstack-simulator")).resolve()
# The first development account, whose key is public.
OWNER = "0xf39fd6e51aad88f6f4ce6ab8827279cfffb92266"
OWNER_KEY = "ac0974bec39a17e36ba4a6b4d238ff944bacb478cbed5efcae784d7bf4f2ff80"
POLL_S = 0.2
WAIT_S = 120
REQUEST_TIMEOUT_S = 30
STOP_WITHIN_S = 30

Json = dict[str, Any]
T = TypeVar("T")


class CommandFailed(OSError):
    """A command has exited with an unexpected code."""


class Refused(OSError):
    """A server has answered with an error status."""

    def __init__(self, url: str, status: int, body: bytes) -> None:
        super().__init__(f"{url}: {status} {body!r}")
        self.status = status


class GaveUp(AssertionError):
    """A wait has ended without its result. It is no `OSError`, so an enclosing wait does not retry it."""


def until(
    what: str,
    attempt: Callable[[], T | None],
    timeout_s: float = WAIT_S,
    every_s: float = POLL_S,
    unless: Callable[[], object] = lambda: False,
) -> T:
    """Polls `attempt`, and returns its first true result. It gives up early once `unless` is true."""
    deadline = time.monotonic() + timeout_s
    while True:
        is_last, error = unless() or time.monotonic() > deadline, None
        try:
            if result := attempt():
                return result
        except OSError as why:
            error = why
        if is_last:
            raise GaveUp(f"gave up waiting for {what}") from error
        time.sleep(every_s)


def run(
    *words: object, code: int = 0, stdin: str = "", with_errors: bool = False, timeout_s: float | None = None
) -> str:
    """Returns the output of a command, which must exit with `code`."""
    command = [str(word) for word in words]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=timeout_s, check=False)
    if done.returncode != code:
        output = done.stdout[-1000:] + done.stderr[-4000:]
        raise CommandFailed(f"{' '.join(command)[:500]}: exit code {done.returncode}: {output}")
    return (done.stdout + done.stderr if with_errors else done.stdout).strip()


def request(url: str, body: object = None, tls: ssl.SSLContext | None = None, method: str = "", **headers: str) -> Any:
    """Sends a GET, or a POST if there is a body, and returns the JSON of the response."""
    data = None if body is None else json.dumps(body).encode()
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    if data:
        named["Content-Type"] = "application/json"
    message = urllib.request.Request(url, data, named, method=method or None)
    try:
        with urllib.request.urlopen(message, timeout=REQUEST_TIMEOUT_S, context=tls) as response:
            return json.load(response)
    except urllib.error.HTTPError as why:
        raise Refused(url, why.code, why.read(500)) from None
    except (OSError, http.client.HTTPException, json.JSONDecodeError) as why:
        raise OSError(f"{url}: {why!r}") from None


def new_seed() -> int:
    """Chooses the seed of a search. The caller prints it before the search starts."""
    return secrets.randbelow(10**9)


def toml(table: Json, path: str = "") -> str:
    values = "".join(f"{name} = {json.dumps(it)}\n" for name, it in table.items() if not isinstance(it, dict))
    tables = (f"\n[{path}{name}]\n{toml(it, f'{path}{name}.')}" for name, it in table.items() if isinstance(it, dict))
    return values + "".join(tables)


def say(line: str) -> None:
    print(line, flush=True)


def synod_binary() -> str:
    """The binary that SYNOD_BINARY names. Without one, it builds the shipped profile and sets the variable."""
    if not os.environ.get("SYNOD_BINARY"):
        shipped = ["--profile", "dist", "--no-default-features", "--features", "demo,tls"]
        # Profiles and counts need the names of functions.
        symbols = {"CARGO_PROFILE_DIST_STRIP": "false", **os.environ}
        subprocess.run(["cargo", "build", "--locked", *shipped, "--bin", "synod"], cwd=ROOT, env=symbols, check=True)
        os.environ["SYNOD_BINARY"] = str(ROOT / "target/dist/synod")
    return os.path.abspath(os.environ["SYNOD_BINARY"])


def free_ports(count: int) -> int:
    """The first of `count` consecutive free ports."""
    return int(subprocess.check_output([ROOT / "scripts/ports.py", str(count)]))


def memory_mb(pid: int, field: str = "VmRSS") -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{field}:")) * 1024 / 1e6


def cpu_s(pid: int, with_reaped: bool = False) -> float:
    """The time of all threads is exact. That of reaped children is in clock ticks."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    reaped_s = sum(map(int, fields[13:15])) / os.sysconf("SC_CLK_TCK") if with_reaped else 0
    # This is the clock that clock_getcpuclockid(3) returns.
    return time.clock_gettime(~pid << 3 | 2) + reaped_s


def children(pid: int) -> list[int]:
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    return sorted(int(child) for path in lists for child in path.read_text().split())


def descendants(pid: int) -> list[int]:
    with contextlib.suppress(OSError):
        return [it for child in children(pid) for it in (child, *descendants(child))]
    return []


@contextlib.contextmanager
def running(command: Sequence[object], **options: Any) -> Iterator["subprocess.Popen[bytes]"]:
    process = subprocess.Popen([str(word) for word in command], stdin=subprocess.DEVNULL, **options)
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(STOP_WITHIN_S)
        except subprocess.TimeoutExpired:
            process.kill()


@contextlib.contextmanager
def scratch(prefix: str) -> Iterator[Path]:
    """A temporary directory. After a failure it prints the end of each `*.log` file in it."""
    with tempfile.TemporaryDirectory(prefix=prefix) as folder:
        try:
            yield Path(folder)
        except BaseException:
            for log in sorted(Path(folder).rglob("*.log")):
                print(f"--- {log.relative_to(folder)}\n{log.read_text(errors='replace')[-2000:]}", file=sys.stderr)
            raise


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


def enter_own_network() -> None:
    """Runs this script again in a network namespace that has only loopback, where every port is free."""
    if not os.environ.get("HAS_OWN_NETWORK"):
        os.environ.update(HAS_OWN_NETWORK="1", SYNOD_BINARY=synod_binary())
        os.execvp("unshare", ["unshare", "--net", "sh", "-ec", 'ip link set lo up; exec "$@"', "sh", *sys.orig_argv])
