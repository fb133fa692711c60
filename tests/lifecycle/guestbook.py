"""examples/guestbook, which uses SQLite, under `synod guard --replicate` and with a standby."""

import itertools
import sqlite3
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any

from calls import command, request
from image import Image
from service import Service
from tools import ROOT
from workload import Workload, check_contains

PORTS = (8000, 8001)
# A standby has taken over, or the cluster was unavailable at the start. Both are normal under a supervisor.
RESTART_AFTER = (122, 123)


class Guestbook(Workload):
    def __init__(self, image: Image) -> None:
        self._image, self._numbers = image, itertools.count()
        self._acknowledged: dict[Any, Any] = {}
        self._active = 0
        super().__init__(*(self._copy(port) for port in PORTS))

    def _guard(self, folder: Path | str, *words: str) -> list[str]:
        return self._image.synod("guard", "--replicate", "--counter=guestbook", f"--dir={folder}", *words)

    def _copy(self, port: int) -> Service:
        (folder := Path(f"mount-{port}").absolute()).mkdir()
        program = [sys.executable, f"{ROOT}/examples/guestbook/guestbook.py", f"{folder}/db", f"--port={port}"]
        return Service(f"guard-{port}", lambda: self._guard(folder, "--", *program), RESTART_AFTER)

    def crash_active_copy(self) -> None:
        """Returns when the standby has taken over."""
        crashed = self.services[self._active]
        crashed.kill()
        self.check()
        crashed.start()

    def write(self) -> None:
        text = str(next(self._numbers))
        try:
            newest = request(f"http://127.0.0.1:{PORTS[self._active]}", int(text))[0]
        except OSError:
            self._active = 1 - self._active
            raise
        # An earlier request that timed out may have been stored after this one.
        if newest["text"] == text:
            assert newest["id"] not in self._acknowledged, f"row {newest['id']} was written twice"
            self._acknowledged[newest["id"]] = text

    def verify(self) -> None:
        """The export also shows that guard can still start with the image's files."""
        acknowledged = self._acknowledged.copy()
        with tempfile.TemporaryDirectory(dir=".") as folder:
            command(*self._guard(folder, "--export"))
            with closing(sqlite3.connect(f"{folder}/db")) as db:
                assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
                check_contains(dict(db.execute("SELECT id, text FROM entries")), acknowledged)
