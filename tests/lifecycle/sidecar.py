"""A client of `synod sidecar`, which writes keys and advances a named counter."""

import itertools
import re
from typing import Any

from harness.kv_client import b64, prefix
from harness.tools import request
from image import Image
from service import Service
from workload import Workload, check_contains

URL = "http://127.0.0.1:2379"
COUNTER = f"{URL}/counters/height"


class Sidecar(Workload):
    def __init__(self, image: Image) -> None:
        self._numbers = itertools.count()
        self._acknowledged: dict[Any, Any] = {}
        self._height = 0
        self._is_in_doubt = True
        self._cold_starts = image.cold_starts
        sidecar = Service("sidecar", lambda: image.synod("sidecar", f"--max-cold-starts={self._cold_starts}"), [0])
        super().__init__(sidecar)

    def _read_height(self) -> int:
        least, found = self._height, request(COUNTER)["value"]
        assert found >= least, f"the counter has fallen from {least} to {found}"
        return int(found)

    def write(self) -> None:
        try:
            self._write()
        except OSError as why:
            # The application's owner accepts each cold start, and restarts the sidecar.
            found = re.search(r"cold start number (\d+)", str(why))
            if found and int(found[1]) > self._cold_starts:
                self._cold_starts = int(found[1])
                self.services[0].terminate()
            raise

    def _write(self) -> None:
        if self._is_in_doubt:
            try:
                self._height = self._read_height()
            except OSError as why:
                if "no-counter" not in str(why):
                    raise
                assert self._height == 0, "the counter is gone"
                request(COUNTER, {}, method="PUT")
        self._is_in_doubt = True
        self._height = request(COUNTER, {"expected": self._height})["value"]
        self._is_in_doubt = False
        key, value = b64(f"blocks/{next(self._numbers)}"), b64(str(self._height))
        request(f"{URL}/v3/kv/put", {"key": key, "value": value})
        self._acknowledged[key] = value

    def verify(self) -> None:
        acknowledged = self._acknowledged.copy()
        pairs = request(f"{URL}/v3/kv/range", prefix("blocks/")).get("kvs", [])
        check_contains({it["key"]: it["value"] for it in pairs}, acknowledged)
        self._read_height()
