"""A sync of more than one request can carry, on a cluster that stops while it stages the records."""

import os
from concurrent.futures import ThreadPoolExecutor

from harness import clusters, tools
from harness.guarded import Copy
from lab import Lab, contents, lab

# Guard leaves a larger backlog to the bucket.
BACKLOG_BYTES = 3 << 20
OPTIONS = ["--commit-on=fsync"]


def sync(copy: Copy, name: str) -> None:
    with (copy.folder / name).open("wb", buffering=0) as file:
        file.write(contents(name, BACKLOG_BYTES))
        os.fsync(file.fileno())


def check_after_kill(it: Lab, copy: Copy, *names: str) -> None:
    copy.kill()
    assert it.export() == {name: contents(name, BACKLOG_BYTES) for name in names}


def a_backlog_is_committed_after_its_staging_has_timed_out() -> None:
    with lab() as it, ThreadPoolExecutor() as pool:
        copy = it.mount(*OPTIONS, "--timeout=5s")
        sync(copy, "before")
        with clusters.stopped(it.cluster.pids):
            lines, synced = len(copy.lines), pool.submit(sync, copy, "during")
            copy.says("Retrying", lines)
            assert not synced.done()
        synced.result(tools.WAIT_S)
        sync(copy, "after")
        check_after_kill(it, copy, "before", "during", "after")


TESTS = [a_backlog_is_committed_after_its_staging_has_timed_out]
