"""What the stand-ins of both providers share: requests that a test can make fail."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum
from pathlib import Path

from guest import Fleet, Host
from harness.tools import Json


class Fault(Enum):
    REQUEST_LOST = "before"
    ANSWER_LOST = "after"


class ConnectionLost(Exception):
    """Without a fault, the request was not carried out, and the client cannot know that."""

    def __init__(self, fault: Fault | None = None) -> None:
        self.fault = fault


class Provider(ABC):
    def __init__(self, fleet: Fleet, folder: Path) -> None:
        self.fleet, self._log = fleet, folder / "calls.log"
        # Tests replace this. It gets the name of each request.
        self.fault: Callable[[str], Fault | None] = lambda request: None
        # Anything here fails the test: a leaked secret, or a crash of the stand-in.
        self.violations: list[str] = []

    @abstractmethod
    def node_table(self, host: Host) -> Json:
        """The keys of `[node.N]` that depend on the provider."""

    @contextmanager
    def request(self, name: str) -> Iterator[None]:
        """Surrounds the effect of one request to a server."""
        fault = self.fault(name)
        if fault is Fault.REQUEST_LOST:
            raise ConnectionLost(fault)
        yield
        if fault is Fault.ANSWER_LOST:
            raise ConnectionLost(fault)

    def log(self, line: str) -> None:
        with self._log.open("a") as file:
            print(line, file=file)
