"""examples/guestbook, which uses SQLite, under `synod guard` and with a standby."""

import itertools
import sqlite3
import sys
import tempfile
import time
from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Any

from harness.guarded import FENCED, NEEDS_APPROVAL, UNAVAILABLE
from harness.tools import OWNER, ROOT, request, run, until
from image import Image
from service import Service
from workload import Workload, check_contains

PORTS = (8000, 8001)
# A standby has taken over, or the cluster was unavailable at the start. Both are normal under a supervisor.
RESTART_AFTER = (FENCED, UNAVAILABLE)
APPROVAL = Path("approval")
SNAPSHOTS = ["--snapshot-interval=10s", "--keep-garbage=30s"]


class Guestbook(Workload):
    def __init__(self, image: Image, has_bucket: bool) -> None:
        self._image, self._numbers = image, itertools.count()
        self._acknowledged: dict[Any, Any] = {}
        self._times: dict[Any, float] = {}
        self._first_snapshot: tuple[str, float] | None = None
        self._active, self._has_bucket = 0, has_bucket
        # Guard's own options, which change only with the image.
        APPROVAL.touch()
        # The options of a generated compose file.
        self._options = [f"--max-cold-starts={self._image.cold_starts}", "--resume-after-cold-start"]
        self._options += [f"--owner={OWNER}", f"--approval-file={APPROVAL}"]
        if self._has_bucket:
            (bucket := Path("bucket").absolute()).mkdir()
            self._options += [f"--bucket={bucket}", *SNAPSHOTS]
        super().__init__(*(self._copy(port) for port in PORTS))

    def _guard(self, folder: Path | str, *words: str) -> list[str]:
        own = ["--replicate", "--counter=guestbook", f"--dir={folder}", *self._options]
        return self._image.synod("guard", *own, *words)

    def _copy(self, port: int) -> Service:
        (folder := Path(f"mount-{port}").absolute()).mkdir()
        program = [sys.executable, f"{ROOT}/examples/guestbook/guestbook.py", f"{folder}/db", f"--port={port}"]
        return Service(f"guard-{port}", lambda: self._guard(folder, "--", *program), RESTART_AFTER)

    def approve_start(self) -> None:
        """After a cold start that no running copy has survived."""
        with tempfile.TemporaryDirectory(dir=".") as folder:
            refusal = run(*self._guard(folder, "--no-wait", "--", "true"), code=NEEDS_APPROVAL, with_errors=True)
        (line,) = (it.strip() for it in refusal.splitlines() if "Synod guard approval" in it)
        APPROVAL.write_text(run(self._image.binary, "guard", "approve", line))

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
            self._times[newest["id"]] = time.time()
            self._acknowledged[newest["id"]] = text

    def verify(self) -> None:
        """The export also shows that guard can still start with the image's files."""
        self._check_export(self._acknowledged.copy())
        if self._has_bucket and not self._first_snapshot:
            self._first_snapshot = self._snapshots(since=0)[0]

    def _snapshots(self, since: float) -> list[tuple[str, float]]:
        """Their numbers and times, if the newest is that recent."""
        with tempfile.TemporaryDirectory(dir=".") as folder:
            rows = [it.split() for it in run(*self._guard(folder, "--snapshots")).splitlines()[1:]]
        found = [(it[0], datetime.fromisoformat(f"{it[1]}T{it[2]}Z").timestamp()) for it in rows]
        if not found or found[-1][1] <= since:
            # Each attempt starts a guard.
            time.sleep(3)
            raise OSError(f"there is no new snapshot among {found}")
        return found

    def verify_snapshots(self) -> None:
        """They must still be taken, and the first must have outlasted every collection and rotation."""
        if not self._has_bucket:
            return
        began = time.time()
        first, *_, newest = 2 * until("a new snapshot", lambda: self._snapshots(since=began))
        assert first == self._first_snapshot, f"the snapshot {self._first_snapshot} is gone"
        for number, taken in (first, newest):
            earlier = {row: text for row, text in self._acknowledged.copy().items() if self._times[row] < taken}
            self._check_export(earlier, f"--snapshot={number}")

    def _check_export(self, acknowledged: dict[Any, Any], *options: str) -> None:
        with tempfile.TemporaryDirectory(dir=".") as folder:
            run(*self._guard(folder, "--export", *options))
            with closing(sqlite3.connect(f"{folder}/db")) as db:
                assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
                # The first snapshot can precede the table.
                check_contains(dict(db.execute("SELECT id, text FROM entries")) if acknowledged else {}, acknowledged)
