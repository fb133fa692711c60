"""Counts each application's failed writes and pauses, and bounds the pauses."""

import itertools
import time
from collections.abc import Collection

from workload import Workload

PAUSE_MAX_S = 30


def longest_pause_s(workload: Workload, start: float, end: float) -> float:
    """The longest time from `start` to `end` in which no write was acknowledged."""
    times = [start, *(it for it in workload.acknowledged_at if start < it < end), end]
    return max(later - earlier for earlier, later in itertools.pairwise(times))


def last_write(workload: Workload, before: float) -> float:
    """An application that was deployed later counts from its first write."""
    return max((it for it in workload.acknowledged_at if it <= before), default=workload.acknowledged_at[0])


class Period:
    """A part of the test, from `start` until now. It includes all of a pause that had already begun."""

    def __init__(self, workloads: list[Workload], start: float) -> None:
        self._start, self.end = start, time.monotonic()
        self._pauses_s = {it: longest_pause_s(it, last_write(it, start), self.end) for it in workloads}

    def __str__(self) -> str:
        rows = []
        for workload, pause_s in self._pauses_s.items():
            failed = sum(self._start <= it < self.end for it in workload.failed_at)
            rows.append(f"{workload.name} {failed} / {pause_s:.1f} s")
        return f"failed writes / longest pause: {', '.join(rows)}"

    def outages(self, interrupted: Collection[type[Workload]], operation_end: float) -> list[str]:
        """The pauses that are too long. Those of an interrupted application count from the operation's end."""
        found = []
        for workload, pause_s in self._pauses_s.items():
            if type(workload) in interrupted:
                pause_s = longest_pause_s(workload, operation_end, self.end)
            if pause_s >= PAUSE_MAX_S:
                found.append(f"{workload.name} wrote nothing for {pause_s:.0f} s (see {workload.log})")
        return found
