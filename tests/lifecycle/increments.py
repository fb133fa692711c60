"""The only writer of the shared counter. It repeats each increment under its idempotency key, so each counts once."""

import itertools
from typing import Any

from harness.tools import Refused
from image import Image
from workload import Workload


class Increments(Workload):
    def __init__(self, image: Image) -> None:
        self._image, self._turns = image, itertools.count()
        self.value = 0
        super().__init__()

    def _request(self, path: str, body: object = None, **headers: str) -> Any:
        """Uses the addresses in turn. It skips those that do not answer, because the image still lists former hosts."""
        nodes = self._image.read("endpoints").split(",")
        first = next(self._turns) % len(nodes)
        *others, last = nodes[first:] + nodes[:first]
        for node in others:
            try:
                return self._image.request(node + path, body, **headers)
            except Refused:
                raise
            except OSError:
                continue
        return self._image.request(last + path, body, **headers)

    def write(self) -> None:
        wanted = self.value + 1
        answer = self._request("/increment?forward=true", {}, Idempotency_Key=f"number-{wanted}")
        assert answer["new_value"] == wanted, f"expected the value {wanted}, found {answer['new_value']}"
        self.value = wanted

    def verify(self) -> None:
        least = self.value
        found = self._request("/counter?consistency=linearizable")["value"]
        assert least <= found <= self.value + 1, f"expected the value {least}, found {found}"
