"""The only writer of the shared counter. It repeats each increment under its idempotency key, so each counts once."""

import itertools

from image import Image
from workload import Workload


class Increments(Workload):
    def __init__(self, image: Image) -> None:
        self._image, self._turns = image, itertools.count()
        self.value = 0
        super().__init__()

    def _node(self) -> str:
        nodes = self._image.read("endpoints").split(",")
        return nodes[next(self._turns) % len(nodes)]

    def write(self) -> None:
        wanted = self.value + 1
        answer = self._image.request(f"{self._node()}/increment?forward=true", {}, Idempotency_Key=f"number-{wanted}")
        assert answer["new_value"] == wanted, f"expected the value {wanted}, found {answer['new_value']}"
        self.value = wanted

    def verify(self) -> None:
        least = self.value
        found = self._image.request(f"{self._node()}/counter?consistency=linearizable")["value"]
        assert least <= found <= self.value + 1, f"expected the value {least}, found {found}"
