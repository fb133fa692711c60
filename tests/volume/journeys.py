"""What users meet: the guide's example, refusals, a full quota, a rotation and an outage."""

import contextlib
import errno
import os
import re
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator

from harness import clusters, tools
from harness.clusters import Cluster
from harness.guarded import Machines
from harness.kv_client import Gateway, b64

QUOTA_MIB = 8


def fails(code: int, operation: Callable[[], object]) -> None:
    try:
        operation()
    except OSError as error:
        assert error.errno == code, error
    else:
        raise AssertionError(f"It did not fail with {errno.errorcode[code]}.")


def the_guide_runs_and_no_disk_or_backup_has_plain_text(cluster: Cluster, machines: Machines) -> None:
    port = tools.free_ports(1)
    page = (tools.ROOT / "docs/applications/one-program.md").read_text().replace("8000", str(port))
    serve, post = re.findall(r"<!-- run by \S+ -->\n```sh\n(.*?)\n```", page, re.DOTALL)
    programs = machines.empty("bin")
    (programs / "synod").symlink_to(tools.synod_binary())
    variables = [f"DATA={machines.data}", f"TMPDIR={machines.root}", f"PATH={programs}:{os.environ['PATH']}"]
    for count in (1, 2):
        copy = machines.spawn(["env", "--chdir", tools.ROOT, *variables, "sh", "-c", f"exec {serve}"], programs)
        copy.says("Listening")
        assert subprocess.check_output(post, shell=True, text=True).count("Hello, guestbook") == count
        copy.stop()

    # This value shows that the search would find plain text.
    gateway = Gateway(machines.data / "agents/app1.sock", cluster.leader())
    gateway.call("kv/put", key=b64("control"), value=b64("unencrypted control"))
    tools.run(
        tools.SYNOD, "snapshot", "save", backup := machines.root / "backup", "--data-dir", machines.data / "node1"
    )
    files = [path.read_bytes() for path in [backup, *machines.data.glob("node*/**/*")] if path.is_file()]
    assert any(b"unencrypted control" in file for file in files)
    for text in (b"Hello, guestbook", b"guestbook.db", b"SQLite format"):
        assert not any(text in file for file in files), text


def wrong_directories_are_refused(_: Cluster, machines: Machines) -> None:
    copy = machines.mount("refusals")
    machines.start("refusals", ["true"], folder=copy.folder).ends(125).says("already mounted")
    ((used := machines.empty("used")) / "file").touch()
    machines.start("refusals", ["true"], folder=used).ends(120).says("--import")
    without_device = ["unshare", "-rm", "sh", "-c", 'mount -t tmpfs none /dev && exec "$@"', "sh"]
    command = [*without_device, *machines.command("refusals", machines.empty("bare")), "--no-wait", "--", "true"]
    machines.spawn(command, used).ends(125).says("devices: [/dev/fuse]")
    (copy.folder / "file").write_text("none of them has fenced this copy")


def every_sqlite_mode_commits_before_it_returns(_: Cluster, machines: Machines) -> None:
    modes = ["DELETE", "TRUNCATE", "PERSIST", "MEMORY", "DELETE; PRAGMA locking_mode=EXCLUSIVE", "WAL"]
    for number, mode in enumerate(modes):
        # The second update makes SQLite write the WAL's frame headers again, after the commit frame.
        script = f"""PRAGMA journal_mode={mode}; PRAGMA synchronous=OFF; PRAGMA cache_size=2;
            CREATE TABLE t AS SELECT 0 AS n, zeroblob(3000) FROM json_each('{list(range(12))}');
            BEGIN; UPDATE t SET n = 2; UPDATE t SET n = 3; COMMIT"""
        code = f"import os, sqlite3; (db := sqlite3.connect('{number}')).executescript({script!r}); os.killpg(0, 9)"
        machines.start("modes", [sys.executable, "-c", code], "--no-wait", app=7).ends(-signal.SIGKILL)
    folder = machines.export("modes", app=7)
    for number, mode in enumerate(modes):
        with contextlib.closing(sqlite3.connect(folder / str(number))) as db:
            assert db.execute("SELECT sum(n) FROM t").fetchone() == (36,), mode


def a_full_quota_loses_nothing_and_can_be_freed(_: Cluster, machines: Machines) -> None:
    copy, data, rows = machines.mount("full", app=8), os.urandom(QUOTA_MIB << 18), 0
    (copy.folder / "large").write_bytes(data)
    with contextlib.closing(sqlite3.connect(copy.folder / "db", isolation_level=None)) as db:
        db.execute("CREATE TABLE t(v)")
        with contextlib.suppress(sqlite3.OperationalError):
            while rows < 100:
                rows += db.execute("INSERT INTO t VALUES (randomblob(200000))").rowcount
    assert 0 < rows < 100
    fails(errno.ENOSPC, lambda: (copy.folder / "rest").write_bytes(data))
    copy.kill()
    copy = machines.mount("full", "--no-wait", app=8)
    with contextlib.closing(sqlite3.connect(copy.folder / "db")) as db:
        assert db.execute("SELECT (SELECT count(*) FROM t), * FROM pragma_integrity_check").fetchall() == [(rows, "ok")]
        db.executescript("PRAGMA secure_delete=OFF; DELETE FROM t WHERE rowid = 1")
    assert (copy.folder / "large").read_bytes() == data
    (copy.folder / "large").unlink()
    (copy.folder / "new").write_bytes(data[::2])
    assert (machines.export("full", app=8) / "new").read_bytes() == data[::2]


def key_requests_cannot_reach_the_files(cluster: Cluster, machines: Machines) -> None:
    copy = machines.mount("cleared", app=7)
    (copy.folder / "file").write_bytes(data := os.urandom(100_000))
    gateway = Gateway(machines.data / "agents/app7.sock", cluster.leader())
    every_key = {"key": b64("\0"), "range_end": b64("\0")}
    assert all(len(it.get("value", "")) < 1000 for it in gateway.call("kv/range", **every_key)["kvs"])
    # The copy could repair its records.
    copy.kill()
    gateway.call("kv/deleterange", **every_key)
    assert (machines.mount("cleared", app=7).folder / "file").read_bytes() == data


def no_process_writes_beside_the_mount(_: Cluster, machines: Machines) -> None:
    # Guard starts inside the directory, which it also imports.
    ((folder := machines.empty("inside")) / "file").write_text("old\n")
    guard = ["env", "--chdir", folder, *machines.command("inside", folder, 9), "--import", folder]
    copy = machines.spawn([*guard, "--", "sh", "-c", "echo new >>file; cd /; sleep 600 & echo ready; wait"], folder)
    copy.says("ready")
    # The keeper would end the program's processes, so it must die too, while guard cannot react.
    copy.process.send_signal(signal.SIGSTOP)
    os.kill(tools.children(copy.process.pid)[0], signal.SIGKILL)
    copy.process.kill()
    copy.process.wait()
    machines.start("inside", ["true"], "--no-wait", folder=folder, app=9).ends(125).says("still use it")
    copy.kill()
    program = ["sh", "-c", "cat file; sleep 600 & wait"]
    idle = machines.start("inside", program, "--no-wait", "--import", folder, folder=folder, app=9)
    idle.says("new")
    machines.mount("inside", "--no-wait", app=9)
    assert not idle.ends(122).reader.is_alive(), "a fenced copy's processes are killed"
    assert (folder / "file").read_text() == "old\n"


def commits_on_fsync_keep_what_was_synced(_: Cluster, machines: Machines) -> None:
    for name, flag in enumerate(("conv=fsync", "oflag=dsync")):
        program = ["sh", "-c", f"printf kept | dd of={name} {flag} && kill -9 0"]
        machines.start("fsync", program, "--commit-on", "fsync", "--no-wait", app=9).ends(-signal.SIGKILL)
    assert [path.read_text() for path in machines.export("fsync", app=9).iterdir()] == ["kept", "kept"]


def a_rotation_needs_the_old_keys_once(_: Cluster, machines: Machines) -> None:
    home = machines.empty("cluster")

    @contextlib.contextmanager
    def booted(epoch: str) -> Iterator[Machines]:
        with clusters.synod("--apps", 1, "--app-key-epoch", epoch, home=home) as cluster:
            yield Machines(cluster.data, machines.root)

    with booted("0.0") as before:
        before.start("keys", ["sh", "-c", "printf kept >file"]).ends(0)
    with booted("0.1") as after:
        # Guard treats the old key's write as forged, and asks for an approval.
        after.start("keys", [], "--export", "--min-key-epoch", "0.1").ends(121)
        after.start("keys", ["true"]).ends(0)
        assert (after.export("keys", "--min-key-epoch", "0.1") / "file").read_text() == "kept"


def writes_outlast_an_outage(cluster: Cluster, machines: Machines) -> None:
    copy = machines.mount("outage", "--timeout", "3s", app=9)
    cluster.order("kill")
    writer = machines.spawn(["sh", "-c", f"echo kept >{copy.folder}/file"], copy.folder)
    copy.says("Retrying")
    assert writer.process.poll() is None
    cluster.order("start")
    writer.ends(0)
    cluster.await_voters()
    assert (machines.export("outage", app=9) / "file").read_text() == "kept\n"


COUNT_INTERRUPTS = """
import pathlib, signal
signal.pthread_sigmask(signal.SIG_BLOCK, awaited := {signal.SIGINT, signal.SIGUSR1, signal.SIGTERM})
print("started", flush=True)
count = 0
while (received := signal.sigwait(awaited)) != signal.SIGTERM:
    count += received == signal.SIGINT
    print(received.name, flush=True)
pathlib.Path("interrupts").write_text(str(count))
"""


def ctrl_c_reaches_the_program_once_and_keeps_the_mount(_: Cluster, machines: Machines) -> None:
    keyboard, terminal = os.openpty()
    folder = machines.empty("terminal")
    # The first terminal that a session leader opens becomes its controlling terminal.
    in_terminal = ["sh", "-c", 'exec env --default-signal "$@" <"$0"', os.ttyname(terminal)]
    program = ["env", "--chdir", folder, sys.executable, "-I", "-c", COUNT_INTERRUPTS]
    copy = machines.spawn([*in_terminal, *machines.command("terminal", folder), "--", *program], folder)
    copy.says("started")
    # Guard forwards this only once it has finished starting the program.
    copy.process.send_signal(signal.SIGUSR1)
    copy.says("SIGUSR1")
    # Two pending signals merge, so guard is stopped until the program has handled the terminal's.
    copy.process.send_signal(signal.SIGSTOP)
    os.write(keyboard, b"\x03")
    copy.says("SIGINT")
    copy.process.send_signal(signal.SIGCONT)
    copy.process.terminate()
    copy.ends(0)
    os.close(keyboard)
    os.close(terminal)
    assert (machines.export("terminal") / "interrupts").read_text() == "1"


QUICK = [
    the_guide_runs_and_no_disk_or_backup_has_plain_text,
    wrong_directories_are_refused,
    ctrl_c_reaches_the_program_once_and_keeps_the_mount,
]
SLOW = [
    every_sqlite_mode_commits_before_it_returns,
    no_process_writes_beside_the_mount,
    commits_on_fsync_keep_what_was_synced,
    a_rotation_needs_the_old_keys_once,
    writes_outlast_an_outage,
    key_requests_cannot_reach_the_files,
]
