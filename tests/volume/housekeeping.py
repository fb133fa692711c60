"""A running copy beside an export, idle clients and a mistaken restore, and PostgreSQL on a full volume."""

import contextlib
import os
import signal
import socket
import subprocess
from unittest import mock

from harness import clusters, guarded
from harness.postgres import READY, Database, client, sql
from harness.tools import OWNER, until
from lab import contents, lab
from recoveries import COLLECTS


def an_export_keeps_its_packs_until_it_ends() -> None:
    with lab() as it:
        copy, files = it.mount(*COLLECTS), {str(number): contents(str(number)) for number in range(16)}
        packs = [it.store(copy, name, data) for name, data in files.items()]
        export = it.start([], "--export")
        until("the export to begin", lambda: list(export.folder.iterdir()), every_s=0.001)
        export.process.send_signal(signal.SIGSTOP)
        assert len(list(export.folder.iterdir())) < len(files), "the export was too fast for this test"
        for name in files:
            (copy.folder / name).unlink()
        # Without the export, three checkpoints would release the packs and delete them.
        for _ in range(8):
            it.store(copy, "churn", os.urandom(1 << 16))
        export.process.send_signal(signal.SIGCONT)
        assert {file.name: file.read_bytes() for file in export.ends(0).folder.iterdir()} == files
        until("the collector", lambda: it.store(copy, "churn", os.urandom(1 << 16)) and not packs[0].exists())


def idle_clients_and_a_wrong_restore_do_not_disturb_a_copy() -> None:
    with lab() as it, contextlib.ExitStack() as idle:
        copy = it.mount(*COLLECTS)
        it.store(copy, "file", contents("file"))
        host, port = copy.address().removeprefix("http://").split(":")
        for _ in range(300):
            idle.enter_context(socket.create_connection((host, int(port)), timeout=3))
        assert copy.request("/health") == (200, "serving")
        it.start(["true"], "--no-wait", "--owner", OWNER, "--restore", 999_999).ends(guarded.MISMATCH)
        it.store(copy, "later", contents("later"))
        assert copy.request("/health") == (200, "serving")


def postgresql_restarts_on_a_full_volume_and_deletes_rows() -> None:
    with (
        mock.patch.dict("os.environ", SYNOD_KV_APP_QUOTA="256"),
        clusters.synod("--apps", 1) as cluster,
        guarded.machines(cluster) as machines,
    ):
        database = Database(machines, "full", [], restart_after_crash="off")
        first = database.start().ready()
        sql([first.port], "CREATE TABLE t(v text)", "INSERT INTO t VALUES ('kept')")
        # Each switch takes a new WAL segment, until there is no room for one.
        fill = "--command=INSERT INTO t SELECT repeat('x', 1000) FROM generate_series(1, 1000); SELECT pg_switch_wal()"
        command = client("psql", [first.port], "-XAtq", fill)
        until("a full volume", lambda: subprocess.run(command, check=False, capture_output=True).returncode)
        first.copy.says("No space left on device")
        first.copy.kill()

        second = database.start("--no-wait")
        second.copy.says(READY)
        assert sql([second.port], "DELETE FROM t WHERE v <> 'kept'", "VACUUM t", "SELECT v FROM t") == "kept"


TESTS = [
    an_export_keeps_its_packs_until_it_ends,
    idle_clients_and_a_wrong_restore_do_not_disturb_a_copy,
    postgresql_restarts_on_a_full_volume_and_deletes_rows,
]
