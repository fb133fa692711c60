"""What all applications share: they write without a pause, and remember what was acknowledged."""

import threading
import time
from abc import ABC, abstractmethod
from pathlib import Path

from harness.tools import until
from service import Service

WRITE_EVERY_S = 0.7


class Workload(ABC):
    def __init__(self, *services: Service) -> None:
        self.name, self.services = type(self).__name__, services
        self.log = Path(f"failed-{self.name.lower()}.log")
        # The monotonic times at which writes have ended.
        self.acknowledged_at: list[float] = []
        self.failed_at: list[float] = []
        self._last_error: OSError | None = None
        self._failure: Exception | None = None
        self._stopping = threading.Event()
        threading.Thread(target=self._run, daemon=True).start()

    @abstractmethod
    def write(self) -> None:
        """Returns only after an acknowledgement. It raises `OSError` if there is none."""

    @abstractmethod
    def verify(self) -> None:
        """Asserts that every acknowledged write is there. Writes continue meanwhile. An `OSError` is retried."""

    def _run(self) -> None:
        while not self._stopping.wait(WRITE_EVERY_S):
            try:
                self.write()
                self.acknowledged_at.append(time.monotonic())
            except OSError as why:
                self._last_error = why
                self.failed_at.append(time.monotonic())
                with self.log.open("a") as log:
                    print(time.strftime("%T", time.gmtime()), why, file=log)
            except Exception as why:  # noqa: BLE001 (`check` raises it)
                self._failure = why
                return

    def check(self) -> None:
        # The first of these writes may have begun before the operation ended.
        wanted = len(self.acknowledged_at) + 2

        def has_progressed() -> bool:
            for service in self.services:
                service.check_running()
            if self._failure:
                raise self._failure
            if len(self.acknowledged_at) < wanted:
                raise OSError(self._last_error, *(it.last_words() for it in self.services))
            return True

        until("progress", has_progressed)
        until("the written data", lambda: self.verify() or True)

    def stop(self) -> None:
        self._stopping.set()
        for service in self.services:
            service.kill()


def check_contains(found: dict[object, object], acknowledged: dict[object, object]) -> None:
    lost = {name: value for name, value in acknowledged.items() if found.get(name) != value}
    assert not lost, f"{len(lost)} of {len(acknowledged)} acknowledged writes are lost, such as {min(lost.items())}"
