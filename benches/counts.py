"""Counts the work of running nodes. Counts vary far less than times, so they show small gains."""

import collections
import contextlib
import functools
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import clusters
from clusters import Cluster

EVENTS = {"raw_syscalls:sys_enter": "system_calls", "context-switches": "wake_ups"}
CALLGRIND = ["--tool=callgrind", "--instr-atstart=no", "--dump-instr=yes", "--dump-line=no", "--fair-sched=yes"]
# valgrind slows a node down about 30 times. Under load, fewer heartbeats keep their share of the work small.
BUSY_HEARTBEAT_S = 1
HEARTBEAT_TIMEOUT_S = 30
# Callgrind translates the code anew when it begins to count.
TRANSLATE_S = 4
BACKGROUND_S = 3
ALLOCATORS = re.compile(r"(malloc|calloc|realloc|posix_memalign)('\d+)?")
SHA_256 = re.compile(r"sha2::sha256::|sha256_block_data_order")
SHA_256_BLOCK_BYTES = 64
SECTOR_BYTES = 512

Counts = dict[str, float]
# Sends requests, and returns their number.
Load = Callable[[], float]


def written(pids: Sequence[int]) -> Counts:
    """The bytes of the nodes' write calls, and those that the whole machine has sent to their disk.

    A process's own `write_bytes` is of no use: it counts a whole folio for each small append.
    """
    texts = (Path(f"/proc/{pid}/io").read_text() for pid in pids)
    counts: Counts = {"written_bytes": sum(int(text.partition("wchar:")[2].split()[0]) for text in texts)}
    device = os.stat(tempfile.gettempdir()).st_dev
    with contextlib.suppress(FileNotFoundError):
        fields = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
        counts["disk_bytes"] = int(fields[6]) * SECTOR_BYTES
    return counts


def in_kernel(pids: Sequence[int], load: Load) -> Counts:
    """System calls, context switches and written bytes, for each request. The first two need perf and root."""
    totals: Counts = {}
    with perf_stat(pids, totals) if shutil.which("perf") and os.geteuid() == 0 else contextlib.nullcontext():
        before = written(pids)
        requests = load()
        totals |= {name: count - before[name] for name, count in written(pids).items()}
    return {name: count / requests for name, count in totals.items()}


@contextlib.contextmanager
def perf_stat(pids: Sequence[int], counts: Counts) -> Iterator[None]:
    """perf counts while `cat` runs. It needs tracefs, which gets a mount namespace of its own."""
    mount = 'mountpoint -q /sys/kernel/tracing || mount -t tracefs none /sys/kernel/tracing; exec "$@"'
    command = ["unshare", "--mount", "sh", "-c", mount, "-", "perf", "stat", "-x", ",", "-e", ",".join(EVENTS)]
    command += ["-p", ",".join(map(str, pids)), "--", "sh", "-c", "echo; exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as perf:
        if perf.stdout and perf.stdout.readline():
            yield
            report = perf.communicate()[1].decode()
        else:
            print(f"perf cannot count here: {perf.communicate()[1].decode()}", file=sys.stderr)
            yield
            return
    for count, event in re.findall(r"(?m)^(\d+),,([^,]+),", report):
        counts[EVENTS[event]] = int(count)


def under_callgrind(is_idle: bool) -> contextlib.AbstractContextManager[Cluster]:
    timers = ["--heartbeat-timeout", HEARTBEAT_TIMEOUT_S, *["--heartbeat-interval", BUSY_HEARTBEAT_S] * (not is_idle)]
    return clusters.quiet_synod(*timers, wrapper=["valgrind", *CALLGRIND])


def tell(pids: Sequence[int], *words: str) -> None:
    """Sends callgrind a command. Without ptrace it waits until the node next runs."""
    commands = [["vgdb", f"--pid={pid}", "--max-invoke-ms=0", *words] for pid in pids]
    with ThreadPoolExecutor(len(pids)) as pool:
        list(pool.map(functools.partial(subprocess.run, check=True, capture_output=True), commands))


def in_user_space(pids: Sequence[int], load: Load, keep: Path, is_idle: bool) -> Counts:
    """Instructions, allocations and hashed bytes for each request, of nodes under callgrind.

    The work of timers depends on the machine's speed, so it is measured first and subtracted. Each node's whole
    profile stays in `keep`, for callgrind_annotate.
    """

    def dump() -> float:
        tell(pids, "dump")
        return time.monotonic()

    tell(pids, "instrumentation", "on")
    time.sleep(TRANSLATE_S)
    began = dump()
    time.sleep(0 if is_idle else BACKGROUND_S)
    rested = dump()
    requests = load()
    ended = dump()
    background = 0 if is_idle else (ended - rested) / (rested - began)
    keep.mkdir(parents=True, exist_ok=True)
    totals: Counts = collections.defaultdict(float)
    for node, pid in enumerate(pids, 1):
        resting, loaded = (Path(f"/proc/{pid}/cwd/callgrind.out.{pid}.{part}") for part in (2, 3))
        shutil.copy(loaded, keep / f"node{node}.callgrind")
        timers = read_profile(resting)
        for name, count in read_profile(loaded).items():
            totals[name] += (count - background * timers[name]) / requests
    return totals


def address_in(line: str, previous: int) -> int:
    """A line of costs begins with an address, with its distance from the previous one, or with `*` for the same."""
    word = line.split()[0]
    return previous if word == "*" else int(word, 0) + (previous if word[0] in "+-" else 0)


def read_profile(path: Path) -> Counts:
    """Reads callgrind's format. A count is missing if the binary lacks the symbols for it."""
    counts: Counts = collections.defaultdict(float)
    names: dict[str, str] = {}
    # For each function of SHA-256, how often each of its instructions ran. One address can have several lines.
    hashing: dict[str, collections.Counter[int]] = collections.defaultdict(collections.Counter)
    current, address = {"fn": "", "cfn": ""}, 0
    with path.open(errors="replace") as lines:
        for line in lines:
            if named := re.match(r"(c?fn)=(\(\d+\)) ?(.*)", line):
                names.setdefault(named[2], named[3])
                current[named[1]] = named[2]
            elif line.startswith("calls="):
                # The next line has the callee's cost, which is also listed under the callee.
                address = address_in(next(lines), address)
                if ALLOCATORS.fullmatch(names[current["cfn"]]) and not ALLOCATORS.fullmatch(names[current["fn"]]):
                    counts["allocations"] += int(line.removeprefix("calls=").split()[0])
            elif line[0] in "0+-*":
                address, cost = address_in(line, address), int(line.split()[1])
                if SHA_256.search(names[current["fn"]]):
                    hashing[current["fn"]][address] += cost
                else:
                    counts["instructions"] += cost
    for function, costs in hashing.items():
        counts["sha_instructions"] += costs.total()
        # The portable code of the sha2 crate is unrolled, so nearly all its instructions run once for each block.
        if names[function].startswith("sha2::") and len(costs) > 1_000:
            counts["hashed_bytes"] += statistics.mode(costs.values()) * SHA_256_BLOCK_BYTES
    return counts
